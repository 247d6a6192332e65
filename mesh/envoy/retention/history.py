"""Decides, for one Envoy, which filter chains are retired and which are removed. Sans-IO."""

import math
import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from dataclasses import dataclass
from functools import partial

import msgspec

from mesh import naming
from mesh.envoy.delta.messages import Request
from mesh.envoy.delta.stream import DeltaStream
from mesh.envoy.http.jwt import FILTER as JWT_FILTER
from mesh.envoy.resource import FILTER, LISTENER, ROUTES, Resource, Resources, with_resources
from mesh.envoy.retention.admissions import RELAY, ListenerLayout, find_allowed, withdraws_keys
from mesh.envoy.retention.chains import handover_resource
from mesh.envoy.retention.excess import ListenerRules, describe_opaque, is_opaque
from mesh.envoy.retention.guards import (
    disable_removed_guards,
    encode_empty_table,
    encode_keyless_filter,
    find_route_table,
    list_awaited_plugins,
)
from mesh.envoy.retention.state import ListenerState, RetiredChain, Room, flatten_layout, has_state, is_signed
from mesh.envoy.retention.table_marks import find_marked, mark_table
from mesh.envoy.retention.transitions import (
    Transition,
    change_listener,
    keep_handed_over,
    list_chains,
    list_changed_tables,
    move_listener,
    renew_chains,
)
from mesh.signatures import Signer
from mesh.traffic.observations import REPORT_INTERVAL

LONG_DRAIN = 600.0
"""Seconds for which connections stay after a change of their port or protocol."""
UNUSED_AFTER = 60.0
"""Seconds of Envoy's reports without an open connection, after which a retired chain is removed."""
MIN_CHAINS, MIN_BYTES = 32, 512 << 10
"""The room of a listener for retired chains; a large one has room for twice its current ones."""
_NO_LAYOUTS: Mapping[str, ListenerLayout] = {}
_UNUSED_EPOCH = 1 << 33
"""Above those that are counted up from 0, or from a checksum."""


@dataclass(slots=True)
class _Usage:
    """What is known about the use of a retired chain; times are in seconds."""

    lifetime: float
    """For how long it was current."""
    route_table: str
    """Empty for TCP, and for a chain from before a reconnect, whose table Envoy may have without reporting it."""
    plugins: tuple[str, ...]
    """The names of their filters; likewise empty after a reconnect."""
    unused_for: float = 0.0
    is_open: bool = False
    deadline: float = math.inf


