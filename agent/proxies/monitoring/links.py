"""What the monitor needs from the connection of any data plane."""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from agent.proxies.snapshot_handle import ProxySnapshotHandle
from agent.proxies.snapshots import list_refused_rules
from agent.proxies.states import STALL_TIMEOUT, Access, Delivery, Standing, find_standing
from mesh.envoy.retention.excess import ListenerRules
from mesh.snapshot.dependencies import Intentions
from model.errors import AccessDenied
from model.structs.proxy_status import TOKEN_REFUSED

_REASONS = {
    Standing.STARTING: "its central defaults have not arrived",
    Standing.UNREGISTERED: "it is no longer registered",
    Standing.IN_DOUBT: "the servers have refused a query with its token",
    Standing.REFUSED: "the servers refuse the token for its queries",
    Standing.WITHDRAWN: "its namespace was deleted",
}


class Observation(NamedTuple):
    """The state of a link. `closed_ports` are those that a rejection has closed."""

    standing: Standing
    delivery: Delivery
    reason: str = ""
    closed_ports: Collection[int] = ()


UP_TO_DATE = Observation(Standing.SERVED, Delivery.ACKNOWLEDGED)


class ProxyLink(Protocol):
    """The connection to one proxy. `now` is the time of the event loop."""

    @property
    def handles(self) -> Sequence[ProxySnapshotHandle]:
        """The snapshots that it delivers."""

    def observe(self, now: float) -> Observation:
        """Return its state. This is called for thousands, and has to be quick for one that is up to date."""

    def list_rules(self) -> ListenerRules | None:
        """Return the rules that the proxy may have; None if it has not said yet."""

    def close_listeners(self, ports: Mapping[str, int]) -> None:
        """Keep exactly these listeners from the proxy. They are given by name, each with its port."""


def observe_refusal(reason: str) -> Observation:
    """Return the state of a link whose own token is refused."""
    return Observation(Standing.REFUSED, Delivery.ACKNOWLEDGED, f"{TOKEN_REFUSED}: {reason}")


def observe_snapshot(handle: ProxySnapshotHandle, now: float) -> Observation:
    """Return the state of a link that has delivered whatever the agent has composed."""
    standing = handle.standing
    for dependency, source in list_refused_rules(handle.follower):
        if standing in (Standing.SERVED, Standing.DRAINING):
            standing = find_standing(handle.registered, Access.IN_DOUBT, handle.has_lost_namespace)
        return Observation(standing, Delivery.STALLED, f"the agent may not read its {dependency}: {source.error}")
    if standing in _REASONS:
        return Observation(standing, Delivery.UNDER_WAY, _REASONS[standing])
    for dependency, followed in handle.follower.sources.items():
        if type(dependency) is Intentions and followed.source.seconds_failing > STALL_TIMEOUT:
            reason = f"the agent cannot read its {dependency}: {followed.source.error}"
            return Observation(standing, Delivery.STALLED, reason)
    if handle.waiting_since is not None:
        return _observe_wait(handle, now - handle.waiting_since)
    if handle.snapshot is not None and handle.snapshot.awaits_modules:
        return Observation(standing, Delivery.UNDER_WAY, "a plugin runs its earlier version until its module is pulled")
    return UP_TO_DATE if standing is Standing.SERVED else Observation(standing, Delivery.ACKNOWLEDGED)


def _observe_wait(handle: ProxySnapshotHandle, seconds: float) -> Observation:
    sources = {key: item.source for key, item in handle.follower.sources.items() if not item.source.version}
    delivery = Delivery.STALLED if seconds > STALL_TIMEOUT else Delivery.UNDER_WAY
    for dependency, source in sources.items():
        if source.error is not None:
            delivery = Delivery.STALLED if isinstance(source.error, AccessDenied) else delivery
            return Observation(handle.standing, delivery, f"the agent is waiting for {dependency}: {source.error}")
    return Observation(handle.standing, delivery, f"the agent is waiting for {next(iter(sources), 'the servers')}")


class Progress:
    """Tells a slow proxy from one that is stuck."""

    __slots__ = ("_answers", "_since")

    def __init__(self) -> None:
        self._answers = 0
        self._since: float | None = None
        """Since when something has been undelivered, and the proxy has not answered."""

    def observe(self, composed: Observation, is_delivered: bool, answers: int, now: float) -> Observation:
        """Return the state of a link, given that of its snapshot. `answers` counts those of the proxy."""
        if is_delivered:
            self._since = None
            return composed
        if self._since is None or answers != self._answers:
            self._since, self._answers = now, answers
        is_stalled = now > self._since + STALL_TIMEOUT
        if composed.delivery is not Delivery.ACKNOWLEDGED:
            return composed._replace(delivery=Delivery.STALLED) if is_stalled else composed
        if is_stalled:
            return Observation(composed.standing, Delivery.STALLED, "it is connected, but acknowledges no change")
        return Observation(composed.standing, Delivery.UNDER_WAY, "it has not acknowledged the last change yet")
