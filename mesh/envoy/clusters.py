"""Translates clusters and their endpoints."""

import itertools
import operator
from typing import Any

from envoy.config.cluster.v3 import cluster_pb2
from envoy.config.endpoint.v3 import endpoint_pb2
from envoy.extensions.clusters.aggregate.v3 import cluster_pb2 as aggregate_pb2
from envoy.extensions.load_balancing_policies.maglev.v3 import maglev_pb2
from envoy.extensions.load_balancing_policies.ring_hash.v3 import ring_hash_pb2
from envoy.extensions.transport_sockets.raw_buffer.v3 import raw_buffer_pb2
from envoy.extensions.upstreams.http.v3 import http_protocol_options_pb2

from mesh.envoy.detection import UNCHANGED_HTTP, lead_to_listener
from mesh.envoy.http.routes import hash_policy
from mesh.envoy.messages import Message, ads_source, duration, named_config, pack
from mesh.envoy.tls import client_socket
from mesh.snapshot.endpoints import is_socket_path
from mesh.snapshot.parts import Balancing, Cluster, Endpoint, OutlierDetection

_DISCOVERY = {
    "endpoints": "EDS",
    "static": "STATIC",
    "internal": "STATIC",
    "strict-dns": "STRICT_DNS",
    "logical-dns": "LOGICAL_DNS",
    "original-destination": "ORIGINAL_DST",
}
_POLICIES = {
    "": "ROUND_ROBIN",
    "round_robin": "ROUND_ROBIN",
    "random": "RANDOM",
    "least_request": "LEAST_REQUEST",
    "ring_hash": "RING_HASH",
    "maglev": "MAGLEV",
}
_OVERPROVISIONING = 1_000_000
"""Overprovisioning factor in percent: one healthy endpoint takes all the traffic before any spills over."""
_UNPROXIED = "unproxied"
_PLAIN_TEXT = named_config("envoy.transport_sockets.raw_buffer", raw_buffer_pb2.RawBuffer())
_MAX_RETRIES = 1024
"""Maximum concurrent retries. Envoy's default of 3 is too low with a dead endpoint; routes set per-request limits."""
_LOCAL_IDLE_TIMEOUT, _REMOTE_IDLE_TIMEOUT = 0.5, 10.0
HTTP_OPTIONS = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
_HTTP2 = pack(http_protocol_options_pb2.HttpProtocolOptions(explicit_http_config={"http2_protocol_options": {}}))
_AS_DOWNSTREAM = pack(
    http_protocol_options_pb2.HttpProtocolOptions(
        use_downstream_protocol_config={"http_protocol_options": {}, "http2_protocol_options": {}}
    )
)
_SINGLE_REQUESTS = pack(
    http_protocol_options_pb2.HttpProtocolOptions(
        explicit_http_config={"http_protocol_options": {"allow_chunked_length": True}},
        common_http_protocol_options={
            "max_requests_per_connection": {"value": 1},
            "max_headers_count": {"value": 10_000},
        },
    )
)
_PINGS = {"interval": duration(5), "timeout": duration(5)}
"""HTTP/2 pings: a UDP sender never notices that the other host is gone, and TCP takes 15 minutes to."""
_TUNNELS = pack(
    http_protocol_options_pb2.HttpProtocolOptions(
        explicit_http_config={"http2_protocol_options": {"allow_connect": True, "connection_keepalive": _PINGS}}
    )
)


