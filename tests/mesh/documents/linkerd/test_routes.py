"""Linkerd's routes, their annotations, and ServiceProfiles."""

from typing import Any

import pytest

from tests.mesh.documents.translations import entries, shown, translated


def route(annotations: str = "{}", group: str = "core", version: str = "gateway.networking.k8s.io/v1") -> str:
    return f"""
apiVersion: {version}
kind: HTTPRoute
metadata: {{name: web, annotations: {annotations}}}
spec: {{parentRefs: [{{name: web, kind: Service, group: "{group}"}}], rules: [{{matches: [{{path: {{value: /}}}}]}}]}}
"""


def profile(spec: str) -> str:
    head = "apiVersion: linkerd.io/v1alpha2\nkind: ServiceProfile\nmetadata: {name: web.default.svc.cluster.local}\n"
    return f"{head}spec: {spec}"


def routes(text: str) -> list[Any]:
    return list(entries(text)["service-router/web"]["Routes"])


def test_only_linkerds_rules_without_backends_lead_to_their_parent() -> None:
    to_parent = [{"Destination": {"Service": "web", "RequestTimeout": "-1ns"}}]
    assert routes(route()) == routes(route(group="", version="policy.linkerd.io/v1beta3")) == to_parent
    assert routes(route(group="")) == [{"Destination": {"DirectResponse": {"Status": 500}}}]


def test_annotations_set_retries_and_timeouts() -> None:
    annotations = """{retry.linkerd.io/http: "gateway-error, 429", retry.linkerd.io/limit: 2,
      retry.linkerd.io/timeout: 300ms, timeout.linkerd.io/request: 2s, timeout.linkerd.io/idle: 1s}"""
    found = translated(route(annotations))
    assert ["last attempt" in problem.reason for problem in found.problems] == [True]
    assert shown(found)["service-router/web"]["Routes"][0]["Destination"] == {
        "Service": "web",
        "NumRetries": 2,
        "RetryOn": ["gateway-error", "reset"],
        "RetryOnStatusCodes": [429],
        "PerTryTimeout": "300ms",
        "RequestTimeout": "2s",
        "IdleTimeout": "1s",
    }


@pytest.mark.parametrize(
    ("name", "value", "is_refused"),
    [
        ("retry.linkerd.io/http", "2xx", True),
        ("retry.linkerd.io/grpc", "ok", True),
        ("timeout.linkerd.io/request", "soon", True),
        ("retry.linkerd.io/limit", "3", False),
        ("timeout.linkerd.io/response", "1s", False),
    ],
)
def test_an_annotation_that_cannot_be_applied_is_named(name: str, value: str, is_refused: bool) -> None:
    (problem,) = translated(route(f"{{{name}: '{value}'}}")).problems
    assert (problem.field, problem.refused) == (f"metadata.annotations.{name}", is_refused)


def test_a_profile_retries_the_failures_of_its_routes_within_a_budget() -> None:
    text = profile("""{retryBudget: {retryRatio: 0.1, minRetriesPerSecond: 5}, routes: [
      {name: a, condition: {method: GET, pathRegex: /a}, isRetryable: true, timeout: 1s,
       responseClasses: [{condition: {status: {min: 502, max: 599}}},
         {condition: {status: {min: 429}}, isFailure: true}]}]}""")
    retried, rest = routes(text)
    assert retried["Match"] == {"HTTP": {"Methods": ["GET"], "PathRegex": "/a"}}
    assert retried["Destination"]["RetryOnStatusCodes"] == [429, 500, 501] and "5xx" not in str(retried)
    assert rest == {"Destination": {"Service": "web", "RequestTimeout": "-1ns"}}
    (budget,) = entries(text)["service-defaults/web"]["EnvoyExtensions"]
    assert budget["Arguments"] == {"Percent": 10, "AtLeast": 5}


def test_nested_conditions_become_alternatives() -> None:
    condition = "{pathRegex: /a, not: {all: [{method: POST}, {pathRegex: /a/b}]}}"
    found = routes(profile(f"{{routes: [{{condition: {condition}, timeout: 1s}}]}}"))
    assert [item["Match"]["HTTP"] for item in found[:-1]] == [
        {"PathRegex": "/a", "Header": [{"Name": ":method", "Exact": "POST", "Invert": True}]},
        {"PathRegex": "/a", "Header": [{"Name": ":path", "Regex": r"(?:/a/b)(?:\?.*)?", "Invert": True}]},
    ]
    wide = ", ".join(["{any: [{method: GET}, {method: PUT}]}"] * 30)
    (problem,) = translated(profile(f"{{routes: [{{condition: {{all: [{wide}]}}}}]}}")).problems
    assert problem.refused and "alternatives" in problem.reason


def test_a_profile_of_grpc_methods_keeps_http2() -> None:
    text = profile(r"{routes: [{condition: {method: POST, pathRegex: '/shop\.v1\.Cart/List'}, isRetryable: true}]}")
    assert entries(text)["service-defaults/web"]["Protocol"] == "grpc"


def test_overrides_divide_the_requests() -> None:
    overrides = "[{authority: 'web.default.svc.cluster.local:80', weight: 900m}, {authority: next, weight: 0.1}]"
    found = entries(profile(f"{{dstOverrides: {overrides}}}"))
    assert [(item["Service"], item["Weight"]) for item in found["service-splitter/web-route-1"]["Splits"]] == [
        ("web", 90),
        ("next", 10),
    ]
