"""Moves a peer's calls to another path through a mesh gateway, opening it before the old one closes. Sans-IO.

Routers, splitters and redirects decide which service gets the calls, and whether directly or relayed. Its proxies, the
gateways and the callers learn of a change separately, and the callers, being another cluster's, acknowledge nothing.

1. The proxies of the services accept the new path at once, and the gateways of both sides a new server name.
2. After `GATEWAY_DELAY`, gateways begin to relay. If they are to cease, callers are told the new server name.
3. After `CALLER_DELAY`, callers are told any other new server name, and replace direct connections by relayed ones.
   Gateways that relay already begin to follow routes to a new target.
4. After `RELAY_DELAY`, gateways cease to relay. Callers have been told, or are by then if the leader has changed.
5. After `OVERLAP`, former targets refuse the requests that gateways relay.
6. After `LAST_CALLER_DELAY`, callers replace their connections again, and accept only gateways that relay.
7. After `DIRECT_OVERLAP`, former targets and the exported service refuse direct calls, and gateways the old server
   name. That, too, leaves time for a new leader, and for callers that are slow to follow.
8. Until `RELAY_DRAIN`, a gateway serves the connections that it has relayed: their streams, and one more request.

A proxy keeps only a path that it is serving, and only while its export and the peer's roots stay. Intentions apply.
"""

from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from typing import NamedTuple

from mesh.peer_targets import PeerTarget
from mesh.snapshot.parts import TrustBundle
from model.structs.catalog import ServiceRef
from model.structs.discovery_chain import CompiledDiscoveryChain

# Seconds from the change:
GATEWAY_DELAY = 1.0
CALLER_DELAY = 3.0
RELAY_DELAY = 5.0
OVERLAP = 6.0
LAST_CALLER_DELAY = 15.0
DIRECT_OVERLAP = 20.0
RELAY_DRAIN = 600.0


class PeerName(NamedTuple):
    """The server name by which a peer calls an exported service directly."""

    peer: str
    server_name: str


@dataclass(frozen=True, slots=True)
class PeerPath:
    """One path to a service, and the seconds for which it may be kept after a change.

    The proxy of a service has one for each `peer`. A mesh gateway has one for each `name`, and some for all peers.
    """

    service: ServiceRef
    is_relayed: bool
    keep_for: float
    peer: TrustBundle | None = None
    exports_digest: str = ""
    name: PeerName | None = None
    target: PeerTarget | None = field(default=None, hash=False)
    chain: CompiledDiscoveryChain | None = field(default=None, hash=False)
    """The routes by which a gateway relays."""


class PeerPaths(NamedTuple):
    """The paths of a snapshot: those that the entries ask for, and earlier ones that it keeps for a while."""

    current: Set[PeerPath] = frozenset()
    kept: Set[PeerPath] = frozenset()


class PathHistory:
    """The paths that one proxy serves. `now` is in seconds, from a monotonic clock."""

    __slots__ = ("current", "deadlines")

    def __init__(self, current: Set[PeerPath] = frozenset(), deadlines: Mapping[PeerPath, float] | None = None) -> None:
        self.current = current
        self.deadlines = deadlines or {}
        """For the paths that it keeps."""

    def list_keepable(self, now: float) -> Mapping[ServiceRef, Set[PeerPath]]:
        """Return the paths that the next snapshot may keep, by their services."""
        paths: dict[ServiceRef, set[PeerPath]] = {}
        for path in (*self.current, *(path for path, deadline in self.deadlines.items() if now < deadline)):
            paths.setdefault(path.service, set()).add(path)
        return paths

    def record(self, paths: PeerPaths, now: float) -> None:
        """Record the paths of a new snapshot."""
        self.current = paths.current
        self.deadlines = {path: self.deadlines.get(path, now + path.keep_for) for path in paths.kept}

    @property
    def next_deadline(self) -> float | None:
        """When the snapshot must be composed again, to give up a path that it keeps."""
        return min(self.deadlines.values(), default=None)
