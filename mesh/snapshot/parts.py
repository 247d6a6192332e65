"""The parts of a snapshot.

A `Listener` accepts connections. Its `FilterChain`s match connections, define their TLS, and pass them to a `TcpProxy`
or an `HttpProxy`; those lead to `Cluster`s, by name and through a `RouteTable`. The `Endpoint`s of clusters are kept
separately, because they change far more often.

    connection ─> Listener ─> FilterChain ─┬─> TcpProxy ───────────────────┬─> Cluster ─> Endpoints
                                           └─> HttpProxy ─> RouteTable ────┘
"""

from typing import Literal

import msgspec

from mesh import naming
from mesh.policies.authorization import Authorization, JwtProvider
from mesh.requests import HashPolicy, Normalization, Part, UpstreamExtension, VirtualHost, WeightedCluster
from mesh.wasm.references import Module, ModuleState
from model.namespaces import Stored
from model.structs.catalog import ServiceRef

AppProtocol = Literal["tcp", "http", "http2", "grpc"]
Discovery = Literal["endpoints", "static", "strict-dns", "logical-dns", "original-destination", "failover", "internal"]
PLAIN_TIMEOUT = 1.0
"""Seconds after which a silent caller counts as plaintext, if both are accepted: some servers speak first."""
TUNNEL_PROTOCOL = "lictor-udp"


class Leaf(Part, frozen=True):
    """The proxy's identity: certificate chain and key as PEM; it is valid until `valid_before` (seconds, Unix time)."""

    certificate: str
    private_key: str
    valid_before: float
    uri: str = ""

    def __repr__(self) -> str:
        return f"Leaf(uri={self.uri!r}, valid_before={self.valid_before!r})"


class TrustBundle(Part, frozen=True):
    """The roots (PEM) that verify the identities of a trust domain; `peer` is "" for this cluster's own."""

    trust_domain: str
    roots: tuple[str, ...]
    peer: str = ""
    further_ports_only: bool = False
    """Whether the peer reaches the default port of the service that asked only by the routes of mesh gateways."""
    revocations: int = 0
    """How often its cluster has revoked roots; see `mesh.snapshot.revocations`."""


class KeyPair(Part, frozen=True):
    """A gateway's certificate from outside the mesh: chain and key as PEM, found by `name`."""

    name: str
    certificate: str
    private_key: str
    in_files: bool = False

    def __repr__(self) -> str:
        return f"KeyPair(name={self.name!r})"


class TlsVersions(Part, frozen=True):
    """Bounds as in configuration entries (`TLSv1_2`, `TLS_RSA_WITH_AES_128_GCM_SHA256`); empty for defaults."""

    minimum: str = ""
    maximum: str = ""
    ciphers: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    """The groups for the key exchange, in the order of preference."""


class ServerTls(Part, frozen=True):
    """TLS for callers.

    `mutual`: they present a certificate of the mesh, or of one of `peers`. `certificate` is the name of a `KeyPair` to
    present instead of the proxy's leaf; with `sds_cluster` Envoy fetches it from there under that name. Callers from
    outside the mesh must present a certificate issued by the `client_roots` (PEM), unless `any_client` is set.
    """

    mutual: bool = True
    peers: tuple[str, ...] = ()
    certificate: str = ""
    sds_cluster: str = ""
    alpn: tuple[str, ...] = ()
    versions: TlsVersions = TlsVersions()
    handshake_timeout: float | None = None
    """Seconds for the handshake; None for the proxy's default."""
    client_roots: str = ""
    any_client: bool = False


class ClientTls(Part, frozen=True):
    """TLS towards a cluster.

    In the mesh the proxy presents its leaf, and the other side must have one of `identities` (SPIFFE IDs), verified by
    the roots of `peer`, or by our own if that is "". `alpn` is what the proxy offers: it names a port
    (`port_protocol`).

    Outside the mesh (`mesh` false) it verifies with `ca_file`, its contents (`ca_text`) or the proxy's environment
    variable that holds them (`ca_variable`), and presents `cert_file` and `key_file`; each may be "". With
    `system_roots` it trusts the system's CAs. Outside the mesh, `identities` are host names or URIs to match in place
    of the server name. `certificate` is the name of a `KeyPair` to present; in the mesh, instead of the leaf.
    """

    server_name: str
    identities: tuple[str, ...] = ()
    peer: str = ""
    mesh: bool = True
    ca_file: str = ""
    ca_text: str = ""
    ca_variable: str = ""
    cert_file: str = ""
    key_file: str = ""
    alpn: tuple[str, ...] = ()
    versions: TlsVersions = TlsVersions()
    system_roots: bool = False
    certificate: str = ""


