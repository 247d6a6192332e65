"""Moves a peer's calls between the two paths through a mesh gateway, direct and relayed, so that none fails. Sans-IO.

A service changes its path when it gets its first router or loses it. Its proxies, the gateways and the callers learn
of that separately, and the callers, being another cluster's, acknowledge nothing. So they move one after another:

1. The service's proxies accept both paths at once.
2. The gateways take the new one after `GATEWAY_DELAY`.
3. Callers replace their pooled direct connections after `CALLER_DELAY`. A gateway drains its relayed ones itself.
4. The service's proxies refuse the old path after `OVERLAP`.

A proxy only keeps a path that it is serving, and only while the service stays exported. Intentions apply to both.
"""

from collections.abc import Set
from typing import NamedTuple

from model.structs.catalog import ServiceRef

GATEWAY_DELAY, CALLER_DELAY, OVERLAP = 1.0, 3.0, 6.0
"""Seconds from the change."""


class PeerPath(NamedTuple):
    """One path to a service. `peer` is "" at a gateway, which has the same for all."""

    service: ServiceRef
    is_relayed: bool
    peer: str = ""

    @property
    def opposite(self) -> "PeerPath":
        """The other path for the same calls."""
        return self._replace(is_relayed=not self.is_relayed)


class PeerPaths(NamedTuple):
    """The paths of a snapshot: those that the entries ask for, and earlier ones that it keeps for a while."""

    current: Set[PeerPath] = frozenset()
    kept: Set[PeerPath] = frozenset()


class PathHistory:
    """The paths that one proxy serves. `now` is in seconds, from a monotonic clock."""

    __slots__ = ("_current", "_deadlines")

    def __init__(self) -> None:
        self._current: Set[PeerPath] = frozenset()
        self._deadlines: dict[PeerPath, float] = {}

    def list_keepable(self, now: float) -> Set[PeerPath]:
        """Return the paths that the next snapshot may keep."""
        waiting = {path for path, deadline in self._deadlines.items() if now < deadline}
        return self._current | waiting if waiting else self._current

    def record(self, paths: PeerPaths, now: float) -> None:
        """Record the paths of a new snapshot."""
        self._current = paths.current
        self._deadlines = {
            path: self._deadlines.get(path, now + (OVERLAP if path.peer else GATEWAY_DELAY)) for path in paths.kept
        }

    @property
    def next_deadline(self) -> float | None:
        """When the snapshot must be composed again, to give up a path that it keeps."""
        return min(self._deadlines.values(), default=None)
