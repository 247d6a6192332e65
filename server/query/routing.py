"""Where a read is answered: the consistency modes of docs/consistency.md, as one pure function.

`reader` applies it to RPC calls, HTTP's fast path and DNS alike.
"""

import enum
import math
from typing import Protocol

from model.structs.base import Query

MAX_LAG = 3.0
"""Seconds by which a follower may be behind before it leaves blocking reads to the leader."""
FOLLOWER_SERVICES = ("Catalog.", "Health.", "KVS.")
"""Endpoints whose reads need no leader-only state and have no follow-up."""
PROXY_METHODS = frozenset(
    (
        *("ConfigEntry.Get", "ConfigEntry.List", "ConfigEntry.ResolveServiceConfig", "ConnectCA.Roots"),
        *("DiscoveryChain.Get", "Health.ServiceNodes", "Intention.Match", "Internal.IntentionUpstreams"),
        "Internal.IntentionUpstreamsDestination",
    )
)
"""The same for the consistent reads with which each of thousands of proxies begins."""


class ReadRoute(enum.Enum):
    """Where a server answers a read."""

    HERE = enum.auto()
    """From its own state, as the leader."""
    AFTER_BARRIER = enum.auto()
    """From its own state, once a quorum has confirmed that it leads."""
    STALE = enum.auto()
    """From its own state, which may be behind; the reply reports its age."""
    AT_FOLLOWER = enum.auto()
    """A blocking read waits on its own state, which is compared with the leader's before the reply."""
    CONFIRMED = enum.auto()
    """From its own state, once that is as new as that of a leader which a quorum has confirmed."""
    FORWARD = enum.auto()
    """At the leader."""


HERE, AFTER_BARRIER, STALE, AT_FOLLOWER, CONFIRMED, FORWARD = ReadRoute  # Globals are faster than attributes.


class FollowerStatus(Protocol):
    """The status of a server that cannot answer as the leader."""

    def is_fresh(self, max_stale: float) -> bool:
        """Return whether its state has caught up since it started, and is at most `max_stale` seconds old."""

    def can_compare(self, max_lag: float) -> bool:
        """Return whether it can compare its state with a leader's, which is at most `max_lag` seconds ahead."""


def route_read(
    method: str,
    args: Query,
    is_leading: bool,
    follower: FollowerStatus,
    is_forwarded: bool = False,
    max_stale: float = math.inf,
) -> ReadRoute:
    """Return where a read of this datacenter is answered.

    `is_leading`: this server leads and is ready for reads. `is_forwarded`: another server sent the read here, taking
    this one for the leader. `max_stale`: the age in seconds that a stale read accepts.
    """
    if args.require_consistent:
        if is_leading:
            return AFTER_BARRIER
        is_local = method in PROXY_METHODS and not (args.min_query_index or is_forwarded)
        return CONFIRMED if is_local and follower.can_compare(MAX_LAG) else FORWARD
    if is_leading:
        return HERE
    if args.allow_stale:  # Even without a leader: stale reads still work after the quorum is lost.
        return STALE if follower.is_fresh(max_stale) else FORWARD
    is_blocking = args.min_query_index > 0
    if is_blocking and not is_forwarded and method.startswith(FOLLOWER_SERVICES) and follower.can_compare(MAX_LAG):
        return AT_FOLLOWER
    return FORWARD
