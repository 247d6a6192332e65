"""The configuration of Istio's metrics."""

import json
from typing import Any

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from envoy.service.discovery.v3 import discovery_pb2

from mesh.envoy.messages import unpack
from mesh.envoy.resource import LISTENER, Resources
from mesh.envoy.shared_envoy import rename_resources
from mesh.envoy.translate import translate_snapshot
from mesh.extensions.rules import ISTIO_METRICS
from mesh.snapshot import parts

DIRECTIONS: dict[str, Any] = {"public_listener": "inbound", "db": "outbound", "exposed_path_ready": "inbound"}


def snapshot(*overrides: dict[str, Any], workload: str = "web-v1") -> parts.Snapshot:
    chains = (parts.FilterChain(parts.HttpProxy("routes"), "calls"),)
    return parts.Snapshot(
        *("web-proxy", "connect-proxy", "web", "dc1", "a.consul"),
        parts.Leaf("certificate", "key", 1e10),
        (parts.TrustBundle("a.consul", ("root",)),),
        listeners=tuple(parts.Listener(name, "127.0.0.1", 1, way, chains) for name, way in DIRECTIONS.items()),
        extensions=tuple(
            parts.Extension(ISTIO_METRICS, json.dumps({"Overrides": [item]})) for item in ({}, *overrides)
        ),
        telemetry=parts.Telemetry(workload=parts.WorkloadLabels(workload, "store")),
    )


def metrics(resources: Resources, listener: str) -> dict[str, dict[str, str]]:
    message = unpack(discovery_pb2.Resource.FromString(resources[LISTENER][listener].encoded).resource)
    logs = unpack(message.filter_chains[0].filters[-1].typed_config).access_log
    configs = [unpack(log.typed_config) for log in logs]
    assert len(configs) <= 1
    stats = [item.stat for config in configs for item in (*config.counters, *config.histograms)]
    return {stat.name: {tag.name: tag.value_format for tag in stat.tags} for stat in stats}


def test_no_label_comes_from_a_request() -> None:
    resources = translate_snapshot(snapshot())
    for listener in ("public_listener", "db"):
        values = metrics(resources, listener)["requests_total"].values()
        assert not any(word in value for value in values for word in ("%REQ", "%CEL", "%PATH", "_ADDRESS"))


def test_health_checks_are_not_counted() -> None:
    assert not metrics(translate_snapshot(snapshot()), "exposed_path_ready")


def test_metadata_cannot_add_variables() -> None:
    labels = metrics(translate_snapshot(snapshot(workload="%ENVIRONMENT(HOME)%")), "db")["requests_total"]
    assert labels["source_workload"] == "%%ENVIRONMENT(HOME)%%"


def test_later_overrides_win() -> None:
    resources = translate_snapshot(
        snapshot(
            {"Listener": "inbound", "Disabled": True},
            {"Metric": "requests_total", "Disabled": False, "RemoveLabels": ["response_code"]},
            {"Listener": "outbound", "Labels": {"method": "request.method"}},
        )
    )
    inbound, outbound = metrics(resources, "public_listener"), metrics(resources, "db")
    assert list(inbound) == ["requests_total"]
    assert not {"response_code", "method"} & inbound["requests_total"].keys()
    assert outbound["request_bytes"]["method"] == "%CEL(request.method):128%"
    assert "response_code" in outbound["request_bytes"]


def test_older_envoys_get_no_metrics() -> None:
    problems: list[str] = []
    assert not metrics(translate_snapshot(snapshot(), problems.append, "1.39.0"), "db")
    assert problems == ["the extension lictor/istio-metrics needs Envoy 1.40"]


def test_a_shared_envoy_has_the_same_series() -> None:
    resources = translate_snapshot(snapshot())
    assert metrics(rename_resources("web-proxy", resources).renamed, "db") == metrics(resources, "db")
