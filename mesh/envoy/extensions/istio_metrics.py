"""The extension lictor/istio-metrics, by an access log that counts instead of writing lines.

No label comes from a request, so callers cannot add series. A proxy knows its own workload from its registration, the
called one from the metadata of the endpoint, and its caller from the certificate. Unknown values are empty, and the
names begin with `envoy_`; the listener for Prometheus changes both (`mesh.envoy.bootstrap.config`).
"""

import functools
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from envoy.config.accesslog.v3 import accesslog_pb2
from envoy.config.core.v3 import base_pb2
from envoy.extensions.access_loggers.stats.v3 import stats_pb2
from envoy.extensions.filters.common.set_filter_state.v3 import value_pb2
from envoy.extensions.filters.network.set_filter_state.v3 import set_filter_state_pb2
from envoy.extensions.formatter.cel.v3 import cel_pb2

from mesh import naming
from mesh.envoy.extensions.filters import change_chain_proxies, insert_filter, speaks_http
from mesh.envoy.messages import (
    ADS,
    Message,
    encode_field,
    encode_resource,
    escape_format,
    extension_config,
    named_config,
    pack,
    stats_scope,
)
from mesh.envoy.resource import Resource
from mesh.envoy.versions import Release
from mesh.extensions import istio_metrics as names
from mesh.extensions.istio_metrics import IstioMetrics
from mesh.snapshot.parts import Cluster, Endpoint, Extension, WorkloadLabels
from model.go.weak_decode import decode_ignoring_unknown
from model.namespaces import spelled

RELEASE: Release = (1, 40)
MAX_SERIES = 10_000
"""Maximum number of counters, and of histograms, of one proxy; further ones are not recorded."""
_METADATA = "istio"
_UNKNOWN = "unknown"
_HTTP_VALUES = {
    names.REQUESTS: "",
    names.DURATION: "%DURATION%",
    names.REQUEST_BYTES: "%BYTES_RECEIVED%",
    names.RESPONSE_BYTES: "%BYTES_SENT%",
}
_TCP_VALUES = {
    names.OPENED: "",
    names.CLOSED: "",
    names.SENT_BYTES: "%BYTES_SENT%",
    names.RECEIVED_BYTES: "%BYTES_RECEIVED%",
}
"""What each series counts; "" for 1."""
_IDENTITIES = "lictor.identities"
_WORKLOAD_FILTER = "lictor.workload"
_WORKLOAD_SOURCE = {"config_source": ADS, "type_urls": [pack(set_filter_state_pb2.Config()).type_url]}
_CALLER = {
    "principal": "(?:.*,)?([^,]*)",
    "workload_namespace": ".*/ns/([^/,]*)/[^,]*",
    "canonical_service": "[^,]*/svc/([^/,]*)(?:,.*)?",
}
"""Matches all URIs of a certificate: a service's, which an account's may follow."""


def _workload_labels(workload: WorkloadLabels) -> dict[str, str]:
    return {
        "workload": workload.name,
        "workload_namespace": workload.namespace,
        "principal": workload.principal,
        "app": workload.app,
        "version": workload.version,
        "canonical_service": workload.canonical_service,
        "canonical_revision": workload.canonical_revision,
    }


_WORKLOAD_LABELS = tuple(_workload_labels(WorkloadLabels()))


def hide_workload(workload: WorkloadLabels) -> WorkloadLabels:
    """Return labels without a name, for parts that many workloads share. These need the `workload_filter`."""
    return WorkloadLabels(host=workload.host and "*")


@functools.lru_cache(4096)
def workload_filter(workload: WorkloadLabels) -> Resource:
    """Return the separate configuration of the filter that gives each connection the proxy's own labels."""
    config = set_filter_state_pb2.Config()
    for name, text in _own_labels("source", workload).items():
        source = {"text_format_source": {"inline_string": text}}
        config.on_new_connection.add(object_key=name, factory_key="envoy.string", format_string=source)
    return encode_resource(_WORKLOAD_FILTER, extension_config(_WORKLOAD_FILTER, config))


