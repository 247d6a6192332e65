"""Proxies that run without being registered: each request for a snapshot contains their description."""

import asyncio
import hashlib
from collections import ChainMap
from collections.abc import Awaitable, Callable, Mapping
from typing import cast

import msgspec

from agent.proxies.catalog_proxies import CatalogProxies
from agent.proxies.snapshots import SNAPSHOT_TTL, ProxyRegistry
from mesh.naming import PREPARED_QUERY
from mesh.services.central_defaults import EffectiveProxy
from model.acl.authorizer import Authorizer
from model.codec.wire import Wire
from model.kinds import CONNECT_PROXY
from model.namespaces import Stored, split_namespace
from model.scoped_ids import ScopedID
from model.structs.catalog import ConnectProxyConfig, NodeService, Upstream
from rpc.caller import Caller

MAX_PROXIES = 256
"""Maximum number of unregistered proxies per agent."""


class ProxyDescription(Wire, frozen=True):
    """An unregistered proxy. Without `port` it accepts no connections for its service at `local_address`."""

    service: str = ""
    address: str = ""
    port: int = 0
    local_address: str = ""
    local_port: int = 0
    upstreams: list[Upstream] | None = None

    def with_namespaces(self) -> "ProxyDescription":
        """Return the description with its upstreams of the form `NAMESPACE/NAME` taken apart."""
        upstreams = [_with_namespace(upstream) for upstream in self.upstreams or ()]
        return msgspec.structs.replace(self, upstreams=upstreams or None)

    def registration(self, namespace: Stored) -> NodeService:
        """Return the equivalent registration in a namespace."""
        digest = hashlib.sha256(msgspec.json.encode(self)).hexdigest()
        return NodeService(
            kind=CONNECT_PROXY,
            id=f"{self.service}-proxy:{digest}",
            service=f"{self.service}-proxy",
            address=self.address,
            port=self.port,
            proxy=ConnectProxyConfig(
                destination_service_name=self.service,
                local_service_address=self.local_address,
                local_service_port=self.local_port,
                upstreams=self.upstreams,
            ),
            namespace=namespace,
        )


def _with_namespace(upstream: Upstream) -> Upstream:
    if upstream.destination_namespace or upstream.destination_type == PREPARED_QUERY:
        return upstream
    namespace, name = split_namespace(upstream.destination_name)
    return msgspec.structs.replace(upstream, destination_name=name, destination_namespace=namespace)


class TooManyProxies(Exception):
    """The maximum number of unregistered proxies is reached."""


class CombinedProxyRegistry:
    """Combines the proxies registered with an agent, those that only the catalog has, and unregistered ones.

    Implements `agent.proxies.snapshots.ProxyRegistry`.
    """

    def __init__(
        self,
        registered: ProxyRegistry,
        caller: Caller,
        datacenter: str,
        resolve_token: Callable[[str], Awaitable[Authorizer]],
        has_namespaces: Callable[[], bool],
    ) -> None:
        """All arguments after `registered` are those of `CatalogProxies`."""
        self._registered = registered
        self._described: dict[ScopedID, NodeService] = {}
        self._tokens: dict[ScopedID, str] = {}
        self._expiry_timers: dict[ScopedID, asyncio.TimerHandle] = {}
        self.on_change: list[Callable[[ScopedID], None]] = registered.on_change
        self.catalogued = CatalogProxies(caller, datacenter, self._notify, resolve_token, has_namespaces)

    @property
    def services(self) -> Mapping[ScopedID, NodeService]:
        """Services by ID and namespace."""
        registered, catalogued = self._registered.services, self.catalogued.services
        if not self._described and not catalogued:
            return registered
        return ChainMap(self._described, catalogued, cast(dict[ScopedID, NodeService], registered))

    def find_effective(self, proxy_id: ScopedID) -> EffectiveProxy | None:
        """See `ProxyRegistry`. The catalog has merged the defaults, and unregistered proxies have none."""
        service = self._described.get(proxy_id) or self.catalogued.services.get(proxy_id)
        return EffectiveProxy(service) if service is not None else self._registered.find_effective(proxy_id)

    def service_token(self, service_id: ScopedID) -> str:
        """Return the token for the proxy's own queries."""
        token = self._tokens.get(service_id) or self.catalogued.find_token(service_id)
        return token or self._registered.service_token(service_id)

    def close(self) -> None:
        """Stop following the catalog."""
        self.catalogued.close()

    def register(self, description: ProxyDescription, namespace: Stored, token: str) -> ScopedID:
        """Track a proxy while it keeps sending requests; returns its ID. Raises TooManyProxies."""
        service = description.registration(namespace)
        service_id = ScopedID(f"{service.id}:{hashlib.sha256(token.encode()).hexdigest()}", service.namespace)
        if service_id in self._expiry_timers:
            self._expiry_timers[service_id].cancel()
        elif len(self._described) >= MAX_PROXIES:
            raise TooManyProxies
        self._described[service_id] = msgspec.structs.replace(service, id=service_id.id)
        self._tokens[service_id] = token
        # Longer than its snapshot is kept after the last request.
        self._expiry_timers[service_id] = asyncio.get_running_loop().call_later(
            4 * SNAPSHOT_TTL, self._forget, service_id
        )
        return service_id

    def _notify(self, service_id: ScopedID) -> None:
        for callback in self.on_change:
            callback(service_id)

    def _forget(self, service_id: ScopedID) -> None:
        for mapping in (self._described, self._tokens, self._expiry_timers):
            mapping.pop(service_id, None)
