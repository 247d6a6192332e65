"""A small mesh of real Envoys on one host: services that answer with their names, and a caller."""

from __future__ import annotations

import http.client
import os
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from tests.support.process import Agent, free_ports
from tests.support.tools import lacking


class Service(ThreadingHTTPServer):
    """Answers every request with its name, and notes the headers of the last one."""

    daemon_threads = True

    def __init__(self, name: str) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.name = name
        self.headers: dict[str, str] = {}
        self.lines = http.client.HTTPMessage()
        """The headers with all their values."""
        self.release = threading.Event()
        """The responses for paths that end in `/held` have no body until it is set."""
        threading.Thread(target=self.serve_forever, daemon=True).start()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1  # Send each response whole: a second piece would wait 40 ms for an ACK.

    def do_GET(self) -> None:
        """Respond with the service's name."""
        assert isinstance(self.server, Service)
        self.server.headers = {name.lower(): value for name, value in self.headers.items()}
        self.server.lines = self.headers
        body = self.server.name.encode()
        self.send_response(500 if self.path.startswith("/broken") else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.path.endswith("/held"):
            self.wfile.flush()
            self.server.release.wait(30)
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


class Mesh(ExitStack):
    """Starts services with their sidecars on an agent, and ends them."""

    def __init__(self, agent: Agent, folder: Path) -> None:
        super().__init__()
        if not Path(sys.executable).with_name("envoy").exists():
            lacking("needs lictor[envoy]")
        self.agent = agent
        folder.mkdir(exist_ok=True)
        self._folder = folder
        self.admin: dict[str, int] = {}
        """The port of Envoy's admin interface, by the ID of the service."""
        self.envoys: dict[str, subprocess.Popen[bytes]] = {}

    def service(self, name: str, ident: str = "", port: int = 0, proxy: Any = None, **more: Any) -> Service:
        """Start a service with its sidecar, whose check passes at once."""
        ident = ident or name
        service = Service(ident)
        self.callback(service.shutdown)
        up = {"CheckID": f"{ident}-proxy-up", "TTL": "1h", "Status": "passing"}
        sidecar = {"Port": free_ports(1)[0], "Checks": [up], "Proxy": proxy or {}}
        row = {"Name": name, "ID": ident, "Port": port or service.server_port, "Connect": {"SidecarService": sidecar}}
        self.agent.json("PUT", "/v1/agent/service/register", {**row, **more})
        self.envoy(ident)
        return service

    def envoy(self, ident: str, *chosen: str) -> subprocess.Popen[bytes]:
        """Start the Envoy of a service, or of what is `chosen` by flags."""
        (admin,) = free_ports(1)
        self.admin[ident] = admin
        options = "--log-level warn --concurrency 1 --drain-time-s 1"  # Old connections are to see changes soon, too.
        words = (
            *("connect", "envoy", *(chosen or (f"-sidecar-for={ident}",)), f"-admin-bind=127.0.0.1:{admin}"),
            # Consul 1.16 knows only older Envoys. lictor counts traffic only if it has checked the version.
            f"-ignore-envoy-compatibility={self.agent.program != Agent.program}",
            *(f"-grpc-addr=127.0.0.1:{self.agent.ports['grpc']}", "--", *options.split()),
        )
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        command, env = self.agent.command(*words, PATH=path)
        log = self.enter_context((self._folder / f"{ident}.log").open("ab"))
        process = subprocess.Popen([*command, "--disable-hot-restart"], env=env, stdout=log, stderr=log)
        self.callback(_end, process)
        self.envoys[ident] = process
        return process

    def log(self, ident: str) -> str:
        """What the Envoy of a service has written."""
        return (self._folder / f"{ident}.log").read_text()


def _end(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(30)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def ask(port: int, path: str = "/", **headers: str) -> tuple[int, str]:
    """Status and body of one request."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request("GET", path, headers={name.replace("_", "-"): one for name, one in headers.items()})
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


def answers(port: int, count: int, path: str = "/") -> Counter[str]:
    """Send `count` requests over one connection, and count them by responder."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    found: Counter[str] = Counter()
    try:
        for _ in range(count):
            connection.request("GET", path)
            answer = connection.getresponse()
            body = answer.read().decode()
            found[body if answer.status == 200 else str(answer.status)] += 1
    finally:
        connection.close()
    return found
