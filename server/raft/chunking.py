"""Raft chunking: a command that is too large for one log entry is split, and reassembled as the log is applied.

Every server sees the same chunks in the same order, so all of them finish a command at the same index, or none does.
Chunks of one command follow one another (other entries may lie between). A new leader's first entry discards unfinished
commands, as their sender can no longer complete them. No clock, no I/O.

A chunk in the log is: number of the command u64, number of the chunk u32, total chunks u32 (big-endian), then bytes.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

from server.raft.errors import ProposalRejected

_HEADER: Final = struct.Struct(">QII")
CHUNK_BYTES: Final = 1 << 20
MAX_CHUNKS: Final = 1 << 12


def split(command: bytes, number: int, size: int = CHUNK_BYTES) -> Iterator[bytes]:
    """Split a command into chunks; `number` distinguishes this command from the previous one.

    Raises ProposalRejected when there would be too many.
    """
    total = max(1, -(-len(command) // size))
    if total > MAX_CHUNKS:
        raise ProposalRejected(f"a command of {len(command)} bytes is larger than {MAX_CHUNKS * size}")
    for position in range(total):
        yield encode_chunk(number, position, total, command[position * size : (position + 1) * size])


def encode_chunk(number: int, position: int, total: int, data: bytes) -> bytes:
    """Encode a chunk as a log entry's data."""
    return _HEADER.pack(number, position, total) + data


class ChunkReassembler:
    """Reassembles commands, even several at a time: a Consul leader interleaves them."""

    def __init__(self) -> None:
        self._chunks: dict[int, list[bytes]] = {}
        """The chunks received so far, by the number of their command."""
        self._complete: int | None = None

    @property
    def has_unfinished(self) -> bool:
        """True while part of a command is held, which no snapshot may leave out."""
        return bool(self._chunks)

    def clear(self) -> None:
        """Discard unfinished commands."""
        self._chunks.clear()
        self._complete = None

    def release(self) -> None:
        """Release the command that was completed last."""
        if self._complete is not None:
            self._chunks.pop(self._complete, None)
            self._complete = None

    def add(self, chunk: bytes) -> bytes | None:
        """Add the next chunk; return its command once that is complete. It is held until `release`.

        Raises ProposalRejected for a chunk whose beginning was discarded; the same on every server.
        """
        if len(chunk) < _HEADER.size:
            raise ProposalRejected("a chunk of a command is truncated")
        number, position, total = _HEADER.unpack_from(chunk)
        if position == 0:
            self._chunks[number] = []
        chunks = self._chunks.get(number)
        if chunks is None or position != len(chunks) or not position < total <= MAX_CHUNKS:
            raise ProposalRejected("a chunk of a command does not follow the one before it")
        chunks.append(chunk[_HEADER.size :])
        if len(chunks) < total:
            return None
        self._complete = number
        return b"".join(chunks)
