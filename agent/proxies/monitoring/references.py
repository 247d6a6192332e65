"""Today's rules for a proxy that is not being updated.

They are composed like the proxy's own snapshot, but with a token that works and without a certificate. Nothing of them
is sent anywhere.
"""

import contextlib
from collections.abc import Collection, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from agent.proxies.monitoring.subjects import DataPlane, PlaneKind, Subject
from agent.proxies.snapshot_handle import ProxySnapshotHandle, StandIn
from agent.proxies.snapshots import ProxySnapshots, list_refused_rules
from agent.proxies.states import UNREADABLE_TIMEOUT
from agent.proxies.translator import Translator
from mesh.envoy.resource import LISTENER
from mesh.envoy.retention.excess import ListenerRules, describe_opaque, describe_rules
from mesh.services.central_defaults import defaults_name, with_defaults
from mesh.snapshot.compose import Composition, compose
from mesh.snapshot.dependencies import Defaults, Dependency, Identity
from mesh.snapshot.draft import Registration, Results, Unavailable
from mesh.snapshot.parts import Leaf, Snapshot
from model.errors import PermissionDenied
from model.kinds import CONNECT_PROXY
from model.scoped_ids import service_key
from model.structs.catalog import NodeService

RETRY_INTERVAL = 30.0
"""Seconds after which the tokens are tried again, once all were refused."""
_NO_LEAF = Leaf("", "", 0.0)


class Reference:
    """Keeps today's rules for one proxy fresh until `close`."""

    def __init__(
        self,
        snapshots: ProxySnapshots,
        subject: Subject,
        plane: DataPlane,
        label: str,
        ports: Collection[int],
        last_results: Results,
    ) -> None:
        """`ports` are those of a gRPC program's servers. `last_results` stand in for what no token may read."""
        self._snapshots, self.subject, self._plane, self._label = snapshots, subject, plane, label
        self._compose = partial(_compose_proxy, subject.takes_defaults, last_results)
        if plane.kind is PlaneKind.GRPC:
            from mesh.proxyless.compose import compose_servers

            self._compose = partial(compose_servers, tuple(ports))
        self._stack = contextlib.ExitStack()
        self._handle: ProxySnapshotHandle | None = None
        self._token: str | None = None
        self._refused: dict[str, float] = {}
        """The tokens that may not read the rules, and when that was found."""
        self._translator: Translator | None = None
        self._described: tuple[Snapshot, ListenerRules] | None = None
        self._translating: Snapshot | None = None
        """The snapshot that a thread is translating. A newer one waits, or a busy mesh would never get a result."""
        self.problem = ""
        """Why no token of this agent can read the rules."""
        self.unreadable_since: float | None = None
        """Since when the agent's own token lacks the right. One that is lost, as by a restore, is an outage instead."""

    def read(self, tokens: Sequence[str], agent_token: str, now: float) -> ListenerRules | None:
        """Return the rules, with the first of some tokens that may read them; None while they are unknown."""
        if self._handle is not None and self._token is not None:
            for _, source in list_refused_rules(self._handle.follower):
                self._refused[self._token], self.problem = now, str(source.error)
                if self._token == agent_token:
                    lacks_right = isinstance(source.error, PermissionDenied)
                    self.unreadable_since = (self.unreadable_since or now) if lacks_right else None
        self._refused = {token: time for token, time in self._refused.items() if now < time + RETRY_INTERVAL}
        if self._token not in tokens or self._token in self._refused:
            self._follow(next((token for token in tokens if token not in self._refused), None))
        snapshot = self._handle.snapshot if self._handle is not None else None
        if snapshot is None:
            is_overdue = self.unreadable_since is not None and now >= self.unreadable_since + UNREADABLE_TIMEOUT
            return {} if is_overdue else None
        self.problem, self.unreadable_since = "", None
        self._update_description(snapshot)
        return self._described[1] if self._described is not None else None

    def _update_description(self, newest: Snapshot) -> None:
        """Keep the last rules until the next are translated: a gap would begin the grace period anew."""
        snapshot = self._translating or newest
        if self._described is not None and self._described[0] is snapshot:
            return
        if (rules := self._describe(snapshot)) is None:
            self._translating = snapshot
        else:
            self._described, self._translating = (snapshot, rules), None

    def _follow(self, token: str | None) -> None:
        self.close()
        self._token = token
        if token is not None:
            subject = self.subject
            address = subject.node_address if subject.node else None
            stand_in = StandIn(
                subject.service, token, self._compose, subject.pod, service_key(subject.service), address
            )
            reads_http = self._plane.kind is not PlaneKind.BUILT_IN
            self._handle = self._stack.enter_context(self._snapshots.track_stand_in(stand_in, _ignore, reads_http))

    def _describe(self, snapshot: Snapshot) -> ListenerRules | None:
        """Return the rules in the form that the data plane has; None while a thread is translating them."""
        plane = self._plane
        if plane.kind is not PlaneKind.ENVOY:
            return describe_rules(snapshot)
        if self._translator is None:
            settings = plane.envoy_version, plane.is_shared, plane.admin, plane.counts_traffic
            self._translator = Translator(_ignore, *settings)
        translation = self._translator.translate(self._label, snapshot, (), plane.network)
        if translation is None:
            return None
        resources = translation.own.renamed if translation.own is not None else translation.resources
        listeners = (item for item in resources[LISTENER].values() if item.layout is not None or item.decides_access)
        return {item.name: item.layout or describe_opaque(item.version) for item in listeners}

    def close(self) -> None:
        """Stop following."""
        self._stack.close()
        self._handle = self._token = self._described = self._translating = None


