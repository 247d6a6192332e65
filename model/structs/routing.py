"""Configuration entries for traffic management: routers, splitters, resolvers."""

from typing import Annotated

from model.codec.wire import (
    OMIT,
    WIRE_OMIT,
    Duration,
    Float32,
    Name,
    NamespaceReference,
    OwnNamespace,
    ReadableDuration,
    Wire,
)


class HTTPHeaderModifiers(Wire, frozen=True):
    """Headers to add, set or remove."""

    add: Annotated[dict[str, str] | None, OMIT] = None
    remove: Annotated[list[str] | None, OMIT] = None
    set: Annotated[dict[str, str] | None, OMIT] = None


class ServiceRouteHTTPMatchHeader(Wire, frozen=True):
    """A condition on a header."""

    exact: Annotated[str, OMIT] = ""
    invert: Annotated[bool, OMIT] = False
    name: str = ""
    prefix: Annotated[str, OMIT] = ""
    present: Annotated[bool, OMIT] = False
    regex: Annotated[str, OMIT] = ""
    suffix: Annotated[str, OMIT] = ""


class ServiceRouteHTTPMatchQueryParam(Wire, frozen=True):
    """A condition on a query parameter."""

    exact: Annotated[str, OMIT] = ""
    name: str = ""
    present: Annotated[bool, OMIT] = False
    regex: Annotated[str, OMIT] = ""


class ServiceRouteHTTPMatch(Wire, frozen=True):
    """Conditions on a request, all of which must hold. `case_insensitive` applies to exact paths and prefixes."""

    case_insensitive: Annotated[bool, OMIT, WIRE_OMIT] = False
    header: Annotated[list[ServiceRouteHTTPMatchHeader] | None, OMIT] = None
    methods: Annotated[list[str] | None, OMIT] = None
    path_exact: Annotated[str, OMIT] = ""
    path_prefix: Annotated[str, OMIT] = ""
    path_regex: Annotated[str, OMIT] = ""
    query_param: Annotated[list[ServiceRouteHTTPMatchQueryParam] | None, OMIT] = None


class CallerSelector(Wire, frozen=True):
    """The callers with these `labels` in their metadata, in one of the `namespaces` if there are any.

    The namespace of a Pod is that of Kubernetes. For other callers, the `app` labels also match the service's name.
    """

    labels: Annotated[dict[str, str] | None, OMIT] = None
    namespaces: Annotated[list[str] | None, OMIT] = None


class ServiceRouteMatch(Wire, frozen=True):
    """The conditions of a route. It applies to calls to the named `port`, or else to the default port.

    With a `dialed_port`, it applies to calls that transparent proxies receive at that port number and would otherwise
    send to the default port; the other routes then do not apply to those calls. With `callers`, other
    proxies skip the route.
    """

    callers: Annotated[CallerSelector | None, OMIT, WIRE_OMIT] = None
    dialed_port: Annotated[int, OMIT, WIRE_OMIT] = 0
    http: Annotated[ServiceRouteHTTPMatch | None, OMIT] = None
    port: Annotated[str, OMIT, WIRE_OMIT] = ""


class HTTPRedirect(Wire, frozen=True):
    """The URL of a redirect; empty parts are those of the request.

    `path` replaces the matched prefix, or the `whole` path. The status is 302 by default.
    """

    scheme: Annotated[str, OMIT] = ""
    host: Annotated[str, OMIT] = ""
    port: Annotated[int, OMIT] = 0
    path: Annotated[str, OMIT] = ""
    whole: Annotated[bool, OMIT] = False
    status: Annotated[int, OMIT] = 0


class HTTPDirectResponse(Wire, frozen=True):
    """A fixed response, without any service."""

    status: int = 0
    body: Annotated[str, OMIT] = ""


class HTTPFault(Wire, frozen=True):
    """Injected faults: some requests wait for a `delay`, and some get a `status` or a `grpc_status` at once."""

    delay: Annotated[ReadableDuration, OMIT] = 0
    delay_percent: float = 100.0
    status: Annotated[int, OMIT] = 0
    status_percent: float = 100.0
    grpc_status: Annotated[int, Name("GRPCStatus"), OMIT, WIRE_OMIT] = 0


