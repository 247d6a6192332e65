"""Configuration entries of services, proxies, the mesh and gateways."""

from typing import Annotated, Any

from model.codec.wire import (
    OMIT,
    WIRE_OMIT,
    Duration,
    Name,
    NamespaceReference,
    OwnNamespace,
    Wire,
    compile_raw_string_form,
)
from model.go.time import GoTime
from model.structs.catalog import (
    AccessLogsConfig,
    EnvoyExtension,
    ExposeConfig,
    MeshGatewayConfig,
    TransparentProxyConfig,
)
from model.structs.intentions import IntentionJWTRequirement, SourceIntention
from model.structs.routing import HTTPHeaderModifiers, PrioritizeByLocality, ServiceResolverFailoverPolicy


class UpstreamLimits(Wire, frozen=True):
    """Limits of connections and requests to an upstream."""

    max_concurrent_requests: Annotated[int | None, OMIT] = None
    max_connections: Annotated[int | None, OMIT] = None
    max_pending_requests: Annotated[int | None, OMIT] = None


class PassiveHealthCheck(Wire, frozen=True):
    """The outlier detection of endpoints. `consecutive_5xx` overrides `max_failures`."""

    base_ejection_time: Annotated[Duration | None, OMIT, WIRE_OMIT] = None
    consecutive_5xx: Annotated[int | None, OMIT, WIRE_OMIT] = None
    consecutive_gateway_failure: Annotated[int | None, OMIT, WIRE_OMIT] = None
    enforcing_consecutive_5xx: Annotated[int | None, OMIT] = None
    enforcing_consecutive_gateway_failure: Annotated[int | None, OMIT, WIRE_OMIT] = None
    interval: Annotated[Duration, OMIT] = 0
    max_ejection_percent: Annotated[int | None, OMIT, WIRE_OMIT] = None
    max_failures: Annotated[int, OMIT] = 0


class UpstreamConfig(Wire, frozen=True):
    """Settings for calls to one upstream, or defaults for all."""

    balance_outbound_connections: Annotated[str, OMIT] = ""
    connect_timeout_ms: Annotated[int, OMIT] = 0
    envoy_cluster_json: Annotated[str, OMIT] = ""
    envoy_listener_json: Annotated[str, OMIT] = ""
    limits: Annotated[UpstreamLimits | None, OMIT] = None
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    name: Annotated[str, OMIT] = ""
    passive_health_check: Annotated[PassiveHealthCheck | None, OMIT] = None
    peer: Annotated[str, WIRE_OMIT] = ""
    protocol: Annotated[str, OMIT] = ""
    namespace: NamespaceReference = ""


class UpstreamConfiguration(Wire, frozen=True):
    """Defaults and overrides for upstreams.

    `routers` names, by upstream, the service whose service-router applies in place of the upstream's own. That
    service is in this entry's namespace; an upstream in another one is written `NAMESPACE/NAME`.
    """

    defaults: Annotated[UpstreamConfig | None, OMIT] = None
    overrides: Annotated[list[UpstreamConfig] | None, OMIT] = None
    routers: Annotated[dict[str, str] | None, OMIT, WIRE_OMIT] = None


class DestinationConfig(Wire, frozen=True):
    """Addresses outside the mesh that a service represents."""

    addresses: Annotated[list[str] | None, OMIT] = None
    port: Annotated[int, OMIT] = 0


class PortConfig(Wire, frozen=True):
    """The protocol of a named port, where it differs from that of the service."""

    name: str = ""
    protocol: str = ""


class DeclaredProtocols(Wire, frozen=True):
    """The protocols that a platform such as Kubernetes declares; they apply where no entry sets one.

    Such ports were plain TCP until then, so their requests have no default timeouts, and keep their version of HTTP.
    `source` identifies the writer. A write of the entry without this field keeps it; an empty one removes it.
    """

    ports: Annotated[list[PortConfig] | None, OMIT] = None
    protocol: Annotated[str, OMIT] = ""
    source: Annotated[str, OMIT] = ""

    def protocol_at(self, port: str) -> str:
        """Return the protocol of a named port, or for "" of the default one."""
        return next((item.protocol for item in self.ports or () if item.name == port.lower()), self.protocol)


