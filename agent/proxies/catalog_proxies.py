"""Proxies of other nodes that were registered in the catalog externally, e.g. by the Kubernetes controller.

Their Envoys state which node they belong to. One `LongPoll` for each such node keeps its proxies fresh for all callers.
The Envoy of a Pod serves all of the Pod's registrations, in any namespace (`agent.proxies.pod_members`).
"""

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import Awaitable, Callable, Iterator

import msgspec

from agent.proxies.pod_members import PodMembers, find_pod_key, may_serve
from eventloop.tasks import Tasks
from mesh.localities import locality_of
from mesh.snapshot.draft import PodServices
from model.acl.authorizer import Authorizer
from model.errors import RpcError
from model.kinds import PROXY_KINDS
from model.namespaces import ANY_NAMESPACE
from model.scoped_ids import ScopedID
from model.structs.catalog import CheckServiceNode, Node, NodeService, ServiceRef
from model.structs.catalog_rpc import IndexedNodeServiceList, NodeSpecificRequest
from rpc.caller import Caller
from rpc.long_poll import LongPoll

log = logging.getLogger("lictor.agent.proxy")

NODE_TTL = 600.0
"""Seconds for which a node is followed after its last Envoy is gone; longer than the TTL of snapshots."""
NAMESPACES_CHECK_INTERVAL = 0.5
"""Seconds between two checks of whether namespaces have been enabled, while a node is followed without them."""

IsTokenGone = Callable[[str], Awaitable[bool]]


class _NodeWatch:
    """The services of one node, and the keys of its tracked proxies."""

    def __init__(self, caller: Caller, datacenter: str, name: str, has_namespaces: bool) -> None:
        self._request = NodeSpecificRequest(
            node=name, datacenter=datacenter, merge_central_config=True, allow_stale=True
        )
        self._synced_scope: bool | None = None
        self.has_namespaces = has_namespaces
        self.address = ""
        self.keys: set[ScopedID] = set()
        self.services: dict[ScopedID, NodeService] = {}
        self.pods: dict[str, list[NodeService]] = {}
        """The sidecars of Pods, by `mesh.services.labels.pod_key`."""
        self.long_poll = LongPoll(
            caller, "Catalog.NodeServiceList", self._compose_request, self._accept, f"the proxies of node {name}"
        )

    @property
    def has_synced(self) -> bool:
        """Whether its services have been received."""
        return self._synced_scope == self.has_namespaces

    def include_namespaces(self) -> None:
        """Follow all namespaces from now on."""
        if not self.has_namespaces:
            self.has_namespaces = True
            self.long_poll.refresh_now()

    def _compose_request(self) -> NodeSpecificRequest:
        return msgspec.structs.replace(self._request, namespace=ANY_NAMESPACE if self.has_namespaces else "")

    def _accept(self, reply: IndexedNodeServiceList) -> dict[ScopedID, NodeService]:
        services, node = reply.node_services.services or (), reply.node_services.node
        if node is not None:
            self.address = node.address
        self.services = {ScopedID(item.id, item.namespace): _normalize_service(item, node) for item in services}
        self.pods = {}
        for service in self.services.values():
            if pod := find_pod_key(service):
                self.pods.setdefault(pod, []).append(service)
        self._synced_scope = self.has_namespaces
        return self.services


class _Proxy:
    """One Envoy's proxy, as its token may see it."""

    __slots__ = (
        "authorizer",
        "expiry_timer",
        "grace_timer",
        "id",
        "members",
        "names_pod",
        "node",
        "pod",
        "token",
        "users",
    )

    def __init__(self, node: str, proxy_id: ScopedID, token: str, authorizer: Authorizer, pod: str) -> None:
        self.node = node
        self.id = proxy_id
        self.token = token
        self.authorizer = authorizer
        self.pod = pod
        self.names_pod = bool(pod)
        """Whether the Envoy names its Pod; those of earlier releases name only a registration."""
        self.members = PodMembers(proxy_id)
        self.users = 0
        self.expiry_timer: asyncio.TimerHandle | None = None
        self.grace_timer: asyncio.TimerHandle | None = None