class SessionPersistence(Wire, frozen=True):
    """Pins a client to one instance, by a `cookie` or by a `header` that it sends back.

    Without a `lifetime` the cookie lasts until the browser is closed.
    """

    cookie: Annotated[str, OMIT] = ""
    header: Annotated[str, OMIT] = ""
    lifetime: Annotated[ReadableDuration, OMIT] = 0


class BackendTLS(Wire, frozen=True):
    """TLS to a service outside the mesh, verified by `ca_certificates` (PEM), or else by those of the system.

    Its certificate must have one of the `subject_alt_names`, which are host names or URIs; without any, the `sni`.
    With `insecure_skip_verify` any certificate will do. Such TLS may also lead to a program in the mesh, inside the
    mesh's own TLS, which verifies the service; `http2` is then the version of its requests.
    """

    sni: Annotated[str, Name("SNI")] = ""
    ca_certificates: Annotated[str, Name("CACertificates"), OMIT] = ""
    subject_alt_names: Annotated[list[str] | None, OMIT] = None
    insecure_skip_verify: Annotated[bool, OMIT, WIRE_OMIT] = False
    http2: Annotated[bool, Name("HTTP2"), OMIT, WIRE_OMIT] = False


class HTTPMirror(Wire, frozen=True):
    """A service that gets copies of requests, at its named `port` or the default one; its responses are ignored."""

    name: str = ""
    percent: float = 100.0
    outside: Annotated[bool, OMIT] = False
    port: Annotated[str, OMIT, WIRE_OMIT] = ""
    tls: Annotated[BackendTLS | None, Name("TLS"), OMIT, WIRE_OMIT] = None
    namespace: NamespaceReference = ""


class HTTPCors(Wire, frozen=True):
    """Sites whose pages may call a service (CORS).

    Origins are `https://shop.example`, with `*` for a part of the host, or `*` for all. `*` also stands for all methods
    and headers. `max_age` is how long browsers cache the response. `origin_patterns` are regular expressions for
    further origins. With `forward_preflights`, the service responds to the preflight requests of other sites.
    """

    allow_origins: list[str] | None = None
    allow_methods: list[str] | None = None
    allow_headers: list[str] | None = None
    expose_headers: list[str] | None = None
    allow_credentials: bool = False
    max_age: ReadableDuration = 0
    origin_patterns: Annotated[list[str] | None, OMIT, WIRE_OMIT] = None
    forward_preflights: Annotated[bool, OMIT, WIRE_OMIT] = False


class RegexRewrite(Wire, frozen=True):
    r"""Replaces the parts of a path that match a `pattern`; in the `substitution`, `\1` stands for its first group."""

    pattern: str = ""
    substitution: str = ""