class ServiceConfigEntry(Wire, frozen=True):
    """service-defaults: the protocol of a service and defaults of its proxies."""

    balance_inbound_connections: Annotated[str, OMIT] = ""
    declared: Annotated[DeclaredProtocols | None, OMIT, WIRE_OMIT] = None
    destination: Annotated[DestinationConfig | None, OMIT] = None
    envoy_extensions: Annotated[list[EnvoyExtension] | None, OMIT, WIRE_OMIT] = None
    expose: ExposeConfig = ExposeConfig()
    external_sni: Annotated[str, OMIT] = ""
    kind: str = ""
    local_connect_timeout_ms: Annotated[int, OMIT] = 0
    local_request_timeout_ms: Annotated[int, OMIT] = 0
    max_inbound_connections: Annotated[int, OMIT] = 0
    max_request_headers_kb: Annotated[int | None, OMIT, WIRE_OMIT] = None
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    meta: Annotated[dict[str, str] | None, OMIT] = None
    mode: Annotated[str, OMIT] = ""
    mutual_tls_mode: Annotated[str, OMIT, WIRE_OMIT] = ""
    name: str = ""
    ports: Annotated[list[PortConfig] | None, OMIT, WIRE_OMIT] = None
    protocol: str = ""
    transparent_proxy: TransparentProxyConfig = TransparentProxyConfig()
    upstream_config: Annotated[UpstreamConfiguration | None, OMIT] = None
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class ProxyConfigEntry(Wire, frozen=True):
    """proxy-defaults: settings of every proxy."""

    access_logs: Annotated[AccessLogsConfig, WIRE_OMIT] = AccessLogsConfig()
    config: dict[str, Any] | None = None
    envoy_extensions: Annotated[list[EnvoyExtension] | None, OMIT, WIRE_OMIT] = None
    expose: ExposeConfig = ExposeConfig()
    failover_policy: Annotated[ServiceResolverFailoverPolicy | None, OMIT, WIRE_OMIT] = None
    kind: str = ""
    mesh_gateway: MeshGatewayConfig = MeshGatewayConfig()
    meta: Annotated[dict[str, str] | None, OMIT] = None
    mode: Annotated[str, OMIT] = ""
    mutual_tls_mode: Annotated[str, OMIT, WIRE_OMIT] = ""
    name: str = ""
    prioritize_by_locality: Annotated[PrioritizeByLocality | None, OMIT, WIRE_OMIT] = None
    transparent_proxy: TransparentProxyConfig = TransparentProxyConfig()
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


ProxyConfigEntry.WIRE_FORM = compile_raw_string_form(ProxyConfigEntry)


class MeshDirectionalTLSConfig(Wire, frozen=True):
    """TLS versions, suites and groups for the key exchange for one direction."""

    cipher_suites: Annotated[list[str] | None, OMIT] = None
    ecdh_curves: Annotated[list[str] | None, Name("ECDHCurves"), OMIT, WIRE_OMIT] = None
    tls_max_version: Annotated[str, OMIT] = ""
    tls_min_version: Annotated[str, OMIT] = ""


class MeshTLSConfig(Wire, frozen=True):
    """TLS settings of the mesh."""

    incoming: Annotated[MeshDirectionalTLSConfig | None, OMIT] = None
    outgoing: Annotated[MeshDirectionalTLSConfig | None, OMIT] = None


class RequestNormalizationMeshConfig(Wire, frozen=True):
    """How proxies normalize the paths and headers of requests before applying rules; the actions are Envoy's."""

    headers_with_underscores_action: Annotated[str, OMIT] = ""
    insecure_disable_path_normalization: Annotated[bool, OMIT] = False
    merge_slashes: Annotated[bool, OMIT] = False
    path_with_escaped_slashes_action: Annotated[str, OMIT] = ""


class MeshDirectionalHTTPConfig(Wire, frozen=True):
    """HTTP settings for one direction."""

    request_normalization: Annotated[RequestNormalizationMeshConfig | None, OMIT] = None


