"""Nodes, services and checks, and the fields of service registrations."""

from operator import attrgetter
from typing import Annotated, Any

from model.codec.wire import (
    HIDDEN,
    INPUT_ONLY,
    NEVER_NULL,
    OMIT,
    OMIT_ZERO,
    WIRE_OMIT,
    Duration,
    Name,
    OwnNamespace,
    OwnPartition,
    ReadableDuration,
    Wire,
)
from model.kinds import CONNECT_PROXY
from model.namespaces import Stored, qualified, resolve

VIRTUAL_TAG = "consul-virtual"
"""The tagged address that the catalog adds to the instances of a mesh service: the service's virtual IP."""


class Locality(Wire, frozen=True):
    """The location of a node or an instance: a region, and a zone in it."""

    region: Annotated[str, OMIT] = ""
    zone: Annotated[str, OMIT] = ""


class Weights(Wire, frozen=True):
    """The weights of an instance in load balancing while passing, and while warning."""

    passing: int = 0
    warning: int = 0


class ServiceAddress(Wire, frozen=True):
    """An address and port of an instance for clients of some network."""

    address: str = ""
    port: int = 0


class ServicePort(Wire, frozen=True):
    """One of several named ports of a service; the default one is used when no port is named."""

    name: str = ""
    port: int = 0
    default: bool = False


class MeshGatewayConfig(Wire, frozen=True):
    """The mode of traffic to other datacenters: "", none, local or remote."""

    mode: Annotated[str, OMIT] = ""


class ExposePath(Wire, frozen=True):
    """An HTTP path that the proxy exposes without mutual TLS."""

    listener_port: Annotated[int, OMIT] = 0
    local_path_port: Annotated[int, OMIT] = 0
    parsed_from_check: Annotated[bool, OMIT] = False
    path: Annotated[str, OMIT] = ""
    protocol: Annotated[str, OMIT] = ""


class ExposeConfig(Wire, frozen=True):
    """Paths that the proxy exposes without mutual TLS, for health checks and metrics."""

    checks: Annotated[bool, OMIT] = False
    paths: Annotated[list[ExposePath] | None, OMIT] = None


class TransparentProxyConfig(Wire, frozen=True):
    """Settings of a proxy in transparent mode."""

    dialed_directly: Annotated[bool, OMIT] = False
    outbound_listener_port: Annotated[int, OMIT] = 0


class AccessLogsConfig(Wire, frozen=True):
    """The access logs of proxies: whether they are enabled, their destination, and their format."""

    disable_listener_logs: Annotated[bool, OMIT] = False
    enabled: Annotated[bool, OMIT] = False
    json_format: Annotated[str, OMIT] = ""
    path: Annotated[str, OMIT] = ""
    text_format: Annotated[str, OMIT] = ""
    type: Annotated[str, OMIT] = ""


class Upstream(Wire, frozen=True):
    """An upstream service of a proxy's owner, and the local listener for it."""

    centrally_configured: Annotated[bool, OMIT] = False
    config: Annotated[dict[str, Any] | None, OMIT] = None
    datacenter: str = ""
    destination_name: str = ""
    destination_namespace: Annotated[str, OMIT] = ""
    destination_partition: Annotated[str, OMIT] = ""
    destination_peer: Annotated[str, OMIT] = ""
    destination_port: Annotated[str, OMIT, WIRE_OMIT] = ""
    destination_type: str = ""
    ingress_hosts: Annotated[list[str] | None, HIDDEN] = None
    local_bind_address: Annotated[str, OMIT] = ""
    local_bind_port: Annotated[int, OMIT] = 0
    local_bind_socket_mode: Annotated[str, OMIT] = ""
    local_bind_socket_path: Annotated[str, OMIT] = ""
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()


class EnvoyExtension(Wire, frozen=True):
    """An extension of Envoy's configuration, for versions that meet the constraints."""

    arguments: dict[str, Any] | None = None
    consul_version: str = ""
    envoy_version: str = ""
    name: str = ""
    required: bool = False


