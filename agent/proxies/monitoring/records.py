"""What an agent knows about one proxy, with or without a connection to it."""

import contextlib
import math
import time
from collections.abc import Collection, Mapping

from msgspec.structs import replace

from agent.proxies.monitoring.links import Observation, ProxyLink
from agent.proxies.monitoring.references import Reference
from agent.proxies.monitoring.subjects import DataPlane, Subject
from agent.proxies.states import Action, Delivery, ProxyCondition, Standing, choose_action, find_state
from mesh.envoy.retention.excess import ListenerRules, adopt_revocations, is_opaque, list_excessive
from mesh.services.central_defaults import defaults_name
from mesh.snapshot.draft import Results
from model.go.time import GoTime
from model.kinds import GATEWAY_KINDS
from model.scoped_ids import ScopedID
from model.structs.proxy_status import MAX_REASON, ProxyStatus, SyncState

RETRY_TIME = 30.0
"""Seconds within which an Envoy whose token was refused tries again."""
REFUSAL_MEMORY = 2 * RETRY_TIME
"""Seconds for which a proxy counts as reachable after its token was refused."""
USUAL_DELAY = 1.5
"""Seconds for which a change may be under way while its proxy still counts as current."""
_NOTHING: Mapping[str, int] = {}


class ProxyRecord:
    """One proxy of one client; see `identify_client`. Times are those of the event loop."""

    __slots__ = (
        *("awaited_index", "client", "closed", "excess_since", "held", "key", "label", "last_results", "links"),
        *("plane", "reference", "refusal", "seen_at", "status", "subject", "unsure_since", "under_way_since"),
        *("catalog_entry", "is_obsolete", "is_in_review", "has_outlived_successor"),
    )

    def __init__(self, client: str, label: str, subject: Subject, plane: DataPlane, now: float) -> None:
        self.client, self.label = client, label
        self.subject, self.plane = subject, plane
        self.key: ScopedID | None = None
        """That of its registration in the agent's registry, while it has a link with a valid token."""
        self.links: list[ProxyLink] = []
        """The last one counts: an earlier one is from before a hot restart, or is dead without anybody knowing."""
        self.held: ListenerRules = {}
        """Its rules when they were last read from a link."""
        self.last_results: Results = {}
        """The replies behind its last snapshot."""
        self.refusal: Observation | None = None
        """How its last link has ended, if its token was refused."""
        self.seen_at = now
        """When it last had a link."""
        self.is_obsolete = False
        """Whether it has been served elsewhere, or deregistered, since then. It is not reported until it returns."""
        self.has_outlived_successor = False
        """Whether it keeps trying with a refused token while another client is served: it is a second process."""
        self.is_in_review = False
        """Whether it has returned after an excess, and has not said yet which rules it has now."""
        self.closed = _NOTHING
        """The listeners that are kept from it, with their ports."""
        self.unsure_since: float | None = None
        """Since when it may have missed denials."""
        self.reference: Reference | None = None
        self.catalog_entry: tuple[ScopedID, contextlib.ExitStack] | None = None
        """While a proxy of another node is compared, the key under which its registration is followed."""
        self.excess_since: float | None = None
        self.awaited_index = 0
        """The index that it has reached once nothing is under way."""
        self.under_way_since: float | None = None
        self.status = ProxyStatus()

    def attach(self, link: ProxyLink) -> None:
        """Add a link."""
        self.links.append(link)
        # Nobody else updates a refused proxy of this host. Other rules are those of a second process with its token.
        may_be_updated = bool(self.subject.node) or self.refusal is None
        self.is_in_review = may_be_updated and (bool(self.closed) or self.excess_since is not None)
        if self.is_in_review:
            self.read_rules()
        if self.closed:
            link.close_listeners(self.closed)

    def detach(self, link: ProxyLink, now: float) -> None:
        """Remove a link, and remember what the proxy is left with."""
        if link is self.links[-1]:
            self.read_rules()
            observation = link.observe(now)
            self.refusal = observation if observation.standing is Standing.REFUSED else None
            self.seen_at, self.is_in_review = now, False
        self.links.remove(link)

    def read_rules(self) -> ListenerRules:
        """Return the rules that the proxy may have."""
        if self.links:
            link = self.links[-1]
            if (rules := link.list_rules()) is not None:
                if self.is_in_review:
                    self._review(rules)
                self.held = rules
            for handle in link.handles:
                self.last_results = handle.origin.results if handle.origin is not None else self.last_results
        return self.held

    def _review(self, rules: ListenerRules) -> None:
        """Forget what was found about listeners that another server has updated since the last link."""
        self.is_in_review = False
        updated = {name for name, layout in rules.items() if layout != self.held.get(name)}
        if updated:
            self.excess_since, self.status = None, ProxyStatus()
            self._set_closed({name: port for name, port in self.closed.items() if name not in updated})

    def is_refused(self, now: float) -> bool:
        """Return whether it keeps connecting with a token that is refused."""
        return self.refusal is not None and now < self.seen_at + REFUSAL_MEMORY

    def is_retrying_beside(self, other: "ProxyRecord", now: float) -> bool:
        """Return whether its token was refused lately, and since another record has had its link."""
        was_just_refused = self.refusal is not None and now < self.seen_at + RETRY_TIME
        return was_just_refused and other is not self and bool(other.links) and other.seen_at < self.seen_at

    def observe(self, now: float) -> Observation:
        """Return the state of its link, or of the lack of one."""
        if self.links:
            return self.links[-1].observe(now)
        if self.refusal is not None and self.is_refused(now):
            return self.refusal
        return Observation(Standing.SERVED, Delivery.NO_CONNECTION, "its connection has ended")

    def compare(self, wanted: ListenerRules | None, now: float) -> list[str]:
        """Return the listeners that admit more than today's rules, and note since when there are any."""
        held, excessive = self.read_rules(), []
        if wanted is not None:
            if self.plane.is_shared:  # Such a listener does not tell whose it is.
                held = {name: layout for name, layout in held.items() if not is_opaque(layout) or name in wanted}
            if not self.links and not self.is_refused(now):  # Or each stopped proxy would hold up a revocation.
                held = adopt_revocations(held, wanted)
            excessive = list_excessive(held, wanted, self.subject.service.kind in GATEWAY_KINDS)
        if not excessive:
            self.excess_since = None
        elif self.excess_since is None:
            self.excess_since = now
        return excessive

    def act(self, observation: Observation, excessive: list[str], now: float) -> Action:
        """Close or open listeners as the table says."""
        seconds = None if self.excess_since is None else now - self.excess_since
        action = choose_action(ProxyCondition(observation.standing, observation.delivery, seconds))
        closed = self.closed
        if action is Action.SERVE and observation.delivery is not Delivery.UNDER_WAY:
            closed = _NOTHING
        elif action in (Action.CLOSE, Action.DIVERT):
            closed = {**closed, **{name: self.held[name].port for name in excessive}}
        elif action is Action.KEEP and self.excess_since is None and not self.links:
            # The listeners that it still has admit nothing that is denied any longer.
            closed = {name: port for name, port in closed.items() if name not in self.held}
        self._set_closed(closed)
        return action

    def _set_closed(self, closed: Mapping[str, int]) -> None:
        if closed != self.closed:
            self.closed = closed or _NOTHING
            for link in self.links:
                link.close_listeners(self.closed)

    def describe(self, observation: Observation, action: Action, has_index: bool, now: float) -> bool:
        """Update `status`; returns whether that has changed."""
        state, earlier = find_state(observation.standing, observation.delivery), self.status
        if observation.delivery is Delivery.UNDER_WAY and observation.standing is Standing.SERVED:
            self.under_way_since = self.under_way_since or now
            if earlier.state == SyncState.CURRENT and now < self.under_way_since + USUAL_DELAY:
                return False
        else:
            self.under_way_since = None
        reason, service = " ".join(observation.reason[: MAX_REASON - 100].split()), self.subject.service
        if self.reference is not None and self.reference.unreadable_since is not None:
            reason += "; its agent's token lacks service:read, so all callers count as denied after five minutes"
        elif self.reference is not None and self.reference.problem:
            reason += "; its agent's token is refused too, so a denial closes nothing"
        gone = [port for name, port in self.closed.items() if name not in self.held]
        is_sidecar = service.kind not in GATEWAY_KINDS
        status = replace(
            earlier,
            node=self.subject.node,
            id=service.id,
            namespace=service.namespace,
            service=defaults_name(service),
            kind=service.kind,
            data_plane=self.plane.kind.value,
            state=state.value,
            reason=reason,
            admits_denied=self.excess_since is not None,
            closed_ports=sorted({port or service.port for port in (*gone, *observation.closed_ports)}) or None,
            is_diverted=action is Action.DIVERT or (is_sidecar and bool(gone)),
            index=self.awaited_index if has_index else earlier.index,
        )
        if status == earlier:
            return False
        self.status = status if state == earlier.state else replace(status, since=GoTime.from_unix(time.time()))
        return True

    def rank(self) -> tuple[bool, bool, float]:
        """Return the key by which the greatest of several records speaks for their registration."""
        return (
            self.status.state != SyncState.DISCONNECTED,
            self.status.is_diverted,
            math.inf if self.links else self.seen_at,
        )

    def stop_comparing(self) -> None:
        """Release its reference."""
        if self.reference is not None:
            self.reference.close()
        if self.catalog_entry is not None:
            self.catalog_entry[1].close()
        self.reference = self.catalog_entry = self.unsure_since = self.excess_since = None


def combine_statuses(records: Collection[ProxyRecord]) -> tuple[ProxyRecord, ProxyStatus] | None:
    """Return the record that speaks for a registration, and the status of the registration; None if it has none.

    Two processes may share its port, as after a failed hot restart. It is current only if both are: even a port
    that has been closed serves its open connections for a few more seconds.
    """
    main = max((record for record in records if not record.is_obsolete), key=ProxyRecord.rank, default=None)
    if main is None or not main.status.state:
        return None
    status = main.status
    for record in records:
        own = record.status
        is_running = bool(record.links) or record.has_outlived_successor
        if record is main or not is_running or not own.state or status.state != SyncState.CURRENT:
            continue
        if own.state == SyncState.CURRENT:
            status = replace(status, index=min(status.index, own.index))
        else:
            # The reason for a rejection may quote configuration, and is hidden only in that state.
            state = own.state if own.state == SyncState.REJECTING else SyncState.BEHIND.value
            reason = f"a second process runs as this proxy, and is {own.state}: {own.reason}"
            status = replace(status, state=state, reason=reason, since=own.since, admits_denied=own.admits_denied)
    return main, status
