"""The agent that a recorded conversation is replayed against: a process with its own ports and folder."""

from __future__ import annotations

import http.client
import itertools
import json
import os
import re
import signal
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

from tests.support.process import free_ports

PORTS = ("http", "https", "dns", "grpc", "grpc_tls", "serf_lan", "serf_wan", "server")


class Agent:
    """A throw-away agent, started with the configuration and the files of a scenario.

    `variables` are what `${NAME}` stands for in steps and files: the ports, the folder, and values saved from
    responses.
    """

    def __init__(self, command: list[str], scenario: dict[str, Any]) -> None:
        self.command = command
        self._folder = tempfile.TemporaryDirectory(prefix="conformance-")
        self.root = Path(self._folder.name)
        # A port that the recording has as another number could not be told apart from that.
        recording = json.dumps(scenario)
        ports = (port for _ in itertools.count() for port in free_ports(1) if str(port) not in recording)
        self.ports = dict(zip(PORTS, ports, strict=False))
        self.variables = {f"{name}_port": str(port) for name, port in self.ports.items()} | {"dir": str(self.root)}
        for name, text in (scenario.get("files") or {}).items():
            file = self.root / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(self.fill(text))
            if text.startswith("#!"):
                file.chmod(0o755)
        config = dict(scenario.get("agent") or {})
        mode = ["-dev"] if config.pop("dev", True) else []
        arguments = [self.fill(argument) for argument in config.pop("args", [])]
        self._write_config(config)
        with open(self.root / "agent.log", "w") as log:
            self.process = subprocess.Popen(
                [*command, "agent", *mode, f"-config-file={self.root}/agent.json", *arguments],
                stdout=log,
                stderr=log,
                cwd=self.root,
                start_new_session=True,
            )
        self.variables |= scenario.get("vars", {})

    def _write_config(self, config: dict[str, Any]) -> None:
        usual = {
            "node_name": "node1",
            "datacenter": "dc1",
            "bind_addr": "127.0.0.1",
            "log_level": "warn",
            "data_dir": str(self.root / "data"),
            "disable_update_check": True,
            "ports": self.ports | config.pop("ports", {}),
        }
        (self.root / "agent.json").write_text(json.dumps(usual | json.loads(self.fill(json.dumps(config)))))

    def fill(self, text: str) -> str:
        """Substitute the variables into a text; unknown names are left as they are."""
        return re.sub(r"\$\{(\w+)\}", lambda match: str(self.variables.get(match[1], match[0])), text)

    def wait_until_ready(self, limit: float = 40) -> None:
        """Wait until there is a leader and the agent's node is in the catalog.

        Raises RuntimeError with the log's end where that takes too long.
        """
        end = time.monotonic() + limit
        while time.monotonic() < end:
            if self.process.poll() is not None:
                raise RuntimeError(f"agent exited {self.process.returncode}: {self._log_end()}")
            try:
                if self._is_ready():
                    return
            except OSError:
                pass
            time.sleep(0.05)
        raise RuntimeError(f"agent not ready in {limit} s: {self._log_end()}")

    def _is_ready(self) -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", self.ports["http"], timeout=2)
        connection.request("GET", "/v1/status/leader")
        if len(connection.getresponse().read()) <= len('""\n'):
            return False
        token = self.variables.get("token")
        connection.request("GET", "/v1/catalog/nodes", headers={"X-Consul-Token": token} if token else {})
        response = connection.getresponse()
        body = response.read()
        return response.status == 403 or (response.status == 200 and (b"node1" in body or token is not None))

    def _log_end(self) -> str:
        return (self.root / "agent.log").read_text()[-1500:]

    def stop(self) -> None:
        """End the agent and what it started, and remove its folder."""
        try:
            os.killpg(self.process.pid, signal.SIGTERM)
            self.process.wait(5)
        except (ProcessLookupError, subprocess.TimeoutExpired):
            pass
        try:
            os.killpg(self.process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        self.process.wait()
        self._folder.cleanup()
