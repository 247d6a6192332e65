"""Services for meshes of real Envoys, and helpers to call them. Does not need Envoy itself."""

import http.client
import json
import shutil
import socket
import ssl
import sys
import threading
import time
from collections import Counter
from collections.abc import Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import StreamRequestHandler
from types import MappingProxyType
from typing import Any, NamedTuple

HOST = "127.0.0.1"


def envoy_binary() -> str | None:
    """Envoy from the extra `envoy`, or from the PATH."""
    beside = Path(sys.executable).with_name("envoy")
    return str(beside) if beside.exists() else shutil.which("envoy")


class Answer(NamedTuple):
    """The result of a request: a status (0 if the connection closed), the responder, and what it received."""

    status: int
    sender: str = ""
    path: str = ""
    headers: Mapping[str, str] = MappingProxyType({})
    got: Mapping[str, str] = MappingProxyType({})


class Handler(BaseHTTPRequestHandler):
    """Serves requests on keep-alive connections."""

    protocol_version = "HTTP/1.1"
    wbufsize = -1  # An answer goes out as a whole: in two pieces the second one waits 40 ms for an acknowledgement.

    def do_GET(self) -> None:
        """Answer."""
        raise NotImplementedError

    def do_POST(self) -> None:
        """The same."""
        self.do_GET()

    do_OPTIONS = do_POST

    def log_message(self, *args: Any) -> None:
        """Suppress logging."""


class HttpServer:
    """A service that reads requests, in threads of its own."""

    def __init__(self, handler: type[StreamRequestHandler], tls: ssl.SSLContext | None = None, port: int = 0) -> None:
        self._server = ThreadingHTTPServer((HOST, port), handler)
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self._server.daemon_threads = True
        self.port = self._server.server_address[1]
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def stop(self) -> None:
        """Stop accepting requests."""
        self._server.shutdown()
        self._server.server_close()


class HttpApp(HttpServer):
    """A service that reports what it received; `status` and `delay` (seconds) change its behaviour."""

    def __init__(self, name: str, tls: ssl.SSLContext | None = None) -> None:
        app = self
        self.status, self.delay, self.requests = 200, 0.0, 0
        self.asked: Counter[str] = Counter()
        """Requests by path."""

        class Telling(Handler):
            def do_GET(self) -> None:
                app.requests += 1
                app.asked[self.path] += 1
                time.sleep(app.delay)
                if self.headers.get("Upgrade") == "websocket":
                    self.send_response(101)
                    self.send_header("Upgrade", "websocket")
                    self.send_header("Connection", "Upgrade")
                    self.end_headers()
                    return
                body = json.dumps(
                    {"from": name, "path": self.path, "headers": {k.lower(): v for k, v in self.headers.items()}}
                )
                self.send_response(app.status)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body.encode())

        super().__init__(Telling, tls)


class Collector(HttpServer):
    """Notes what each connection has sent, and never replies."""

    def __init__(self, port=0):
        messages = self.messages = []

        class Reader(StreamRequestHandler):
            def handle(self):
                messages.append(self.rfile.read())

        super().__init__(Reader, port=port)
        self._server.socket.listen(1000)


class TcpApp:
    """A service that speaks first, then echoes."""

    def __init__(self, name: str, port: int = 0) -> None:
        self._name = name
        self.connections = 0
        self._socket = socket.create_server((HOST, port))
        self.port = self._socket.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            self.connections += 1
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with connection:
            try:
                connection.sendall(self._name.encode() + b"\n")
                while data := connection.recv(65536):
                    connection.sendall(data)
            except OSError:
                pass

    def stop(self) -> None:
        self._socket.close()


def ask(port: int, path: str = "/", method: str = "GET", body: str | None = None, **headers: str) -> Answer:
    """One request on a connection of its own."""
    connection = http.client.HTTPConnection(HOST, port, timeout=20)
    try:
        connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
        response = connection.getresponse()
        got = {name.lower(): value for name, value in response.getheaders()}
        text = response.read() if response.status != 101 else b""
    except (OSError, http.client.HTTPException):
        return Answer(0)
    finally:
        connection.close()
    try:
        seen = json.loads(text)
        return Answer(response.status, seen["from"], seen["path"], seen["headers"], got)
    except (ValueError, KeyError, TypeError):
        return Answer(response.status, got=got)


def listens(port: int) -> bool:
    """Whether the port accepts connections."""
    try:
        socket.create_connection((HOST, port), 20).close()
    except OSError:
        return False
    return True


def greet(port: int) -> str:
    """What a TCP service says first, and whether it echoes: "name echo"; "" when the connection ends before."""
    try:
        with socket.create_connection((HOST, port), 20) as connection:
            connection.settimeout(20)
            file = connection.makefile("rb")
            name = file.readline().decode().strip()
            connection.sendall(b"word\n")
            return f"{name} {'echo' if file.readline() == b'word' + bytes([10]) else 'silent'}" if name else ""
    except OSError:
        return ""
