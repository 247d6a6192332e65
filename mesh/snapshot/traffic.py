"""Translates discovery chains into clusters and routes, for every kind of proxy that calls services."""

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, cast

import msgspec

from mesh import naming
from mesh.chains import L7_PROTOCOLS, dialed_routes, for_caller, match_of
from mesh.entries.direct_responses import authority_problem
from mesh.extensions import own
from mesh.localities import BY_LOCALITY
from mesh.requests import (
    DirectResponse,
    HashPolicy,
    HeaderChanges,
    Mirror,
    QueryMatch,
    Redirect,
    RequestMatch,
    RetryPolicy,
    Route,
    UpstreamExtension,
    WeightedCluster,
    header_match,
    require_presence,
)
from mesh.services.native import GRPC_ALPN
from mesh.snapshot.calls.callers import OwnLocality
from mesh.snapshot.calls.extensions import (
    cluster_extensions,
    decode_extensions,
    scale_copies,
    target_extensions,
)
from mesh.snapshot.dependencies import Chain, Endpoints, Instances, PeerRoots
from mesh.snapshot.draft import Draft
from mesh.snapshot.egress.hosts import ExternalTarget, external_cluster, find_host
from mesh.snapshot.locality_order import prioritize_endpoints, sort_targets
from mesh.snapshot.mesh_gateways import through_gateways
from mesh.snapshot.parts import (
    AppProtocol,
    Balancing,
    ClientTls,
    Cluster,
    Endpoint,
    Limits,
    OutlierDetection,
    TlsVersions,
    port_protocol,
)
from mesh.snapshot.route_filters import (
    compose_cors,
    compose_fault,
    compose_persistence,
    compose_regex_rewrite,
    pin_shares,
)
from mesh.snapshot.service_steering import is_steered, steer_cluster
from mesh.snapshot.settings import HEALTH_CHECK_KEYS, LIMIT_KEYS, Settings
from model.go.durations import SECOND
from model.kinds import CONNECT_PROXY
from model.namespaces import Stored, stored
from model.structs.api_gateway import HTTPHeaderFilter
from model.structs.catalog import EnvoyExtension, Upstream, referred_service
from model.structs.discovery_chain import (
    CompiledDiscoveryChain,
    DiscoveryFailover,
    DiscoveryGraphNode,
    DiscoveryResolver,
    DiscoveryRoute,
    DiscoverySplit,
    DiscoveryTarget,
)
from model.structs.routing import (
    BackendTLS,
    HTTPDirectResponse,
    HTTPHeaderModifiers,
    HTTPMirror,
    HTTPRedirect,
    LoadBalancer,
    ServiceResolverSubset,
    ServiceRouteDestination,
)
from model.structs.routing import (
    HashPolicy as HashPolicyConfig,
)

DEFAULT_TIMEOUT = 15.0
"""Seconds for which Envoy waits for a response unless it is configured otherwise."""
_DEFAULT_RING_SIZE = 1024
"""Envoy's default minimum size of a hash ring."""
RELAY_CERTIFICATE = "gateway-identity"
"""The name of the `KeyPair` with which a mesh gateway relays requests."""
PEER_CONNECTION_AGE = 30
"""Seconds for which an HTTP connection to a peer takes new requests."""


def alpn_protocols(protocol: AppProtocol) -> tuple[str, ...]:
    """Return the protocols that a listener offers in the TLS handshake; the first is the preferred one."""
    return {"http": ("http/1.1",), "http2": ("h2", "http/1.1"), "grpc": ("h2", "http/1.1")}.get(protocol, ())


class UpstreamOptions(NamedTuple):
    """A caller's options for an upstream, beyond the service's own entries."""

    limits: Limits = Limits()
    outliers: OutlierDetection = OutlierDetection()
    custom: str = ""
    """An Envoy cluster as JSON that replaces the one of the service itself."""
    outside: bool = False
    """Whether instances are outside the mesh: called at their registered addresses, in plain text or with `tls`."""
    tls: ClientTls | None = None
    dialed: int = 0
    """The port number of calls that were redirected to the proxy on their way to an external host."""
    relay_targets: frozenset[str] | None = None
    """For a mesh gateway that relays a peer's requests: the IDs of the only targets that get any."""


