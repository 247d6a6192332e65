"""Transfers snapshots to followers that are behind the log, in chunks that are acknowledged one by one.

An acknowledgement reports how much has arrived without gaps, so an interrupted transfer resumes where it stopped. What
is received goes to a file until it is complete and its checksum is right.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import tempfile
from collections.abc import Callable
from concurrent.futures import Executor
from typing import IO, BinaryIO, Final

from model.go.errors import go_text
from server.raft.protocol import messages as m
from server.raft.storage.snapshot import Snapshots, StoredSnapshot, open_latest

log = logging.getLogger("lictor.raft")

CHUNK_BYTES: Final = 1 << 20
"""Bytes of state in a message."""
ACK_TIMEOUT: Final = 30.0
"""Seconds to wait for the acknowledgement of a chunk."""
REFUSAL_PAUSE: Final = 1.0
"""Seconds before the next attempt: a full disk stays full for a while."""
MAX_SNAPSHOT_BYTES: Final = 16 << 30
"""Maximum size in bytes of an accepted snapshot."""


class SnapshotSender:
    """The leader's side; `send` passes a message to the network."""

    def __init__(self, node_id: str, snapshots: Snapshots, send: Callable[[m.Message], None]) -> None:
        self._id = node_id
        self._snapshots = snapshots
        self._send = send
        self._acks: dict[str, asyncio.Future[m.SnapshotAck]] = {}

    async def send(self, peer: str, term: int) -> bool:
        """Send the newest snapshot to a peer; return whether it has it now.

        Raises TimeoutError, OSError, CorruptLog.
        """
        loop = asyncio.get_running_loop()
        latest = await loop.run_in_executor(None, open_latest, self._snapshots)
        if latest is None:
            return False
        snapshot, source = latest
        log.info("sending a snapshot: index=%d to=%s bytes=%d", snapshot.meta.index, peer, snapshot.size)
        with contextlib.closing(source):
            return await self._send_chunks(peer, term, snapshot, source)

    async def _send_chunks(self, peer: str, term: int, snapshot: StoredSnapshot, source: BinaryIO) -> bool:
        loop = asyncio.get_running_loop()
        offset = 0
        while True:
            data = await loop.run_in_executor(None, source.read, CHUNK_BYTES)
            reply: asyncio.Future[m.SnapshotAck] = loop.create_future()
            self._acks[peer] = reply
            self._send(
                m.SnapshotChunk(peer, self._id, term, snapshot.meta, snapshot.size, snapshot.sha256, offset, data)
            )
            async with asyncio.timeout(ACK_TIMEOUT):
                ack = await reply
            if ack.refused:
                log.warning("a server refused the snapshot: server=%s error=%s", peer, ack.refused)
                await asyncio.sleep(REFUSAL_PAUSE)
                return False
            offset = ack.offset
            if offset >= snapshot.size:
                return True
            await loop.run_in_executor(None, source.seek, offset)

    def on_ack(self, ack: m.SnapshotAck) -> None:
        """Handle an acknowledgement."""
        pending = self._acks.pop(ack.sender, None)
        if pending is not None and not pending.done():
            pending.set_result(ack)


class SnapshotReceiver:
    """The follower's side: one snapshot at a time, written by `executor`."""

    def __init__(self, node_id: str, snapshots: Snapshots, executor: Executor | None = None) -> None:
        self._id = node_id
        self._snapshots = snapshots
        self._executor = executor
        self._file: IO[bytes] | None = None
        self._meta: tuple[m.SnapshotMeta, bytes, int] | None = None
        self._received = 0

    def receive(self, chunk: m.SnapshotChunk, term: int) -> m.SnapshotAck | None:
        """Add a chunk; return the acknowledgement, or None once all is here and `verify_and_store` is to be called."""
        if chunk.size > MAX_SNAPSHOT_BYTES:
            return self._ack(chunk, term, f"it is larger than {MAX_SNAPSHOT_BYTES} bytes")
        expected = (chunk.snapshot, chunk.sha256, chunk.size)
        try:
            if self._file is None or self._meta != expected:
                self.discard()
                self._file = tempfile.TemporaryFile(dir=self._snapshots.temporary_directory)  # noqa: SIM115 - outlives this call
                self._meta = expected
            if chunk.offset == self._received and self._received + len(chunk.data) <= chunk.size:
                self._file.write(chunk.data)
                self._received += len(chunk.data)
        except OSError as error:
            self.discard()
            return self._ack(chunk, term, f"it cannot be written: {go_text(error)}")
        return self._ack(chunk, term) if self._received < chunk.size else None

    def _ack(self, chunk: m.SnapshotChunk, term: int, refusal: str = "") -> m.SnapshotAck:
        return m.SnapshotAck(chunk.sender, self._id, term, chunk.snapshot.index, self._received, refusal)

    def discard(self) -> None:
        """Discard what was received so far."""
        if self._file is not None:
            self._file.close()
        self._file, self._meta, self._received = None, None, 0

    async def verify_and_store(self, chunk: m.SnapshotChunk) -> StoredSnapshot | str:
        """Verify the received snapshot and make it durable; return it, or the reason why it is refused."""
        file, self._file = self._file, None
        self.discard()
        assert file is not None
        with file:
            return await asyncio.get_running_loop().run_in_executor(self._executor, self._store, file, chunk)

    def _store(self, file: IO[bytes], chunk: m.SnapshotChunk) -> StoredSnapshot | str:
        digest = hashlib.sha256()
        file.seek(0)
        while data := file.read(CHUNK_BYTES):
            digest.update(data)
        if digest.digest() != chunk.sha256:
            return "its checksum is wrong"

        def write(target: BinaryIO) -> None:
            file.seek(0)
            while data := file.read(CHUNK_BYTES):
                target.write(data)

        try:
            return self._snapshots.create(chunk.snapshot, write)
        except OSError as error:
            return f"it cannot be written: {go_text(error)}"