def _ignore() -> None:
    """The monitor asks again soon."""


def _compose_proxy(
    merges_defaults: bool, last_results: Results, registration: Registration, results: Results
) -> Composition:
    """Compose a proxy's snapshot. While that is incomplete, the side for a sidecar's callers is enough."""
    known: dict[Dependency[Any], Any] = {
        key: last_results.get(key, value) if isinstance(value, Unavailable) else value for key, value in results.items()
    }
    defaults = frozenset[Dependency[Any]]()
    if merges_defaults:
        services = registration.service, *(registration.pod.further if registration.pod else ())
        keys = [Defaults(defaults_name(item), registration.datacenter, namespace=item.namespace) for item in services]
        if not (defaults := frozenset(keys)) <= known.keys():
            return Composition(None, defaults)
        main, *further = (_merge_defaults(service, known[key]) for service, key in zip(services, keys, strict=True))
        pod = registration.pod and registration.pod._replace(main=main, further=tuple(further))
        registration = registration._replace(service=main, pod=pod)
    whole = _compose_without_leaves(registration, known)
    if whole.snapshot is not None or registration.service.kind != CONNECT_PROXY:
        return Composition(whole.snapshot, whole.dependencies | defaults)
    inbound = _compose_without_leaves(_without_upstreams(registration), known)
    snapshot = inbound.own.snapshot if inbound.own is not None else inbound.snapshot
    return Composition(snapshot, whole.dependencies | inbound.dependencies | defaults)


def _merge_defaults(service: NodeService, defaults: Any) -> NodeService:
    """Add today's defaults to a registration, which may have earlier ones already."""
    if isinstance(defaults, Unavailable):
        return service
    own = [item for item in service.proxy.envoy_extensions or () if item not in (defaults.envoy_extensions or ())]
    return with_defaults(replace(service, proxy=replace(service.proxy, envoy_extensions=own or None)), defaults)


def _without_upstreams(registration: Registration) -> Registration:
    def strip(service: NodeService) -> NodeService:
        return replace(service, proxy=replace(service.proxy, upstreams=None))

    main, pod = strip(registration.service), registration.pod
    pod = pod and pod._replace(main=main, further=tuple(map(strip, pod.further)))
    return registration._replace(service=main, pod=pod)


def _compose_without_leaves(registration: Registration, results: dict[Dependency[Any], Any]) -> Composition:
    """No certificate is signed for a reference, which then also works while the CA does not."""
    while True:
        composition = compose(registration, results)
        identities = {item for item in composition.dependencies if isinstance(item, Identity)}
        if identities <= results.keys():
            return composition._replace(dependencies=composition.dependencies - identities)
        results.update(dict.fromkeys(identities, _NO_LEAF))
