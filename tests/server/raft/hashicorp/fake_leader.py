"""A minimal Consul leader: it sends scripted requests to a server in HashiCorp's protocol, and reads the replies."""

from __future__ import annotations

import socket
from typing import Any

import msgpack

NAME, ADDRESS = "consul", "127.0.0.1:1"


def packed(value: Any) -> bytes:
    """A value as Consul's servers write it."""
    return bytes(msgpack.packb(value, use_bin_type=False))


def members(*names: str) -> bytes:
    """A configuration in which these servers vote."""
    listed = [{"Suffrage": 0, "ID": name, "Address": f"{name}:8300"} for name in names]
    return packed({"Servers": listed})


def entry(index: int, data: bytes = b"\x02x", kind: int = 0, term: int = 2) -> dict[str, Any]:
    """A log entry."""
    stamp = b"\x01" * 15
    return {"Index": index, "Term": term, "Type": kind, "Data": data, "Extensions": None, "AppendedAt": stamp}


class FakeLeader:
    """A connection to the server at a port of this machine."""

    def __init__(self, port: int, name: str = NAME) -> None:
        self._name = name
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self._socket.sendall(b"\x01")
        self._answers = msgpack.Unpacker(raw=False)

    def say(self, kind: int, term: int = 2, rest: bytes = b"", **fields: Any) -> None:
        """Send a request; `rest` follows it."""
        header = {"ProtocolVersion": 3, "ID": self._name.encode(), "Addr": ADDRESS.encode(), "Term": term}
        self._socket.sendall(bytes((kind,)) + packed({**header, **fields}) + rest)

    def append(self, previous: int, *entries: dict[str, Any], commit: int = 0, term: int = 2) -> None:
        """Send AppendEntries, of entries that are all of term 2."""
        known = {"PrevLogEntry": previous, "PrevLogTerm": 2 if previous else 0, "LeaderCommitIndex": commit}
        self.say(0, term, Entries=list(entries) or None, **known)

    def heard(self) -> tuple[str, dict[str, Any]]:
        """The next answer: an error, and the fields. Raises ConnectionError when the connection has ended."""
        found: list[Any] = []
        while len(found) < 2:
            try:
                found.append(self._answers.unpack())
            except msgpack.OutOfData:
                data = self._socket.recv(65536)
                if not data:
                    raise ConnectionError("the server has ended the connection") from None
                self._answers.feed(data)
        return found[0], found[1]

    def close(self) -> None:
        """End the connection."""
        self._socket.close()