def locate_cluster(cluster: Cluster, own: WorkloadLabels) -> str:
    """Return the Kubernetes namespace of a cluster's service, as far as a proxy knows it; "" outside Kubernetes."""
    if not own.host or "." in cluster.service:
        return ""
    return own.namespace if cluster.name.startswith(naming.LOCAL_CLUSTER) else spelled(cluster.namespace)


def label_cluster(message: Message, cluster: Cluster, kubernetes_namespace: str) -> None:
    """Record the service of a cluster."""
    metadata, name = message.metadata.filter_metadata[_METADATA], cluster.service
    if name:
        host = naming.kubernetes_host(name, kubernetes_namespace) if kubernetes_namespace else name
        namespace = kubernetes_namespace or spelled(cluster.namespace)
        metadata.update({"service": host, "service_name": name, "service_namespace": namespace})
    elif cluster.discovery == "original-destination" or naming.is_outbound_detection(cluster.name):
        metadata.update({"service": "PassthroughCluster", "service_name": "PassthroughCluster"})


def label_endpoints(assignment: Message, endpoints: Sequence[Endpoint]) -> None:
    """Record the workloads of the endpoints in an assignment."""
    workloads = {(item.address, item.port): item.workload for item in endpoints}
    for group in assignment.endpoints:
        for member in group.lb_endpoints:
            address = member.endpoint.address.socket_address
            if (workload := workloads.get((address.address, address.port_value))) is not None:
                member.metadata.MergeFrom(_endpoint_metadata(workload))


@functools.lru_cache(4096)
def _endpoint_metadata(workload: WorkloadLabels) -> Message:
    labels = _workload_labels(workload)
    if workload.host:
        labels |= {"service": workload.host, "service_namespace": workload.namespace}
    metadata = base_pb2.Metadata()
    metadata.filter_metadata[_METADATA].update({name: value for name, value in labels.items() if value})
    return metadata


def add_metrics(listener: Message, direction: str, workload: WorkloadLabels, extensions: tuple[Extension, ...]) -> None:
    """Count the calls of a listener; `extensions` are the proxy's of this kind."""

    def add_log(chain: Message, proxy: Message) -> None:
        protocol = "tcp"
        if speaks_http(proxy):
            protocol = "grpc" if any(item.name.endswith(".grpc_stats") for item in proxy.http_filters) else "http"
        proxy.access_log.append(_log(direction, protocol, chain.HasField("transport_socket"), workload, extensions))

    for chain in change_chain_proxies(listener, add_log):
        if direction == "inbound" and chain.HasField("transport_socket"):
            insert_filter(chain.filters, _caller_filter(), lambda _: 0)
        elif not workload.name:
            insert_filter(chain.filters, {"name": _WORKLOAD_FILTER, "config_discovery": _WORKLOAD_SOURCE}, lambda _: 0)


@functools.cache
def _caller_filter() -> dict[str, Any]:
    """Return the filter that parses the caller's certificate, once for each connection."""
    formats = {_IDENTITIES: "%DOWNSTREAM_PEER_URI_SAN%"}
    for label, pattern in _CALLER.items():
        formats[f"lictor.{label}"] = f"%CEL(re.capture(string(filter_state['{_IDENTITIES}']), '{pattern}'))%"
    with_conversions = cel_pb2.Cel.FromString(encode_field(1, b"\x08\x01"))  # cel_config.enable_string_conversion
    options = {"omit_empty_values": True, "formatters": [named_config("envoy.formatter.cel", with_conversions)]}
    config = set_filter_state_pb2.Config()
    for key, text in formats.items():
        source = {"text_format_source": {"inline_string": text}, **options}
        value = value_pb2.FilterStateValue(object_key=key, factory_key="envoy.string", format_string=source)
        config.MergeFromString(encode_field(2, value.SerializeToString()))  # on_downstream_tls_handshake
    return named_config("envoy.filters.network.set_filter_state", config)


