"""The proxies that one Envoy represents: one service's proxy, all sidecars of a host, or those of a node's Pods."""

import contextlib
import math
import time
from collections.abc import Callable, Collection, Mapping
from typing import ClassVar, NamedTuple, Protocol

from agent.proxies.snapshot_handle import ProxySnapshotHandle
from agent.proxies.snapshots import ProxyRegistry, ProxySnapshots
from agent.proxies.states import FEEDS, Feed, Standing
from mesh import naming
from mesh.pod_proxies import Network
from mesh.snapshot.parts import Snapshot
from model.acl.authorizer import Authorizer
from model.errors import PermissionDenied
from model.kinds import CONNECT_PROXY
from model.scoped_ids import ScopedID
from model.structs.catalog import ServiceRef

START_TIMEOUT = 5.0
"""Seconds for which a running Envoy's sidecars wait for one that has no snapshot; a denial may be waiting, too."""
_HOPELESS = (Standing.REFUSED, Standing.WITHDRAWN)


class ServedProxy(NamedTuple):
    """One of an Envoy's proxies. `client` is from `identify_client`, `key` that of the agent's registry."""

    client: str
    key: ScopedID | None = None
    handle: ProxySnapshotHandle | None = None
    authorizer: Authorizer | None = None
    refusal: str = ""
    """Why its token is refused."""
    network: Network | None = None


class SnapshotSource(Protocol):
    """The snapshots of the proxies that one Envoy represents, by the `mesh.naming.service_label` of their IDs."""

    @property
    def version(self) -> int:
        """Changes with every change of the snapshots."""

    @property
    def networks(self) -> Mapping[str, Network]:
        """The network namespace in which each proxy opens its sockets; omitted if it is Envoy's own."""

    @property
    def undecided(self) -> Collection[str]:
        """The proxies whose state is still unknown: Envoy keeps its existing resources for them."""

    @property
    def registered_ids(self) -> Collection[ScopedID]:
        """The keys under which this agent may have registrations of the proxies."""

    def snapshots(self, authorizer: Authorizer) -> Mapping[str, Snapshot] | None:
        """Return the snapshots that the token allows; None before they are known. Raises RpcError for none."""

    def list_proxies(self, client: str, authorizer: Authorizer) -> Mapping[str, ServedProxy]:
        """Return the proxies that the Envoy may have, given what recognizes its stream, and the stream's token."""

    def close(self) -> None:
        """Release the snapshots."""


class SingleProxySource:
    """The proxy of one service, or a gateway."""

    __slots__ = ("_checked", "_context", "_handle", "_is_granted", "_label", "_on_change", "_prepare", "registered_ids")
    networks: ClassVar[Mapping[str, Network]] = {}
    undecided: ClassVar[Collection[str]] = ()

    def __init__(
        self,
        snapshots: ProxySnapshots,
        key: ScopedID,
        proxy_id: str,
        on_change: Callable[[], None],
        prepare: Callable[[Snapshot], None],
        is_granted: Callable[[ServiceRef], bool],
    ) -> None:
        """`prepare` is called in a thread with each large snapshot, before it becomes the current one.

        `is_granted` returns whether the token's access to a service has been checked already.
        """
        self._is_granted, self.registered_ids = is_granted, (key,)
        self._checked: object = None
        self._label = naming.service_label(proxy_id, key.namespace)
        self._context = snapshots.track(key)
        self._handle = self._context.__enter__()
        self._on_change, self._prepare = on_change, prepare
        self._handle.on_change.append(on_change)
        self._handle.thread_callbacks.append(prepare)

    def close(self) -> None:
        """See `SnapshotSource`."""
        self._handle.on_change.remove(self._on_change)
        self._handle.thread_callbacks.remove(self._prepare)
        self._context.__exit__(None, None, None)

    def withdraw(self) -> None:
        """Stop the proxy until it has a new snapshot."""
        self._handle.withdraw()

    @property
    def version(self) -> int:
        """See `SnapshotSource`."""
        return self._handle.version

    def snapshots(self, authorizer: Authorizer) -> Mapping[str, Snapshot] | None:
        """See `SnapshotSource`."""
        snapshot = self._handle.snapshot
        if snapshot is None:
            return {} if FEEDS[self._handle.standing] is Feed.REMOVAL else None
        access = authorizer, snapshot.namespace, snapshot.service
        if access != self._checked and not self._is_granted(snapshot.service_ref):
            authorizer.within(snapshot.namespace).require("service", "write", snapshot.service)
            self._checked = access
        return {self._label: snapshot}

    def list_proxies(self, client: str, authorizer: Authorizer) -> Mapping[str, ServedProxy]:
        """See `SnapshotSource`."""
        return {self._label: ServedProxy(client, self.registered_ids[0], self._handle, authorizer)}


