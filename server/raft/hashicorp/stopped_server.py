"""Reads the state that a stopped Consul server left in the `raft` directory. Nothing is changed.

raft.db            the log, term and vote, in BoltDB
wal/               the same with `raft_logstore { backend = "wal" }`; Consul ignores it if there is a raft.db
snapshots/<id>/    the state up to an entry: state.bin, and meta.json about it
"""

from __future__ import annotations

import base64
import fcntl
import json
import lzma
import os
import struct
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple

import msgspec

from model.codec.wire import pack_builtins
from server.raft.errors import CorruptLog, StorageFailed
from server.raft.hashicorp.bolt import BoltFile
from server.raft.hashicorp.log_entries import LogEntry, decode_configuration, decode_record
from server.raft.hashicorp.segments import Segment, read_entries
from server.raft.protocol.messages import Configuration

_BOLT: Final = "raft.db"
_WAL: Final = "wal"
_WAL_META: Final = "wal-meta.db"
MAX_META: Final = 1 << 20
MAX_SEGMENT: Final = 1 << 30
_SNAPSHOT_VERSION: Final = 1
_CHECKSUM_BYTES: Final = 8
"""Size of a snapshot's checksum, in bytes."""


class ConsulSnapshot(NamedTuple):
    """A Consul snapshot: its last entry, its members, and the path of its records."""

    last: int
    term: int
    configuration: Configuration
    configuration_index: int
    size: int
    total: bytes
    path: Path


class VoteState(NamedTuple):
    """The server's term, and the address of the server that it voted for in it ("" for none)."""

    term: int
    voted_for: str


class _SegmentInfo(msgspec.Struct, rename="pascal"):
    ID: int = msgspec.field(name="ID")
    base_index: int
    min_index: int
    max_index: int


class _SegmentList(msgspec.Struct, rename="pascal"):
    segments: list[_SegmentInfo] | None = None


class StoppedServer:
    """The Raft state of a stopped Consul server. Created by `open_stopped`, and valid while that is open.

    All methods raise CorruptLog for invalid data, and OSError.
    """

    def __init__(self, directory: Path, file: BinaryIO) -> None:
        self.directory = directory
        self._path = file.name
        self.uses_bolt = Path(file.name).name == _BOLT
        size = os.fstat(file.fileno()).st_size
        self._bolt = BoltFile(lambda offset, count: os.pread(file.fileno(), count, offset), size, file.name)
        self.snapshot = find_newest_snapshot(directory / "snapshots")

    def read_vote_state(self) -> VoteState:
        """Read the term and the vote, which remain binding."""
        values = dict(self._bolt.items(b"conf" if self.uses_bolt else b"stable"))
        number = struct.Struct(">Q" if self.uses_bolt else "<Q")
        try:
            term, voted = (number.unpack(values.get(key, bytes(8)))[0] for key in (b"CurrentTerm", b"LastVoteTerm"))
        except struct.error:
            raise CorruptLog(f"{self._path}: the server's term cannot be read") from None
        candidate = values.get(b"LastVoteCand", b"").decode("utf-8", "replace")
        return VoteState(max(term, voted), candidate if voted >= term else "")

    def find_last_entry(self) -> tuple[int, int]:
        """Return index and term of the last entry, in the log or the snapshot; (0, 0) for a server without state."""
        position = (self.snapshot.last, self.snapshot.term) if self.snapshot is not None else (0, 0)
        if self.uses_bolt:
            for _, record in self._bolt.items(b"logs", backwards=True):
                entry = decode_record(record)
                return max(position, (entry.index, entry.term))
            return position
        for entry in self._read_segments(self._list_segments()[-1:]):
            position = max(position, (entry.index, entry.term))
        return position

    def iterate_log(self) -> Iterator[LogEntry]:
        """Iterate over all entries, in order."""
        if not self.uses_bolt:
            yield from self._read_segments(self._list_segments())
            return
        for key, record in self._bolt.items(b"logs"):
            entry = decode_record(record)
            if key != entry.index.to_bytes(8, "big"):
                raise CorruptLog(f"{self._path}: entry {entry.index} lies where {int.from_bytes(key)} belongs")
            yield entry

    def _list_segments(self) -> list[Segment]:
        raw = dict(self._bolt.items(b"wal-meta")).get(b"m", b"{}")
        try:
            segment_list = msgspec.json.decode(raw, type=_SegmentList)
        except msgspec.DecodeError as error:
            raise CorruptLog(f"{self._path}: the list of segments cannot be read: {error}") from None
        listed = [
            Segment(segment_info.ID, segment_info.base_index, segment_info.min_index, segment_info.max_index)
            for segment_info in segment_list.segments or ()
        ]
        return sorted(listed, key=lambda segment: segment.base)

    def _read_segments(self, segments: list[Segment]) -> Iterator[LogEntry]:
        for segment in segments:
            path = self.directory / _WAL / segment.name
            if path.stat().st_size > MAX_SEGMENT:
                raise CorruptLog(f"{path}: larger than {MAX_SEGMENT} bytes")
            yield from read_entries(segment, path.read_bytes(), str(path))