class WorkloadLabels(Part, frozen=True):
    """What metrics say about an instance; "" where that is unknown. `host` is the DNS name of a Pod's Service."""

    name: str = ""
    namespace: str = ""
    principal: str = ""
    app: str = ""
    version: str = ""
    canonical_service: str = ""
    canonical_revision: str = ""
    host: str = ""


class Endpoint(Part, frozen=True):
    """The address of an instance: a host and port, or a Unix socket's path with port 0.

    Those with a higher `priority` get calls only while none with a lower one is healthy; they are 0, 1 and so on.
    """

    address: str
    port: int
    weight: int = 1
    priority: int = 0
    alternative: str = ""
    """Another IP address, which is tried when a connection to the first one fails."""
    workload: WorkloadLabels | None = None
    """That of a Pod."""
    is_unproxied: bool = False
    """Whether it is a Pod without a proxy, which is called in plain text if the cluster `has_unproxied`."""
    is_native: bool = False
    """Whether the service itself speaks the mesh's TLS there."""


class Limits(Part, frozen=True):
    """The maximum numbers of concurrent connections and requests to a cluster; None for the proxy's default."""

    connections: int | None = None
    pending_requests: int | None = None
    requests: int | None = None


class OutlierDetection(Part, frozen=True):
    """The ejection of failing endpoints; times in seconds, None for the proxy's default."""

    interval: float | None = None
    consecutive_failures: int | None = None
    enforcing_percent: int | None = None
    max_ejection_percent: int | None = None
    base_ejection_time: float | None = None
    consecutive_gateway_failures: int | None = None
    enforcing_gateway_percent: int | None = None


class Balancing(Part, frozen=True):
    """Load balancing over endpoints; `policy` is that of a service-resolver, "" for round robin.

    `hash_on` overrides that of routes: a route may lead to clusters that hash differently.
    """

    policy: str = ""
    choices: int = 0
    minimum_ring_size: int = 0
    maximum_ring_size: int = 0
    hash_on: tuple[HashPolicy, ...] = ()


class InstanceSelection(Part, frozen=True):
    """The subset and the named port of a service; see the dependency `Endpoints`."""

    filter: str = ""
    only_passing: bool = False
    port: str = ""


class Cluster(Part, frozen=True):
    """Instances that are called in the same way.

    With the `discovery` "endpoints", their endpoints are in `Snapshot.endpoints` under the same name. "static" clusters
    have their endpoints here, and so do those that resolve host names, to all their addresses ("strict-dns") or to the
    next one ("logical-dns", one name only). An "original-destination" connects to the caller's original target, and a
    "failover" to the first of the clusters in `failover` that has a healthy endpoint. An "internal" one leads to the
    listener with its name, which has no address. `connect_timeout` is in seconds.
    """

    name: str
    service: str = ""
    discovery: Discovery = "endpoints"
    endpoints: tuple[Endpoint, ...] = ()
    failover: tuple[str, ...] = ()
    protocol: AppProtocol | Literal["tunnel", "downstream"] = "tcp"
    """A cluster for tunnels has the protocol "tunnel"; with "downstream", requests keep their version of HTTP."""
    tls: ClientTls | None = None
    connect_timeout: float = 5.0
    limits: Limits = Limits()
    outliers: OutlierDetection | None = None
    balancing: Balancing = Balancing()
    keepalive: tuple[int, int, int] | None = None
    """TCP keep-alive: probes, idle seconds, seconds between probes; 0 for the system's."""
    last_resort: bool = False
    """Whether ejected endpoints get calls again once all of them are ejected."""
    initial_fetch_timeout: float | None = msgspec.field(default=None, name="patience")
    """Initial fetch timeout for endpoints, in seconds; 0 waits forever, None is the proxy's default."""
    custom: str = ""
    """A custom Envoy cluster as JSON, which replaces this one (`envoy_cluster_json`)."""
    namespace: Stored = ""
    extensions: tuple[UpstreamExtension, ...] = ()
    port: int = 0
    """For "original-destination": the port to connect to instead of the original one."""
    is_external: bool = False
    """Whether it leads to an external host."""
    has_unproxied: bool = False
    """Whether it may have endpoints without a proxy, to which `tls` does not apply."""
    wake_timeout: int = 0
    """Seconds for which calls may wait while its service starts on demand; 0 if that always runs."""
    has_default_limits: bool = True
    """Whether Envoy's default applies to the limits that neither `limits` nor an extension sets; else none does."""
    source_address: str = ""
    """The IPv4 address from which it connects; with "" the kernel chooses."""
    max_headers_kb: int = 0
    """The size of the headers that its service accepts; 0 for the default."""
    is_for_probes: bool = False
    """For "original-destination": each request names its destination, and gets a new connection."""
    is_transparent: bool = False
    """Whether requests keep their version and spelling, and idle connections are closed before the program would."""
    max_connection_age: int = 0
    """Seconds after which an HTTP connection takes no further requests; 0 for no limit."""
    relays_to: tuple[WeightedCluster, ...] = ()
    """For "internal": the clusters to which its listener relays the bytes. The snapshot does not list that listener."""
    by_node: InstanceSelection | None = None
    """Set if each proxy takes other ones of these instances, by its node; see `mesh.snapshot.service_steering`."""

    @property
    def service_label(self) -> str:
        """Its service, as `mesh.naming.service_label` names it; "" if it has none."""
        return self.service and naming.service_label(self.service, self.namespace)


