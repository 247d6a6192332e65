"""The inbound side of a sidecar: calls from the mesh to each port of the service, and exposed paths."""

from collections.abc import Iterator, Mapping

import msgspec

from mesh import naming
from mesh.chains import UDP
from mesh.entries.defaults import PERMISSIVE
from mesh.entries.headers import MAX_HEADERS_KB
from mesh.extensions.rules import PLAIN_CALLERS, validated_providers
from mesh.naming import LOCAL_CLUSTER, PERMISSIVE_LISTENER, PUBLIC_LISTENER
from mesh.services.central_defaults import PORT_PROTOCOLS
from mesh.snapshot.authorization import compose_authorization, for_plain_callers, for_port
from mesh.snapshot.datagrams import compose_tunnel_chains
from mesh.snapshot.draft import Draft
from mesh.snapshot.endpoints import is_address
from mesh.snapshot.parts import (
    AppProtocol,
    Cluster,
    Endpoint,
    FilterChain,
    HttpProxy,
    Listener,
    ServerTls,
    TcpProxy,
    UdpTunnel,
    port_protocol,
)
from mesh.snapshot.requests import (
    Authorization,
    Normalization,
    RequestMatch,
    Route,
    RouteTable,
    VirtualHost,
    WeightedCluster,
)
from mesh.snapshot.settings import EXACT_BALANCE
from mesh.snapshot.traffic import alpn_protocols
from model.structs.catalog import ExposePath

_HTTP2 = ("http2", "grpc")


def add_public_listener(draft: Draft, trust_domain: str) -> None:
    """Add the listener for calls from the mesh, and a cluster for each port of the service itself."""
    proxy, settings = draft.service.proxy, draft.settings
    address = settings.string("bind_address") or draft.bind_address
    port = int(settings.number("bind_port", 0, 65535) or draft.service.port)
    custom_listener = settings.string("envoy_public_listener_json")
    validated = validated_providers(proxy.envoy_extensions)
    authorization_rules = compose_authorization(
        draft, proxy.destination_service_name, draft.namespace, trust_domain, validated
    )
    protocols = settings.section(PORT_PROTOCOLS)
    # The default port is called without a name, and also by its name if that has a different protocol.
    port_numbers = {
        item.name.lower(): item.port
        for item in proxy.local_service_ports or ()
        if not item.default or protocols.string(item.name) not in ("", settings.string("protocol"))
    }
    protocol = draft.protocol(settings.string("protocol"))
    _add_local_cluster(draft, "", proxy.local_service_port, protocol)
    # A custom listener has routes of its own, so the rules are part of the chain.
    chains = [_compose_chain(draft, authorization_rules, "", "tcp" if custom_listener else protocol)]
    tunnels = []
    if settings.string("protocol") == UDP:
        names = {item.name.lower() for item in proxy.local_service_ports or ()} - port_numbers.keys()
        tunnels += compose_tunnel_chains(draft, chains[0], ("", *sorted(names)))
    for name, number in port_numbers.items():
        declared = protocols.string(name) or settings.string("protocol")
        _add_local_cluster(draft, name, number, draft.protocol(declared))
        chains.append(_compose_chain(draft, authorization_rules, name, draft.protocol(declared)))
        if declared == UDP:
            tunnels += compose_tunnel_chains(draft, chains[-1], (name,))
    if proxy.mutual_tls_mode == PERMISSIVE:
        numbers = {number: name for name, number in (*port_numbers.items(), ("", proxy.local_service_port))}
        chains += _plain_chains(
            draft, authorization_rules, dict(zip(("", *port_numbers), chains, strict=True)), numbers
        )
    draft.listeners.append(
        Listener(
            naming.listener_name(PUBLIC_LISTENER, address, port),
            address,
            port,
            "inbound",
            (*chains, *tunnels),
            redirected=proxy.mutual_tls_mode == PERMISSIVE,
            balance_connections=bool(settings.choice("balance_inbound_connections", (EXACT_BALANCE,))),
            custom=custom_listener,
            normalization=draft.normalization(authorization_rules.matches_paths)
            if custom_listener
            else Normalization(),
        )
    )


def _plain_chains(
    draft: Draft, authorization: Authorization, secure: Mapping[str, FilterChain], numbers: Mapping[int, str]
) -> Iterator[FilterChain]:
    """Yield the chains for callers without TLS, which services have while they migrate into the mesh.

    Calls to the service's own ports (`numbers`, with their names) that are redirected here get through. With the
    extension for plain callers, so do calls to the proxy's port, and intentions apply. `secure` has the chains for TLS.
    """
    checks_plain_callers = any(item.name == PLAIN_CALLERS for item in draft.service.proxy.envoy_extensions or ())

    def proxy_for(port: str) -> TcpProxy | HttpProxy:
        if not checks_plain_callers:
            return TcpProxy((WeightedCluster(naming.local_cluster_name(port)),))
        proxy = secure[port].proxy
        assert not isinstance(proxy, UdpTunnel)
        at_port = draft.routes[proxy.routes].authorization if isinstance(proxy, HttpProxy) else None
        return _plain_proxy(draft, for_plain_callers(at_port or authorization), proxy)

    for number, name in numbers.items():
        yield FilterChain(proxy_for(name), PERMISSIVE_LISTENER, port=number)
    if checks_plain_callers:
        yield FilterChain(proxy_for(""), PERMISSIVE_LISTENER, plain_only=True)


