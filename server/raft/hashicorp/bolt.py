"""Reads a BoltDB file, the B+tree in which Consul keeps its Raft log, without ever writing to it.

The file is input like any other: every offset is checked, no page is read twice, and so a file costs no more than its
own size, whatever its fields claim.

A file consists of pages of equal size. The first two are *meta* pages, written alternately; of those with a valid
checksum, the one with the higher transaction ID applies, and names the page of the root bucket. A page has a header (ID
u64, flags u16, elements u16, pages that follow and belong to it u32), then its elements:

    branch   position u32, size of the key u32, page u64
    leaf     flags u32, position u32, size of the key u32, size of the value u32; flag 1: the value is a bucket

Positions count from the element itself. A bucket's value is its root page u64 and a sequence u64; where the page is 0,
a small bucket follows as a page of its own. All numbers are little-endian.

Source: the public file format of go.etcd.io/bbolt. The only Python library for it (`boltdb`) trusts what it reads.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from server.raft.errors import CorruptLog

_PAGE: Final = struct.Struct("<QHHI")
_META: Final = struct.Struct("<IIIIQQQQQQ")
_BRANCH: Final = struct.Struct("<IIQ")
_LEAF: Final = struct.Struct("<IIII")
_BUCKET: Final = struct.Struct("<QQ")
_MAGIC: Final = 0xED0CDAED
_VERSION: Final = 2
_IS_BRANCH, _IS_LEAF, _IS_META = 1, 2, 4
_IS_BUCKET: Final = 1
_PAGE_SIZES: Final = tuple(1 << power for power in range(10, 17))
_MAX_DEPTH: Final = 32

Read = Callable[[int, int], bytes]
"""Reads a number of bytes at an offset; returns fewer at the end of the file."""


class _Meta(NamedTuple):
    page_size: int
    root: int
    transaction: int


class _Element(NamedTuple):
    key: bytes
    value: bytes
    is_bucket: bool


class BoltFile:
    """A BoltDB file of `size` bytes. Raises CorruptLog, which names the page, for all invalid input."""

    def __init__(self, read: Read, size: int, path: str = "the file") -> None:
        self._read = read
        self._size = size
        self._path = path
        metas = [meta for meta in self._read_metas() if meta is not None]
        if not metas:
            raise CorruptLog(f"{path}: is not a BoltDB file, or both of its meta pages are damaged")
        newest = max(metas, key=lambda meta: meta.transaction)
        self._page_size, self._root = newest.page_size, newest.root
        self._byte_budget = 0
        """Bytes that the current query may still read: no more than the file's size, to guard against cycles."""

    def _read_metas(self) -> Iterator[_Meta | None]:
        first = self._read_meta(0)
        yield first
        for size in (first.page_size,) if first is not None else _PAGE_SIZES:
            yield self._read_meta(size)

    def _read_meta(self, offset: int) -> _Meta | None:
        data = self._read(offset, _PAGE.size + _META.size)
        if len(data) < _PAGE.size + _META.size or not _PAGE.unpack_from(data)[1] & _IS_META:
            return None
        magic, version, page_size, _, root, _, _, _, transaction, total = _META.unpack_from(data, _PAGE.size)
        if magic != _MAGIC or version != _VERSION or page_size not in _PAGE_SIZES:
            return None
        if total != _fnv(data[_PAGE.size : _PAGE.size + _META.size - 8]):
            return None
        return _Meta(page_size, root, transaction)

    def _corrupt(self, page: int, reason: str) -> CorruptLog:
        return CorruptLog(f"{self._path}: damaged in page {page}: {reason}")

    def _read_page(self, number: int) -> bytes:
        """Return a page with its overflow pages."""
        offset = number * self._page_size
        if number < 2 or offset + self._page_size > self._size:
            raise self._corrupt(number, "it lies outside the file")
        data = self._read_counted(number, offset, self._page_size)
        page_id, _, _, overflow = _PAGE.unpack_from(data)
        if page_id != number:
            raise self._corrupt(number, f"it claims to be page {page_id}")
        if overflow:
            if offset + (overflow + 1) * self._page_size > self._size:
                raise self._corrupt(number, "it extends past the end of the file")
            data += self._read_counted(number, offset + self._page_size, overflow * self._page_size)
        return data

    def _read_counted(self, number: int, offset: int, size: int) -> bytes:
        self._byte_budget -= size
        if self._byte_budget < 0:
            raise self._corrupt(number, "pages refer to each other in a cycle")
        data = self._read(offset, size)
        if len(data) < size:
            raise self._corrupt(number, "it is truncated")
        return data

    def _leaf_elements(self, number: int, data: bytes) -> Iterator[_Element]:
        _, _, count, _ = _PAGE.unpack_from(data)
        if _PAGE.size + count * _LEAF.size > len(data):
            raise self._corrupt(number, f"{count} elements do not fit into it")
        room = len(data)
        for element_number in range(count):
            at = _PAGE.size + element_number * _LEAF.size
            flags, position, key_size, value_size = _LEAF.unpack_from(data, at)
            start, middle = at + position, at + position + key_size
            room -= key_size + value_size
            if middle + value_size > len(data) or room < 0:
                raise self._corrupt(number, f"element {element_number} does not fit into it")
            yield _Element(data[start:middle], data[middle : middle + value_size], bool(flags & _IS_BUCKET))

    def _children(self, number: int, data: bytes) -> list[int]:
        _, _, count, _ = _PAGE.unpack_from(data)
        if _PAGE.size + count * _BRANCH.size > len(data):
            raise self._corrupt(number, f"{count} elements do not fit into it")
        return [
            _BRANCH.unpack_from(data, _PAGE.size + element_number * _BRANCH.size)[2] for element_number in range(count)
        ]

    def _walk(self, number: int, depth: int, backwards: bool) -> Iterator[_Element]:
        if depth > _MAX_DEPTH:
            raise self._corrupt(number, "the tree is too deep")
        data = self._read_page(number)
        flags = _PAGE.unpack_from(data)[1]
        if flags & _IS_LEAF:
            elements = self._leaf_elements(number, data)
            yield from reversed(list(elements)) if backwards else elements
        elif flags & _IS_BRANCH:
            children = self._children(number, data)
            for child in reversed(children) if backwards else children:
                yield from self._walk(child, depth + 1, backwards)
        else:
            raise self._corrupt(number, "it is not part of a tree")

    def items(self, bucket: bytes, backwards: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over keys and values of a top-level bucket, in key order; nothing if there is no such bucket."""
        self._byte_budget = self._size
        for element in self._walk(self._root, 0, backwards=False):
            if element.key == bucket and element.is_bucket:
                break
        else:
            return
        if len(element.value) < _BUCKET.size:
            raise self._corrupt(self._root, "a bucket is truncated")
        root = _BUCKET.unpack_from(element.value)[0]
        self._byte_budget = self._size
        if root:
            elements = self._walk(root, 0, backwards)
        else:
            inline = element.value[_BUCKET.size :]
            if len(inline) < _PAGE.size:
                raise self._corrupt(self._root, "an inline bucket is truncated")
            elements = iter(list(self._leaf_elements(self._root, inline))[:: -1 if backwards else 1])
        for key, value, is_bucket in elements:
            if not is_bucket:
                yield key, value


def _fnv(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash."""
    total = 0xCBF29CE484222325
    for byte in data:
        total = (total ^ byte) * 0x100000001B3 & (1 << 64) - 1
    return total
