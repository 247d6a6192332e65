"""The extension lictor/telemetry: access logs and traces."""

import functools
import json
from collections.abc import Iterator, Sequence
from typing import Any

from envoy.config.accesslog.v3 import accesslog_pb2
from envoy.config.trace.v3 import datadog_pb2, opentelemetry_pb2, zipkin_pb2
from envoy.extensions.access_loggers.filters.cel.v3 import cel_pb2
from envoy.extensions.access_loggers.grpc.v3 import als_pb2
from envoy.extensions.access_loggers.open_telemetry.v3 import logs_service_pb2

from mesh.envoy.extensions.external_services import remote_cluster
from mesh.envoy.extensions.filters import change_http_managers, change_proxies, speaks_http
from mesh.envoy.logs import access_logs
from mesh.envoy.messages import Message, duration, named_config
from mesh.extensions import telemetry
from mesh.extensions.base import DIRECTIONS
from mesh.extensions.rules import TELEMETRY
from mesh.extensions.telemetry import Log, Provider, SpanTag, Telemetry, merge_logs, merge_tracing
from mesh.snapshot.parts import AccessLog, Cluster, Extension
from model.go.weak_decode import decode_ignoring_unknown

_NO_CONTEXT_PROPAGATION = bytes((13 << 3, 1))
"""That field set to true; the generated modules lack it."""

_DEFAULT_FORMAT = (
    '[%START_TIME%] "%REQ(:METHOD)% %REQ(X-ENVOY-ORIGINAL-PATH?:PATH)% %PROTOCOL%" %RESPONSE_CODE% %RESPONSE_FLAGS% '
    '%RESPONSE_CODE_DETAILS% %CONNECTION_TERMINATION_DETAILS% "%UPSTREAM_TRANSPORT_FAILURE_REASON%" %BYTES_RECEIVED% '
    '%BYTES_SENT% %DURATION% %RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)% "%REQ(X-FORWARDED-FOR)%" "%REQ(USER-AGENT)%" '
    '"%REQ(X-REQUEST-ID)%" "%REQ(:AUTHORITY)%" "%UPSTREAM_HOST%" %UPSTREAM_CLUSTER% %UPSTREAM_LOCAL_ADDRESS% '
    "%DOWNSTREAM_LOCAL_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS% %REQUESTED_SERVER_NAME% %ROUTE_NAME%"
)
"""The columns that parsers of Istio's logs expect."""


@functools.lru_cache(1024)
def _decode(arguments: str) -> Telemetry:
    return decode_ignoring_unknown(Telemetry, json.loads(arguments))


def _layers(extensions: Sequence[Extension]) -> list[Telemetry]:
    layers = (_decode(item.arguments) for item in extensions if item.name == TELEMETRY)
    return sorted(layers, key=lambda layer: layer.precedence)


def collector_clusters(extensions: Sequence[Extension]) -> Iterator[Cluster]:
    """Yield the clusters of the collectors in use; some may be repeated."""
    layers = _layers(extensions)
    for direction in DIRECTIONS if layers else ():
        providers = [log.provider for log in merge_logs(layers, direction)]
        if (tracing := merge_tracing(layers, direction)) is not None and tracing.provider is not None:
            providers.append(tracing.provider)
        yield from (_collector(provider) for provider in providers if provider.type != telemetry.FILE)


def _collector(provider: Provider) -> Cluster:
    return remote_cluster(provider.host, provider.port, "grpc" if provider.uses_grpc else "http")


def _grpc_service(provider: Provider) -> dict[str, Any]:
    return {"envoy_grpc": {"cluster_name": _collector(provider).name, "authority": provider.host}}


