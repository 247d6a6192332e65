"""The write-ahead log: a server's durable Raft state.

Segments `00000000000000000042.wal`, numbered in the order in which they were created. A segment is a header
and then frames; one frame is everything that one flush wrote, so that it is atomic:

    header   8 bytes  b"LICTWAL" and the format's version, 2
    frame    b"LWFR" | length u32 | CRC-32 of the payload u32 | CRC-32 of these 12 bytes u32 | payload, a msgpack array:
             [0, hard state or nil, [entry …]]     append; entries replace those from the first one's index on
             [1, hard state, index, term]          discard all entries; the log continues after a snapshot at `index`

Each segment begins with a frame that repeats the hard state, so older segments can be deleted once their entries are
covered by a snapshot. A segment is zero-filled to its full size before it gets its name, and never shrinks: one that is
shorter was cut off by something else, with entries that had been acknowledged.

A frame is only written after the one before it was flushed, and into a place that held zeros. Hence at start: a bad
frame that ends the log and lacks a sector (some part of it is still zeros or beyond the file's end) was being written
when the power failed, and is cut off. Any other bad frame was flushed and has been damaged since: the log refuses to
open and names file and offset, because dropping it could lose acknowledged writes.
"""

from __future__ import annotations

import contextlib
import errno
import struct
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import msgspec

from server.raft.errors import CorruptLog, DiskFull
from server.raft.protocol.entries import EntryLog
from server.raft.protocol.messages import Entry, HardState
from server.raft.storage.disk import SECTOR, Directory, File, PosixDirectory

HEADER = b"LICTWAL\x02"
_FRAME = struct.Struct(">4sIII")
_UNCHECKED = struct.Struct(">4sII")
_MAGIC = b"LWFR"
_MAX_FRAME = 512 << 20
SEGMENT_BYTES = 16 << 20
_UNFINISHED = ".new"

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[Any]).decode


class LoadedLog(NamedTuple):
    """The state on disk: entries, hard state, and remarks for the log about what was repaired."""

    log: EntryLog
    hard_state: HardState
    remarks: list[str]