class _Listener:
    """The history of one listener."""

    __slots__ = (
        *("accepted", "added_at", "is_restored", "is_signed", "resource", "state", "substitute", "transition"),
        "usage",
    )

    def __init__(self, state: ListenerState, is_restored: bool = False) -> None:
        self.state, self.is_restored = state, is_restored
        self.is_signed = True
        """False if its state is from a version that Envoy may have made up."""
        self.accepted: ListenerState | None = None
        """The last state that Envoy is known to have accepted."""
        self.substitute: ListenerState | None = None
        """What Envoy was sent in place of `state`, until `return_to_substitute`."""
        self.transition: Transition | None = None
        """The last one, which other Envoys find while this holds it."""
        self.resource: Resource | None = None
        """The encoding of `state`, once there is one."""
        self.added_at: dict[str, float] = {}
        """For the current chains that it did not have from the beginning."""
        self.usage: dict[str, _Usage] = {}
        """For the retired chains."""

    def set_state(self, state: ListenerState, now: float) -> None:
        """Replace the state."""
        self.usage = {x.name: self.usage.get(x.name) or self._begin_usage(x, now) for x in state.retired}
        for chain in state.retired:
            usage = self.usage[chain.name]
            usage.deadline = min(usage.deadline, now + LONG_DRAIN) if chain.is_temporary else math.inf
        self.state, self.resource = state, None

    def _begin_usage(self, chain: RetiredChain, now: float) -> _Usage:
        is_from_this_stream = chain.name in self.added_at or not self.is_restored
        table = find_route_table(chain.encoded) if is_from_this_stream and chain.admission.is_http else ""
        plugins = list_awaited_plugins(chain.encoded) if is_from_this_stream else ()
        return _Usage(now - self.added_at.get(chain.name, -math.inf), table, plugins)

    def apply(self, transition: Transition, now: float) -> None:
        """Replace the state by that of a transition."""
        self.set_state(transition.state, now)
        self.transition, self.is_signed = transition, True
        for name in transition.removed:
            self.added_at.pop(name, None)
        self.added_at.update(dict.fromkeys(transition.added, now))

    def has_expired(self, chain: RetiredChain, now: float) -> bool:
        """Return whether a retired chain is unused or has had its time."""
        usage = self.usage[chain.name]
        return usage.unused_for >= UNUSED_AFTER or now >= usage.deadline

    def prune(
        self, now: float, is_rejected: bool, gets_table: Callable[[str], bool], gets_filter: Callable[[str], bool]
    ) -> None:
        """Remove the retired chains that are unused, too old or too many, or that Envoy may be rejecting.

        One whose route table or plugin Envoy never gets has had no connection, and the whole listener would wait.
        """
        state, usage = self.state, self.usage
        if not state.retired:
            return
        if is_rejected and self.accepted is not None:
            for name in usage.keys() & dict(self.accepted.layout.chains).keys():  # These still get new connections.
                usage[name].unused_for = 0.0
        kept = [chain for chain in state.retired if not self.has_expired(chain, now)]
        kept = [chain for chain in kept if not (table := usage[chain.name].route_table) or gets_table(table)]
        kept = [chain for chain in kept if all(map(gets_filter, usage[chain.name].plugins))]
        if is_rejected:
            valid = dict(list_chains(self.accepted)) if self.accepted is not None else {}
            kept = [chain for chain in kept if chain.name in valid]
        # Those from a series of quick changes have the fewest connections.
        kept.sort(key=lambda chain: (usage[chain.name].is_open, usage[chain.name].lifetime), reverse=True)
        del kept[max(MIN_CHAINS, 2 * len(state.layout.chains)) :]
        excess = sum(len(chain.encoded) for chain in kept) - max(MIN_BYTES, 2 * len(state.body))
        while excess > 0:
            excess -= len(kept.pop().encoded)
        if len(kept) < len(state.retired):
            self.set_state(msgspec.structs.replace(state, retired=tuple(kept)), now)

    def list_handovers(self, may_be_rejected: bool) -> Iterator[Resource]:
        """Yield the filters that move callers off the retired chains, unless Envoy would put them on the same again."""
        in_use = dict(self.accepted.layout.chains) if may_be_rejected and self.accepted is not None else {}
        for chain in self.state.retired:
            if chain.admission.is_http and chain.name not in in_use:
                yield handover_resource(self.state.layout.name_for_envoy(naming.handover_filter(chain.name)))

    @property
    def lacks_substitute(self) -> bool:
        """Whether Envoy's listener is from before a reconnect, and too large to be part of its version."""
        return self.accepted is not None and not self.accepted.body

    def list_unrecorded_tables(self) -> list[str]:
        """Return the route tables that need a mark; see `mesh.envoy.retention.table_marks`."""
        if self.accepted is None or not self.lacks_substitute:
            return []
        layout = self.state.layout
        return [layout.name_for_envoy(table) for table in list_changed_tables(self.accepted.layout, layout)]

    def encode_substitute(self, name: str, epoch: int, key: bytes | None) -> Resource | None:
        """Return what Envoy may have while it rejects this state, if anything."""
        if self.accepted is None:
            return None
        self.substitute = renew_chains(self.accepted, self.state, epoch)
        return None if self.substitute is None else Room(key).encode(name, self.substitute)

    def describe_held(self, is_accepted: bool) -> ListenerLayout:
        """Return the chains that Envoy may have; until the state `is_accepted`, also those of the one before."""
        layout = flatten_layout(self.state)
        if is_accepted or self.accepted is None or self.accepted is self.state:
            return layout
        return msgspec.structs.replace(layout, chains=(*layout.chains, *list_chains(self.accepted)))

    def return_to_substitute(self, now: float) -> bool:
        """Let the next transition begin at the substitute, and so keep its connections; False if there is none."""
        if self.substitute is None:
            return False
        self.set_state(self.substitute, now)
        self.substitute = self.transition = None
        return True


