"""Snapshots between servers: the newest one is sent to followers that are behind the log, a received one is stored."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from typing import Any, BinaryIO, Protocol

from server.raft.errors import CorruptLog
from server.raft.protocol import messages as m
from server.raft.protocol.core import Raft
from server.raft.snapshot_transfer import SnapshotReceiver, SnapshotSender
from server.raft.storage.snapshot import Snapshots

log = logging.getLogger("lictor.raft")


class Host(Protocol):
    """The part of the engine that the exchange uses."""

    id: str
    core: Raft

    def wake(self) -> None:
        """Note that the core may have something to do."""

    def note_leader_contact(self) -> None:
        """Record contact with a leader."""

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine until it is done or the engine stops."""


class SnapshotExchange:
    """Sends and receives the snapshots of one server; `send` passes a message to the network."""

    def __init__(self, host: Host, snapshots: Snapshots, send: Callable[[m.Message], None]) -> None:
        self._host = host
        self._snapshots = snapshots
        self._send = send
        self._threads = ThreadPoolExecutor(1, thread_name_prefix="raft-snapshots")
        self._sender = SnapshotSender(host.id, snapshots, send)
        self._receiver = SnapshotReceiver(host.id, snapshots, self._threads)
        self._sending: set[str] = set()
        self._installing = False
        self._storing = False

    async def close(self) -> None:
        """Wait until a snapshot that is being written is done: the directory may be reopened afterwards."""
        await asyncio.get_running_loop().run_in_executor(None, self._threads.shutdown)

    # Sending

    def offer(self, peer: str, term: int) -> None:
        """Send the newest snapshot to a peer, unless a transfer is in progress."""
        if peer not in self._sending:
            self._host.spawn(self._send_snapshot(peer, term))

    async def _send_snapshot(self, peer: str, term: int) -> None:
        self._sending.add(peer)
        is_complete = False
        try:
            is_complete = await self._sender.send(peer, term)
        except (TimeoutError, OSError, CorruptLog) as error:
            log.warning("cannot send a snapshot: to=%s error=%s", peer, error)
        finally:
            self._sending.discard(peer)
            self._host.core.report_snapshot(peer, is_complete)
            self._host.wake()

    def on_ack(self, ack: m.SnapshotAck) -> None:
        """Handle a peer's acknowledgement."""
        self._sender.on_ack(ack)

    # Receiving

    def receive(self, chunk: m.SnapshotChunk) -> None:
        """Handle a chunk of a leader's snapshot."""
        core = self._host.core
        if chunk.to != self._host.id or chunk.term < core.term:
            return
        self._host.note_leader_contact()
        # A long transfer must not look like silence.
        core.step(m.Heartbeat(self._host.id, chunk.sender, chunk.term, 0, 0, 0))
        self._host.wake()
        if self._storing or self._installing:
            return  # One at a time: the previous one is being written or installed. The leader tries again.
        ack = self._receiver.receive(chunk, core.term)
        if ack is not None:
            self._send(ack)
            return
        self._storing = True
        self._host.spawn(self._store_received(chunk))

    async def _store_received(self, chunk: m.SnapshotChunk) -> None:
        """Make the received snapshot durable, acknowledge it, then pass it to the core."""
        core = self._host.core
        try:
            result = await self._receiver.verify_and_store(chunk)
        finally:
            self._storing = False
        node_id, leader, index = self._host.id, chunk.sender, chunk.snapshot.index
        if isinstance(result, str):
            log.warning("refused a snapshot: index=%d from=%s error=%s", index, leader, result)
            self._send(m.SnapshotAck(leader, node_id, core.term, index, 0, result))
            return
        self._send(m.SnapshotAck(leader, node_id, core.term, index, chunk.size))
        if chunk.term >= core.term:
            core.step(m.InstallSnapshot(node_id, leader, chunk.term, chunk.snapshot))
        self._installing = core.has_pending_snapshot  # Not when it is older than what is committed here.
        self._host.wake()

    async def store(self, meta: m.SnapshotMeta, write: Callable[[BinaryIO], None]) -> None:
        """Store a snapshot that a Consul server has sent; a thread calls `write`. Raises OSError."""
        await asyncio.get_running_loop().run_in_executor(self._threads, self._snapshots.create, meta, write)

    def on_installed(self) -> None:
        """Record that the log now continues after the received snapshot."""
        self._installing = False