class Storage(Protocol):
    """The driver's interface to a disk. Calls block and never overlap."""

    blocking: bool
    flushes: int
    """The number of disk flushes since the start."""

    def load(self) -> LoadedLog:
        """Read everything back; called once, first."""

    def save(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """Make both durable before returning. Raises DiskFull (nothing was written), OSError."""

    def reset(self, hard_state: HardState, index: int, term: int) -> None:
        """Discard all entries: a snapshot at `index` takes their place."""

    def compact(self, index: int) -> None:
        """Allow entries up to `index` to be deleted."""

    def close(self) -> None:
        """Close the files."""


class MemoryStorage:
    """Storage for a server that persists nothing (`-dev`)."""

    blocking = False
    flushes = 0

    def load(self) -> LoadedLog:
        """Return an empty log."""
        return LoadedLog(EntryLog(), HardState(), [])

    def save(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """Nothing to do: the core keeps the entries in memory."""

    def reset(self, hard_state: HardState, index: int, term: int) -> None:
        """Nothing to do."""

    def compact(self, index: int) -> None:
        """Nothing to do."""

    def close(self) -> None:
        """Nothing to do."""


class WriteAheadLog:
    """The log in a directory. Not safe for use by two threads at once; the directory's owner holds a lock on it."""

    blocking = True

    def __init__(self, directory: Directory | Path, segment_bytes: int = SEGMENT_BYTES) -> None:
        self._directory = PosixDirectory(directory) if isinstance(directory, Path) else directory
        self._segment_bytes = segment_bytes
        self._hard_state = HardState()
        self._file: File | None = None
        self._name = ""
        self._offset = 0
        self._last_index_of: dict[str, int] = {}
        self._rollover_failed = False
        self.flushes = 0
        """The number of disk flushes since the start."""

    # Reading

    def load(self) -> LoadedLog:
        """Read all segments.

        Raises:
            CorruptLog: something that was flushed is damaged; the message gives the file, the offset and the remedy.
        """
        for name in self._directory.names():
            if name.endswith(_UNFINISHED):
                self._directory.delete(name)
        names = [name for name in self._directory.names() if name.endswith(".wal")]
        entries: list[Entry] = []
        base = (0, 0)
        remarks: list[str] = []
        end = 0
        for name in names:
            path = self._directory.display_path(name)
            data = self._directory.read(name)
            frames, end, remark = _read_segment(path, data, self._segment_bytes, is_last=name == names[-1])
            if remark:
                remarks.append(remark)
            highest = 0
            for frame in frames:
                try:
                    base, highest = self._replay(frame, entries, base, highest)
                except (msgspec.ValidationError, ValueError, IndexError, TypeError) as error:
                    raise CorruptLog(f"{path}: a frame that is intact holds no log record: {error}") from None
            self._last_index_of[name] = highest
        if names:
            self._open_last(names[-1], end)
        else:
            self._begin_segment([0, self._hard_state, []])
        if entries and base[0] == 0 and entries[0].index != 1:
            base = (entries[0].index, entries[0].term)  # Segments before it are gone: a snapshot covers them.
            entries = entries[1:]
        return LoadedLog(EntryLog(base[0], base[1], entries), self._hard_state, remarks)

    def _replay(
        self, frame: list[Any], entries: list[Entry], base: tuple[int, int], highest: int
    ) -> tuple[tuple[int, int], int]:
        if frame[1] is not None:
            self._hard_state = msgspec.convert(frame[1], HardState)
        if frame[0] == 1:
            entries.clear()
            return (int(frame[2]), int(frame[3])), int(frame[2])
        if frame[0] != 0:
            raise ValueError(f"unknown kind of frame {frame[0]!r}")
        new = msgspec.convert(frame[2], list[Entry])
        if new:
            if entries and new[0].index > entries[-1].index + 1:
                # Compaction was deleting segments when the power failed, and some of them reappeared. The driver
                # refuses to start when no snapshot covers what is missing.
                entries.clear()
                base = (0, 0)
            if entries and new[0].index > base[0]:
                # A new leader may have replaced entries from before the oldest that compaction has left.
                del entries[max(0, new[0].index - entries[0].index) :]
            elif base[0] and new[0].index != base[0] + 1:
                raise ValueError(f"entry {new[0].index} does not follow the snapshot at {base[0]}")
            entries.extend(new)
            highest = max(highest, new[-1].index)
        return base, highest

    # Writing

    def save(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """Append one frame and flush it."""
        if hard_state is not None:
            self._hard_state = hard_state
        self._append([0, hard_state, entries])
        if entries:
            previous = self._last_index_of.get(self._name, 0)
            self._last_index_of[self._name] = max(previous, entries[-1].index)
        if self._offset >= self._segment_bytes:
            self._roll_over()

    def _roll_over(self) -> None:
        """Continue in a new segment; if none can be created (full disk, out of descriptors), the old one grows."""
        if self._rollover_failed and self._offset % self._segment_bytes > self._segment_bytes // 16:
            return
        try:
            self._begin_segment([0, self._hard_state, []])
            self._rollover_failed = False
        except (DiskFull, OSError):
            self._rollover_failed = True

    def reset(self, hard_state: HardState, index: int, term: int) -> None:
        """Restart the log after a snapshot at `index`, deleting older segments. Raises DiskFull: nothing changed."""
        self._begin_segment([1, hard_state, index, term])
        self._hard_state = hard_state
        self._last_index_of[self._name] = index
        self._delete([name for name in sorted(self._last_index_of) if name != self._name])

    def compact(self, index: int) -> None:
        """Delete the segments whose entries all lie before `index` (never the one that is written to).

        The entry at `index` itself stays: it provides the previous term for the entries that follow.
        """
        obsolete = []
        for name in sorted(self._last_index_of):
            if name == self._name or self._last_index_of[name] >= index:
                break
            obsolete.append(name)
        self._delete(obsolete)

    def close(self) -> None:
        """Close the file; everything that was saved is flushed already."""
        if self._file is not None:
            self._file.close()
            self._file = None

    def _delete(self, names: list[str]) -> None:
        for name in names:
            self._directory.delete(name)
            self._last_index_of.pop(name, None)
        if names:
            self._directory.sync()

    def _append(self, record: list[Any]) -> None:
        assert self._file is not None, "the log is closed"
        data = _encode_frame(record)
        try:
            self._file.write(data, self._offset)
            self._file.sync()
        except OSError:
            with self._translate_disk_full(self._name):
                # What a failed write left must not be mistaken for a frame later.
                self._file.clear(self._offset, self._segment_bytes)
                raise
        self.flushes += 1
        self._offset += len(data)

    @contextlib.contextmanager
    def _translate_disk_full(self, name: str) -> Iterator[None]:
        """Turn the errors of a full disk into DiskFull."""
        try:
            yield
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise DiskFull(self._directory.display_path(name)) from error
            raise

    def _open_last(self, name: str, end: int) -> None:
        self._name = name
        self._file = self._directory.open(name)
        self._offset = end
        self._file.clear(end, self._segment_bytes)  # Frames are only written over zeros.
        self._file.sync()

    def _begin_segment(self, first: list[Any]) -> None:
        """Make the next segment durable, then write there. Raises DiskFull: nothing has changed."""
        number = max((int(name.partition(".")[0]) for name in self._last_index_of), default=-1) + 1
        name = f"{number:020d}.wal"
        unfinished = name + _UNFINISHED
        data = HEADER + _encode_frame(first)
        with self._translate_disk_full(name):
            file: File | None = None
            try:
                file = self._directory.create(unfinished)
                file.clear(0, self._segment_bytes)
                file.write(data, 0)
                file.sync()
                self._directory.rename(unfinished, name)
                self._directory.sync()
            except OSError:
                if file is not None:
                    file.close()
                    self._directory.delete(unfinished)
                    self._directory.delete(name)
                raise
        self.close()
        self._file, self._name, self._offset = file, name, len(data)
        self._last_index_of[name] = 0
        self.flushes += 1


def _encode_frame(record: list[Any]) -> bytes:
    payload = _encode(record)
    start = _UNCHECKED.pack(_MAGIC, len(payload), zlib.crc32(payload))
    return start + zlib.crc32(start).to_bytes(4, "big") + payload


def _read_segment(path: str, data: bytes, size: int, is_last: bool) -> tuple[list[list[Any]], int, str]:
    """Return the frames of a segment of at least `size` bytes, their end, and a remark if a torn frame was cut off."""
    if data[: len(HEADER)] != HEADER:
        if data[:7] == HEADER[:7] and len(data) >= len(HEADER):
            raise CorruptLog(f"{path}: format version {data[7]} is unknown to this version of lictor")
        raise CorruptLog(f"{path}: is not a segment of a lictor log (offset 0); {_RECOVERY_HINT}")
    if len(data) < size:
        raise CorruptLog(f"{path}: it was truncated at {len(data)} bytes; {_RECOVERY_HINT}")
    frames: list[list[Any]] = []
    offset = len(HEADER)
    while True:
        payload = _frame_at(data, offset)
        if payload is None:
            break
        frames.append(_decode(payload))
        offset += _FRAME.size + len(payload)
    written = len(data.rstrip(b"\0"))
    if written <= offset:
        return frames, offset, ""
    later = data.find(_MAGIC, offset + 1)
    while later >= 0:
        if _frame_at(data, later) is not None:
            raise CorruptLog(f"{path}: damaged at offset {offset}, intact again at {later}; {_RECOVERY_HINT}")
        later = data.find(_MAGIC, later + 1)
    if not is_last:
        raise CorruptLog(f"{path}: damaged at offset {offset}, and later segments exist; {_RECOVERY_HINT}")
    if not _is_torn(data, offset):
        raise CorruptLog(f"{path}: damaged at offset {offset}, in the last write, which was complete; {_RECOVERY_HINT}")
    return frames, offset, f"{path}: truncated an unfinished write at offset {offset}"


def _is_torn(data: bytes, offset: int) -> bool:
    """Return whether the bad frame at `offset`, the last one, lacks a sector: its place held zeros before."""
    length = _length_at(data, offset)
    end = offset + _FRAME.size + (length or 0)  # With a bad header, only its own sectors can be checked.
    if end > len(data):
        return True
    start = offset
    while start < end:
        stop = min(end, (start // SECTOR + 1) * SECTOR)
        if not data[start:stop].strip(b"\0"):
            return True
        start = stop
    return False


_RECOVERY_HINT = (
    "entries that were acknowledged may be lost here. Stop this server, move its data directory away and let it join "
    "the others empty; where no quorum of intact servers is left, see `lictor operator raft recover` or restore a "
    "snapshot"
)


def _length_at(data: bytes, offset: int) -> int | None:
    """Return the payload's length according to the frame's header at `offset`; None without an intact header."""
    if offset + _FRAME.size > len(data):
        return None
    magic, length, _, checksum = _FRAME.unpack_from(data, offset)
    if magic != _MAGIC or zlib.crc32(data[offset : offset + _UNCHECKED.size]) != checksum:
        return None
    return int(length)


def _frame_at(data: bytes, offset: int) -> bytes | None:
    length = _length_at(data, offset)
    start = offset + _FRAME.size
    if length is None or not 0 < length <= _MAX_FRAME or start + length > len(data):
        return None
    payload = data[start : start + length]
    return payload if zlib.crc32(payload) == _FRAME.unpack_from(data, offset)[2] else None
