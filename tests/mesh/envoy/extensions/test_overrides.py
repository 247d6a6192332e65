"""Which fields patches can set, and in which forms."""

from typing import Any

import pytest
from envoy.config.cluster.v3 import cluster_pb2
from google.protobuf import json_format

from mesh.envoy.extensions.overrides import apply_patch, patch_problems
from mesh.extensions.builtin import Patch, ResourceFilter

CLUSTERS = ResourceFilter(resource_type="cluster", traffic_direction="outbound")


@pytest.mark.parametrize(
    ("path", "value", "expected"),
    [
        # msgpack has made floats of all numbers.
        ("max_ejection_time/seconds", 120.0, {"maxEjectionTime": "120s"}),
        ("max_ejection_time/seconds", 1.5, {"maxEjectionTime": "1s"}),  # As in Consul.
        ("max_ejection_time/nanos", 5e8, {"maxEjectionTime": "0.500s"}),
        ("max_ejection_time", {"seconds": 2.0, "nanos": 5e8}, {"maxEjectionTime": "2.500s"}),
        ("max_ejection_time", "2s", {"maxEjectionTime": "2s"}),
        ("max_ejection_percent/value", 20.0, {"maxEjectionPercent": 20}),
        ("max_ejection_percent", {"value": 20.0}, {"maxEjectionPercent": 20}),
        ("max_ejection_percent", 20.0, {"maxEjectionPercent": 20}),
        ("", {"interval": {"seconds": 3.0}, "maxEjectionTime": "9s"}, {"interval": "3s", "maxEjectionTime": "9s"}),
    ],
)
def test_durations_and_optional_numbers_are_set_whole_or_by_their_fields(path: str, value: Any, expected: Any) -> None:
    patch = Patch(op="add", path=f"/outlier_detection/{path}", value=value, resource_filter=CLUSTERS)
    cluster = cluster_pb2.Cluster(outlier_detection={"interval": {"seconds": 1}})
    assert not list(patch_problems([patch]))
    apply_patch(patch, cluster)
    found = json_format.MessageToDict(cluster)["outlierDetection"]
    assert found == ({"interval": "1s"} if path else {}) | expected


@pytest.mark.parametrize(
    ("path", "value", "reason"),
    [
        ("/outlier_detection/max_ejection_time/seconds", "soon", "integer"),
        ("/outlier_detection/max_ejection_time/seconds", {"seconds": 1}, "integer"),
        ("/outlier_detection/max_ejection_time", {"minutes": 1}, 'no field "minutes" in google.protobuf.Duration'),
        ("/outlier_detection/max_ejection_time", {"seconds: 1 nanos": 1}, "no field"),
        ("/outlier_detection/max_ejection_time/minutes", 1, 'no field "minutes" in google.protobuf.Duration'),
        ("/name/first", "x", 'cannot lead through "name"'),
        ("/health_checks/timeout", "1s", 'cannot lead through "health_checks"'),
    ],
)
def test_unsettable_fields_are_reported(path: str, value: Any, reason: str) -> None:
    (found,) = patch_problems([Patch(op="add", path=path, value=value, resource_filter=CLUSTERS)])
    assert found.startswith("invalid Patches[0]: ") and reason in found


def test_a_field_of_a_duration_is_removed_alone() -> None:
    cluster = cluster_pb2.Cluster(connect_timeout={"seconds": 1, "nanos": 5})
    apply_patch(Patch(op="remove", path="/connect_timeout/seconds", resource_filter=CLUSTERS), cluster)
    assert (cluster.connect_timeout.seconds, cluster.connect_timeout.nanos) == (0, 5)
