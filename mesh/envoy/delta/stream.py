"""One Envoy's subscriptions to its resources.

`receive` handles Envoy's requests and acknowledgements, `set_target` defines its resources, `responses` returns what
to send now.

The order keeps requests from failing: new clusters are sent first, and routes and listeners that may name them only
once Envoy has acknowledged them, which it does when it has their endpoints. Unused clusters are removed once the
stream is idle, since only Envoy knows when it requests its routes again after a reconnect. Endpoints and secrets never
wait for anything: to delay them until the clusters are acknowledged would be a deadlock.

What Envoy has requested for its last clusters or listeners is sent before the next ones. Otherwise an Envoy that is
slower than a series of changes would have something incomplete until the series ends, and use none of it.

A request for a resource by name always gets a response, even if it was sent before: after a change of its cluster,
and after a reconnect, Envoy may have dropped it. Missing resources are reported as removed, or Envoy would wait for
them. The exceptions are modules that Envoy still has after a reconnect, and the placeholders for those.

Rejected resources are sent again when something other than endpoints has changed, since that may have been the reason,
and after some time, since the reason may lie on Envoy's host: a port that is in use, a file that is missing.
Envoy keeps their earlier versions meanwhile, unless those admit more: see `revocations`.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Set
from itertools import chain, compress, filterfalse
from operator import attrgetter, not_

from mesh.envoy.delta.attempts import mark_attempt
from mesh.envoy.delta.messages import Request, Response
from mesh.envoy.delta.plugin_loads import PluginLoads
from mesh.envoy.delta.revocations import Revocations, Substitute, no_substitute
from mesh.envoy.delta.subscription import NO_NAMES, Subscription
from mesh.envoy.resource import (
    CLUSTER,
    ENDPOINTS,
    FILTER,
    LISTENER,
    ORDER,
    ROUTES,
    SECRET,
    Layers,
    Resource,
    Resources,
    changed_names,
    select,
    with_resources,
)
from mesh.naming import is_behind_listener, is_handover_filter

_WILDCARD_KINDS = frozenset((CLUSTER, LISTENER))
"""Kinds for which a proxy gets all resources; it requests the other kinds by name."""
_AWAITED_KINDS = {CLUSTER: (ENDPOINTS, SECRET), LISTENER: (FILTER, ROUTES)}
"""What Envoy requests for those before it uses them."""
_CLUSTER_USERS = frozenset((LISTENER, FILTER, ROUTES))
_UNORDERED_KINDS = frozenset((ENDPOINTS, ROUTES, SECRET))
"""Kinds whose resources never wait for each other, and are removed only on request."""
_REVOCABLE_KINDS = (ROUTES, FILTER, LISTENER)
"""Kinds that can take a right away. Listeners are last: a denied stream could begin on a new chain, with old routes."""
_NO_VERSIONS: Mapping[str, str | None] = {}
_NAME, _REJECTED, _COMES_FIRST, _COMES_LAST = map(attrgetter, ("name", "rejected", "comes_first", "comes_last"))


def is_never_undecided(name: str) -> bool:
    """For `DeltaStream.set_target`, if all names are known."""
    return False


def _is_kept(resource: Resource | None, version: str | None) -> bool:
    """Return whether an Envoy that has a version of a module, or of its placeholder, must not get this resource."""
    if resource is None or version is None:
        return False
    return resource.is_placeholder or (bool(resource.tail) and resource.version == version)


class DeltaStream:
    """One stream. `prefix` distinguishes its nonces from those of earlier streams, which Envoy may still mention."""

    __slots__ = (
        *("_awaits_routes", "_calls_until_retry", "_count", "_is_idle", "_is_resuming", "_is_undecided", "_prefix"),
        *("_retry_interval", "_subscriptions", "_target", "_has_ever_rejected", "_revocations", "_has_reconnected"),
        *("_presented_filters", "_plugins"),
    )

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._count = 0
        self._target: Resources | None = None
        self._is_undecided: Callable[[str], bool] = is_never_undecided
        self._subscriptions = {kind: Subscription(kind in _WILDCARD_KINDS) for kind in ORDER}
        """That to endpoints also has those of outdated clusters that Envoy still has, and may send requests to."""
        self._revocations = {kind: Revocations(self._subscriptions[kind]) for kind in _REVOCABLE_KINDS}
        self._is_idle = self._has_ever_rejected = self._has_reconnected = False
        self._presented_filters: Mapping[str, str | None] = _NO_VERSIONS
        """After a reconnect, Envoy's versions of the filters that are not sent yet. It may have rejected others."""
        self._plugins: PluginLoads | None = None
        """None until it has had a plugin."""
        self._is_resuming = False
        """Whether Envoy reconnected with clusters that may be without endpoints."""
        self._awaits_routes = False
        """Whether it reconnected with listeners, and has not said yet which routes it has."""
        self._retry_interval = self._calls_until_retry = _MIN_RETRY_CALLS
        """The number of `retry` calls between resends of rejected resources, and how many remain until the next."""

    @property
    def problems(self) -> dict[str, str]:
        """Envoy's reasons for rejecting resources, by kind."""
        return {
            kind: subscription.problem for kind, subscription in self._subscriptions.items() if subscription.problem
        }

    def list_failed_plugins(self) -> Mapping[str, str]:
        """Return the problems of the plugins that Envoy does not run, by the names of their filters."""
        return self._plugins.list_failures() if self._plugins is not None else {}

    @property
    def cluster_names(self) -> Collection[str]:
        """The names of the clusters that Envoy has."""
        return self._subscriptions[CLUSTER].list_present()

    @property
    def is_waiting(self) -> bool:
        """Whether something is left to do: call `handle_idle` when Envoy sends nothing for some seconds."""
        for state in self._subscriptions.values():
            if state.pending_nonce:
                return True
        if self._is_resuming or not self._subscriptions[CLUSTER].is_active:
            return True
        if self._target is None:
            return False
        return bool((self._awaits_routes and self._outdated_names(LISTENER)) or self._unused_clusters())

    @property
    def is_settled(self) -> bool:
        """Whether Envoy has acknowledged the whole target, so that there is nothing to send or to wait for."""
        for state in self._subscriptions.values():
            if state.outdated or state.pending or state.pending_nonce or state.obsolete or state.rejected:
                return False
        if any(self._revocations.values()):
            return False
        listeners, clusters = self._subscriptions[LISTENER], self._subscriptions[CLUSTER]
        return listeners.was_sent and clusters.was_sent and not (self._is_resuming or self._is_idle)

    @property
    def is_delivered(self) -> bool:
        """Whether Envoy has answered all changes. Unlike with `is_settled`, it may still have unused clusters."""
        for kind, state in self._subscriptions.items():
            if state.pending_nonce or state.earlier_responses or (state.outdated and self._outdated_names(kind)):
                return False
        listeners = self._subscriptions[LISTENER]
        has_removals = any(not self._is_undecided(name) for name in listeners.obsolete)
        return listeners.is_known and not has_removals and not any(self._revocations.values())

    @property
    def has_sent_listeners(self) -> bool:
        """Whether Envoy has answered for its listeners, and was sent their routes, which new clusters would delay."""
        listeners, routes = self._subscriptions[LISTENER], self._subscriptions[ROUTES]
        return not (listeners.outdated or listeners.pending_nonce or routes.outdated)

    @property
    def has_waiting_denial(self) -> bool:
        """Whether a change that takes a right away waits for others: call `hurry_denials` if that lasts."""
        return any(revocations and revocations.list_waiting() for revocations in self._revocations.values())

    @property
    def has_rejections(self) -> bool:
        """Whether Envoy rejects something: call `retry` every few seconds, whatever else happens."""
        return self._has_ever_rejected and any(map(_REJECTED, self._subscriptions.values()))

    @property
    def wants_listeners(self) -> bool:
        """Whether Envoy has asked for its listeners."""
        return self._subscriptions[LISTENER].is_known

    def has_sent(self, listener: Resource) -> bool:
        """Return whether this is the last version of a listener that Envoy was sent."""
        return self._subscriptions[LISTENER].version(listener.name) == listener.version

    def has_accepted(self, listener: Resource) -> bool:
        """Return whether Envoy is known to have this version of a listener."""
        state = self._subscriptions[LISTENER]
        is_answered = not (state.pending_nonce or state.earlier_responses or listener.name in state.rejected)
        return is_answered and self.has_sent(listener)

    def find_listener_version(self, name: str) -> str:
        """Return the version of a listener that Envoy has, or was sent; "" if there is none."""
        return self._subscriptions[LISTENER].version(name) or ""

    def list_held_listeners(self) -> dict[str, str]:
        """Return the versions of the listeners that Envoy may have, including those whose removal is unanswered."""
        state, revocations = self._subscriptions[LISTENER], self._revocations[LISTENER]
        held = {name: self.find_listener_version(name) for name in state.list_present() - revocations.removed}
        return held | {name: _UNKNOWN for name in revocations.list_removals() if name not in held}

    def list_rejected(self, kind: str) -> Collection[str]:
        """Return the resources of a kind that may have caused its last rejection, which usually names them."""
        state = self._subscriptions[kind]
        return [name for name in state.rejected if name in state.problem] or state.rejected

    def list_closed(self) -> tuple[Set[str], Set[str]]:
        """Return the listeners that were removed, and the route tables that were emptied, as Envoy rejects them."""
        listeners, tables = self._revocations[LISTENER], self._revocations[ROUTES]
        removed = listeners.removed & self._subscriptions[LISTENER].rejected
        return removed, tables.replaced & self._subscriptions[ROUTES].rejected

    def may_hide_listener(self, name: str) -> bool:
        """Return whether Envoy may have a listener from an earlier stream, of which it has presented no version."""
        state = self._subscriptions[LISTENER]
        return self._has_reconnected and state.is_known and state.version(name) is None

    def has_route_table(self, name: str) -> bool:
        """Return whether Envoy has, or was sent, any version of a route table."""
        return self._subscriptions[ROUTES].version(name) is not None

    def has_filter(self, name: str) -> bool:
        """Return whether Envoy has, or was sent, any version of a filter."""
        return self._subscriptions[FILTER].version(name) is not None

    def rejects_listener(self, name: str) -> bool:
        """Return whether a listener may have caused the last rejection, which usually names it."""
        return self.may_reject_listener(name) and name in self.list_rejected(LISTENER)

    def may_reject_listener(self, name: str) -> bool:
        """Return whether a listener was in a rejected response, and has not been accepted since."""
        return name in self._subscriptions[LISTENER].rejected

    def announce_revocation(
        self, kind: str, name: str, substitute: Substitute = no_substitute, *, is_urgent: bool
    ) -> None:
        """Note that a resource of the next target may admit less than the version that Envoy has."""
        self._revocations[kind].announce(name, substitute, is_urgent)

    def hurry_denials(self) -> None:
        """Send what takes a right away before the changes that it is waiting for."""
        for revocations in self._revocations.values():
            revocations.hurry()

    def set_target(self, target: Resources, undecided: Callable[[str], bool] = is_never_undecided) -> None:
        """Set the resources that Envoy is to have from now on.

        Names for which `undecided` returns true are not known yet: Envoy keeps its resources with those names.
        """
        self._is_undecided, self._target, has_changed = undecided, target, False
        clusters = self._subscriptions[CLUSTER]
        for kind, state in self._subscriptions.items():  # Clusters are first.
            resources = target[kind]
            if kind == ENDPOINTS and (clusters.obsolete or clusters.outdated):
                resources = with_resources(resources, self._outdated_endpoints(resources))
            if state.resources is resources:
                continue
            if not state.is_active and self.has_rejections:  # A rejected resource may be the first to name these.
                has_changed |= kind != ENDPOINTS and bool(changed_names(state.resources, resources))
            has_changed |= state.set_resources(resources) and kind != ENDPOINTS
            if kind == FILTER:
                self._set_plugins(resources)
        for revocations in self._revocations.values():
            if revocations:
                revocations.handle_target()
        if not self.has_rejections:
            return
        for state in self._subscriptions.values():
            _drop_obsolete_rejections(state)
        if has_changed:
            self._retry_interval = _MIN_RETRY_CALLS
            self._resend_rejected()

    def _set_plugins(self, filters: Mapping[str, Resource]) -> None:
        own = filters.own if type(filters) is Layers else filters
        if (plugins := [item for item in own.values() if item.failure]) or self._plugins is not None:
            self._plugins = self._plugins or PluginLoads(self._subscriptions[FILTER])
            self._plugins.set_plugins(plugins)

    def _outdated_endpoints(self, wanted: Mapping[str, Resource]) -> dict[str, Resource]:
        """Return the earlier endpoints of the clusters that Envoy has in another form than the target."""
        clusters, earlier = self._subscriptions[CLUSTER], self._subscriptions[ENDPOINTS].resources
        names = (*clusters.obsolete, *clusters.outdated) if earlier else ()
        return {
            name: earlier[name]
            for name in names
            if name in earlier and name not in wanted and clusters.version(name) is not None
        }

    def _resend_rejected(self) -> None:
        self._calls_until_retry = self._retry_interval
        for state in self._subscriptions.values():
            state.replace_versions(state.rejected, _UNKNOWN)

    def receive(self, request: Request) -> None:
        """Handle a request. Unsupported kinds are ignored."""
        state = self._subscriptions.get(request.kind)
        if state is None:
            return
        is_first, revocations = not state.is_known, self._revocations.get(request.kind)
        if is_first:
            state.is_known = True
            state.activate(request.subscribe, request.known)
            self._has_reconnected |= bool(request.known)
            if request.kind == FILTER and self._has_reconnected:
                filters = filterfalse(is_handover_filter, request.subscribe)
                self._presented_filters = {name: request.known.get(name) for name in filters}
            if revocations:
                revocations.drop_needless()
            self._is_resuming = self._is_resuming or (request.kind == CLUSTER and bool(request.known))
            is_resumed = self._awaits_routes or (request.kind == LISTENER and bool(request.known))
            self._awaits_routes = is_resumed and not self._subscriptions[ROUTES].is_known
        elif request.kind == FILTER:  # Envoy has dropped what it requests anew.
            for name in request.subscribe:
                state.forget(name)
        if request.nonce:
            self._awaits_routes = False  # It repeats all its subscriptions before it acknowledges anything.
            if request.problem is not None and not self.has_rejections:
                self._retry_interval = self._calls_until_retry = _MIN_RETRY_CALLS
                self._has_ever_rejected = True
            names = state.handle_ack(request.nonce, request.problem)
            if revocations is not None:
                revocations.handle_ack(request.nonce, names, request.problem is not None)
            if request.problem is not None and self._target is not None:
                _drop_obsolete_rejections(state)
            if self._plugins is not None:
                self._note_plugin_answer(self._plugins, request)
        if state.is_wildcard:
            return
        if request.unsubscribe:
            state.unsubscribe(request.unsubscribe)
        if request.subscribe and (request.unsubscribe or not is_first):
            state.subscribe(request.subscribe)

    def _note_plugin_answer(self, plugins: PluginLoads, request: Request) -> None:
        if request.kind == FILTER:
            plugins.handle_ack(request.nonce, request.problem)
        elif request.kind == LISTENER and request.problem is not None:
            # A plugin's file may have gone. Only its own rejection tells which one has.
            names = plugins.list_loaded_files()
            self._presented_filters = {**self._presented_filters, **dict.fromkeys(names)}
            self._subscriptions[FILTER].replace_versions(names, _UNKNOWN)

    def handle_idle(self) -> None:
        """Handle several seconds of silence from Envoy: continue as if it had acknowledged everything.

        This keeps a cluster that cannot become ready from blocking other routes forever. Some Envoys never request
        clusters again after a reconnect; they get them without a request. Others never request a new cluster's
        endpoints; for them the cluster is recreated.
        """
        for state in self._subscriptions.values():
            state.stop_waiting()
        clusters, endpoints = self._subscriptions[CLUSTER], self._subscriptions[ENDPOINTS]
        if not clusters.is_active:
            clusters.activate((), {})
        self._is_idle, self._is_resuming, self._awaits_routes = True, False, False
        if self._target is not None:
            wanted = self._target[ENDPOINTS]
            unrequested = endpoints.unrequested if endpoints.is_active else wanted
            clusters.replace_versions((name for name in unrequested if name in wanted), _RECREATE)

    def retry(self) -> None:
        """Resend rejected resources with increasing backoff; call this every few seconds."""
        if self._plugins is not None:
            self._subscriptions[FILTER].replace_versions(self._plugins.list_rejected_files(), _UNKNOWN)
        self._calls_until_retry -= 1
        if self._calls_until_retry <= 0:
            self._retry_interval = min(2 * self._retry_interval, _MAX_RETRY_CALLS)
            self._resend_rejected()

    def responses(self) -> list[Response]:
        """Return what to send now, in this order."""
        if self._target is None:
            return []
        if self._is_resuming:
            self._is_resuming = self._lacks_endpoints(self._target)
        result: list[Response] = []
        if self._plugins is not None and self._plugins.removals:
            result += self._remove_rejected(self._plugins)
        for kind in _REVOCABLE_KINDS:
            revocations = self._revocations[kind]
            if revocations and not self._subscriptions[kind].pending_nonce and (name := revocations.find_due()):
                result.append(self._respond_alone(kind, name))
            if revocations and revocations.find_due():
                break
        for kind, state in self._subscriptions.items():
            has_work = state.outdated or state.pending or state.obsolete or (state.is_wildcard and not state.was_sent)
            if not (has_work and state.is_active):
                continue
            if state.is_wildcard and state.was_sent and state.outdated:
                result += self._answer_requests(_AWAITED_KINDS[kind])
            if (response := self._next_response(kind, state)) is not None:
                result.append(response)
        if self._is_idle and not result and (unused := self._unused_clusters()):
            result.append(self._respond(CLUSTER, (), unused))
        self._is_idle = False
        return result

    def _remove_rejected(self, plugins: PluginLoads) -> Iterator[Response]:
        """Make Envoy forget the plugins that it has rejected. They still count as sent, and as rejected."""
        filters, listeners = self._subscriptions[FILTER], self._subscriptions[LISTENER]
        while plugins.removals:
            filters.note_response(nonce := self._next_nonce(), (), ())
            yield Response(FILTER, (), (plugins.removals.pop(),), nonce)
        listeners.replace_versions(listeners.rejected, _UNKNOWN)

    def _answer_requests(self, kinds: Iterable[str]) -> Iterator[Response]:
        for kind in kinds:
            state = self._subscriptions[kind]
            if state.pending and (response := self._next_response(kind, state)) is not None:
                yield response

    def _unused_clusters(self) -> list[str]:
        """Return clusters that Envoy has but no longer needs."""
        return [name for name in self._subscriptions[CLUSTER].obsolete if not self._is_undecided(name)]

    def _next_response(self, kind: str, state: Subscription) -> Response | None:
        if kind == FILTER and state.pending:
            kept = (name for name in state.pending if _is_kept(state.resources.get(name), state.version(name)))
            state.pending = state.pending.difference(kept) or NO_NAMES
        if self._must_wait(kind, state):
            return None
        if kind in _UNORDERED_KINDS and not (state.pending or state.pending_nonce):  # Most changes.
            resources = select(state.resources, sorted(state.outdated))
            return self._respond(kind, resources, []) if resources else None
        missing = state.select_missing(state.pending)
        removed = [name for name in missing if not self._is_undecided(name)]
        names = self._list_changes(kind, state) if not state.pending_nonce else []
        if not state.pending_nonce:
            removed += self._list_removals(kind, state, removed)
        if not state.is_wildcard and len(names) < len(state.outdated):
            names += {name for name, version in state.outdated.items() if version is None}.difference(names)
        if state.pending:
            names += state.pending.difference(names, missing)
        resources = select(state.resources, sorted(set(names).difference(removed) if removed else names))
        if kind == FILTER and resources:
            together = tuple(resource for resource in resources if not resource.comes_alone)
            resources = together or (max(resources, key=_COMES_FIRST),)
        # Envoy does not start until it gets a response, even an empty one: a gateway may have no listeners yet.
        is_empty = state.is_wildcard and state.is_known and not (state.was_sent or state.obsolete or state.resources)
        return self._respond(kind, resources, removed) if resources or removed or is_empty else None

    def _list_changes(self, kind: str, state: Subscription) -> list[str]:
        """Return the outdated resources whose turn it is."""
        changed = self._outdated_names(kind)
        if kind == FILTER and self._subscriptions[LISTENER].pending_nonce:  # See `Resource.comes_first`.
            changed = changed - state.rejected
        if kind in _UNORDERED_KINDS:
            return list(changed)
        # A connection fails if its chain leads to an internal listener that still waits for its routes.
        if kind == LISTENER and state.was_sent:
            internal = [name for name in changed if is_behind_listener(name) and state.version(name) is None]
            if internal:
                return internal
        # Clusters that lead to others are sent after those: Envoy uses them immediately, and would find no endpoints.
        normal = list(compress(changed, map(not_, map(_COMES_LAST, select(state.resources, changed)))))
        return normal if normal or (changed and self._must_delay_last(kind)) else list(changed)

    def _must_wait(self, kind: str, state: Subscription) -> bool:
        """Return whether no resource of a kind may be sent now."""
        if kind in _CLUSTER_USERS and self._clusters_pending():
            return True
        if kind == LISTENER and self._plugins is not None and self._plugins.is_unsettled:
            return True
        if kind == ROUTES:  # They may require tokens that the filter does not verify yet.
            filters = self._subscriptions[FILTER].resources
            return any(not filters[name].comes_last for name in self._outdated_names(FILTER))
        return state.is_wildcard and bool(state.pending_nonce)

    def _list_removals(self, kind: str, state: Subscription, listed: Collection[str]) -> list[str]:
        """Return what is removed although Envoy has not asked for it."""
        if kind == CLUSTER:
            return [name for name, version in state.outdated.items() if version == _RECREATE]
        if kind not in (LISTENER, FILTER):
            return []
        unused = (name for name in state.obsolete if name not in listed and not self._is_undecided(name))
        if kind == FILTER:  # Envoy returns to the default of a filter.
            return list(filter(is_handover_filter, unused))
        # An internal listener stays until the chain that leads to it has gone.
        return [name for name in unused if not (state.outdated and is_behind_listener(name))]

    def _must_delay_last(self, kind: str) -> bool:
        """Return whether something else has to be sent before the resources of a kind that come last."""
        if kind == LISTENER and (self._awaits_routes or self._outdated_names(FILTER)):
            return True
        return self._endpoints_pending() if kind == CLUSTER else bool(self._outdated_names(ROUTES))

    def _outdated_names(self, kind: str) -> Set[str]:
        state = self._subscriptions[kind]
        if kind != FILTER:
            return state.outdated.keys()
        return {name for name, version in state.outdated.items() if not _is_kept(state.resources[name], version)}

    def _clusters_pending(self) -> bool:
        state = self._subscriptions[CLUSTER]
        return bool(state.pending_nonce or state.outdated) or self._endpoints_pending()

    def _endpoints_pending(self) -> bool:
        """Return whether Envoy has clusters with outdated endpoints, or may lack some after a reconnect.

        A cluster without users for a while gets no updates, and Envoy may still have it when it is used again.
        """
        return self._is_resuming or bool(self._subscriptions[ENDPOINTS].outdated)

    def _lacks_endpoints(self, target: Resources) -> bool:
        """Return whether clusters from before a reconnect may lack endpoints: Envoy requests these again."""
        endpoints = self._subscriptions[ENDPOINTS]
        clusters, wanted = self._subscriptions[CLUSTER], target[ENDPOINTS]
        is_answered = endpoints.is_active and not endpoints.pending_nonce
        unanswered = chain(endpoints.pending, endpoints.unrequested) if is_answered else wanted
        return any(name in wanted and clusters.version(name) is not None for name in unanswered)

    def _respond(self, kind: str, resources: tuple[Resource, ...], removed: list[str]) -> Response:
        names, nonce = tuple(map(_NAME, resources)), self._next_nonce()
        self._subscriptions[kind].note_response(nonce, names, removed)
        if kind in self._revocations:  # Envoy ignores the removal of a route table.
            self._revocations[kind].note_response(nonce, names, removed if kind == LISTENER else ())
        if kind == FILTER and self._plugins is not None:
            self._plugins.note_response(nonce, resources)
        if kind == CLUSTER:
            # Envoy creates a changed cluster again, which waits for endpoints that it does not always request again.
            endpoints = self._subscriptions[ENDPOINTS]
            endpoints.pending = endpoints.pending.union(endpoints.select_requested(names)) or NO_NAMES
        return Response(kind, self._mark_attempts(kind, resources, nonce), tuple(removed), nonce)

    def _respond_alone(self, kind: str, name: str) -> Response:
        """Return the next step of a revocation. After a substitute or a removal, the target is offered again."""
        state, nonce = self._subscriptions[kind], self._next_nonce()
        resource = self._revocations[kind].take_step(name, nonce)
        if resource is None:
            state.note_response(nonce, (), (name,))
            return Response(kind, (), (name,), nonce)
        if resource is state.resources.get(name):
            state.note_response(nonce, (name,), ())
        else:
            state.note_response(nonce, (), ())
            state.replace_versions((name,), _UNKNOWN)
        return Response(kind, self._mark_attempts(kind, (resource,), nonce), (), nonce)

    def _mark_attempts(self, kind: str, resources: tuple[Resource, ...], nonce: str) -> tuple[Resource, ...]:
        """Return the resources to send, with a mark on each filter that Envoy may have rejected before."""
        rejected, presented = self._subscriptions[kind].rejected, self._presented_filters
        if kind != FILTER or not (rejected or presented):
            return resources
        marked = rejected.union(x.name for x in resources if presented.get(x.name, x.version) != x.version)
        unsent = presented.keys() - map(_NAME, resources)
        self._presented_filters = {name: presented[name] for name in unsent} or _NO_VERSIONS
        return tuple(mark_attempt(item, nonce) if item.name in marked else item for item in resources)

    def _next_nonce(self) -> str:
        self._count += 1
        return f"{self._prefix}{self._count}"


def _drop_obsolete_rejections(state: Subscription) -> None:
    """Drop rejections of resources that the target no longer has.

    Their versions become unknown, so that they are sent again should they come back unchanged.
    """
    wanted = frozenset(name for name in state.rejected if name in state.resources and state.version(name) is not None)
    state.replace_versions(state.rejected - wanted, _UNKNOWN)
    state.set_rejected(wanted)


_MIN_RETRY_CALLS, _MAX_RETRY_CALLS = 2, 64
_UNKNOWN = "unknown"
"""Placeholder for the version of a rejected resource: Envoy has an earlier one, or none."""
_RECREATE = "anew"
"""Placeholder for the version of a cluster that has to be removed and added again."""
