"""The inbound side of a sidecar: calls from the mesh to each port of the service."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from mesh import naming
from mesh.chains import L7_PROTOCOLS, UDP
from mesh.extensions.rules import checks_plain_callers, validated_providers
from mesh.naming import PERMISSIVE_LISTENER, PUBLIC_LISTENER
from mesh.policies import rules
from mesh.policies.authorization import Authorization, Policy, PolicyMatch
from mesh.policies.rules import for_plain_callers
from mesh.policies.selection import PERMISSIVE, mutual_tls_mode
from mesh.requests import RequestMatch, Route, VirtualHost, WeightedCluster
from mesh.services.central_defaults import DECLARED_PROTOCOLS, OTHER_PORTS, PORT_PROTOCOLS, TRANSPARENT
from mesh.services.labels import ACCOUNT
from mesh.services.native import GRPC_ALPN, HTTP2_PROTOCOLS
from mesh.snapshot.authorization import OTHER_PORT, compose_authorization, for_port, policies_for_port
from mesh.snapshot.calls.limits import inbound_idle_timeout, max_headers_kb
from mesh.snapshot.datagrams import compose_tunnel_chains
from mesh.snapshot.draft import Draft
from mesh.snapshot.endpoints import is_address, is_ip_address
from mesh.snapshot.extensions import requires_request_filter
from mesh.snapshot.parts import (
    AppProtocol,
    Cluster,
    Endpoint,
    FilterChain,
    HttpProxy,
    Listener,
    RouteTable,
    ServerTls,
    TcpProxy,
    UdpTunnel,
    port_protocol,
)
from mesh.snapshot.policies.federation import add_federated_domains
from mesh.snapshot.policies.plain_callers import checking_plain_proxy
from mesh.snapshot.settings import CONNECT_FROM_LOCALHOST, EXACT_BALANCE
from mesh.snapshot.traffic import alpn_protocols
from mesh.snapshot.unapplied_extensions import check_extensions_at
from model.feature_gates import STRICT_INTENTIONS
from model.go.ip import is_unspecified

CUSTOM_LISTENER = "envoy_public_listener_json"
_LOCALHOST = "127.0.0.1"
POD_SOURCE = "127.0.0.6"
"""The address that a Pod's program sees, as in Istio. IPv6 has no such address, so there it sees the Pod's own."""
_NEEDS_ENVOY = Policy("lictor/tokens-need-envoy", "deny", (PolicyMatch(),))
_LACKS_EXTENSION = Policy("lictor/extension-not-applied", "deny", (PolicyMatch(),))


class InboundPort(NamedTuple):
    """A port of a service, the rules for its callers, and its chain for TLS; `name` is "" for the default one."""

    name: str
    number: int
    authorization: Authorization
    chain: FilterChain


def add_public_listener(draft: Draft, trust_domain: str) -> None:
    """Add the listener for calls from the mesh, and a cluster for each port of the service itself."""
    authorization = compose_own_authorization(draft, trust_domain)
    ports, tunnels = compose_ports(draft, lambda _: authorization)
    by_number = {port.number: port for port in (*ports[1:], ports[0])}
    permissive = [port for number, port in by_number.items() if _takes_redirected_plain_calls(draft, number)]
    chains = [port.chain for port in ports]
    # Services have callers without TLS while they migrate into the mesh. Their calls are redirected here.
    chains += (
        FilterChain(compose_plain_proxy(draft, port), PERMISSIVE_LISTENER, port=port.number) for port in permissive
    )
    chains += compose_direct_plain_chains(draft, ports[0])
    chains += tunnels
    is_dialed_directly = draft.service.proxy.transparent_proxy.dialed_directly
    dialed = _compose_dialed_chains(draft, trust_domain, ports, permissive) if is_dialed_directly else []
    listener = compose_listener(draft, (*chains, *dialed), bool(permissive))
    if dialed:
        tls_ports = {listener.port, draft.service.port, *by_number} - {0}
        listener = msgspec.structs.replace(listener, tls_ports=tuple(sorted(tls_ports)))
    elif listener.port == draft.service.port != 0 and not is_dialed_directly:
        listener = msgspec.structs.replace(listener, tls_ports=(listener.port,))
    if custom := draft.settings.string(CUSTOM_LISTENER):
        normalization = draft.normalization(authorization.matches_paths)
        # Policies may need the requests; Consul has none of them.
        is_opaque = draft.settings.protocol not in L7_PROTOCOLS and not authorization.has_policies
        listener = msgspec.structs.replace(
            listener,
            custom=custom,
            normalization=normalization,
            authorizes_connections=is_opaque and draft.has_gate(STRICT_INTENTIONS, if_unknown=True),
        )
    draft.listeners.append(listener)


def _compose_dialed_chains(
    draft: Draft, trust_domain: str, ports: Sequence[InboundPort], permissive: Sequence[InboundPort]
) -> list[FilterChain]:
    """Return the chains for callers in the mesh that dial a permissive port, where their server name marks them."""
    if not draft.registration.reads_http:  # The built-in proxy does not know which port was dialed.
        return []
    names = (naming.service_sni(draft.service.destination, draft.datacenter, trust_domain).lower(),)
    return [
        msgspec.structs.replace(port.chain, port=dialed.number, server_names=names)
        for dialed in permissive
        for port in ports
    ]


def _takes_redirected_plain_calls(draft: Draft, number: int) -> bool:
    if not number or tls_mode(draft, number) != PERMISSIVE:
        return False
    if draft.service.proxy.mode == TRANSPARENT:
        return True
    # The mode by itself is only for transparent proxies. Others may have the service's port, at another address.
    return number != listener_port(draft) and (bool(draft.policies) or _checks_plain_callers(draft))


def compose_own_authorization(draft: Draft, trust_domain: str) -> Authorization:
    """Return the rules for the callers of a sidecar's service."""
    proxy = draft.service.proxy
    validated = validated_providers(proxy.envoy_extensions)
    rules = compose_authorization(draft, proxy.destination_service_name, draft.namespace, trust_domain, validated)
    return add_federated_domains(draft, rules)


