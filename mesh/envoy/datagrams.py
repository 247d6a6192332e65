"""Translates UDP listeners, and both ends of their tunnels, which are CONNECT-UDP (RFC 9298) over HTTP/2."""

from typing import Any

from envoy.config.listener.v3 import listener_pb2
from envoy.extensions.filters.http.adaptive_concurrency.v3 import adaptive_concurrency_pb2
from envoy.extensions.filters.http.router.v3 import router_pb2
from envoy.extensions.filters.network.http_connection_manager.v3 import http_connection_manager_pb2
from envoy.extensions.filters.udp.udp_proxy.session.http_capsule.v3 import http_capsule_pb2
from envoy.extensions.filters.udp.udp_proxy.v3 import route_pb2, udp_proxy_pb2

from mesh import naming
from mesh.envoy.extensions.filters import ROUTER
from mesh.envoy.logs import access_logs
from mesh.envoy.messages import Message, duration, named_config
from mesh.snapshot.parts import Telemetry, Tunneling, UdpListener, UdpTunnel

MAX_BUFFERED_DATAGRAMS, MAX_BUFFERED_BYTES = 1024, 65_536
"""Limits on what a session buffers while its tunnel is opening or congested."""
_LARGE_DATAGRAM_OPTIONS = {"max_rx_datagram_size": {"value": 9000}, "prefer_gro": {"value": False}}
"""By default Envoy drops datagrams over 1,500 bytes, which DNS uses."""
_UPGRADE = "connect-udp"
_TARGET = "service"
"""The target that a tunnel names. It has no effect: the called proxy sends to its own service only."""


def udp_listener_message(listener: UdpListener, telemetry: Telemetry) -> Message:
    """Translate a listener for datagrams."""
    config = udp_proxy_pb2.UdpProxyConfig(
        stat_prefix=listener.stat_prefix or naming.ingress_stats(listener.port, is_udp=True),
        matcher={"on_no_match": {"action": named_config("route", route_pb2.Route(cluster=listener.cluster))}},
        upstream_socket_config=_LARGE_DATAGRAM_OPTIONS,
    )
    if listener.tunneling is not None:
        config.MergeFrom(_tunneling_config(listener.tunneling, telemetry))
    return listener_pb2.Listener(
        name=listener.name,
        address={"socket_address": {"protocol": "UDP", "address": listener.address, "port_value": listener.port}},
        udp_listener_config={"downstream_socket_config": _LARGE_DATAGRAM_OPTIONS},
        listener_filters=[named_config("envoy.filters.udp_listener.udp_proxy", config)],
        traffic_direction="OUTBOUND",
    )


def _tunneling_config(tunneling: Tunneling, telemetry: Telemetry) -> Message:
    return udp_proxy_pb2.UdpProxyConfig(
        idle_timeout=duration(tunneling.idle_timeout),
        access_log=access_logs(telemetry.access_log),
        session_filters=[named_config("envoy.filters.udp.session.http_capsule", http_capsule_pb2.FilterConfig())],
        tunneling_config={
            "proxy_host": _TARGET,
            "target_host": _TARGET,
            "default_target_port": 1,
            "retry_options": {"max_connect_attempts": {"value": tunneling.connect_attempts}},
            "buffer_options": {
                "max_buffered_datagrams": {"value": MAX_BUFFERED_DATAGRAMS},
                "max_buffered_bytes": {"value": MAX_BUFFERED_BYTES},
            },
        },
    )


def tunnel_manager(tunnel: UdpTunnel, stat_prefix: str, telemetry: Telemetry) -> Message:
    """Translate the end of tunnels. It accepts no other request."""
    action = {
        "cluster": tunnel.cluster,
        "timeout": duration(0),
        "upgrade_configs": [{"upgrade_type": _UPGRADE, "connect_config": {}}],
    }
    # Envoy closes a chain's connections on any change to it, so changing this name closes them.
    name = "failing" if tunnel.is_failing else "tunnels"
    host = {"name": name, "domains": ["*"], "routes": [{"match": {"connect_matcher": {}}, "route": action}]}
    return http_connection_manager_pb2.HttpConnectionManager(
        stat_prefix=stat_prefix,
        codec_type="HTTP2",
        http2_protocol_options={"allow_connect": True},
        upgrade_configs=[{"upgrade_type": _UPGRADE}],
        route_config={"virtual_hosts": [host], "validate_clusters": {"value": False}},
        http_filters=[_limit_sessions(tunnel.max_sessions), named_config(ROUTER, router_pb2.Router())],
        access_log=access_logs(telemetry.access_log),
    )


def _limit_sessions(maximum: int) -> dict[str, Any]:
    """Return a filter that limits open tunnels, which circuit breakers ignore. Equal bounds fix the limit."""
    limit = {"value": maximum}
    controller = {
        "concurrency_limit_params": {"max_concurrency_limit": limit, "concurrency_update_interval": duration(3600)},
        "min_rtt_calc_params": {"min_concurrency": limit, "interval": duration(3600)},
    }
    config = adaptive_concurrency_pb2.AdaptiveConcurrency(gradient_controller_config=controller)
    return named_config("envoy.filters.http.adaptive_concurrency", config)
