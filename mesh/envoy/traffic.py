"""Lets Envoy count calls, by access logs that write statistics instead of lines.

An ordinary request costs one counter and one histogram. Only failed and refused ones pass the filter of a second log,
whose labels tell why. No label comes from the text of a request.
"""

import functools
import re
from collections.abc import Iterator, Mapping
from typing import Any

from envoy.config.accesslog.v3 import accesslog_pb2
from envoy.extensions.access_loggers.stats.v3 import stats_pb2

from mesh import naming
from mesh.envoy.bootstrap.traffic_sink import PREFIX
from mesh.envoy.detection import CALLER
from mesh.envoy.extensions.filters import change_chain_proxies, speaks_http
from mesh.envoy.http.route_filters import RBAC
from mesh.envoy.messages import Message, duration, escape_format, named_config, stats_scope
from mesh.envoy.policies.atoms import NETWORK_RBAC
from mesh.envoy.traffic_reports import BROKEN_RESPONSE, DETECTED, GRPC_FAILURES, GRPC_REFUSALS
from mesh.snapshot.parts import Listener
from model.kinds import ServiceKind

MAX_SERIES = 10_000
"""Maximum number of counters, and of histograms, of one Envoy; further ones are not recorded."""
OPEN_INTERVAL = 10
"""Seconds after which an open connection or stream is noted again, so that its pair does not look idle."""
_ROUTES: dict[str, str] = {
    ServiceKind.API_GATEWAY: "%ROUTE_NAME%",
    ServiceKind.INGRESS_GATEWAY: "%CEL(xds.virtual_host_name)%",
}
_DRY_RUN_FILTER = re.compile(r"lictor\.(\w*dry_run\w*)rbac")
_CHAIN = {"chain": "%FILTER_CHAIN_NAME%"}
_NOT_CONNECTED = ("UF", "UH", "URX", "UO", "NR", "NC")


def add_counting(message: Message, listener: Listener, kind: str) -> bool:
    """Count the calls of a listener of a proxy of this kind; returns whether it has any that are counted."""
    if not listener.direction or naming.is_exposed_routes(listener.name) or naming.is_outbound_detection(listener.name):
        return False

    def add_logs(chain: Message, proxy: Message) -> None:
        side = "out" if listener.direction == "outbound" else "in" if chain.HasField("transport_socket") else "plain"
        side = DETECTED if naming.is_detection(listener.name) else side
        filters = proxy.http_filters if speaks_http(proxy) else chain.filters
        dry_runs = tuple(match[1] for item in filters if (match := _DRY_RUN_FILTER.fullmatch(item.name)))
        end = "DownstreamEnd" if speaks_http(proxy) else "TcpConnectionEnd"
        for other in proxy.access_log:  # They expect one entry for each call.
            only_at_end = _at(end, other.filter) if other.HasField("filter") else _at(end)
            other.filter.CopyFrom(accesslog_pb2.AccessLogFilter(**only_at_end))
        if speaks_http(proxy):
            has_grpc = proxy.HasField("http2_protocol_options")
            proxy.access_log.extend(_http_logs(side, _ROUTES.get(kind, ""), has_grpc, dry_runs))
        else:
            # These may refuse a connection before they have chosen a cluster.
            is_named = (
                kind == ServiceKind.CONNECT_PROXY
                and side != "out"
                and (not proxy.cluster or naming.is_detection(proxy.cluster))
            )
            proxy.access_log.extend(_tcp_logs(side, dry_runs, proxy.cluster if is_named else None))
        if side == "out" and not speaks_http(proxy):
            proxy.access_log_options.flush_access_log_on_connected = True
        proxy.access_log_options.access_log_flush_interval.CopyFrom(duration(OPEN_INTERVAL))

    change_chain_proxies(message, add_logs)
    return True


def report_open_connections(proxy: Message) -> None:
    """Let a TCP proxy whose calls are counted elsewhere say that its chain is in use."""
    proxy.access_log.append(_log("out", _at("TcpPeriodic"), _CHAIN, {"open": ""}))
    proxy.access_log_options.access_log_flush_interval.CopyFrom(duration(OPEN_INTERVAL))


def _labels(side: str, route: str = "") -> dict[str, str]:
    labels = {"cluster": "%UPSTREAM_CLUSTER_RAW%"}
    if side == "in":
        labels["caller"] = "%DOWNSTREAM_PEER_URI_SAN%"
    elif side == DETECTED:
        labels["caller"] = f"%FILTER_STATE({CALLER}:PLAIN)%"
    return labels | ({"route": route} if route else {})