def listener_port(draft: Draft) -> int:
    """Return the port at which a sidecar listens for calls from the mesh."""
    return int(draft.settings.number("bind_port", 0, 65535) or draft.service.port)


def compose_listener(draft: Draft, chains: Sequence[FilterChain], is_redirected: bool) -> Listener:
    """Return the listener for calls from the mesh."""
    address, port = draft.inbound_address, listener_port(draft)
    return Listener(
        naming.listener_name(PUBLIC_LISTENER, address, port),
        address,
        port,
        "inbound",
        tuple(chains),
        redirected=is_redirected,
        balance_connections=bool(draft.settings.choice("balance_inbound_connections", (EXACT_BALANCE,))),
        host_name=_find_host_name(draft),
    )


def _find_host_name(draft: Draft) -> str:
    """Return the host name that a built-in proxy is registered with, unless it has an address to listen at."""
    if draft.registration.reads_http or draft.settings.string("bind_address") or not is_unspecified(draft.bind_address):
        return ""
    return "" if is_address(draft.service.address) else draft.service.address


def compose_ports(
    draft: Draft, authorization_at: Callable[[int], Authorization]
) -> tuple[list[InboundPort], list[FilterChain]]:
    """Return the ports of a service, the default one first, and the chains for datagrams; adds their clusters."""
    proxy, settings = draft.service.proxy, draft.settings
    protocols = settings.section(PORT_PROTOCOLS)
    # The default port is called without a name, and also by its name if that has a different protocol.
    port_numbers = {
        item.name.lower(): item.port
        for item in proxy.local_service_ports or ()
        if not item.default or protocols.string(item.name) not in ("", settings.protocol)
    }
    default_names = sorted({item.name.lower() for item in proxy.local_service_ports or ()} - port_numbers.keys())
    ports, tunnels = [], []
    for name, number in (("", proxy.local_service_port), *port_numbers.items()):
        declared = (name and protocols.string(name)) or settings.protocol
        protocol, authorization = draft.protocol(declared), authorization_at(number)
        if not name:
            authorization = authorization.at_default_port()
        if authorization.policy_providers and declared in L7_PROTOCOLS and not draft.registration.reads_http:
            draft.add_problem("a workload-policy verifies tokens, which needs Envoy, so all calls are denied")
            authorization = msgspec.structs.replace(authorization, policies=(*authorization.policies, _NEEDS_ENVOY))
        if not check_extensions_at(draft, number, declared):
            authorization = msgspec.structs.replace(authorization, policies=(*authorization.policies, _LACKS_EXTENSION))
        _add_local_cluster(draft, name, number, protocol, declared == UDP)
        if not name and settings.string(CUSTOM_LISTENER):
            protocol = "tcp"  # A custom listener has routes of its own, so the rules are part of the chain.
        chain = _compose_chain(draft, authorization, name, protocol)
        ports.append(InboundPort(name, number, authorization, chain))
        if declared == UDP:
            tunnels += compose_tunnel_chains(draft, chain, (name,) if name else ("", *default_names))
    return ports, tunnels


