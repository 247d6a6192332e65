"""Snapshot transfer: sent in chunks, resumed after an interruption, rejected if it is not as announced."""

import asyncio
import hashlib
from pathlib import Path
from typing import BinaryIO
from unittest.mock import AsyncMock

import msgspec
import pytest

from server.raft.protocol import messages as m
from server.raft.protocol.messages import SnapshotMeta
from server.raft.snapshot_transfer import (
    CHUNK_BYTES,
    MAX_SNAPSHOT_BYTES,
    REFUSAL_PAUSE,
    SnapshotReceiver,
    SnapshotSender,
)
from server.raft.storage.snapshot import DiskSnapshots, MemorySnapshots, StoredSnapshot

DATA = bytes(range(256)) * 12000
META = SnapshotMeta(7, 2)


def write(file: BinaryIO) -> None:
    file.write(DATA)


def chunk(offset: int, length: int = CHUNK_BYTES, data: bytes = DATA) -> m.SnapshotChunk:
    digest = hashlib.sha256(DATA).digest()
    return m.SnapshotChunk("b", "a", 3, META, len(DATA), digest, offset, data[offset : offset + length])


async def test_a_snapshot_arrives_in_chunks_and_resumes_after_an_interruption(tmp_path: Path) -> None:
    source, target = MemorySnapshots(), DiskSnapshots(tmp_path)
    source.create(META, write)
    receiver = SnapshotReceiver("b", target)
    offsets: list[int] = []
    kept: list[StoredSnapshot | str] = []

    def deliver(message: m.Message) -> None:
        assert isinstance(message, m.SnapshotChunk)
        offsets.append(message.offset)
        ack = receiver.receive(message, 3)
        asyncio.get_running_loop().call_soon(sender.on_ack, ack or m.SnapshotAck("a", "b", 3, 7, len(DATA)))
        if ack is None:
            finished.append(message)

    finished: list[m.SnapshotChunk] = []
    sender = SnapshotSender("a", source, deliver)
    receiver.receive(chunk(0), 3)  # An earlier attempt got this far.
    assert await sender.send("b", 3)
    assert offsets == [0, CHUNK_BYTES, 2 * CHUNK_BYTES]
    kept.append(await receiver.verify_and_store(finished[0]))
    assert isinstance(kept[0], StoredSnapshot)
    assert target.latest() == kept[0] and target.open(kept[0]).read() == DATA


async def test_a_refused_snapshot_has_not_arrived_and_is_not_sent_again_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(asyncio, "sleep", sleep := AsyncMock())
    source = MemorySnapshots()
    source.create(META, write)
    refusal = m.SnapshotAck("a", "b", 3, 7, 0, "no")

    def refuse(message: m.Message) -> None:
        asyncio.get_running_loop().call_soon(sender.on_ack, refusal)

    sender = SnapshotSender("a", source, refuse)
    assert not await sender.send("b", 3)
    sleep.assert_awaited_once_with(REFUSAL_PAUSE)
    assert not await SnapshotSender("a", MemorySnapshots(), print).send("b", 3)


async def test_a_snapshot_that_is_not_as_announced_is_rejected(tmp_path: Path) -> None:
    target = DiskSnapshots(tmp_path)
    receiver = SnapshotReceiver("b", target)
    rotten = b"x" + DATA[1:]
    for offset in (0, CHUNK_BYTES):
        assert receiver.receive(chunk(offset, data=rotten), 3) is not None
    last = chunk(2 * CHUNK_BYTES, data=rotten)
    assert receiver.receive(last, 3) is None
    assert await receiver.verify_and_store(last) == "its checksum is wrong"
    assert target.latest() is None
    huge = receiver.receive(msgspec.structs.replace(chunk(0), size=MAX_SNAPSHOT_BYTES + 1), 3)
    assert huge is not None and "larger than" in huge.refused


def test_gaps_duplicates_and_excess_data_are_not_accepted(tmp_path: Path) -> None:
    receiver = SnapshotReceiver("b", DiskSnapshots(tmp_path))

    def arrived(one: m.SnapshotChunk) -> int:
        ack = receiver.receive(one, 3)
        assert ack is not None
        return ack.offset

    assert arrived(chunk(CHUNK_BYTES)) == 0
    assert arrived(chunk(0)) == CHUNK_BYTES
    assert arrived(chunk(0)) == CHUNK_BYTES
    assert arrived(msgspec.structs.replace(chunk(CHUNK_BYTES), data=bytes(4 * CHUNK_BYTES))) == CHUNK_BYTES
    other = msgspec.structs.replace(chunk(0), snapshot=SnapshotMeta(8, 2))
    assert arrived(other) == CHUNK_BYTES  # A different snapshot starts from the beginning.
    assert arrived(chunk(CHUNK_BYTES)) == 0
    receiver.discard()
