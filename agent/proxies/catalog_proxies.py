"""Proxies of other nodes that were registered in the catalog externally, e.g. by the Kubernetes controller.

Their Envoys state which node they belong to. One `LongPoll` for each such node and namespace keeps its proxies fresh
for all callers.
"""

import asyncio
import contextlib
import functools
import hashlib
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import NamedTuple

import msgspec

from mesh.services.localities import locality_of
from model.kinds import PROXY_KINDS
from model.scoped_ids import ScopedID
from model.structs.catalog import CheckServiceNode, Node, NodeService
from model.structs.catalog_rpc import IndexedNodeServiceList, NodeSpecificRequest
from rpc.caller import Caller
from rpc.long_poll import LongPoll

NODE_TTL = 600.0
"""Seconds for which a node is followed after its last Envoy is gone; longer than the TTL of snapshots."""

_Services = Mapping[str, NodeService]
IsTokenGone = Callable[[str], Awaitable[bool]]


class _Proxy(NamedTuple):
    node: str
    service_id: str
    token: str
    namespace: str

    @property
    def place(self) -> ScopedID:
        """Its node and namespace, whose services are one list in the catalog."""
        return ScopedID(self.node, self.namespace)


class CatalogProxies:
    """Proxies of other nodes, by keys that include the token: callers cannot change each other's."""

    def __init__(
        self, caller: Caller, datacenter: str, on_change: Callable[[ScopedID], None], named: Callable[[str], str] = str
    ) -> None:
        """`caller` sends the agent's own token; access to a proxy is checked where it is served.

        `named` returns how a call names a namespace.
        """
        self._named = named
        self._caller = caller
        self._datacenter = datacenter
        self._on_change = on_change
        self._nodes: dict[ScopedID, LongPoll[_Services]] = {}
        self._addresses: dict[ScopedID, str] = {}
        self._proxies: dict[ScopedID, _Proxy] = {}
        self._user_counts: dict[ScopedID, int] = {}
        self._expiry_timers: dict[ScopedID, asyncio.TimerHandle] = {}
        self.services: dict[ScopedID, NodeService] = {}
        """The proxies that are in the catalog, by key."""

    @contextlib.contextmanager
    def track(self, node: str, service_id: str, token: str, namespace: str = "") -> Iterator[ScopedID]:
        """Track a proxy of a node for the duration of a `with` block; yields its key.

        It stays tracked for a while afterwards only if it is in the catalog, since clients can make up names.
        """
        key = ScopedID(f"{node}:{service_id}:{hashlib.sha256(token.encode()).hexdigest()}", namespace)
        if key in self._expiry_timers:
            self._expiry_timers.pop(key).cancel()
        proxy = self._proxies[key] = _Proxy(node, service_id, token, namespace)
        self._user_counts[key] = self._user_counts.get(key, 0) + 1
        if proxy.place not in self._nodes:
            self._nodes[proxy.place] = self._follow(proxy.place)
        self._sync_proxy(key)
        try:
            yield key
        finally:
            self._user_counts[key] -= 1
            if not self._user_counts[key] and key not in self.services:
                self._forget(key)
            elif not self._user_counts[key]:
                self._expiry_timers[key] = asyncio.get_running_loop().call_later(NODE_TTL, self._forget, key)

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
        return self._addresses.get(proxy.place, "") if proxy is not None else None

    def service_instead(self, key: ScopedID) -> NodeService | None:
        """Return the non-proxy service that the catalog has in place of a tracked proxy, if any."""
        proxy = self._proxies.get(key)
        service = self._find_service(proxy) if proxy is not None else None
        return service if service is not None and service.kind not in PROXY_KINDS else None

    async def forget_logged_out(self, is_gone: IsTokenGone) -> None:
        """Forget unused proxies whose token was deleted; otherwise queries would keep using that token."""
        for key in list(self._expiry_timers):
            if await is_gone(self.find_token(key)) and key in self._expiry_timers:
                self._expiry_timers[key].cancel()
                self._forget(key)
                self._on_change(key)

    def has_synced(self, key: ScopedID) -> bool:
        """Return whether the catalog's services of a tracked proxy's node have been received."""
        return key in self._proxies and self._nodes[self._proxies[key].place].version > 0

    def close(self) -> None:
        """Stop following."""
        for long_poll in self._nodes.values():
            long_poll.close()
        for expiring in self._expiry_timers.values():
            expiring.cancel()

    def _follow(self, place: ScopedID) -> LongPoll[_Services]:
        node, namespace = place

        def request() -> NodeSpecificRequest:
            return NodeSpecificRequest(
                node=node,
                datacenter=self._datacenter,
                merge_central_config=True,
                allow_stale=True,
                namespace=self._named(namespace),
            )

        def extract_proxies(reply: IndexedNodeServiceList) -> _Services:
            services, service_node = reply.node_services.services or (), reply.node_services.node
            if service_node is not None:
                self._addresses[place] = service_node.address
            return {service.id: _normalize_service(service, service_node) for service in services}

        long_poll = LongPoll(
            self._caller, "Catalog.NodeServiceList", request, extract_proxies, f"the proxies of node {node}"
        )
        long_poll.on_change.append(functools.partial(self._node_changed, place))
        long_poll.start()
        return long_poll

    def _node_changed(self, place: ScopedID) -> None:
        for key, proxy in self._proxies.items():
            if proxy.place == place and self._sync_proxy(key):
                self._on_change(key)

    def _sync_proxy(self, key: ScopedID) -> bool:
        """Copy a proxy's service from the catalog to `services`; returns whether it has changed."""
        proxy = self._proxies[key]
        service = self._find_service(proxy)
        if service is not None and service.kind not in PROXY_KINDS:
            service = None
        if service == self.services.get(key):
            return False
        if service is None:
            del self.services[key]
        else:
            self.services[key] = service
        return True

    def _find_service(self, proxy: _Proxy) -> NodeService | None:
        return (self._nodes[proxy.place].answer or {}).get(proxy.service_id)

    def _forget(self, key: ScopedID) -> None:
        proxy = self._proxies.pop(key)
        for mapping in (self._expiry_timers, self._user_counts, self.services):
            mapping.pop(key, None)
        if not any(other.place == proxy.place for other in self._proxies.values()):
            self._nodes.pop(proxy.place).close()
            self._addresses.pop(proxy.place, None)


def _normalize_service(service: NodeService, node: Node | None) -> NodeService:
    """Drop the fields that change without the proxy, and add its node's locality: this agent may be elsewhere."""
    locality = locality_of(CheckServiceNode(node=node, service=service))
    return msgspec.structs.replace(service, locality=locality, create_index=0, modify_index=0)