def parse_upstream_options(settings: Settings) -> UpstreamOptions:
    """Parse the options in an upstream's settings."""
    if not settings.items():
        return UpstreamOptions()
    limits, health = settings.section("limits", LIMIT_KEYS), settings.section("passive_health_check", HEALTH_CHECK_KEYS)
    return UpstreamOptions(
        Limits(
            connections=limits.count("max_connections"),
            pending_requests=limits.count("max_pending_requests"),
            requests=limits.count("max_concurrent_requests"),
        ),
        OutlierDetection(
            interval=health.duration("interval") or None,
            consecutive_failures=health.count("consecutive_5xx") or health.count("max_failures") or None,
            enforcing_percent=health.count("enforcing_consecutive_5xx", 100),
            consecutive_gateway_failures=health.count("consecutive_gateway_failure") or None,
            enforcing_gateway_percent=health.count("enforcing_consecutive_gateway_failure", 100),
            max_ejection_percent=health.count("max_ejection_percent", 100),
            base_ejection_time=health.duration("base_ejection_time") or None,
        ),
        settings.string("envoy_cluster_json"),
    )


class NamedTraffic(NamedTuple):
    """The clusters for connections whose own TLS asks for some server names; see `TCPRoute` for the number `dialed`."""

    server_names: tuple[str, ...]
    dialed: int
    clusters: tuple[WeightedCluster, ...]


class Traffic(NamedTuple):
    """The clusters for TCP connections, and the routes for HTTP requests, the first matching one first.

    `dialed` has other routes for calls that transparent proxies get at some port numbers.
    """

    protocol: AppProtocol
    clusters: tuple[WeightedCluster, ...]
    routes: tuple[Route, ...]
    dialed: Mapping[int, tuple[Route, ...]] = {}
    declared_protocol: str = ""
    """The protocol as declared in the entries; for `udp`, the effective protocol is "tcp"."""
    by_server_name: tuple[NamedTraffic, ...] = ()


def backend_tls(config: BackendTLS | None, certificate: str = "") -> ClientTls | None:
    """Convert the TLS to a service outside the mesh; `certificate` names the `KeyPair` to present."""
    if config is None:
        return None
    return ClientTls(
        config.sni,
        tuple(config.subject_alt_names or ()),
        mesh=False,
        ca_text=config.ca_certificates,
        system_roots=not config.ca_certificates and not config.insecure_skip_verify,
        certificate=certificate,
        versions=TlsVersions(maximum="TLSv1_3"),
    )


def single_cluster_traffic(cluster: str, protocol: AppProtocol) -> Traffic:
    """Return traffic that all goes to one cluster."""
    clusters = (WeightedCluster(cluster),)
    return Traffic(protocol, clusters, (Route(clusters, RequestMatch(path_prefix="/")),))


def inner_tls_traffic(draft: Draft, connections: Traffic, tls: ClientTls, http2: bool, limits: Limits) -> Traffic:
    """Return the traffic for requests to a program that has TLS of its own, over `connections` through the mesh."""
    protocol: AppProtocol = "http2" if http2 else "http"
    tls = msgspec.structs.replace(tls, alpn=alpn_protocols(protocol)[:1])
    shares = connections.routes[-1].clusters
    name = naming.inner_tls_cluster(hashlib.sha256(msgspec.json.encode((tls, shares))).hexdigest()[:12])
    draft.add_cluster(Cluster(name, discovery="internal", protocol=protocol, tls=tls, limits=limits, relays_to=shares))
    return single_cluster_traffic(name, protocol)


def chain_traffic(draft: Draft, dependency: Chain, trust_domain: str, options: UpstreamOptions) -> Traffic | None:
    """Return the traffic to a service by its chain; None while the chain is unknown or invalid."""
    chain = draft.require(dependency)
    if chain is None or not chain.nodes:
        return None
    return translate_chain(draft, chain, trust_domain, options, dependency.port.lower())


def translate_chain(
    draft: Draft, chain: CompiledDiscoveryChain, trust_domain: str, options: UpstreamOptions, port: str = ""
) -> Traffic:
    """Return the traffic by a chain that is known, and add its clusters."""
    return _ChainTranslator(draft, chain, trust_domain, options, port).traffic()


