"""A real agent for tests. See docs/python.md."""

import importlib.util
import json
import os
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, Self

from lictor import _find_root
from lictor._client import Client, RequestError

__all__ = ["Agent", "AgentError"]

_STOP_TIMEOUT = 10.0
_PORTS = ("server", "http", "dns", "serf_lan", "serf_wan", "grpc", "grpc_tls")
_IGNORED_VARIABLES = ("CONSUL_", "LICTOR_", "NOTIFY_SOCKET", "WATCHDOG_", "COMP_LINE")


def _load_launcher() -> ModuleType:
    """Load `eventloop.launcher` by its path, because the calling program may have an `eventloop` of its own."""
    spec = importlib.util.spec_from_file_location("launcher", f"{_find_root()}/eventloop/launcher.py")
    assert spec is not None
    assert spec.loader is not None
    launcher = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(launcher)
    return launcher


class AgentError(Exception):
    """The agent did not start; the text includes its log."""


class Agent:
    """A context manager that runs `lictor agent -dev` on free ports of 127.0.0.1.

    `config` has additional keys, as in a JSON configuration file. Entering returns when the agent has a leader, and
    raises AgentError if it exits, or is not ready after `timeout` seconds.
    """

    url: str
    """The address of the HTTP API, such as `http://127.0.0.1:41234`."""
    port: int
    """The port of the HTTP API."""
    dns_port: int
    """The port of DNS, for UDP and TCP."""

    def __init__(self, config: Mapping[str, Any] | None = None, *, timeout: float = 60.0) -> None:
        self._config = json.dumps(dict(config or {}), default=os.fspath)
        self._timeout = timeout
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        if self._process is not None:
            raise RuntimeError("this agent is already running")
        self._owner = os.getpid()
        self._directory = directory = Path(tempfile.mkdtemp(prefix="lictor-test-"))
        try:
            defaults = {"node_name": f"test-{os.urandom(4).hex()}", "ports": dict.fromkeys(_PORTS, 0)}
            (directory / "defaults.json").write_text(json.dumps(defaults))
            (directory / "extra.json").write_text(self._config)
            files = (f"-config-file={directory / name}" for name in ("defaults.json", "extra.json"))
            arguments = (self._owner, directory, "agent", "-dev", *files)
            with (directory / "log").open("wb") as log:
                self._process = subprocess.Popen(
                    _load_launcher().compose_command("agent.cli.temporary_agent", *arguments),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    env={key: value for key, value in os.environ.items() if not key.startswith(_IGNORED_VARIABLES)},
                    start_new_session=True,  # After Ctrl-C, the teardown of tests still needs the agent.
                )
            self._wait_until_ready(self._process)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        if os.getpid() != self._owner:  # A forked child.
            return
        process, self._process = self._process, None
        if process is not None:
            process.terminate()
            try:
                process.wait(_STOP_TIMEOUT)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        shutil.rmtree(self._directory, ignore_errors=True)

    def _wait_until_ready(self, process: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + self._timeout
        while True:
            code, log = process.poll(), (self._directory / "log").read_text("utf-8", "replace")
            if code is not None:
                raise AgentError(f"the agent exited with code {code}. Its log:\n{log}")
            if ports := re.search(r"\(HTTP: (-?\d+), HTTPS: -?\d+, DNS: (-?\d+)\)", log):
                self.port, self.dns_port = int(ports[1]), int(ports[2])
                self.url = f"http://127.0.0.1:{self.port}"
                if self.port < 0:
                    raise AgentError("ports.http must not be disabled: an agent for tests is reached over HTTP")
                if self._is_ready():
                    return
            if time.monotonic() > deadline:
                raise AgentError(f"the agent has no leader after {self._timeout:g} seconds. Its log:\n{log}")
            time.sleep(0.02)

    def _is_ready(self) -> bool:
        """Return whether the leader has written the catalog, which it does after it has set up ACLs."""
        client = Client(self.url, "", {})
        try:
            if not json.loads(client.request("GET", "/v1/status/leader")):
                return False
            nodes = json.loads(client.request("GET", "/v1/catalog/nodes"))
        except RequestError:
            return False
        return bool(nodes) or "acl" in json.loads(self._config)  # ACLs may hide the nodes.