class ChainHistory:
    """Adds the retired chains to the resources of one Envoy. `now` is in seconds, from a monotonic clock."""

    __slots__ = (
        *("_delta", "_epochs", "_has_counted", "_is_provisional", "_listeners", "_marked_tables", "_plain"),
        *("_reported_at", "_unanswered", "_unread", "_key", "_presented", "_removed", "_signer", "__weakref__"),
        "_dead_fronts",
    )

    def __init__(self, delta: DeltaStream, signer: Signer) -> None:
        self._delta = delta
        self._signer, self._key = signer, signer.key
        self._presented: Mapping[str, str] = {}
        """The versions that Envoy has presented, until they are read."""
        self._listeners: dict[str, _Listener] = {}
        self._removed: Mapping[str, ListenerLayout] = _NO_LAYOUTS
        """The listeners without a history that Envoy may still have, if they decide on access."""
        self._epochs: Counter[str] = Counter()
        """By listener, the epoch of its new chains. It outlives the listener, whose removal Envoy may never see."""
        self._plain: tuple[Mapping[str, Resource], Mapping[str, Resource]] | None = None
        """The last listeners and what has become of them, unless time or Envoy's responses may change that."""
        self._reported_at = -math.inf
        self._has_counted = False
        self._unread: Iterable[tuple[str, str, ListenerState | None]] = ()
        """Decodes the next of the versions that Envoy has presented."""
        self._unanswered: dict[str, tuple[ListenerState, Resource]] = {}
        """The listeners that were sent, and that may have changed again before Envoy's answer."""
        self._marked_tables: dict[str, str] = {}
        """The marked versions that Envoy has presented, until their listeners have been compared with the target."""
        self._is_provisional = False
        """Whether the acceptance of a listener may change the last result: its marked tables, or its handovers."""
        self._dead_fronts: tuple[str, ...] = ()
        """The listeners that the last result leaves out; see `_list_dead_fronts`."""

    def has_expired(self, now: float) -> bool:
        """Return whether `extend` would remove a chain because time has passed."""
        return any(item.has_expired(chain, now) for item in self._listeners.values() for chain in item.state.retired)

    def receive(self, request: Request) -> bool:
        """Pass a request of Envoy on to its stream; returns whether `extend` may now have another result."""
        is_first = request.kind == LISTENER and not self._delta.wants_listeners
        self._delta.receive(request)
        if is_first:
            self._restore(request.known)
        elif request.kind == LISTENER:
            self._record_answer()
            if self._dead_fronts != self._list_dead_fronts():
                return True
        elif request.kind == ROUTES and (marked := find_marked(request.known)):
            self._marked_tables, self._plain = marked, None
            return True
        return is_first or (request.kind == LISTENER and (request.problem is not None or self._is_provisional))

    def _restore(self, versions: Mapping[str, str]) -> None:
        """Begin with the listeners that Envoy has when it first asks for them."""
        self._listeners.clear()
        self._plain = None
        self._presented, room = versions, Room()
        self._unread = ((name, version, room.decode(version)) for name, version in versions.items())

    def _record_answer(self) -> None:
        for name, (state, resource) in self._unanswered.items():
            if name in self._listeners and self._delta.has_accepted(resource):
                self._listeners[name].accepted = state
        self._unanswered.clear()

    def _read_versions(self, now: float, must_pause: Callable[[], bool]) -> bool:
        """Continue to restore the listeners; returns whether that is complete."""
        for name, version, state in self._unread:
            if state is not None:
                listener = self._listeners[name] = _Listener(state, is_restored=True)
                listener.set_state(state, now)
                listener.accepted, listener.is_signed = state, is_signed(version, self._signer)
                self._epochs[name] = max((epoch for _, epoch in state.epochs), default=0)
            elif has_state(version):  # What it has admitted is unknown, so its connections end.
                self._epochs[name] = zlib.crc32(version.encode()) + 1
                if is_signed(version, self._signer):
                    self._removed = {**self._removed, name: describe_opaque(version)}
            if must_pause():
                return False
        self._unread, self._presented = (), {}
        return True

    def list_held(self, owner: str, is_trusted: bool) -> ListenerRules | None:
        """Return the rules that Envoy has for one of its proxies; None until it has asked for its listeners.

        Unless it `is_trusted`, only signed versions count. Listeners whose rules cannot be read are listed for every
        `owner`, unless their names have another.
        """
        if not self._delta.wants_listeners:
            return None
        held, room = {}, Room()
        for name, version in self._delta.list_held_listeners().items():
            if owner and naming.owner_of(name) not in (name, owner):
                continue
            layout = self._find_held(name, is_trusted, room)
            if layout is None:
                is_custom = name.rpartition("~")[2].startswith(naming.PUBLIC_LISTENER) and not has_state(version)
                if is_custom:
                    held[name] = describe_opaque(version)
            elif is_opaque(layout) or (layout.owner == owner and layout.decides_access):
                has_mark = not self._marked_tables.keys().isdisjoint(layout.route_tables)
                held[name] = describe_opaque(version) if has_mark else layout
        return held

    def _find_held(self, name: str, is_trusted: bool, room: Room) -> ListenerLayout | None:
        if has_state(version := self._presented.get(name, "")):
            if not is_trusted and not is_signed(version, self._signer):
                return None
            return room.decode_layout(version) or describe_opaque(version)
        listener = self._listeners.get(name)
        if listener is None:
            return self._removed.get(name)
        if not is_trusted and not listener.is_signed:
            return None
        return listener.describe_held(listener.resource is not None and self._delta.has_accepted(listener.resource))

    def may_own(self, owners: Set[str], name: str) -> bool:
        """Return whether a listener may belong to one of some proxies. A custom one does not tell whose it is."""
        if (listener := self._listeners.get(name)) is not None:
            return listener.state.layout.owner in owners
        return name not in self._epochs and not has_state(self._delta.find_listener_version(name))

    def is_rejected(self, kind: str, owner: str) -> bool:
        """Return whether an Envoy with several proxies may be rejecting a resource of one of them."""
        for name in self._delta.list_rejected(kind):
            listener = self._listeners.get(name) if kind == LISTENER else None
            own = listener.state.layout.owner if listener is not None else naming.owner_of(name)
            if own in (owner, name):
                return True
        return False

    def has_earlier_listeners(self) -> bool:
        """Return whether Envoy goes on with an earlier version of each listener that it may be rejecting."""
        removed, _ = self._delta.list_closed()
        return all(
            name in self._listeners and self._listeners[name].accepted is not None and name not in removed
            for name in self._delta.list_rejected(LISTENER)
        )

    def may_lack_additions(self) -> bool:
        """Return whether Envoy has not accepted some new listener, or some new right for TCP."""
        for listener in self._listeners.values():
            if listener.accepted is None:
                return True
            chains = [(name, admission) for name, admission in listener.state.layout.chains if not admission.is_http]
            if listener.accepted is not listener.state and find_allowed(chains, listener.accepted.layout)[1]:
                return True
        return False

    def list_closed_ports(self, owner: str) -> list[int]:
        """Return the ports of a proxy that admit no call, since Envoy rejects their new rules; 0 for a custom one."""
        removed, emptied = self._delta.list_closed()
        ports = [0 for name in removed if name not in self._listeners and not owner]
        for name, listener in self._listeners.items():
            layout = listener.state.layout
            if layout.owner == owner and (name in removed or (emptied and not emptied.isdisjoint(layout.route_tables))):
                ports.append(layout.port)
        return ports

    def record_open(self, chains: Set[str] | None, has_counts: bool, ends_interval: bool, now: float) -> None:
        """Record a part of Envoy's report: the chains with open connections, None if it may have missed some."""
        self._has_counted |= has_counts  # Its bootstrap configuration may exclude these statistics.
        elapsed = 0.0
        if ends_interval and self._has_counted:
            elapsed, self._reported_at = min(now - self._reported_at, REPORT_INTERVAL), now
        for listener in self._listeners.values():
            for name, usage in listener.usage.items() if listener.state.layout.is_counted else ():
                is_open = chains is None or name in chains
                usage.is_open |= is_open
                usage.unused_for = 0.0 if is_open else usage.unused_for + elapsed

    def extend(
        self, target: Resources, is_undecided: Callable[[str], bool], now: float, must_pause: Callable[[], bool] = bool
    ) -> Resources | None:
        """Return what Envoy is to have, given the translation of its proxies; see `DeltaStream.set_target`.

        Returns None if it has paused between two listeners; the next call continues.
        """
        if self._unread and not self._read_versions(now, must_pause):
            return None
        self._record_progress(now)
        result = self._add_retired(target, is_undecided, now, must_pause)
        self._dead_fronts = self._list_dead_fronts()
        if result is None or not self._dead_fronts:
            return result
        listeners = {name: item for name, item in result[LISTENER].items() if name not in self._dead_fronts}
        return {**result, LISTENER: listeners}

    def _list_dead_fronts(self) -> tuple[str, ...]:
        """Return the listeners that only relay to one which Envoy rejects and lacks. Their ports would look healthy."""
        if not self._delta.has_rejections:
            return ()
        removed, _ = self._delta.list_closed()
        fronts = []
        for name in sorted(self._delta.list_rejected(LISTENER)):
            behind, front = self._listeners.get(name), self._listeners.get(naming.front_listener(name))
            if behind is None or front is None or front is behind:
                continue
            only_relays = all(admission == RELAY for _, admission in front.state.layout.chains)
            if only_relays and (behind.accepted is None or name in removed):
                fronts.append(naming.front_listener(name))
        return tuple(fronts)

    def _add_retired(
        self, target: Resources, is_undecided: Callable[[str], bool], now: float, must_pause: Callable[[], bool]
    ) -> Resources | None:
        if self._key != self._signer.key:
            self._key, self._plain = self._signer.key, None
            for listener in self._listeners.values():
                listener.resource = None
        if self._plain is not None and self._plain[0] == target[LISTENER]:
            self._plain = target[LISTENER], self._plain[1]  # The same objects compare at once.
            return {**target, LISTENER: self._plain[1]}
        self._plain = None
        for name, item in target[LISTENER].items():
            if item.decides_access and item.layout is None:  # Any change of a custom one may take a right away.
                self._delta.announce_revocation(LISTENER, name, is_urgent=True)
        layouts = {name: item.layout for name, item in target[LISTENER].items() if item.layout is not None}
        if self._marked_tables:
            self._forget_unrecorded(target, is_undecided)
        added = [name for name in layouts if name not in self._listeners or self._listeners[name].state.successor]
        moved = [
            name
            for name in sorted(self._listeners.keys() - layouts.keys())
            if not is_undecided(name) and self._handle_removal(name, target, layouts, added, now)
        ]
        listeners, filters, retired = dict(target[LISTENER]), dict(target[FILTER]), dict[str, list[RetiredChain]]()
        room, has_rejection = Room(self._key), False
        for name in (*layouts, *moved):
            if name in layouts:
                self._handle_change(name, layouts[name], target, now)
            listener = self._listeners[name]
            may_be_rejected = self._delta.may_reject_listener(name)
            has_rejection |= may_be_rejected
            gets_table, gets_filter = partial(self._gets_table, target), partial(self._gets_filter, target)
            listener.prune(now, self._delta.rejects_listener(name), gets_table, gets_filter)
            is_new = listener.resource is None
            listener.resource = room.encode(name, listener.state, listener.resource)
            if is_new and must_pause():
                return None
            if name in layouts or listener.state.retired:
                listeners[name] = listener.resource
            filters.update((item.name, item) for item in listener.list_handovers(may_be_rejected))
            retired.setdefault(listener.state.layout.owner, []).extend(listener.state.retired)
        tables = target[ROUTES]
        for owner, chains in retired.items():
            tables = with_resources(tables, disable_removed_guards(target, chains, owner))
        unrecorded = [name for item in self._listeners.values() for name in item.list_unrecorded_tables()]
        self._is_provisional = bool(unrecorded) or has_rejection
        if unrecorded:
            tables = with_resources(tables, {name: mark_table(tables[name]) for name in unrecorded if name in tables})
        elif self._listeners.keys() == layouts.keys() and not any(retired.values()):
            self._plain = target[LISTENER], listeners
        return {**target, LISTENER: listeners, FILTER: filters, ROUTES: tables}

    def _record_progress(self, now: float) -> None:
        """Note what has become of the last result of `extend`."""
        if self._removed:
            self._removed = {x: self._removed[x] for x in self._removed.keys() & self._delta.list_held_listeners()}
        for name, listener in self._listeners.items():
            resource = listener.resource
            if listener.return_to_substitute(now):
                self._plain = None
            elif listener.accepted is listener.state or resource is None:
                continue
            elif self._delta.has_accepted(resource):
                listener.accepted = listener.state
            elif self._delta.has_sent(resource):
                self._unanswered[name] = listener.state, resource

    def _forget_unrecorded(self, target: Resources, is_undecided: Callable[[str], bool]) -> None:
        """End the connections of listeners whose marked tables have changed: what those have admitted is unknown."""
        marked = self._marked_tables
        decided = {name: marked.pop(name) for name in list(marked) if not is_undecided(name)}
        tables = target[ROUTES]
        changed = {name for name, version in decided.items() if name not in tables or tables[name].version != version}
        for name, listener in list(self._listeners.items()):
            if not changed.isdisjoint((listener.accepted or listener.state).layout.route_tables):
                del self._listeners[name]
                self._epochs[name] += 1

    def _gets_table(self, target: Resources, name: str) -> bool:
        return name in target[ROUTES] or self._delta.has_route_table(name)

    def _gets_filter(self, target: Resources, name: str) -> bool:
        return name in target[FILTER] or self._delta.has_filter(name)

    def _handle_change(self, name: str, layout: ListenerLayout, target: Resources, now: float) -> None:
        listener, body = self._listeners.get(name), target[LISTENER][name].encoded
        if listener and listener.transition and (listener.state.body, listener.state.layout) == (body, layout):
            return
        if listener is None and not self._epochs[name] and self._delta.may_hide_listener(name):
            self._epochs[name] = _UNUSED_EPOCH  # What it has admitted is unknown, so its connections end.
        transition = change_listener(listener.state if listener else None, self._epochs[name], layout, body)
        # Envoy may have a version of a listener that has no history.
        may_revoke = layout.decides_access if listener is None else transition.epoch != self._epochs[name]
        if may_revoke or (listener is not None and withdraws_keys(listener.state.layout, layout)):
            self._announce_keys(layout, target)
        self._epochs[name] = transition.epoch
        self._listeners.setdefault(name, _Listener(transition.state)).apply(transition, now)
        # After a reconnect, only the version of Envoy's listener tells what its routes have admitted.
        if may_revoke or (transition.changes_tables and not self._listeners[name].lacks_substitute):
            substitute = partial(self._listeners[name].encode_substitute, name, transition.epoch, self._key)
            self._delta.announce_revocation(LISTENER, name, substitute, is_urgent=may_revoke)
        if may_revoke:
            self._announce_tables(layout)

    def _announce_tables(self, layout: ListenerLayout) -> None:
        """Keep Envoy from going on with the earlier route tables of a listener, should it reject the new ones."""
        for table in layout.route_tables:
            self._delta.announce_revocation(ROUTES, table, partial(encode_empty_table, table), is_urgent=True)

    def _announce_keys(self, layout: ListenerLayout, target: Resources) -> None:
        """Keep Envoy from going on with the earlier keys and audiences of tokens, should it reject the new ones."""
        wanted = target[FILTER].get(layout.name_for_envoy(JWT_FILTER))
        if wanted is not None and any(admission.token_keys for _, admission in layout.chains):
            self._delta.announce_revocation(FILTER, wanted.name, partial(encode_keyless_filter, wanted), is_urgent=True)

    def _handle_removal(
        self, name: str, target: Resources, layouts: Mapping[str, ListenerLayout], added: list[str], now: float
    ) -> bool:
        """Return whether a listener stays for a while: if it has moved, and no other needs its port."""
        listener = self._listeners[name]
        state, own = listener.state, listener.state.layout
        if naming.find_callee_key(name) and (kept := keep_handed_over(state, name)) is not None:
            if kept != state:
                listener.apply(Transition(kept, self._epochs[name], removed=dict(own.chains).keys()), now)
            return True
        candidates = (item for item in (state.successor, *added) if item in layouts)
        successor = next((x for x in candidates if (layouts[x].role, layouts[x].owner) == (own.role, own.owner)), "")
        # On a node, each Pod has ports of its own, and listeners have their owners in their names.
        rivals = (item for other, item in layouts.items() if item.owner == own.owner or naming.owner_of(other) == other)
        can_stay = successor and own.port and state.body and (own.chains or state.retired)
        if not can_stay or name in target[LISTENER] or any(item.port == own.port for item in rivals):
            if own.decides_access and name not in target[LISTENER] and not successor:
                self._delta.announce_revocation(LISTENER, name, is_urgent=True)
            if own.decides_access and listener.is_signed:
                self._removed = {**self._removed, name: listener.describe_held(is_accepted=False)}
            del self._listeners[name]
            self._epochs[name] += 1
            return False
        transition = move_listener(state, self._epochs[name], successor, layouts[successor])
        if transition.epoch != self._epochs[name]:
            self._delta.announce_revocation(LISTENER, name, is_urgent=True)
        self._epochs[name] = transition.epoch
        if transition.state != state:
            listener.apply(transition, now)
        return True