def compose_mirrors(
    draft: Draft, mirrors: Iterable[HTTPMirror], namespace: Stored, trust_domain: str, certificate: str = ""
) -> Iterator[Mirror]:
    """Yield the clusters that get copies of requests; `namespace` is that of the entry with the mirrors.

    They are services, so their own conditional routes do not apply; nor are mirrored requests mirrored again.
    `certificate` is as for `backend_tls`.
    """
    for mirror in mirrors:
        port = mirror.port.lower()
        chain = draft.require(draft.local_chain(referred_service(mirror, namespace), port))
        if chain is not None and chain.nodes:
            options = UpstreamOptions(outside=mirror.outside, tls=backend_tls(mirror.tls, certificate))
            for share in _ChainTranslator(draft, chain, trust_domain, options, port).default_clusters():
                yield Mirror(share.cluster, round(share.weight * mirror.percent / 100))


def peer_traffic(draft: Draft, upstream: Upstream, trust_domain: str, settings: Settings) -> Traffic | None:
    """Return the traffic to a service that a peer exports; the peer resolves it further.

    `upstream` has its namespace in stored form, which is that in the peer. `settings` are those of the upstream.
    """
    service, namespace, peer = upstream.destination_name, upstream.destination_namespace, upstream.destination_peer
    target = DiscoveryTarget(
        id=peer, service=service, namespace=namespace, peer=peer, mesh_gateway=upstream.mesh_gateway
    )
    port = upstream.destination_port.lower()
    instances = target_instances(draft, target, port)
    timeout = round((settings.milliseconds("connect_timeout_ms") or 5.0) * SECOND)
    node = DiscoveryGraphNode(
        type="resolver", resolver=DiscoveryResolver(connect_timeout=timeout, default=True, target=peer)
    )
    protocol = instances.protocol or settings.protocol  # A caller's defaults for all upstreams may not fit it.
    chain = CompiledDiscoveryChain(
        service_name=service,
        default=True,
        protocol=draft.protocol(protocol) if protocol in L7_PROTOCOLS else protocol,
        start_node=peer,
        nodes={peer: node},
        targets={peer: target},
    )
    return _ChainTranslator(draft, chain, trust_domain, parse_upstream_options(settings), port).traffic()


