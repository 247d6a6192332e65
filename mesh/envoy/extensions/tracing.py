"""The spans of the extensions lictor/telemetry and lictor/tracing.

The first proxy of a request decides whether it is traced, and all others follow that decision.
"""

from typing import Any

from envoy.config.trace.v3 import datadog_pb2, opentelemetry_pb2, zipkin_pb2
from envoy.extensions.request_id.uuid.v3 import uuid_pb2
from envoy.extensions.tracers.opentelemetry.samplers.v3 import (
    parent_based_sampler_pb2,
    trace_id_ratio_based_sampler_pb2,
)

from mesh import naming
from mesh.envoy.extensions.external_services import collector_cluster, collector_service
from mesh.envoy.extensions.filters import change_http_managers
from mesh.envoy.messages import Message, duration, escape_format, named_config, pack
from mesh.envoy.versions import Release
from mesh.extensions.telemetry import DATADOG, OPEN_TELEMETRY, ZIPKIN, Provider, SpanTag, TraceRule
from mesh.snapshot.parts import Cluster

_ZIPKIN_TRACE_CONTEXT: Release = (1, 36)
_SPAN_NAMES: Release = (1, 37)
_OWN_DECISION: Release = (1, 39)
"""From this release on, Envoy drops a sampled trace of OpenTelemetry unless its own draw keeps the request, too."""
_METADATA, _SERVICE = "lictor.tracing", "service"
_MILLION = 1_000_000


def name_cluster(message: Message, cluster: Cluster) -> None:
    """Record the service of a cluster, which names the spans of the calls to it."""
    if cluster.service and not cluster.name.startswith(naming.LOCAL_CLUSTER):
        name = f"{cluster.service}.{cluster.namespace}" if cluster.namespace else cluster.service
        message.metadata.filter_metadata[_METADATA][_SERVICE] = name


def add_tracing(listener: Message, rule: TraceRule, service: str, has_environment: bool, release: Release) -> None:
    """Trace the requests of a `service`'s listener. Without `has_environment`, no tag shows Envoy's environment."""
    provider, percent = rule.provider, rule.percent or 0.0
    assert provider is not None
    has_sampler = provider.type == OPEN_TELEMETRY and percent < 100 and release >= _OWN_DECISION
    settings = {
        "provider": _tracer(provider, service, _sampler(percent) if has_sampler else None, release),
        "random_sampling": {"value": 100 if has_sampler else percent},
        "custom_tags": [{"tag": name, **_tag(tag, has_environment)} for name, tag in sorted((rule.tags or {}).items())],
        "max_path_tag_length": {"value": provider.max_tag_length or 256},
        "no_context_propagation": bool(rule.no_propagation),
    }
    if release >= _SPAN_NAMES:
        is_inbound = listener.name.startswith(naming.PUBLIC_LISTENER)
        settings["operation"] = escape_format(service) if is_inbound else f"%CLUSTER_METADATA({_METADATA}:{_SERVICE})%"
    # Envoy's draw takes its number from the request's ID, and traces no request whose ID is not hexadecimal.
    without_draw = pack(uuid_pb2.UuidRequestIdConfig(use_request_id_for_trace_sampling={"value": False}))

    def set_tracing(manager: Message) -> None:
        manager.tracing.CopyFrom(type(manager.tracing)(**settings))
        if has_sampler or percent == 100:
            manager.request_id_extension.typed_config.CopyFrom(without_draw)

    change_http_managers(listener, set_tracing)


def _sampler(percent: float) -> dict[str, Any]:
    """Return a sampler that follows the caller, and starts a share of the other traces."""
    share = {"numerator": round(percent * _MILLION / 100), "denominator": "MILLION"}
    by_ratio = trace_id_ratio_based_sampler_pb2.TraceIdRatioBasedSamplerConfig(sampling_percentage=share)
    wrapped = named_config("envoy.tracers.opentelemetry.samplers.trace_id_ratio_based", by_ratio)
    by_parent = parent_based_sampler_pb2.ParentBasedSamplerConfig(wrapped_sampler=wrapped)
    return named_config("envoy.tracers.opentelemetry.samplers.parent_based", by_parent)


def _tracer(provider: Provider, service: str, sampler: dict[str, Any] | None, release: Release) -> dict[str, Any]:
    cluster = collector_cluster(provider).name
    if provider.type == DATADOG:
        config = datadog_pb2.DatadogConfig(collector_cluster=cluster, service_name=service)
    elif provider.type == ZIPKIN:
        config = zipkin_pb2.ZipkinConfig(
            collector_cluster=cluster,
            collector_hostname=provider.host,
            collector_endpoint=provider.path or "/api/v2/spans",
            collector_endpoint_version="HTTP_JSON",
            trace_id_128bit=True,
            shared_span_context={"value": False},
        )
        if provider.trace_context and release >= _ZIPKIN_TRACE_CONTEXT:
            config.trace_context_option = config.USE_B3_WITH_W3C_PROPAGATION
    else:
        config = opentelemetry_pb2.OpenTelemetryConfig(service_name=service, sampler=sampler, **_exporter(provider))
    return named_config(f"envoy.tracers.{provider.type}", config)


def _exporter(provider: Provider) -> dict[str, Any]:
    if provider.uses_grpc:
        return {"grpc_service": collector_service(provider)}
    host = f"[{provider.host}]" if ":" in provider.host else provider.host
    url = f"http://{host}:{provider.port}/{provider.path.lstrip('/')}"
    uri = {"uri": url, "cluster": collector_cluster(provider).name, "timeout": duration(5)}
    return {"http_service": {"http_uri": uri}}


def _tag(tag: SpanTag, has_environment: bool) -> dict[str, Any]:
    if tag.header:
        return {"request_header": {"name": tag.header, "default_value": tag.value}}
    if tag.environment and has_environment:
        return {"environment": {"name": tag.environment, "default_value": tag.value}}
    return {"literal": {"value": tag.value or "-"}}
