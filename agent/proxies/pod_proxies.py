"""The proxies of all Pods of a node, in one Envoy. A relay next to it declares them (`mesh.pod_proxies`).

Each proxy gets only what its own Pod's token allows: the shared Envoy has no permissions beyond those of the node's
Pods.
"""

import asyncio
import contextlib
import functools
import logging
from collections.abc import Callable, Collection, Mapping

from agent.proxies.catalog_proxies import CatalogProxies
from agent.proxies.monitoring.subjects import identify_client
from agent.proxies.snapshot_handle import ProxySnapshotHandle
from agent.proxies.snapshot_sources import ServedProxy, SnapshotSource
from agent.proxies.snapshots import ProxySnapshots
from agent.proxies.xds_server import TokenResolver, XdsServer
from agent.proxies.xds_stream import DeltaXdsStream
from eventloop.memory import weakly
from eventloop.tasks import Tasks
from mesh import pod_proxies
from mesh.pod_proxies import Network, PodProxy
from mesh.snapshot.parts import Snapshot
from model.acl.authorizer import Authorizer
from model.errors import AccessDenied, ACLNotFound, RpcError
from model.scoped_ids import ScopedID
from model.structs.catalog import ServiceRef
from rpc.grpc.server import Call
from rpc.grpc.status import CallError, Code

log = logging.getLogger("lictor.agent.envoy")

START_TIMEOUT = 10.0
"""Seconds for which a starting Envoy waits for the snapshot of one Pod before the others go on without it."""

DEBOUNCE = 0.05
"""Seconds for which changes are batched: most affect several Pods, which are composed one by one.

Each batch compares all resources of the node.
"""


class _Pod:
    """One proxy, for as long as it is declared."""

    def __init__(self, declared: PodProxy) -> None:
        self.declared = declared
        self.is_checked = False
        """Whether its token has been resolved, or rejected."""
        self.authorizer: Authorizer | None = None
        """The permissions of its token; None: it has none."""
        self._client = identify_client(declared.token, declared.node, declared.label, declared.pod)
        self._declared_at = asyncio.get_running_loop().time()
        self._handle: ProxySnapshotHandle | None = None
        self._last_snapshot: Snapshot | None = None
        self._is_expected: Callable[[], bool] = lambda: False
        self._is_granted: Callable[[ServiceRef], bool] = lambda _: False
        self._key: ScopedID | None = None
        self._stack = contextlib.ExitStack()

    def track(self, snapshots: ProxySnapshots, catalogued: CatalogProxies, on_change: Callable[[], None]) -> None:
        """Keep its snapshot fresh, with its current permissions. Needs a valid token, as clients can make up names."""
        assert self.authorizer is not None
        if self._key is not None:
            catalogued.authorize(self._key, self.authorizer)
            return
        proxy = self.declared
        if not self.authorizer.allowed_some_anywhere("service", "write"):
            return
        tracking = catalogued.track(
            proxy.node, ScopedID(proxy.proxy_id, proxy.namespace), proxy.token, self.authorizer, proxy.pod
        )
        self._key = key = self._stack.enter_context(tracking)
        self._is_granted = functools.partial(catalogued.is_granted, key)
        self._handle = self._stack.enter_context(snapshots.track(key))
        self._handle.on_change.append(on_change)
        self._stack.callback(self._handle.on_change.remove, on_change)
        self._is_expected = lambda: key in catalogued.services or not catalogued.has_synced(key)

    def close(self) -> None:
        """Release its snapshot."""
        self._stack.close()

    @property
    def _latest_snapshot(self) -> Snapshot | None:
        """The last known snapshot: a terminating Pod keeps it after its removal from the catalog."""
        if self._handle is not None:
            self._last_snapshot = self._handle.snapshot or self._last_snapshot
        return self._last_snapshot

    @property
    def snapshot(self) -> Snapshot | None:
        """The snapshot for Envoy; None: it is unknown, or its token does not allow it."""
        latest = self._latest_snapshot
        if latest is None or self.authorizer is None:
            return None
        may_write = self.authorizer.within(latest.namespace).allowed("service", "write", latest.service)
        return latest if may_write or self._is_granted(latest.service_ref) else None

    @property
    def is_settled(self) -> bool:
        """Whether there is nothing left to wait for."""
        return self.snapshot is not None or (
            self.is_checked and (self._latest_snapshot is not None or not self._is_expected())
        )

    @property
    def is_refused(self) -> bool:
        """Whether its token is gone, or may not write its service."""
        is_decided = self.authorizer is None or self._handle is None or self._latest_snapshot is not None
        return self.is_checked and is_decided and self.snapshot is None

    @property
    def is_overdue(self) -> bool:
        """Whether the other Pods no longer wait for it."""
        return asyncio.get_running_loop().time() - self._declared_at > START_TIMEOUT

    @property
    def undecided(self) -> bool:
        """Whether the resources that Envoy has for it stay as they are.

        A server that has just started lacks the newest tokens and Pods until it has a leader, and without a leader
        there are no certificates. A restore may take its token away until it logs in again.
        """
        return self.snapshot is None

    def describe(self) -> ServedProxy:
        """Return what the monitor needs."""
        refusal = ""
        if self.is_refused:
            refusal = ACLNotFound.TEXT if self.authorizer is None else "it may not write the Pod's service"
        return ServedProxy(self._client, self._key, self._handle, self.authorizer, refusal, self.declared.network)