class MeshHTTPConfig(Wire, frozen=True):
    """HTTP settings of the mesh."""

    incoming: Annotated[MeshDirectionalHTTPConfig | None, OMIT, WIRE_OMIT] = None
    sanitize_x_forwarded_client_cert: bool = False


class PeeringMeshConfig(Wire, frozen=True):
    """Whether peering traffic goes through mesh gateways."""

    peer_through_mesh_gateways: bool = False


class TransparentProxyMeshConfig(Wire, frozen=True):
    """The destinations that transparent proxies may dial."""

    mesh_destinations_only: bool = False


MAX_TRUSTED_HOPS = 32


class ClientAddressConfig(Wire, frozen=True):
    """How an API or ingress gateway behind load balancers learns the address of a client.

    With `proxy_protocol` every connection must begin with it. `trusted_hops` is the number of proxies in front that
    append to X-Forwarded-For.
    """

    proxy_protocol: Annotated[bool, OMIT] = False
    trusted_hops: Annotated[int, OMIT] = 0


class MeshConfigEntry(Wire, frozen=True):
    """mesh: settings of the whole mesh."""

    allow_enabling_permissive_mutual_tls: Annotated[bool, OMIT, WIRE_OMIT] = False
    client_address: Annotated[ClientAddressConfig | None, OMIT, WIRE_OMIT] = None
    http: Annotated[MeshHTTPConfig | None, OMIT] = None
    meta: Annotated[dict[str, str] | None, OMIT] = None
    peering: Annotated[PeeringMeshConfig | None, OMIT] = None
    tls: Annotated[MeshTLSConfig | None, OMIT] = None
    transparent_proxy: TransparentProxyMeshConfig = TransparentProxyMeshConfig()
    validate_clusters: Annotated[bool, OMIT, WIRE_OMIT] = False
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class ServiceIntentionsConfigEntry(Wire, frozen=True):
    """service-intentions: the sources that may call a service."""

    jwt: Annotated[IntentionJWTRequirement | None, Name("JWT"), OMIT, WIRE_OMIT] = None
    kind: str = ""
    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    sources: list[SourceIntention] | None = None
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class ServiceConsumer(Wire, frozen=True):
    """A consumer of an exported service."""

    partition: Annotated[str, OMIT] = ""
    peer: Annotated[str, OMIT] = ""
    sameness_group: Annotated[str, OMIT, WIRE_OMIT] = ""


class ExportedService(Wire, frozen=True):
    """An exported service, and its consumers. `name` may be "*", and then `namespace` too."""

    consumers: list[ServiceConsumer] | None = None
    name: str = ""
    namespace: Annotated[str, OMIT] = ""


class ExportedServicesConfigEntry(Wire, frozen=True):
    """exported-services: the services that peers and partitions may use."""

    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    services: list[ExportedService] | None = None
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class SamenessGroupMember(Wire, frozen=True):
    """A peer, or with the partition `default` this cluster."""

    partition: Annotated[str, OMIT] = ""
    peer: Annotated[str, OMIT] = ""


class TrustDomainConfigEntry(Wire, frozen=True):
    """trust-domain: another SPIFFE trust domain, with fixed `roots` (PEM), or the `url` of its bundle endpoint.

    That has a certificate for its host from `ca_cert` or the system's CAs, or one for `endpoint_id` from its bundle.
    """

    ca_cert: Annotated[str, OMIT] = ""
    endpoint_id: Annotated[str, OMIT] = ""
    kind: str = ""
    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    roots: Annotated[list[str] | None, OMIT] = None
    url: Annotated[str, Name("URL"), OMIT] = ""
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class SamenessGroupConfigEntry(Wire, frozen=True):
    """sameness-group: clusters in which equal names mean the same service, in the order of failover.

    `include_local` makes this cluster the first member. With `default_for_failover`, services fail over to the members
    unless their resolver says otherwise.
    """

    default_for_failover: Annotated[bool, OMIT] = False
    include_local: Annotated[bool, OMIT] = False
    kind: str = ""
    members: list[SamenessGroupMember] | None = None
    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class GatewayTLSSDSConfig(Wire, frozen=True):
    """A certificate that a gateway fetches by SDS."""

    cert_resource: Annotated[str, OMIT] = ""
    cluster_name: Annotated[str, OMIT] = ""


