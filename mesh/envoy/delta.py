"""One Envoy's subscription to its resources: the delta variant of xDS, sans-IO.

`receive` handles Envoy's requests and acknowledgements, `set_target` defines its resources, `responses` returns what
to send now.

The order keeps requests from failing: new clusters are sent first, and routes and listeners that may name them only
once Envoy has acknowledged them, which it does when it has their endpoints. Unused clusters are removed once the
stream is idle, since only Envoy knows when it requests its routes again after a reconnect. Endpoints and secrets never
wait for anything: to delay them until the clusters are acknowledged would be a deadlock.

A request for a resource by name always gets a response, even if it was sent before: after a change of its cluster,
and after a reconnect, Envoy may have dropped it. Missing resources are reported as removed, or Envoy would wait for
them. The exceptions are modules that Envoy still has after a reconnect, and the placeholders for those.

Rejected resources are sent again when something other than endpoints has changed, since that may have been the reason,
and after some time, since the reason may lie on Envoy's host: a port that is in use, a file that is missing.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from operator import attrgetter
from typing import NamedTuple

from mesh.envoy.resource import CLUSTER, ENDPOINTS, FILTER, LISTENER, ORDER, ROUTES, Resource, Resources
from mesh.naming import is_handover_filter
from model.codec.protobuf import BYTES, Message, begin_field, converted

_WILDCARD_KINDS = frozenset((CLUSTER, LISTENER))
"""Kinds for which a proxy gets all resources; it requests the other kinds by name."""
_CLUSTER_USERS = frozenset((LISTENER, FILTER, ROUTES))


class Request(NamedTuple):
    """Envoy's request for one kind of resource: an acknowledgement, a change of the subscription, or both."""

    kind: str
    subscribe: tuple[str, ...] = ()
    unsubscribe: tuple[str, ...] = ()
    known: Mapping[str, str] = {}
    """Versions by name, in the first request after a reconnect."""
    nonce: str = ""
    problem: str | None = None
    """Envoy's reason for rejecting the response with this `nonce`."""


class Response(NamedTuple):
    """One message to Envoy."""

    kind: str
    resources: tuple[Resource, ...]
    removed: tuple[str, ...]
    nonce: str

    @property
    def tail(self) -> bytes:
        """What has to be sent after the result of `encode`."""
        return self.resources[0].tail if self.resources else b""

    def encode(self) -> bytes:
        """Encode a `DeltaDiscoveryResponse`: its fields around resources that are encoded already."""
        if self.tail:
            (resource,) = self.resources
            return _RESPONSE.encode(self._replace(resources=())) + begin_field(2, resource.encoded, len(self.tail))
        return _RESPONSE.encode(self)


_RESPONSE = Message(Response, resources=(2, converted(BYTES, attrgetter("encoded"))), kind=4, nonce=5, removed=6)


class _Subscription:
    """The subscription to one kind of resource on one stream."""

    __slots__ = (
        *("is_active", "was_sent", "pending", "earlier_responses", "versions", "is_known", "names"),
        *("problem", "rejected", "sent_names", "pending_nonce"),
    )

    def __init__(self) -> None:
        self.is_known = False
        """Whether Envoy has sent a request for this kind."""
        self.is_active = False
        """Whether resources of this kind are sent."""
        self.was_sent = False
        """Whether any response of this kind was sent, even an empty one."""
        self.names: frozenset[str] = _NONE
        """The resources requested by name."""
        self.versions: dict[str, str] = {}
        """The versions of the resources that Envoy has, or that were sent."""
        self.pending: frozenset[str] = _NONE
        """Names to respond to now, without waiting for an acknowledgement."""
        self.pending_nonce = ""
        """The nonce of the last response, until it is acknowledged."""
        self.sent_names: tuple[str, ...] = ()
        """The names of the resources in it."""
        self.earlier_responses: tuple[tuple[str, tuple[str, ...]], ...] = ()
        """Nonces and names of earlier responses that are not acknowledged yet."""
        self.rejected: frozenset[str] = _NONE
        """The resources that Envoy rejected: all those in a rejected response, since it does not say which."""
        self.problem = ""

    def stop_waiting(self) -> None:
        """Stop waiting for the acknowledgement of the last response; it may still come."""
        if self.pending_nonce:
            self.earlier_responses = (*self.earlier_responses[-_MAX_EARLIER:], (self.pending_nonce, self.sent_names))
            self.pending_nonce = ""

    def handle_ack(self, nonce: str, problem: str | None) -> None:
        """Handle Envoy's ACK or NACK of a response."""
        if nonce == self.pending_nonce:
            names, self.pending_nonce, self.earlier_responses = self.sent_names, "", ()
        else:
            names = dict(self.earlier_responses).get(nonce, ())
        if problem is None:
            self.rejected = self.rejected.difference(names) or _NONE
        else:
            self.rejected |= frozenset(names)
            self.problem = problem or "rejected without a reason"
        self.clear_problem()

    def clear_problem(self) -> None:
        """Clear the problem once no wanted resource is rejected."""
        if not self.rejected:
            self.problem = ""


