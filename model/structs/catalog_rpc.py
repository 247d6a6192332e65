"""Requests and replies of the Catalog, Health and Internal services."""

from typing import Annotated, Any

from model.codec.wire import HIDDEN, INPUT_ONLY, OMIT, WIRE_OMIT, Name, NamespaceReference, RequestNamespace, Wire
from model.structs.base import Meta, Query
from model.structs.catalog import (
    CheckServiceNode,
    GatewayService,
    HealthCheck,
    Locality,
    Node,
    NodeInfo,
    NodeService,
    NodeServiceList,
    NodeServices,
    PeeredServiceName,
    ServiceInfo,
    ServiceNode,
    ServiceRef,
)


class QuerySource(Wire, frozen=True):
    """The origin of a query, to sort replies by distance."""

    datacenter: str = ""
    ip: Annotated[str, Name("Ip")] = ""
    node: str = ""
    node_partition: str = ""
    segment: str = ""


class RegisterRequest(Wire, frozen=True):
    """Arguments of `Catalog.Register`."""

    address: str = ""
    check: HealthCheck | None = None
    checks: list[HealthCheck] | None = None
    datacenter: str = ""
    id: str = ""
    locality: Annotated[Locality | None, OMIT, WIRE_OMIT] = None
    node: str = ""
    node_meta: dict[str, str] | None = None
    peer_name: str = ""
    service: NodeService | None = None
    skip_node_update: bool = False
    tagged_addresses: dict[str, str] | None = None
    token: Annotated[str, INPUT_ONLY] = ""
    create_index: int = 0
    modify_index: int = 0
    namespace: NamespaceReference = ""


class DeregisterRequest(Wire, frozen=True):
    """Arguments of `Catalog.Deregister`."""

    check_id: str = ""
    datacenter: str = ""
    node: str = ""
    peer_name: str = ""
    service_id: str = ""
    token: Annotated[str, INPUT_ONLY] = ""
    namespace: NamespaceReference = ""


class DCSpecificRequest(Query, frozen=True):
    """Arguments of `ACL.Bootstrap`, `ACL.List`, `ACL.ReplicationStatus` and others."""

    datacenter: str = ""
    node_meta_filters: dict[str, str] | None = None
    peer_name: str = ""
    source: QuerySource = QuerySource()


class NodeSpecificRequest(Query, frozen=True):
    """Arguments of `Catalog.NodeServiceList`, `Catalog.NodeServices`, `Coordinate.Node`, `Health.NodeChecks` and
    others."""

    datacenter: str = ""
    merge_central_config: bool = False
    node: str = ""
    peer_name: str = ""


DEFAULT_GROUP = "*"
"""Stands for the sameness group that is the default for failover, which has no members if there is none."""


class ServiceSpecificRequest(Query, frozen=True):
    """Arguments of `Catalog.GatewayServices`, `Catalog.ServiceNodes`, `Catalog.VirtualIPForService`,
    `Health.ServiceChecks` and others.

    `health_filter_type` comes from client agents of Consul 1.19 and later: see
    `server.endpoints.discovery.health_filter`. With a `sameness_group`, `Health.ServiceNodes` chooses the first member
    with a healthy instance; for `only_passing` one with warnings is not. With `connect`, `with_unproxied` adds the
    instances of `mesh.services.unproxied_pods`.
    """

    connect: bool = False
    datacenter: str = ""
    health_filter_type: Annotated[Any, WIRE_OMIT] = None
    ingress: bool = False
    merge_central_config: bool = False
    node_meta_filters: dict[str, str] | None = None
    peer_name: str = ""
    service_address: str = ""
    service_kind: str = ""
    service_name: str = ""
    service_tag: str = ""
    service_tags: list[str] | None = None
    source: QuerySource = QuerySource()
    tag_filter: bool = False
    sameness_group: Annotated[str, WIRE_OMIT] = ""
    only_passing: Annotated[bool, WIRE_OMIT] = False
    with_unproxied: Annotated[bool, WIRE_OMIT] = False


class CallerClass(Wire, frozen=True):
    """The services of a namespace that no rule tells apart, and that may therefore call the same services."""

    account_namespace: str = ""
    """That of the service account in their certificates, if any."""
    has_replaced_defaults: bool = False
    """Whether they are Pods with the defaults of a replaced mesh."""