class ConnectProxyConfig(Wire, frozen=True):
    """The destination and the settings of a connect-proxy instance."""

    access_logs: Annotated[AccessLogsConfig, OMIT_ZERO, WIRE_OMIT] = AccessLogsConfig()
    config: Annotated[dict[str, Any] | None, OMIT] = None
    destination_service_id: Annotated[str, OMIT] = ""
    destination_service_name: Annotated[str, OMIT] = ""
    envoy_extensions: Annotated[list[EnvoyExtension] | None, OMIT, WIRE_OMIT] = None
    expose: ExposeConfig = ExposeConfig()
    local_service_address: Annotated[str, OMIT] = ""
    local_service_port: Annotated[int, OMIT] = 0
    local_service_ports: Annotated[list[ServicePort] | None, OMIT, WIRE_OMIT] = None
    local_service_socket_path: Annotated[str, OMIT] = ""
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    mode: str = ""
    mutual_tls_mode: Annotated[str, INPUT_ONLY, WIRE_OMIT] = ""
    transparent_proxy: Annotated[TransparentProxyConfig, OMIT_ZERO] = TransparentProxyConfig()
    upstreams: Annotated[list[Upstream] | None, OMIT] = None


class PeeredPort(ServicePort, frozen=True):
    """A named port of a peer's service, and its protocol."""

    protocol: str = ""


class PeeredCallers(Wire, frozen=True):
    """The services of a peer that may call an exported one."""

    names: list[str] | None = None


class PeeredDecisions(Wire, frozen=True):
    """The intention decisions of an exported service for a peer's services in one namespace.

    "*" stands for all other services, and as `source_namespace` for all other namespaces.
    """

    allowed: list[str] | None = None
    by_request: list[str] | None = None
    denied: list[str] | None = None
    source_namespace: Annotated[str, OMIT, WIRE_OMIT] = ""


class PeeringServiceMeta(Wire, frozen=True):
    """The data that proxies in a peered cluster need to call an instance.

    Empty `callers` means all. It and `decisions` are about callers in `default`, `namespace_decisions` about all
    others, which may call only if the peer `has_namespaces`. Consul has only `protocol`, `sni` and `spiffe_id`.
    A second `sni` is for the `ports` other than the default one, and a third is about to be used.
    """

    callers: Annotated[PeeredCallers | None, OMIT, WIRE_OMIT] = None
    decisions: Annotated[PeeredDecisions | None, OMIT, WIRE_OMIT] = None
    ports: Annotated[list[PeeredPort] | None, OMIT, WIRE_OMIT] = None
    protocol: Annotated[str, OMIT] = ""
    sni: Annotated[list[str] | None, OMIT] = None
    spiffe_id: Annotated[list[str] | None, OMIT] = None
    has_namespaces: Annotated[bool, OMIT, WIRE_OMIT] = False
    namespace_decisions: Annotated[list[PeeredDecisions] | None, OMIT, WIRE_OMIT] = None


class CheckType(Wire, frozen=True):
    """The definition of a check for the agent; exactly one of its kinds is set."""

    alias_node: str = ""
    alias_service: str = ""
    body: str = ""
    check_id: str = ""
    deregister_critical_service_after: ReadableDuration = 0
    disable_redirects: bool = False
    docker_container_id: str = ""
    failures_before_critical: int = 0
    failures_before_warning: int = 0
    grpc: str = ""
    grpc_use_tls: bool = False
    h2ping: str = ""
    h2ping_use_tls: Annotated[bool, Name("H2PingUseTLS")] = True
    http: str = ""
    header: dict[str, list[str] | None] | None = None
    interval: ReadableDuration = 0
    method: str = ""
    name: str = ""
    notes: str = ""
    os_service: str = ""
    output_max_size: int = 0
    proxy_grpc: str = ""
    proxy_http: str = ""
    script_args: list[str] | None = None
    shell: str = ""
    status: str = ""
    success_before_passing: int = 0
    tcp: str = ""
    tcp_use_tls: Annotated[bool, WIRE_OMIT] = False
    tls_server_name: str = ""
    tls_skip_verify: bool = False
    ttl: ReadableDuration = 0
    timeout: ReadableDuration = 0
    udp: str = ""


class ServiceConnect(Wire, frozen=True):
    """The Connect stanza of a service."""

    native: Annotated[bool, OMIT] = False
    peer_meta: Annotated[PeeringServiceMeta | None, OMIT] = None
    sidecar_service: Annotated["ServiceDefinition | None", OMIT] = None


class IdentitySelector(Wire, frozen=True):
    """The local processes that get a service's identity from the Workload API. Only their agent knows it."""

    trust_domains: list[str] | None = None
    """The federated ones whose bundles they get; None for all."""
    unit: str | None = None
    user: str | None = None
    """None for any. An empty name, as from an unset variable, is an error."""


