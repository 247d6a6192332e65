"""Connections from peers: the server's port recognizes them by their first byte and hands them over unread."""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import Counter
from collections.abc import Awaitable, Callable

from eventloop.tasks import Tasks
from rpc.incoming_connection import RAFT, IncomingConnection
from rpc.security import Security

log = logging.getLogger("lictor.raft")

MAX_CONNECTIONS = 512
"""Maximum simultaneous connections. A cluster needs a few per server; any more are not from its members."""

MAX_PER_ADDRESS = 32
"""Maximum per address, so that no host can lock out the peers; several servers may share an address."""

Accept = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class _PeerOpening(IncomingConnection):
    """A connection whose first bytes (`data`) were read elsewhere. They are handled before anything that follows."""

    def __init__(self, data: bytes, security: Security, begin: Callable[..., None], on_end: Callable[[], None]) -> None:
        super().__init__(security, begin, on_end)
        self._data = data

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.data_received(self._data)


class PeerPort:
    """Opens connections that the port hands over (with TLS where the rules say so), and passes them to `accept`."""

    def __init__(self, security: Security, accept: Accept) -> None:
        self._security = security
        self._accept = accept
        self._tasks = Tasks(log)
        self._connections: Counter[str] = Counter()
        """How many connections each address has."""

    def accept(self, connection: socket.socket, data: bytes) -> None:
        """Serve a connection from which `data` was read already; one on a Unix socket was checked by the server."""
        if connection.family == socket.AF_UNIX:
            self._tasks.run("serving a Raft connection", self._serve_relayed(connection))
            return
        try:
            client = str(connection.getpeername()[0])
        except OSError:  # The connection has already ended.
            connection.close()
            return
        if self._connections[client] >= MAX_PER_ADDRESS or self._connections.total() >= MAX_CONNECTIONS:
            log.warning("closed a Raft connection, too many from one address: address=%s", client)
            connection.close()
            return
        self._connections[client] += 1
        self._tasks.run("serving a Raft connection", self._open_connection(connection, client, data))

    async def _serve_relayed(self, connection: socket.socket) -> None:
        """Serve a connection that the server decrypts, and has checked; its first byte is known."""
        reader, writer = await asyncio.open_unix_connection(sock=connection)
        try:
            await self._accept(reader, writer)
        finally:
            writer.close()

    async def _open_connection(self, connection: socket.socket, client: str, data: bytes) -> None:
        connection.setblocking(False)

        def release() -> None:
            self._connections[client] -= 1
            if self._connections[client] <= 0:
                del self._connections[client]

        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: _PeerOpening(data, self._security, self._begin, release), connection
            )
        except OSError:
            release()
            connection.close()

    def _begin(
        self, incoming: IncomingConnection, first: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._tasks.run("serving a Raft connection", self._serve(incoming, first, reader, writer))

    async def _serve(
        self, incoming: IncomingConnection, first: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            if first != RAFT or not self._security.may_speak_raft(incoming.tls):
                log.warning(
                    "refused a Raft connection, its certificate does not belong to a server: address=%s",
                    incoming.client,
                )
                return
            await self._accept(reader, writer)
        finally:
            incoming.on_close()
            writer.close()

    async def close(self) -> None:
        """Close every connection."""
        await self._tasks.close()
