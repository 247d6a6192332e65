"""A cache that is bounded in bytes and that untrusted clients cannot flush. Pure.

Entries used since the clock hand last passed stay for another round (the CLOCK algorithm), so unused entries evict each
other. A key is only cached the second time it is seen: a made-up name that is never requested again costs only a
number.
"""

from collections import OrderedDict
from collections.abc import Iterator
from typing import Generic, Protocol, TypeVar

OVERHEAD = 512
"""Approximate overhead of an entry, in bytes."""
MAX_COUNTED = 16384
"""Maximum number of keys that an `Admission` counts; then it starts again."""


class Admission:
    """Admits a key to a cache once it has been seen `threshold` times. Only a hash and a count are kept of it."""

    def __init__(self, threshold: int = 2) -> None:
        self._threshold = threshold
        self._counts: dict[int, int] = {}

    def admit(self, key: bytes) -> bool:
        """Count a key, and return whether it has reached the threshold."""
        hashed_key = hash(key)
        count = self._counts.get(hashed_key, 0) + 1
        if count == 1 and len(self._counts) >= MAX_COUNTED:
            self.clear()
        self._counts[hashed_key] = count
        return count >= self._threshold

    def clear(self) -> None:
        """Forget all counts."""
        self._counts.clear()


class Entry(Protocol):
    """A cache entry: its `size` in bytes, and whether it was `used` since the hand last passed."""

    size: int
    used: bool

    def close(self) -> None:
        """Free the entry's resources after it was dropped."""


E = TypeVar("E", bound=Entry)


class ClockCache(Generic[E]):
    """Entries by key, `max_bytes` in total."""

    def __init__(self, max_bytes: int) -> None:
        # A plain dictionary finds its first key only after passing all that were deleted before it.
        self.entries: OrderedDict[bytes, E] = OrderedDict()
        """For lookups only; change it through `put` and `clear`."""
        self.bytes = 0
        self._max_bytes = max_bytes
        self._admission = Admission()

    def should_cache(self, key: bytes) -> bool:
        """Return whether to cache a value under this key: true from the second time the key is seen."""
        return key in self.entries or self._admission.admit(key)

    def has_room_for(self, key: bytes, size: int) -> bool:
        """Return whether a value of this size may be cached: it must not take more than a quarter of the cache."""
        return (size + len(key) + OVERHEAD) * 4 <= self._max_bytes

    def put(self, key: bytes, entry: E, size: int) -> bool:
        """Cache an entry of about `size` bytes, replacing any under the same key; returns False if it is too large."""
        self.drop(key)
        if not self.has_room_for(key, size):
            return False
        entry.size = size + len(key) + OVERHEAD
        self._make_room(entry.size)  # Before it is added, so that it is not dropped itself.
        self.entries[key] = entry
        self.bytes += entry.size
        return True

    def _make_room(self, size: int = 0) -> None:
        while self.bytes + size > self._max_bytes:
            oldest = next(iter(self.entries))
            if self.entries[oldest].used:
                self.entries[oldest].used = False
                self.entries.move_to_end(oldest)
            else:
                self.drop(oldest)

    def grow(self, entry: E, size: int) -> None:
        """Add bytes to the size of an entry."""
        entry.size += size
        self.bytes += size
        self._make_room()

    def drop(self, key: bytes) -> None:
        """Drop the entry under a key."""
        entry = self.entries.pop(key, None)
        if entry is not None:
            self.bytes -= entry.size
            entry.close()

    def expire(self) -> Iterator[None]:
        """Drop the entries that were not used since the hand last passed, one in each step."""
        for key in list(self.entries):
            entry = self.entries.get(key)
            if entry is not None and entry.used:
                entry.used = False
            else:
                self.drop(key)
            yield

    def clear(self) -> None:
        """Drop all entries."""
        for key in list(self.entries):
            self.drop(key)
