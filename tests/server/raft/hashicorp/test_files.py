"""The files of a stopped Consul server: read whole, and refused with a reason when they are damaged."""

import random
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from server.raft.errors import RaftError
from server.raft.hashicorp.bolt import BoltFile
from server.raft.hashicorp.log_entries import LogEntry
from server.raft.hashicorp.segments import Segment, read_entries
from tests.support.consul.data_directory import PAGE, bolt_file, segment_file
from tests.support.mutate import wrong_bytes
from tests.support.sampling import sample_size


def opened(data: bytes) -> BoltFile:
    return BoltFile(lambda offset, size: data[offset : offset + size], len(data))


@settings(max_examples=sample_size(50))
@given(st.dictionaries(st.binary(min_size=1, max_size=20), st.binary(max_size=9000), max_size=40), st.integers(1, 12))
def test_a_bucket_is_read_forwards_and_backwards(rows: dict[bytes, bytes], per_leaf: int) -> None:
    bolt = opened(bolt_file({b"a": {b"x": b"y"}, b"logs": rows}, per_leaf))
    assert list(bolt.items(b"logs")) == sorted(rows.items())
    assert list(bolt.items(b"logs", backwards=True)) == sorted(rows.items(), reverse=True)
    assert list(bolt.items(b"a")) == [(b"x", b"y")]
    assert list(bolt.items(b"absent")) == []


ROWS = {number.to_bytes(8, "big"): b"v" * number for number in range(60)}


def damaged(change: Callable[[bytearray], None]) -> str:
    data = bytearray(bolt_file({b"logs": ROWS}))
    change(data)
    with pytest.raises(RaftError) as raised:
        list(opened(bytes(data)).items(b"logs"))
    return str(raised.value)


def test_the_older_meta_page_is_used_when_the_newer_is_damaged() -> None:
    def break_newer(data: bytearray) -> None:
        data[40] ^= 1

    assert damaged(break_newer) == "the file: damaged in page 99: it lies outside the file"


def test_a_cycle_of_pages_does_not_loop_forever() -> None:
    def turn(data: bytearray) -> None:
        for page in range(3, len(data) // PAGE):
            if data[page * PAGE + 8] == 1:  # A branch: its first child is itself.
                data[page * PAGE + 24 : page * PAGE + 32] = page.to_bytes(8, "little")

    assert "cycle" in damaged(turn) or "too deep" in damaged(turn)


def test_a_file_that_is_not_boltdb_is_rejected() -> None:
    for data in (b"", b"\0" * 5 * PAGE, b"x" * 70_000):
        with pytest.raises(RaftError, match="is not a BoltDB file"):
            opened(data)


def test_damage_is_reported_as_an_error() -> None:
    chance, whole = random.Random(4), bolt_file({b"logs": ROWS})
    refused = 0
    for _ in range(400):
        data = bytearray(whole)
        at = PAGE * chance.randrange(3, len(data) // PAGE) + 16 * chance.randrange(11)  # Headers and elements.
        data[at : at + 16] = wrong_bytes(chance, bytes(data[at : at + 16])).ljust(16, b"\xff")[:16]
        try:
            assert sum(len(key) + len(value) for key, value in opened(bytes(data)).items(b"logs")) <= len(data)
        except RaftError:
            refused += 1
    assert refused > 20


LOG = [LogEntry(index, 2, 0, b"d" * index, b"e" * (index % 3)) for index in range(5, 25)]
TAIL = Segment(7, 5, 5, 0)


def test_a_segment_yields_the_entries_in_its_range() -> None:
    data = segment_file(5, 7, [LOG[:3], LOG[3:4], LOG[4:]])
    assert list(read_entries(TAIL, data, "it")) == LOG
    assert list(read_entries(Segment(7, 5, 9, 12), data, "it")) == LOG[4:8]
    with pytest.raises(RaftError, match="ends before entry 25"):
        list(read_entries(Segment(7, 5, 5, 30), data, "it"))


def test_an_unfinished_write_is_skipped() -> None:
    data = segment_file(5, 7, [LOG[:3], LOG[3:9]])
    end = len(data.rstrip(b"\0"))
    torn = data[: end - 20] + b"\0" * 40
    assert list(read_entries(TAIL, torn, "it")) == LOG[:3]
    flipped = data[: end - 20] + bytes((data[end - 20] ^ 1,)) + data[end - 19 :]
    assert list(read_entries(TAIL, flipped, "it")) == LOG[:3]
    with pytest.raises(RaftError, match="damaged between"):
        list(read_entries(Segment(7, 5, 5, 13), flipped, "it"))


def test_the_wrong_segment_is_rejected() -> None:
    with pytest.raises(RaftError, match="not the segment that its name says"):
        list(read_entries(Segment(8, 5, 5, 0), segment_file(5, 7, [LOG]), "it"))
    with pytest.raises(RaftError, match="not a segment"):
        list(read_entries(TAIL, b"", "it"))


def test_a_damaged_segment_raises_or_yields_fewer_entries() -> None:
    chance, whole = random.Random(5), segment_file(5, 7, [[entry] for entry in LOG])
    for _ in range(300):
        try:
            found = list(read_entries(TAIL, wrong_bytes(chance, whole), "it"))
        except RaftError:
            continue
        assert len(found) <= len(LOG)