def port_protocol(port: str) -> str:
    """Return the ALPN protocol by which callers name a port of a service, so its proxy can distinguish ports.

    Unlike a server name it needs no support from intermediate mesh gateways, which use the server name to choose
    subsets.
    """
    return f"lictor-port/{port.lower()}"


def tunnel_protocol(port: str) -> str:
    """Return the ALPN protocol by which callers request tunnels to a UDP port; "" for the default port."""
    return f"{TUNNEL_PROTOCOL}/{port.lower()}" if port else TUNNEL_PROTOCOL


class TcpProxy(Part, frozen=True, tag="tcp"):
    """Relays bytes to a cluster, or splits connections among several.

    With `by_server_name` the cluster is the one whose name is the caller's server name (SNI).
    """

    clusters: tuple[WeightedCluster, ...] = ()
    by_server_name: bool = False
    authorization: Authorization | None = None
    idle_timeout: float | None = None
    max_connections: int = 0
    connect_attempts: int = 1
    audit_denial: str = ""
    """For a built-in proxy's callers without TLS: the rule in audit mode that would deny all of them."""
    sends_port: bool = False
    """Whether it gives the dialed port as the server name; see `mesh.services.pod_addresses`."""
    pod_address: str = ""
    """The address at which it connects to the port in the caller's server name."""


class Probe(Part, frozen=True):
    """The request of a kubelet's probe or hook; `addresses` are those of the program, in the order to try them."""

    path: str
    port: int
    is_tls: bool
    addresses: tuple[str, ...]


class HttpProxy(Part, frozen=True, tag="http"):
    """Routes requests by the route table of that name.

    `client_certificate`: the caller's certificate in `x-forwarded-client-cert`. "set" replaces the header by the
    verified one, "append" adds it, "drop" removes the header. `authorized`: whether the route table has an
    authorization; without one no request is allowed. `max_headers_kb`: the size of a request's headers, 0 for the
    proxy's default. `cors`, `faults`, `persistence`: whether some routes have such settings. `tokens`: whether routes
    may require tokens.
    """

    routes: str
    protocol: AppProtocol = "http"
    client_certificate: Literal["set", "append", "drop"] = "drop"
    normalization: Normalization = Normalization()
    authorized: bool = False
    max_connections: int = 0
    max_headers_kb: int = 0
    cors: bool = False
    service: str = ""
    """The label of the service behind it, if callers should be notified of requests that did not reach it."""
    faults: bool = False
    persistence: bool = False
    tokens: bool = False
    marking: Authorization | None = None
    """The policies that need filters of their own: custom and audit policies, and those in a dry run.

    Its `audit_rules` are empty, not None, if the route table has some.
    """
    trust_domains: tuple[str, ...] = ()
    """Those whose certificates its chain accepts, if it has peers."""
    probe: Probe | None = None
    """What it does for every request, in place of routing it."""
    needs_host: bool = False
    """Whether it refuses a request without `Host`, which HTTP/1.0 allows."""


class UdpTunnel(Part, frozen=True, tag="tunnel"):
    """Terminates the tunnels of `UdpListener`s, and relays their datagrams to the UDP port of a cluster's endpoint.

    A sender cannot notice that a program has died, so tunnels are closed when `is_failing` changes.
    """

    cluster: str
    authorization: Authorization
    max_sessions: int
    is_failing: bool = False


