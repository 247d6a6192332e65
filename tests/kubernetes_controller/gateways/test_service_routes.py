"""Routes between services, from the cluster's documents to entries and statuses."""

import itertools
from typing import Any

from tests.kubernetes_controller.gateways.synced_cluster import Synced, document
from tests.support.sampling import sample

PORTS = """[{name: http, port: 80, targetPort: 8080, appProtocol: http}, {name: alt, port: 8080, targetPort: 8080},
    {name: grpc, port: 7070, targetPort: 7070}]"""
WEB = document("Service", "web", f"{{selector: {{app: web}}, ports: {PORTS}}}")
CANARY = document("Service", "web-v2", f"{{selector: {{app: web, version: v2}}, ports: {PORTS}}}")
CALLER = document("Service", "team/caller", "{selector: {app: caller}, ports: [{port: 80}]}")


def route(name: str, port: int, kind: str = "HTTPRoute", shares: int = 1) -> dict[str, Any]:
    parent = f'{{group: "", kind: Service, name: web, namespace: shop, port: {port}}}'
    backends = ", ".join(f"{{name: {name}, namespace: shop, port: {port}}}" for name in ("web-v2", "web")[:shares])
    rule = f"{{backendRefs: [{backends}]}}"
    return document(kind, name, f"{{parentRefs: [{parent}], rules: [{rule}]}}")


def synced(*documents: dict[str, Any], after: Synced | None = None) -> Synced:
    return Synced(WEB, CANARY, *documents, after=after)


def protocols(found: Synced) -> dict[str, str]:
    defaults = found.entry("service-defaults", "web")
    return {"": defaults.protocol} | {one.name: one.protocol for one in defaults.ports or ()}


def test_a_route_is_for_one_port() -> None:
    found = synced(route("calls", 7070, "GRPCRoute"), route("pages", 8080))
    routes = found.entry("service-router", "web").routes
    assert [(one.match.dialed_port, one.match.port, one.destination.port) for one in routes] == [
        (8080, "", ""),
        (0, "grpc", "grpc"),
    ]
    assert protocols(found) == {"": "http", "grpc": "grpc"}


def test_the_other_ports_keep_their_protocol() -> None:
    assert protocols(synced(route("pages", 80))) == {"": "http", "grpc": "tcp"}
    assert protocols(synced(CALLER, route("team/pages", 80))) == {"": "http", "grpc": "tcp"}
    assert protocols(synced(route("pages", 80), document("ServiceDefaults", "web", "protocol: http"))) == {"": "http"}


def test_any_route_can_replace_any_other() -> None:
    """Though their protocols differ, so that neither the router nor the defaults can be written first."""
    routes = [
        route("a", port, kind, shares)
        for port in (80, 7070)
        for kind in ("HTTPRoute", "GRPCRoute")
        for shares in (1, 2)
    ]
    for first, second in sample(list(itertools.permutations(routes, 2))):
        found = synced(second, after=synced(first))
        assert not found.events and protocols(found) == protocols(synced(second)), (first, second)


def test_a_route_for_a_port_that_does_not_exist_is_refused() -> None:
    found = synced(route("pages", 81))
    assert found.entry("service-router", "web") is None
    assert found.reasons("pages")["Accepted"] != "Accepted" and "not a port of the Service" in found.events["pages"]


def test_a_consumer_route_is_for_the_callers_in_its_namespace() -> None:
    found = synced(CALLER, route("team/pages", 80))
    assert found.reasons("pages") == {"Accepted": "Accepted", "ResolvedRefs": "ResolvedRefs"}
    assert found.entry("service-defaults", "caller").upstream_config.routers == {"web": "web.team.consumer"}
    assert found.entry("service-router", "web.team.consumer").routes[0].destination.service == "web-v2"
    assert found.entry("service-router", "web") is None


def test_others_cannot_change_a_consumers_routes() -> None:
    found = synced(CALLER, document("ServiceDefaults", "web.team.consumer", "protocol: tcp"))
    assert found.entry("service-defaults", "web.team.consumer") is None


def test_a_parent_in_linkerds_core_group_gets_a_status() -> None:
    spec = "{parentRefs: [{group: core, kind: Service, name: %s}]}"
    found = synced(document("HTTPRoute", "pages", spec % "web"), document("HTTPRoute", "orphan", spec % "nobody"))
    assert [found.reasons(name)["Accepted"] for name in ("pages", "orphan")] == ["Accepted", "NoMatchingParent"]
    assert found.api.statuses["pages"]["parents"][0]["parentRef"]["group"] == "core"


def test_a_missing_server_of_linkerd_is_in_the_status() -> None:
    found = synced(document("HTTPRoute", "pages", "{parentRefs: [{group: policy.linkerd.io, kind: Server, name: a}]}"))
    assert "until there is such a Server" in str(found.api.statuses["pages"]["parents"])
