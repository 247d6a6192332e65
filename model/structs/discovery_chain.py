"""The compiled discovery chain, from a service name to its endpoints."""

from typing import Annotated

from model.codec.wire import OMIT, WIRE_OMIT, Duration, Float32, Name, ReadableDuration, Wire
from model.namespaces import stored
from model.structs.base import Meta, Query
from model.structs.catalog import EnvoyExtension, MeshGatewayConfig, ServiceRef, TransparentProxyConfig
from model.structs.routing import (
    LoadBalancer,
    PrioritizeByLocality,
    ServiceResolverFailoverPolicy,
    ServiceResolverSubset,
    ServiceRoute,
    ServiceRouteDestination,
    ServiceSplit,
    TCPRoute,
)


class DiscoveryFailover(Wire, frozen=True):
    """Targets to try in order when the first has no healthy endpoint; the policy may change the order."""

    targets: list[str] | None = None
    policy: Annotated[ServiceResolverFailoverPolicy | None, OMIT, WIRE_OMIT] = None


class DiscoveryResolver(Wire, frozen=True):
    """The end of a chain: a target and its failover. `declared`: it has the protocol in its defaults' `Declared`."""

    connect_timeout: ReadableDuration = 0
    declared: Annotated[bool, OMIT, WIRE_OMIT] = False
    default: Annotated[bool, OMIT] = False
    failover: Annotated[DiscoveryFailover | None, OMIT] = None
    request_timeout: Annotated[Duration, OMIT, WIRE_OMIT] = 0
    target: str = ""


class DiscoveryRoute(Wire, frozen=True):
    """A route and the node that it leads to. `has_kubernetes_dialect` is about its router: see `mesh.dialects`."""

    definition: Annotated[ServiceRoute | None, OMIT] = None
    next_node: str = ""
    has_kubernetes_dialect: Annotated[bool, OMIT, WIRE_OMIT] = False

    @property
    def destination(self) -> ServiceRouteDestination:
        """The settings for the requests that match."""
        return (self.definition and self.definition.destination) or ServiceRouteDestination()


class DiscoverySplit(Wire, frozen=True):
    """A share and the node that it leads to."""

    definition: Annotated[ServiceSplit | None, OMIT] = None
    next_node: str = ""
    weight: Float32 = 0.0


class DiscoveryTCPRoute(Wire, frozen=True):
    """A route for connections, and its shares, which lead to resolvers."""

    definition: TCPRoute = TCPRoute()
    splits: list[DiscoverySplit] | None = None


class DiscoveryGraphNode(Wire, frozen=True):
    """A node of the chain: router, splitter or resolver.

    Routes with a `DialedPort` are kept separate, so that readers that do not support that condition never apply them.
    If some routes have `Callers`, only `caller_routes` has them: it lists all routes of the router in their order.
    """

    caller_routes: Annotated[list[DiscoveryRoute] | None, OMIT, WIRE_OMIT] = None
    dialed_routes: Annotated[list[DiscoveryRoute] | None, OMIT, WIRE_OMIT] = None
    load_balancer: Annotated[LoadBalancer | None, OMIT] = None
    name: str = ""
    resolver: Annotated[DiscoveryResolver | None, OMIT] = None
    routes: Annotated[list[DiscoveryRoute] | None, OMIT] = None
    splits: Annotated[list[DiscoverySplit] | None, OMIT] = None
    type: str = ""


class DiscoveryTarget(Wire, frozen=True):
    """A set of endpoints: service, subset, datacenter.

    `port` is the named port that calls go to: "" for the default port, None for the port that the chain was compiled
    for. `envoy_extensions` are those for the callers of a service other than the chain's own.
    """

    connect_timeout: Annotated[ReadableDuration, OMIT] = 0
    datacenter: Annotated[str, OMIT] = ""
    envoy_extensions: Annotated[list[EnvoyExtension] | None, OMIT, WIRE_OMIT] = None
    external: Annotated[bool, OMIT] = False
    id: str = ""
    max_request_headers_kb: Annotated[int, OMIT, WIRE_OMIT] = 0
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    name: Annotated[str, OMIT] = ""
    namespace: str = ""
    partition: str = ""
    peer: Annotated[str, OMIT] = ""
    port: Annotated[str | None, OMIT, WIRE_OMIT] = None
    prioritize_by_locality: Annotated[PrioritizeByLocality | None, OMIT, WIRE_OMIT] = None
    sni: Annotated[str, OMIT] = ""
    service: str = ""
    service_subset: Annotated[str, OMIT] = ""
    subset: ServiceResolverSubset = ServiceResolverSubset()
    transparent_proxy: Annotated[TransparentProxyConfig, WIRE_OMIT] = TransparentProxyConfig()

    @property
    def service_ref(self) -> ServiceRef:
        """Its service."""
        return ServiceRef(self.service, stored(self.namespace))


class CompiledDiscoveryChain(Wire, frozen=True):
    """The graph from a service's name to its targets."""

    auto_virtual_ips: Annotated[list[str] | None, Name("AutoVirtualIPs"), WIRE_OMIT] = None
    customization_hash: Annotated[str, OMIT] = ""
    datacenter: str = ""
    default: Annotated[bool, OMIT] = False
    envoy_extensions: Annotated[list[EnvoyExtension] | None, OMIT, WIRE_OMIT] = None
    manual_virtual_ips: Annotated[list[str] | None, Name("ManualVirtualIPs"), WIRE_OMIT] = None
    namespace: str = ""
    nodes: Annotated[dict[str, DiscoveryGraphNode] | None, OMIT] = None
    partition: str = ""
    protocol: Annotated[str, OMIT] = ""
    service_meta: Annotated[dict[str, str] | None, OMIT] = None
    service_name: str = ""
    start_node: Annotated[str, OMIT] = ""
    targets: Annotated[dict[str, DiscoveryTarget] | None, OMIT] = None
    tcp_routes: Annotated[list[DiscoveryTCPRoute] | None, Name("TCPRoutes"), OMIT, WIRE_OMIT] = None

    @property
    def has_router(self) -> bool:
        """Whether it begins with routes."""
        return self.start_node.startswith("router:")


class DiscoveryChainRequest(Query, frozen=True):
    """Arguments of `DiscoveryChain.Get`."""

    datacenter: str = ""
    evaluate_in_datacenter: str = ""
    evaluate_in_namespace: str = ""
    evaluate_in_partition: str = ""
    name: str = ""
    override_connect_timeout: Duration = 0
    override_mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    override_protocol: str = ""
    port: Annotated[str, WIRE_OMIT] = ""


class DiscoveryChainResponse(Meta, frozen=True):
    """Reply of `DiscoveryChain.Get`."""

    chain: CompiledDiscoveryChain | None = None
