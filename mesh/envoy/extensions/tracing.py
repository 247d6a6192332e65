"""The extension lictor/tracing: spans of requests, sent to a collector."""

from envoy.config.trace.v3 import http_tracer_pb2, opentelemetry_pb2, zipkin_pb2

from mesh.envoy.extensions.filters import change_http_managers
from mesh.envoy.messages import Message, duration, named_config
from mesh.extensions.own import Tracing
from mesh.snapshot.parts import Cluster, Endpoint

COLLECTOR_CLUSTER = "trace_collector"


def collector_cluster(arguments: Tracing) -> Cluster:
    """Return the cluster of the collector."""
    return Cluster(
        COLLECTOR_CLUSTER, discovery="strict-dns", endpoints=(Endpoint(*arguments.collector),), protocol="http"
    )


def add_tracing(listener: Message, arguments: Tracing) -> None:
    """Enable spans in HTTP connection managers. Callers with tracing decide for the whole trace."""
    provider = http_tracer_pb2.Tracing.Http(**(_open_telemetry(arguments) if arguments.open_telemetry else _zipkin()))

    def set_tracing(manager: Message) -> None:
        manager.tracing.Clear()
        manager.tracing.random_sampling.value = arguments.percent
        manager.tracing.provider.CopyFrom(provider)

    change_http_managers(listener, set_tracing)


def _open_telemetry(arguments: Tracing) -> dict[str, object]:
    uri = {"uri": f"http://{arguments.open_telemetry}/v1/traces", "cluster": COLLECTOR_CLUSTER, "timeout": duration(5)}
    config = opentelemetry_pb2.OpenTelemetryConfig(service_name=arguments.service_name, http_service={"http_uri": uri})
    return named_config("envoy.tracers.opentelemetry", config)


def _zipkin() -> dict[str, object]:
    config = zipkin_pb2.ZipkinConfig(
        collector_cluster=COLLECTOR_CLUSTER,
        collector_endpoint="/api/v2/spans",
        collector_endpoint_version="HTTP_JSON",
        shared_span_context={"value": False},
    )
    return named_config("envoy.tracers.zipkin", config)
