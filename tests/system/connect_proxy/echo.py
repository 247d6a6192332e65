"""An echo service, and calls to it through proxies."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def echoing(port: int) -> Iterator[None]:
    """An echo server behind the sidecar."""
    listener = socket.create_server(("127.0.0.1", port))

    def serve() -> None:
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            with connection, contextlib.suppress(OSError):
                while data := connection.recv(4096):
                    connection.sendall(data)

    threading.Thread(target=serve, daemon=True).start()
    try:
        yield
    finally:
        listener.close()


def answers(port: int, address: str = "127.0.0.1") -> bool:
    """Whether the upstream at a port answers; a proxy that may not call just closes the connection."""
    try:
        with socket.create_connection((address, port), timeout=2) as connection:
            connection.sendall(b"hello")
            return connection.recv(16) == b"hello"
    except OSError:
        return False
