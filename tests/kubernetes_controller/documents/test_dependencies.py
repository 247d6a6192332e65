"""The servers translate the documents that a change concerns, and no others."""

from typing import Any

import pytest

from mesh.documents import compiler
from mesh.documents.generated_entries import generate_entries
from model.names import EntryKey
from tests.kubernetes_controller.documents.simulated_cluster import SimulatedCluster
from tests.mesh.documents.fake_cluster import Written

DOCUMENT = "---\napiVersion: %s.istio.io/v1\nkind: %s\nmetadata: {name: %s}\nspec: %s\n"
ROUTE = "{hosts: [%s], http: [{route: [{destination: {host: %s}}]}]}"
UNUSED = "{match: [{gateways: [other]}], route: [{destination: {host: d}}]}, "
TIMEOUT = "{requestTimeout: 3s}"
ENTRY = "{hosts: [api.example.com], ports: [{number: 80, name: http, protocol: HTTP}]}"


def route(host: str, target: str = "") -> str:
    return DOCUMENT % ("networking", "VirtualService", host, ROUTE % (host, target or host))


def policy(service: str, caller: str) -> str:
    rule = f"{{from: [{{source: {{principals: [cluster.local/ns/default/sa/{caller}]}}}}]}}"
    spec = f"{{selector: {{matchLabels: {{app: {service}}}}}, rules: [{rule}]}}"
    return DOCUMENT % ("security", "AuthorizationPolicy", f"to-{service}", spec)


@pytest.fixture
def translated(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The names of the documents that the servers have translated."""
    names: set[str] = set()

    def generate(documents: Any, baseline: Any) -> Any:
        names.update(reference.name for _, reference in documents)
        return generate_entries(documents, baseline)

    monkeypatch.setattr(compiler, "generate_entries", generate)
    return names


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (route("c"), {"c", "to-c"}),
        (route("b"), {"a", "b"}),
        (route("c", "b"), {"a", "b", "c", "to-c"}),
        (route("c").replace("{route:", UNUSED + "{route:"), {"c", "to-c", "d"}),
        (DOCUMENT % ("networking", "DestinationRule", "all", "{host: '*.local'}"), {"a", "b", "c", "d", "to-c", "all"}),
        (policy("c", "d"), {"c", "to-c"}),
        (policy("d", "c"), {"d", "to-d"}),
        (DOCUMENT % ("networking", "ServiceEntry", "api", ENTRY), {"a", "b", "c", "d", "to-c", "api"}),
    ],
)
def test_a_file_translates_the_documents_of_its_services(translated: set[str], change: str, expected: set[str]) -> None:
    cluster = Written()
    cluster.write(route("a", "b") + route("b") + route("c") + route("d") + policy("c", "a"))
    translated.clear()
    cluster.write(change)
    assert translated == expected


def test_a_new_delegate_reaches_the_document_that_waits_for_it() -> None:
    cluster, rules = (
        Written(),
        "{match: [{uri: {prefix: /x}}], delegate: {name: x}}, {route: [{destination: {host: a}}]}",
    )
    cluster.write(DOCUMENT % ("networking", "VirtualService", "a", f"{{hosts: [a], http: [{rules}]}}"))
    cluster.write(DOCUMENT % ("networking", "VirtualService", "x", "{http: [{route: [{destination: {host: b}}]}]}"))
    assert cluster.entries[EntryKey("service-router", "a")].routes[0].destination.service == "b"


def test_a_rule_for_a_wildcard_takes_the_place_of_a_deleted_one() -> None:
    cluster, spec = Written(), "{host: '%s.example.com', trafficPolicy: {loadBalancer: {simple: %s}}}"
    own = DOCUMENT % ("networking", "DestinationRule", "api", spec % ("api", "RANDOM"))
    hosts = DOCUMENT % ("networking", "ServiceEntry", "api", ENTRY.replace("[api", "[db.example.com, api"))
    cluster.write(hosts + own + DOCUMENT % ("networking", "DestinationRule", "all", spec % ("*", "LEAST_REQUEST")))
    cluster.delete(own)
    assert cluster.entries[EntryKey("service-resolver", "api-example-com")].load_balancer.policy == "least_request"


def test_a_timeout_reaches_a_route_through_a_manual_splitter() -> None:
    cluster = Written()
    cluster.put(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    cluster.put(Kind="service-splitter", Name="b", Splits=[{"Service": "c", "Weight": 100}])
    cluster.write(route("a", "b").replace("{route:", "{match: [{uri: {prefix: /x}}], route:"))
    assert cluster.entries[EntryKey("service-router", "a")].routes[0].destination.request_timeout == -1
    cluster.write(
        "{apiVersion: consul.hashicorp.com/v1, kind: ServiceResolver, metadata: {name: c}, spec: " + TIMEOUT + "}"
    )
    assert cluster.entries[EntryKey("service-router", "a")].routes[0].destination.request_timeout == 0


async def test_a_route_follows_a_host_for_which_it_had_no_entry() -> None:
    cluster = SimulatedCluster()
    for name in "ab":
        cluster.add_service(f"default/{name}")
    cluster.apply("VirtualService", "default/a", ROUTE % ("a, b", "a"))
    for protocol in ("tcp", "http"):
        cluster.apply("ServiceDefaults", "default/b", {"protocol": protocol})
        await cluster.sync()
        assert (EntryKey("service-router", "b") in cluster.servers.entries) == (protocol == "http")


async def test_a_policy_for_a_namespace_notices_the_intentions_of_its_services() -> None:
    cluster = SimulatedCluster(is_mirrored=True)
    cluster.add_service("shop/a")
    cluster.add_pod("shop/a")
    cluster.apply("AuthorizationPolicy", "shop/nothing", "{action: ALLOW}")
    await cluster.sync()
    cluster.apply("ServiceIntentions", "shop/a", "{destination: {name: a}, sources: [{name: b, action: allow}]}")
    await cluster.sync()
    assert "does not keep b from calling shop/a" in str(cluster.list_statuses("shop"))


async def test_the_controller_has_only_changes_and_problems_translated(translated: set[str]) -> None:
    cluster = SimulatedCluster()
    for name in "abcd":
        cluster.add_service(f"default/{name}")
        cluster.apply("VirtualService", f"default/{name}", ROUTE % (name, name))
    cluster.apply(
        "VirtualService", "default/d", "{hosts: [d], unknown: 1, http: [{route: [{destination: {host: d}}]}]}"
    )
    await cluster.sync()
    statuses = cluster.list_statuses("default")
    assert "spec.unknown" in str(statuses)
    translated.clear()
    cluster.apply("VirtualService", "default/a", ROUTE % ("a", "a.default.svc.cluster.local"))
    await cluster.sync()
    assert translated == {"a", "d"} and cluster.list_statuses("default") == statuses
    translated.clear()
    cluster.servers.put(Kind="service-resolver", Name="b", RequestTimeout="3s")
    await cluster.sync()
    assert translated == {"b", "d"}
    assert not cluster.servers.entries[EntryKey("service-router", "b")].routes[0].destination