class _ChainTranslator:
    """Translates one chain. Its clusters are added to the draft."""

    def __init__(
        self, draft: Draft, chain: CompiledDiscoveryChain, trust_domain: str, options: UpstreamOptions, port: str = ""
    ) -> None:
        self._port = port
        self._draft = draft
        self._chain = chain
        self._namespace = stored(chain.namespace)
        self._trust_domain = trust_domain
        self._options = options
        self._is_relay = options.relay_targets is not None
        self._nodes = chain.nodes or {}
        self._targets = chain.targets or {}
        self._protocol = cast(AppProtocol, chain.protocol if chain.protocol in L7_PROTOCOLS else "tcp")

    def traffic(self) -> Traffic:
        if self._chain.tcp_routes:
            return self._tcp_traffic()
        start = for_caller(self._nodes[self._chain.start_node], self._draft.is_selected)
        if start.type == "router":
            routes = self._routes(start.routes or ())
            dialed = {number: (*self._routes(items), routes[-1]) for number, items in dialed_routes(start).items()}
            return Traffic(self._protocol, (), routes, dialed)
        route = self._route(DiscoveryRoute(next_node=self._chain.start_node))
        return Traffic(self._protocol, route.clusters, (route,), declared_protocol=self._chain.protocol)

    def _tcp_traffic(self) -> Traffic:
        """Return the traffic by the TCP routes up to the first that takes all of this proxy's connections."""
        named = []
        for route in self._chain.tcp_routes or ():
            if not self._draft.is_selected(route.definition.callers):
                continue
            clusters = tuple(self._weighted_cluster(split) for split in route.splits or () if split.weight)
            if not route.definition.server_names:
                break
            named.append(NamedTraffic(tuple(route.definition.server_names), route.definition.dialed_port, clusters))
        else:
            clusters = self._clusters_behind(self._chain.start_node)
        routes = (Route(clusters, RequestMatch(path_prefix="/")),)
        return Traffic("tcp", clusters, routes, declared_protocol=self._chain.protocol, by_server_name=tuple(named))

    def default_clusters(self) -> tuple[WeightedCluster, ...]:
        """Return the clusters of the default route."""
        start = self._nodes[self._chain.start_node]
        return self._clusters_behind(start.routes[-1].next_node if start.routes else self._chain.start_node)

    def _routes(self, routes: Iterable[DiscoveryRoute]) -> tuple[Route, ...]:
        return tuple(pin_shares(map(self._route, routes)))

    def _route(self, route: DiscoveryRoute) -> Route:
        destination, next_key = route.destination, route.next_node
        if destination.responds_directly:
            return Route(
                clusters=(),
                match=request_match(route),
                redirect=compose_redirect(destination.redirect) if destination.redirect is not None else None,
                direct_response=compose_direct_response(destination.direct_response),
                response_headers=header_changes(destination.response_headers),
                cors=compose_cors(destination.cors),
                fault=compose_fault(destination.fault),
            )
        balancer, has_no_default = self._nodes[next_key].load_balancer, _leads_to_declared(self._nodes, next_key)
        mirrors = () if self._is_relay else destination.mirrors or ()
        return Route(
            clusters=self._clusters_behind(next_key),
            match=request_match(route),
            prefix_rewrite=destination.prefix_rewrite,
            path_rewrite=destination.path_rewrite,
            regex_rewrite=compose_regex_rewrite(destination.regex_rewrite),
            cors=compose_cors(destination.cors),
            host=destination.host_rewrite,
            copies=tuple(compose_mirrors(self._draft, mirrors, self._namespace, self._trust_domain)),
            timeout=route_timeout(destination, self._nodes, next_key),
            idle_timeout=0
            if has_no_default and not destination.idle_timeout
            else timeout_seconds(destination.idle_timeout),
            retry=retry_policy(destination),
            request_headers=header_changes(destination.request_headers),
            response_headers=header_changes(destination.response_headers),
            has_splitter=self._nodes[next_key].type == "splitter",
            hash_on=hash_policies(balancer),
            fault=compose_fault(destination.fault),
            persistence=compose_persistence(destination.session_persistence),
            extensions=self._route_extensions(next_key) if self._protocol != "tcp" else (),
        )

    def _route_extensions(self, key: str) -> tuple[UpstreamExtension, ...]:
        """Return the extensions for a route: those of the called service, and of the others that it leads to."""
        node, own_extensions = self._nodes[key], self._chain.envoy_extensions or []
        result = [*self._request_extensions(own_extensions, self._namespace)]
        for next_key, weight in [(split.next_node, split.weight) for split in node.splits or ()] or [(key, 100)]:
            resolver = self._nodes[next_key].resolver
            if weight and resolver is not None and (target := self._targets[resolver.target]).envoy_extensions:
                others = [item for item in target.envoy_extensions if item not in own_extensions]
                extensions = self._request_extensions(others, target.service_ref.namespace)
                result += [scale_copies(extension, weight / 100) for extension in extensions]
        return tuple(result)

    def _request_extensions(
        self, extensions: Iterable[EnvoyExtension], namespace: Stored
    ) -> Iterator[UpstreamExtension]:
        """Yield those of a service's extensions that concern requests; `namespace` is the service's."""
        for extension, arguments in decode_extensions(self._draft, extensions):
            if isinstance(arguments, own.Sticky):
                yield extension
            elif isinstance(arguments, own.Mirror):
                mirror = HTTPMirror(arguments.service)
                copies = list(compose_mirrors(self._draft, [mirror], namespace, self._trust_domain))
                for copy in copies or [Mirror("")]:
                    yield scale_copies(msgspec.structs.replace(extension, cluster=copy.cluster), copy.share / 10_000)

    def _clusters_behind(self, key: str) -> tuple[WeightedCluster, ...]:
        """Return the clusters behind a node, with their shares."""
        node = self._nodes[key]
        if node.type == "resolver":
            return (WeightedCluster(self._resolver_cluster(node)),)
        return tuple(self._weighted_cluster(split) for split in node.splits or ())

    def _weighted_cluster(self, split: DiscoverySplit) -> WeightedCluster:
        (reached,) = self._clusters_behind(split.next_node)
        definition = split.definition
        return WeightedCluster(
            cluster=reached.cluster,
            weight=round(split.weight * 100),
            request_headers=header_changes(definition.request_headers if definition else None),
            response_headers=header_changes(definition.response_headers if definition else None),
        )

    def _resolver_cluster(self, node: DiscoveryGraphNode) -> str:
        """Add the cluster of a resolver and return its name; with failover it aggregates its targets' clusters."""
        resolver = node.resolver
        assert resolver is not None
        first = self._targets[resolver.target]
        name = self._cluster_name(first)
        timeout = resolver.connect_timeout / SECOND
        others = self._failover_targets(resolver.failover) if resolver.failover is not None else ()
        if not others:
            self._add_cluster(name, first, timeout, node.load_balancer)
            return name
        members = []
        targets = (first, *(self._targets[key] for key in others))
        has_healthy = any(item.endpoints and not item.is_last_resort for item in map(self._instances, targets))
        for target in targets:
            member = naming.failover_cluster(self._cluster_name(target))
            own_timeout = target.connect_timeout / SECOND or timeout
            self._add_cluster(member, target, own_timeout, node.load_balancer, has_failover=True)
            if has_healthy and self._instances(target).is_last_resort and member in self._draft.endpoints:
                self._draft.endpoints[member] = ()
            members.append(member)
        self._draft.add_cluster(
            Cluster(
                name,
                first.service,
                "failover",
                failover=tuple(members),
                protocol=self._protocol,
                connect_timeout=timeout,
                namespace=stored(first.namespace),
            )
        )
        return name

    def _failover_targets(self, failover: DiscoveryFailover) -> Sequence[str]:
        """Return the IDs of the failover targets, in their order."""
        targets, policy = failover.targets or (), failover.policy
        if policy is None or policy.mode != BY_LOCALITY:
            return targets
        instances = [(key, self._instances(self._targets[key])) for key in targets]
        return sort_targets(instances, self._draft.ask(OwnLocality()), policy)

    def _instances(self, target: DiscoveryTarget) -> Instances:
        if self._options.dialed and find_host(self._draft, target) is not None:
            return Instances()
        if self._is_relay and target.id not in (self._options.relay_targets or ()):
            return Instances()
        outside = self._options.outside and not target.peer
        return target_instances(self._draft, target, self._port_of(target), connect=not outside)

    def _port_of(self, target: DiscoveryTarget) -> str:
        return self._port if target.port is None else target.port

    def _cluster_name(self, target: DiscoveryTarget) -> str:
        if target.peer:
            name = naming.peer_cluster(target.service_ref, target.peer, self._trust_domain)
        else:
            name = target.name or target.sni
        if self._options.tls is not None:  # Routes may require different TLS settings for one service.
            name = naming.cluster_variant(name, hashlib.sha256(msgspec.json.encode(self._options.tls)).hexdigest()[:12])
        if self._options.outside:
            name = naming.outside_cluster(name)
        if self._is_relay:
            name = naming.relay_cluster(name)
        if self._options.dialed:
            name = naming.dialed_cluster(name, self._options.dialed)
        return naming.cluster_variant(name, self._chain.customization_hash, self._port_of(target))

    def _add_cluster(
        self,
        name: str,
        target: DiscoveryTarget,
        timeout: float,
        balancer: LoadBalancer | None,
        has_failover: bool = False,
    ) -> None:
        instances = self._instances(target)
        near_first = target.prioritize_by_locality is not None
        endpoints = (
            prioritize_endpoints(instances, self._draft.ask(OwnLocality())) if near_first else instances.endpoints
        )
        if target.peer:
            bundles = self._draft.require(PeerRoots(self._draft.datacenter, namespace=self._draft.namespace)) or ()
            self._draft.peers.update((bundle.peer, bundle) for bundle in bundles if bundle.peer == target.peer)
        outliers = self._options.outliers
        if outliers.max_ejection_percent is None and (has_failover or near_first or outliers != OutlierDetection()):
            # By default Envoy ejects at most 10% of the endpoints, so none in a small cluster. Keeping a last endpoint
            # is better than having none, unless there is a failover.
            max_ejection = 100 if has_failover or near_first else 50
            outliers = msgspec.structs.replace(outliers, max_ejection_percent=max_ejection)
        cluster = Cluster(
            name=name,
            service=target.service,
            protocol="downstream" if self._keeps_http_version(target) else self._protocol,
            tls=self._tls(target, instances),
            connect_timeout=timeout + instances.handshake_delay,
            limits=self._options.limits,
            outliers=outliers,
            balancing=subset_balancing(target.subset, balancer),
            last_resort=near_first or has_failover,  # A failover comes back to them only if no target has another.
            custom=self._options.custom if self._chain.default else "",
            namespace=stored(target.namespace),
            has_unproxied=self._has_unproxied(target, endpoints or ()),
            wake_timeout=instances.wake_timeout,
            max_headers_kb=target.max_request_headers_kb,
            max_connection_age=self._max_connection_age(target),
            extensions=cluster_extensions(
                self._draft, target_extensions(self._chain, target), target.service_subset, self._port_of(target)
            ),
        )
        if endpoints == () and not self._is_relay and (external := find_host(self._draft, target)) is not None:
            called = ExternalTarget(external, target, self._port_of(target), self._options.dialed)
            cluster = external_cluster(self._draft, cluster, called, self._trust_domain)
        elif is_steered(self._draft, instances):
            cluster, steered = steer_cluster(self._draft, cluster, instances, target.subset, self._port_of(target))
            endpoints = endpoints if steered is instances.endpoints else steered
        self._draft.add_cluster(cluster, endpoints)

    def _max_connection_age(self, target: DiscoveryTarget) -> int:
        """Return when connections are replaced: a peer's gateway chooses an instance only once for each."""
        if not target.peer or self._protocol == "tcp":
            return 0
        if self._protocol != "http" and self._options.limits.connections:
            return 0  # Old connections that long streams keep open would use up the limit.
        return PEER_CONNECTION_AGE

    def _has_unproxied(self, target: DiscoveryTarget, endpoints: Sequence[Endpoint]) -> bool:
        """Return whether a cluster needs plain text. A sidecar's is prepared, so that no rollout replaces it."""
        draft = self._draft
        if self._options.outside or target.peer or target.datacenter != draft.datacenter or not draft.calls_unproxied:
            return False
        return draft.service.kind == CONNECT_PROXY or any(item.is_unproxied for item in endpoints)

    def _keeps_http_version(self, target: DiscoveryTarget) -> bool:
        """Return whether a sidecar leaves the version to the caller: a port that is declared as HTTP may serve gRPC."""
        key = f"resolver:{target.id}"
        is_declared = key in self._nodes and _leads_to_declared(self._nodes, key)
        return is_declared and self._protocol == "http" and self._draft.service.kind == CONNECT_PROXY

    def _tls(self, target: DiscoveryTarget, instances: Instances) -> ClientTls | None:
        port, alpn = self._port_of(target), alpn_protocols(self._protocol)[:1]
        if self._options.outside and not target.peer:
            return self._options.tls and msgspec.structs.replace(self._options.tls, alpn=alpn)
        if instances.has_grpc_programs and self._protocol == "tcp":
            alpn = GRPC_ALPN
        elif not port:
            alpn = ()  # Envoy then offers the version of HTTP that it speaks.
        identity = naming.service_uri(target.service_ref, target.datacenter, self._trust_domain)
        return ClientTls(
            server_name=instances.server_name or target.sni,
            identities=instances.identities or (identity,),
            peer=target.peer,
            alpn=(port_protocol(port), *alpn) if port else alpn,
            versions=self._draft.tls_versions(incoming=False),
            certificate=RELAY_CERTIFICATE if self._is_relay else "",
        )