def tls_mode(draft: Draft, number: int, fallback: str = "") -> str:
    """Return the mode of mutual TLS at a port of a service; "" is strict.

    It is that of a policy, else the proxy's own, else the `fallback`, else that of a policy that is only a default.
    """
    policies = [policy for policy in draft.policies if not policy.is_default]
    explicit = mutual_tls_mode(policies, number, rules.named_ports(draft.service)) if policies else ""
    return explicit or draft.service.proxy.mutual_tls_mode or fallback or mutual_tls_mode(draft.policies, number)


def _checks_plain_callers(draft: Draft) -> bool:
    return checks_plain_callers(
        draft.service.proxy.envoy_extensions, *(item.envoy_extensions for item in draft.policies)
    )


def compose_direct_plain_chains(draft: Draft, default: InboundPort) -> list[FilterChain]:
    """Return the chain, if any, for calls without TLS to the proxy's own port, as the extension for them allows."""
    if not _checks_plain_callers(draft) or tls_mode(draft, default.number) != PERMISSIVE:
        return []
    return [FilterChain(compose_plain_proxy(draft, default), PERMISSIVE_LISTENER, plain_only=True)]


def compose_plain_proxy(draft: Draft, port: InboundPort) -> TcpProxy | HttpProxy:
    """Return the proxy for a port's callers without TLS. Intentions apply only with the extension for those."""
    secure = port.chain.proxy
    assert not isinstance(secure, UdpTunnel)
    at_port = draft.routes[secure.routes].authorization if isinstance(secure, HttpProxy) else secure.authorization
    authorization = at_port or policies_for_port(port.authorization, port.number or OTHER_PORT)
    # Only a proxy that reads requests removes a forged `x-forwarded-client-cert`. Consul's mode by itself reads none.
    reads_requests = isinstance(secure, HttpProxy) and (bool(draft.policies) or requires_request_filter(draft))
    if _checks_plain_callers(draft) or authorization.has_policies or reads_requests:
        return checking_plain_proxy(draft, secure, for_plain_callers(authorization, _checks_plain_callers(draft)))
    if isinstance(secure, TcpProxy):
        return TcpProxy(secure.clusters, idle_timeout=secure.idle_timeout, max_connections=secure.max_connections)
    return TcpProxy((WeightedCluster(draft.local_cluster_name(port.name)),), max_connections=secure.max_connections)


def local_endpoint(draft: Draft, number: int, has_udp: bool = False) -> tuple[Endpoint, str]:
    """Return the address of a port of the service, and the `source_address` for connections to it.

    The program behind a Pod's transparent proxy was not written for a mesh: it may trust 127.0.0.1, or hide ports
    there. If its registration names that address nevertheless, as for Pods from before 0.8, it is only the fallback.
    """
    address, own = draft.service.proxy.local_service_address or _LOCALHOST, draft.service.address
    if draft.registration.pod is None or not number or not is_ip_address(own) or own == _LOCALHOST:
        return Endpoint(address, number), ""
    fallback, address = (_LOCALHOST, own) if address == _LOCALHOST else ("", address)
    # The Pods of consul-k8s, which registers no account, keep Consul's behaviour.
    is_transparent = draft.service.proxy.mode == TRANSPARENT and ACCOUNT in (draft.service.meta or ())
    sets_source = is_transparent and not has_udp  # Envoy's UDP tunnels work with neither that nor a fallback.
    if draft.settings.flag(CONNECT_FROM_LOCALHOST) or (fallback and not sets_source):
        return Endpoint(_LOCALHOST, number, alternative=own), ""
    return Endpoint(address, number, alternative=fallback), POD_SOURCE if sets_source and ":" not in address else ""