class UpstreamsRequest(ServiceSpecificRequest, frozen=True):
    """Arguments of `Internal.IntentionUpstreams`.

    If the caller `accepts_class`, the reply may name its class in place of any services, and then stays the same while
    services come and go. With a `caller_class`, it has the services for that class, and names it too: servers before
    0.9 ignore both fields.
    """

    accepts_class: Annotated[bool, WIRE_OMIT] = False
    caller_class: Annotated[CallerClass | None, WIRE_OMIT] = None


class ChecksInStateRequest(Query, frozen=True):
    """Arguments of `Health.ChecksInState`."""

    datacenter: str = ""
    node_meta_filters: dict[str, str] | None = None
    peer_name: str = ""
    source: QuerySource = QuerySource()
    state: str = ""


class DatacentersRequest(Query, frozen=True):
    """Arguments of `Catalog.ListDatacenters`."""


MAX_CATALOG_NAMES = 128
"""In one call of `Internal.MissingNames`."""


class CatalogName(Wire, frozen=True):
    """A datacenter, a node, or a service whose instances must have `tag` unless that is empty."""

    datacenter: Annotated[str, WIRE_OMIT] = ""
    node: Annotated[str, WIRE_OMIT] = ""
    service: str = ""
    tag: Annotated[str, WIRE_OMIT] = ""
    namespace: RequestNamespace = ""
    peer_name: Annotated[str, WIRE_OMIT] = ""


class MissingNamesRequest(Query, frozen=True):
    """Arguments of `Internal.MissingNames`."""

    names: list[CatalogName] | None = None


class MissingNamesResponse(Meta, frozen=True):
    """Reply of `Internal.MissingNames`."""

    missing: list[bool] | None = None
    """For each name; None if each has to be read by itself."""
    datacenters: list[str] | None = None
    """All known ones, if a name is that of a datacenter."""


class PartitionSpecificRequest(Query, frozen=True):
    """Arguments of `Internal.PeeredUpstreams`."""

    datacenter: str = ""


class ServiceDumpRequest(Query, frozen=True):
    """Arguments of `Internal.ExportedServicesForPeer`, `Internal.ServiceDump`."""

    datacenter: str = ""
    peer_name: str = ""
    service_kind: str = ""
    source: QuerySource = QuerySource()
    use_service_kind: bool = False


class IndexedNodes(Meta, frozen=True):
    """Reply of `Catalog.ListNodes`."""

    nodes: list[Node] | None = None


class IndexedServices(Meta, frozen=True):
    """Reply of `Catalog.ListServices`."""

    services: dict[str, list[str] | None] | None = None


class IndexedServiceList(Meta, frozen=True):
    """Reply of `Catalog.ServiceList`, `Internal.ExportedServicesForPeer`, `Internal.IntentionUpstreams`,
    `Internal.IntentionUpstreamsDestination`.

    `barred` are addresses of services that must not be called, but accept connections from outside the mesh.
    `forbidden` are those of HTTP services that policies deny: barred ones, and those in the caller's namespace.
    `reads_catalog` says that the token may read all services and nodes, so it can share replies with others that may.
    For `caller_class`, see `UpstreamsRequest`.
    """

    barred: Annotated[list[str] | None, OMIT, WIRE_OMIT] = None
    caller_class: Annotated[CallerClass | None, HIDDEN, WIRE_OMIT] = None
    forbidden: Annotated[list[str] | None, OMIT, WIRE_OMIT] = None
    reads_catalog: Annotated[bool, HIDDEN, WIRE_OMIT] = False
    services: list[ServiceRef] | None = None


class IndexedServiceNodes(Meta, frozen=True):
    """Reply of `Catalog.ServiceNodes`."""

    service_nodes: list[ServiceNode] | None = None


class IndexedNodeServices(Meta, frozen=True):
    """Reply of `Catalog.NodeServices`."""

    node_services: NodeServices | None = None


class IndexedNodeServiceList(Meta, frozen=True):
    """Reply of `Catalog.NodeServiceList`."""

    node_services: NodeServiceList = NodeServiceList()


class IndexedHealthChecks(Meta, frozen=True):
    """Reply of `Health.ChecksInState`, `Health.NodeChecks`, `Health.ServiceChecks`."""

    health_checks: list[HealthCheck] | None = None


class IndexedCheckServiceNodes(Meta, frozen=True):
    """Reply of `Health.ServiceNodes`, `Internal.ServiceGateways`."""

    nodes: list[CheckServiceNode] | None = None
    has_default_group: Annotated[bool, WIRE_OMIT] = False
    """Whether `DEFAULT_GROUP` has members, so that it may have the service if this cluster has not."""