def reachable_instances(draft: Draft, dependency: Endpoints) -> Instances:
    """Return some instances, with the terminating gateways that lead to others of their subset and named port.

    A gateway's own registration has neither. Only a subset without endpoints in the mesh looks for gateways.
    """
    instances = draft.instances(dependency)
    gateways = instances.outside if dependency.port else ()
    if dependency.connect and dependency.filter and instances.endpoints == () and not gateways:
        gateways = draft.instances(msgspec.structs.replace(dependency, filter="")).outside
    if gateways and draft.instances(msgspec.structs.replace(dependency, connect=False)).endpoints:
        return msgspec.structs.replace(instances, endpoints=(*(instances.endpoints or ()), *gateways))
    return instances


def target_instances(draft: Draft, target: DiscoveryTarget, port: str = "", connect: bool = True) -> Instances:
    """Return the instances of a target, at a named port if given, or the gateways on the way to them.

    Without `connect` the endpoints are those of the service itself, not those in the mesh.
    """
    datacenter, namespace = draft.datacenter, stored(target.namespace)
    subset = target.subset
    is_remote = bool(target.peer) or target.datacenter != datacenter
    if target.peer:
        dependency = Endpoints(target.service, datacenter, peer=target.peer, port=port, namespace=namespace)
    else:
        dependency = Endpoints(
            target.service,
            target.datacenter,
            connect=connect,
            filter=subset.filter,
            only_passing=subset.only_passing,
            wan=is_remote,
            port=port,
            namespace=namespace,
        )
    instances = Instances()
    if not draft.registration.reads_http:  # The built-in proxy calls instances with warnings only as a last resort.
        instances = reachable_instances(draft, msgspec.structs.replace(dependency, only_passing=True))
    if instances.endpoints == () or instances.is_last_resort:
        instances = reachable_instances(draft, dependency)
    if target.peer and draft.namespace and instances.endpoints and not instances.peer_has_namespaces:
        # Its proxies could take this caller for the one of the same name in `default`.
        draft.add_problem(f"peer {target.peer} has no namespaces, so only services in default can call its services")
        instances = msgspec.structs.replace(instances, endpoints=())
    mode = target.mesh_gateway.mode
    if mode not in ("", "none", "local", "remote"):
        label = naming.service_label(target.service, namespace)
        draft.add_problem(f"{label}: unknown MeshGateway.Mode {mode!r}, using none")
    if not is_remote or not connect or mode not in ("local", "remote") or instances.endpoints == ():
        return instances  # Without a remote instance, the gateway would lead nowhere.
    if target.peer and mode == "remote":
        return instances  # The instances that a peer reports are its gateways.
    return through_gateways(draft, instances, datacenter if mode == "local" else target.datacenter)


