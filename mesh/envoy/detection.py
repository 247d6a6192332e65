"""The internal listeners that recognize HTTP, and the way there.

`mesh.snapshot.pod.detection` composes those for the calls to a Pod, and `mesh.snapshot.egress.detection` those for its
calls to hosts outside the mesh.
"""

from collections.abc import Mapping
from typing import Any

from envoy.extensions.filters.common.set_filter_state.v3 import value_pb2
from envoy.extensions.filters.http.router.v3 import router_pb2
from envoy.extensions.filters.listener.http_inspector.v3 import http_inspector_pb2
from envoy.extensions.filters.listener.original_dst.v3 import original_dst_pb2
from envoy.extensions.filters.listener.tls_inspector.v3 import tls_inspector_pb2
from envoy.extensions.filters.network.set_filter_state.v3 import set_filter_state_pb2
from envoy.extensions.filters.network.tcp_proxy.v3 import tcp_proxy_pb2
from envoy.extensions.http.header_formatters.preserve_case.v3 import preserve_case_pb2
from envoy.extensions.transport_sockets.internal_upstream.v3 import internal_upstream_pb2
from envoy.extensions.transport_sockets.raw_buffer.v3 import raw_buffer_pb2
from envoy.extensions.upstreams.http.v3 import http_protocol_options_pb2

from mesh.envoy.extensions.filters import change_http_managers
from mesh.envoy.messages import Message, duration, encode_field, named_config, pack
from mesh.snapshot.parts import Listener

TIMEOUT = 0.1
"""Seconds after which a silent caller's connection is TCP. A server that speaks first is delayed by that much."""
CALLER = "lictor.caller"
"""The filter state with the URIs in the caller's certificate."""
DESTINATION_FILTER = "lictor.destination"
_DESTINATION = "envoy.filters.listener.original_dst.local_ip"
"""The filter state in which Envoy expects the address that the caller of an internal listener has dialed."""
SOURCE = "envoy.filters.listener.original_dst.remote_ip"
"""That for the caller's own address."""
_MAX_EARLY_BYTES = 16_384
_CASE = named_config("preserve_case", preserve_case_pb2.PreserveCaseFormatterConfig(forward_reason_phrase=True))
_HTTP1 = {"header_key_format": {"stateful_formatter": _CASE}, "enable_trailers": True}
_MANY_HEADERS = {"max_headers_count": {"value": 10_000}}
_IDLE_TIMEOUT = 1.0
"""Seconds; less than that of any usual server, since a request fails if it meets a connection that is being closed."""
UNCHANGED_HTTP = pack(
    http_protocol_options_pb2.HttpProtocolOptions(
        use_downstream_protocol_config={"http_protocol_options": _HTTP1, "http2_protocol_options": {}},
        common_http_protocol_options={**_MANY_HEADERS, "idle_timeout": duration(_IDLE_TIMEOUT)},
    )
)
"""The options of the cluster behind an internal listener."""


def make_internal(message: Message, listener: Listener) -> None:
    """Make a listener take the connections of the cluster with its name, and look at their first bytes.

    One that tells TLS from HTTP waits for them without a time limit, as it would take a late handshake for HTTP.
    """
    for field in ("address", "socket_options", "listener_filters"):
        message.ClearField(field)
    message.internal_listener.SetInParent()
    filters = {}
    if listener.direction == "outbound":
        filters["original_dst"] = original_dst_pb2.OriginalDst()
    finds_tls = any(chain.plain_only for chain in listener.chains)
    if finds_tls:
        filters["tls_inspector"] = tls_inspector_pb2.TlsInspector()
    if any(chain.protocols for chain in listener.chains):
        filters["http_inspector"] = http_inspector_pb2.HttpInspector()
    for name, config in filters.items():
        message.listener_filters.add(**named_config(f"envoy.filters.listener.{name}", config))
    message.listener_filters_timeout.CopyFrom(duration(0 if finds_tls else TIMEOUT))
    message.continue_on_listener_filters_timeout = True
    change_http_managers(message, _leave_unchanged)


def _leave_unchanged(manager: Message) -> None:
    """The program has not asked for a proxy that reads its requests, and should not notice one."""
    settings = type(manager)(
        http_protocol_options=_HTTP1,
        common_http_protocol_options={**_MANY_HEADERS, "idle_timeout": {}},
        server_header_transformation="PASS_THROUGH",
        generate_request_id={"value": False},
        proxy_100_continue=True,
    )
    manager.MergeFrom(settings)
    manager.ClearField("tracing")
    manager.http_filters[-1].typed_config.CopyFrom(pack(router_pb2.Router(suppress_envoy_headers=True)))


def lead_to_listener(cluster: Message, listener: str) -> None:
    """Make a cluster lead to an internal listener, and pass on the filter state."""
    cluster.load_assignment.cluster_name = cluster.name
    address = {"envoy_internal_address": {"server_listener_name": listener}}
    cluster.load_assignment.endpoints.add().lb_endpoints.add(endpoint={"address": address})
    plain = named_config("envoy.transport_sockets.raw_buffer", raw_buffer_pb2.RawBuffer())
    transport = internal_upstream_pb2.InternalUpstreamTransport(transport_socket=plain)
    socket = named_config("envoy.transport_sockets.internal_upstream", transport)
    cluster.transport_socket.CopyFrom(type(cluster.transport_socket)(**socket))


def caller_filter() -> dict[str, Any]:
    """Return the network filter that sets the `CALLER`. Being hashable, it keeps callers from sharing connections."""
    text = {"text_format_source": {"inline_string": "%DOWNSTREAM_PEER_URI_SAN%"}}
    value = value_pb2.FilterStateValue(
        object_key=CALLER, factory_key="envoy.hashable_string", format_string=text, shared_with_upstream="TRANSITIVE"
    )
    on_downstream_tls_handshake = encode_field(2, value.SerializeToString())
    return named_config(CALLER, set_filter_state_pb2.Config.FromString(on_downstream_tls_handshake))


def destination_filter() -> dict[str, Any]:
    """Return the network filter that tells an internal listener which address the caller has dialed."""
    return _share_addresses(DESTINATION_FILTER, {_DESTINATION: "%DOWNSTREAM_LOCAL_ADDRESS%"})


def addresses_filter() -> dict[str, Any]:
    """Like `destination_filter`, with the caller's own address as well."""
    formats = {_DESTINATION: "%DOWNSTREAM_LOCAL_ADDRESS%", SOURCE: "%DOWNSTREAM_REMOTE_ADDRESS%"}
    return _share_addresses("lictor.addresses", formats)


def _share_addresses(name: str, formats: Mapping[str, str]) -> dict[str, Any]:
    values = (
        value_pb2.FilterStateValue(
            object_key=key, format_string={"text_format_source": {"inline_string": text}}, shared_with_upstream="ONCE"
        )
        for key, text in formats.items()
    )
    return named_config(name, set_filter_state_pb2.Config(on_new_connection=values))


def await_handshake(proxy: Message) -> None:
    """Let a TCP proxy connect only once its caller is known and can send."""
    proxy.upstream_connect_mode = tcp_proxy_pb2.ON_DOWNSTREAM_TLS_HANDSHAKE
    proxy.max_early_data_bytes.value = _MAX_EARLY_BYTES
