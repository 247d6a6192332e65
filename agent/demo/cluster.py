"""`lictor demo`: runs a complete cluster on this machine, with real processes, sockets and certificates.

Three servers on 127.0.0.11 to .13, a client agent on 127.0.0.1, two services with their sidecar proxies. The tour shows
members, discovery, mutual TLS, an intention, traffic rules if Envoy is installed, and the failure of a leader; then
that server returns, and everything keeps running, with some traffic, until Ctrl-C.
"""

import asyncio
import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any
from urllib.parse import quote

from dnslib import DNSRecord

from agent.demo.shop import start_shop
from agent.demo.traffic import TrafficDemo
from agent.proxies.envoy_binary import advise_installation, find_envoy
from eventloop.launcher import COMMAND_LINE, compose_command
from eventloop.signals import handle_signal
from eventloop.tasks import Tasks
from http_client.blocking import send
from http_client.request import Request
from http_client.response import ExchangeError

SERVERS = ("127.0.0.11", "127.0.0.12", "127.0.0.13")
CLIENT = "127.0.0.1"
SERVER_HTTP = 8500
UPSTREAM_PORT = 9191
_AUTOPILOT = "/v1/operator/autopilot/state"


class DemoError(Exception):
    """A step of the tour failed; the text is the reason."""


class Screen:
    """Prints the demo's output, with colours on a terminal."""

    def __init__(self) -> None:
        self._colour = sys.stdout.isatty() and "NO_COLOR" not in os.environ
        self._step = 0

    def _paint(self, code: str, text: str) -> str:
        return f"\033[{code}m{text}\033[0m" if self._colour else text

    def step(self, text: str) -> None:
        """Print the title of the next step."""
        self._step += 1
        print(f"\n{self._paint('1;36', f'{self._step}. {text}')}", flush=True)

    def fact(self, text: str) -> None:
        """Print a text."""
        for line in text.rstrip().split("\n"):
            print(f"   {line}", flush=True)

    def good(self, text: str) -> None:
        """Print a success."""
        print(f"   {self._paint('32', 'ok')} {text}", flush=True)

    def bad(self, text: str) -> None:
        """Print a failure."""
        print(f"   {self._paint('31', 'failed')} {text}", flush=True)