# Parts of entries


def request_match(route: DiscoveryRoute) -> RequestMatch:
    """Convert the conditions of a route; without any it matches every path."""
    http = match_of(route.definition).http
    if http is None:
        return RequestMatch(path_prefix="/")
    headers = tuple(header_match(condition) for condition in http.header or ())
    may_refuse = route.destination.responds_directly or route.destination.fault is not None
    if not route.has_kubernetes_dialect and not may_refuse:  # Leaving a header out must not escape a refusal.
        headers = require_presence(headers)
    return RequestMatch(
        path_exact=http.path_exact,
        path_prefix=http.path_prefix or ("" if http.path_exact or http.path_regex else "/"),
        path_regex=http.path_regex,
        ignores_case=http.case_insensitive,
        methods=tuple(http.methods or ()),
        headers=headers,
        query=tuple(
            QueryMatch(condition.name, condition.present, condition.exact, condition.regex)
            for condition in http.query_param or ()
        ),
    )


def compose_redirect(config: HTTPRedirect) -> Redirect:
    """Convert a redirect of an entry."""
    path_field = {"path" if config.whole else "prefix": config.path}
    return Redirect(config.status or 302, config.scheme, config.host, config.port, **path_field)


def compose_direct_response(config: HTTPDirectResponse | None) -> DirectResponse | None:
    """Convert a direct response of an entry."""
    return DirectResponse(config.status, config.body) if config is not None else None


