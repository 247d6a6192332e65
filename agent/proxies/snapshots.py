"""Keeps the snapshots of this agent's proxies up to date while they have users.

The composition itself (`mesh.snapshot.compose`) returns the queries that it depends on, and `agent.proxies.composer`
repeats it when their replies change. `agent.proxies.states` says which proxies get a new snapshot.
"""

import asyncio
import contextlib
import logging
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import msgspec

from agent.proxies.catalog_readers import CatalogReaders
from agent.proxies.composer import Composer, Follower, Results, Source, Token
from agent.proxies.node_agents import ListMembers
from agent.proxies.own_token import OwnToken
from agent.proxies.queries import Queries
from agent.proxies.saved_paths import ProxyKey, SavedPaths
from agent.proxies.shared_calls import ClassCalls, ComposedCalls
from agent.proxies.snapshot_handle import Origin, ProxySnapshotHandle, StandIn, compose_or_offload
from agent.proxies.states import FEEDS, Access, Feed, Registered, Standing, find_standing
from agent.security.leaf_certificates import LeafCertificates
from agent.services.namespace_tracker import NamespaceTracker
from eventloop.fairness import Slices
from mesh.localities import UNKNOWN_LOCALITY
from mesh.services.central_defaults import EffectiveProxy, defaults_name
from mesh.snapshot.calls.allowed_upstreams import IntentionUpstreams
from mesh.snapshot.calls.shared_parts import Calls, SharedCalls, TransparentSnapshot
from mesh.snapshot.dependencies import Dependency, Identity, Intentions
from mesh.snapshot.draft import ActivatorPorts, PodServices, Registration
from mesh.snapshot.parts import Endpoint
from mesh.snapshot.plugins import list_running
from model.errors import (
    AccessDenied,
    ACLNotFound,
    NamespaceNotFound,
)
from model.kinds import PROXY_KINDS
from model.namespaces import Stored
from model.scoped_ids import ScopedID
from model.structs.catalog import ExposePath, Locality, NodeService
from rpc.caller import Caller

log = logging.getLogger("lictor.agent.proxy")

SNAPSHOT_TTL = 180.0
"""Seconds for which a snapshot is kept fresh after its last user is gone."""
DEREGISTERED_TTL = 10.0
"""The same for a proxy that is no longer registered; enough for it to reconnect."""
UPDATE_RATE, MAX_UPDATE_INTERVAL = 600, 1.0
"""Proxies a second that get shared changes while those keep coming, and the most seconds that this delays one."""


class ProxyRegistry(Protocol):
    """The proxies that are registered with this agent."""

    on_change: list[Callable[[ScopedID], None]]

    @property
    def services(self) -> Mapping[ScopedID, NodeService]:
        """Services by ID and namespace."""

    def find_effective(self, proxy_id: ScopedID) -> EffectiveProxy | None:
        """Return the last registration of a proxy whose central defaults are known; None before the first."""

    def service_token(self, service_id: ScopedID) -> str:
        """Return the token that a service was registered with."""


class ExposedPaths(Protocol):
    """The paths that proxies expose for this agent's checks."""

    on_change: list[Callable[[ScopedID], None]]

    def paths(self, proxy_id: ScopedID) -> tuple[ExposePath, ...]:
        """Return the paths and ports of one proxy."""


class ClusterSettings(NamedTuple):
    """The settings shared by all proxies of an agent; see `mesh.snapshot.draft.Registration`."""

    datacenter: str
    node_address: str
    default_allow: bool
    domains: tuple[str, ...] = ("consul",)
    has_ipv6: bool = False
    locality: Locality | None = None
    recursors: tuple[Endpoint, ...] = ()


