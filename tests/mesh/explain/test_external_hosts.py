"""Explanations of calls to hosts outside the catalog."""

from typing import Any

import pytest

from tests.mesh.explain.world import World, problems, said


@pytest.fixture
def world() -> World:
    made = World()
    made.change("client-1-sidecar-proxy", proxy={"mode": "transparent", "upstreams": None}, meta={"k8s-namespace": "a"})
    made.write(Kind="mesh", Name="mesh", TransparentProxy={"MeshDestinationsOnly": True})
    return made


def define(world: World, owner: str, **port: Any) -> None:
    ports = [{"Number": 80, "Protocol": "http", "Resolution": "none", **port}]
    external = {"Host": "*.example", "Owner": owner, "Ports": ports, "Destination": "old"}
    world.write(Kind="terminating-gateway", Name="egress", Services=[{"Name": "api", "External": external}])


def test_a_host_is_refused_until_it_is_defined_and_exported(world: World) -> None:
    assert problems(world.explain(destination="api.example")) == {"host-unknown"}
    define(world, "b", ExportTo=["b"])
    assert problems(world.explain(destination="api.example")) == {"host-not-visible"}
    define(world, "b")
    assert "no route or rule applies" in said(world.explain(destination="api.example"), "host-unseen").text


def test_an_own_host_needs_no_intention_and_has_its_routes(world: World) -> None:
    world.default = False
    define(world, "a")
    explanation = world.explain(destination="api.example")
    assert explanation.works == "unknown" and "http at port 80" in said(explanation, "external-host").text
    world.write(Kind="service-defaults", Name="api", Protocol="http")
    world.write(Kind="service-router", Name="api", Routes=[{"Destination": {"DirectResponse": {"Status": 403}}}])
    assert "route-refuses" in problems(world.explain("/", destination="api.example"))


@pytest.mark.parametrize("owner", ["a", "b"])
def test_tls_that_cannot_be_held_is_a_fault(world: World, owner: str) -> None:
    tls = {"Mode": "simple", "SubjectAltNames": ["unsupported-tls.invalid"], "LentTo": "dependents"}
    ports = [{"Number": 80, "Protocol": "http", "Resolution": "none"}]
    external = {"Host": "api.example", "Owner": owner, "Ports": ports, "TLS": [tls]}
    world.write(Kind="terminating-gateway", Name="egress", Services=[{"Name": "api", "External": external}])
    assert problems(world.explain(destination="api.example")) == {"host-tls-unsupported"}


def test_a_caller_that_gets_no_lent_tls_is_warned(world: World) -> None:
    world.write(Kind="mesh", Name="mesh")
    ports = [{"Number": 80, "Protocol": "http", "Resolution": "none"}]
    external = {"Host": "api.example", "Owner": "b", "Ports": ports, "TLS": [{"Mode": "simple", "LentTo": "all"}]}
    world.write(Kind="terminating-gateway", Name="egress", Services=[{"Name": "api", "External": external}])
    assert "api.example:80 are in plain text" in said(world.explain(destination="api.example"), "host-without-tls").text
    world.change("client-1-sidecar-proxy", proxy={"config": {"pod_address": {}}})
    assert "port 80 get TLS" in said(world.explain(destination="api.example"), "host-unseen").text


def test_a_host_behind_a_gateway_is_explained_as_its_service(world: World) -> None:
    define(world, "a")
    world.write(Kind="terminating-gateway", Name="exit", Services=[{"Name": "old"}])
    explanation = world.explain(destination="api.example")
    assert explanation.works == "no" and "as old" in said(explanation, "host-behind-gateway").text


def test_a_service_outside_the_egress_is_a_fault(world: World) -> None:
    for hosts, expected in ((["./db"], set()), (["./web"], {"outside-egress"})):
        world.write(Kind="workload-policy", Name="p", Egress={"Hosts": hosts})
        assert problems(world.explain()) == expected