class ServiceDefinition(Wire, frozen=True):
    """The definition of a service in files and in the agent's API."""

    address: str = ""
    check: CheckType = CheckType()
    checks: list[CheckType] | None = None
    connect: ServiceConnect | None = None
    enable_tag_override: bool = False
    id: str = ""
    identity: Annotated[IdentitySelector | None, OMIT, WIRE_OMIT] = None
    kind: str = ""
    locality: Annotated[Locality | None, OMIT, WIRE_OMIT] = None
    meta: dict[str, str] | None = None
    name: str = ""
    port: int = 0
    ports: Annotated[list[ServicePort] | None, OMIT, WIRE_OMIT] = None
    proxy: ConnectProxyConfig | None = None
    socket_path: str = ""
    tagged_addresses: dict[str, ServiceAddress] | None = None
    tags: list[str] | None = None
    token: str = ""
    weights: Weights | None = None
    namespace: OwnNamespace = ""


class Node(Wire, frozen=True):
    """A machine in the catalog."""

    address: str = ""
    datacenter: str = ""
    id: str = ""
    locality: Annotated[Locality | None, OMIT, WIRE_OMIT] = None
    meta: dict[str, str] | None = None
    node: str = ""
    partition: OwnPartition = ""
    peer_name: Annotated[str, OMIT] = ""
    tagged_addresses: dict[str, str] | None = None
    create_index: int = 0
    modify_index: int = 0


class NodeService(Wire, frozen=True):
    """An instance of a service on a node, as stored in the catalog."""

    address: str = ""
    connect: ServiceConnect = ServiceConnect()
    enable_tag_override: bool = False
    id: str = ""
    kind: Annotated[str, OMIT] = ""
    locality: Annotated[Locality | None, OMIT, WIRE_OMIT] = None
    locally_registered_as_sidecar: Annotated[bool, HIDDEN] = False
    meta: dict[str, str] | None = None
    peer_name: str = ""
    port: Annotated[int, OMIT] = 0
    ports: Annotated[list[ServicePort] | None, OMIT, WIRE_OMIT] = None
    proxy: ConnectProxyConfig = ConnectProxyConfig()
    service: str = ""
    socket_path: Annotated[str, OMIT] = ""
    tagged_addresses: Annotated[dict[str, ServiceAddress] | None, OMIT] = None
    tags: Annotated[list[str] | None, NEVER_NULL] = None
    weights: Weights | None = None
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""

    @property
    def destination(self) -> "ServiceRef":
        """The service of a sidecar, or an instance's own."""
        return ServiceRef(self.proxy.destination_service_name if self.kind else self.service, self.namespace)


class HealthCheckDefinition(Wire, frozen=True):
    """The parts of a check's definition that are stored in the catalog.

    A check of the type `session` passes while its node has a session with `session_name`.
    """

    alias_node: Annotated[str, OMIT] = ""
    alias_service: Annotated[str, OMIT] = ""
    body: Annotated[str, OMIT] = ""
    deregister_critical_service_after: Annotated[ReadableDuration, OMIT] = 0
    disable_redirects: Annotated[bool, OMIT] = False
    docker_container_id: Annotated[str, OMIT] = ""
    grpc: Annotated[str, OMIT] = ""
    grpc_use_tls: Annotated[bool, OMIT] = False
    h2ping: Annotated[str, OMIT] = ""
    h2ping_use_tls: Annotated[bool, Name("H2PingUseTLS"), OMIT] = False
    http: Annotated[str, OMIT] = ""
    header: Annotated[dict[str, list[str] | None] | None, OMIT] = None
    interval: Annotated[ReadableDuration, OMIT] = 0
    method: Annotated[str, OMIT] = ""
    os_service: Annotated[str, OMIT] = ""
    output_max_size: Annotated[int, OMIT] = 0
    script_args: Annotated[list[str] | None, OMIT] = None
    session_name: Annotated[str, OMIT, WIRE_OMIT] = ""
    shell: Annotated[str, OMIT] = ""
    tcp: Annotated[str, OMIT] = ""
    tcp_use_tls: Annotated[bool, OMIT, WIRE_OMIT] = False
    tls_server_name: Annotated[str, OMIT] = ""
    tls_skip_verify: Annotated[bool, OMIT] = False
    ttl: Annotated[Duration, OMIT] = 0
    timeout: Annotated[ReadableDuration, OMIT] = 0
    udp: Annotated[str, OMIT] = ""


