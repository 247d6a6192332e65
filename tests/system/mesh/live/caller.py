"""A caller that uses little CPU, so that a test can send requests for minutes."""

from __future__ import annotations

import socket
from types import TracebackType
from typing import BinaryIO

from tests.mesh.envoy.apps import HOST


class Caller:
    """Sends requests to a local port, on one connection at a time; a context manager."""

    def __init__(self, port: int, token: str = "") -> None:
        """`token` is sent with each request."""
        self._port = port
        self._authorization = f"Authorization: {token}\r\n" if token else ""
        self._socket: socket.socket | None = None
        self._answers: BinaryIO | None = None

    def __enter__(self) -> Caller:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def ask(self, path: str = "/") -> str:
        """Return who responds: the service's name from `x-from`, a status, or the error."""
        lasts = self._socket is not None
        try:
            return self._ask(path)
        except OSError as error:
            self.close()
            if lasts and isinstance(error, ConnectionError):
                return self.ask(path)  # It was idle, and such a connection may be closed at any time.
            return repr(error)

    def _ask(self, path: str) -> str:
        if self._socket is None or self._answers is None:
            self._socket = socket.create_connection((HOST, self._port), 20)
            self._answers = self._socket.makefile("rb")
        self._socket.sendall(f"GET {path} HTTP/1.1\r\nHost: web\r\n{self._authorization}\r\n".encode())
        status = self._answers.readline()[9:12].decode()
        if not status:
            raise ConnectionResetError("closed without an answer")
        headers = {}
        while line := self._answers.readline().strip():
            name, _, value = line.decode().partition(": ")
            headers[name.lower()] = value
        self._answers.read(int(headers["content-length"]))
        if headers.get("connection") == "close":
            self.close()
        return headers["x-from"] if status == "200" else status

    def close(self) -> None:
        """End the connection; the next request makes another."""
        if self._socket is not None and self._answers is not None:
            self._answers.close()
            self._socket.close()
        self._socket = self._answers = None
