"""Lists of rows whose JSON is known in blocks, so that a response is joined, and compressed, from unchanged parts."""

import hashlib
import struct
import zlib
from collections.abc import Iterable
from typing import Any

from model.budget import charge

COPY_COST, DIGEST_COST, DEFLATE_COST = 1 / 1000, 1 / 400, 1 / 100
"""What a byte is charged."""
_GZIP_HEADER = b"\x1f\x8b\x08\0\0\0\0\0\0\xff"
_STORED, _LAST_STORED = b"\0\1\0\xfe\xff", b"\1\1\0\xfe\xff"
"""The header of a block of deflate that holds one byte as it is (RFC 1951, 3.2.4)."""


class Block:
    """Some rows that follow each other, with the compact JSON of each."""

    __slots__ = ("_deflated", "_digest", "_json", "_pieces", "index", "size", "values")

    def __init__(self, values: list[Any], pieces: list[bytes], index: int) -> None:
        self.values = values
        self.index = index
        """That of the first reply that had this block."""
        self._pieces = pieces
        self.size = sum(map(len, pieces)) + len(pieces) - 1
        """The length of `json`."""
        self._json = self._deflated = b""
        self._digest = ""

    def json(self) -> bytes:
        """Return the rows, separated by commas."""
        if not self._json:
            charge(self.size * COPY_COST)
            self._json = b",".join(self._pieces)
        return self._json

    def digest(self) -> str:
        """Return a hash of `json`."""
        if not self._digest:
            charge(self.size * DIGEST_COST)
            self._digest = hashlib.sha256(self.json()).hexdigest()[:32]
        return self._digest

    def deflated(self) -> bytes:
        """Return `json` as blocks of deflate that refer to nothing before them, and end at a whole byte."""
        if not self._deflated:
            charge(self.size * DEFLATE_COST)
            compressor = zlib.compressobj(1, wbits=-zlib.MAX_WBITS)
            self._deflated = compressor.compress(self.json()) + compressor.flush(zlib.Z_SYNC_FLUSH)
        return self._deflated


class EncodedRows(list[Any]):
    """The rows of some blocks, whose JSON was made while namespaces were enabled or not. It must not change."""

    __slots__ = ("blocks", "has_namespaces", "json_size")

    def __init__(self, blocks: Iterable[Block], has_namespaces: bool) -> None:
        self.blocks = [block for block in blocks if block.values]
        self.has_namespaces = has_namespaces
        size = 1
        for block in self.blocks:
            self += block.values
            size += block.size + 1
        self.json_size = max(2, size)
        """The length of the list's JSON."""

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)

    def json_parts(self) -> list[bytes]:
        """Return the JSON of the list, in parts."""
        return [b"[", *_between(b",", [block.json() for block in self.blocks]), b"]"]

    def gzip_parts(self) -> list[bytes]:
        """Return the same, compressed with gzip."""
        deflated = _between(_STORED + b",", [block.deflated() for block in self.blocks])
        size, checksum = self.json_size, 0
        charge(size * COPY_COST / 2)
        for part in self.json_parts():
            checksum = zlib.crc32(part, checksum)
        return [_GZIP_HEADER + _STORED + b"[", *deflated, _LAST_STORED + b"]" + struct.pack("<II", checksum, size)]


class Instances(EncodedRows):
    """Instances with their checks. `passing` has a block for each of theirs."""

    __slots__ = ("_passing", "_passing_blocks")

    def __init__(self, blocks: list[Block], passing: list[Block], has_namespaces: bool) -> None:
        super().__init__(blocks, has_namespaces)
        self._passing_blocks = passing
        self._passing: EncodedRows | None = None

    def passing(self) -> EncodedRows:
        """Return those whose checks all pass."""
        if self._passing is None:
            self._passing = EncodedRows(self._passing_blocks, self.has_namespaces)
        return self._passing


def _between(separator: bytes, parts: list[bytes]) -> list[bytes]:
    joined = [separator] * (2 * len(parts) - 1)
    joined[::2] = parts
    return joined
