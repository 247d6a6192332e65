"""Listeners: filter chains, and the network and HTTP filters in them."""

import functools
from collections.abc import Iterable, Iterator, Set
from typing import Any

from envoy.config.listener.v3 import listener_components_pb2, listener_pb2
from envoy.extensions.filters.http.grpc_http1_bridge.v3 import config_pb2 as grpc_bridge_pb2
from envoy.extensions.filters.http.grpc_stats.v3 import config_pb2 as grpc_stats_pb2
from envoy.extensions.filters.http.rbac.v3 import rbac_pb2 as http_rbac_pb2
from envoy.extensions.filters.http.router.v3 import router_pb2
from envoy.extensions.filters.listener.original_dst.v3 import original_dst_pb2
from envoy.extensions.filters.listener.proxy_protocol.v3 import proxy_protocol_pb2
from envoy.extensions.filters.listener.tls_inspector.v3 import tls_inspector_pb2
from envoy.extensions.filters.network.connection_limit.v3 import connection_limit_pb2
from envoy.extensions.filters.network.http_connection_manager.v3 import http_connection_manager_pb2
from envoy.extensions.filters.network.rbac.v3 import rbac_pb2 as network_rbac_pb2
from envoy.extensions.filters.network.sni_cluster.v3 import sni_cluster_pb2
from envoy.extensions.filters.network.tcp_proxy.v3 import tcp_proxy_pb2

from mesh import naming
from mesh.envoy import detection, gates, pod_addresses, pod_directory
from mesh.envoy.chain_matcher import cidr_range
from mesh.envoy.clusters import address_message
from mesh.envoy.custom import CustomError, parse_message
from mesh.envoy.datagrams import tunnel_manager
from mesh.envoy.extensions.filters import change_http_managers
from mesh.envoy.http.delivery_header import mark_undelivered
from mesh.envoy.http.jwt import jwt_filter
from mesh.envoy.http.normalization import set_normalization
from mesh.envoy.http.probes import probe_filter
from mesh.envoy.http.route_filters import RBAC, chain_filters, unauthorized_reply
from mesh.envoy.logs import access_logs
from mesh.envoy.messages import ADS, Message, ads_source, duration, named_config
from mesh.envoy.policies.access import access_rules, peer_rules
from mesh.envoy.policies.atoms import NETWORK_RBAC
from mesh.envoy.policies.filters import audit_logs, custom_filters, intention_audit_filters, shadow_filters
from mesh.envoy.policies.handshake import admitted_identities
from mesh.envoy.tap import tap_log
from mesh.envoy.tls import server_socket
from mesh.snapshot.parts import PLAIN_TIMEOUT, FilterChain, HttpProxy, Listener, TcpProxy, Telemetry, UdpTunnel

_DIRECTIONS = {"inbound": "INBOUND", "outbound": "OUTBOUND", "": "UNSPECIFIED"}
HTTPS_PORT = 443
ORIGINAL_DST = "envoy.filters.listener.original_dst"
PROXY_PROTOCOL = "envoy.filters.listener.proxy_protocol"
TLS_INSPECTOR = "envoy.filters.listener.tls_inspector"
_KEEPALIVE_OPTIONS = (1, 9), (6, 6), (6, 4), (6, 5)
"""Linux's SO_KEEPALIVE, TCP_KEEPCNT, TCP_KEEPIDLE and TCP_KEEPINTVL, which accepted sockets inherit."""
_HttpManager = http_connection_manager_pb2.HttpConnectionManager
_HTTP_MANAGER = "envoy.filters.network.http_connection_manager"
_HTTP1_OPTIONS = {
    "accept_http_10": True,
    "default_host_for_http_10": "localhost",
    "ignore_http_11_upgrade": [{"safe_regex": {"regex": "[^wW].*"}}],
}
"""Envoy would refuse a request that offers another upgrade than to `websocket`, such as to `TLS/1.2`."""
_CERTIFICATE_DETAILS = {"subject": {"value": True}, "cert": True, "dns": True, "uri": True, "chain": True}


