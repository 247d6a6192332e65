"""A namespace can neither take nor block the calls that another one makes to some address."""

from typing import Any

import pytest

from mesh.services.labels import SYNTHETIC
from model.structs.catalog import NodeService, ServiceAddress
from tests.mesh.snapshot.world import World, listener
from tests.server.endpoints.acl_server import ROOT, acl_server, refusal
from tests.support.namespaces import create_command

TARGET = "10.99.0.5"
VIRTUAL = {"TaggedAddresses": {"virtual": {"Address": TARGET}}}
DIRECT = {"TransparentProxy": {"DialedDirectly": True}}
DESTINATION = {"Destination": {"Addresses": [TARGET], "Port": 7000}}


async def claim(namespace: str, instance: dict[str, Any], defaults: dict[str, Any]) -> World:
    world = World()
    await world.create_namespaces("a", "b")
    await world.write(Kind="service-defaults", Name="db", Namespace=namespace, **defaults)
    await world.register("n", "10.0.0.2", Service="db", Namespace=namespace)
    proxy = {"DestinationServiceName": "db", **instance.get("Proxy", {})}
    sidecar = {"Service": "proxy", "Kind": "connect-proxy", "Port": 21000, **instance, "Proxy": proxy}
    await world.register("n", "10.0.0.2", Namespace=namespace, **sidecar)
    return world


async def is_taken(world: World, caller: str, **proxy: Any) -> bool:
    snapshot = await world.compose(await world.sidecar(caller, Mode="transparent", **proxy))
    return any(TARGET in chain.addresses for chain in listener(snapshot, "outbound").chains)


@pytest.mark.parametrize("namespace", ["b", ""])
@pytest.mark.parametrize(
    ("instance", "defaults"),
    [(VIRTUAL, {}), ({"Address": TARGET, "Proxy": DIRECT}, {}), ({"Address": TARGET}, DIRECT), ({}, DESTINATION)],
)
async def test_a_claim_counts_only_in_its_namespace_and_for_callers_that_name_it(
    namespace: str, instance: dict[str, Any], defaults: dict[str, Any]
) -> None:
    world = await claim(namespace, instance, defaults)
    assert await is_taken(world, f"{namespace}/web")
    assert not await is_taken(world, "a/web")
    (problem,) = (await world.compose(await world.sidecar("a/web", Mode="transparent"))).problems
    assert "/db is ignored" in problem
    upstream = {"DestinationName": "db", "DestinationNamespace": namespace or "default", "LocalBindPort": 5000}
    assert await is_taken(world, "a/web", Upstreams=[upstream])


@pytest.mark.parametrize("action", ["allow", "deny"])
@pytest.mark.parametrize("meta", [{}, {SYNTHETIC: "true"}])
async def test_only_addresses_from_kubernetes_are_routed_or_barred(action: str, meta: dict[str, str]) -> None:
    world = await claim("b", {**VIRTUAL, "Meta": meta}, {})
    source = {"Name": "*", "Namespace": "*", "Action": action}
    await world.write(Kind="service-intentions", Name="db", Namespace="b", Sources=[source])
    assert await is_taken(world, "a/web") == bool(meta)


async def test_an_operator_can_confirm_a_claim() -> None:
    world = await claim("b", VIRTUAL, {})
    await world.server.call("Internal.AssignManualServiceVIPs", service="db", namespace="b", manual_vips=[TARGET])
    assert await is_taken(world, "a/web")


async def test_the_catalogs_address_and_a_gateway_cannot_be_forged() -> None:
    forged = {tag: {"Address": TARGET} for tag in ("consul-virtual", "consul-virtual:db", "consul-virtual:b/db")}
    world = await claim("b", {"TaggedAddresses": forged}, DESTINATION)
    gateway = {"Kind": "terminating-gateway", "Connect": {"Native": True}, "TaggedAddresses": forged}
    await world.register("m", "10.0.0.3", Service="db", Namespace="b", Port=1, **gateway)
    assert not await is_taken(world, "a/web")


@pytest.mark.parametrize(
    "mark", [{"meta": {SYNTHETIC: "true"}}, {"tagged_addresses": {"unproxied": ServiceAddress(address=TARGET)}}]
)
async def test_a_team_cannot_pose_as_the_controller(mark: dict[str, Any]) -> None:
    server = await acl_server()
    await server.raft.propose(create_command("b"))
    await server.policy("team", 'node "n" { policy = "write" }\nnamespace "b" { service "db" { policy = "write" } }')
    team = (await server.token("team")).secret_id

    async def register(token: str, **fields: Any) -> None:
        service = NodeService(service="db", namespace="b", **fields)
        await server.call("Catalog.Register", node="n", address="10.0.0.2", service=service, token=token)

    await register(team)
    assert "mesh:write" in await refusal(register(team, **mark))
    await register(ROOT, **mark)
