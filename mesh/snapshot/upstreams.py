"""The calls of a proxy to one upstream: its listener, or its filter chain in that of a transparent proxy."""

import msgspec

from mesh import naming
from mesh.chains import L7_PROTOCOLS, UDP
from mesh.naming import (
    PREPARED_QUERY,
)
from mesh.requests import VirtualHost
from mesh.services.central_defaults import UPSTREAM_ROUTERS, find_router
from mesh.services.native import GRPC_ALPN
from mesh.services.validation import to_octal_mode
from mesh.snapshot.datagrams import add_udp_listener
from mesh.snapshot.dependencies import (
    Chain,
    QueryResult,
)
from mesh.snapshot.draft import Draft, destination_of
from mesh.snapshot.endpoints import is_address
from mesh.snapshot.parts import (
    ClientTls,
    Cluster,
    FilterChain,
    HttpProxy,
    Listener,
    RouteTable,
    TcpProxy,
)
from mesh.snapshot.route_filters import with_filters
from mesh.snapshot.settings import EXACT_BALANCE, UPSTREAM_KEYS, Settings
from mesh.snapshot.traffic import Traffic, chain_traffic, parse_upstream_options, peer_traffic, single_cluster_traffic
from mesh.snapshot.unapplied_extensions import check_outbound_plugins
from model.go.durations import SECOND
from model.structs.catalog import ServiceRef, Upstream
from model.structs.discovery_chain import CompiledDiscoveryChain