class ServiceRouteDestination(Wire, frozen=True):
    """The destination of a route, and changes to its requests.

    A `redirect` or a `direct_response` responds at once. `path_rewrite` replaces the whole path, `host_rewrite` the
    host; `mirrors` get copies. Each attempt may take `per_try_timeout`, and is repeated if `retry_on` has
    gateway-error, 5xx or reset, after up to `retry_backoff`. `port` is a named port of the service. Consul has none of
    these, nor `cors`, `fault`, `regex_rewrite` and `session_persistence`.
    """

    cors: Annotated[HTTPCors | None, Name("CORS"), OMIT, WIRE_OMIT] = None
    direct_response: Annotated[HTTPDirectResponse | None, OMIT, WIRE_OMIT] = None
    fault: Annotated[HTTPFault | None, OMIT, WIRE_OMIT] = None
    host_rewrite: Annotated[str, OMIT, WIRE_OMIT] = ""
    idle_timeout: Annotated[ReadableDuration, OMIT, WIRE_OMIT] = 0
    mirrors: Annotated[list[HTTPMirror] | None, OMIT, WIRE_OMIT] = None
    namespace: Annotated[str, OMIT] = ""
    num_retries: Annotated[int, OMIT] = 0
    partition: Annotated[str, OMIT] = ""
    path_rewrite: Annotated[str, OMIT, WIRE_OMIT] = ""
    per_try_timeout: Annotated[ReadableDuration, OMIT, WIRE_OMIT] = 0
    port: Annotated[str, OMIT, WIRE_OMIT] = ""
    prefix_rewrite: Annotated[str, OMIT] = ""
    redirect: Annotated[HTTPRedirect | None, OMIT, WIRE_OMIT] = None
    regex_rewrite: Annotated[RegexRewrite | None, OMIT, WIRE_OMIT] = None
    request_headers: Annotated[HTTPHeaderModifiers | None, OMIT] = None
    request_timeout: Annotated[ReadableDuration, OMIT] = 0
    response_headers: Annotated[HTTPHeaderModifiers | None, OMIT] = None
    retry_backoff: Annotated[ReadableDuration, OMIT, WIRE_OMIT] = 0
    retry_on: Annotated[list[str] | None, OMIT] = None
    retry_on_connect_failure: Annotated[bool, OMIT] = False
    retry_on_status_codes: Annotated[list[int] | None, OMIT] = None
    service: Annotated[str, OMIT] = ""
    service_subset: Annotated[str, OMIT] = ""
    session_persistence: Annotated[SessionPersistence | None, OMIT, WIRE_OMIT] = None

    @property
    def responds_directly(self) -> bool:
        """Whether the response comes without any service."""
        return self.redirect is not None or self.direct_response is not None

    @property
    def has_retries(self) -> bool:
        """Whether retries are configured."""
        return bool(self.num_retries or self.retry_on or self.retry_on_connect_failure or self.retry_on_status_codes)


class ServiceRoute(Wire, frozen=True):
    """One route of a service-router."""

    destination: Annotated[ServiceRouteDestination | None, OMIT] = None
    match: Annotated[ServiceRouteMatch | None, OMIT] = None


class ServiceRouterConfigEntry(Wire, frozen=True):
    """service-router: routes by the request."""

    kind: str = ""
    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    routes: list[ServiceRoute] | None = None
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class ServiceSplit(Wire, frozen=True):
    """One share of a service-splitter; it goes to the named `port`, or else to the one that was called."""

    namespace: Annotated[str, OMIT] = ""
    partition: Annotated[str, OMIT] = ""
    port: Annotated[str, OMIT, WIRE_OMIT] = ""
    request_headers: Annotated[HTTPHeaderModifiers | None, OMIT] = None
    response_headers: Annotated[HTTPHeaderModifiers | None, OMIT] = None
    service: Annotated[str, OMIT] = ""
    service_subset: Annotated[str, OMIT] = ""
    weight: Float32 = 0.0


class ServiceSplitterConfigEntry(Wire, frozen=True):
    """service-splitter: shares of the traffic."""

    kind: str = ""
    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    splits: list[ServiceSplit] | None = None
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""


class CookieConfig(Wire, frozen=True):
    """A cookie for hash-based load balancing, created when absent."""

    path: Annotated[str, OMIT] = ""
    session: Annotated[bool, OMIT] = False
    ttl: Annotated[Duration, OMIT] = 0


class HashPolicy(Wire, frozen=True):
    """The part of a request that load balancing hashes."""

    cookie_config: Annotated[CookieConfig | None, OMIT] = None
    field: Annotated[str, OMIT] = ""
    field_value: Annotated[str, OMIT] = ""
    source_ip: Annotated[bool, OMIT] = False
    terminal: Annotated[bool, OMIT] = False


class LeastRequestConfig(Wire, frozen=True):
    """The number of endpoints that least-request balancing compares."""

    choice_count: Annotated[int, OMIT] = 0


class RingHashConfig(Wire, frozen=True):
    """Bounds of the hash ring."""

    maximum_ring_size: Annotated[int, OMIT] = 0
    minimum_ring_size: Annotated[int, OMIT] = 0


class LoadBalancer(Wire, frozen=True):
    """The load balancing over endpoints."""

    hash_policies: Annotated[list[HashPolicy] | None, OMIT] = None
    least_request_config: Annotated[LeastRequestConfig | None, OMIT] = None
    policy: Annotated[str, OMIT] = ""
    ring_hash_config: Annotated[RingHashConfig | None, OMIT] = None


