"""Feature gates: who may switch them, what is stored, and that a feature which is off is off."""

import contextlib

import msgpack
import pytest

from gossip.core import Member, Status
from model.commands import FROM_CONSUL, CommandType
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.feature_gates import (
    FEATURES,
    FULL_EXPORTS,
    IMPORTS_FOR_WRITERS,
    INHERIT_EXPOSED_PATHS,
    LOCALIZED_DNS,
    NAMESPACES,
    NARROW_EXTENSIONS,
    PEERED_PORTS,
    RESTRICT_PROXY_CODE,
    SHARED_EXPORTS,
    STRICT_EXTENSIONS,
    STRICT_INTENTIONS,
)
from model.structs.operator import FeatureGate
from server.endpoints.operator.feature_gates import is_enabled, set_consuls_defaults
from server.query.context import ServerMember
from tests.mesh.snapshot.world import World
from tests.server.endpoints.fake import FakeServer

FIXED = "api-gateway-upstream-routing"


async def gate(server: FakeServer, name: str = PEERED_PORTS) -> FeatureGate:
    found: FeatureGate = (await server.call("Operator.FeatureGates", name=name)).features[0]
    return found


async def test_features_have_defaults_until_they_are_set() -> None:
    server = FakeServer()
    gates = (await server.call("Operator.FeatureGates")).features
    assert [row.name for row in gates] == sorted(FEATURES)
    assert [row.name for row in gates if not row.effective_enabled] == [
        INHERIT_EXPOSED_PATHS,
        LOCALIZED_DNS,
        NAMESPACES,
        NARROW_EXTENSIONS,
        FULL_EXPORTS,
        IMPORTS_FOR_WRITERS,
        SHARED_EXPORTS,
        RESTRICT_PROXY_CODE,
        STRICT_EXTENSIONS,
        STRICT_INTENTIONS,
    ]
    assert (gates[0].source, gates[0].reason, gates[0].policy_index) == ("registry-default", "default-enabled", 0)
    changed = await server.call("Operator.FeatureGateSet", name=PEERED_PORTS, enabled=False)
    assert changed.applied and changed.feature == await gate(server)
    assert (changed.feature.reason, changed.feature.effective_enabled) == ("operator-disabled", False)
    assert not is_enabled(server.store, PEERED_PORTS) and is_enabled(server.store, FIXED)


async def test_a_change_applies_only_at_the_given_policy_index() -> None:
    server = FakeServer()
    index = (await server.call("Operator.FeatureGateSet", name=PEERED_PORTS, enabled=False)).feature.policy_index
    repeated = await server.call("Operator.FeatureGateSet", name=PEERED_PORTS, enabled=False)
    assert repeated.applied and repeated.feature.policy_index == index > 0
    refused = await server.call("Operator.FeatureGateSet", name=PEERED_PORTS, enabled=True, policy_index=index + 1)
    assert not refused.applied and not refused.feature.effective_enabled
    applied = await server.call("Operator.FeatureGateSet", name=PEERED_PORTS, enabled=True, policy_index=index)
    assert applied.applied and applied.feature.policy_index > index


async def test_invalid_requests_are_rejected() -> None:
    server = FakeServer()
    with pytest.raises(RpcError, match='unknown feature gate "consul-ai"'):
        await gate(server, "consul-ai")
    with pytest.raises(RpcError, match='unknown feature gate "consul-ai"'):
        await server.call("Operator.FeatureGateSet", name="consul-ai", enabled=True)
    with pytest.raises(RpcError, match="cannot be disabled"):
        await server.call("Operator.FeatureGateSet", name=FIXED, enabled=False)
    assert (await server.call("Operator.FeatureGateSet", name=FIXED, enabled=True)).applied
    server.members = [ServerMember("id-2", "old", "127.0.0.1:8300", "alive", log_format=LogFormat.RELEASE_0_1)]
    with pytest.raises(RpcError, match="feature gates need newer servers: upgrade old first"):
        await server.call("Operator.FeatureGateSet", name=PEERED_PORTS, enabled=False)
    assert is_enabled(server.store, PEERED_PORTS)