def header_changes(config: HTTPHeaderModifiers | HTTPHeaderFilter | None) -> HeaderChanges:
    """Convert changes to headers, without those that proxies reject."""
    if config is None:
        return HeaderChanges()
    written = (*(config.set or {}).items(), *(config.add or {}).items())
    return HeaderChanges(
        add=tuple(pair for pair in sorted((config.add or {}).items()) if is_changeable(pair[0])),
        set=tuple(pair for pair in sorted((config.set or {}).items()) if is_changeable(pair[0])),
        remove=tuple(filter(is_changeable, config.remove or ())),
        host=next((value for name, value in written if is_host_rewrite(name, value)), ""),
    )


def is_host_rewrite(header: str, value: str) -> bool:
    """Return whether setting a request's header gives it another, valid host."""
    return header.lower() in ("host", ":authority") and bool(value) and not authority_problem(value)


def is_changeable(header: str) -> bool:
    """Return whether an Envoy accepts a change of a header.

    One invalid change makes it reject all routes, and Consul's entries may contain such changes. Rewriting the host has
    its own setting.
    """
    return header.lower() not in ("", "host") and not header.startswith(":")


def retry_policy(destination: ServiceRouteDestination) -> RetryPolicy | None:
    """Return the retry policy that a route asks for; `mesh.snapshot.redelivery` adds the safe conditions."""
    conditions = list(destination.retry_on or ())
    if destination.retry_on_connect_failure and "connect-failure" not in conditions:
        conditions.append("connect-failure")
    if destination.retry_on_status_codes:
        conditions.append("retriable-status-codes")
    if not destination.has_retries:
        return None
    return RetryPolicy(
        destination.num_retries or 1,
        tuple(conditions),
        tuple(destination.retry_on_status_codes or ()),
        destination.per_try_timeout / SECOND or None,
        backoff=destination.retry_backoff / SECOND or None,
    )


