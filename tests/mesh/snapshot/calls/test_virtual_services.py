"""A transparent proxy calls a service without instances where its entries lead."""

from typing import Any

import pytest

from mesh.entries import virtual_services
from model.parsers.config_entry_input import parse_entry
from model.structs.config_rpc import ConfigEntryRequest
from server.endpoints.mesh.entry_changes import copy_entry
from tests.mesh.snapshot.world import World, listener
from tests.server.endpoints.mesh.entries import delete

REDIRECT = {"Kind": "service-resolver", "Redirect": {"Service": "db"}}
FAILOVER = {"Kind": "service-resolver", "Failover": {"*": {"Targets": [{"Service": "db"}]}}}
SPLITTER = {"Kind": "service-splitter", "Splits": [{"Weight": 100, "Service": "db"}]}
ROUTER = {"Kind": "service-router", "Routes": [{"Destination": {"Service": "db"}}]}
PORTS = [{"Name": "http", "Port": 8080, "Default": True}, {"Name": "metrics", "Port": 9090}]
HOST = {"Host": "a.test", "Ports": [{"Number": 80, "Protocol": "http", "Resolution": "dns"}]}


async def create_world() -> World:
    world = World()
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    await world.sidecar("db", "10.0.0.2", LocalServicePorts=PORTS)
    return world


async def allow_only(world: World, name: str) -> None:
    await world.write(Kind="service-intentions", Name="*", Sources=[{"Name": "*", "Action": "deny"}])
    await world.write(Kind="service-intentions", Name=name, Sources=[{"Name": "web", "Action": "allow"}])


async def list_allowed(world: World) -> set[str]:
    reply = await world.server.call("Internal.IntentionUpstreams", service_name="web")
    return {item.name for item in reply.services} - {"web"}


async def find_chains(world: World, name: str, **proxy: Any) -> list[Any]:
    """Return the chains of the proxy of `web` for the virtual address of a service."""
    address = world.server.store.virtual_ips.address(name)
    snapshot = await world.compose(await world.sidecar("web", Mode="transparent", **proxy))
    return [chain for chain in listener(snapshot, "outbound").chains if address in chain.addresses]


@pytest.mark.parametrize("raw", [REDIRECT, FAILOVER, SPLITTER, ROUTER])
@pytest.mark.parametrize("allowed", ["db", "old", "other"])
async def test_only_callers_of_a_target_get_a_chain(raw: dict[str, Any], allowed: str) -> None:
    world = await create_world()
    await world.write(Name="old", **raw)
    await allow_only(world, allowed)
    assert {chain.port for chain in await find_chains(world, "old")} == ({0, 9090} if allowed == "db" else set())


@pytest.mark.parametrize(
    ("fields", "decisive"),
    [
        ({"Failover": {"*": {"Datacenters": ["dc2"]}}}, "old"),
        ({"Failover": {"*": {"Targets": [{"Service": "far", "Datacenter": "dc2"}]}}}, "far"),
        ({"Redirect": {"Service": "far", "Datacenter": "dc2"}}, "far"),
        ({"Redirect": {"Service": "db", "Peer": "east"}}, "old"),
    ],
)
@pytest.mark.parametrize("allowed", ["old", "far", "db"])
async def test_a_remote_target_needs_no_local_instances(fields: dict[str, Any], decisive: str, allowed: str) -> None:
    world = await create_world()
    await world.write(Kind="service-resolver", Name="old", **fields)
    await allow_only(world, allowed)
    assert await list_allowed(world) - {"db"} == ({"old"} if allowed == decisive else set())
    assert bool(await find_chains(world, "old")) == (allowed == decisive)


async def test_a_chain_outlives_the_last_instance_with_the_ports_of_the_failover() -> None:
    world = await create_world()
    await world.write(Name="old", **FAILOVER)
    await world.sidecar("old", "10.0.0.3", LocalServicePorts=PORTS)
    before, catalog = await find_chains(world, "old"), world.server.store.catalog
    for row in list(catalog.instances_on("node-old")):
        await world.server.call("Catalog.Deregister", node="node-old", service_id=row.service.id)
        assert await find_chains(world, "old") == before != []
    await delete(world.server, "service-resolver", "old")
    assert await list_allowed(world) == {"db"}


@pytest.mark.parametrize(
    "raw",
    [
        {"Kind": "terminating-gateway", "Name": "egress", "Services": [{"Name": "old", "External": HOST}]},
        {"Kind": "service-defaults", "Name": "old", "Destination": {"Addresses": ["a.test"], "Port": 80}},
    ],
)
async def test_routes_of_hosts_outside_the_catalog_are_left_out(raw: dict[str, Any]) -> None:
    world = await create_world()
    await world.write(Name="old", **ROUTER)
    assert await list_allowed(world) == {"db", "old"}
    await world.write(**raw)
    assert await list_allowed(world) == {"db"}
    await delete(world.server, raw["Kind"], raw["Name"])
    assert await list_allowed(world) == {"db", "old"}


async def test_the_helpers_of_documents_lead_on_but_are_left_out() -> None:
    world, route = await create_world(), virtual_services.route_name("old", 1)
    await world.write(Name=route, **SPLITTER)
    await world.write(Kind="service-router", Name="old", Routes=[{"Destination": {"Service": route}}])
    await world.write(Name=virtual_services.gateway_route_name("edge", 1), **SPLITTER)
    for name in (virtual_services.consumer_name("db", "shop"), "bus-route-7", "hard-copies"):
        await world.write(Name=name, **REDIRECT)
    await world.write(Kind="service-resolver", Name="db", Subsets={"v2": {}})
    to_subset = {"Service": "db", "ServiceSubset": "v2"}
    await world.write(Kind="service-resolver", Name=virtual_services.copies_name("db", "v2"), Redirect=to_subset)
    await allow_only(world, "db")
    assert await list_allowed(world) == {"db", "old", "bus-route-7", "hard-copies"}


async def test_spellings_do_not_take_the_address_that_they_share() -> None:
    world = await create_world()
    for name in ("DB", "old", "Old"):  # Releases before 0.9 stored each spelling.
        entry = parse_entry({"Name": name, **REDIRECT})
        await copy_entry(world.server, ConfigEntryRequest("upsert", "dc1", entry))
    assert await list_allowed(world) == {"db"}
    upstreams = [{"DestinationName": name, "LocalBindPort": port} for name, port in (("old", 5000), ("Old", 5001))]
    (chain,) = await find_chains(world, "old", Upstreams=upstreams)
    assert not chain.proxy.clusters


async def test_a_service_that_has_registered_only_its_sidecar_gets_a_chain() -> None:
    world = await create_world()
    proxy = {"DestinationServiceName": "only"}
    await world.register("node", "10.0.0.3", Service="only-proxy", Kind="connect-proxy", Port=21000, Proxy=proxy)
    await allow_only(world, "db")
    assert not await find_chains(world, "only")
    await allow_only(world, "only")
    assert await find_chains(world, "only")


@pytest.mark.parametrize("allowed", ["db", "other"])
async def test_an_override_alone_gives_no_chain(allowed: str) -> None:
    world = await create_world()
    await allow_only(world, allowed)
    overrides = [{"Name": "db", "ConnectTimeoutMs": 7000}]
    await world.write(Kind="service-defaults", Name="web", UpstreamConfig={"Overrides": overrides})
    assert bool(await find_chains(world, "db")) == (allowed == "db")
