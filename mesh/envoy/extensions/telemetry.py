"""The extensions lictor/telemetry and lictor/tracing: which access logs and traces a proxy has, and the logs."""

import functools
import json
from collections.abc import Iterator, Sequence

from envoy.config.accesslog.v3 import accesslog_pb2
from envoy.extensions.access_loggers.filters.cel.v3 import cel_pb2
from envoy.extensions.access_loggers.grpc.v3 import als_pb2
from envoy.extensions.access_loggers.open_telemetry.v3 import logs_service_pb2

from mesh.envoy.extensions.external_services import collector_cluster, collector_service
from mesh.envoy.extensions.filters import change_proxies, speaks_http
from mesh.envoy.extensions.tracing import add_tracing
from mesh.envoy.logs import access_logs
from mesh.envoy.messages import Message, named_config
from mesh.envoy.versions import Release
from mesh.extensions import telemetry
from mesh.extensions.base import DIRECTIONS
from mesh.extensions.own import Tracing
from mesh.extensions.rules import TELEMETRY, TRACING
from mesh.extensions.telemetry import Log, Provider, Telemetry, TraceRule, merge_logs, merge_tracing
from mesh.snapshot.parts import AccessLog, Cluster, Extension
from model.go.weak_decode import decode_ignoring_unknown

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


def find_tracing(extensions: Sequence[Extension], direction: str) -> tuple[TraceRule, str] | None:
    """Return the tracing of a direction, and the service's name in it. lictor/telemetry comes before lictor/tracing."""
    layers = _layers(extensions)
    if (rule := merge_tracing(layers, direction)) is not None:
        return rule, layers[-1].service_name
    for extension in reversed(extensions):  # That of a service follows the one for all.
        if extension.name == TRACING:
            arguments = decode_ignoring_unknown(Tracing, json.loads(extension.arguments))
            return arguments.rule, arguments.service_name
    return None


def collector_clusters(extensions: Sequence[Extension]) -> Iterator[Cluster]:
    """Yield the clusters of the collectors in use; some may be repeated."""
    layers = _layers(extensions)
    for direction in DIRECTIONS if extensions else ():
        providers = [log.provider for log in merge_logs(layers, direction)]
        if (tracing := find_tracing(extensions, direction)) is not None and tracing[0].provider is not None:
            providers.append(tracing[0].provider)
        yield from (collector_cluster(provider) for provider in providers if provider.type != telemetry.FILE)


def add_telemetry(
    listener: Message, direction: str, extensions: Sequence[Extension], has_environment: bool, release: Release
) -> None:
    """Add the logs and the tracing of a direction. Without `has_environment`, no tag shows Envoy's environment."""
    if logs := merge_logs(_layers(extensions), direction):
        by_protocol = {is_http: list(_log_messages(logs, is_http)) for is_http in (True, False)}
        change_proxies(listener, lambda proxy: proxy.access_log.extend(by_protocol[speaks_http(proxy)]))
    if (tracing := find_tracing(extensions, direction)) is not None:
        add_tracing(listener, *tracing, has_environment, release)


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
        "grpc_service": collector_service(provider),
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