def cluster_message(cluster: Cluster) -> Message:
    """Translate a cluster."""
    message = cluster_pb2.Cluster(name=cluster.name, connect_timeout=duration(cluster.connect_timeout))
    if cluster.discovery == "failover":
        members = aggregate_pb2.ClusterConfig(clusters=cluster.failover)
        message.cluster_type.CopyFrom(
            cluster_pb2.Cluster.CustomClusterType(**named_config("envoy.clusters.aggregate", members))
        )
        message.lb_policy = cluster_pb2.Cluster.CLUSTER_PROVIDED
        _set_limits(message, cluster)
        return message
    message.type = cluster_pb2.Cluster.DiscoveryType.Value(_DISCOVERY[cluster.discovery])
    if cluster.discovery == "endpoints":
        message.eds_cluster_config.eds_config.CopyFrom(ads_source(cluster.initial_fetch_timeout))
    elif cluster.discovery == "internal":
        lead_to_listener(message, cluster.endpoints[0].address if cluster.endpoints else cluster.name)
    elif cluster.endpoints:
        message.load_assignment.CopyFrom(assignment_message(cluster.name, cluster.endpoints))
    if cluster.discovery in ("strict-dns", "logical-dns"):
        message.dns_lookup_family = cluster_pb2.Cluster.V4_PREFERRED
    if cluster.discovery == "original-destination":
        message.lb_policy = cluster_pb2.Cluster.CLUSTER_PROVIDED
        if cluster.port:
            message.original_dst_lb_config.upstream_port_override.value = cluster.port
        if cluster.is_for_probes:
            message.original_dst_lb_config.use_http_header = True
            message.typed_extension_protocol_options[HTTP_OPTIONS].CopyFrom(_SINGLE_REQUESTS)
    else:
        set_balancing(message, cluster.balancing)
    if cluster.protocol in ("http2", "grpc"):
        message.typed_extension_protocol_options[HTTP_OPTIONS].CopyFrom(_HTTP2)
    elif cluster.protocol == "tunnel":
        message.typed_extension_protocol_options[HTTP_OPTIONS].CopyFrom(_TUNNELS)
    elif cluster.is_transparent:
        message.typed_extension_protocol_options[HTTP_OPTIONS].CopyFrom(UNCHANGED_HTTP)
    elif cluster.protocol == "downstream":
        message.typed_extension_protocol_options[HTTP_OPTIONS].CopyFrom(_AS_DOWNSTREAM)
    if (cluster.wake_timeout or cluster.max_connection_age) and cluster.protocol not in ("tcp", "tunnel"):
        _limit_connection_times(message, cluster)
    if cluster.tls is not None:
        message.transport_socket.CopyFrom(type(message.transport_socket)(**client_socket(cluster.tls)))
        if cluster.has_unproxied:
            match = message.transport_socket_matches.add(name=_UNPROXIED, transport_socket=_PLAIN_TEXT)
            match.match.update({_UNPROXIED: True})
    if cluster.discovery != "static":
        # Without this, Envoy sends to ejected endpoints once half of them are ejected.
        message.common_lb_config.healthy_panic_threshold.value = 1 if cluster.last_resort else 0
    _set_limits(message, cluster)
    if cluster.outliers is not None:
        # By default an ejection waits up to a second if another change came before it, such as the instance's return.
        message.common_lb_config.update_merge_window.SetInParent()
        _set_outlier_detection(message.outlier_detection, cluster.outliers)
    if cluster.source_address:
        source = message.upstream_bind_config.source_address
        source.address, source.port_value = cluster.source_address, 0
    if cluster.keepalive is not None:
        set_keepalive(message, *cluster.keepalive)
    return message


def _limit_connection_times(message: Message, cluster: Cluster) -> None:
    """Limit for how long HTTP connections are kept."""
    options = http_protocol_options_pb2.HttpProtocolOptions(explicit_http_config={"http_protocol_options": {}})
    if HTTP_OPTIONS in message.typed_extension_protocol_options:
        message.typed_extension_protocol_options[HTTP_OPTIONS].Unpack(options)
    if cluster.wake_timeout:  # A service that starts on demand stays awake while a connection is open.
        seconds = _LOCAL_IDLE_TIMEOUT if cluster.tls is None else _REMOTE_IDLE_TIMEOUT
        options.common_http_protocol_options.idle_timeout.CopyFrom(duration(seconds))
    if cluster.max_connection_age:
        options.common_http_protocol_options.max_connection_duration.CopyFrom(duration(cluster.max_connection_age))
    message.typed_extension_protocol_options[HTTP_OPTIONS].CopyFrom(pack(options))


def set_keepalive(message: Message, probes: int, idle: int, interval: int) -> None:
    """Enable TCP keep-alive for a cluster; see `Cluster.keepalive`."""
    keepalive = message.upstream_connection_options.tcp_keepalive
    for field, value in (("probes", probes), ("time", idle), ("interval", interval)):
        if value:
            getattr(keepalive, f"keepalive_{field}").value = value
    keepalive.SetInParent()