class Upstreams:
    """Adds upstreams to a draft; they have their namespaces in stored form, as `Draft.upstreams`."""

    def __init__(self, draft: Draft, trust_domain: str) -> None:
        self._draft = draft
        self._trust_domain = trust_domain

    def _settings(self, upstream: Upstream) -> Settings:
        context = f"upstream {_service_label(upstream)}"
        return Settings(upstream.config, context, self._draft.add_problem, UPSTREAM_KEYS)

    def add_listener(self, upstream: Upstream) -> None:
        """Add a listener for one upstream."""
        if not upstream.local_bind_port and not upstream.local_bind_socket_path:
            return  # Transparent proxies reach it at its virtual address.
        settings = self._settings(upstream)
        traffic = self._traffic(upstream, settings)
        if traffic is None:
            return
        has_requests = traffic.declared_protocol in L7_PROTOCOLS or settings.protocol in L7_PROTOCOLS
        if not check_outbound_plugins(self._draft, _service_label(upstream), upstream.local_bind_port, has_requests):
            return
        chains = self._traffic_chains(upstream, traffic)
        address = self._draft.socket_path(upstream.local_bind_socket_path) or upstream.local_bind_address or "127.0.0.1"
        if address == "localhost":
            address = "127.0.0.1"
        is_name = not (is_address(address) or upstream.local_bind_socket_path)
        if is_name and self._draft.registration.reads_http:  # The built-in proxy resolves names.
            self._draft.add_problem(f"upstream {_service_label(upstream)}: {address} is not an IP address to listen on")
            return
        port = 0 if upstream.local_bind_socket_path else upstream.local_bind_port
        self._draft.listeners.append(
            Listener(
                naming.listener_name(_label(upstream), address, port or None),
                address,
                port,
                "outbound",
                tuple(chains),
                socket_mode=to_octal_mode(upstream.local_bind_socket_mode),
                balance_connections=bool(settings.choice("balance_outbound_connections", (EXACT_BALANCE,))),
                upstream=_service_label(upstream),
                custom=self._custom_listener(upstream, settings),
            )
        )
        if self._draft.listeners[-1].custom and (alias := self._cluster_alias(upstream)):
            cluster = self._draft.clusters[traffic.clusters[0].cluster]
            endpoints = self._draft.endpoints.get(cluster.name)
            self._draft.add_cluster(msgspec.structs.replace(cluster, name=alias), endpoints)
        if traffic.protocol == "tcp" and UDP in (traffic.declared_protocol, settings.protocol):
            add_udp_listener(self._draft, self._draft.listeners[-1], upstream, settings)

    def _cluster_alias(self, upstream: Upstream) -> str:
        """Return the name by which a listener that was written for Consul finds a cluster; "" if that is ours."""
        if upstream.destination_type == PREPARED_QUERY:
            datacenter = upstream.datacenter or self._draft.datacenter
            return naming.query_cluster_alias(upstream.destination_name, datacenter, self._trust_domain)
        bundle = self._draft.peers.get(upstream.destination_peer)
        if bundle is None or upstream.destination_port:
            return ""
        return naming.peer_cluster(destination_of(upstream), bundle.peer, bundle.trust_domain)

    def filter_chains(self, upstream: Upstream, addresses: tuple[str, ...], dialed: int = 0) -> list[FilterChain]:
        """Return the chains for calls to an upstream, or for those `dialed` at a number; none while it is unknown.

        Those after the first are for server names, each at its own port number.
        """
        traffic = self._traffic(upstream, self._settings(upstream))
        return self._traffic_chains(upstream, traffic, addresses, dialed) if traffic is not None else []

    def _traffic_chains(
        self, upstream: Upstream, traffic: Traffic, addresses: tuple[str, ...] = (), dialed: int = 0
    ) -> list[FilterChain]:
        chains = [self._traffic_chain(upstream, traffic, addresses, dialed)]
        taken = set[tuple[int, str]]()
        if traffic.by_server_name and not self._draft.registration.reads_http:
            self._draft.add_problem(f"upstream {_service_label(upstream)}: routes by ServerNames need Envoy")
            return chains
        for named in traffic.by_server_name:
            port = named.dialed if addresses else 0
            names = tuple(name for name in dict.fromkeys(named.server_names) if (port, name) not in taken)
            taken.update((port, name) for name in names)
            # At all ports, waiting for a handshake would delay every service whose server speaks first.
            if names and not dialed and (port or not addresses):
                proxy = TcpProxy(named.clusters)
                chains.append(msgspec.structs.replace(chains[0], proxy=proxy, server_names=names, port=port))
        return chains

    def _traffic(self, upstream: Upstream, settings: Settings) -> Traffic | None:
        if upstream.destination_type == PREPARED_QUERY:
            return self._query_traffic(upstream, settings)
        if upstream.destination_peer:
            return peer_traffic(self._draft, upstream, self._trust_domain, settings)
        dependency = with_own_router(self._draft, self._chain_dependency(upstream, settings))
        return chain_traffic(self._draft, dependency, self._trust_domain, parse_upstream_options(settings))

    def direct_connect_timeout(self, upstream: Upstream, chain: CompiledDiscoveryChain | None) -> float:
        """Return the seconds that a connection to one instance of an upstream may take; a peer's has no `chain`."""
        targets = (chain.targets or {}).values() if chain is not None else ()
        central = (item.connect_timeout / SECOND for item in targets if item.service_ref == destination_of(upstream))
        return self._settings(upstream).milliseconds("connect_timeout_ms") or next(central, 0) or 5.0

    def _traffic_chain(
        self, upstream: Upstream, traffic: Traffic, addresses: tuple[str, ...] = (), dialed: int = 0
    ) -> FilterChain:
        service, label = destination_of(upstream), _label(upstream, dialed)
        stat_prefix = naming.upstream_stats(service, upstream.datacenter or self._draft.datacenter)
        if upstream.destination_peer and upstream.destination_type != PREPARED_QUERY:
            stat_prefix = naming.peered_upstream_stats(service, upstream.destination_peer)
        if traffic.protocol == "tcp":
            return FilterChain(TcpProxy(traffic.clusters), stat_prefix, addresses=addresses)
        routes = traffic.dialed.get(dialed, traffic.routes)
        self._draft.routes[label] = RouteTable(label, (VirtualHost(label, ("*",), routes),))
        return FilterChain(with_filters(HttpProxy(label, traffic.protocol), routes), stat_prefix, addresses=addresses)

    def _chain_dependency(self, upstream: Upstream, settings: Settings) -> Chain:
        return Chain(
            upstream.destination_name,
            self._draft.datacenter,
            evaluate_in=upstream.datacenter or self._draft.datacenter,
            protocol=settings.protocol if self._draft.registration.reads_http else "tcp",
            connect_timeout=round((settings.milliseconds("connect_timeout_ms") or 0) * SECOND),
            gateway_mode=upstream.mesh_gateway.mode,
            port=upstream.destination_port.lower(),
            namespace=destination_of(upstream).namespace,
        )

    def _custom_listener(self, upstream: Upstream, settings: Settings) -> str:
        """Return the custom listener of an upstream.

        It is ignored if the service has routing entries, which it would otherwise disable.
        """
        custom = {key: settings.string(key) for key in ("envoy_listener_json", "envoy_cluster_json")}
        if any(custom.values()) and upstream.destination_type != PREPARED_QUERY and not upstream.destination_peer:
            chain = self._draft.require(self._chain_dependency(upstream, settings))
            if chain is not None and not chain.default:
                ignored_keys = " and ".join(key for key, value in custom.items() if value)
                reason = "the service has a router, splitter or resolver"
                self._draft.add_problem(f"upstream {_service_label(upstream)}: {ignored_keys} ignored, as {reason}")
                return ""
        return custom["envoy_listener_json"]

    def _query_traffic(self, upstream: Upstream, settings: Settings) -> Traffic | None:
        draft, datacenter = self._draft, upstream.datacenter or self._draft.datacenter
        origin = draft.datacenter if datacenter != draft.datacenter and draft.registration.reads_http else ""
        result = draft.require(QueryResult(upstream.destination_name, datacenter, origin))
        if result is None:
            return None
        options = parse_upstream_options(settings)
        name = naming.service_sni(ServiceRef(upstream.destination_name), datacenter, self._trust_domain)
        name = naming.cluster_variant(name, PREPARED_QUERY)  # A service may have the query's name.
        protocol = draft.protocol(settings.protocol)
        service = ServiceRef(result.service, result.namespace)
        identity = naming.service_uri(service, result.datacenter, self._trust_domain)
        server_name = naming.service_sni(service, result.datacenter, self._trust_domain)
        alpn = GRPC_ALPN if result.has_grpc_programs and protocol == "tcp" else ()
        cluster = Cluster(
            name,
            result.service,
            protocol=protocol,
            tls=ClientTls(server_name, (identity,), alpn=alpn, versions=draft.tls_versions(incoming=False)),
            connect_timeout=(settings.milliseconds("connect_timeout_ms") or 5.0) + result.handshake_delay,
            limits=options.limits,
            outliers=options.outliers,
            custom=options.custom,
            namespace=result.namespace,
            wake_timeout=result.wake_timeout,
        )
        draft.add_cluster(cluster, result.endpoints)
        return single_cluster_traffic(name, protocol)


def with_own_router(draft: Draft, dependency: Chain) -> Chain:
    """Return the chain of the router that a caller has for an upstream, if it has routes for the port."""
    routers = (draft.service.proxy.config or {}).get(UPSTREAM_ROUTERS)
    if not routers or not (router := find_router(routers, dependency.service, dependency.namespace, draft.namespace)):
        return dependency
    own = msgspec.structs.replace(dependency, service=router, namespace=draft.namespace)
    chain = draft.require(own)
    return own if chain is not None and (chain.has_router or chain.tcp_routes) else dependency


def _service_label(upstream: Upstream) -> str:
    return naming.service_label(upstream.destination_name, upstream.destination_namespace)


def _label(upstream: Upstream, dialed: int = 0) -> str:
    """Return the name of an upstream, unique among all that a proxy may have."""
    is_query, peer = upstream.destination_type == PREPARED_QUERY, upstream.destination_peer
    return naming.upstream_label(
        _service_label(upstream), is_query, upstream.destination_port, peer, upstream.datacenter, dialed
    )