def listener_message(listener: Listener, telemetry: Telemetry) -> Message:
    """Translate a listener."""
    message = listener_pb2.Listener(
        name=listener.name,
        address=address_message(listener.address, listener.port, listener.socket_mode),
        filter_chains=[_filter_chain(chain, telemetry) for chain in listener.chains],
        traffic_direction=_DIRECTIONS[listener.direction],
        listener_filters=list(_listener_filters(listener)),
    )
    if listener.is_dual_stack:
        message.address.socket_address.ipv4_compat = True
    if listener.default is not None:
        message.default_filter_chain.CopyFrom(_filter_chain(listener.default, telemetry))
    if listener.initial_fetch_timeout is not None:
        change_http_managers(
            message, lambda reader: reader.rds.config_source.CopyFrom(ads_source(listener.initial_fetch_timeout))
        )
    if listener.trusted_hops is not None:
        edge = _HttpManager(use_remote_address={"value": True}, xff_num_trusted_hops=listener.trusted_hops)
        change_http_managers(message, lambda manager: manager.MergeFrom(edge))
    if listener.keepalive is not None:
        for (level, name), value in zip(_KEEPALIVE_OPTIONS, (1, *listener.keepalive), strict=True):
            message.socket_options.add(level=level, name=name, int_value=value)
    if listener.balance_connections:
        message.connection_balance_config.exact_balance.SetInParent()
    if naming.is_detection(listener.name):
        detection.make_internal(message, listener)
    elif naming.find_callee_key(listener.name):
        gates.make_internal(message)
    elif may_wait_for_silent_callers(listener):
        message.listener_filters_timeout.CopyFrom(duration(PLAIN_TIMEOUT))
        message.continue_on_listener_filters_timeout = True
    return message


def log_unmatched(message: Message, listener: Listener, telemetry: Telemetry) -> None:
    """Log the connections that match no chain, by a default one. A new log of the listener would close all others."""
    if listener.default is None and (logs := list(access_logs(telemetry.access_log, is_unmatched=True))):
        closing = tcp_proxy_pb2.TcpProxy(stat_prefix="no_filter_chain", cluster="", access_log=logs)
        message.default_filter_chain.filters.add(**named_config("envoy.filters.network.tcp_proxy", closing))


def may_wait_for_silent_callers(listener: Listener) -> bool:
    """Return whether Envoy waits for a handshake from callers that may wait for their server."""
    if any(chain.tls is None and chain.needs_server_name for chain in listener.chains):
        return False  # A handshake that comes late would get past the rules about its server name.
    has_plain = any(chain.plain_only and isinstance(chain.proxy, TcpProxy) for chain in listener.chains)
    return has_plain or listener.is_transparent or len(listener.tls_ports) > 1


def _listener_filters(listener: Listener) -> Iterator[dict[str, Any]]:
    """Yield the filters that provide the data by which a chain is chosen."""
    if listener.proxy_protocol:
        is_optional = listener.proxy_protocol == "optional"
        header = proxy_protocol_pb2.ProxyProtocol(allow_requests_without_proxy_protocol=is_optional)
        yield named_config(PROXY_PROTOCOL, header)
    if listener.redirected or listener.tls_ports:
        yield named_config(ORIGINAL_DST, original_dst_pb2.OriginalDst())
    if naming.find_callee_key(listener.name):
        return
    if listener.finds_pods or listener.holds_calls:
        yield from pod_directory.listener_filters(listener.finds_pods, listener.holds_calls)
    inspected_ports = {chain.port for chain in listener.chains if chain.tls is None and _needs_client_hello(chain)}
    # Changing these filters closes all connections, so they read what a later chain is likely to need.
    if listener.reads_server_names:
        inspected_ports.update(listener.tls_ports or (chain.port for chain in listener.chains if chain.tls is not None))
    if listener.is_transparent:
        inspected_ports.add(HTTPS_PORT)
    if inspected_ports:
        inspector = named_config(TLS_INSPECTOR, tls_inspector_pb2.TlsInspector())
        # It waits for the caller's data, so it would delay protocols in which the server speaks first.
        if 0 not in inspected_ports:
            inspector["filter_disabled"] = {"not_match": _match_ports(inspected_ports)}
        elif others := {chain.port for chain in listener.chains} - inspected_ports:
            inspector["filter_disabled"] = _match_ports(others)
        yield inspector


