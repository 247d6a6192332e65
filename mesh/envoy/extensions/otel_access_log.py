"""The extension otel-access-logging: a line for each connection or request, sent to an OpenTelemetry collector."""

from collections.abc import Mapping
from typing import Any

from envoy.config.accesslog.v3 import accesslog_pb2
from envoy.extensions.access_loggers.open_telemetry.v3 import logs_service_pb2

from mesh.envoy.extensions.external_services import choose_cluster, grpc_service, local_cluster, retry_policy
from mesh.envoy.extensions.filters import change_proxies
from mesh.envoy.messages import Message, duration, named_config
from mesh.extensions.access_logging import AccessLogging
from mesh.extensions.authorization import GrpcService
from mesh.snapshot.parts import Cluster
from model.go.durations import SECOND

_LOCAL_CLUSTER = "local_otel_access_logging_"


def collector_cluster(arguments: AccessLogging) -> Cluster:
    """Return the cluster of a collector on the proxy's host."""
    return local_cluster(_LOCAL_CLUSTER + arguments.direction, arguments.target, "grpc")


def add_access_log(listener: Message, arguments: AccessLogging, cluster: str) -> None:
    """Add the log to a listener; `cluster` is that of the collector, if it is in the mesh."""
    cluster = choose_cluster(arguments.target, cluster, _LOCAL_CLUSTER + arguments.direction)
    config = arguments.config
    common: dict[str, Any] = {
        "log_name": config.log_name or arguments.direction,
        "transport_api_version": "V3",
        "grpc_service": grpc_service(config.grpc_service or GrpcService(), cluster),
        "filter_state_objects_to_log": config.filter_state_objects_to_log,
    }
    if config.buffer_flush_interval:
        common["buffer_flush_interval"] = duration(config.buffer_flush_interval / SECOND)
    if config.buffer_size_bytes is not None:
        common["buffer_size_bytes"] = {"value": config.buffer_size_bytes}
    if config.retry_policy is not None:
        common["grpc_stream_retry_policy"] = retry_policy(config.retry_policy)
    message = logs_service_pb2.OpenTelemetryAccessLogConfig(
        common_config=common,
        attributes=_key_values(config.attributes, as_text=True),
        resource_attributes=_key_values(config.resource_attributes),
    )
    if config.body is not None:
        message.body.CopyFrom(type(message.body)(**_any_value(config.body, as_text=True)))
    log = accesslog_pb2.AccessLog(**named_config("envoy.access_loggers.open_telemetry", message))
    change_proxies(listener, lambda proxy: proxy.access_log.append(log))


def _key_values(values: Mapping[str, Any] | None, as_text: bool = False) -> dict[str, Any]:
    return {"values": [{"key": key, "value": _any_value(value, as_text)} for key, value in (values or {}).items()]}


def _any_value(value: Any, as_text: bool = False) -> dict[str, Any]:
    """Convert a value for OpenTelemetry. Use `as_text` where Envoy expands variables, as it takes no numbers there."""
    if isinstance(value, dict):
        return {"kvlist_value": _key_values(value, as_text)}
    if isinstance(value, list):
        return {"array_value": {"values": [_any_value(item, as_text) for item in value]}}
    if isinstance(value, bool):
        return {"string_value": str(value).lower()} if as_text else {"bool_value": value}
    if isinstance(value, float) and value.is_integer():  # Entries store whole numbers as floats.
        value = int(value)
    if isinstance(value, int | float) and not as_text:
        return {"int_value": value} if isinstance(value, int) else {"double_value": value}
    return {"string_value": "" if value is None else str(value)}
