"""Hosts of a server's Raft engine: the server's own event loop, or a separate process.

A separate process (`server.raft.process`) is used by every server that persists its data: nothing that happens in the
server blocks it. In-memory servers do not need that. See docs/decisions/raft-process.md.
"""

from __future__ import annotations

import asyncio
import logging
import random
import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

import msgspec

from eventloop.launcher import compose_command
from eventloop.tasks import Tasks
from rpc.dial import Dialer
from rpc.security import TlsRules
from rpc.serialized_rules import serialize_rules
from server.raft import link
from server.raft.node_config import RaftConfig
from server.raft.storage.log import MemoryStorage, Storage, WriteAheadLog
from server.raft.storage.snapshot import DiskSnapshots, MemorySnapshots, Snapshots

if TYPE_CHECKING:
    from server.raft.engine import Engine
    from server.raft.peer_port import PeerPort

log = logging.getLogger("lictor.raft")

MIN_UPTIME = 10.0
"""Seconds that an engine's process must have run to be restarted after its exit."""
STOP_TIMEOUT = 10.0
"""Seconds that an engine's process has to exit."""


class EngineHost(Protocol):
    """The interface of `server.raft.driver.RaftNode` to its engine, wherever that runs."""

    @property
    def snapshots(self) -> Snapshots:
        """The snapshots, which the server and its engine share."""

    def storage(self) -> Storage:
        """Return the log, to be used and closed before `start`."""

    async def start(
        self, node_id: str, disk: str, config: RaftConfig, on_event: Callable[[link.EngineEvent], None]
    ) -> Callable[[link.EngineRequest], None]:
        """Start the engine; `on_event` gets its events. Return a function that sends it requests. Raises OSError."""

    def accept(self, connection: socket.socket, data: bytes) -> None:
        """Pass a peer's connection to the engine, with the bytes that were read from it."""

    async def stop(self) -> None:
        """Stop the engine."""


def open_directory(directory: Path | None) -> tuple[Callable[[], Storage], Snapshots]:
    """Return the log (to be opened) and the snapshots in a server's `raft` directory; in memory without one."""
    if directory is None:
        return MemoryStorage, MemorySnapshots()
    return lambda: WriteAheadLog(directory / "log"), DiskSnapshots(directory / "snapshots")


class EmbeddedEngine:
    """The engine in the event loop of its server."""

    def __init__(self, directory: Path | None, dialer: Dialer | None = None) -> None:
        self.storage, self.snapshots = open_directory(directory)
        self._dialer = dialer or Dialer()
        self.engine: Engine
        self._port: PeerPort

    async def start(
        self, node_id: str, disk: str, config: RaftConfig, on_event: Callable[[link.EngineEvent], None]
    ) -> Callable[[link.EngineRequest], None]:
        """See `EngineHost`."""
        # A server whose engine runs in its own process needs none of this.
        from server.raft.engine import Engine
        from server.raft.peer_port import PeerPort
        from server.raft.transport import Transport

        server_end, engine_end = link.LocalPipe.pair()
        server_end.receive = on_event
        transport = Transport(node_id, dialer=self._dialer)
        self._port = PeerPort(self._dialer.security, transport.accept)
        self.engine = Engine(
            node_id, disk, self.storage(), self.snapshots, transport, config, random.randrange, engine_end.send
        )
        engine_end.receive, engine_end.received = self.engine.handle_request, self.engine.turn
        await self.engine.start()
        return server_end.send

    def accept(self, connection: socket.socket, data: bytes) -> None:
        """See `EngineHost`."""
        self._port.accept(connection, data)

    async def stop(self) -> None:
        """See `EngineHost`."""
        await self._port.close()
        await self.engine.stop()


class SubprocessEngine:
    """The engine in a separate process. One that dies is restarted: its state is on disk."""

    def __init__(self, directory: Path, dialer: Dialer) -> None:
        self._directory = directory
        self._dialer = dialer
        self.storage, self.snapshots = open_directory(directory)
        self._process: asyncio.subprocess.Process | None = None
        self._pipe: link.SocketPipe
        self._connections_socket: socket.socket
        self._start_message: link.StartEngine
        self._on_event: Callable[[link.EngineEvent], None]
        self._stopping = False
        self._tasks = Tasks(log)
        self._started_at = 0.0

    async def start(
        self, node_id: str, disk: str, config: RaftConfig, on_event: Callable[[link.EngineEvent], None]
    ) -> Callable[[link.EngineRequest], None]:
        """See `EngineHost`."""
        self._on_event = on_event
        source = self._dialer.source[0] if self._dialer.source else ""
        recipe = serialize_rules(self._dialer.security.rules)
        self._start_message = link.StartEngine(node_id, disk, str(self._directory), config, source, recipe)
        await self._spawn()
        self._dialer.security.on_change.append(self._update_tls)
        return lambda request: self._pipe.send(request)

    async def _spawn(self) -> None:
        server_end, engine_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
        self._connections_socket, engine_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._connections_socket.setblocking(False)
        with engine_end, engine_socket:
            numbers = engine_end.fileno(), engine_socket.fileno()
            command = compose_command("server.raft.process", *numbers)
            try:
                self._process = await asyncio.create_subprocess_exec(
                    *command, pass_fds=numbers, stdin=asyncio.subprocess.DEVNULL
                )
            except (PermissionError, FileNotFoundError) as error:
                server_end.close()
                self._connections_socket.close()
                error.filename = command[0]  # uvloop names no file.
                raise
        self._started_at = time.monotonic()
        pipe = link.SocketPipe(link.EngineEvent, self._on_exit)
        pipe.receive = self._on_event
        await asyncio.get_running_loop().create_unix_connection(lambda: pipe, sock=server_end)
        self._pipe = pipe
        pipe.send(self._start_message)

    def _update_tls(self, rules: TlsRules) -> None:
        self._start_message = msgspec.structs.replace(self._start_message, rules=serialize_rules(rules))
        self._pipe.send(link.UpdateTls(self._start_message.rules))

    def _on_exit(self) -> None:
        if self._stopping:
            return
        self._connections_socket.close()
        if time.monotonic() - self._started_at < MIN_UPTIME:
            self._on_event(
                link.EngineFailed("StorageFailed", [f"the Raft process exited within {MIN_UPTIME:g} s of its start"])
            )
            return
        log.error("the Raft process has ended, restarting it")
        self._on_event(link.EngineRestarted())
        self._tasks.run("restarting the Raft process", self._restart_process())

    async def _restart_process(self) -> None:
        try:
            await self._spawn()
        except OSError as error:
            self._on_event(link.EngineFailed("StorageFailed", [f"the raft engine cannot be started again: {error}"]))

    def accept(self, connection: socket.socket, data: bytes) -> None:
        """See `EngineHost`."""
        with connection:
            try:
                socket.send_fds(self._connections_socket, [data], [connection.fileno()])
            except OSError as error:  # The peer dials again.
                log.warning("cannot hand over a Raft connection: error=%s", error)

    async def stop(self) -> None:
        """See `EngineHost`."""
        self._stopping = True
        await self._tasks.close()
        if self._process is None:
            return
        self._pipe.send(link.StopEngine())
        try:
            async with asyncio.timeout(STOP_TIMEOUT):
                await self._process.wait()
        except TimeoutError:
            self._process.kill()  # Its disk hangs. All acknowledged entries are on it.
            await self._process.wait()
        self._pipe.close()
        self._connections_socket.close()