@functools.cache
def _http_logs(side: str, route: str, has_grpc: bool, dry_runs: tuple[str, ...]) -> tuple[Message, ...]:
    labels = _labels(side, route)
    unusual = [_status("GE", 500), _status("EQ", 403), _status("EQ", 401), _status("EQ", 0)]
    unusual.append({"response_flag_filter": {"flags": BROKEN_RESPONSE}})
    reasons = {"status": "%RESPONSE_CODE%", "grpc": "%GRPC_STATUS_NUMBER%", "flags": "%RESPONSE_FLAGS%"}
    if side != "out":
        reasons["details"] = "%CEL(response.code_details):16%"
    if has_grpc:
        is_grpc = {
            "header_filter": {"header": {"name": "content-type", "string_match": {"prefix": "application/grpc"}}}
        }
        has_failed = {"grpc_status_filter": {"statuses": sorted(GRPC_FAILURES | GRPC_REFUSALS)}}
        unusual.append({"and_filter": {"filters": [is_grpc, has_failed]}})
    # The time to the first byte: a stream's duration says nothing about its speed.
    latency = {"latency": "%COMMON_DURATION(DS_RX_BEG:DS_TX_BEG:us)%"}
    return (
        _log(side, _at("DownstreamEnd", _status("GE", 1)), labels, {"requests": ""}, latency),
        _log(side, _at("DownstreamEnd", {"or_filter": {"filters": unusual}}), labels | reasons, {"unusual": ""}),
        _log(side, _at("DownstreamPeriodic"), labels | _CHAIN, {"open": ""}),
        *_audit_logs(side, RBAC, dry_runs),
    )


@functools.lru_cache(4096)
def _tcp_logs(side: str, dry_runs: tuple[str, ...], cluster: str | None) -> tuple[Message, ...]:
    """A `cluster` that is given is "" for none, or leads to an internal listener, which counts what is not denied."""
    labels = _labels(side)
    still_open = _log(side, _at("TcpPeriodic"), labels | _CHAIN, {"open": ""})
    if side == "out":
        failed = _at("TcpConnectionEnd", {"response_flag_filter": {"flags": _NOT_CONNECTED}})
        connected = _log(side, _at("TcpUpstreamConnected"), labels, {"connections": ""})
        return connected, _log(side, failed, labels, {"failed": ""}), still_open
    # The caller is unknown until after the service has accepted the connection, so it is counted at its end.
    reasons = {
        "flags": "%RESPONSE_FLAGS%",
        "details": "%CEL(connection.termination_details):16%",
        "tls": "%DOWNSTREAM_TRANSPORT_FAILURE_REASON%",
    }
    if cluster is not None:  # In a shared Envoy, the listener says whose cluster it is.
        reasons |= {"listener": "%LISTENER_NAME%", "cluster": escape_format(cluster) or "-"}
    values = {"ended": "", "sent": "%BYTES_RECEIVED%", "received": "%BYTES_SENT%"}
    ended = _log(side, _at("TcpConnectionEnd"), labels | reasons, {"relayed": ""} if cluster else values)
    return ended, still_open, *_audit_logs(side, NETWORK_RBAC, dry_runs)


def _audit_logs(side: str, rbac: str, prefixes: tuple[str, ...]) -> Iterator[Message]:
    def is_denied(key: str) -> dict[str, Any]:
        matcher = {"filter": rbac, "path": [{"key": key}], "value": {"string_match": {"exact": "denied"}}}
        return {"metadata_filter": {"matcher": matcher, "match_if_key_not_found": {"value": False}}}

    if denials := [is_denied(f"{prefix}shadow_engine_result") for prefix in prefixes]:
        condition = denials[0] if len(denials) == 1 else {"or_filter": {"filters": denials}}
        condition = _at("TcpConnectionEnd" if rbac == NETWORK_RBAC else "DownstreamEnd", condition)
        enforced = {"enforced": f"%DYNAMIC_METADATA({rbac}:enforced_engine_result)%"}
        yield _log(side, condition, _labels(side) | enforced, {"audited": ""})


def _at(event: str, *conditions: Message) -> dict[str, Any]:
    is_event = {"log_type_filter": {"types": [event]}}
    return {"and_filter": {"filters": [is_event, *conditions]}} if conditions else is_event


def _status(operator: str, status: int) -> dict[str, Any]:
    return {"status_code_filter": {"comparison": {"op": operator, "value": {"default_value": status}}}}


def _log(
    side: str,
    condition: dict[str, Any],
    labels: Mapping[str, str],
    counters: Mapping[str, str],
    histograms: Mapping[str, str] = {},
) -> Message:
    """Return a log with the formats of its values by name; "" counts 1."""
    config = stats_pb2.Config()
    tags = [{"name": name, "value_format": text} for name, text in labels.items()]
    for name, text in counters.items():
        value = {"value_format": text} if text else {"value_fixed": {"value": 1}}
        config.counters.add(stat={"name": f"{side}.{name}", "tags": tags}, **value)
    for name, text in histograms.items():
        config.histograms.add(stat={"name": f"{side}.{name}", "tags": tags}, value_format=text)
    config.MergeFromString(stats_scope(PREFIX, PREFIX, MAX_SERIES, evicts=True))
    return accesslog_pb2.AccessLog(filter=condition, **named_config("envoy.access_loggers.stats", config))