def _match_ports(numbers: Set[int]) -> dict[str, Any]:
    """Return the predicate for connections whose original destination has one of these ports."""
    rules = [{"destination_port_range": {"start": port, "end": port + 1}} for port in sorted(numbers)]
    return {"or_match": {"rules": rules}} if len(rules) > 1 else rules[0]


def _needs_client_hello(chain: FilterChain) -> bool:
    """Return whether a chain depends on the caller's TLS ClientHello."""
    by_name = isinstance(chain.proxy, TcpProxy) and chain.proxy.by_server_name
    return bool(chain.server_names or chain.protocols or chain.plain_only or by_name or chain.needs_server_name)


@functools.lru_cache(4096)
def _filter_chain(chain: FilterChain, telemetry: Telemetry) -> Message:
    """Cached, as transparent proxies have most of their chains in common. Callers copy the result."""
    match: dict[str, Any] = {
        "server_names": chain.server_names,
        "application_protocols": chain.protocols,
        "prefix_ranges": [cidr_range(block) for block in chain.addresses],
        "source_prefix_ranges": [cidr_range(block) for block in chain.sources],
    }
    if chain.port:
        match["destination_port"] = {"value": chain.port}
    if chain.plain_only:
        match["transport_protocol"] = "raw_buffer"
    message = listener_components_pb2.FilterChain(filters=list(_network_filters(chain, telemetry)))
    if any(match.values()):
        message.filter_chain_match.CopyFrom(listener_components_pb2.FilterChainMatch(**match))
    if chain.tls is not None:
        authorization = chain.proxy.authorization if isinstance(chain.proxy, TcpProxy | UdpTunnel) else None
        callers = admitted_identities(authorization) if authorization is not None else ()
        message.transport_socket.CopyFrom(type(message.transport_socket)(**server_socket(chain.tls, callers)))
        if chain.tls.handshake_timeout is not None:
            message.transport_socket_connect_timeout.CopyFrom(duration(chain.tls.handshake_timeout))
    return message


def _network_filters(chain: FilterChain, telemetry: Telemetry) -> Iterable[dict[str, Any]]:
    proxy = chain.proxy
    if not isinstance(proxy, UdpTunnel) and proxy.max_connections:
        limit = connection_limit_pb2.ConnectionLimit(
            stat_prefix="inbound_connection_limit", max_connections={"value": proxy.max_connections}
        )
        yield named_config("envoy.filters.network.connection_limit", limit)
    if isinstance(proxy, HttpProxy):
        yield named_config(_HTTP_MANAGER, _http_manager(proxy, chain.stat_prefix, telemetry))
        return
    if proxy.authorization is not None:
        yield from custom_filters(proxy.authorization, http=False)
        yield from shadow_filters(proxy.authorization, http=False)
        rules = access_rules(proxy.authorization, http=False)
        yield named_config(NETWORK_RBAC, network_rbac_pb2.RBAC(rules=rules, stat_prefix="connect_authz"))
        yield from intention_audit_filters(proxy.authorization, http=False)
    if isinstance(proxy, UdpTunnel):
        yield named_config(_HTTP_MANAGER, tunnel_manager(proxy, chain.stat_prefix, telemetry))
        return
    if proxy.sends_port:
        yield pod_addresses.sending_filter()
    passes_listener = any(share.cluster == naming.detection(naming.DIALED_PORTS_CLUSTER) for share in proxy.clusters)
    if proxy.pod_address:
        yield pod_addresses.receiving_filter(proxy.pod_address, passes_listener)
    elif passes_listener:
        yield pod_addresses.dialed_address_filter()
    if proxy.by_server_name:
        yield named_config("envoy.filters.network.sni_cluster", sni_cluster_pb2.SniCluster())
    message = _tcp_proxy(proxy, chain.stat_prefix, telemetry)
    if naming.is_outbound_detection(message.cluster):
        yield detection.destination_filter()
    elif chain.tls is not None and naming.is_detection(message.cluster):
        yield detection.caller_filter()
        detection.await_handshake(message)
    yield named_config("envoy.filters.network.tcp_proxy", message)


