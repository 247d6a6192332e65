"""A query that keeps failing never makes a proxy allow more."""

import pytest

from mesh.policies.summaries import may_deny
from mesh.snapshot.compose import compose
from mesh.snapshot.dependencies import Entry, Intentions
from mesh.snapshot.draft import Registration, Unavailable
from tests.mesh.snapshot.world import World


async def compose_without(world, proxy, dependency):
    await world.compose(proxy)
    assert dependency in world.answers
    answers = world.answers | {dependency: Unavailable("Permission denied")}
    return compose(Registration(proxy, "10.0.0.9", "dc1", True), answers).snapshot


@pytest.mark.parametrize("dependency", [Intentions("web", "dc1"), Entry("mesh", "mesh", "dc1")])
async def test_a_sidecar_gets_no_snapshot_without_its_restrictions(dependency):
    world = World()
    assert await compose_without(world, await world.sidecar("web"), dependency) is None


async def test_a_terminating_gateway_closes_only_the_service_whose_intentions_are_unknown():
    world = World()
    await world.write(Kind="terminating-gateway", Name="exit", Services=[{"Name": "db"}, {"Name": "web"}])
    gateway = await world.register("edge", "10.0.0.7", Service="exit", Kind="terminating-gateway", Port=8443)
    snapshot = await compose_without(world, gateway, Intentions("db", "dc1"))
    rules = [chain.proxy.authorization for chain in snapshot.listeners[0].chains]
    assert {item.service: may_deny(item.policies) for item in rules} == {"db": True, "web": False}