def set_balancing(message: Message, balancing: Balancing) -> None:
    """Set the load balancer of a cluster."""
    message.lb_policy = cluster_pb2.Cluster.LbPolicy.Value(_POLICIES.get(balancing.policy, "ROUND_ROBIN"))
    if balancing.policy == "least_request" and balancing.choices:
        message.least_request_lb_config.choice_count.value = max(2, balancing.choices)
    if balancing.policy == "ring_hash":
        if balancing.minimum_ring_size:
            message.ring_hash_lb_config.minimum_ring_size.value = balancing.minimum_ring_size
        if balancing.maximum_ring_size:
            message.ring_hash_lb_config.maximum_ring_size.value = balancing.maximum_ring_size
    if balancing.hash_on:
        message.load_balancing_policy.policies.add(typed_extension_config=_hash_policy_balancer(balancing))


def _hash_policy_balancer(balancing: Balancing) -> dict[str, Any]:
    """Return a balancer that hashes by its own policies, regardless of the route's."""
    hashing = {"hash_policy": [hash_policy(policy) for policy in balancing.hash_on]}
    if balancing.policy == "maglev":
        return named_config(
            "envoy.load_balancing_policies.maglev", maglev_pb2.Maglev(consistent_hashing_lb_config=hashing)
        )
    ring = ring_hash_pb2.RingHash(consistent_hashing_lb_config=hashing)
    if balancing.minimum_ring_size:
        ring.minimum_ring_size.value = balancing.minimum_ring_size
    if balancing.maximum_ring_size:
        ring.maximum_ring_size.value = balancing.maximum_ring_size
    return named_config("envoy.load_balancing_policies.ring_hash", ring)


def _set_limits(message: Message, cluster: Cluster) -> None:
    limits = cluster.limits
    values = {
        "max_connections": limits.connections,
        "max_pending_requests": limits.pending_requests,
        "max_requests": limits.requests,
    }
    thresholds = {field: {"value": value} for field, value in values.items() if value is not None}
    if cluster.is_external or cluster.discovery not in ("static", "original-destination", "internal"):
        thresholds["max_retries"] = {"value": _MAX_RETRIES}
    if thresholds:
        message.circuit_breakers.thresholds.add(**thresholds)


def _set_outlier_detection(message: Message, outliers: OutlierDetection) -> None:
    numbers = {
        "consecutive_5xx": outliers.consecutive_failures,
        "enforcing_consecutive_5xx": outliers.enforcing_percent,
        "consecutive_gateway_failure": outliers.consecutive_gateway_failures,
        "enforcing_consecutive_gateway_failure": outliers.enforcing_gateway_percent,
        "max_ejection_percent": outliers.max_ejection_percent,
    }
    for field, number in numbers.items():
        if number is not None:
            getattr(message, field).value = number
    if outliers.interval is not None:
        message.interval.CopyFrom(duration(outliers.interval))
    if outliers.base_ejection_time is not None:
        message.base_ejection_time.CopyFrom(duration(outliers.base_ejection_time))
    message.SetInParent()


def address_message(host: str, port: int, mode: str = "") -> dict[str, Any]:
    """Translate an address; a path is a Unix socket, with a mode in octal digits if it is created here."""
    if is_socket_path(host):
        return {"pipe": {"path": host, "mode": int(mode, 8) if mode else 0}}
    return {"socket_address": {"address": host, "port_value": port}}


def assignment_message(cluster: str, endpoints: tuple[Endpoint, ...]) -> Message:
    """Translate the endpoints of a cluster."""
    message = endpoint_pb2.ClusterLoadAssignment(cluster_name=cluster)
    message.policy.overprovisioning_factor.value = _OVERPROVISIONING
    for priority, members in itertools.groupby(sorted(endpoints, key=_priority), _priority):
        group = message.endpoints.add(priority=priority).lb_endpoints
        for endpoint in members:
            member = group.add()
            member.endpoint.address.CopyFrom(
                type(member.endpoint.address)(**address_message(endpoint.address, endpoint.port))
            )
            if endpoint.alternative:
                member.endpoint.additional_addresses.add(address=address_message(endpoint.alternative, endpoint.port))
            if endpoint.is_unproxied:
                member.metadata.filter_metadata["envoy.transport_socket_match"].update({_UNPROXIED: True})
            member.load_balancing_weight.value = endpoint.weight
    return message


_priority = operator.attrgetter("priority")