class GatewayTLSConfig(Wire, frozen=True):
    """TLS on a gateway's listeners."""

    cipher_suites: Annotated[list[str] | None, OMIT] = None
    enabled: bool = False
    sds: Annotated[GatewayTLSSDSConfig | None, OMIT] = None
    tls_max_version: Annotated[str, OMIT] = ""
    tls_min_version: Annotated[str, OMIT] = ""


class GatewayServiceTLSConfig(Wire, frozen=True):
    """TLS of one service behind a gateway."""

    sds: Annotated[GatewayTLSSDSConfig | None, OMIT] = None


class IngressServiceConfig(Wire, frozen=True):
    """Limits for the services behind an ingress or API gateway."""

    max_concurrent_requests: int = 0
    max_connections: int = 0
    max_pending_requests: int = 0
    passive_health_check: Annotated[PassiveHealthCheck | None, OMIT, WIRE_OMIT] = None


class IngressService(Wire, frozen=True):
    """A service behind a listener of an ingress gateway, by its named `port` or the default one."""

    hosts: list[str] | None = None
    max_concurrent_requests: Annotated[int, OMIT] = 0
    max_connections: Annotated[int, OMIT] = 0
    max_pending_requests: Annotated[int, OMIT] = 0
    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    passive_health_check: Annotated[PassiveHealthCheck | None, OMIT, WIRE_OMIT] = None
    port: Annotated[str, OMIT, WIRE_OMIT] = ""
    request_headers: Annotated[HTTPHeaderModifiers | None, OMIT] = None
    response_headers: Annotated[HTTPHeaderModifiers | None, OMIT] = None
    tls: Annotated[GatewayServiceTLSConfig | None, OMIT] = None
    namespace: NamespaceReference = ""


class IngressListener(Wire, frozen=True):
    """One port of an ingress gateway."""

    port: int = 0
    protocol: str = ""
    services: list[IngressService] | None = None
    tls: Annotated[GatewayTLSConfig | None, OMIT] = None


class IngressGatewayConfigEntry(Wire, frozen=True):
    """ingress-gateway: the traffic that enters the mesh."""

    client_address: Annotated[ClientAddressConfig | None, OMIT, WIRE_OMIT] = None
    defaults: Annotated[IngressServiceConfig | None, OMIT] = None
    kind: str = ""
    listeners: list[IngressListener] | None = None
    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    tls: GatewayTLSConfig = GatewayTLSConfig()
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class ExternalEndpoint(Wire, frozen=True):
    """An IP address, host name or socket that serves an external host; subsets select by its `meta`."""

    address: str = ""
    meta: Annotated[dict[str, str] | None, OMIT] = None
    port: Annotated[int, OMIT] = 0
    weight: Annotated[int, OMIT] = 0


class ExternalPort(Wire, frozen=True):
    """A port of an external host. Callers name it by Host (http, http2, grpc), by SNI (tls), or by one of `addresses`.

    With the `resolution` none, calls go to the address that was dialed; with static or dns to the `endpoints`, or to
    the host itself. Endpoints with `accounts` (NAMESPACE/NAME) have sidecars, and are called with mutual TLS.
    `export_to` are the namespaces whose sidecars know the port; empty means all.
    `tls_port` and `tls_subset` are where the owner's routes lead; other namespaces then use the TLS of those.
    """

    accounts: Annotated[list[str] | None, OMIT] = None
    addresses: Annotated[list[str] | None, OMIT] = None
    endpoints: Annotated[list[ExternalEndpoint] | None, OMIT] = None
    export_to: Annotated[list[str] | None, OMIT] = None
    number: int = 0
    protocol: str = ""
    resolution: str = ""
    subject_alt_names: Annotated[list[str] | None, OMIT] = None
    target_port: Annotated[int, OMIT] = 0
    tls_port: Annotated[int, Name("TLSPort"), OMIT, WIRE_OMIT] = 0
    tls_subset: Annotated[str, Name("TLSSubset"), OMIT, WIRE_OMIT] = ""


