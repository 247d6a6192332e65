"""The process of a server's Raft engine; its arguments are the descriptors of two sockets.

They come from the server that starts it: one for messages (`server.raft.link`), and one on which
peers' connections are handed over. The process exits with the server: when the link closes, for whatever reason.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import gc
import logging
import os
import random
import signal
import socket
import sys
from pathlib import Path
from typing import Final

from eventloop.tasks import Tasks
from rpc.dial import Dialer
from rpc.security import Security
from rpc.serialized_rules import SerializedRules, load_rules
from server.raft import link
from server.raft.engine import SERVER_TIMEOUT, Engine
from server.raft.errors import StorageFailed
from server.raft.peer_port import PeerPort
from server.raft.storage.log import WriteAheadLog
from server.raft.storage.snapshot import DiskSnapshots
from server.raft.transport import Transport

log = logging.getLogger("lictor.raft")

MAX_EARLY_BYTES: Final = 256 << 10
"""Maximum bytes that may be read from a connection before it is handed over."""
PARENT_CHECK: Final = 1.0
"""Seconds between checks that the server is still running. Normally the closed link shows its exit at once."""
LOCK_RETRY_INTERVAL: Final = 0.02
LOCK_TIMEOUT: Final = 30.0
"""Seconds that the engine of a server that was just killed may take to exit."""


ServerMessage = link.EngineRequest | link.StartEngine | link.UpdateTls | link.StopEngine


class _ServerLogHandler(logging.Handler):
    """Sends log records to the server, which logs them."""

    def __init__(self, pipe: link.SocketPipe) -> None:
        super().__init__()
        self._pipe = pipe

    def emit(self, record: logging.LogRecord) -> None:
        with contextlib.suppress(RuntimeError):
            asyncio.get_running_loop()  # Records from other threads are dropped.
            self._pipe.send(link.LogRecord(record.name, record.levelno, self.format(record)))


class _EngineProcess:
    """The engine, its port for peers and its connection to the server."""

    def __init__(self, connections_socket: socket.socket, server_gone: asyncio.Future[None]) -> None:
        self.pipe = link.SocketPipe(ServerMessage, self._on_server_gone)
        self.pipe.receive, self.pipe.received = self._on_message, self._turn_engine
        self._connections_socket = connections_socket
        self._server_gone = server_gone
        self._queued: list[link.EngineRequest] | None = []
        self._security = Security()
        self._engine: Engine
        self._port: PeerPort
        self._tasks = Tasks(log)

    def _on_message(self, message: ServerMessage) -> None:
        match message:
            case link.Propose() if self._queued is None:
                self._engine.propose(message)
            case link.StartEngine():
                self._tasks.run("starting the engine", self._start(message))
            case link.UpdateTls():
                self._update_tls(message.rules)
            case link.StopEngine():
                self._tasks.run("stopping the engine", self._stop())
            case _ if self._queued is not None:
                self._queued.append(message)
            case _:
                self._engine.handle_request(message)

    def _turn_engine(self) -> None:
        if self._queued is None:
            self._engine.turn()

    def _on_server_gone(self) -> None:
        if not self._server_gone.done():
            self._server_gone.set_result(None)

    def _update_tls(self, recipe: SerializedRules) -> None:
        try:
            self._security.rules = load_rules(recipe)
        except (OSError, ValueError) as error:
            log.error("Raft keeps its earlier TLS settings: error=%s", error)

    async def _start(self, config: link.StartEngine) -> None:
        try:
            self._security.rules = load_rules(config.rules)
            directory = Path(config.folder)
            await _lock(directory)
            transport = Transport(config.node_id, dialer=Dialer(config.source, self._security))
            storage, snapshots = WriteAheadLog(directory / "log"), DiskSnapshots(directory / "snapshots")
            engine = Engine(
                config.node_id,
                config.disk,
                storage,
                snapshots,
                transport,
                config.config,
                random.randrange,
                self.pipe.send,
                SERVER_TIMEOUT,
            )
            await engine.start()
        except Exception as error:
            self.pipe.send(link.EngineFailed(*link.encode_error(error)))
            return
        gc.collect()
        gc.freeze()
        self._engine = engine
        self._port = PeerPort(self._security, transport.accept)
        asyncio.get_running_loop().add_reader(self._connections_socket, self._accept_connections)
        queued, self._queued = self._queued, None
        for request in queued or ():
            engine.handle_request(request)
        engine.turn()

    def _accept_connections(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while True:
                data, descriptors, _, _ = socket.recv_fds(self._connections_socket, MAX_EARLY_BYTES, 1)
                for descriptor in descriptors:
                    self._port.accept(socket.socket(fileno=descriptor), data)
                if not data:
                    asyncio.get_running_loop().remove_reader(self._connections_socket)
                    return

    async def _stop(self) -> None:
        if self._queued is None:
            await self._port.close()
            await self._engine.stop()
        self.pipe.close()


async def _lock(directory: Path) -> None:
    """Lock the directory until this process ends. Raises StorageFailed."""
    descriptor = os.open(directory / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    for _ in range(round(LOCK_TIMEOUT / LOCK_RETRY_INTERVAL)):
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return
        except BlockingIOError:
            await asyncio.sleep(LOCK_RETRY_INTERVAL)
    raise StorageFailed(f"{directory} is in use by another process")


async def serve(connection: socket.socket, connections_socket: socket.socket) -> None:
    """Run an engine for the server at the other end of both sockets, until it is gone."""
    loop = asyncio.get_running_loop()
    server_gone: asyncio.Future[None] = loop.create_future()
    process = _EngineProcess(connections_socket, server_gone)
    root = logging.getLogger()
    if not root.handlers:
        root.addHandler(_ServerLogHandler(process.pipe))
        root.setLevel(logging.INFO)
    connections_socket.setblocking(False)
    await loop.create_unix_connection(lambda: process.pipe, sock=connection)
    server = os.getppid()
    while not server_gone.done() and os.getppid() == server:  # A child that the server forked may hold the link open.
        await asyncio.wait({server_gone}, timeout=PARENT_CHECK)


def main() -> None:
    """Run the process that `server.raft.engine_host.SubprocessEngine` starts."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)  # They are for the server, which ends this process in time.
    gc.set_threshold(50_000, 20, 100)
    connection, connections_socket = (socket.socket(fileno=int(word)) for word in sys.argv[1:3])
    coroutine = serve(connection, connections_socket)
    try:
        import uvloop
    except ImportError:
        asyncio.run(coroutine)
    else:
        uvloop.run(coroutine)
    os._exit(0)  # A hung flush must not keep this process alive.


if __name__ == "__main__":
    main()
