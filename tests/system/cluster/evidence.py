"""What `witnesses` saw, and checks on it. They need no log, since they track one increasing version number."""

import bisect
import itertools
import math
from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple


class Sighting(NamedTuple):
    """A response and its version, which is None if a part is missing or has a different version from the rest.

    `max_age` is the allowed staleness in seconds; `index` is 0 unless a blocking query can use it.
    """

    subject: str
    version: int | None
    began: float
    ended: float
    max_age: float = math.inf
    index: int = 0
    agent: str = ""


class Expiry(NamedTuple):
    """A key that was written with a TTL at `written` or later, and was missing at `missed` or earlier."""

    written: float
    ttl: float
    missed: float


@dataclass
class Evidence:
    """Times are of the monotonic clock."""

    requested: dict[int, float] = field(default_factory=dict)
    """When the write of each version was first requested."""
    acknowledged: list[tuple[float, int]] = field(default_factory=list)
    wins: list[tuple[str, int]] = field(default_factory=list)
    """What was written by check-and-set, and the index that was given."""
    sightings: list[Sighting] = field(default_factory=list)
    tenures: list[tuple[float, float]] = field(default_factory=list)
    """The intervals in which a client could rely on holding the lock."""
    expiries: list[Expiry] = field(default_factory=list)

    def check(self) -> dict[str, int]:
        """Return how much was checked. Raises AssertionError."""
        twice = [win for win, count in Counter(self.wins).items() if count > 1]
        assert not twice, f"two writes with the same index won: {twice}"
        for first, second in itertools.pairwise(sorted(self.tenures)):
            assert first[1] <= second[0], f"two holders of the lock: {first}, {second}"
        for expiry in self.expiries:
            assert expiry.missed >= expiry.written + expiry.ttl, f"a key expired early: {expiry}"
        self._check_versions()
        self._check_indexes()
        return {
            "responses with a version": len(self.sightings),
            "check-and-sets": len(self.wins),
            "tenures of the lock": len(self.tenures),
            "expired keys": len(self.expiries),
        }

    def _check_versions(self) -> None:
        acknowledged = sorted(self.acknowledged)
        newest = [0, *itertools.accumulate((version for _, version in acknowledged), max)]
        for seen in self.sightings:
            assert seen.version is not None, f"a part is missing: {seen}"
            assert self.requested.get(seen.version, math.inf) <= seen.ended, f"a version was invented: {seen}"
            least = newest[bisect.bisect_left(acknowledged, (seen.began - seen.max_age, 0))]
            assert seen.version >= least, f"older than allowed, which is {least}: {seen}"

    def _check_indexes(self) -> None:
        """A client that waits from the index of one version must be woken by any later one."""
        rows = sorted((seen.subject, seen.version, seen.index) for seen in self.sightings if seen.index)
        for first, second in itertools.pairwise(rows):
            assert first[0] != second[0] or first[1] == second[1] or first[2] < second[2], (
                f"the index did not rise with the version: {first}, {second}"
            )