class ExternalTLS(Wire, frozen=True):
    """TLS from a proxy to an external host, or to one port or subset: `mode` is simple, insecure, mesh or none.

    `lent_to` says which other namespaces than the host's owner use it, to the address that they have dialed:
    `dependents` are those that could not call the host without its definition, `all` adds the Pods of all others.
    `export_to` limits these to some.
    With `spares_services`, calls to the addresses of Kubernetes' Services pass without it, even at the host's ports.
    """

    export_to: Annotated[list[str] | None, OMIT, WIRE_OMIT] = None
    lent_to: Annotated[str, OMIT, WIRE_OMIT] = ""
    mode: str = ""
    port: Annotated[int, OMIT] = 0
    sni: Annotated[str, Name("SNI"), OMIT] = ""
    spares_services: Annotated[bool, OMIT, WIRE_OMIT] = False
    subject_alt_names: Annotated[list[str] | None, OMIT] = None
    subset: Annotated[str, OMIT] = ""


class ExternalHost(Wire, frozen=True):
    """A host name or wildcard that transparent sidecars call themselves, in place of the gateway that lists it.

    With an `owner`, which is a Kubernetes namespace, and without `all_namespaces`, it decides only where the calls of
    that namespace go; others may call it where they have dialed. `source` is the namespace that first defined it, if
    that is another. While a gateway that runs serves the service with the label `destination`, calls go
    through that instead.
    """

    all_namespaces: Annotated[bool, OMIT] = False
    destination: Annotated[str, OMIT] = ""
    host: str = ""
    owner: Annotated[str, OMIT] = ""
    ports: list[ExternalPort] | None = None
    source: Annotated[str, OMIT] = ""
    tls: Annotated[list[ExternalTLS] | None, Name("TLS"), OMIT] = None


class LinkedService(Wire, frozen=True):
    """A service outside the mesh behind a terminating gateway."""

    ca_file: Annotated[str, OMIT] = ""
    cert_file: Annotated[str, OMIT] = ""
    disable_auto_host_rewrite: Annotated[bool, OMIT, WIRE_OMIT] = False
    external: Annotated[ExternalHost | None, OMIT, WIRE_OMIT] = None
    key_file: Annotated[str, OMIT] = ""
    name: str = ""
    sni: Annotated[str, OMIT] = ""
    namespace: NamespaceReference = ""


class TerminatingGatewayConfigEntry(Wire, frozen=True):
    """terminating-gateway: the traffic that leaves the mesh."""

    kind: str = ""
    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    services: list[LinkedService] | None = None
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class GlobalRateLimitConfig(Wire, frozen=True):
    """Calls per second on each server; None means no limit. With `priority` they override the servers' config files."""

    exclude_endpoints: Annotated[list[str] | None, Name("excludeEndpoints")] = None
    priority: Annotated[bool, Name("priority")] = False
    read_rate: float | None = None
    write_rate: float | None = None


class RateLimitMatch(Wire, frozen=True):
    """The calls that a limit is for: those that match all fields that are set.

    `caller` is a token's accessor ID or an address; `key` a prefix of keys; `method` an RPC method, or the part before
    its dot. Without a `namespace`, `key` and `service` are those of `default`; with "*", those of every namespace.
    """

    caller: Annotated[str, OMIT] = ""
    key: Annotated[str, OMIT] = ""
    method: Annotated[str, OMIT] = ""
    service: Annotated[str, OMIT] = ""
    namespace: NamespaceReference = ""


class GlobalRateLimitConfigEntry(Wire, frozen=True):
    """rate-limit: how many calls the servers accept. `match` and `expiration_time` are lictor's own."""

    config: Annotated[GlobalRateLimitConfig | None, Name("config")] = None
    expiration_time: Annotated[GoTime | None, OMIT] = None
    kind: str = ""
    match: Annotated[RateLimitMatch | None, OMIT] = None
    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""
