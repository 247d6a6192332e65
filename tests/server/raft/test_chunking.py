"""Chunked commands: applied whole on every server or on none, whatever lies between the chunks."""

import asyncio
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.raft import driver
from server.raft.chunking import ChunkReassembler, split
from server.raft.errors import ProposalRejected
from server.raft.protocol import messages as m
from tests.server.raft.hosts import Host, cluster, the_leader
from tests.support.waiting import until_async


@given(st.binary(max_size=200), st.integers(0, 2**63), st.integers(1, 40))
def test_chunks_are_reassembled(command: bytes, number: int, size: int) -> None:
    assembler = ChunkReassembler()
    *parts, last = split(command, number, size)
    assert [assembler.add(part) for part in parts] == [None] * len(parts)
    assert assembler.add(last) == command
    assert assembler.has_unfinished  # Until the command is applied no snapshot may be taken.
    assembler.clear()
    assert not assembler.has_unfinished


def test_an_out_of_order_chunk_is_rejected() -> None:
    first, second, third = split(b"abcdef", 7, 2)
    for wrong in ([second], [first, third], [first, second, second], [first, *split(b"xy", 8, 9), third], [b""]):
        assembler = ChunkReassembler()
        *before, last = wrong
        for piece in before:
            assembler.add(piece)
        with pytest.raises(ProposalRejected):
            assembler.add(last)


def test_chunks_of_two_commands_may_interleave() -> None:
    assembler = ChunkReassembler()
    pieces = [piece for pair in zip(split(b"abcd", 1, 2), split(b"efgh", 2, 2), strict=True) for piece in pair]
    assert [assembler.add(piece) for piece in pieces[:3]] == [None, None, b"abcd"]
    assembler.release()
    assert assembler.has_unfinished
    assert assembler.add(pieces[3]) == b"efgh"
    assembler.release()
    assert not assembler.has_unfinished


def test_too_many_chunks_are_rejected() -> None:
    with pytest.raises(ProposalRejected, match="larger than"):
        list(split(b"x" * 5000, 1, 1))


async def test_a_large_command_reaches_every_server_and_survives_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(driver, "MAX_ENTRY_BYTES", 1000)
    hosts = await cluster(tmp_path)
    leader = await the_leader(hosts)
    large = b"L" * (3 << 20)
    first, *_ = await asyncio.gather(
        leader.node.propose(large), *(leader.node.propose(b"small %d" % n) for n in range(30))
    )
    assert first and leader.fsm.lines.count(large) == 1
    await until_async(lambda: all(host.fsm.lines == leader.fsm.lines for host in hosts))
    expected = leader.fsm.lines
    for host in hosts:
        await host.stop()
    for host in hosts:
        await host.start()
    await the_leader(hosts)
    await until_async(lambda: all(host.fsm.lines == expected for host in hosts))
    for host in hosts:
        await host.stop()


async def test_a_leaders_unfinished_command_is_dropped_and_blocks_no_snapshot(tmp_path: Path) -> None:
    host = Host("a", tmp_path / "a", {})
    await host.start()
    await host.node.bootstrap([driver.Server("a", "x")])
    await until_async(lambda: host.node.ready_for_reads)
    first, second = split(b"unfinished", 1, 5)
    await host.node._propose(first, m.CHUNK, 10)
    await host.node.snapshot()
    assert host.node._snapshotter.index == 0  # It would lack the first chunk.
    await host.stop()
    await host.start()
    await until_async(lambda: host.node.ready_for_reads)
    with pytest.raises(ProposalRejected):
        await host.node._propose(second, m.CHUNK, 10)
    assert host.fsm.lines == []
    await host.node.snapshot()
    assert host.node._snapshotter.index > 0
    await host.stop()