def _plain_proxy(draft: Draft, authorization: Authorization, secure: TcpProxy | HttpProxy) -> TcpProxy | HttpProxy:
    """Return a copy of the proxy for TLS callers, with the rules for plaintext callers."""
    if isinstance(secure, TcpProxy):  # Plaintext callers are indistinguishable, so the decision is known here.
        is_allowed = all(
            rule.action == "allow" and not rule.permissions and not rule.jwt for rule in authorization.rules
        )
        return TcpProxy(secure.clusters if is_allowed else (), max_connections=secure.max_connections)
    table = naming.plain_routes(secure.routes)
    draft.routes[table] = msgspec.structs.replace(draft.routes[secure.routes], name=table, authorization=authorization)
    return msgspec.structs.replace(secure, routes=table, client_certificate="drop")


def _add_local_cluster(draft: Draft, port: str, number: int, protocol: AppProtocol) -> None:
    proxy, settings = draft.service.proxy, draft.settings
    own_host, colon, own_port = settings.string("local_service_address").rpartition(":")
    if proxy.local_service_socket_path:
        local = Endpoint(proxy.local_service_socket_path, 0)
    elif colon and not port and own_port.isascii() and own_port.isdigit() and 0 < int(own_port) <= 65535:
        local = Endpoint(own_host.strip("[]") or "127.0.0.1", int(own_port))
    else:
        local = Endpoint(proxy.local_service_address or "127.0.0.1", number)
    draft.add_cluster(
        Cluster(
            naming.local_cluster_name(port),
            proxy.destination_service_name,
            "static",
            (local,),
            protocol=protocol,
            connect_timeout=settings.milliseconds("local_connect_timeout_ms") or 5.0,
            custom="" if port else settings.string("envoy_local_cluster_json"),
            namespace=draft.namespace,
        )
    )


def _compose_chain(draft: Draft, authorization_rules: Authorization, port: str, protocol: AppProtocol) -> FilterChain:
    """Return the chain for calls to a port, which callers name by their ALPN; "" for the default port."""
    settings = draft.settings
    max_connections = settings.count("max_inbound_connections") or 0
    destination = (WeightedCluster(naming.local_cluster_name(port)),)
    handler: TcpProxy | HttpProxy
    if protocol == "tcp":
        handler = TcpProxy(destination, authorization=authorization_rules, max_connections=max_connections)
    else:
        table = naming.public_routes(port)
        handler = HttpProxy(
            table,
            protocol,
            draft.client_certificate,
            draft.normalization(authorization_rules.matches_paths),
            True,
            max_connections,
            min(settings.count("max_request_headers_kb") or 0, MAX_HEADERS_KB),
            service=naming.service_label(authorization_rules.service, draft.namespace),
        )
        route = Route(
            destination,
            RequestMatch(path_prefix="/"),
            timeout=settings.milliseconds("local_request_timeout_ms"),
            idle_timeout=settings.milliseconds("local_idle_timeout_ms"),
        )
        at_port = for_port(authorization_rules, draft.clusters[naming.local_cluster_name(port)].endpoints[0].port)
        draft.routes[table] = RouteTable(table, (VirtualHost(table, ("*",), (route,)),), at_port)
    peers = tuple(name for name, _ in authorization_rules.peers)
    tls = ServerTls(
        peers=peers,
        alpn=alpn_protocols(protocol),
        versions=draft.tls_versions(incoming=True),
        handshake_timeout=settings.milliseconds("handshake_timeout_ms"),
    )
    return FilterChain(handler, PUBLIC_LISTENER, tls, protocols=(port_protocol(port),) if port else ())


def add_exposed_paths(draft: Draft) -> None:
    """Add listeners outside the mesh for single paths, as health checks and metrics need them."""
    proxy = draft.service.proxy
    used_ports = set()
    for path in (*(proxy.expose.paths or ()), *draft.registration.exposed):
        if path.listener_port in used_ports:
            draft.add_problem(f"{path.path} is not exposed: another path has the port {path.listener_port}")
            continue
        used_ports.add(path.listener_port)
        port = path.local_path_port or proxy.local_service_port
        cluster, protocol = LOCAL_CLUSTER, draft.protocol(path.protocol.lower() or "http")
        # The service's own cluster may not be known to speak HTTP/2.
        if port != proxy.local_service_port or (
            protocol in _HTTP2 and draft.clusters[LOCAL_CLUSTER].protocol not in _HTTP2
        ):
            cluster = naming.exposed_cluster(port)
            local = Endpoint(proxy.local_service_address or "127.0.0.1", port)
            draft.add_cluster(Cluster(cluster, discovery="static", endpoints=(local,), protocol=protocol))
        draft.listeners.append(_exposed_listener(draft, path, cluster))


def _exposed_listener(draft: Draft, path: ExposePath, cluster: str) -> Listener:
    table = naming.exposed_routes(path.path, path.listener_port)
    route = Route((WeightedCluster(cluster),), RequestMatch(path_exact=path.path))
    draft.routes[table] = RouteTable(table, (VirtualHost(table, ("*",), (route,)),))
    handler = HttpProxy(table, draft.protocol(path.protocol.lower() or "http"))
    name = naming.exposed_listener(path.path, draft.bind_address, path.listener_port)
    sources = _agent_addresses(draft) if path.parsed_from_check else ()
    chain = FilterChain(handler, table, sources=sources)
    return Listener(name, draft.bind_address, path.listener_port, "inbound", (chain,))


def _agent_addresses(draft: Draft) -> tuple[str, ...]:
    """Return the addresses from which this agent may connect; the proxy's own address is on the same host."""
    host_addresses = (draft.registration.node_address, draft.service.address)
    return (
        "127.0.0.0/8",
        "::1",
        *dict.fromkeys(address for address in host_addresses if address and is_address(address)),
    )