def _is_never_undecided(name: str) -> bool:
    return False


def _is_kept(resource: Resource | None, version: str | None) -> bool:
    """Return whether an Envoy that has a version of a module, or of its placeholder, must not get this resource."""
    if resource is None or version is None:
        return False
    return resource.is_placeholder or (bool(resource.tail) and resource.version == version)


class DeltaStream:
    """One stream. `prefix` distinguishes its nonces from those of earlier streams, which Envoy may still mention."""

    __slots__ = (
        *(
            "_count",
            "_endpoints",
            "_subscriptions",
            "_calls_until_retry",
            "_retry_interval",
            "_prefix",
            "_is_idle",
            "_is_resuming",
            "_target",
        ),
        *("_awaits_routes", "_is_undecided"),
    )

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._count = 0
        self._target: Resources | None = None
        self._endpoints: Mapping[str, Resource] = {}
        """The target's endpoints, and those of outdated clusters that Envoy still has and may send requests to."""
        self._is_undecided: Callable[[str], bool] = _is_never_undecided
        self._subscriptions = {kind: _Subscription() for kind in ORDER}
        self._is_idle = False
        self._is_resuming = False
        """Whether Envoy reconnected with clusters that may be without endpoints."""
        self._awaits_routes = False
        """Whether it reconnected with listeners, and has not said yet which routes it has."""
        self._retry_interval = self._calls_until_retry = _MIN_RETRY_CALLS
        """The number of `retry` calls between resends of rejected resources, and how many remain until the next."""

    @property
    def problems(self) -> dict[str, str]:
        """Envoy's reasons for rejecting resources, by kind. It keeps its previous configuration."""
        return {
            kind: subscription.problem for kind, subscription in self._subscriptions.items() if subscription.problem
        }

    @property
    def cluster_names(self) -> Collection[str]:
        """The names of the clusters that Envoy has."""
        return self._subscriptions[CLUSTER].versions.keys()

    @property
    def is_waiting(self) -> bool:
        """Whether something is left to do: call `handle_idle` when Envoy sends nothing for some seconds."""
        kinds = self._subscriptions
        if (
            any(subscription.pending_nonce for subscription in kinds.values())
            or not kinds[CLUSTER].is_active
            or self._is_resuming
        ):
            return True
        if self._target is None:
            return False
        is_delayed = self._awaits_routes and self._outdated_names(LISTENER, self._target[LISTENER])
        return bool(is_delayed or self._unused_clusters(self._target))

    @property
    def has_rejections(self) -> bool:
        """Whether Envoy rejects something: call `retry` every few seconds, whatever else happens."""
        return any(subscription.rejected for subscription in self._subscriptions.values())

    @property
    def wants_listeners(self) -> bool:
        """Whether Envoy has asked for its listeners."""
        return self._subscriptions[LISTENER].is_known

    def has_accepted(self, listener: Resource) -> bool:
        """Return whether Envoy is known to have this version of a listener."""
        state = self._subscriptions[LISTENER]
        is_answered = not (state.pending_nonce or state.earlier_responses or listener.name in state.rejected)
        return is_answered and state.versions.get(listener.name) == listener.version

    def rejects_listener(self, name: str) -> bool:
        """Return whether a listener may have caused the last rejection, which usually names it."""
        state = self._subscriptions[LISTENER]
        return name in state.rejected and (name in state.problem or not any(x in state.problem for x in state.rejected))

    def set_target(self, target: Resources, undecided: Callable[[str], bool] = _is_never_undecided) -> None:
        """Set the resources that Envoy is to have from now on.

        Names for which `undecided` returns true are not known yet: Envoy keeps its resources with those names.
        """
        self._is_undecided = undecided
        current, clusters = self._subscriptions[CLUSTER].versions, target[CLUSTER]
        outdated = {
            name for name, version in current.items() if name not in clusters or clusters[name].version != version
        }
        outdated_endpoints = {name: endpoint for name, endpoint in self._endpoints.items() if name in outdated}
        previous = self._target or target
        self._target, self._endpoints = target, {**outdated_endpoints, **target[ENDPOINTS]}
        if self.has_rejections:
            self._handle_change(previous, target)

    def _handle_change(self, previous: Resources, target: Resources) -> None:
        """Handle a change of the target while Envoy rejects something."""
        for kind in ORDER:
            self._drop_obsolete_rejections(kind, target)
        if any(target[kind] != previous[kind] for kind in ORDER if kind != ENDPOINTS):
            self._retry_interval = _MIN_RETRY_CALLS
            self._resend_rejected()

    def _drop_obsolete_rejections(self, kind: str, target: Resources) -> None:
        """Drop rejections of resources that the target no longer has.

        Their versions become unknown, so that they are sent again should they come back unchanged.
        """
        state, resources = self._subscriptions[kind], self._endpoints if kind == ENDPOINTS else target[kind]
        still_wanted = state.rejected.intersection(resources).intersection(state.versions)
        state.versions.update(dict.fromkeys((state.rejected - still_wanted) & state.versions.keys(), _UNKNOWN))
        state.rejected = still_wanted or _NONE
        state.clear_problem()

    def _resend_rejected(self) -> None:
        self._calls_until_retry = self._retry_interval
        for state in self._subscriptions.values():
            state.versions.update(dict.fromkeys(state.rejected & state.versions.keys(), _UNKNOWN))

    def receive(self, request: Request) -> None:
        """Handle a request. Unsupported kinds are ignored."""
        state = self._subscriptions.get(request.kind)
        if state is None:
            return
        if not state.is_known:
            state.is_known = state.is_active = True
            state.versions = dict(request.known)
            self._is_resuming = self._is_resuming or (request.kind == CLUSTER and bool(request.known))
            is_resumed = self._awaits_routes or (request.kind == LISTENER and bool(request.known))
            self._awaits_routes = is_resumed and not self._subscriptions[ROUTES].is_known
        elif request.kind == FILTER:  # Envoy has dropped what it requests anew.
            for name in request.subscribe:
                state.versions.pop(name, None)
        if request.nonce:
            self._awaits_routes = False  # It repeats all its subscriptions before it acknowledges anything.
            if request.problem is not None and not self.has_rejections:
                self._retry_interval = self._calls_until_retry = _MIN_RETRY_CALLS
            state.handle_ack(request.nonce, request.problem)
            if request.problem is not None and self._target is not None:
                self._drop_obsolete_rejections(request.kind, self._target)
        if request.kind in _WILDCARD_KINDS:
            return
        for name in request.unsubscribe:
            state.versions.pop(name, None)
        if request.unsubscribe:
            state.names = state.names.difference(request.unsubscribe) or _NONE
            state.pending = state.pending.difference(request.unsubscribe) or _NONE
            state.rejected = state.rejected.difference(request.unsubscribe) or _NONE
            state.clear_problem()
        if request.subscribe:
            state.names |= frozenset(request.subscribe)
            state.pending |= frozenset(request.subscribe)

    def handle_idle(self) -> None:
        """Handle several seconds of silence from Envoy: continue as if it had acknowledged everything.

        This keeps a cluster that cannot become ready from blocking other routes forever. Some Envoys never request
        clusters again after a reconnect; they get them without a request. Others never request a new cluster's
        endpoints; for them the cluster is recreated.
        """
        for state in self._subscriptions.values():
            state.stop_waiting()
        clusters, endpoints = self._subscriptions[CLUSTER], self._subscriptions[ENDPOINTS]
        clusters.is_active = self._is_idle = True
        self._is_resuming = self._awaits_routes = False
        for name in (self._target or {}).get(ENDPOINTS, ()):
            if name in clusters.versions and name not in endpoints.names:
                clusters.versions[name] = _RECREATE

    def retry(self) -> None:
        """Resend rejected resources with increasing backoff; call this every few seconds."""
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
        result = []
        for kind in ORDER:
            response = self._next_response(kind, self._target)
            if response is not None:
                result.append(response)
        if self._is_idle and not result and (unused := self._unused_clusters(self._target)):
            result.append(self._respond(CLUSTER, (), unused))
        self._is_idle = False
        return result

    def _unused_clusters(self, target: Resources) -> list[str]:
        """Return clusters that Envoy has but no longer needs."""
        clusters = target[CLUSTER]
        return [
            name
            for name in self._subscriptions[CLUSTER].versions
            if name not in clusters and not self._is_undecided(name)
        ]

    def _next_response(self, kind: str, target: Resources) -> Response | None:
        state, resources_by_name = self._subscriptions[kind], self._endpoints if kind == ENDPOINTS else target[kind]
        if not state.is_active:
            return None
        if kind == FILTER and state.pending:
            kept = (name for name in state.pending if _is_kept(resources_by_name.get(name), state.versions.get(name)))
            state.pending = state.pending.difference(kept) or _NONE
        names = state.pending | (state.names & resources_by_name.keys()) - state.versions.keys()
        removed = [name for name in names if name not in resources_by_name and not self._is_undecided(name)]
        if not state.pending_nonce:
            changed = self._outdated_names(kind, resources_by_name)
            # Clusters that lead to others are sent after those: Envoy uses them immediately, and would find no
            # endpoints.
            normal = {name for name in changed if not resources_by_name[name].comes_last}
            names = names | (normal if normal or (changed and self._must_delay_last(kind, target)) else changed)
            if kind == LISTENER:
                removed += [
                    name for name in state.versions if name not in resources_by_name and not self._is_undecided(name)
                ]
            elif kind == FILTER:  # Envoy then returns to the filter's default.
                unused = state.versions.keys() - resources_by_name.keys() - set(removed)
                removed += [name for name in unused if is_handover_filter(name) and not self._is_undecided(name)]
            elif kind == CLUSTER:
                removed += [
                    name
                    for name, version in state.versions.items()
                    if version == _RECREATE and name in resources_by_name
                ]
        resources = tuple(
            resources_by_name[name] for name in sorted(names) if name in resources_by_name and name not in removed
        )
        if kind == FILTER:
            resources = tuple(resource for resource in resources if not resource.comes_alone) or resources[:1]
        # Envoy does not start until it gets a response, even an empty one: a gateway may have no listeners yet.
        is_empty = (
            kind in _WILDCARD_KINDS
            and state.is_known
            and not state.was_sent
            and not state.versions
            and not resources_by_name
        )
        if not resources and not removed and not is_empty:
            return None
        if kind in _CLUSTER_USERS and self._clusters_pending(target):
            return None
        if kind == ROUTES and any(
            not target[FILTER][name].comes_last for name in self._outdated_names(FILTER, target[FILTER])
        ):
            return None  # They may require tokens that the filter does not verify yet.
        return self._respond(kind, resources, removed)

    def _must_delay_last(self, kind: str, target: Resources) -> bool:
        """Return whether something else has to be sent before the resources of a kind that come last."""
        if kind == LISTENER and (self._awaits_routes or self._outdated_names(FILTER, target[FILTER])):
            return True
        return self._endpoints_pending() if kind == CLUSTER else bool(self._outdated_names(ROUTES, target[ROUTES]))

    def _outdated_names(self, kind: str, resources: Mapping[str, Resource]) -> set[str]:
        state = self._subscriptions[kind]
        names: Iterable[str] = resources if kind in _WILDCARD_KINDS else state.names & resources.keys()
        outdated = (name for name in names if state.versions.get(name) != resources[name].version)
        return {name for name in outdated if not _is_kept(resources[name], state.versions.get(name))}

    def _clusters_pending(self, target: Resources) -> bool:
        state = self._subscriptions[CLUSTER]
        if state.pending_nonce or (state.is_active and self._outdated_names(CLUSTER, target[CLUSTER])):
            return True
        return self._endpoints_pending()

    def _endpoints_pending(self) -> bool:
        """Return whether Envoy has clusters with outdated endpoints, or may lack some after a reconnect.

        A cluster without users for a while gets no updates, and Envoy may still have it when it is used again.
        """
        return self._is_resuming or bool(self._outdated_names(ENDPOINTS, self._endpoints))

    def _lacks_endpoints(self, target: Resources) -> bool:
        """Return whether clusters from before a reconnect may lack endpoints: Envoy requests these again."""
        endpoints = self._subscriptions[ENDPOINTS]
        expected = target[ENDPOINTS].keys() & self._subscriptions[CLUSTER].versions.keys()
        is_requested = expected <= endpoints.names and expected.isdisjoint(endpoints.pending)
        return bool(expected) and not (is_requested and not endpoints.pending_nonce)

    def _respond(self, kind: str, resources: tuple[Resource, ...], removed: list[str]) -> Response:
        state = self._subscriptions[kind]
        state.stop_waiting()
        state.was_sent = True
        state.sent_names = tuple(resource.name for resource in resources)
        state.pending = state.pending.difference(state.sent_names, removed) or _NONE
        state.versions.update({resource.name: resource.version for resource in resources})
        for name in removed:
            state.versions.pop(name, None)
        if kind == CLUSTER:
            # Envoy creates a changed cluster again, which waits for endpoints that it does not always request again.
            endpoints = self._subscriptions[ENDPOINTS]
            endpoints.pending |= endpoints.names & {resource.name for resource in resources}
        self._count += 1
        state.pending_nonce = f"{self._prefix}{self._count}"
        return Response(kind, resources, tuple(removed), state.pending_nonce)


_NONE: frozenset[str] = frozenset()
"""Shared by all: an empty set takes more memory than the rest of most subscriptions."""
_MIN_RETRY_CALLS, _MAX_RETRY_CALLS = 2, 64
_MAX_EARLIER = 7
"""Maximum number of earlier responses that are kept: an Envoy may send requests and never acknowledge."""
_UNKNOWN = "unknown"
"""Placeholder for the version of a rejected resource: Envoy has an earlier one, or none."""
_RECREATE = "anew"
"""Placeholder for the version of a cluster that has to be removed and added again."""