class Demo:
    """Runs the demo's processes and the tour."""

    def __init__(self, directory: Path, http_port: int) -> None:
        self.directory = directory
        self.http_port = http_port
        self.screen = Screen()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.ports = find_free_ports(4)

    # Processes

    def spawn(self, name: str, command: list[str]) -> None:
        """Start a process, with its output in a log file."""
        log = (self.directory / f"{name}.log").open("ab")
        self.processes[name] = subprocess.Popen(
            command, stdout=log, stderr=subprocess.STDOUT, stdin=subprocess.DEVNULL, start_new_session=True
        )
        log.close()

    def lictor(self, name: str, *words: str) -> None:
        """Start one of lictor's commands."""
        self.spawn(name, compose_command(COMMAND_LINE, *words))

    def start_service(self, name: str, port: int, *options: str) -> None:
        """Start the program of a service; see `agent.demo.service`."""
        self.spawn(name, compose_command("agent.demo.service", name, port, *options))

    def start_envoy(self, service_id: str, admin_port: int) -> None:
        """Start Envoy as the sidecar of an instance."""
        words = ("connect", "envoy", f"-http-addr={self.address}", f"-sidecar-for={service_id}")
        self.lictor(f"{service_id}-envoy", *words, f"-admin-bind=127.0.0.1:{admin_port}", "--", "-l", "error")

    def check_alive(self) -> None:
        """Raise DemoError when a process has ended."""
        for name, process in self.processes.items():
            if process.poll() is not None:
                tail = (self.directory / f"{name}.log").read_text(errors="replace").strip().split("\n")[-5:]
                raise DemoError(f"{name} exited with code {process.returncode}:\n" + "\n".join(tail))

    def stop(self) -> None:
        """Terminate all processes, and kill those that do not exit."""
        for process in self.processes.values():
            if process.poll() is None:
                process.send_signal(signal.SIGTERM)
        deadline = time.monotonic() + 5
        for process in self.processes.values():
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(max(0.1, deadline - time.monotonic()))
            if process.poll() is None:
                process.kill()
                process.wait()

    def free_ports(self, count: int) -> list[int]:
        """Return ports that are free now."""
        return find_free_ports(count)

    # Requests

    def api(self, method: str, path: str, body: Any = None, host: str = CLIENT) -> Any:
        """Send a request to an agent's HTTP API. Raises OSError, DemoError."""
        port = self.http_port if host == CLIENT else SERVER_HTTP
        payload = json.dumps(body).encode() if body is not None else b""
        try:
            with send(Request(method, f"http://{host}:{port}{path}", body=payload), 15) as response:
                data = response.read()
        except ExchangeError as error:
            raise OSError(str(error)) from None
        if response.status != 200:
            raise DemoError(f"{method} {path}: {response.status} {data.decode(errors='replace')}")
        return json.loads(data) if data.strip() else None

    def call_api_service(self) -> tuple[int, str]:
        """Send a request to the demo's `api` service, which calls `web` through the mesh."""
        try:
            with send(Request("GET", f"http://127.0.0.1:{self.ports[1]}/"), 5) as response:
                return response.status, response.read().decode(errors="replace")
        except ExchangeError as error:
            return 0, str(error)

    def _fetch_from_api_service(self) -> str:
        """Return the response of the `api` service; "" if its call of `web` failed."""
        status, text = self.call_api_service()
        return text if status == 200 else ""

    async def until(self, description: str, condition: Any, seconds: float = 60.0) -> Any:
        """Wait until a condition is true; raises DemoError after the timeout."""
        deadline = time.monotonic() + seconds
        while True:
            self.check_alive()
            with contextlib.suppress(OSError, DemoError, KeyError, IndexError):
                result = condition()
                if result:
                    return result
            if time.monotonic() > deadline:
                raise DemoError(f"waited {seconds:g} seconds for {description}")
            await asyncio.sleep(0.05)

    # The tour

    async def run(self, once: bool) -> None:
        """Run the whole tour, and unless `once` start traffic that keeps flowing. Raises DemoError."""
        await self._start_cluster()
        await self._start_services()
        await self._show_discovery()
        await self._show_mesh()
        has_envoy = bool(find_envoy())
        if has_envoy:
            await TrafficDemo(self).run()
        else:
            self.screen.fact(f"\nTraffic rules need Envoy. Install it: {advise_installation()}")
        if not once:
            await start_shop(self, has_envoy)
        killed = await self._show_failover()
        if not once:
            await self._show_recovery(killed)

    def _start_server(self, address: str) -> None:
        name = _name_server(address)
        self.lictor(
            name,
            *("agent", "-server", "-bootstrap-expect=3", f"-node={name}", f"-bind={address}", f"-client={address}"),
            *(f"-data-dir={self.directory / name}", *(f"-retry-join={other}" for other in SERVERS if other != address)),
            *(f"-http-port={SERVER_HTTP}", "-dns-port=-1", "-serf-wan-port=-1", "-grpc-tls-port=-1", "-ui"),
            *("-hcl", "performance { raft_multiplier = 2 }"),
        )

    async def _start_cluster(self) -> None:
        self.screen.step("Three servers and a client agent start, find each other and elect a leader")
        dns_port = self.ports[2]
        for address in SERVERS:
            self._start_server(address)
        self.lictor(
            "client",
            *("agent", "-node=laptop", "-bind=127.0.0.10", f"-client={CLIENT}", f"-http-port={self.http_port}"),
            *(f"-data-dir={self.directory / 'client'}", f"-dns-port={dns_port}", f"-retry-join={SERVERS[0]}", "-ui"),
            *("-grpc-tls-port=-1", f"-grpc-port={self.ports[3]}"),
        )
        leader = await self.until("a leader", lambda: self.api("GET", "/v1/status/leader"))
        await self.until("four members", lambda: len(self.api("GET", "/v1/agent/members")) == 4)
        self.screen.good(f"the leader is {leader}")
        rows = [["NODE", "ADDRESS", "ROLE"]]
        for member in sorted(self.api("GET", "/v1/agent/members"), key=lambda entry: str(entry["Name"])):
            role = "server" if member["Tags"].get("role") == "consul" else "client"
            rows.append([member["Name"], f"{member['Addr']}:{member['Port']}", role])
        self._print_table(rows)

    def _print_table(self, rows: list[list[str]]) -> None:
        widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
        for row in rows:
            self.screen.fact("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)))

    async def _start_services(self) -> None:
        self.screen.step("Two services register, each with a health check and a sidecar proxy")
        web_port, api_port = self.ports[0], self.ports[1]
        self.start_service("web", web_port)
        self.start_service("api", api_port, "--upstream", f"http://127.0.0.1:{UPSTREAM_PORT}/")
        for name, port in (("web", web_port), ("api", api_port)):
            proxy: dict[str, Any] = {}
            if name == "api":
                proxy = {"Upstreams": [{"DestinationName": "web", "LocalBindPort": UPSTREAM_PORT}]}
            check = {"HTTP": f"http://127.0.0.1:{port}/health", "Interval": "1s", "Timeout": "2s"}
            self.register({"Name": name, "Port": port, "Check": check}, proxy)
        for name in ("web", "api"):
            self.lictor(f"{name}-proxy", "connect", "proxy", f"-http-addr={self.address}", f"-sidecar-for={name}")
        for name in ("web", "api"):
            path = f"/v1/health/service/{name}?passing"
            await self.until(f"{name} to pass its check", lambda path=path: self.api("GET", path))
            self.screen.good(f"{name} passes its HTTP check")
        await self.until("the proxy of web", lambda: self.api("GET", "/v1/health/connect/web?passing"))
        self.screen.fact("their proxies are running: lictor connect proxy -sidecar-for web, … -sidecar-for api")

    @property
    def address(self) -> str:
        """The address of the client agent's HTTP API."""
        return f"{CLIENT}:{self.http_port}"

    def register(self, definition: dict[str, Any], proxy: dict[str, Any]) -> None:
        """Register a service with a sidecar on this host."""
        registration = {"Address": "127.0.0.1", **definition, "Connect": {"SidecarService": {"Proxy": proxy}}}
        self.api("PUT", "/v1/agent/service/register", registration)

    async def _show_discovery(self) -> None:
        self.screen.step("DNS and HTTP find the services")
        question = DNSRecord.question("web.service.consul", "SRV")

        def query() -> DNSRecord | None:
            service = DNSRecord.parse(question.send(CLIENT, self.ports[2], timeout=5))
            return service if service.rr else None

        response = await self.until("an answer for web by DNS", query)
        self.screen.fact(f"dig @{CLIENT} -p {self.ports[2]} web.service.consul SRV")
        for record in [*response.rr, *response.ar[:1]]:
            self.screen.fact(f"  {record.toZone()}")
        service = self.api("GET", "/v1/catalog/service/web")[0]
        fields = {key: service[key] for key in ("Node", "ServiceName", "ServiceAddress", "ServicePort")}
        self.screen.fact(f"GET /v1/catalog/service/web\n  {json.dumps(fields)}")

    async def _show_mesh(self) -> None:
        self.screen.step("api calls web through the mesh: mutual TLS, certificates from the cluster's own CA")
        text = await self.until("the call through the mesh", self._fetch_from_api_service)
        self.screen.good(f"api answers: {text!r}")
        leaf = self.api("GET", "/v1/agent/connect/ca/leaf/web")
        self.screen.fact(f"web's identity: {leaf['ServiceURI']}")
        self.screen.step("An intention denies the call; without it, the call works again")
        exact = "/v1/connect/intentions/exact?source=api&destination=web"
        self.api("PUT", exact, {"Action": "deny"})
        start = time.monotonic()
        await self.until("the call to be refused", lambda: not self._fetch_from_api_service())
        self.screen.good(f"refused {time.monotonic() - start:.2f} s after: lictor intention create -deny api web")
        self.api("DELETE", exact)
        await self.until("the call to work again", self._fetch_from_api_service)
        self.screen.good("and it works again after: lictor intention delete api web")

    async def _show_failover(self) -> str:
        """Kill the leader, and return its address."""
        self.screen.step("The leader is killed (SIGKILL), and the cluster continues")
        self.api("PUT", "/v1/kv/demo/before", "written before")
        killed: str = (await self.until("a leader", lambda: self.api("GET", "/v1/status/leader"))).rpartition(":")[0]
        name = _name_server(killed)
        self.processes[name].kill()
        self.processes.pop(name).wait()
        start = time.monotonic()

        def write_key() -> bool:
            return bool(self.api("PUT", f"/v1/kv/{quote('demo/after')}", "written after"))

        await self.until("a write after the leader's death", write_key)
        self.screen.good(f"{name} is dead; the next write was committed {time.monotonic() - start:.2f} s later")
        if self.api("GET", "/v1/kv/demo/before")[0]["Key"] != "demo/before":
            raise DemoError("a key that was written before is gone")
        text = await self.until(f"the mesh to work without {name}", self._fetch_from_api_service)
        self.screen.good(f"api still answers: {text!r}")
        leader = await self.until("a new leader", lambda: self.api("GET", "/v1/status/leader"))
        self.screen.good(f"the new leader is {leader}")
        return killed

    async def _show_recovery(self, address: str) -> None:
        name = _name_server(address)
        self.screen.step(f"{name} is started again, and catches up")
        self._start_server(address)
        await self.until(f"{name} to catch up", lambda: self.api("GET", "/v1/kv/demo/after?stale", host=address))
        await self.until("three healthy servers", lambda: self.api("GET", _AUTOPILOT)["FailureTolerance"])
        await self.until("their checks", lambda: len(self.api("GET", "/v1/health/service/consul?passing")) == 3)
        self.screen.good("it has the key that was written without it, and all three servers are healthy")


def _name_server(address: str) -> str:
    return f"server-{SERVERS.index(address) + 1}"


def find_free_ports(count: int) -> list[int]:
    """Return ports that are free now."""
    sockets = [socket.socket() for _ in range(count)]
    try:
        for listener in sockets:
            listener.bind(("127.0.0.1", 0))
        return [listener.getsockname()[1] for listener in sockets]
    finally:
        for listener in sockets:
            listener.close()


def is_port_in_use(host: str, port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError:
            return True
    return False


async def run_demo(once: bool, http_port: int) -> int:
    """Run the tour; returns the exit code."""
    for host, port in ((CLIENT, http_port), (CLIENT, UPSTREAM_PORT), *((address, SERVER_HTTP) for address in SERVERS)):
        if is_port_in_use(host, port):
            print(
                f"{host}:{port} is in use; stop the process that listens there, or choose another -http-port",
                file=sys.stderr,
            )
            return 1
    directory = Path(tempfile.mkdtemp(prefix="lictor-demo-"))
    demo = Demo(directory, http_port)
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        handle_signal(number, stop.set)
    # The demo's processes have their own sessions, so they would outlive a closed terminal. `nohup` ignores the signal.
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        handle_signal(signal.SIGHUP, stop.set)
    tasks = Tasks()
    tour_task, stop_task = tasks.start(demo.run(once)), tasks.start(stop.wait())
    try:
        await asyncio.wait({tour_task, stop_task}, return_when=asyncio.FIRST_COMPLETED)
        if not tour_task.done():
            return 130
        error = tour_task.exception()
        if error is not None:
            demo.screen.bad(str(error) or type(error).__name__)
            if not isinstance(error, DemoError | OSError):
                raise error
            return 1
        print(f"\nThe UI is at http://{CLIENT}:{http_port}/ui/ (logs in {directory})", flush=True)
        if not once:
            print("Everything stays up until Ctrl-C.", flush=True)
            await stop.wait()
        return 0
    finally:
        await tasks.close()
        demo.stop()
        has_failed = tour_task.done() and not tour_task.cancelled() and tour_task.exception() is not None
        if not has_failed:
            shutil.rmtree(directory, ignore_errors=True)