class HostSidecarsSource:
    """Every sidecar that is registered with this agent, in any namespace."""

    networks: ClassVar[Mapping[str, Network]] = {}

    def __init__(
        self,
        snapshots: ProxySnapshots,
        registered: ProxyRegistry,
        on_change: Callable[[], None],
        is_running: bool = False,
    ) -> None:
        """An Envoy that `is_running` has reconnected. One that is starting may take the place of another."""
        self._deadline = time.monotonic() + START_TIMEOUT if is_running else math.inf
        self._proxy_snapshots = snapshots
        self._registered = registered
        self._on_change = on_change
        self._sidecars: dict[ScopedID, tuple[ProxySnapshotHandle, contextlib.ExitStack]] = {}
        self.registered_ids = self._sidecars.keys()
        self._complete = False
        self.version = 1
        registered.on_change.append(self._registration_changed)
        for proxy_id in list(registered.services):
            self._registration_changed(proxy_id)

    def _registration_changed(self, proxy_id: ScopedID) -> None:
        service = self._registered.services.get(proxy_id)
        is_sidecar = service is not None and service.kind == CONNECT_PROXY
        if is_sidecar and proxy_id not in self._sidecars:
            stack = contextlib.ExitStack()
            handle = stack.enter_context(self._proxy_snapshots.track(proxy_id))
            handle.on_change.append(self._bump_version)
            stack.callback(handle.on_change.remove, self._bump_version)
            self._sidecars[proxy_id] = handle, stack
        elif not is_sidecar and proxy_id in self._sidecars:
            self._sidecars.pop(proxy_id)[1].close()
            self._bump_version()

    def _bump_version(self) -> None:
        self.version += 1
        self._on_change()

    @property
    def undecided(self) -> Collection[str]:
        """See `SnapshotSource`."""
        return [
            naming.service_label(*key)
            for key, (handle, _) in self._sidecars.items()
            if handle.snapshot is None and FEEDS[handle.standing] is not Feed.REMOVAL
        ]

    def snapshots(self, authorizer: Authorizer) -> Mapping[str, Snapshot] | None:
        """See `SnapshotSource`. Snapshots that the token does not allow are omitted; if it allows none, this raises."""
        available = {
            naming.service_label(*key): handle.snapshot
            for key, (handle, _) in sorted(self._sidecars.items())
            if handle.snapshot is not None
        }
        # Registrations from files outlive their namespace, and must not hold up those of the others.
        handles = (handle for handle, _ in self._sidecars.values())
        is_patient = not self._complete and time.monotonic() < self._deadline
        if is_patient and not all(item.snapshot or item.standing in _HOPELESS for item in handles):
            return None
        self._complete = True
        allowed, denied = {}, None
        for label, snapshot in available.items():
            try:
                authorizer.within(snapshot.namespace).require("service", "write", snapshot.service)
                allowed[label] = snapshot
            except PermissionDenied as error:
                denied = error
        if denied is not None and not allowed:
            raise denied
        return allowed

    def list_proxies(self, client: str, authorizer: Authorizer) -> Mapping[str, ServedProxy]:
        """See `SnapshotSource`."""
        return {
            naming.service_label(*key): ServedProxy(client, key, handle, authorizer)
            for key, (handle, _) in self._sidecars.items()
        }

    def close(self) -> None:
        """See `SnapshotSource`."""
        self._registered.on_change.remove(self._registration_changed)
        for _, stack in self._sidecars.values():
            stack.close()
        self._sidecars.clear()
