"""What the agent reads from Envoy's counters."""

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest

from mesh.envoy.traffic_reports import EnvoyReport


def read(name, **labels):
    attributes = [{"key": key, "value": {"string_value": value}} for key, value in labels.items()]
    metric = {"name": name, "sum": {"data_points": [{"as_int": 1, "attributes": attributes}]}}
    request = ExportMetricsServiceRequest(
        resource_metrics=[{"instrumentation_library_metrics": [{"metrics": [metric]}]}]
    )
    report = EnvoyReport(request.SerializeToString())
    list(report.read())
    return report


@pytest.mark.parametrize(("grpc", "flags", "errors"), [("2", "DR", 0), ("2", "DC", 0), ("2", "-", 1), ("14", "DR", 1)])
def test_a_stream_that_its_caller_cancels_is_no_error(grpc, flags, errors):
    (observation,) = read("lictor_traffic.out.unusual.x", status="200", grpc=grpc, flags=flags).observations
    assert observation.errors == errors


def test_a_report_names_the_chains_with_open_connections():
    report = read("lictor_traffic.in.open.x", chain="abc")
    assert (report.open_chains, report.ends_interval) == ({"abc"}, False) and read("server.live").ends_interval