class PodSnapshotSource:
    """Implements `agent.proxies.snapshot_sources.SnapshotSource`."""

    registered_ids: Collection[ScopedID] = ()

    def __init__(self, snapshots: ProxySnapshots, catalogued: CatalogProxies, on_change: Callable[[], None]) -> None:
        self._proxy_snapshots = snapshots
        self._catalogued = catalogued
        self._on_change = on_change
        self._pods: dict[PodProxy, _Pod] = {}
        self._complete = False
        self.version = 1

    def declare(self, proxies: Collection[PodProxy]) -> None:
        """Replace the set of proxies. `recheck_tokens` must be called afterwards."""
        for removed in self._pods.keys() - set(proxies):
            self._pods.pop(removed).close()
        for declared in proxies:
            if declared not in self._pods:
                self._pods[declared] = _Pod(declared)
        self._bump_version()

    def _bump_version(self) -> None:
        self.version += 1
        self._on_change()

    async def recheck_tokens(self, tokens: TokenResolver) -> None:
        """Resolve each token again. One that cannot be resolved now keeps its permissions."""
        changed = not self._complete
        for pod in [*self._pods.values()]:
            changed |= await self._recheck_token(pod, tokens)
        if changed:
            self._bump_version()

    async def _recheck_token(self, pod: _Pod, tokens: TokenResolver) -> bool:
        """Resolve a Pod's token; returns whether Envoy's resources change."""
        authorizer: Authorizer | None = None
        try:
            authorizer = await tokens.authorizer(pod.declared.token)
        except RpcError as error:
            if not isinstance(error, AccessDenied):
                return False
            if pod.authorizer is not None or not pod.is_checked:
                log.warning("refused a proxy: proxy=%s error=%s", pod.declared.label, error.text)
        if pod.is_checked and authorizer is pod.authorizer:
            return False
        before = pod.snapshot, pod.is_refused
        pod.authorizer, pod.is_checked = authorizer, True
        is_declared = self._pods.get(pod.declared) is pod  # Others may have been declared meanwhile.
        if is_declared and authorizer is not None:
            pod.track(self._proxy_snapshots, self._catalogued, self._bump_version)
        return (pod.snapshot, pod.is_refused) != before

    def _select_pods(self) -> dict[str, _Pod]:
        """Return the Pods that Envoy represents, by the labels of their proxies.

        A Pod may claim another Pod's ID, so a proxy belongs to the first Pod whose token allows its service.
        """
        selected: dict[str, _Pod] = {}
        for declared, pod in sorted(self._pods.items(), key=lambda item: (item[0].label, item[0].network)):
            if declared.label not in selected and pod.snapshot is not None:
                selected[declared.label] = pod
        return selected

    def _collect_snapshots(self) -> dict[str, Snapshot]:
        return {label: pod.snapshot for label, pod in self._select_pods().items() if pod.snapshot is not None}

    @property
    def networks(self) -> Mapping[str, Network]:
        """See `SnapshotSource`."""
        return {label: pod.declared.network for label, pod in self._select_pods().items()}

    @property
    def undecided(self) -> Collection[str]:
        """See `SnapshotSource`."""
        return {pod.declared.label for pod in self._pods.values() if pod.undecided} - self._select_pods().keys()

    @property
    def refused(self) -> list[str]:
        """The labels of the Pods whose tokens are gone, or may not write their services."""
        return [pod.declared.label for pod in self._pods.values() if pod.is_refused]

    def snapshots(self, authorizer: Authorizer) -> Mapping[str, Snapshot] | None:
        """See `SnapshotSource`. Each proxy is checked with its own token."""
        available = self._collect_snapshots()
        waiting = [] if self._complete else [pod for pod in self._pods.values() if not pod.is_settled]
        # An Envoy's predecessor exits once it has started, so it must not start until at least one Pod has a snapshot.
        if waiting and not (available and all(pod.is_overdue for pod in waiting)):
            return None
        self._complete = True
        return available

    def list_proxies(self, client: str, authorizer: Authorizer) -> Mapping[str, ServedProxy]:
        """See `SnapshotSource`. Of the Pods that claim one ID, those with a token for it come first."""
        pods = {pod.declared.label: pod for pod in self._pods.values() if pod.is_checked} | self._select_pods()
        return {label: pod.describe() for label, pod in pods.items()}

    def close(self) -> None:
        """See `SnapshotSource`."""
        for pod in self._pods.values():
            pod.close()
        self._pods.clear()


