"""Moves a peer's calls to another path through a mesh gateway, opening it before the old one closes. Sans-IO.

Routers, splitters and redirects decide which service gets the calls, and whether directly or relayed. Its proxies, the
gateways and the callers learn of a change separately, and the callers, being another cluster's, acknowledge nothing.

1. The proxies of the services accept the new path at once.
2. Gateways change between relaying and leading directly to the exported service itself after `GATEWAY_DELAY`.
3. Callers replace such direct connections after `CALLER_DELAY`. A gateway drains its relayed ones itself.
4. The proxies of the services refuse the old path after `OVERLAP`.

A proxy keeps only a path that it is serving, and only while its export and the peer's roots stay. Intentions apply.
"""

from collections.abc import Mapping, Set
from typing import NamedTuple

from mesh.snapshot.parts import TrustBundle
from model.structs.catalog import ServiceRef

GATEWAY_DELAY, CALLER_DELAY, OVERLAP = 1.0, 3.0, 6.0
"""Seconds from the change."""


class PeerPath(NamedTuple):
    """One path to a service. A mesh gateway has the same for all peers, and so has neither of the last two fields."""

    service: ServiceRef
    is_relayed: bool
    peer: TrustBundle | None = None
    exports_digest: str = ""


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

    def list_keepable(self, now: float) -> Mapping[ServiceRef, Set[PeerPath]]:
        """Return the paths that the next snapshot may keep, by their services."""
        paths: dict[ServiceRef, set[PeerPath]] = {}
        for path in (*self._current, *(path for path, deadline in self._deadlines.items() if now < deadline)):
            paths.setdefault(path.service, set()).add(path)
        return paths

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
