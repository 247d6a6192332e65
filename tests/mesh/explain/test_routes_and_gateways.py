"""Explanations for API gateways, for routes of ports and callers, and for callers without TLS."""

from typing import Any

import pytest

from mesh.explain.explain import explain
from mesh.explain.facts import Call
from mesh.explain.requests import Request
from mesh.gateways.binding import bind
from model.go.time import GoTime
from model.structs.catalog import NodeService, ServicePort, ServiceRef, Upstream
from tests.mesh.explain.world import NOW, World, problems, said

OKTA = {"Providers": [{"Name": "okta"}]}


@pytest.fixture
def world() -> World:
    made = World()
    made.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    made.write(Kind="jwt-provider", Name="okta", JSONWebKeySet={"Local": {"Filename": "/keys"}})
    return made


def rule(path: str, service: str = "db", outside: bool = False, **filters: Any) -> dict[str, Any]:
    services = [{"Name": service, "Outside": outside}]
    return {"Matches": [{"Path": {"Match": "below", "Value": path}}], "Filters": filters, "Services": services}


def gateway(world: World, *rules: dict[str, Any], **listener: Any) -> None:
    world.register(NodeService(id="edge", service="edge", kind="api-gateway", port=80), "edge")
    listeners = [{"Name": "web", "Port": 80, "Protocol": "http", **listener}]
    world.write(Kind="api-gateway", Name="edge", Listeners=listeners)
    world.write(Kind="http-route", Name="r", Parents=[{"Name": "edge"}], Hostnames=["shop.example"], Rules=list(rules))
    for entry in bind(list(world.written.values()), world.lookup, GoTime.from_unix(1)).written:
        world.written[entry.kind, entry.name, ""] = entry


def through(world: World, path: str = "", destination: str = "db", **headers: str) -> tuple[str, set[str]]:
    explanation = explain(
        Call(ServiceRef("edge"), ServiceRef(destination), Request(path, "GET", headers) if path else None), world, NOW
    )
    return explanation.works, problems(explanation)


def test_a_gateways_policies_apply_to_outside_calls(world: World) -> None:
    gateway(world, rule("/"))
    denial = {"Action": "deny", "Rules": [{"Conditions": [{"Key": "request.path", "Values": ["/admin"]}]}]}
    world.write(Kind="workload-policy", Name="p", Selector={"Gateways": ["edge"]}, Authorization=denial)
    assert (through(world, "/"), through(world, "/admin")) == (("yes", set()), ("no", {"policy-denies"}))


def test_the_matching_gateway_rule_decides(world: World) -> None:
    tea = rule("/tea", Fault={"Status": 418})
    gateway(world, rule("/"), rule("/admin", JWT=OKTA), rule("/gone", JWT={"Providers": [{"Name": "gone"}]}), tea)
    world.write(Kind="service-router", Name="db", Routes=[{"Destination": {"DirectResponse": {"Status": 404}}}])
    assert through(world, "/administration") == ("yes", set()), "and not the router of the service"
    assert through(world, "/admin/users") == through(world, "//admin") == ("no", {"token-required"})
    assert through(world, "/admin", authorization="Bearer x") == ("yes", set())
    assert through(world, "/gone", authorization="Bearer x") == ("no", {"jwt-provider-missing"})
    assert through(world, "/tea") == ("no", {"route-fault"})
    assert through(world, "/", host="other.example") == ("no", {"no-gateway-route"})
    assert through(world, destination="client") == ("no", {"no-gateway-route"})
    assert through(world) == ("partly", {"route-fault", "jwt-provider-missing"})


def test_the_policy_of_a_listener_and_the_rewritten_path_count(world: World) -> None:
    gateway(world, rule("/shop", URLRewrite={"Path": "/"}), Default={"JWT": OKTA})
    denied = [{"Action": "deny", "HTTP": {"PathExact": "/admin"}}]
    world.write(Kind="service-intentions", Name="db", Sources=[{"Name": "edge", "Permissions": denied}])
    assert through(world, "/shop/cart") == ("no", {"token-required"})
    assert through(world, "/shop/admin", authorization="Bearer x") == ("no", {"permission-denies"})