class FilterChain(Part, frozen=True):
    """A match for connections, their TLS (None: plain), and the proxy that handles them.

    Empty conditions match everything: `server_names` are those that callers request by TLS, `protocols` their ALPN,
    `addresses` (an address or a CIDR block) and `port` the original destination of redirected connections, `sources`
    the addresses of callers; `plain_only` matches those without TLS.
    """

    proxy: TcpProxy | HttpProxy | UdpTunnel
    stat_prefix: str
    tls: ServerTls | None = None
    server_names: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    port: int = 0
    plain_only: bool = False
    sources: tuple[str, ...] = ()
    protocols: tuple[str, ...] = ()
    needs_server_name: bool = False
    """Whether policies depend on the server name that callers request."""
    pods: str = ""
    """In place of `addresses`, the cluster whose endpoints have them; its listener `finds_pods`.

    In a listener that `holds_calls`, any name under which the tables of `mesh.envoy.pod_directory` have them.
    """
    other_ports: tuple[int, ...] = ()
    """The ports at its addresses that it leaves to the default chain."""
    pod_ip_versions: tuple[int, ...] = ()
    """Those of the addresses of its `pods`."""
    relayed_names: tuple[str, ...] = ()
    """At a mesh gateway, the server names that it relays. For TCP: those whose relayed connections may stay."""
    leads_to_plugins: bool = False
    """Whether it leads to an internal listener in which plugins must see every request."""
    has_own_guards: bool = False
    """At one port of a Pod, whether an extension may refuse its calls that does not see those to unlisted ports."""
    callee: str = ""
    """In a listener that `holds_calls`: the name of its addresses in the tables, if it is only for inspection."""


class Listener(Part, frozen=True):
    """A listening address and port, or a Unix socket with its mode (octal string).

    A `redirected` listener gets connections to other destinations; `default` is for those that no chain matches.
    There, a chain with addresses and no port is for all ports at them that have no chain with the same addresses.
    """

    name: str
    address: str
    port: int
    direction: Literal["inbound", "outbound", ""]
    chains: tuple[FilterChain, ...]
    default: FilterChain | None = None
    redirected: bool = False
    socket_mode: str = ""
    balance_connections: bool = False
    """Whether connections are balanced over the proxy's threads."""
    upstream: str = ""
    """The label of the called service, for a listener of one upstream."""
    initial_fetch_timeout: float | None = msgspec.field(default=None, name="patience")
    """Initial fetch timeout for route tables, in seconds, as for a cluster's endpoints."""
    custom: str = ""
    """A custom Envoy listener as JSON, which replaces this one (`envoy_listener_json` …)."""
    normalization: Normalization = Normalization()
    """The request normalization of a custom listener; other listeners have it in `HttpProxy`."""
    authorizes_connections: bool = False
    """Whether a custom listener's rules decide about whole connections even where it reads HTTP."""
    is_dual_stack: bool = False
    """Whether a listener at `::` also accepts IPv4."""
    proxy_protocol: Literal["", "optional", "required"] = ""
    """Whether connections begin with the client's address, in the PROXY protocol."""
    trusted_hops: int | None = None
    """The number of proxies in front whose X-Forwarded-For is trusted. With None the header passes as it is."""
    reads_server_names: bool = False
    """Whether it reads them before any chain needs that, so that adding such a chain closes no connection."""
    keepalive: tuple[int, int, int] | None = None
    """TCP keep-alive towards its callers, as a cluster's; only on Linux."""
    finds_pods: bool = False
    """Whether it can have chains for `pods`, which take precedence over all others."""
    tls_ports: tuple[int, ...] = ()
    """The original ports of all calls with TLS, if known. Chains without TLS then come and go without closing those."""
    host_name: str = ""
    """For the built-in proxy: if its host has an address with this name, that replaces `address`."""
    holds_calls: bool = False
    """Whether the chains of services are in listeners of their own; see `mesh.envoy.first_calls`."""

    @property
    def is_transparent(self) -> bool:
        """Whether it gets the calls that a service makes to any address."""
        return self.redirected and self.direction == "outbound"


class Tunneling(Part, frozen=True):
    """The tunnels of a `UdpListener`: each ends after `idle_timeout` seconds without a datagram."""

    idle_timeout: float
    connect_attempts: int


class UdpListener(Part, frozen=True):
    """A UDP port, which relays the datagrams of each client, a session, to one endpoint of a cluster.

    With `tunneling` the endpoints are sidecars, else services outside the mesh.
    """

    name: str
    address: str
    port: int
    cluster: str
    stat_prefix: str = ""
    tunneling: Tunneling | None = None


class NameServer(Part, frozen=True):
    """A DNS server at a UDP port of the proxy's loopback interface.

    It either answers for `names` with their addresses and denies all other names in their domain, or forwards queries
    to the `recursors`.
    """

    name: str
    port: int
    domain: str = ""
    names: tuple[tuple[str, tuple[str, ...]], ...] = ()
    recursors: tuple[Endpoint, ...] = ()