@functools.lru_cache(4096)
def _log(
    direction: str, protocol: str, has_tls: bool, workload: WorkloadLabels, extensions: tuple[Extension, ...]
) -> Message:
    labels = {"request_protocol": protocol, "response_flags": "%RESPONSE_FLAGS%"}
    labels |= _inbound_labels(workload, has_tls) if direction == "inbound" else _outbound_labels(workload)
    values = _TCP_VALUES if protocol == "tcp" else _HTTP_VALUES
    if protocol != "tcp":
        labels |= {"response_code": "%RESPONSE_CODE%", "grpc_response_status": "%GRPC_STATUS_NUMBER%"}
    config = stats_pb2.Config()
    for name, own_labels in _apply_overrides({name: dict(labels) for name in values}, direction, extensions):
        stat = {"name": name, "tags": [{"name": key, "value_format": text} for key, text in sorted(own_labels.items())]}
        if not name.endswith("_total"):
            config.histograms.add(stat=stat, value_format=values[name])
        elif values[name]:
            config.counters.add(stat=stat, value_format=values[name])
        else:
            config.counters.add(stat=stat, value_fixed={"value": 1})
    config.MergeFromString(stats_scope("istio", f"{workload.namespace}/{workload.name}", MAX_SERIES))
    return accesslog_pb2.AccessLog(**named_config("envoy.access_loggers.stats", config))


def _own_labels(side: str, workload: WorkloadLabels) -> dict[str, str]:
    if not workload.name:
        return {f"{side}_{name}": f"%FILTER_STATE({side}_{name}:PLAIN)%" for name in _WORKLOAD_LABELS}
    return {f"{side}_{name}": escape_format(value) or _UNKNOWN for name, value in _workload_labels(workload).items()}


def _inbound_labels(workload: WorkloadLabels, has_tls: bool) -> dict[str, str]:
    return {
        "reporter": "destination",
        "connection_security_policy": "mutual_tls" if has_tls else "none",
        **{f"source_{name}": _UNKNOWN for name in _WORKLOAD_LABELS},
        **{f"source_{name}": f"%FILTER_STATE(lictor.{name}:PLAIN)%" for name in _CALLER},
        **_own_labels("destination", workload),
        "destination_service": f"%CLUSTER_METADATA({_METADATA}:service)%",
        "destination_service_name": f"%CLUSTER_METADATA({_METADATA}:service_name)%",
        "destination_service_namespace": escape_format(workload.namespace),
    }


def _outbound_labels(workload: WorkloadLabels) -> dict[str, str]:
    def of_endpoint_or_cluster(name: str) -> str:
        commands = ("UPSTREAM_METADATA", "CLUSTER_METADATA")
        operators = [{"command": command, "param": f"{_METADATA}:{name}"} for command in commands]
        return f"%COALESCE({json.dumps({'operators': operators}, separators=(',', ':'))})%"

    return {
        "reporter": "source",
        "connection_security_policy": _UNKNOWN,
        **_own_labels("source", workload),
        **{f"destination_{name}": f"%UPSTREAM_METADATA({_METADATA}:{name})%" for name in _WORKLOAD_LABELS},
        "destination_service": of_endpoint_or_cluster("service"),
        "destination_service_name": f"%CLUSTER_METADATA({_METADATA}:service_name)%",
        "destination_service_namespace": of_endpoint_or_cluster("service_namespace"),
    }


def _apply_overrides(
    metrics: Mapping[str, dict[str, str]], direction: str, extensions: Sequence[Extension]
) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the enabled metrics with their labels. Raises WeakError."""
    disabled: dict[str, bool] = {}
    layers = (decode_ignoring_unknown(IstioMetrics, json.loads(item.arguments)) for item in extensions)
    for layer in sorted(layers, key=lambda item: item.precedence):
        for override in layer.overrides or ():
            for name, labels in metrics.items():
                if override.metric not in ("", name) or override.listener not in ("", direction):
                    continue
                if override.disabled is not None:
                    disabled[name] = override.disabled
                for label in override.remove_labels or ():
                    labels.pop(label, None)
                for label, text in (override.labels or {}).items():
                    labels[label] = f"%CEL({' '.join(text.splitlines())}):128%"
    return ((name, labels) for name, labels in metrics.items() if not disabled.get(name))
