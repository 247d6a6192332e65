"""One agent with its services, proxies and applications, all on loopback, as a scenario describes them."""

from __future__ import annotations

import http.client
import json
import os
import re
import subprocess
import time
import urllib.request
from pathlib import Path
from typing import Any

from tests.support.process import free_ports
from tests.system.mesh.replay import processes
from tests.system.mesh.replay.apps import App

HERE = "127.0.0.1"
_NAME = re.compile(r"\$\{([^}]+)\}")
_PEM = re.compile(r"-----BEGIN ([A-Z ]+)-----.*?-----END \1-----(\\n|\n)?", re.DOTALL)
_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
# Connections opened before a listener changed keep its old rules while they drain: 10 minutes by default.
_DRAINING = ["--drain-time-s", "1", "--drain-strategy", "immediate"]


def _free_port() -> int:
    """Find a free port that is not a round number, so that it cannot be confused with a timeout."""
    while (port := free_ports(1)[0]) % 100 == 0:
        pass
    return port


class Mesh:
    """A running mesh. `meshes` are those that know of each other by name, as datacenters or peers; "" is the first.

    Raises OSError or RuntimeError if it cannot be created.
    """

    def __init__(
        self, scenario: dict[str, Any], command: list[str], envoy: str | None, first: Mesh | None = None
    ) -> None:
        self._folder = processes.new_folder()
        self.root = Path(self._folder.name)
        self.command = command
        self.apps: dict[str, App] = {}
        self.meshes: dict[str, Mesh] = {"": first or self}
        self._envoy = envoy
        self._ports: dict[str, int] = {}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._token = scenario.get("token", "")
        try:
            self._make(scenario, first)
        except BaseException:
            self.end()
            raise

    # Names and texts.

    def port(self, name: str) -> int:
        """Look up or allocate a named port; dc2/http belongs to another mesh, /http to the first."""
        mesh, slash, rest = name.rpartition("/")
        if slash:
            return self.meshes[mesh].port(rest)
        if name not in self._ports:
            self._ports[name] = _free_port()
        return self._ports[name]

    def _known_ports(self) -> dict[str, int]:
        """List all ports by the names that this mesh has for them."""
        others = {where: mesh for where, mesh in self.meshes.items() if mesh is not self}
        return {f"{where}/{name}": port for where, mesh in others.items() for name, port in mesh._ports.items()} | (
            self._ports
        )

    def fill(self, value: Any) -> Any:
        """Substitute ports for ${NAME}, the trust domain for ${trust} and the folder for ${dir}."""
        if isinstance(value, dict):
            return {key: self.fill(item) for key, item in value.items()}
        if isinstance(value, list):
            return [self.fill(item) for item in value]
        if not isinstance(value, str):
            return value
        if alone := _NAME.fullmatch(value):
            return self.port(alone[1])
        return _NAME.sub(lambda match: str(self._named(match[1])), value)

    def _named(self, name: str) -> str | int | Path:
        if name == "trust":
            return str(self._roots()["TrustDomain"])
        return self.root if name == "dir" else self.port(name)

    def clean(self, text: str) -> str:
        """Replace the parts of a text that change from run to run with placeholders."""
        text = _UUID.sub("<uuid>", _PEM.sub("<pem>", text))
        text = re.sub(r"-----BEGIN%20CERT.*?-----END%20CERTIFICATE-----%0A", "<pem>", text)
        text = re.sub(r"\b[0-9a-f]{64}\b", "<sha256>", re.sub(r"\b[0-9a-f]{16}\b", "<hash>", text))
        for name, port in self._known_ports().items():
            text = re.sub(rf"(?<![\dA-Za-z.]){port}(?!\w)", f"<{name}>", text)
        return text

    def clean_json(self, value: Any) -> Any:
        """Do the same with a JSON value, where ports are numbers."""
        text = json.dumps(value)
        for name, port in self._known_ports().items():
            text = re.sub(rf'(": ){port}\b', rf'\1"<{name}>"', text)
        return json.loads(self.clean(text))

    # The agent.

    def api(self, method: str, path: str, body: Any = None) -> tuple[int, str]:
        """Make a request to the agent; returns status and body."""
        connection = http.client.HTTPConnection(HERE, self.port("http"), timeout=15)
        content = None if body is None else json.dumps(self.fill(body))
        connection.request(method, path, content, {"X-Consul-Token": self._token})
        response = connection.getresponse()
        text = response.read().decode()
        connection.close()
        return response.status, text

    def _must(self, path: str, body: Any, method: str = "PUT") -> str:
        status, text = self.api(method, path, body)
        if status != 200:
            raise RuntimeError(f"{method} {path} {json.dumps(body)[:100]}: {status} {text}")
        return text

    def _roots(self) -> dict[str, Any]:
        roots: dict[str, Any] = json.loads(self.api("GET", "/v1/agent/connect/ca/roots")[1])
        return roots

    def certificate(self, service: str) -> tuple[Path, Path]:
        """Write the roots of the mesh, and a service's certificate with its key, into files."""
        roots, pem = self.root / "roots.pem", self.root / f"{service}.pem"
        roots.write_text("".join(root["RootCert"] for root in self._roots()["Roots"]))
        leaf = json.loads(self.api("GET", f"/v1/agent/connect/ca/leaf/{service}")[1])
        pem.write_text(leaf["CertPEM"] + leaf["PrivateKeyPEM"])
        return roots, pem

    def environment(self) -> dict[str, str]:
        """Return the environment variables that point a command at this agent."""
        return {
            "CONSUL_HTTP_ADDR": f"{HERE}:{self.port('http')}",
            "CONSUL_GRPC_ADDR": f"{HERE}:{self.port('grpc')}",
            "CONSUL_HTTP_TOKEN": self._token,
        }

    # Making it.

    def _make(self, scenario: dict[str, Any], first: Mesh | None) -> None:
        self._write_config(scenario.get("agent", {}), "others" in scenario or first is not None)
        self.start_agent()
        services = scenario.get("services", {})
        for instance, service in services.items():
            if kind := service.get("app", "http"):
                self.apps[instance] = App(instance, kind, self.certificate(instance) if kind == "https" else None)
                self._ports[f"{instance}.app"] = self.apps[instance].port
        for entry in scenario.get("entries", ()):
            self._must("/v1/config", entry)
        for entry in scenario.get("catalog", ()):
            self._must("/v1/catalog/register", entry)
        for name, other in scenario.get("others", {}).items():
            mesh = self.meshes[name] = Mesh(other, self.command, self._envoy, self)
            if other.get("peer"):
                token = json.loads(self._must("/v1/peering/token", {"PeerName": name}, "POST"))["PeeringToken"]
                mesh._must("/v1/peering/establish", {"PeerName": "first", "PeeringToken": token}, "POST")
        for instance, service in services.items():
            self._add_service(instance, service)
        for name, gateway in scenario.get("gateways", {}).items():
            self._add_gateway(name, gateway)

    def _write_config(self, config: dict[str, Any], has_others: bool) -> None:
        ports = {name: self.port(name) for name in ("http", "dns", "grpc", "serf_lan", "serf_wan", "server")}
        usual = {
            "node_name": "node1",
            "bind_addr": HERE,
            "log_level": "warn",
            "data_dir": str(self.root / "data"),
            "ports": ports | {"https": -1, "grpc_tls": self.port("grpc_tls") if has_others else -1},
            "disable_update_check": True,
        }
        self._mode = [] if config.get("server") else ["-dev"]
        (self.root / "agent.json").write_text(json.dumps(usual | self.fill(config)))

    def start_agent(self) -> None:
        """Start the agent, or the same agent again, and wait until it knows its own node."""
        self._run("agent", [*self.command, "agent", *self._mode, f"-config-file={self.root}/agent.json"])
        end = time.monotonic() + 40
        while True:
            try:
                if "node1" in self.api("GET", "/v1/catalog/nodes")[1]:
                    return
            except OSError:
                pass
            if time.monotonic() > end or self._processes["agent"].poll() is not None:
                raise RuntimeError(f"the agent did not start: {self.log('agent')}")
            time.sleep(0.05)

    def _add_service(self, instance: str, service: dict[str, Any]) -> None:
        """Register one instance, and start its sidecar."""
        ours = ("app", "name", "sidecar", "upstreams", "proxy")
        sidecar = service.get("sidecar", True)
        body = {
            "ID": instance,
            "Name": service.get("name", instance),
            "Address": HERE,
            "Port": self.port(f"{instance}.app"),
        } | {key: value for key, value in service.items() if key not in ours}
        if sidecar:
            upstreams = [{"DestinationName": u} if isinstance(u, str) else u for u in service.get("upstreams", ())]
            upstreams = [{"LocalBindPort": self.port(f"{instance}.{u['DestinationName']}")} | u for u in upstreams]
            registration = {
                "Address": HERE,
                "Port": self.port(f"{instance}.public"),
                "Proxy": {"Upstreams": upstreams} | service.get("proxy", {}),
                "Checks": [{"Name": "application", "AliasService": instance}],
            }
            body["Connect"] = {"SidecarService": registration | (sidecar if isinstance(sidecar, dict) else {})}
        self._must("/v1/agent/service/register", body)
        if sidecar:
            self._start_proxy(instance, ["-sidecar-for", instance])

    def _add_gateway(self, name: str, gateway: dict[str, Any]) -> None:
        address = f"{HERE}:{self.port(name)}"
        arguments = [f"-gateway={gateway['kind']}", "-register", "-service", name, "-address", address]
        arguments += ["-wan-address", address] if gateway["kind"] == "mesh" else []
        self._start_proxy(name, arguments + self.fill(gateway.get("args", [])))

    def _start_proxy(self, name: str, arguments: list[str]) -> None:
        """Start a sidecar or gateway: Envoy, or the built-in proxy where no Envoy is given."""
        connect = [*self.command, "connect"]
        if self._envoy is None:
            self._run(name, [*connect, "proxy", *arguments], self.environment())
            return
        admin = f"{HERE}:{self.port(f'{name}.admin')}"
        envoy = [*connect, "envoy", "-envoy-binary", self._envoy, *arguments, "-admin-bind", admin]
        self._run(
            name,
            [*envoy, "--", "-l", "warn", "--concurrency", "1", "--disable-hot-restart", *_DRAINING],
            self.environment(),
        )

    # Its processes.

    def _run(self, name: str, command: list[str], environment: dict[str, str] | None = None) -> None:
        environment = os.environ | {"TMPDIR": str(self.root)} | (environment or {})
        with open(self.root / f"{name}.log", "a") as log:
            self._processes[name] = processes.start(
                command, stdout=log, stderr=log, stdin=subprocess.DEVNULL, env=environment, cwd=self.root
            )

    def ended(self) -> list[str]:
        """List the processes that exited on their own."""
        return [name for name, process in self._processes.items() if process.poll() is not None]

    def kill(self, name: str) -> None:
        """Kill a process and its descendants."""
        if (process := self._processes.pop(name, None)) is not None:
            processes.end(process)

    def end(self) -> None:
        """Stop this mesh and those that were created with it."""
        for mesh in self.meshes.values():
            if mesh not in (self, self.meshes[""]):
                mesh.end()
        for name in list(self._processes):
            self.kill(name)
        for app in self.apps.values():
            app.stop()
        self._folder.cleanup()

    def log(self, name: str, size: int = 700) -> str:
        """Return the end of a process's log."""
        return (self.root / f"{name}.log").read_text(errors="replace")[-size:]

    def last_line(self, name: str) -> str:
        """Return the last line of a process's log."""
        return (self.log(name).strip().splitlines() or [""])[-1]

    def logs(self, size: int) -> dict[str, str]:
        """Return the ends of all logs."""
        return {name: self.log(name, size) for name in self._processes}

    # The state of its Envoys.

    def _proxies(self) -> list[str]:
        return sorted(self._processes.keys() - {"agent", *self.ended()})

    def _admin(self, proxy: str, path: str) -> str:
        with urllib.request.urlopen(f"http://{HERE}:{self.port(f'{proxy}.admin')}{path}", timeout=5) as response:
            text: str = response.read().decode()
            return text

    def settle(self) -> None:
        """Wait until no Envoy was sent anything new for a second."""
        last, since, end = None, time.monotonic(), time.monotonic() + 20
        while time.monotonic() < min(end, since + 1.2):
            try:
                filters = "/stats?filter=update_(success|rejected)|membership_"
                now = [self._admin(proxy, filters) for proxy in self._proxies()]
            except OSError:
                now = [str(time.monotonic())]
            if now != last:
                last, since = now, time.monotonic()
            time.sleep(0.1)

    def resources(self) -> dict[str, Any]:
        """Return what each Envoy was sent, according to its config dump, without certificates and versions."""
        found = {}
        for proxy in self._proxies():
            parts = [
                part
                for config in json.loads(self._admin(proxy, "/config_dump?include_eds"))["configs"]
                for key, rows in config.items()
                if key.startswith("dynamic_") and "secret" not in key
                for part in rows
            ]
            kinds = {
                "clusters": [part["cluster"] for part in parts if "cluster" in part],
                "endpoints": [part["endpoint_config"] for part in parts if "endpoint_config" in part],
                "listeners": [part["active_state"]["listener"] for part in parts if "active_state" in part],
                "routes": [part["route_config"] for part in parts if "route_config" in part],
            }
            for rows in kinds.values():
                rows.sort(key=lambda row: str(row.get("name", row.get("cluster_name"))))
            found[proxy] = self.clean_json(kinds)
        return found