def route_timeout(
    destination: ServiceRouteDestination, nodes: Mapping[str, DiscoveryGraphNode], next_key: str
) -> float | None:
    """Return a route's own timeout, or the longest of the services that it may lead to, as `timeout_seconds` does."""
    node = nodes[next_key]
    targets = [node, *(nodes[split.next_node] for split in node.splits or ())]
    service_timeouts = [item.resolver.request_timeout for item in targets if item.resolver is not None]
    no_limit = next((timeout for timeout in service_timeouts if timeout < 0), 0)
    timeout = timeout_seconds(destination.request_timeout or no_limit or max(service_timeouts, default=0))
    shares = (nodes[split.next_node].resolver for split in node.splits or () if split.weight)
    has_default = not destination.request_timeout and any(item and not item.request_timeout for item in shares)
    if has_default and timeout and timeout < DEFAULT_TIMEOUT:
        timeout = None  # A shorter timeout of one service must not end the requests to another.
    return 0 if timeout is None and _leads_to_declared(nodes, next_key) else timeout


def _leads_to_declared(nodes: Mapping[str, DiscoveryGraphNode], key: str) -> bool:
    """Return whether a node leads to a service whose requests have no default timeouts."""
    targets = (nodes[key], *(nodes[split.next_node] for split in nodes[key].splits or ()))
    return any(item.resolver is not None and item.resolver.declared for item in targets)


def timeout_seconds(nanoseconds: int) -> float | None:
    """Return a route's timeout in seconds: None is Envoy's default, 0 no limit (a negative time in entries)."""
    return max(nanoseconds, 0) / SECOND if nanoseconds else None


def hash_policies(balancer: LoadBalancer | None) -> tuple[HashPolicy, ...]:
    """Return the parts of a request that select its endpoint."""
    return tuple(_hash_policy(policy) for policy in (balancer.hash_policies if balancer is not None else None) or ())


def _hash_policy(config: HashPolicyConfig) -> HashPolicy:
    if config.source_ip:
        return HashPolicy("source_ip", terminal=config.terminal)
    cookie = config.cookie_config
    ttl = None
    if config.field == "cookie" and cookie is not None:
        ttl = 0.0 if cookie.session else max(0, cookie.ttl) / SECOND or None
    return HashPolicy(config.field, config.field_value, cookie.path if cookie is not None else "", ttl, config.terminal)


def subset_balancing(subset: ServiceResolverSubset, common: LoadBalancer | None) -> Balancing:
    """Return the load balancing of a subset: its own, or that of its service."""
    subset_balancer = subset.load_balancer
    return (
        compose_balancing(common)
        if subset_balancer is None
        else msgspec.structs.replace(compose_balancing(subset_balancer), hash_on=hash_policies(subset_balancer))
    )


def compose_balancing(balancer: LoadBalancer | None) -> Balancing:
    """Convert the load balancing of a resolver."""
    if balancer is None:
        return Balancing()
    least_request, ring_hash = balancer.least_request_config, balancer.ring_hash_config
    max_ring_size = ring_hash.maximum_ring_size if ring_hash is not None else 0
    return Balancing(
        policy=balancer.policy,
        choices=least_request.choice_count if least_request is not None else 0,
        # Envoy's own minimum may be above the maximum.
        minimum_ring_size=(ring_hash.minimum_ring_size if ring_hash is not None else 0)
        or min(max_ring_size, _DEFAULT_RING_SIZE),
        maximum_ring_size=max_ring_size,
    )
