"""Which of two colliding parts stays, and what the proxy reports about the other."""

import pytest

from mesh.naming import is_detection
from tests.mesh.snapshot.world import TAIL, World, table


async def http_world():
    world = World()
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    return world


async def test_an_upstream_does_not_take_the_port_for_redirected_calls():
    world = World()
    upstreams = [{"DestinationName": "db", "LocalBindPort": 15001}, {"DestinationName": "api", "LocalBindPort": 9000}]
    snapshot = await world.compose(await world.sidecar("web", Mode="transparent", Upstreams=upstreams))
    labels = {item.port: item.name.partition(":")[0] for item in snapshot.listeners}
    assert labels == {21000: "public_listener", 9000: "api", 15001: "outbound_listener"}
    assert snapshot.problems == ("the listener db:127.0.0.1:15001 is left out: outbound_listener has the same address",)


async def test_an_exposed_path_does_not_take_the_port_for_calls_from_the_mesh():
    world, paths = await http_world(), [{"Path": "/health", "ListenerPort": 21000, "LocalPathPort": 8080}]
    snapshot = await world.compose(await world.sidecar("web", Expose={"Paths": paths}))
    assert [item.name for item in snapshot.listeners] == ["public_listener:0.0.0.0:21000"]
    assert "public_listener has the same address" in snapshot.problems[0]


async def test_an_upstream_does_not_replace_the_rules_for_callers():
    world, upstreams = await http_world(), [{"DestinationName": "public_listener", "LocalBindPort": 9000}]
    snapshot = await world.compose(await world.sidecar("web", Upstreams=upstreams))
    assert table(snapshot, "public_listener").authorization is not None
    assert len(snapshot.routes) == 2


async def test_a_host_in_two_spellings_leads_to_one_service():
    world = await http_world()
    services = [{"Name": "api", "Hosts": ["Shop.example"]}, {"Name": "web", "Hosts": ["shop.example", "web.example"]}]
    await world.write(
        Kind="ingress-gateway", Name="gw", Listeners=[{"Port": 80, "Protocol": "http", "Services": services}]
    )
    snapshot = await world.compose(await world.register("edge", "10.0.0.1", Service="gw", Kind="ingress-gateway"))
    assert {host.name: host.domains for host in table(snapshot, "80").hosts} == {
        "api": ("shop.example", "shop.example:80"),
        "web": ("web.example", "web.example:80"),
    }
    assert snapshot.problems[0] == "the host shop.example leads to api, and not to web"


@pytest.mark.parametrize("name", ["detection_api", "detection_local_app", "detection_destinations"])
async def test_an_upstream_is_not_taken_for_an_internal_listener(name):
    world, upstreams = World(), [{"DestinationName": name, "LocalBindPort": 9000}]
    snapshot = await world.compose(await world.sidecar("web", Upstreams=upstreams))
    assert len(snapshot.listeners) == 2
    assert not any(is_detection(part.name) for part in snapshot.listeners)
    assert name != "detection_api" or not any(is_detection(part.name) for part in snapshot.clusters)


async def test_a_service_does_not_replace_the_intentions_for_a_subset_of_another():
    world = await http_world()
    await world.write(Kind="service-resolver", Name="db", Subsets={"v1": {}})
    await world.write(Kind="terminating-gateway", Name="gw", Services=[{"Name": "db"}, {"Name": "v1.db"}])
    gateway = await world.register("edge", "10.0.0.1", Service="gw", Kind="terminating-gateway", Port=8443)
    snapshot = await world.compose(gateway)
    assert table(snapshot, f"v1.db.{TAIL}").authorization.service == "db"
    assert "service v1.db" in snapshot.problems[0]
