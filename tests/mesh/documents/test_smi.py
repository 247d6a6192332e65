"""The Service Mesh Interface as configuration entries."""

from tests.mesh.documents.smi_samples import GROUP
from tests.mesh.documents.translations import entries, translated


def test_a_traffic_split_becomes_a_weighted_splitter():
    found = entries(
        """
apiVersion: split.smi-spec.io/v1alpha2
kind: TrafficSplit
metadata: {name: web}
spec:
  service: web.default.svc.cluster.local
  backends: [{service: web-v1, weight: 900m}, {service: web-v2, weight: 100m}]
"""
    )
    assert found["service-splitter/web"] == {
        "Splits": [{"Service": "web-v1", "Weight": 90}, {"Service": "web-v2", "Weight": 10}]
    }
    assert {name for name in found if name.startswith("service-defaults")} == {
        f"service-defaults/{name}" for name in ("web", "web-v1", "web-v2")
    }


def test_a_split_of_matching_requests_leaves_the_others_alone():
    found = entries(
        GROUP
        + """
apiVersion: split.smi-spec.io/v1alpha4
kind: TrafficSplit
metadata: {name: web}
spec:
  service: web
  matches: [{kind: HTTPRouteGroup, name: pages, matches: [beta]}]
  backends: [{service: web-v2, weight: 1}]
"""
    )
    (route,) = found["service-router/web"]["Routes"]
    assert route["Destination"] == {"Service": "web-v2"}
    assert route["Match"] == {"HTTP": {"Header": [{"Name": "x-beta", "Regex": "yes|true"}]}}
    assert "service-splitter/web" not in found


def test_a_target_allows_what_it_names_and_nothing_else():
    found = entries(
        GROUP
        + """
apiVersion: access.smi-spec.io/v1alpha3
kind: TrafficTarget
metadata: {name: web}
spec:
  destination: {kind: ServiceAccount, name: web}
  rules: [{kind: HTTPRouteGroup, name: pages, matches: [info]}]
  sources: [{kind: ServiceAccount, name: shop}]
""",
        as_intentions=True,
    )
    shop, others = found["service-intentions/web"]["Sources"]
    assert (shop["Name"], others["Name"], others["Action"]) == ("shop", "*", "deny")
    assert shop["Permissions"] == [
        {"Action": "allow", "HTTP": {"PathRegex": "(?:/info).*", "Methods": ["GET"]}},
        {"Action": "deny", "HTTP": {"PathPrefix": "/"}},
    ]


def test_a_missing_group_is_reported():
    found = translated("""
apiVersion: access.smi-spec.io/v1alpha3
kind: TrafficTarget
metadata: {name: web}
spec: {destination: {name: web}, rules: [{kind: HTTPRouteGroup, name: gone}], sources: [{name: shop}]}
""")
    assert found.entries == ()
    assert [str(one) for one in found.problems] == [
        "TrafficTarget default/web: spec.rules[0].name is 'gone', and there is no such HTTPRouteGroup"
    ]


def test_a_group_without_matches_allows_nothing():
    found = translated("""
apiVersion: specs.smi-spec.io/v1alpha4
kind: HTTPRouteGroup
metadata: {name: empty}
spec: {matches: []}
---
apiVersion: access.smi-spec.io/v1alpha3
kind: TrafficTarget
metadata: {name: web}
spec: {destination: {name: web}, rules: [{kind: HTTPRouteGroup, name: empty}], sources: [{name: shop}]}
""")
    assert found.entries == ()
    assert [str(one) for one in found.problems] == [
        "TrafficTarget default/web: spec.rules[0].name is 'empty', and this HTTPRouteGroup has no matches"
    ]
