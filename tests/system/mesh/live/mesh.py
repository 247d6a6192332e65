"""Three servers, and an agent beside which services run with their Envoys."""

from __future__ import annotations

import json
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from socketserver import StreamRequestHandler
from typing import Any
from urllib.parse import quote

from tests.mesh.envoy.apps import HOST, HttpServer
from tests.support.cluster import three_servers
from tests.support.process import Agent, free_ports
from tests.support.waiting import until


class App(HttpServer):
    """A service that names itself in the header `x-from`. `/status/503` gets that status, `/slow` takes its time.

    It reads no more of a request than it needs: `http.server` takes more CPU than the two Envoys in front of it.
    """

    def __init__(self, name: str) -> None:
        class Named(StreamRequestHandler):
            def handle(self) -> None:
                while len(request := self.rfile.readline().split()) > 1:  # HTTP/2 begins with other lines.
                    path, length = request[1].decode(), 0
                    while line := self.rfile.readline().strip():
                        if line.startswith(b"content-length:"):
                            length = int(line[15:])
                    self.rfile.read(length)
                    if path == "/slow":
                        time.sleep(0.05)
                    status = path[8:] if path.startswith("/status/") else "200"
                    self.wfile.write(f"HTTP/1.1 {status} -\r\nContent-Length: 2\r\nx-from: {name}\r\n\r\nok".encode())

        super().__init__(Named)


class Mesh:
    """An agent with its servers, and the Envoys that it configures."""

    def __init__(self, servers: list[Agent], agent: Agent) -> None:
        self.servers = servers
        self.agent = agent
        self.apps: dict[str, App] = {}
        self.envoys: dict[str, subprocess.Popen[bytes]] = {}
        self._replaced_envoys: list[subprocess.Popen[bytes]] = []
        """Each exits only when its successor has completed the hot restart."""
        self.admin: dict[str, int] = {}
        self._sidecar_ports: dict[str, int] = defaultdict(lambda: free_ports(1)[0])
        """The agents of all tests would assign the same ones."""

    def serve(self, name: str, service: str = "", **more: Any) -> App:
        """Run the instance `name` with its Envoy, which gets the flags `envoy`; with None, run no Envoy.

        A name of the form `NAMESPACE/ID` registers it in that namespace.
        """
        app = self.apps[name] = App(name)
        namespace, _, instance = name.rpartition("/")
        more |= {"Namespace": namespace} if namespace else {}
        sidecar, words = more.pop("sidecar", {}), more.pop("envoy", ())
        definition = {
            "ID": instance,
            "Name": service or instance,
            "Port": app.port,
            "Connect": {"SidecarService": {"Port": self._sidecar_ports[name], **sidecar}},
        }
        self.agent.json("PUT", "/v1/agent/service/register", {**definition, **more})
        if words is not None:
            self.start_envoy(name, *words)
        return app

    def start_envoy(self, name: str, *words: str) -> None:
        """Run `lictor connect envoy` for an instance."""
        namespace, _, instance = name.rpartition("/")
        self._start_envoy(name, "-sidecar-for", instance, *(("-namespace", namespace) if namespace else ()), *words)

    def start_host_envoy(self, *words: str) -> None:
        """Run one Envoy, named `host`, for all services."""
        self._start_envoy("host", "-host", *words)

    def start_gateway(self, name: str, kind: str, *words: str) -> None:
        """Run an API gateway, or one of another kind."""
        self._start_envoy(name, f"-gateway={kind}", "-register", f"-service={name}", *words)

    def _start_envoy(self, name: str, *words: str) -> None:
        if name in self.envoys:
            self._replaced_envoys.append(self.envoys[name])
        self.admin.setdefault(name, free_ports(1)[0])
        own = ("-admin-bind", f"{HOST}:{self.admin[name]}", *words)
        command, env = self.agent.command("connect", "envoy", *own, "--", "--concurrency", "1", "-l", "warn")
        with (self.agent.folder / f"envoy-{name.replace('/', '-')}.log").open("ab") as log:
            self.envoys[name] = subprocess.Popen(command, env=env, stdout=log, stderr=log, start_new_session=True)

    def write(self, kind: str, name: str, **more: Any) -> None:
        """Write a configuration entry."""
        self.agent.json("PUT", "/v1/config", {"Kind": kind, "Name": name, **more})

    def passes(self, service: str, count: int) -> bool:
        """Whether `count` instances of a service are healthy in the mesh."""
        return len(self.agent.json("GET", f"/v1/health/connect/{service}?passing")) == count

    def asks(self, name: str, path: str) -> Any:
        """Return the JSON response of an Envoy's admin interface."""
        with urllib.request.urlopen(f"http://{HOST}:{self.admin[name]}{path}", timeout=20) as answer:
            return json.load(answer)

    def stats(self, name: str, expression: str) -> dict[str, int]:
        """Counters and gauges of an Envoy whose names contain a match."""
        found = self.asks(name, f"/stats?format=json&filter={quote(expression)}")["stats"]
        return {one["name"]: one["value"] for one in found if "value" in one}

    def stop(self) -> None:
        """End the Envoys and services."""
        for process in (*self._replaced_envoys, *self.envoys.values()):
            if process.poll() is None:
                process.kill()
            process.wait()
        for app in self.apps.values():
            app.stop()

    def logs(self) -> str:
        """The end of the agent's and the Envoys' logs."""
        files = [self.agent.log, *sorted(self.agent.folder.glob("envoy-*.log"))]
        return "\n".join(f"--- {file.name}\n{file.read_text()[-4000:]}" for file in files)


@contextmanager
def running_mesh(
    folder: Path, network: int, wan: int = -1, has_workload_api: bool = False, **settings: Any
) -> Iterator[Mesh]:
    """A mesh without services yet; everything ends with the block. See `three_servers`."""
    with (
        three_servers(folder, network, wan=wan, connect={"enabled": True}, **settings) as servers,
        tempfile.TemporaryDirectory() as shared,
    ):
        if has_workload_api:
            Path(shared).chmod(0o755)  # Other users cannot enter `folder`.
            settings["workload_api"] = {"socket": f"{shared}/workload.sock"}
        lan = servers[0].ports["serf_lan"]
        agent = Agent(
            folder / "agent",
            [],
            {
                "node_name": "host",
                "data_dir": str(folder / "agent" / "data"),
                "retry_join": [f"127.0.{network}.{number}:{lan}" for number in (1, 2, 3)],
                "retry_interval": "200ms",
                "ports": {"serf_lan": lan, "grpc": free_ports(1)[0]},
                **settings,
            },
            host=f"127.0.{network}.4",
        )
        agent.start()
        mesh = Mesh(servers, agent)
        try:
            agent.ready()
            until(lambda: agent.json("GET", "/v1/catalog/node/host"), logs=mesh.logs)
            yield mesh
        finally:
            mesh.stop()
            agent.stop(signal.SIGKILL)
