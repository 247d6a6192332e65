"""A request may take as long as its document allows, in the caller's proxy and in that of the service."""

from typing import Any

import pytest

from mesh.documents.timeouts import LIFTED_TIMEOUT_MS
from tests.mesh.documents.fake_cluster import Written
from tests.mesh.documents.translations import entries, shown, translated

SERVICE, GATEWAY = '{group: "", kind: Service, name: web}', "{name: edge}"


def virtual_service(settings: str = "", gateways: str = "[mesh]") -> str:
    return f"""
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: web}}
spec:
  hosts: [web]
  gateways: {gateways}
  http: [{{{settings} route: [{{destination: {{host: a}}, weight: 1}}, {{destination: {{host: b}}, weight: 1}}]}}]
"""


def http_route(parent: str, settings: str) -> str:
    return f"""
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: web}}
spec:
  parentRefs: [{parent}]
  rules: [{{{settings} backendRefs: [{{name: a, port: 80}}, {{name: b, port: 80}}]}}]
"""


def lifted(found: dict[str, Any]) -> set[str]:
    return {key.partition("/")[2] for key, entry in found.items() if entry.get("LocalRequestTimeoutMs")}


@pytest.mark.parametrize(
    ("document", "is_lifted"),
    [
        (virtual_service("timeout: 60s,"), True),
        (virtual_service("timeout: 60s,", "[edge]"), True),
        (virtual_service(), True),
        (virtual_service("", "[edge]"), True),
        (virtual_service("timeout: 15s,"), False),
        *((http_route(parent, "timeouts: {request: 60s},"), True) for parent in (SERVICE, GATEWAY)),
        *((http_route(parent, "timeouts: {request: 0s},"), True) for parent in (SERVICE, GATEWAY)),
        *((http_route(parent, "timeouts: {request: 5s},"), False) for parent in (SERVICE, GATEWAY)),
        *((http_route(parent, ""), False) for parent in (SERVICE, GATEWAY)),
    ],
)
def test_the_services_behind_a_slow_route_do_not_end_its_requests(document: str, is_lifted: bool) -> None:
    assert lifted(entries(document)) == ({"a", "b"} if is_lifted else set())


def test_a_route_of_istio_without_a_timeout_has_none() -> None:
    found = entries(virtual_service("", "[mesh, edge]"))
    assert found["service-router/web"]["Routes"] == [{"Destination": {"RequestTimeout": "-1ns"}}]
    (entry,) = [item.entry for item in translated(virtual_service("", "[edge]")).entries if item.key[0] == "http-route"]
    assert entry.rules[0].filters.timeout_filter.request_timeout == 0


@pytest.mark.parametrize(("limit", "is_reported"), [(20_000, True), (90_000, False)])
def test_a_limit_of_the_service_stays_and_is_reported_if_shorter(limit: int, is_reported: bool) -> None:
    defaults = f"---\n{{Kind: service-defaults, Name: a, LocalRequestTimeoutMs: {limit}}}"
    found = translated(virtual_service("timeout: 60s,") + defaults)
    limits = [shown(found)[f"service-defaults/{name}"]["LocalRequestTimeoutMs"] for name in "ab"]
    assert limits == [limit, LIFTED_TIMEOUT_MS]
    assert ["a ends requests after 20s" in item.reason for item in found.problems] == [True] * is_reported


def test_manual_timeouts_stay() -> None:
    cluster = Written()
    cluster.put(Kind="proxy-defaults", Name="global", Config={"local_request_timeout_ms": 0})
    cluster.put(Kind="service-resolver", Name="a", RequestTimeout="3s")
    cluster.write(virtual_service())
    assert not cluster.entries["service-router", "web", ""].routes[0].destination
    cluster.write(virtual_service("timeout: 60s,"))
    assert not cluster.entries["service-defaults", "b", ""].local_request_timeout_ms