def add_telemetry(listener: Message, direction: str, extensions: Sequence[Extension], has_environment: bool) -> None:
    """Add the logs and the tracing of a direction. Without `has_environment`, no tag shows Envoy's environment."""
    layers = _layers(extensions)
    if logs := merge_logs(layers, direction):
        by_protocol = {is_http: list(_log_messages(logs, is_http)) for is_http in (True, False)}
        change_proxies(listener, lambda proxy: proxy.access_log.extend(by_protocol[speaks_http(proxy)]))
    if (rule := merge_tracing(layers, direction)) is None or rule.provider is None:
        return
    settings = {
        "provider": _tracer(rule.provider, layers[-1].service_name),
        "random_sampling": {"value": rule.percent},
        "custom_tags": [{"tag": name, **_tag(tag, has_environment)} for name, tag in sorted((rule.tags or {}).items())],
        "max_path_tag_length": {"value": rule.provider.max_tag_length or 256},
    }

    def set_tracing(manager: Message) -> None:
        manager.tracing.CopyFrom(type(manager.tracing)(**settings))
        if rule.no_propagation:
            manager.tracing.MergeFromString(_NO_CONTEXT_PROPAGATION)

    change_http_managers(listener, set_tracing)


def _log_messages(logs: Sequence[Log], is_http: bool) -> Iterator[Message]:
    for provider, expression in logs:
        if provider.type == (telemetry.ENVOY_TCP if is_http else telemetry.ENVOY_HTTP):
            continue
        message = _file_log(provider) if provider.type == telemetry.FILE else _collector_log(provider)
        if expression:
            config = cel_pb2.ExpressionFilter(expression=expression)
            condition = named_config("envoy.access_loggers.extension_filters.cel", config)
            message.filter.CopyFrom(accesslog_pb2.AccessLogFilter(extension_filter=condition))
        yield message


def _file_log(provider: Provider) -> Message:
    kind = (provider.path.removeprefix("/dev/") or "stdout") if provider.path in telemetry.STREAMS else "file"
    text_format = provider.text_format or ("" if provider.fields else _DEFAULT_FORMAT)
    return next(access_logs(AccessLog(kind, provider.path, json.dumps(provider.fields), text_format)))


def _collector_log(provider: Provider) -> Message:
    common = {
        "log_name": provider.log_name or provider.type,
        "transport_api_version": "V3",
        "grpc_service": _grpc_service(provider),
    }
    if provider.type == telemetry.ENVOY_HTTP:
        name, config = "http_grpc", als_pb2.HttpGrpcAccessLogConfig(common_config=common)
    elif provider.type == telemetry.ENVOY_TCP:
        name, config = "tcp_grpc", als_pb2.TcpGrpcAccessLogConfig(common_config=common)
    else:
        values = [{"key": key, "value": {"string_value": text}} for key, text in (provider.fields or {}).items()]
        body = {"string_value": provider.text_format or _DEFAULT_FORMAT}
        name = "open_telemetry"
        config = logs_service_pb2.OpenTelemetryAccessLogConfig(
            common_config=common, body=body, attributes={"values": values}
        )
    return accesslog_pb2.AccessLog(**named_config(f"envoy.access_loggers.{name}", config))


def _tracer(provider: Provider, service: str) -> dict[str, Any]:
    cluster = _collector(provider).name
    if provider.type == telemetry.DATADOG:
        config = datadog_pb2.DatadogConfig(collector_cluster=cluster, service_name=service)
    elif provider.type == telemetry.ZIPKIN:
        config = zipkin_pb2.ZipkinConfig(
            collector_cluster=cluster,
            collector_hostname=provider.host,
            collector_endpoint=provider.path or "/api/v2/spans",
            collector_endpoint_version="HTTP_JSON",
            trace_id_128bit=True,
            shared_span_context={"value": False},
        )
    elif provider.uses_grpc:
        config = opentelemetry_pb2.OpenTelemetryConfig(service_name=service, grpc_service=_grpc_service(provider))
    else:
        uri = {"uri": f"http://{provider.host}/{provider.path.lstrip('/')}", "cluster": cluster, "timeout": duration(5)}
        config = opentelemetry_pb2.OpenTelemetryConfig(service_name=service, http_service={"http_uri": uri})
    return named_config(f"envoy.tracers.{provider.type}", config)


def _tag(tag: SpanTag, has_environment: bool) -> dict[str, Any]:
    if tag.header:
        return {"request_header": {"name": tag.header, "default_value": tag.value}}
    if tag.environment and has_environment:
        return {"environment": {"name": tag.environment, "default_value": tag.value}}
    return {"literal": {"value": tag.value or "-"}}