def test_a_gateway_leads_through_virtual_services_and_out_of_the_mesh(world: World) -> None:
    world.write(Kind="service-splitter", Name="virtual", Splits=[{"Weight": 100, "Service": "db"}])
    world.register(NodeService(id="old", service="old", port=443), "old")
    gateway(world, rule("/", "virtual"), rule("/old", "old", outside=True))
    assert through(world, "/") == ("yes", set())
    assert through(world, "/old") == ("no", {"no-gateway-route"})
    assert through(world, "/old", "old") == ("unknown", {"gateway-calls-directly"})
    world.check("old", "c-old")
    assert through(world, "/old", "old") == ("no", {"check-failing"})


def test_injected_route_faults_are_explained(world: World) -> None:
    routes = [
        {"Match": {"HTTP": {"PathPrefix": "/tea"}}, "Destination": {"Fault": {"Status": 418}}},
        {"Match": {"HTTP": {"PathPrefix": "/some"}}, "Destination": {"Fault": {"Status": 503, "StatusPercent": 5}}},
        {"Match": {"HTTP": {"PathPrefix": "/slow"}}, "Destination": {"Fault": {"Delay": "1s"}}},
    ]
    world.write(Kind="service-router", Name="db", Routes=routes)
    assert [world.explain(path).works for path in ("/tea", "/some", "/slow", "")] == ["no", "partly", "yes", "partly"]
    assert "5 %" in said(world.explain("/some"), "route-fault").text


def test_port_and_caller_specific_routes_are_explained(world: World) -> None:
    refusal = {"Destination": {"DirectResponse": {"Status": 404}}}
    world.write(Kind="service-router", Name="db", Routes=[{"Match": {"Port": "admin"}, **refusal}])
    assert world.explain("/").works == "yes"
    world.write(Kind="service-resolver", Name="db.own", Redirect={"Service": "db"})
    world.write(Kind="service-router", Name="db.own", Routes=[refusal])
    world.write(Kind="service-defaults", Name="client", UpstreamConfig={"Routers": {"db": "db.own"}})
    assert problems(world.explain("/")) == {"route-refuses"}
    del world.written["service-defaults", "client", ""]
    ports = [ServicePort("http", 8080, True), ServicePort("admin", 9090)]
    world.change("db-1-sidecar-proxy", proxy={"local_service_ports": ports})
    upstream = Upstream(destination_name="db", destination_port="admin", local_bind_port=5432)
    world.change("client-1-sidecar-proxy", proxy={"upstreams": [upstream]})
    assert problems(world.explain("/")) == {"route-refuses"}


def test_a_caller_without_a_sidecar_counts_as_plaintext_where_allowed(world: World) -> None:
    world.remove("client-sidecar-proxy")
    world.default = False
    extensions = [{"Name": "lictor/plain-callers"}]
    world.write(Kind="service-defaults", Name="db", MutualTLSMode="permissive", EnvoyExtensions=extensions)
    assert world.explain().works == "yes"
    sources = [{"Name": "client", "Action": "allow"}, {"Name": "*", "Action": "deny"}]
    world.write(Kind="service-intentions", Name="db", Sources=sources)
    assert problems(world.explain()) == {"intention-denies"}


def test_tcp_routes_decide_where_connections_go(world: World) -> None:
    world.write(Kind="service-defaults", Name="db", Protocol="tcp")
    call = Call(ServiceRef("client"), ServiceRef("db"))
    assert explain(call, world, NOW).works == "yes"
    routes = [{"Splits": [{"Service": "gone", "Weight": 100}]}]
    world.write(Kind="service-resolver", Name="db", TCPRoutes=routes)
    assert explain(call, world, NOW).works == "no"
    world.write(Kind="service-resolver", Name="db", TCPRoutes=[{**routes[0], "Callers": {"Labels": {"a": "b"}}}])
    assert "other-callers" in {finding.kind for finding in explain(call, world, NOW).findings}