def _is_declared(draft: Draft, port: str, protocol: AppProtocol) -> bool:
    """Return whether a port has the protocol that its platform declares; see `DeclaredProtocols`."""
    declared = draft.settings.section(DECLARED_PROTOCOLS)
    return protocol != "tcp" and protocol == ((port and declared.string(port)) or declared.string(OTHER_PORTS))


def _add_local_cluster(draft: Draft, port: str, number: int, protocol: AppProtocol, has_udp: bool) -> None:
    proxy, settings = draft.service.proxy, draft.settings
    own_host, colon, own_port = settings.string("local_service_address").rpartition(":")
    source = ""
    if proxy.local_service_socket_path:
        local = Endpoint(draft.socket_path(proxy.local_service_socket_path), 0)
    elif colon and not port and own_port.isascii() and own_port.isdigit() and 0 < int(own_port) <= 65535:
        local = Endpoint(own_host.strip("[]") or _LOCALHOST, int(own_port))
    else:
        local, source = local_endpoint(draft, number, has_udp)
    draft.add_cluster(
        Cluster(
            draft.local_cluster_name(port),
            proxy.destination_service_name,
            "static",
            (local,),
            protocol="downstream" if protocol == "http" and _is_declared(draft, port, protocol) else protocol,
            connect_timeout=settings.milliseconds("local_connect_timeout_ms") or 5.0,
            custom="" if port else settings.string("envoy_local_cluster_json"),
            namespace=draft.namespace,
            has_default_limits=False,  # Its limit is `max_inbound_connections`.
            source_address=source,
        )
    )


def _compose_chain(draft: Draft, authorization_rules: Authorization, port: str, protocol: AppProtocol) -> FilterChain:
    """Return the chain for calls to a port, which callers name by their ALPN; "" for the default port."""
    settings = draft.settings
    max_connections = settings.count("max_inbound_connections") or 0
    destination = (WeightedCluster(draft.local_cluster_name(port)),)
    number = draft.clusters[draft.local_cluster_name(port)].endpoints[0].port
    is_declared = _is_declared(draft, port, protocol)
    handler: TcpProxy | HttpProxy
    if protocol == "tcp":
        handler = TcpProxy(
            destination,
            authorization=policies_for_port(authorization_rules, number),
            idle_timeout=inbound_idle_timeout(draft, settings, draft.service.proxy.envoy_extensions),
            max_connections=max_connections,
        )
    else:
        table = naming.public_routes(port + draft.inbound_suffix)
        handler = HttpProxy(
            table,
            protocol,
            draft.client_certificate,
            draft.normalization(authorization_rules.matches_paths),
            True,
            max_connections,
            max_headers_kb(settings),
            service=naming.service_label(authorization_rules.service, draft.namespace),
            trust_domains=authorization_rules.trust_domains if authorization_rules.remotes else (),
        )
        timeout, idle_timeout = map(settings.milliseconds, ("local_request_timeout_ms", "local_idle_timeout_ms"))
        route = Route(
            destination,
            RequestMatch(path_prefix="/"),
            timeout=0 if timeout is None and is_declared else timeout,
            idle_timeout=0 if idle_timeout is None and is_declared else idle_timeout,
        )
        at_port = for_port(authorization_rules, number)
        draft.routes[table] = RouteTable(table, (VirtualHost(table, ("*",), (route,)),), at_port)
    peers = tuple(name for name, _ in authorization_rules.remotes)
    alpn = () if is_declared and protocol == "http" else alpn_protocols(protocol)  # Callers use either version.
    if not (port or draft.registration.reads_http) and settings.protocol in HTTP2_PROTOCOLS:
        alpn = GRPC_ALPN
    tls = ServerTls(
        peers=peers,
        alpn=alpn,
        versions=draft.tls_versions(incoming=True),
        handshake_timeout=settings.milliseconds("handshake_timeout_ms"),
    )
    return FilterChain(handler, PUBLIC_LISTENER, tls, protocols=(port_protocol(port),) if port else ())