class HealthCheck(Wire, frozen=True):
    """The state of one check of a node or of one of its services."""

    check_id: str = ""
    definition: HealthCheckDefinition = HealthCheckDefinition()
    exposed_port: int = 0
    interval: str = ""
    name: str = ""
    node: str = ""
    notes: str = ""
    output: str = ""
    peer_name: Annotated[str, OMIT] = ""
    service_id: str = ""
    service_name: str = ""
    service_tags: Annotated[list[str] | None, NEVER_NULL] = None
    status: str = ""
    timeout: str = ""
    type: str = ""
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class ServiceNode(Wire, frozen=True):
    """An instance with its node, flattened as in the catalog's replies."""

    address: str = ""
    datacenter: str = ""
    id: str = ""
    node: str = ""
    node_meta: dict[str, str] | None = None
    peer_name: Annotated[str, OMIT] = ""
    service_address: str = ""
    service_connect: ServiceConnect = ServiceConnect()
    service_enable_tag_override: bool = False
    service_id: str = ""
    service_kind: str = ""
    service_locality: Annotated[Locality | None, WIRE_OMIT] = None
    service_meta: dict[str, str] | None = None
    service_name: str = ""
    service_port: int = 0
    service_ports: Annotated[list[ServicePort] | None, OMIT, WIRE_OMIT] = None
    service_proxy: ConnectProxyConfig = ConnectProxyConfig()
    service_socket_path: str = ""
    service_tagged_addresses: Annotated[dict[str, ServiceAddress] | None, OMIT] = None
    service_tags: Annotated[list[str] | None, NEVER_NULL] = None
    service_weights: Weights = Weights()
    tagged_addresses: dict[str, str] | None = None
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class CheckServiceNode(Wire, frozen=True):
    """An instance with its node and all checks that concern it."""

    checks: list[HealthCheck] | None = None
    node: Node | None = None
    service: NodeService | None = None


class NodeServices(Wire, frozen=True):
    """A node with its instances by ID."""

    node: Node | None = None
    services: dict[str, NodeService] | None = None


class NodeServiceList(Wire, frozen=True):
    """A node with its instances as a list."""

    node: Node | None = None
    services: list[NodeService] | None = None


class NodeInfo(Wire, frozen=True):
    """A node with its instances and checks."""

    address: str = ""
    checks: list[HealthCheck] | None = None
    id: str = ""
    meta: dict[str, str] | None = None
    node: str = ""
    partition: OwnPartition = ""
    peer_name: Annotated[str, OMIT] = ""
    services: list[NodeService] | None = None
    tagged_addresses: dict[str, str] | None = None


class ServiceRef(Wire, frozen=True):
    """The name of a service, as part of other rows."""

    name: str = ""
    namespace: OwnNamespace = ""

    def __str__(self) -> str:
        return qualified(self.name, self.namespace)


ServiceRef.__name__ = "ServiceName"  # Consul's name of the type, which decoding errors and the OpenAPI document show.
BY_NAMESPACE = attrgetter("namespace", "name")
"""The key that sorts services and entries."""


def referred_service(reference: Any, context: Stored) -> ServiceRef:
    """Return the service that the `name` and the named `namespace` of a reference mean in the namespace `context`."""
    return ServiceRef(reference.name, resolve(reference.namespace, context))


class ServiceID(Wire, frozen=True):
    """The ID of an instance, as part of other rows."""

    id: str = ""
    namespace: OwnNamespace = ""


class ServiceInfo(Wire, frozen=True):
    """An instance or a gateway's link to a service, for dumps."""

    checks: list[HealthCheck] | None = None
    gateway_service: "GatewayService | None" = None
    node: Node | None = None
    service: NodeService | None = None


class GatewayService(Wire, frozen=True):
    """A link from a gateway to one service that it serves."""

    ca_file: Annotated[str, OMIT] = ""
    cert_file: Annotated[str, OMIT] = ""
    disable_auto_host_rewrite: Annotated[bool, OMIT, WIRE_OMIT] = False
    from_wildcard: Annotated[bool, OMIT] = False
    gateway: ServiceRef = ServiceRef()
    gateway_kind: str = ""
    hosts: Annotated[list[str] | None, OMIT] = None
    key_file: Annotated[str, OMIT] = ""
    port: Annotated[int, OMIT] = 0
    protocol: Annotated[str, OMIT] = ""
    sni: Annotated[str, OMIT] = ""
    service: ServiceRef = ServiceRef()
    service_kind: Annotated[str, OMIT] = ""
    create_index: int = 0
    modify_index: int = 0


class PeeredServiceName(Wire, frozen=True):
    """A service's name and the peer that it was imported from."""

    peer: str = ""
    service_name: ServiceRef = ServiceRef()


def service_names(service: NodeService) -> list[str]:
    """Return the names that a registration needs write permission for: a proxy also counts as its destination."""
    destination = service.proxy.destination_service_name if service.kind == CONNECT_PROXY else ""
    return list(dict.fromkeys((service.service, destination or service.service)))