class ServiceResolverSubset(Wire, frozen=True):
    """A named subset of a service's instances.

    It may have its own load balancer and timeout, in place of the service's; Consul does not support this.
    """

    connect_timeout: Annotated[ReadableDuration, OMIT, WIRE_OMIT] = 0
    filter: Annotated[str, OMIT] = ""
    load_balancer: Annotated[LoadBalancer | None, OMIT, WIRE_OMIT] = None
    only_passing: Annotated[bool, OMIT] = False


class ServiceResolverRedirect(Wire, frozen=True):
    """Another service that replaces this one."""

    datacenter: Annotated[str, OMIT] = ""
    namespace: Annotated[str, OMIT] = ""
    partition: Annotated[str, OMIT] = ""
    peer: Annotated[str, OMIT] = ""
    sameness_group: Annotated[str, OMIT, WIRE_OMIT] = ""
    service: Annotated[str, OMIT] = ""
    service_subset: Annotated[str, OMIT] = ""


class ServiceResolverFailoverPolicy(Wire, frozen=True):
    """The order of the failover targets."""

    mode: Annotated[str, OMIT] = ""
    regions: Annotated[list[str] | None, OMIT] = None


class PrioritizeByLocality(Wire, frozen=True):
    """Whether nearby instances are preferred."""

    mode: Annotated[str, OMIT] = ""


class ServiceResolverFailoverTarget(Wire, frozen=True):
    """A failover target."""

    datacenter: Annotated[str, OMIT] = ""
    namespace: Annotated[str, OMIT] = ""
    partition: Annotated[str, OMIT] = ""
    peer: Annotated[str, OMIT] = ""
    service: Annotated[str, OMIT] = ""
    service_subset: Annotated[str, OMIT] = ""


class ServiceResolverFailover(Wire, frozen=True):
    """The targets when no instance is healthy."""

    datacenters: Annotated[list[str] | None, OMIT] = None
    namespace: Annotated[str, OMIT] = ""
    policy: Annotated[ServiceResolverFailoverPolicy | None, OMIT, WIRE_OMIT] = None
    sameness_group: Annotated[str, OMIT, WIRE_OMIT] = ""
    service: Annotated[str, OMIT] = ""
    service_subset: Annotated[str, OMIT] = ""
    targets: Annotated[list[ServiceResolverFailoverTarget] | None, OMIT] = None


class TCPRoute(Wire, frozen=True):
    """Divides the connections to a service among `splits`, where its protocol has no requests; the first match applies.

    It may be for some `callers`, some named `ports` ("" is the default one), and the `server_names` of the caller's
    own TLS, which may begin with `*.`. Transparent proxies look for those at the number `dialed_port` only.
    """

    callers: Annotated[CallerSelector | None, OMIT] = None
    dialed_port: Annotated[int, OMIT] = 0
    ports: Annotated[list[str] | None, OMIT] = None
    server_names: Annotated[list[str] | None, OMIT] = None
    splits: list[ServiceSplit] | None = None


class ServiceResolverConfigEntry(Wire, frozen=True):
    """service-resolver: the instances that a name resolves to."""

    connect_timeout: Annotated[ReadableDuration, OMIT] = 0
    default_subset: Annotated[str, OMIT] = ""
    failover: Annotated[dict[str, ServiceResolverFailover] | None, OMIT] = None
    kind: str = ""
    load_balancer: Annotated[LoadBalancer | None, OMIT] = None
    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    prioritize_by_locality: Annotated[PrioritizeByLocality | None, OMIT, WIRE_OMIT] = None
    redirect: Annotated[ServiceResolverRedirect | None, OMIT] = None
    request_timeout: Annotated[ReadableDuration, OMIT, WIRE_OMIT] = 0
    subsets: Annotated[dict[str, ServiceResolverSubset] | None, OMIT] = None
    tcp_routes: Annotated[list[TCPRoute] | None, Name("TCPRoutes"), OMIT, WIRE_OMIT] = None
    hash: Annotated[int, OMIT, WIRE_OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""