class AccessLog(Part, frozen=True):
    """The log of requests and connections: "stdout", "stderr" or "file"; the format is JSON or a string, or ""."""

    type: str = "stdout"
    path: str = ""
    json_format: str = ""
    text_format: str = ""
    listener_logs: bool = True


class Telemetry(Part, frozen=True):
    """The access log and tracing of a proxy; `tracing` are custom Envoy settings (JSON), "" for none."""

    access_log: AccessLog | None = None
    tracing: str = ""
    workload: WorkloadLabels | None = None
    """The proxy's own, if an extension reports it."""
    hides_environment: bool = False
    """Whether spans must not show the proxy's environment, as it serves others too."""


class Extension(Part, frozen=True):
    """An entry of `EnvoyExtensions`, `arguments` as JSON.

    `upstream` is the label of the called service, or "" for the proxy's own.
    `envoy_version` has the versions of Envoy that it applies to, as `mesh.extensions.rules.version_matches` reads them.
    `cluster` is the cluster of the service that the extension itself calls.
    """

    name: str
    arguments: str = "{}"
    required: bool = False
    envoy_version: str = ""
    upstream: str = ""
    cluster: str = ""
    namespace: Stored | None = None
    """That of the services that the arguments name without one; None while namespaces are off."""
    parts: tuple[str, ...] = ()
    """If set, the only clusters and route tables that it applies to, with the chains that lead to them."""


class RouteTable(Part, frozen=True):
    """The routes of a listener. `authorization` is None where every caller is allowed.

    `any_port`: whether hosts also match with any port in the request, which need not be the listener's.
    `validates_clusters`: whether the table is rejected if it leads to a cluster that does not exist. `providers` are
    those of the `tokens` of its routes.
    """

    name: str
    hosts: tuple[VirtualHost, ...]
    authorization: Authorization | None = None
    any_port: bool = False
    validates_clusters: bool = False
    providers: tuple[JwtProvider, ...] = ()


class Snapshot(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The whole configuration of one proxy.

    `kind` is that of its registration: `connect-proxy`, `ingress-gateway`, `terminating-gateway`, `mesh-gateway` or
    `api-gateway`; `service` is the one that it represents. `trust` begins with this cluster's own roots.
    """

    proxy_id: str
    kind: str
    service: str
    datacenter: str
    trust_domain: str
    leaf: Leaf
    trust: tuple[TrustBundle, ...]
    listeners: tuple[Listener, ...] = ()
    routes: tuple[RouteTable, ...] = ()
    clusters: tuple[Cluster, ...] = ()
    endpoints: dict[str, tuple[Endpoint, ...]] = {}
    """By cluster name. If a cluster is missing, its endpoints are currently unknown, and proxies keep the old ones."""
    certificates: tuple[KeyPair, ...] = ()
    extensions: tuple[Extension, ...] = ()
    telemetry: Telemetry = Telemetry()
    name_servers: tuple[NameServer, ...] = ()
    udp_listeners: tuple[UdpListener, ...] = ()
    problems: tuple[str, ...] = ()
    """Settings that could not be applied, and why; the rest works."""
    has_unprivileged_code: bool = False
    """Whether it must not be served by an Envoy that holds other services' keys; see `mesh.proxy_code`."""
    namespace: Stored = ""
    further_services: tuple[ServiceRef, ...] = ()
    """The other services of a Pod, whose calls the proxy also accepts."""
    further_ids: tuple[str, ...] = ()
    """The IDs of their proxies' registrations."""
    modules: dict[str, Module] = {}
    """By the `arguments` of their plugins. Those that are not pulled yet are missing."""
    missing_modules: dict[str, ModuleState] = {}
    """The states of those."""
    awaits_modules: bool = False
    """Whether it has the earlier version of a plugin whose new module is being pulled."""
    counts_traffic: bool = False
    """Whether a built-in proxy is to count its connections and report them."""

    @property
    def service_ref(self) -> ServiceRef:
        """The service that the proxy represents."""
        return ServiceRef(self.service, self.namespace)

    @property
    def service_refs(self) -> tuple[ServiceRef, ...]:
        """All services whose calls the proxy accepts."""
        return (self.service_ref, *self.further_services)

    def find_cluster(self, name: str) -> Cluster | None:
        """Return the cluster of a name, also a shared one."""
        return next((item for item in self.clusters if item.name == name), None)

    def own_part(self) -> "Snapshot":
        """Return it without what it shares with other proxies; see `mesh.snapshot.calls.shared_parts`."""
        return self

    def whole(self) -> "Snapshot":
        """Return it with the shared parts among its own."""
        return self
