"""The states of a proxy, and what its agent does in each. Pure; every kind of data plane only obeys these tables.

A proxy keeps what it has when updates stop, so that an outage stops no call. But then it would also keep admitting a
caller that has been denied since. So the agent decides three things:

1. From the proxy's registration and token follows its `Standing`, and from that what it is sent: its `Feed`.
2. With what the proxy has acknowledged follows its `SyncState`, which operators see.
3. If it is not being updated, the agent compares its rules with today's. What it does about an excess is the `Action`.

For example, the token of the sidecar of `db` is deleted. The sidecar is `REFUSED`, gets `NOTHING`, and is shown as
disconnected. Its calls go on. Then `web` is denied. Ten seconds later the action is `CLOSE`: the sidecar loses its
inbound listener, for which it needs no token. Had its host been cut off, the action would be `DIVERT`.
"""

from enum import Enum, auto
from typing import NamedTuple

from model.structs.proxy_status import SyncState

GRACE_PERIOD = 10.0
"""Seconds for which a proxy may admit a denied call before anything is closed: it may log in again, or catch up."""
UNREADABLE_TIMEOUT = 300.0
"""Seconds after which all callers count as denied, if the agent's token is valid but may not read today's rules."""
STALL_TIMEOUT = 30.0
"""Seconds after which a proxy that is waiting without an error no longer counts as merely slow."""


class Registered(Enum):
    """What the agent knows of a proxy's registration."""

    YES = auto()
    WITHOUT_DEFAULTS = auto()
    """Its central defaults have not arrived."""
    EARLIER = auto()
    """It is deregistered, and the agent has its last registration and the token for it."""
    NO = auto()


class Access(Enum):
    """What the servers say about a token: that of the proxy, or that of its queries."""

    GRANTED = auto()
    """Also while no server can be asked."""
    IN_DOUBT = auto()
    """Some query was refused."""
    REFUSED = auto()


class Standing(Enum):
    """What the agent can do for a proxy."""

    SERVED = auto()
    STARTING = auto()
    DRAINING = auto()
    """Deregistered, but perhaps still running."""
    UNREGISTERED = auto()
    IN_DOUBT = auto()
    REFUSED = auto()
    WITHDRAWN = auto()
    """Its namespace was deleted."""


def find_standing(registered: Registered, access: Access, has_lost_namespace: bool) -> Standing:
    """Return the standing of a proxy."""
    if has_lost_namespace:
        return Standing.WITHDRAWN
    if access is Access.REFUSED:
        return Standing.REFUSED
    if registered is Registered.NO:
        return Standing.UNREGISTERED
    if registered is Registered.WITHOUT_DEFAULTS:
        return Standing.STARTING
    if access is Access.IN_DOUBT:
        return Standing.IN_DOUBT
    return Standing.DRAINING if registered is Registered.EARLIER else Standing.SERVED


class Feed(Enum):
    """What a proxy is sent."""

    EVERYTHING = auto()
    OWN_REPLIES = auto()
    """Only what its own token has read; what it shares with the proxies of other tokens stays as it was."""
    NOTHING = auto()
    """It keeps what it has."""
    REMOVAL = auto()
    """It loses all its listeners."""


FEEDS = {
    Standing.SERVED: Feed.EVERYTHING,
    Standing.STARTING: Feed.NOTHING,
    Standing.DRAINING: Feed.EVERYTHING,
    Standing.UNREGISTERED: Feed.NOTHING,
    Standing.IN_DOUBT: Feed.OWN_REPLIES,
    Standing.REFUSED: Feed.NOTHING,
    Standing.WITHDRAWN: Feed.REMOVAL,
}


class Delivery(Enum):
    """How far the newest changes have got on their way to a proxy."""

    ACKNOWLEDGED = auto()
    UNDER_WAY = auto()
    STALLED = auto()
    """A query for them fails, or nothing has moved for `STALL_TIMEOUT`."""
    REJECTED = auto()
    NO_CONNECTION = auto()


def find_state(standing: Standing, delivery: Delivery) -> SyncState:
    """Return the state that operators see."""
    if delivery is Delivery.NO_CONNECTION or standing in (Standing.REFUSED, Standing.WITHDRAWN):
        return SyncState.DISCONNECTED
    if delivery is Delivery.REJECTED:
        return SyncState.REJECTING
    if delivery is Delivery.ACKNOWLEDGED and FEEDS[standing] is Feed.EVERYTHING:
        return SyncState.CURRENT
    return SyncState.BEHIND


def may_miss_denials(standing: Standing, delivery: Delivery) -> bool:
    """Return whether a proxy's rules have to be compared with today's.

    A draining proxy follows intentions, but no longer its defaults. A rejection needs no comparison, since its stream
    follows each denial until something is accepted in its place (`mesh.envoy.delta.revocations`).
    """
    if delivery is Delivery.NO_CONNECTION or delivery is Delivery.STALLED:
        return True
    return standing is not Standing.SERVED


class Action(Enum):
    """What the agent does about a proxy's rules."""

    SERVE = auto()
    """Nothing is held back, and what was closed opens again."""
    KEEP = auto()
    """The proxy goes on as it is."""
    CLOSE = auto()
    """The listeners that admit too much are removed."""
    DIVERT = auto()
    """The same is tried, and a critical check leads callers to other instances."""


class ProxyCondition(NamedTuple):
    """What the agent knows about a proxy."""

    standing: Standing
    delivery: Delivery
    excess_seconds: float | None = None
    """For how long its rules have allowed a call that is denied. None if they do not, or today's are unknown."""


def choose_action(condition: ProxyCondition) -> Action:
    """Return what to do. Only a denial closes anything, and without servers there can be no new one."""
    standing, delivery, excess_seconds = condition
    if not may_miss_denials(standing, delivery):
        return Action.SERVE
    if excess_seconds is None or excess_seconds < GRACE_PERIOD:
        return Action.KEEP
    if delivery is Delivery.NO_CONNECTION or excess_seconds >= 2 * GRACE_PERIOD:
        return Action.DIVERT
    return Action.CLOSE