class ProxySnapshots:
    """Snapshots by the ID and namespace of their proxies."""

    def __init__(
        self,
        caller: Caller,
        proxies: ProxyRegistry,
        leafs: LeafCertificates,
        cluster: ClusterSettings,
        list_members: ListMembers,
        synced: asyncio.Event | None = None,
        exposed: ExposedPaths | None = None,
        remote_address: Callable[[ScopedID], str | None] = lambda _: None,
        has_namespaces: Callable[[], bool] = lambda: False,
        namespaces: NamespaceTracker | None = None,
        find_pod: Callable[[ScopedID], PodServices | None] = lambda _: None,
        data_dir: Path | None = None,
    ) -> None:
        """`synced` is set once the agent's services are in the catalog, since they also call each other.

        `remote_address` returns None for a local proxy, or else the address of the proxy's node, where there may be no
        agent to answer DNS queries.
        """
        self._remote_address = remote_address
        self._find_pod = find_pod
        self._saved_paths = SavedPaths(data_dir)
        self._namespaces = namespaces or NamespaceTracker(caller, cluster.datacenter)
        self._namespaces.on_change.append(self._namespace_changed)
        self._has_seen_namespace = False
        """Whether a proxy outside `default` has shown that there are namespaces, which the agent may learn later."""
        self._proxies = proxies
        self._readers = CatalogReaders(self._check_token, self._resume_token)
        self._queries = Queries(
            caller, leafs, self._readers, lambda: self._has_seen_namespace or has_namespaces(), list_members
        )
        self._composer = Composer(
            self._open_source, self._choose_token, cluster.datacenter, synced, self._update_interval
        )
        self._cluster = cluster
        self._handles: dict[ProxyKey, ProxySnapshotHandle] = {}
        self._user_counts: dict[ProxyKey, int] = {}
        """The number of users of each snapshot."""
        self._expiry_timers: dict[ProxyKey, asyncio.TimerHandle] = {}
        self._by_follower: dict[Follower, ProxySnapshotHandle] = {}
        proxies.on_change.append(self._registration_changed)
        self._activator_ports: dict[ScopedID, ActivatorPorts] = {}
        self._exposed = exposed
        if exposed is not None:
            exposed.on_change.append(self._registration_changed)

    def is_registered(self, proxy_id: ScopedID) -> bool:
        """Return whether a proxy of that ID is registered."""
        service = self._proxies.services.get(proxy_id)
        return service is not None and service.kind in PROXY_KINDS

    def reads_http(self, proxy_id: ScopedID) -> bool | None:
        """Return whether the data plane that uses a proxy's snapshot parses HTTP; None if it has no recent user."""
        if self._user_counts.get((proxy_id, True)):
            return True
        return False if (proxy_id, False) in self._handles else None

    @contextlib.contextmanager
    def track(self, proxy_id: ScopedID, reads_http: bool = True) -> Iterator[ProxySnapshotHandle]:
        """Keep a proxy's snapshot fresh for the duration of a `with` block, and for a while afterwards.

        With `reads_http` false, the snapshot is for a data plane that forwards only TCP.
        """
        proxy = proxy_id, reads_http
        if proxy not in self._handles:
            self._add(proxy, ProxySnapshotHandle())
        self._user_counts[proxy] = self._user_counts.get(proxy, 0) + 1
        expiring = self._expiry_timers.pop(proxy, None)
        if expiring is not None:
            expiring.cancel()
        try:
            yield self._handles[proxy]
        finally:
            self._user_counts[proxy] -= 1
            if not self._user_counts[proxy]:
                self._expire_later(proxy)

    @contextlib.contextmanager
    def track_stand_in(
        self, stand_in: StandIn, on_change: Callable[[], None], reads_http: bool = True
    ) -> Iterator[ProxySnapshotHandle]:
        """Keep a snapshot fresh that has no other user, for exactly the duration of a `with` block."""
        instance, handle = stand_in.instance, ProxySnapshotHandle(stand_in)
        purpose = "gRPC" if stand_in.like is None else "reference"
        proxy = ScopedID(f"{instance.id} ({purpose} {uuid.uuid4().hex[:12]})", instance.namespace), reads_http
        handle.on_change.append(on_change)
        self._add(proxy, handle)
        try:
            yield handle
        finally:
            self._remove(proxy)

    def _add(self, proxy: ProxyKey, handle: ProxySnapshotHandle) -> None:
        self._handles[proxy] = handle
        handle.peer_paths = self._saved_paths.take(proxy, asyncio.get_running_loop().time())
        handle.follower = Follower(proxy[0], partial(self._compose, proxy))
        if handle.stand_in is None and not self.is_registered(proxy[0]):
            handle.registered = Registered.NO
        handle.waiting_since = asyncio.get_running_loop().time()
        self._by_follower[handle.follower] = handle
        self._namespaces.set_user(proxy[0].namespace, proxy, True)
        self._compose_soon(proxy)

    def use_own_token(self, handle: ProxySnapshotHandle, token: OwnToken) -> None:
        """Let a built-in proxy see what its own token may read."""
        if handle.own_token != token:
            handle.own_token = token
            self._composer.compose_soon(handle.follower)

    def list_refusals(self, proxy_id: ScopedID) -> list[str]:
        """Return the intentions that a proxy keeps although the servers now refuse its token, with their reasons."""
        handles = filter(None, map(self._handles.get, ((proxy_id, True), (proxy_id, False))))
        return [
            f"{dependency} may be outdated: {source.error}"
            for handle in handles
            if handle.follower.token == self._proxies.service_token(proxy_id)
            for dependency, source in list_refused_rules(handle.follower)
            if source.version
        ]

    def find_deregistered(self, proxy_id: ScopedID) -> NodeService | None:
        """Return the last registration of a TCP proxy that has kept running without it."""
        handle = self._handles.get((proxy_id, False))
        if handle is None or handle.registered is not Registered.EARLIER or handle.origin is None:
            return None
        return handle.origin.registration.service

    def is_busy(self, handle: ProxySnapshotHandle) -> bool:
        """Return whether some reply has not reached a snapshot yet."""
        return handle.waiting_since is not None or self._composer.is_busy(handle.follower)

    def list_queries(self, handles: Iterable[ProxySnapshotHandle]) -> Iterator[Source]:
        """Yield the blocking queries in this datacenter that some snapshots depend on; a shared one may repeat."""
        visited: set[Follower] = set()
        for handle in handles:
            yield from self._composer.list_queries(handle.follower, visited)

    def _expire_later(self, proxy: ProxyKey) -> None:
        if (expiring := self._expiry_timers.get(proxy)) is not None:
            expiring.cancel()
        seconds = SNAPSHOT_TTL if self.is_registered(proxy[0]) else DEREGISTERED_TTL
        self._expiry_timers[proxy] = asyncio.get_running_loop().call_later(seconds, self._forget, proxy)

    def _forget(self, proxy: ProxyKey) -> None:
        del self._expiry_timers[proxy], self._user_counts[proxy]
        self._remove(proxy)

    def _remove(self, proxy: ProxyKey) -> None:
        if (handle := self._handles.pop(proxy, None)) is None:
            return  # All are closed.
        del self._by_follower[handle.follower]
        self._namespaces.set_user(proxy[0].namespace, proxy, False)
        self._release(handle)
        self._composer.remove(handle.follower)

    def freeze(self) -> None:
        """Stop following the cluster: the last snapshots stay available."""
        self._composer.stop()
        self._queries.modules.stop()

    def close(self) -> None:
        """Stop everything. Handles keep their last snapshot."""
        self.freeze()
        for expiring in self._expiry_timers.values():
            expiring.cancel()
        histories = {proxy: handle.peer_paths for proxy, handle in self._handles.items() if handle.stand_in is None}
        if histories:
            self._saved_paths.save(histories, asyncio.get_running_loop().time())
        self._handles.clear()

    def refresh(self) -> None:
        """Repeat all queries after a change of tokens or permissions."""
        for followed in self._composer.followed.values():
            followed.source.refresh_now()
        for proxy in self._handles:
            self._compose_soon(proxy)

    def update_recursors(self, recursors: tuple[Endpoint, ...]) -> None:
        """Use other DNS servers for names outside the mesh."""
        if recursors != self._cluster.recursors:
            self._cluster = self._cluster._replace(recursors=recursors)
            for proxy_id, reads_http in self._handles:
                if self._remote_address(proxy_id) is not None:
                    self._compose_soon((proxy_id, reads_http))

    def set_activator_ports(self, proxy_id: ScopedID, ports: ActivatorPorts) -> None:
        """Make a sidecar call its service through the activator, or without ports directly."""
        previous = self._activator_ports.pop(proxy_id, ())
        if ports:
            self._activator_ports[proxy_id] = ports
        if ports != previous:
            self._registration_changed(proxy_id)

    def withdraw_namespace(self, namespace: Stored) -> None:
        """Stop the proxies of a deleted namespace, and drop the replies that they were composed of."""
        for proxy, handle in list(self._handles.items()):
            if self._namespace_of(proxy[0]) == namespace:
                self._withdraw(handle)

    def _namespace_of(self, proxy_id: ScopedID) -> Stored:
        """Return a proxy's namespace; a Pod may have left the one that it started in."""
        pod = self._find_pod(proxy_id)
        return pod.main.namespace if pod is not None else proxy_id.namespace

    def _withdraw(self, handle: ProxySnapshotHandle) -> None:
        self._release(handle)
        handle.withdraw()

    def _namespace_changed(self, namespace: Stored) -> None:
        for proxy in self._handles:
            if proxy[0].namespace == namespace:
                self._compose_soon(proxy)

    def _registration_changed(self, proxy_id: ScopedID) -> None:
        for proxy in ((proxy_id, True), (proxy_id, False)):
            if (handle := self._handles.get(proxy)) is None:
                continue
            if not self.is_registered(proxy_id):
                can_drain = handle.origin is not None and handle.origin.registration.pod is None
                handle.registered = Registered.EARLIER if can_drain else Registered.NO  # A Pod loses its rights, too.
                if proxy in self._expiry_timers:
                    self._expire_later(proxy)
            elif handle.registered in (Registered.EARLIER, Registered.NO):  # The ID may now be another service's.
                handle.registered = Registered.WITHOUT_DEFAULTS
                handle.origin = handle.own_token = None
                handle.update(None)
            self._compose_soon(proxy)

    def _compose_soon(self, proxy: ProxyKey) -> None:
        self._composer.compose_soon(self._handles[proxy].follower)

    async def _compose(self, proxy: ProxyKey) -> None:
        if (handle := self._handles.get(proxy)) is None:
            return
        registration, token = self._find_registration(proxy, handle)
        if handle.registered is not Registered.NO:
            self._set_token(handle, token)
        access = Access.REFUSED if _has_lost_token(handle.follower) else self._find_doubt(handle)
        is_missing = self._namespaces.is_missing(self._namespace_of(proxy[0]))
        standing = find_standing(handle.registered, access, is_missing)
        if FEEDS[standing] is Feed.REMOVAL:
            self._withdraw(handle)
        elif FEEDS[standing] is not Feed.NOTHING and registration is not None:
            handle.set_query_access(access)
            await self._publish(proxy, handle, registration, token)
        elif handle.registered is Registered.NO:
            self._release(handle)
            handle.update(None)
        elif standing is Standing.REFUSED:  # Its own queries go on, since the token may get its rights back.
            handle.set_query_access(access)
            self._follow_calls(handle, frozenset())
            own = {item for item in handle.follower.sources if not isinstance(item, SharedCalls)}
            self._composer.release(handle.follower, own)
        elif proxy[0].namespace:
            await self._test_token(proxy, handle)

    def _find_registration(self, proxy: ProxyKey, handle: ProxySnapshotHandle) -> tuple[Registration | None, str]:
        """Return what a snapshot is to be composed of, if anything, and the token; also updates `handle.registered`."""
        proxy_id = proxy[0]
        if (stand_in := handle.stand_in) is not None:  # Its composition adds the defaults.
            surroundings = stand_in.like or proxy_id, proxy[1]
            registration = self._describe(surroundings, stand_in.instance, stand_in.pod, stand_in.remote_address)
            return registration, stand_in.token
        if not self.is_registered(proxy_id):
            if handle.registered is Registered.EARLIER and handle.origin is not None:
                return handle.origin.registration, handle.origin.token
            handle.registered = Registered.NO
            return None, ""
        effective, token = self._proxies.find_effective(proxy_id), self._proxies.service_token(proxy_id)
        if effective is None:
            handle.registered = Registered.WITHOUT_DEFAULTS
            return None, token
        handle.registered = Registered.YES
        return self._describe(proxy, effective.service, self._find_pod(proxy_id), self._remote_address(proxy_id)), token

    def _find_doubt(self, handle: ProxySnapshotHandle) -> Access:
        return Access.IN_DOUBT if handle.reader in self._readers.doubted else Access.GRANTED

    async def _test_token(self, proxy: ProxyKey, handle: ProxySnapshotHandle) -> None:
        """Ask for the certificate of a proxy without defaults: with a refused token, those may never come."""
        service = self._proxies.services[proxy[0]]
        identity = Identity(defaults_name(service), namespace=service.namespace)
        await self._composer.follow(handle.follower, (identity,))
        if not self._withdraw_if_outlived(proxy, handle) and _is_identity_refused(handle, (identity,)):
            handle.set_query_access(Access.REFUSED)

    def _describe(
        self, proxy: ProxyKey, service: NodeService, pod: PodServices | None, remote_address: str | None
    ) -> Registration:
        (proxy_id, reads_http), cluster = proxy, self._cluster
        self._has_seen_namespace |= any(item.namespace for item in (service, *(pod.further if pod else ())))
        return Registration(
            service,
            cluster.node_address if remote_address is None else remote_address,
            cluster.datacenter,
            cluster.default_allow,
            exposed=self._exposed.paths(proxy_id) if self._exposed is not None and reads_http else (),
            domains=cluster.domains,
            reads_http=reads_http,
            has_ipv6=cluster.has_ipv6 or ":" in (service.address or remote_address or ""),
            locality=service.locality or cluster.locality or UNKNOWN_LOCALITY,
            recursors=cluster.recursors if reads_http and remote_address is not None else None,
            pod=pod,
            activator_ports=self._activator_ports.get(proxy_id, ()),
        )

    async def _publish(
        self, proxy: ProxyKey, handle: ProxySnapshotHandle, registration: Registration, token: str
    ) -> None:
        """Give a proxy a whole snapshot, or leave it its last one."""
        proxy_id, service, version, follower = proxy[0], registration.service, handle.version, handle.follower
        follower.changed.clear()
        loop = asyncio.get_running_loop()
        paths = handle.peer_paths.list_keepable(loop.time())
        registration = registration._replace(peer_paths=paths, plugins=list_running(handle.snapshot))
        answers = self._read(handle, follower.sources)
        while True:
            composition = await compose_or_offload(handle, registration, answers)
            handle.own_part = composition.own
            if self._handles.get(proxy) is not handle:
                return  # It has no users any more.
            self._follow_calls(handle, {item for item in composition.dependencies if isinstance(item, SharedCalls)})
            missing = composition.dependencies - answers.keys()
            await self._composer.follow(follower, missing)
            if self._handles.get(proxy) is not handle or handle.version != version:  # Withdrawn or registered anew.
                self._release(handle)
                self._composer.compose_soon(follower)
                return
            # Even a whole snapshot may gain from replies that others have got, and that would cause no notification.
            if not (new_answers := self._read(handle, missing)):
                break
            answers |= new_answers
        if self._withdraw_if_outlived(proxy, handle):
            return
        if composition.snapshot is None:  # The last snapshot stays valid until the next is complete.
            follower.missing = len(missing)
            handle.waiting_since = handle.waiting_since or loop.time()
            self._release_overtaken_calls(handle)
            if service.namespace and _is_identity_refused(handle, composition.dependencies):
                handle.set_query_access(Access.REFUSED)
            await self._publish_new_rules(handle, answers)
            return
        self._composer.release(follower, composition.dependencies)
        for problem in composition.snapshot.problems:
            if handle.snapshot is None or problem not in handle.snapshot.problems:
                log.warning("proxy %s: %s", proxy_id, problem)
        handle.origin, handle.waiting_since = Origin(registration, token, answers), None
        handle.peer_paths.record(composition.peer_paths, loop.time())
        if (deadline := handle.peer_paths.next_deadline) is not None:
            self._composer.compose_later(follower, deadline - loop.time())
        handle.update(composition.snapshot)

    async def _publish_new_rules(self, handle: ProxySnapshotHandle, answers: Results) -> None:
        """Let new intentions and policies overtake a change that is waiting, such as a route to a distant service."""
        origin, version = handle.origin, handle.version
        if origin is None or handle.snapshot is None:
            return
        rules = {key: value for key, value in answers.items() if type(key) is Intentions and key in origin.results}
        if all(value is origin.results[key] for key, value in rules.items()):
            return
        results = origin.results | rules
        composition = await compose_or_offload(handle, origin.registration, results)
        if composition.snapshot is not None and handle.version == version:
            handle.origin = origin._replace(results=results)
            handle.update(composition.snapshot)

    def _read(self, handle: ProxySnapshotHandle, dependencies: Iterable[Dependency[Any]]) -> Results:
        """Return a proxy's results. While its token is in doubt, only its own queries bring news, such as denials."""
        results = self._composer.read(handle.follower, dependencies)
        if self._find_doubt(handle) is Access.GRANTED:
            return results
        own = {key: value for key, value in results.items() if handle.follower.sources[key].token is not None}
        earlier = handle.origin.results if handle.origin is not None else {}
        return {key: value for key, value in earlier.items() if key in results} | own

    def _withdraw_if_outlived(self, proxy: ProxyKey, handle: ProxySnapshotHandle) -> bool:
        """Stop a proxy that would start in the successor of a deleted namespace with a token that is gone."""
        if handle.snapshot is not None or proxy[0].namespace not in self._namespaces.deleted:
            return False
        has_outlived = any(isinstance(item.source.error, ACLNotFound) for item in handle.follower.sources.values())
        if has_outlived and not handle.has_lost_namespace:
            handle.withdraw()
        return has_outlived

    def _set_token(self, handle: ProxySnapshotHandle, token: str) -> None:
        if handle.follower.token != token:
            self._release(handle)
            handle.follower.token = token
        elif handle.own_token is not None:
            follower = handle.follower
            kept = {key for key, item in follower.sources.items() if item.token == self._choose_token(key, follower)}
            self._composer.release(follower, kept)

    def _release(self, handle: ProxySnapshotHandle) -> None:
        self._follow_calls(handle, frozenset())
        self._composer.release(handle.follower)

    def _follow_calls(self, handle: ProxySnapshotHandle, calls: Set[SharedCalls]) -> None:
        """Note the shared parts that a proxy may get from now on; its token may then make their queries."""
        reader = handle.follower.token if any(item.allowed.reads_catalog for item in calls) else None
        if reader != handle.reader:
            if reader is not None:
                self._readers.add(reader)
            if handle.reader is not None:
                self._readers.remove(handle.reader)
        handle.calls, handle.reader = calls, reader

    def _release_overtaken_calls(self, handle: ProxySnapshotHandle) -> None:
        """Let go of the shared parts that a proxy has waited for, and no longer wants."""
        sources = handle.follower.sources
        calls = (item for item in sources if isinstance(item, SharedCalls) and item not in handle.calls)
        if overtaken := {item for item in calls if not sources[item].source.version}:
            self._composer.release(handle.follower, sources.keys() - overtaken)

    def _check_token(self, token: str) -> None:
        """Ask the servers again whether a token reads the whole catalog."""
        for handle in self._handles.values():
            for dependency, followed in handle.follower.sources.items() if handle.reader == token else ():
                if type(dependency) is IntentionUpstreams:
                    followed.source.refresh_now()

    def _resume_token(self, token: str) -> None:
        for handle in self._handles.values():
            if handle.reader == token:
                self._composer.compose_soon(handle.follower)

    def _choose_token(self, dependency: Dependency[Any], follower: Follower) -> Token:
        if isinstance(dependency, SharedCalls):
            return None if dependency.allowed.reads_catalog else follower.token
        handle = self._by_follower.get(follower)
        own = handle.own_token if handle is not None else None
        return own.secret if own is not None and own.sees_more(dependency, self._cluster.datacenter) else follower.token

    def _open_source(self, dependency: Dependency[Any], token: Token) -> Source:
        if isinstance(dependency, SharedCalls):
            source_class = ComposedCalls if dependency.allowed.caller_class is None else ClassCalls
            return source_class(self._composer, dependency, token, partial(self._pass_on, dependency, token))
        return self._queries.start(dependency, token)

    def _update_interval(self) -> float:
        return min(MAX_UPDATE_INTERVAL, len(self._handles) / UPDATE_RATE)

    async def _pass_on(self, wanted: SharedCalls, token: Token, previous: Calls, calls: Calls) -> None:
        """Give new shared parts to the proxies that have the previous ones, and may still get them."""
        followed, slices = self._composer.followed.get((wanted, token)), Slices()
        for follower in list(followed.followers) if followed is not None else ():
            handle = self._by_follower.get(follower)
            if follower.is_shared:
                self._composer.compose_soon(follower)
            elif handle is not None and isinstance(snapshot := handle.snapshot, TransparentSnapshot):
                is_settled = not follower.changed and handle.reader not in self._readers.doubted
                if snapshot.calls is previous and wanted in handle.calls and is_settled:
                    if handle.origin is not None:
                        handle.origin.results[wanted] = calls
                    handle.update(msgspec.structs.replace(snapshot, calls=calls))
                elif not calls.summary.questions:
                    self._composer.compose_soon(follower)
            if slices.is_over:
                await slices.pause()


def list_refused_rules(follower: Follower) -> Iterator[tuple[Dependency[Any], Source]]:
    """Yield the queries for intentions and policies that the servers refuse."""
    for dependency, followed in follower.sources.items():
        if type(dependency) is Intentions and isinstance(followed.source.error, AccessDenied):
            yield dependency, followed.source


def _has_lost_token(follower: Follower) -> bool:
    """Return whether the servers have stopped telling a transparent proxy what it may call."""
    sources = (item.source for key, item in follower.sources.items() if type(key) is IntentionUpstreams)
    return any(source.version and isinstance(source.error, AccessDenied) for source in sources)


def _is_identity_refused(handle: ProxySnapshotHandle, dependencies: Iterable[Dependency[Any]]) -> bool:
    followed = (handle.follower.sources.get(item) for item in dependencies if isinstance(item, Identity))
    return any(item and isinstance(item.source.error, AccessDenied | NamespaceNotFound) for item in followed)