def has_state(directory: Path) -> bool:
    """Return whether a Consul server has kept its Raft log in this `raft` directory."""
    return (directory / _BOLT).exists() or (directory / _WAL / _WAL_META).exists()


@contextmanager
def open_stopped(directory: Path) -> Iterator[StoppedServer]:
    """Open the state in a `raft` directory and lock it.

    Raises StorageFailed when Consul is running on it, CorruptLog, OSError.
    """
    path = directory / _BOLT
    if not path.exists():
        path = directory / _WAL / _WAL_META
    with path.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            raise StorageFailed(f"{path} is in use: stop the Consul server that runs on it first") from None
        yield StoppedServer(directory, file)


def find_newest_snapshot(directory: Path) -> ConsulSnapshot | None:
    """Return the newest complete snapshot. Raises CorruptLog when one cannot be read, OSError."""
    paths = [path for path in directory.iterdir() if not path.name.endswith(".tmp")] if directory.is_dir() else []
    snapshots = [_read_snapshot(path) for path in paths if path.is_dir()]
    return max(snapshots, key=lambda snapshot: (snapshot.term, snapshot.last, snapshot.path.name), default=None)


def _read_snapshot(directory: Path) -> ConsulSnapshot:
    path = directory / "meta.json"
    try:
        with path.open("rb") as file:
            raw: Any = json.loads(file.read(MAX_META))
        if raw["Version"] != _SNAPSHOT_VERSION:
            raise CorruptLog(f"{path}: version {raw['Version']} of a snapshot is not known")
        index, term, configuration_index, size = (
            int(raw[name]) for name in ("Index", "Term", "ConfigurationIndex", "Size")
        )
        members = decode_configuration(pack_builtins(raw["Configuration"]))
        total = base64.b64decode(raw["CRC"])
        return ConsulSnapshot(index, term, members, configuration_index, size, total, directory / "state.bin")
    except (KeyError, TypeError, ValueError) as error:
        raise CorruptLog(f"{path}: not the description of a snapshot: {error!r}") from None


_CHUNK: Final = 1 << 16
_XZ_FLAGS: Final = b"\0\x04"
_XZ_BLOCK: Final = b"\x02\0\x21\x01\0\0\0\0"


def check_snapshot(snapshot: ConsulSnapshot) -> None:
    """Verify the checksum of a snapshot's records. Raises CorruptLog, OSError.

    The checksum is a CRC-64, which Python only has inside lzma. The records are therefore wrapped in an .xz stream, as
    uncompressed chunks, and lzma verifies them against the checksum at the end of the stream.
    """
    checker = lzma.LZMADecompressor(lzma.FORMAT_XZ)
    size = packed = 0

    def feed(data: bytes) -> None:
        nonlocal packed
        packed += len(data)
        checker.decompress(data)

    try:
        for head in (b"\xfd7zXZ\0", _XZ_FLAGS + _crc32(_XZ_FLAGS), _XZ_BLOCK + _crc32(_XZ_BLOCK)):
            checker.decompress(head)
        with snapshot.path.open("rb") as file:
            while chunk := file.read(_CHUNK):
                feed((b"\x02" if size else b"\x01") + (len(chunk) - 1).to_bytes(2, "big") + chunk)
                size += len(chunk)
        feed(b"\0")
        feed(bytes(-packed % 4) + snapshot.total[::-1])
    except lzma.LZMAError:
        size = -1
    if size != snapshot.size or len(snapshot.total) != _CHECKSUM_BYTES:
        raise CorruptLog(f"{snapshot.path}: damaged: size or checksum differ from meta.json")


def _crc32(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "little")
