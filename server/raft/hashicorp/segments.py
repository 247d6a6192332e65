"""Reads the segments of Consul's write-ahead log (`raft_logstore { backend = "wal" }`), without changing them.

A segment is a header of 32 bytes (magic, version, first index, segment number, entry encoding), then
frames, each at a multiple of 8 bytes: type u8, three zeros, size or checksum u32, and the payload. An entry is

    index, term, type: varints | data, extensions: each its size as a varint, then its bytes | a time

The frame that ends each write has the CRC-32C of all that was written since the one before. A write interrupted by a
power failure was never acknowledged, and is skipped. All numbers are little-endian.

Source: the public file format of hashicorp/raft-wal.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from server.raft.errors import CorruptLog
from server.raft.hashicorp.log_entries import LogEntry

HEADER: Final = struct.Struct("<I3xBQQQ")
_FRAME: Final = struct.Struct("<B3xI")
_MAGIC: Final = 0x58EB6B0D
_VERSION: Final = 0
_CODEC: Final = 1
_ENTRY, _INDEX, _COMMIT = 1, 2, 3
_MAX_VARINT: Final = 10


class Segment(NamedTuple):
    """Consul's metadata of a segment: its number, its first index, and the range of entries that are still valid.

    A `highest` of 0 stands for all of them: entries are still being appended to it.
    """

    number: int
    base: int
    lowest: int
    highest: int

    @property
    def name(self) -> str:
        """The name of its file."""
        return f"{self.base:020d}-{self.number:016x}.wal"


def read_entries(segment: Segment, data: bytes, path: str) -> Iterator[LogEntry]:
    """Iterate over the valid entries of a segment, in order. Raises CorruptLog, which names the offset."""
    if len(data) < HEADER.size or HEADER.unpack_from(data)[:2] != (_MAGIC, _VERSION):
        raise CorruptLog(f"{path}: is not a segment of Consul's log, or one of a version that lictor does not know")
    _, _, base, number, codec = HEADER.unpack_from(data)
    if (base, number) != (segment.base, segment.number) or codec != _CODEC:
        raise CorruptLog(f"{path}: is not the segment that its name says, or its entries have an unknown format")
    index = base
    for start, end in _committed_spans(data, path, sealed=bool(segment.highest)):
        if segment.highest and index > segment.highest:
            return
        if index >= segment.lowest:
            entry = _decode_entry(data[start:end], f"{path}: the entry at offset {start}")
            if entry.index != index:
                raise CorruptLog(f"{path}: entry {entry.index} where {index} belongs, at offset {start}")
            yield entry
        index += 1
    if segment.highest and index <= segment.highest:
        raise CorruptLog(f"{path}: ends before entry {index}, though Consul has written {segment.highest}")


def _committed_spans(data: bytes, path: str, sealed: bool) -> list[tuple[int, int]]:
    """Return start and end of the payloads of all entries whose write was finished."""
    committed: list[tuple[int, int]] = []
    batch: list[tuple[int, int]] = []
    last: tuple[int, int, int, int] | None = None
    offset = begin = HEADER.size
    while offset + _FRAME.size <= len(data):
        kind, number = _FRAME.unpack_from(data, offset)
        start = offset + _FRAME.size
        if kind == _COMMIT:
            last = begin, offset, number, len(committed)
            committed += batch
            batch = []
            offset = begin = start
            continue
        if kind not in (_ENTRY, _INDEX) or start + number > len(data):
            break
        if kind == _ENTRY:
            batch.append((start, start + number))
        offset = start + number + -number % 8
    if last is not None and _crc32c(data[last[0] : last[1]]) != last[2]:
        if sealed:
            raise CorruptLog(f"{path}: damaged between the offsets {last[0]} and {last[1]}")
        return committed[: last[3]]
    return committed


def _decode_entry(payload: bytes, description: str) -> LogEntry:
    reader = _EntryReader(payload, description)
    index, term, kind = (reader.read_varint() for _ in range(3))
    return LogEntry(index, term, kind, reader.read_bytes(), reader.read_bytes())


class _EntryReader:
    """Reads one value after another from an entry."""

    def __init__(self, data: bytes, description: str) -> None:
        self._data = data
        self._description = description
        self._offset = 0

    def read_varint(self) -> int:
        value = 0
        for place, byte in enumerate(self._data[self._offset : self._offset + _MAX_VARINT]):
            value |= (byte & 127) << 7 * place
            if byte < 128:
                self._offset += place + 1
                return value
        raise CorruptLog(f"{self._description} is truncated")

    def read_bytes(self) -> bytes:
        size = self.read_varint()
        if size > len(self._data) - self._offset:
            raise CorruptLog(f"{self._description} is truncated")
        self._offset += size
        return self._data[self._offset - size : self._offset]


def _make_crc_table() -> list[int]:
    table = []
    for byte in range(256):
        for _ in range(8):
            byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
        table.append(byte)
    return table


_CRC_TABLE: Final = _make_crc_table()


def _crc32c(data: bytes) -> int:
    """Return the CRC-32C, which Python's library lacks; only the last write of a segment is checked with it."""
    total = 0xFFFFFFFF
    for byte in data:
        total = total >> 8 ^ _CRC_TABLE[(total ^ byte) & 255]
    return total ^ 0xFFFFFFFF