class PodProxiesStream(DeltaXdsStream):
    """The stream of a node's Envoy: a call of `mesh.pod_proxies.METHOD`."""

    __slots__ = ("_debounce_timer", "_pods", "_token_checks")

    def __init__(self, xds_server: XdsServer, call: Call) -> None:
        super().__init__(xds_server, call)
        self._pods = PodSnapshotSource(xds_server.snapshots, xds_server.catalogued, weakly(self._on_change))
        self._token_checks = Tasks(log)
        self._debounce_timer: asyncio.TimerHandle | None = None

    def _on_change(self) -> None:
        if self._debounce_timer is None:
            self._debounce_timer = asyncio.get_running_loop().call_later(DEBOUNCE, self._on_debounce_end)

    def _on_debounce_end(self) -> None:
        self._debounce_timer = None
        super()._on_change()

    def find_label(self, key: ScopedID) -> str | None:
        """See `DeltaXdsStream`. The registry does not know the proxies of other nodes by their IDs."""
        if self._links is None or self._xds_server.catalogued.node_of(key) != self.node:
            return None
        return self._links.find_label(key)

    def on_message(self, message: bytes) -> None:
        """Handle a message from Envoy, or from the relay that declares the Pods."""
        try:
            parsed = pod_proxies.decode_message(message)
        except ValueError as error:
            raise CallError(Code.INVALID_ARGUMENT, str(error)) from None
        if isinstance(parsed, bytes):
            super().on_message(parsed)
            return
        self._pods.declare(parsed)
        self.node = parsed[0].node if parsed else ""
        self._token_checks.cancel()
        self._token_checks.run("checking a proxy's token", self.recheck_token())

    def on_close(self) -> None:
        """Release the stream's resources."""
        self._token_checks.cancel()
        super().on_close()
        self._pods.close()
        if self._debounce_timer is not None:
            self._debounce_timer.cancel()

    async def _choose_source(self, node: object, namespace: str, token: str, authorizer: Authorizer) -> SnapshotSource:
        return self._pods

    async def recheck_token(self) -> None:
        """Resolve the Pods' tokens again."""
        await self._pods.recheck_tokens(self._xds_server.tokens)
        self.update_links()
        if pod_proxies.NOTICES_HEADER in self._call.metadata and (refused := self._pods.refused):
            self._call.send(pod_proxies.encode_refusals(refused))