class CatalogProxies:
    """Proxies of other nodes, by keys that include the token: callers cannot change each other's."""

    def __init__(
        self,
        caller: Caller,
        datacenter: str,
        on_change: Callable[[ScopedID], None],
        resolve_token: Callable[[str], Awaitable[Authorizer]],
        has_namespaces: Callable[[], bool] = lambda: False,
    ) -> None:
        """`caller` sends the agent's own token; access to a proxy is checked where it is served, or by `is_granted`."""
        self._caller = caller
        self._datacenter = datacenter
        self._on_change = on_change
        self._resolve_token = resolve_token
        self._has_namespaces = has_namespaces
        self._nodes: dict[str, _NodeWatch] = {}
        self._proxies: dict[ScopedID, _Proxy] = {}
        self._tasks = Tasks(log)
        self._namespaces_timer: asyncio.TimerHandle | None = None
        self.services: dict[ScopedID, NodeService] = {}
        """The proxies that are in the catalog, by key; for a Pod its main one."""

    @contextlib.contextmanager
    def track(
        self, node: str, proxy_id: ScopedID, token: str, authorizer: Authorizer, pod: str = ""
    ) -> Iterator[ScopedID]:
        """Track a proxy of a node for the duration of a `with` block; yields its key. `pod` is its `pod_key`.

        It stays tracked for a while afterwards only if it is in the catalog, since clients can make up names.
        """
        digest = hashlib.sha256(f"{token}\n{pod}".encode()).hexdigest()
        key = ScopedID(f"{node}:{proxy_id.id}:{digest}", proxy_id.namespace)
        proxy = self._proxies.setdefault(key, _Proxy(node, proxy_id, token, authorizer, pod))
        if proxy.expiry_timer is not None:
            proxy.expiry_timer.cancel()
            proxy.expiry_timer = None
        proxy.users += 1
        proxy.authorizer = authorizer
        self._follow(node, bool(proxy_id.namespace) or self._has_namespaces()).keys.add(key)
        self._sync_proxy(key)
        try:
            yield key
        finally:
            proxy.users -= 1
            if not proxy.users and key not in self.services:
                self._forget(key)
            elif not proxy.users:
                proxy.expiry_timer = asyncio.get_running_loop().call_later(NODE_TTL, self._forget, key)

    async def is_listed(self, node: str, proxy_id: ScopedID) -> bool:
        """Return whether the catalog has a service with a proxy's ID on a node. Raises RpcError."""
        request = NodeSpecificRequest(
            node=node, datacenter=self._datacenter, namespace=proxy_id.namespace, allow_stale=True
        )
        reply: IndexedNodeServiceList = await self._caller.call("Catalog.NodeServiceList", request)
        return any(item.id == proxy_id.id for item in reply.node_services.services or ())

    def authorize(self, key: ScopedID, authorizer: Authorizer) -> None:
        """Apply the current permissions of a proxy's token."""
        proxy = self._proxies.get(key)
        if proxy is not None and proxy.authorizer is not authorizer:
            proxy.authorizer = authorizer
            self._sync_proxy(key)

    def is_granted(self, key: ScopedID, service: ServiceRef) -> bool:
        """Return whether a Pod may keep a snapshot of a service, even if its token has lost that with the Service."""
        proxy = self._proxies.get(key)
        return proxy is not None and service in proxy.members.granted

    def find_pod(self, key: ScopedID) -> PodServices | None:
        """Return the registrations of a Pod; None for any other proxy."""
        proxy = self._proxies.get(key)
        return proxy.members.services if proxy is not None else None

    def find_token(self, key: ScopedID) -> str:
        """Return the token for the proxy's own queries; "" for an unknown key."""
        proxy = self._proxies.get(key)
        return proxy.token if proxy is not None else ""

    def node_of(self, key: ScopedID) -> str:
        """Return the node of a proxy; "" for an unknown key."""
        proxy = self._proxies.get(key)
        return proxy.node if proxy is not None else ""

    def node_address(self, key: ScopedID) -> str | None:
        """Return the address of a proxy's node, "" while that is unknown; None for an unknown key."""
        proxy = self._proxies.get(key)
        return self._nodes[proxy.node].address if proxy is not None else None

    def find_unserved(self, key: ScopedID) -> NodeService | None:
        """Return the service with a proxy's ID if it is not served: it is no proxy, or the token may not write it."""
        proxy = self._proxies.get(key)
        return self._nodes[proxy.node].services.get(proxy.id) if proxy and key not in self.services else None

    async def forget_logged_out(self, is_gone: IsTokenGone) -> None:
        """Forget unused proxies whose token was deleted; otherwise queries would keep using that token."""
        for key, proxy in [item for item in self._proxies.items() if not item[1].users]:
            if await is_gone(proxy.token) and not proxy.users and self._proxies.get(key) is proxy:
                self._forget(key)
                self._on_change(key)

    def has_synced(self, key: ScopedID) -> bool:
        """Return whether the catalog's services of a tracked proxy's node have been received."""
        return key in self._proxies and self._nodes[self._proxies[key].node].has_synced

    def list_queries(self) -> list[LongPoll[dict[ScopedID, NodeService]]]:
        """Return the queries for the registrations."""
        return [watch.long_poll for watch in self._nodes.values()]

    def close(self) -> None:
        """Stop following."""
        self._tasks.cancel()
        for watch in self._nodes.values():
            watch.long_poll.close()
        for proxy in self._proxies.values():
            _cancel(proxy.expiry_timer, proxy.grace_timer)
        _cancel(self._namespaces_timer)

    def _follow(self, node: str, has_namespaces: bool) -> _NodeWatch:
        watch = self._nodes.get(node)
        if watch is None:
            watch = self._nodes[node] = _NodeWatch(self._caller, self._datacenter, node, has_namespaces)
            watch.long_poll.on_change.append(lambda: self._node_changed(node))
            watch.long_poll.start()
        if has_namespaces:
            watch.include_namespaces()
        elif self._namespaces_timer is None:
            self._check_namespaces()
        return watch

    def _check_namespaces(self) -> None:
        """Notice when namespaces are enabled: a running Pod may then be registered in another one."""
        self._namespaces_timer = None
        if self._has_namespaces():
            for watch in self._nodes.values():
                watch.include_namespaces()
        elif self._nodes:
            loop = asyncio.get_running_loop()
            self._namespaces_timer = loop.call_later(NAMESPACES_CHECK_INTERVAL, self._check_namespaces)

    def _node_changed(self, node: str) -> None:
        watch = self._nodes.get(node)
        for key in list(watch.keys) if watch is not None else ():
            proxy = self._proxies[key]
            if all(may_serve(proxy.authorizer, service) for service in self._find_candidates(proxy)):
                self._sync_proxy(key)
            else:  # The permission for a new registration is only a moment older than that.
                self._tasks.run("checking a proxy's token", self._reauthorize(key, proxy))

    async def _reauthorize(self, key: ScopedID, proxy: _Proxy) -> None:
        with contextlib.suppress(RpcError):
            proxy.authorizer = await self._resolve_token(proxy.token)
        if key in self._proxies:
            self._sync_proxy(key)

    def _find_candidates(self, proxy: _Proxy) -> list[NodeService]:
        """Return the registrations of a proxy's Pod."""
        watch = self._nodes[proxy.node]
        if not proxy.names_pod:
            named = watch.services.get(proxy.id)
            if named is None and not proxy.pod:  # It may have moved to another namespace.
                namesakes = (item for items in watch.pods.values() for item in items if item.id == proxy.id.id)
                named = next((item for item in namesakes if may_serve(proxy.authorizer, item)), None)
            if named is not None:
                proxy.pod = find_pod_key(named)
        return watch.pods.get(proxy.pod, [])

    def _sync_proxy(self, key: ScopedID) -> None:
        """Copy a proxy's service from the catalog to `services`, and report a change."""
        proxy, loop = self._proxies[key], asyncio.get_running_loop()
        members, before = proxy.members, (self.services.get(key), proxy.members.services)
        members.update(self._find_candidates(proxy), proxy.authorizer, loop.time())
        _cancel(proxy.grace_timer)
        if (expiry := members.next_expiry) is not None:
            proxy.grace_timer = loop.call_at(expiry, self._sync_proxy, key)
        if proxy.pod:
            service = members.services.main if members.services is not None else None
        else:
            service = self._nodes[proxy.node].services.get(proxy.id)
        if service is not None and service.kind in PROXY_KINDS:
            self.services[key] = service
        else:
            self.services.pop(key, None)
        if (self.services.get(key), members.services) != before:
            self._on_change(key)

    def _forget(self, key: ScopedID) -> None:
        proxy = self._proxies.pop(key)
        _cancel(proxy.expiry_timer, proxy.grace_timer)
        self.services.pop(key, None)
        watch = self._nodes[proxy.node]
        watch.keys.remove(key)
        if not watch.keys:
            self._nodes.pop(proxy.node).long_poll.close()


def _cancel(*timers: asyncio.TimerHandle | None) -> None:
    for timer in filter(None, timers):
        timer.cancel()


def _normalize_service(service: NodeService, node: Node | None) -> NodeService:
    """Drop the fields that change without the proxy, and add its node's locality: this agent may be elsewhere."""
    locality = locality_of(CheckServiceNode(node=node, service=service))
    return msgspec.structs.replace(service, locality=locality, create_index=0, modify_index=0)
