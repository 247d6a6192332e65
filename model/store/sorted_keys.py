"""Sorted keys in a list of short lists, so that adding or removing one among millions moves only a few hundred."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from itertools import chain
from typing import Any

Key = Any
CHUNK = 1000
"""Target chunk size: a chunk is split at twice this length, and merged with the next at half of it."""


class SortedKeys:
    """Unique keys in order. A range begins at its first key and ends before `end`; None leaves a side open.

    As with a `dict`, adding or removing a key invalidates iterators.
    """

    __slots__ = ("_chunks", "_highest")

    def __init__(self) -> None:
        self._chunks: list[list[Key]] = []  # None of them is empty.
        self._highest: list[Key] = []  # Of each chunk.

    def __iter__(self) -> Iterator[Key]:
        return chain.from_iterable(self._chunks)

    def add(self, key: Key) -> None:
        """Add a key that is not there yet."""
        if not self._chunks:
            self._chunks.append([key])
            self._highest.append(key)
            return
        position = bisect_left(self._highest, key)
        if position == len(self._highest):
            position -= 1
            self._chunks[position].append(key)
            self._highest[position] = key
        else:
            insort(self._chunks[position], key)
        if len(self._chunks[position]) > 2 * CHUNK:
            self._replace(position, position + 1, self._chunks[position][:CHUNK], self._chunks[position][CHUNK:])

    def remove(self, key: Key) -> None:
        """Remove a key that is there."""
        position = bisect_left(self._highest, key)
        chunk = self._chunks[position]
        del chunk[bisect_left(chunk, key)]
        if len(chunk) >= CHUNK // 2:
            self._highest[position] = chunk[-1]
        elif position + 1 < len(self._chunks) and len(chunk) + len(self._chunks[position + 1]) <= CHUNK:
            self._replace(position, position + 2, chunk + self._chunks[position + 1])
        else:
            self._replace(position, position + 1, chunk)

    def between(self, start: Key | None, end: Key | None, *, with_end: bool = False) -> Iterator[Key]:
        """Iterate over a range; `with_end` makes the end inclusive."""
        first = 0 if start is None else bisect_left(self._highest, start)
        if first == len(self._chunks):
            return iter(())
        chunk = self._chunks[first]
        offset = 0 if start is None else bisect_left(chunk, start)
        bisect = bisect_right if with_end else bisect_left
        if end is None:
            return chain(chunk[offset:], chain.from_iterable(self._chunks[first + 1 :]))
        if end <= self._highest[first]:
            return iter(chunk[offset : bisect(chunk, end, offset)])
        last = bisect_left(self._highest, end)
        last_keys = self._chunks[last][: bisect(self._chunks[last], end)] if last < len(self._chunks) else []
        return chain(chunk[offset:], chain.from_iterable(self._chunks[first + 1 : last]), last_keys)

    def count_between(self, start: Key | None, end: Key | None) -> int:
        """Count the keys in a range without iterating over it."""
        first, begin = self._find(start) if start is not None else (0, 0)
        last, stop = self._find(end) if end is not None else (len(self._chunks), 0)
        return max(0, sum(map(len, self._chunks[first:last])) - begin + stop) if first <= last else 0

    def remove_between(self, start: Key | None, end: Key | None) -> None:
        """Remove a range, in a time that hardly depends on its length."""
        first, begin = self._find(start) if start is not None else (0, 0)
        last, stop = self._find(end) if end is not None else (len(self._chunks), 0)
        if (first, begin) < (last, stop):
            remainder = self._chunks[last][stop:] if last < len(self._chunks) else []
            self._replace(first, last + 1, self._chunks[first][:begin], remainder)

    def neighbours(self, key: Key) -> list[Key]:
        """Return the last key before this one and the first at or after it, where they exist."""
        position, offset = self._find(key)
        previous = (
            self._chunks[position][offset - 1 : offset]
            if offset
            else self._highest[position - 1 : position]
            if position
            else []
        )
        return previous + (self._chunks[position][offset : offset + 1] if position < len(self._chunks) else [])

    def _find(self, key: Key) -> tuple[int, int]:
        """Return the chunk and the offset in it of the first key at or after this one."""
        position = bisect_left(self._highest, key)
        return position, bisect_left(self._chunks[position], key) if position < len(self._chunks) else 0

    def _replace(self, start: int, end: int, *chunks: list[Key]) -> None:
        self._chunks[start:end] = [chunk for chunk in chunks if chunk]
        self._highest[start:end] = [chunk[-1] for chunk in chunks if chunk]