class DatacenterIndexedCheckServiceNodes(Meta, frozen=True):
    """Reply of `FederationState.ListMeshGateways`."""

    datacenter_nodes: dict[str, list[CheckServiceNode] | None] | None = None


class IndexedNodeDump(Meta, frozen=True):
    """Reply of `Internal.NodeDump`, `Internal.NodeInfo`."""

    dump: list[NodeInfo] | None = None
    imported_dump: list[NodeInfo] | None = None


class IndexedServiceDump(Meta, frozen=True):
    """Reply of `Internal.GatewayServiceDump`."""

    dump: list[ServiceInfo] | None = None


class IndexedGatewayServices(Meta, frozen=True):
    """Reply of `Catalog.GatewayServices`."""

    services: list[GatewayService] | None = None


class IndexedNodesWithGateways(Meta, frozen=True):
    """Reply of `Internal.ServiceDump`."""

    gateways: list[GatewayService] | None = None
    imported_nodes: list[CheckServiceNode] | None = None
    nodes: list[CheckServiceNode] | None = None


class IndexedPeeredServiceList(Meta, frozen=True):
    """Reply of `Internal.PeeredUpstreams`."""

    services: list[PeeredServiceName] | None = None


class IndexedExportedServiceList(Meta, frozen=True):
    """Reply of `Internal.ExportedPeeredServices`."""

    services: dict[str, list[ServiceRef] | None] | None = None


class HealthSummary(Wire, frozen=True):
    """The numbers of passing, warning and critical resources with one name; all nodes count together, without a
    name.
    """

    critical: int = 0
    name: Annotated[str, OMIT] = ""
    passing: int = 0
    total: int = 0
    warning: int = 0


class CatalogSummary(Wire, frozen=True):
    """Counts of nodes, services and checks by health."""

    checks: list[HealthSummary] | None = None
    nodes: list[HealthSummary] | None = None
    services: list[HealthSummary] | None = None


class IntentionDecisionSummary(Wire, frozen=True):
    """The decision of intentions for one edge of a topology."""

    allowed: bool = False
    default_allow: bool = False
    external_source: str = ""
    has_exact: bool = False
    has_permissions: bool = False


class MeshCall(Wire, frozen=True):
    """A configured call, and the decision of intentions: with permissions, it depends on each request.

    Once namespaces are enabled, it has those of both ends, spelled.
    """

    allowed: bool = False
    destination: str = ""
    has_permissions: bool = False
    source: str = ""
    source_ns: Annotated[str, OMIT, WIRE_OMIT] = ""
    destination_ns: Annotated[str, OMIT, WIRE_OMIT] = ""


class IndexedMeshCalls(Meta, frozen=True):
    """Reply of `Internal.MeshCalls`."""

    calls: list[MeshCall] | None = None


class ServiceTopology(Wire, frozen=True):
    """The upstreams and downstreams of a service. The keys of its maps are from `model.namespaces.qualified`."""

    downstream_decisions: dict[str, IntentionDecisionSummary] | None = None
    downstream_sources: dict[str, str] | None = None
    downstreams: list[CheckServiceNode] | None = None
    metrics_protocol: str = ""
    transparent_proxy: bool = False
    upstream_decisions: dict[str, IntentionDecisionSummary] | None = None
    upstream_sources: dict[str, str] | None = None
    upstreams: list[CheckServiceNode] | None = None


class IndexedServiceTopology(Meta, frozen=True):
    """Reply of `Internal.ServiceTopology`."""

    filtered_by_acls: bool = False
    service_topology: ServiceTopology | None = None


class ProxyReportsRequest(Query, frozen=True):
    """Arguments of `Internal.ProxyReports`: the service, the nodes of its proxies, and the responses to skip."""

    datacenter: str = ""
    nodes: list[str] | None = None
    service: str = ""
    skip: int = 0
    endpoints: Annotated[list[str] | None, WIRE_OMIT] = None
    called: Annotated[str, WIRE_OMIT] = ""


class ProxyReportsResponse(Wire, frozen=True):
    """Reply of `Internal.ProxyReports`: the agents' responses to `mesh.explain.facts.ProxyQuery`."""

    responses: list[bytes] | None = None


class EventFireRequest(Query, frozen=True):
    """Arguments of `Internal.EventFire`."""

    datacenter: str = ""
    name: str = ""
    payload: bytes | None = None


class EventFireResponse(Meta, frozen=True):
    """Reply of `Internal.EventFire`."""
