"""After random changes, updated shared parts equal those that are composed from nothing, which `World` asserts."""

import random

import pytest

from mesh.services.labels import MAIN_SERVICE
from mesh.snapshot.calls import transparent
from tests.mesh.snapshot.world import World
from tests.support.sampling import sample_size

SERVICES = ("a", "b", "c", "d")
ADDRESSES = [f"10.0.1.{number}" for number in range(1, 9)]


@pytest.mark.parametrize("seed", range(sample_size(12)))
async def test_an_update_equals_a_new_composition(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    dice, world, updates = random.Random(seed), World(), []
    real = transparent._CallsComposer.update_endpoints
    monkeypatch.setattr(
        transparent._CallsComposer, "update_endpoints", lambda *args: updates.append(real(*args)) or updates[-1]
    )
    caller = await world.sidecar("caller", Mode="transparent")
    kinds = {name: dice.choice(("plain", "direct", "pod", "pod")) for name in SERVICES}
    for name in SERVICES:
        await world.sidecar(name)
    await world.write(Kind="service-resolver", Name="a", Failover={"*": {"Service": "b"}})
    if seed % 2:
        caller = await world.sidecar("caller", Mode="transparent", Config={"pod_address": {}})
    for _ in range(50):
        name, number = dice.choice(SERVICES), dice.randrange(2)
        proxy = {"DestinationServiceName": name, "TransparentProxy": {"DialedDirectly": kinds[name] == "direct"}}
        is_pod = kinds[name] == "pod"
        await world.register(
            f"node-{name}-{number}",
            "10.0.0.1",
            dice.choice(("passing", "passing", "critical")),
            Service=f"{name}-sidecar-proxy",
            Kind="connect-proxy",
            Address=dice.choice(ADDRESSES) if dice.random() < 0.5 else f"10.0.2.{dice.randrange(250)}",
            Port=21000,
            Proxy=proxy | {"Config": {"pod_address": {}} if is_pod else {}},
            Meta={MAIN_SERVICE: "true"} if is_pod else {},
            TaggedAddresses={"virtual": {"Address": dice.choice(ADDRESSES), "Port": 80}} if dice.random() < 0.1 else {},
        )
        if dice.random() < 0.7:
            await world.compose(caller)
    assert any(updates)