async def test_an_experimental_feature_is_off_until_an_operator_enables_it() -> None:
    server = FakeServer()
    found = await gate(server, LOCALIZED_DNS)
    assert (found.stage, found.reason, found.default_enabled) == ("experimental", "default-disabled", False)
    before = await server.call("Operator.EnabledFeatures", datacenter="dc1")
    assert set(before.names) == {FIXED, PEERED_PORTS}
    await server.call("Operator.FeatureGateSet", name=LOCALIZED_DNS, enabled=True)
    after = await server.call("Operator.EnabledFeatures", datacenter="dc1")
    assert set(after.names) == {*before.names, LOCALIZED_DNS} and after.index > before.index


async def test_a_blocking_query_returns_when_a_gate_changes() -> None:
    server = FakeServer()
    index = (await server.call("Operator.FeatureGateSet", name=FIXED, enabled=True)).feature.policy_index
    await server.call("Operator.FeatureGateSet", name=PEERED_PORTS, enabled=False)
    reply = await server.call("Operator.FeatureGates", min_query_index=index, max_query_time=60 * 10**9)
    assert reply.index > index


async def test_an_upgraded_datacenter_exposes_no_further_paths_until_its_gate_is_enabled() -> None:
    world = World()
    paths = [{"Path": "/metrics", "ListenerPort": 21500, "LocalPathPort": 80}]
    await world.write(Kind="proxy-defaults", Name="global", Expose={"Paths": paths})
    await world.write(Kind="service-defaults", Name="api", Expose={"Checks": True})
    proxies = await world.sidecar("web", Expose={"Checks": True}), await world.sidecar("api")
    before = await world.server.call("ConfigEntry.ResolveServiceConfig", name="web")
    assert [len((await world.compose(proxy)).listeners) for proxy in proxies] == [1, 1]
    await world.server.call("Operator.FeatureGateSet", name=INHERIT_EXPOSED_PATHS, enabled=True)
    assert (await world.server.call("ConfigEntry.ResolveServiceConfig", name="web")).index > before.index
    assert [len((await world.compose(proxy)).listeners) for proxy in proxies] == [2, 2]


async def test_only_a_takeover_from_consul_enables_the_features_that_consul_has() -> None:
    server = FakeServer()

    async def list_enabled() -> set[str]:
        return set((await server.call("Operator.EnabledFeatures")).names)

    before = await list_enabled()
    await set_consuls_defaults(server)
    assert await list_enabled() == before
    server.fsm.is_led_by_consul = True
    await set_consuls_defaults(server)
    assert not server.fsm.is_led_by_consul
    assert await list_enabled() - before == {
        *(STRICT_INTENTIONS, NARROW_EXTENSIONS, INHERIT_EXPOSED_PATHS),
        *(FULL_EXPORTS, IMPORTS_FOR_WRITERS),
    }


async def test_proxies_work_as_in_consul_while_its_server_leads() -> None:
    server = FakeServer()
    request = {"Op": "set", "DirEnt": {"Key": "k"}}
    server.fsm.apply(99, 1, bytes((FROM_CONSUL | CommandType.KVS,)) + msgpack.packb(request))
    assert {STRICT_INTENTIONS, NARROW_EXTENSIONS} <= set((await server.call("Operator.EnabledFeatures")).names)


@pytest.mark.parametrize(
    ("build", "status", "is_refused"),
    [
        ("1.16.4:lictor-0.8.0", Status.ALIVE, True),
        ("1.16.4:lictor-0.8.0", Status.FAILED, True),
        ("1.16.4", Status.ALIVE, True),
        ("1.16.4:lictor-0.8.0", Status.LEFT, False),
        ("1.16.4:lictor-0.9.0", Status.ALIVE, False),
        ("1.16.4:0a1b2c3d", Status.ALIVE, False),
    ],
)
async def test_full_exports_wait_for_older_agents(build: str, status: Status, is_refused: bool) -> None:
    server = FakeServer()
    server.lan = [Member("web-1", "10.0.0.1", 8301, {"role": "node", "build": build}, status)]
    with pytest.raises(RpcError, match="on all agents") if is_refused else contextlib.nullcontext():
        await server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=True)
    assert is_enabled(server.store, FULL_EXPORTS) is not is_refused