def _tcp_proxy(proxy: TcpProxy, stat_prefix: str, telemetry: Telemetry) -> Message:
    message = tcp_proxy_pb2.TcpProxy(stat_prefix=stat_prefix, access_log=access_logs(telemetry.access_log))
    message.access_log.extend(audit_logs(proxy.authorization, http=False))
    if len(proxy.clusters) > 1:
        weighted = [{"name": cluster.cluster, "weight": cluster.weight} for cluster in proxy.clusters if cluster.weight]
        message.weighted_clusters.CopyFrom(tcp_proxy_pb2.TcpProxy.WeightedCluster(clusters=weighted))
    else:
        message.cluster = proxy.clusters[0].cluster if proxy.clusters else ""
    if proxy.connect_attempts > 1:
        message.max_connect_attempts.value = proxy.connect_attempts
    if proxy.idle_timeout is not None:
        message.idle_timeout.CopyFrom(duration(proxy.idle_timeout))
    return message


def _http_manager(proxy: HttpProxy, stat_prefix: str, telemetry: Telemetry) -> Message:
    message = _HttpManager(
        stat_prefix=stat_prefix,
        rds={"config_source": ADS, "route_config_name": proxy.routes},
        http_filters=list(_http_filters(proxy)),
        tracing=_tracing("" if naming.is_exposed_routes(proxy.routes) else telemetry.tracing),
        http_protocol_options=_HTTP1_OPTIONS,
        access_log=access_logs(telemetry.access_log),
    )
    if proxy.needs_host:
        message.http_protocol_options.ClearField("default_host_for_http_10")
    if proxy.authorized:
        message.access_log.append(tap_log())
    message.access_log.extend(audit_logs(proxy.marking, http=True))
    if proxy.tokens:
        message.local_reply_config.mappers.add(**unauthorized_reply())
    if proxy.protocol in ("http2", "grpc"):
        message.http2_protocol_options.SetInParent()
    message.upgrade_configs.add(upgrade_type="websocket")
    if proxy.client_certificate != "drop":
        message.forward_client_cert_details = (
            _HttpManager.SANITIZE_SET if proxy.client_certificate == "set" else _HttpManager.APPEND_FORWARD
        )
        message.set_current_client_cert_details.CopyFrom(
            _HttpManager.SetCurrentClientCertDetails(**_CERTIFICATE_DETAILS)
        )
    if proxy.service:
        message.local_reply_config.mappers.add(**mark_undelivered(proxy.service))
    if proxy.max_headers_kb:
        message.max_request_headers_kb.value = proxy.max_headers_kb
    if proxy.probe is not None:  # A hook may take as long as the Pod's grace period.
        message.stream_idle_timeout.SetInParent()
    set_normalization(message, proxy.normalization)
    return message


@functools.lru_cache(256)
def tracing_problem(custom: str) -> str:
    """Return why custom tracing settings are invalid, or ""."""
    try:
        _tracing(custom)
    except CustomError as error:
        return str(error)
    return ""


def _tracing(custom: str) -> Message:
    """Return the custom tracing settings, or the default, which traces only requests whose callers ask for it."""
    if custom:
        return parse_message(custom, _HttpManager.Tracing)
    return _HttpManager.Tracing(random_sampling={})


def _http_filters(proxy: HttpProxy) -> Iterator[dict[str, Any]]:
    if proxy.probe is not None:
        yield probe_filter(proxy.probe)
    if proxy.protocol == "grpc":
        stats = grpc_stats_pb2.FilterConfig(stats_for_all_methods={"value": True})
        yield named_config("envoy.filters.http.grpc_stats", stats)
        yield named_config("envoy.filters.http.grpc_http1_bridge", grpc_bridge_pb2.Config())
    if proxy.trust_domains:
        yield named_config("lictor.peers", http_rbac_pb2.RBAC(**peer_rules(proxy.trust_domains)))
    if proxy.marking is not None:  # An authorization service may add the token that is verified next.
        yield from custom_filters(proxy.marking, http=True)
    shadows = list(shadow_filters(proxy.marking, http=True)) if proxy.marking is not None else []
    yield from chain_filters(proxy, shadows)
    if proxy.authorized:
        yield jwt_filter()
        yield from shadows
        # The rules come with the routes; without them, every request is denied.
        yield named_config(RBAC, http_rbac_pb2.RBAC(rules={"action": "ALLOW"}))
        yield from intention_audit_filters(proxy.marking, http=True)
    yield named_config("envoy.filters.http.router", router_pb2.Router())
