"""The applications of a recorded mesh: they echo what they received, or respond as configured."""

from __future__ import annotations

import json
import os
import socket
import ssl
import struct
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import h2.connection
import h2.events
from h2.config import H2Configuration

APART = "MESH_APART"
"""The environment variable that is set where a mesh has a network namespace of its own."""
_HOST = "0.0.0.0" if APART in os.environ else "127.0.0.1"


class App:
    """Answers HTTP/1, HTTP/2 and gRPC with what it received (kind http, or https with `files`: roots and certificate).

    The kind tcp echoes bytes, greet also sends a greeting first, and udp stores the lines that it receives.

    `told` changes its behavior: {"status": 503, "times": 2, "delay": 3, "reset": true, "grpc": 14, "headers": {...}};
    `times` limits the change to that many requests.
    """

    def __init__(self, name: str, kind: str, files: tuple[Path, Path] | None = None) -> None:
        self.name = name
        self.port = 0
        self.told: dict[str, Any] = {}
        self.requests = 0
        self.lines: set[str] = set()
        self.seen: list[str] = []
        self._kind = kind
        self._open: set[socket.socket] = set()
        self._lock = threading.Lock()
        self._tls: ssl.SSLContext | None = None
        if files is not None:
            roots, certificate = files
            self._tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=roots)
            self._tls.load_cert_chain(certificate)
        self.start()

    def start(self) -> None:
        """Start listening; after a stop, on the same port."""
        if self._kind == "udp":
            self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            self._socket.bind((_HOST, self.port))
        else:
            self._socket = socket.create_server((_HOST, self.port), backlog=256)
        self.port = self._socket.getsockname()[1]
        work = self._collect if self._kind == "udp" else self._accept
        threading.Thread(target=work, args=(self._socket,), daemon=True).start()

    def stop(self) -> None:
        """Stop listening, and end all connections."""
        for connection in [self._socket, *self._open]:
            _hang_up(connection)

    def expect(self, told: dict[str, Any]) -> None:
        """Set the behavior, and reset the request count and log."""
        self.told, self.requests, self.seen = told, 0, []

    def _collect(self, receiver: socket.socket) -> None:
        while data := receiver.recv(65536):
            self.lines |= set(data.decode().splitlines())

    def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            self._open.add(connection)
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._tls is not None:
                self._http1(self._tls.wrap_socket(connection, server_side=True))
            elif self._kind in ("tcp", "greet"):
                self._echo(connection)
            elif connection.recv(3, socket.MSG_PEEK | socket.MSG_WAITALL) == b"PRI":
                self._http2(connection)
            else:
                self._http1(connection)
        except (OSError, ValueError):
            pass
        finally:
            self._open.discard(connection)
            _hang_up(connection)

    def _echo(self, connection: socket.socket) -> None:
        name = self.name.encode()
        if self._kind == "greet":
            connection.sendall(name + b"\n")
        while data := connection.recv(65536):
            connection.sendall((name + b" " if self._kind == "tcp" else b"") + data)

    def _manner(self) -> dict[str, Any]:
        """Count a request; returns how it is to be answered."""
        with self._lock:
            self.requests += 1
            return {} if self.requests > self.told.get("times", self.requests) else self.told

    def _body(self, method: str, path: str, headers: Iterable[tuple[str, str]], size: int) -> bytes:
        seen = defaultdict(list)
        for name, value in headers:
            seen[name.lower()].append(value)
        joined = {name: " | ".join(values) for name, values in seen.items()}
        return json.dumps({"from": self.name, "method": method, "path": path, "size": size, "headers": joined}).encode()

    def _http1(self, connection: socket.socket) -> None:
        stream = connection.makefile("rb")
        while line := stream.readline():
            method, path, _ = line.decode("latin1").split(" ")
            headers = []
            while text := stream.readline().decode("latin1").strip():
                name, value = text.split(":", 1)
                headers.append((name.strip(), value.strip()))
            lower, size = {name.lower(): value for name, value in headers}, 0
            if lower.get("transfer-encoding") == "chunked":
                while length := int(stream.readline(), 16):
                    size += len(stream.read(length + 2)) - 2
                stream.readline()
            elif "content-length" in lower:
                size = len(stream.read(int(lower["content-length"])))
            self.lines.add(f"{method} {path}")
            self.seen.append(f"{method} {path if len(path) < 100 else len(path)} {size}")
            told = self._manner()
            time.sleep(told.get("delay", 0))
            if told.get("reset"):
                return
            if lower.get("upgrade") == "websocket":
                upgrade = b"Upgrade: websocket\r\nConnection: Upgrade\r\n\r\n"
                connection.sendall(b"HTTP/1.1 101 Switching Protocols\r\n" + upgrade)
                while data := connection.recv(65536):
                    connection.sendall(data)
                return
            connection.sendall(self._response1(method, told, self._body(method, path, headers, size)))

    def _response1(self, method: str, told: dict[str, Any], body: bytes) -> bytes:
        status = told.get("status", 200)
        has_body = status not in (204, 304)
        head = [f"HTTP/1.1 {status} Told", f"x-instance: {self.name}"]
        head += [f"Content-Length: {len(body)}"] if has_body else []
        head += [f"{name}: {value}" for name, value in told.get("headers", {}).items()]
        return "\r\n".join([*head, "", ""]).encode() + (body if has_body and method != "HEAD" else b"")

    def _http2(self, connection: socket.socket) -> None:
        protocol = h2.connection.H2Connection(H2Configuration(client_side=False, header_encoding="latin1"))
        protocol.initiate_connection()
        connection.sendall(protocol.data_to_send())
        asked: dict[int, Any] = {}
        sizes: Counter[int] = Counter()
        while data := connection.recv(65536):
            for event in protocol.receive_data(data):
                if isinstance(event, h2.events.RequestReceived):
                    asked[event.stream_id] = event.headers
                elif isinstance(event, h2.events.DataReceived):
                    sizes[event.stream_id] += len(event.data)
                    protocol.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                elif isinstance(event, h2.events.StreamEnded):
                    self._respond2(protocol, event.stream_id, asked[event.stream_id], sizes[event.stream_id])
            connection.sendall(protocol.data_to_send())

    def _respond2(self, protocol: Any, stream: int, headers: list[tuple[str, str]], size: int) -> None:
        told, asked = self._manner(), dict(headers)
        time.sleep(told.get("delay", 0))
        if told.get("reset"):
            protocol.reset_stream(stream, 2)
            return
        body = self._body(asked[":method"], asked[":path"], headers, size)
        is_grpc = asked.get("content-type", "").startswith("application/grpc")
        kind = "application/grpc" if is_grpc else "application/json"
        head = [(":status", str(told.get("status", 200))), ("x-instance", self.name), ("content-type", kind)]
        protocol.send_headers(stream, head + list(told.get("headers", {}).items()))
        prefix = struct.pack(">BI", 0, len(body)) if is_grpc else b""
        protocol.send_data(stream, prefix + body, end_stream=not is_grpc)
        if is_grpc:
            protocol.send_headers(stream, [("grpc-status", str(told.get("grpc", 0)))], end_stream=True)


def _hang_up(connection: socket.socket) -> None:
    try:
        connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        pass
    connection.close()
