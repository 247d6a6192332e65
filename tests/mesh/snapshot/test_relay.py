"""What mesh gateways, sidecars and peers learn about a service whose requests are relayed."""

import pytest

from mesh.envoy.policies.access import access_rules
from mesh.envoy.resource import LISTENER
from mesh.envoy.retention.transitions import change_listener, list_chains
from mesh.envoy.translate import translate_snapshot
from mesh.policies.authorization import Authorization, Rule
from mesh.policies.revocation import may_revoke
from mesh.proxy_code import UNPRIVILEGED
from mesh.snapshot.dependencies import Entries
from mesh.snapshot.draft import Unavailable
from mesh.snapshot.parts import HttpProxy
from mesh.snapshot.peer_paths import (
    CALLER_DELAY,
    DIRECT_OVERLAP,
    GATEWAY_DELAY,
    OVERLAP,
    RELAY_DELAY,
    RELAY_DRAIN,
    PathHistory,
)
from mesh.snapshot.proxy_agents import AgentsOfNodes
from model.commands import CommandType, encode_command
from model.feature_gates import FULL_EXPORTS
from model.store.watches import Watch
from model.structs.catalog import ServiceRef
from model.structs.peering import DELETING, Peering, PeeringTrustBundle, PeeringWrite
from model.structs.routing import ServiceRouterConfigEntry
from server.leader.exports import exported_service
from tests.mesh.snapshot.world import TAIL, TRUST, World, listener

THEIRS = "99999999-2222-3333-4444-555555555555.consul"
EAST = (("east", THEIRS),)
SNI = f"web.default.default.east.external.{TRUST}"
GATEWAY = f"spiffe://{TRUST}/gateway/mesh/dc/dc1"


@pytest.fixture
async def world() -> World:
    """`web` is exported to east."""
    world = World()
    bundle = PeeringTrustBundle(trust_domain=THEIRS, peer_name="east", root_pems=["their root"])
    await world.server.raft.propose(encode_command(CommandType.PEERING, PeeringWrite(Peering(id="1", name="east"))))
    await world.server.raft.propose(encode_command(CommandType.PEERING_TRUST_BUNDLE, bundle))
    await switch_gate(world, True)
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    lines = [{"Name": "web", "Consumers": [{"Peer": "east"}]}]
    await world.write(Kind="exported-services", Name="default", Services=lines)
    return world


async def switch_gate(world: World, enabled: bool) -> None:
    await world.server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=enabled)


async def route_to(world: World, **destination: object) -> None:
    routes = [{"Match": {"HTTP": {"PathPrefix": "/admin"}}, "Destination": destination}]
    await world.write(Kind="service-router", Name="web", Routes=routes)


async def compose_gateway(world: World):
    return await world.compose(await world.register("gw", "10.0.0.9", Service="gw", Kind="mesh-gateway", Port=8443))


async def list_callers(world: World, sidecar) -> tuple:
    """Return the peers that may connect to a sidecar, and those whose requests may be relayed to it."""
    authorization = (await world.compose(sidecar)).routes[0].authorization
    return authorization.peers, authorization.relayed


def offer(world: World):
    rows = exported_service(world.server.store, ServiceRef("web"), "east", "dc1", TRUST, Watch())
    return rows["web-sidecar-proxy"][0].service.connect.peer_meta


@pytest.mark.parametrize(
    "entry",
    [
        {"Kind": "service-router", "Routes": [{"Destination": {"Service": "admin"}}]},
        {"Kind": "service-splitter", "Splits": [{"Service": "admin", "Weight": 50}, {"Weight": 50}]},
        {"Kind": "service-splitter", "Splits": [{"Service": "admin", "Weight": 100}]},
        {"Kind": "service-resolver", "Redirect": {"Service": "admin"}},
    ],
)
async def test_without_the_gate_no_entry_leads_a_peer_to_another_service(world, entry) -> None:
    web, admin = await world.sidecar("web"), await world.sidecar("admin", "10.0.0.2")
    await world.write(Name="web", **entry)
    assert any(await list_callers(world, admin))
    await switch_gate(world, False)
    assert await list_callers(world, admin) == ((), ())
    assert await list_callers(world, web) == (EAST, ())
    assert [endpoint.address for endpoint in (await compose_gateway(world)).endpoints[SNI]] == ["10.0.0.1"]
    assert offer(world).spiffe_id[0].endswith("/svc/web")


async def test_the_targets_of_a_router_are_reached_only_through_the_gateway(world) -> None:
    web, admin = await world.sidecar("web"), await world.sidecar("admin", "10.0.0.2")
    await route_to(world, Service="admin")
    assert [await list_callers(world, sidecar) for sidecar in (web, admin)] == [((), EAST)] * 2
    gateway = await compose_gateway(world)
    assert SNI not in gateway.endpoints
    assert offer(world).spiffe_id == [GATEWAY]
    problems: list[str] = []
    translate_snapshot(gateway, problems.append)
    assert not problems


async def export(world: World, *names: str) -> None:
    lines = [{"Name": name, "Consumers": [{"Peer": "east"}]} for name in names]
    await world.write(Kind="exported-services", Name="default", Services=lines)


async def observe_paths(world: World, sidecar, seconds: float = 0.0) -> tuple:
    """Let time pass; returns whether the gateway relays, and whether the sidecar accepts direct and relayed calls."""
    world.now += seconds
    for proxy_id in ("gw", sidecar.id):
        world.peer_paths.setdefault(proxy_id, PathHistory())
    chains = listener(await compose_gateway(world), "default").chains
    return any(isinstance(chain.proxy, HttpProxy) for chain in chains), *map(bool, await list_callers(world, sidecar))


DIRECT, RELAYED = (False, True, False), (True, False, True)


async def test_a_sidecar_accepts_a_path_before_the_gateway_takes_it_and_after_it_has_left_it(world) -> None:
    web = await world.sidecar("web")
    assert await observe_paths(world, web) == DIRECT
    await route_to(world, NumRetries=1)
    steps = 0, GATEWAY_DELAY / 2, GATEWAY_DELAY / 2, DIRECT_OVERLAP - GATEWAY_DELAY
    passing, relaying = (False, True, True), (True, True, True)
    assert [await observe_paths(world, web, step) for step in steps] == [passing, passing, relaying, RELAYED]
    await switch_gate(world, False)
    steps = 0, RELAY_DELAY / 2, RELAY_DELAY / 2, OVERLAP
    assert [await observe_paths(world, web, step) for step in steps] == [relaying, relaying, passing, passing]
    assert await observe_paths(world, web, RELAY_DRAIN) == DIRECT


async def test_a_new_export_of_a_routed_service_is_never_direct(world) -> None:
    web = await world.sidecar("web")
    await export(world, "other")
    assert await observe_paths(world, web) == (False, False, False)
    await route_to(world, NumRetries=1)
    await export(world, "web")
    assert await observe_paths(world, web) == RELAYED


async def test_the_end_of_an_export_applies_at_once(world) -> None:
    web, admin = await world.sidecar("web"), await world.sidecar("admin", "10.0.0.2")
    await export(world, "web", "admin")
    await observe_paths(world, web)
    await route_to(world, Service="admin")
    assert await observe_paths(world, admin) == (False, True, True)
    await export(world, "web")
    assert await list_callers(world, admin) == ((), EAST)
    assert await list_callers(world, web) == (EAST, EAST)
    await export(world, "other")
    assert await list_callers(world, admin) == ((), ())
    assert await observe_paths(world, web) == (False, False, False)


async def test_the_deletion_of_a_peering_applies_at_once(world) -> None:
    web = await world.sidecar("web")
    other = PeeringTrustBundle(trust_domain="other.consul", peer_name="west", root_pems=["other root"])
    await world.server.raft.propose(encode_command(CommandType.PEERING, PeeringWrite(Peering(id="2", name="west"))))
    await world.server.raft.propose(encode_command(CommandType.PEERING_TRUST_BUNDLE, other))
    assert await observe_paths(world, web) == DIRECT
    deletion = PeeringWrite(Peering(id="1", name="east", state=DELETING))
    await world.server.raft.propose(encode_command(CommandType.PEERING, deletion))
    assert await list_callers(world, web) == ((), ())


@pytest.mark.parametrize("roots", [[], ["their next root"]])
async def test_an_earlier_path_keeps_no_root_that_the_peer_has_withdrawn(world, roots) -> None:
    web = await world.sidecar("web")
    await observe_paths(world, web)
    await route_to(world, NumRetries=1)
    assert await list_callers(world, web) == (EAST, EAST)
    bundle = PeeringTrustBundle(trust_domain=THEIRS, peer_name="east", root_pems=roots)
    await world.server.raft.propose(encode_command(CommandType.PEERING_TRUST_BUNDLE, bundle))
    assert not any("their root" in item.roots for item in (await world.compose(web)).trust)


async def test_a_service_accepts_a_peer_for_a_while_after_the_routes_have_left_it(world) -> None:
    admin = await world.sidecar("admin", "10.0.0.2")
    await route_to(world, Service="admin")
    assert await observe_paths(world, admin) == RELAYED
    await route_to(world, Service="other")
    assert await observe_paths(world, admin) == RELAYED
    assert await observe_paths(world, admin, OVERLAP) == (True, False, False)


@pytest.mark.parametrize("protocol", ["http", "tcp"])
@pytest.mark.parametrize("ending", ["time", "export"])
async def test_a_former_target_of_a_redirect_waits_for_slow_callers_while_the_export_stays(world, protocol, ending):
    ports = [{"Name": "main", "Port": 8080, "Default": True}, {"Name": "metrics", "Port": 9090}]
    admin = await world.sidecar("admin", "10.0.0.2", LocalServicePorts=ports)
    world.peer_paths[admin.id] = PathHistory()
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": protocol})

    async def trusts_peer(seconds=0.0):
        world.now += seconds
        return any("their root" in item.roots for item in (await world.compose(admin)).trust)

    for target in ("admin", "other"):
        await world.write(Kind="service-resolver", Name="web", Redirect={"Service": target})
        assert await trusts_peer()
    assert await trusts_peer(DIRECT_OVERLAP - 1)
    if ending == "export":
        await export(world, "third")
    assert not await trusts_peer(1 if ending == "time" else 0)


async def test_a_gateway_follows_routes_to_a_new_target_once_that_has_had_time_to_accept_the_peer(world) -> None:
    for number, name in enumerate(("web", "admin", "next"), 1):
        await world.sidecar(name, f"10.0.0.{number}")
    world.peer_paths["gw"] = PathHistory()

    async def find_target(seconds=0.0):
        world.now += seconds
        gateway = await compose_gateway(world)
        return gateway.find_cluster(gateway.routes[0].hosts[0].routes[0].clusters[0].cluster).service

    await route_to(world, Service="admin")
    assert await find_target() == "admin"
    await route_to(world, Service="next")
    assert [await find_target(seconds) for seconds in (0, CALLER_DELAY - 1, 1)] == ["admin", "admin", "next"]
    await route_to(world, Service="web")
    assert await find_target() == "web", "it has been a target before"


async def test_requests_that_are_redirected_to_another_service_are_relayed(world) -> None:
    web, admin = await world.sidecar("web"), await world.sidecar("admin", "10.0.0.2")
    await world.write(Kind="service-resolver", Name="web", Redirect={"Service": "admin"})
    assert [await observe_paths(world, sidecar) for sidecar in (web, admin)] == [RELAYED, RELAYED]
    assert (offer(world).sni, offer(world).spiffe_id) == ([SNI], [GATEWAY])


@pytest.mark.parametrize("seconds", [0, RELAY_DELAY])
async def test_requests_do_not_fail_over_to_another_service_after_the_last_router(world, seconds) -> None:
    web, _ = await world.sidecar("web"), await world.sidecar("admin", "10.0.0.2")
    await route_to(world, NumRetries=1)
    await observe_paths(world, web)
    await world.server.call("ConfigEntry.Delete", op="delete", entry=ServiceRouterConfigEntry(name="web"))
    await observe_paths(world, web)
    await world.write(Kind="service-resolver", Name="web", Failover={"*": {"Service": "admin"}})
    world.now += seconds
    endpoints = dict((await compose_gateway(world)).endpoints)
    assert {item.address for name in endpoints if "Relay" in name for item in endpoints[name]} == {"10.0.0.1"}


@pytest.mark.parametrize("protocol", ["http", "tcp"])
async def test_a_terminating_gateway_serves_a_peer_while_it_moves_to_a_redirect(world, protocol) -> None:
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": protocol})
    await world.register("web", "10.0.0.1", Service="web", Port=80)
    await world.write(Kind="terminating-gateway", Name="exit", Services=[{"Name": "web"}])
    gateway = await world.register("exit", "10.0.0.8", Service="exit", Kind="terminating-gateway", Port=8443)
    world.peer_paths["exit"] = PathHistory()
    for redirect in ({}, {"Redirect": {"Service": "admin"}}):
        await world.write(Kind="service-resolver", Name="web", **redirect)
        assert any(SNI in chain.server_names for chain in listener(await world.compose(gateway), "default").chains)


async def test_a_gateway_follows_the_chain_of_a_redirect_before_it_has_the_entry(world) -> None:
    await world.sidecar("admin", "10.0.0.2")
    await route_to(world, NumRetries=1)
    world.peer_paths["gw"] = PathHistory()
    await compose_gateway(world)
    await world.server.call("ConfigEntry.Delete", op="delete", entry=ServiceRouterConfigEntry(name="web"))
    await world.write(Kind="service-resolver", Name="web")
    answer, resolvers = world.answer, Entries("service-resolver", "dc1")
    earlier = await answer(resolvers)

    async def answer_with_earlier_entries(dependency):
        return earlier if dependency == resolvers else await answer(dependency)

    world.answer = answer_with_earlier_entries
    await world.write(Kind="service-resolver", Name="web", Redirect={"Service": "admin"})
    assert (await compose_gateway(world)).endpoints[f"Relay~admin.{TAIL}"]


async def test_an_earlier_server_name_keeps_its_target_while_callers_learn_the_new_one(world) -> None:
    await world.write(Kind="proxy-defaults", Name="global")
    world.peer_paths["gw"] = PathHistory()
    for number, name in enumerate(("web", "second", "third"), 1):
        await world.sidecar(name, f"10.0.0.{number}")

    async def list_targets(seconds=0.0):
        world.now += seconds
        endpoints = dict((await compose_gateway(world)).endpoints)
        return {name.split(".")[0]: found[0].address[-1] for name, found in endpoints.items() if ".external." in name}

    assert await list_targets() == {"web": "1"}
    await world.write(Kind="service-resolver", Name="web", Redirect={"Service": "second"})
    assert await list_targets() == {"web": "1", "second": "2"}
    assert await list_targets(DIRECT_OVERLAP - 1) == {"web": "1", "second": "2"}
    assert await list_targets(1) == {"web": "2", "second": "2"}
    await world.write(Kind="service-resolver", Name="web", Redirect={"Service": "third"})
    assert await list_targets() == {"web": "3", "second": "2", "third": "3"}
    await world.write(Kind="service-resolver", Name="web")
    assert await list_targets() == {"web": "1", "second": "2", "third": "3"}
    await export(world, "other")
    assert await list_targets() == {}


class ChainWatcher:
    """Tells whether the connections from the time of its first call are still open."""

    def __init__(self, world: World, proxy) -> None:
        self._world, self._proxy, self._state, self._epoch, self._first = world, proxy, None, 0, set()
        world.peer_paths[proxy.id] = PathHistory()

    async def stays_open(self, seconds: float = 0.0) -> bool:
        for step in (0.0, seconds):
            self._world.now += step
            (resource,) = translate_snapshot(await self._world.compose(self._proxy))[LISTENER].values()
            transition = change_listener(self._state, self._epoch, resource.layout, resource.encoded)
            self._state, self._epoch = transition.state, transition.epoch
            chains = {(name, dict(self._state.epochs).get(name)) for name, _ in list_chains(self._state)}
            self._first = self._first or chains
        return self._first <= chains


async def allow(world: World, service: str, action: str = "allow") -> None:
    await world.write(
        Kind="service-intentions", Name=service, Sources=[{"Name": "a", "Peer": "east", "Action": action}]
    )


@pytest.mark.parametrize("ending", ["export", "one of two peers", "gate", "time"])
async def test_a_gateway_keeps_relayed_streams_after_the_router_but_not_after_their_export(world, ending) -> None:
    ports = [{"Name": "http", "Port": 8080, "Default": True}, {"Name": "metrics", "Port": 9090}]
    await world.sidecar("web", LocalServicePorts=ports)
    bundle = PeeringTrustBundle(trust_domain="other.consul", peer_name="west", root_pems=["other root"])
    await world.server.raft.propose(encode_command(CommandType.PEERING, PeeringWrite(Peering(id="2", name="west"))))
    await world.server.raft.propose(encode_command(CommandType.PEERING_TRUST_BUNDLE, bundle))
    lines = [{"Name": "web", "Consumers": [{"Peer": "east"}, {"Peer": "west"}]}]
    await world.write(Kind="exported-services", Name="default", Services=lines)
    await route_to(world, NumRetries=1)
    gateway = ChainWatcher(world, await world.register("gw", "10.0.0.9", Service="gw", Kind="mesh-gateway", Port=8443))
    assert await gateway.stays_open()
    await world.server.call("ConfigEntry.Delete", op="delete", entry=ServiceRouterConfigEntry(name="web"))
    assert await gateway.stays_open(RELAY_DELAY)
    assert await gateway.stays_open(RELAY_DRAIN - 1)
    if ending == "gate":
        await switch_gate(world, False)
    elif ending != "time":
        await export(world, "other" if ending == "export" else "web")
    assert not await gateway.stays_open(1 if ending == "time" else 0)


async def test_relayed_streams_outlive_the_only_entry_of_a_name_without_instances(world) -> None:
    await world.sidecar("admin", "10.0.0.2")
    await route_to(world, Service="admin")
    gateway = ChainWatcher(world, await world.register("gw", "10.0.0.9", Service="gw", Kind="mesh-gateway", Port=8443))
    assert await gateway.stays_open()
    await world.server.call("ConfigEntry.Delete", op="delete", entry=ServiceRouterConfigEntry(name="web"))
    assert await gateway.stays_open(OVERLAP)


@pytest.mark.parametrize("default_allow", [False, True])
async def test_a_sidecar_keeps_relayed_streams_after_their_route_but_not_after_a_denial(world, default_allow) -> None:
    world.default_allow = default_allow
    await allow(world, "admin")
    await route_to(world, Service="admin")
    admin = ChainWatcher(world, await world.sidecar("admin", "10.0.0.2"))
    assert await admin.stays_open()
    await route_to(world, Service="other")
    assert await admin.stays_open(OVERLAP)
    await allow(world, "admin", "deny")
    assert not await admin.stays_open()


async def test_the_last_export_ends_nothing_at_a_service_that_the_peer_cannot_call(world) -> None:
    admin = ChainWatcher(world, await world.sidecar("admin", "10.0.0.2"))
    assert await admin.stays_open()
    await world.write(Kind="exported-services", Name="default", Services=[])
    assert await admin.stays_open()


async def test_direct_connections_outlive_a_redirect_but_not_their_export(world) -> None:
    await export(world, "web", "other")
    web = ChainWatcher(world, await world.sidecar("web"))
    assert await web.stays_open()
    await world.write(Kind="service-resolver", Name="web", Redirect={"Service": "admin"})
    assert await web.stays_open(DIRECT_OVERLAP)
    await export(world, "other")
    assert not await web.stays_open()


async def test_a_peer_learns_the_named_ports_behind_a_terminating_gateway(world) -> None:
    ports = [{"Name": "http", "Port": 8080, "Default": True}, {"Name": "metrics", "Port": 9090}]
    await world.register("web", "10.0.0.1", Service="web", Ports=ports)
    await world.register("exit", "10.0.0.8", Service="exit", Kind="terminating-gateway", Port=8443)
    await world.write(Kind="terminating-gateway", Name="exit", Services=[{"Name": "web"}])
    await compose_gateway(world)
    assert [(port.name, port.port) for port in offer(world).ports] == [("http", 8080), ("metrics", 9090)]


async def test_no_server_name_chooses_a_cluster_with_the_gateways_identity(world) -> None:
    await world.sidecar("web")
    await world.sidecar("admin", "10.0.0.2")
    await route_to(world, Service="admin", Mirrors=[{"Name": "audit"}])
    with_tls = [cluster.name for cluster in (await compose_gateway(world)).clusters if cluster.tls]
    assert len(with_tls) == 2
    assert not any(name.islower() for name in with_tls)


async def test_a_route_exports_no_service_of_another_namespace(world) -> None:
    await world.create_namespaces("shop")
    admin = await world.sidecar("shop/admin", "10.0.0.2")
    await route_to(world, Service="admin", Namespace="shop")
    cluster = f"Relay~admin.shop.dc1.internal.{TRUST}"
    assert (await compose_gateway(world)).endpoints[cluster] == ()
    assert await list_callers(world, admin) == ((), ())
    lines = [{"Name": "*", "Namespace": "*", "Consumers": [{"Peer": "east"}]}]
    await world.write(Kind="exported-services", Name="default", Services=lines)
    assert (await compose_gateway(world)).endpoints[cluster]
    assert await list_callers(world, admin) == (EAST, EAST)


async def test_a_gateway_with_unprivileged_code_gets_no_identity(world) -> None:
    await route_to(world, NumRetries=1)
    proxy = {"Config": {UNPRIVILEGED: "true", "envoy_listener_tracing_json": "{}"}}
    gateway = await world.register("gw", "10.0.0.9", Service="gw", Kind="mesh-gateway", Port=8443, Proxy=proxy)
    snapshot = await world.compose(gateway)
    assert not snapshot.certificates
    assert "without mesh:write" in snapshot.problems[0]


async def test_a_peer_is_not_trusted_while_it_is_being_deleted(world) -> None:
    web = await world.sidecar("web")
    assert await list_callers(world, web) == (EAST, ())
    deletion = PeeringWrite(Peering(id="1", name="east", state=DELETING))
    await world.server.raft.propose(encode_command(CommandType.PEERING, deletion))
    assert await list_callers(world, web) == ((), ())


async def test_further_ports_are_passed_on_unread(world) -> None:
    ports = [{"Name": "http", "Port": 8080, "Default": True}, {"Name": "metrics", "Port": 9090}]
    web = await world.sidecar("web", LocalServicePorts=ports)
    await route_to(world, NumRetries=1)
    gateway = await compose_gateway(world)
    chains = [chain for chain in listener(gateway, "default").chains if chain.server_names == (SNI,)]
    assert [(isinstance(chain.proxy, HttpProxy), chain.protocols) for chain in chains] == [
        (True, ()),
        (False, ("lictor-port/metrics",)),
    ]
    assert gateway.endpoints[SNI] == gateway.endpoints[f"web.{TAIL}"]
    assert await list_callers(world, web) == ((), EAST)
    (inbound,) = (item for item in (await world.compose(web)).listeners if item.direction == "inbound")
    assert {chain.protocols: chain.tls.peers for chain in inbound.chains} == {
        (): (),
        ("lictor-port/metrics",): ("east",),
    }
    assert len(offer(world).ports) == 2


@pytest.mark.parametrize("http", [True, False])
def test_a_sidecar_that_knows_no_route_yet_refuses_the_gateway_if_it_has_rules_for_peers(http) -> None:
    denial = Rule("web", source_peer="east", action="deny")
    assert "relay" in access_rules(Authorization("admin", TRUST, (denial,)), http).policies
    assert "relay" not in access_rules(Authorization("admin", TRUST), http).policies


def test_denying_a_relayed_caller_is_a_revocation() -> None:
    denial = Rule("web", source_peer="east", action="deny")
    earlier = Authorization("admin", TRUST, relayed=EAST)
    assert may_revoke(earlier, True, Authorization("admin", TRUST, (denial,), relayed=EAST), True)
    assert may_revoke(earlier, True, Authorization("admin", TRUST), True)


@pytest.mark.parametrize("is_older", [False, True])
async def test_no_request_is_relayed_to_a_proxy_that_would_take_it_for_the_gateways_own(world, is_older) -> None:
    await world.sidecar("admin", "10.0.0.2")
    await route_to(world, Service="admin")
    world.has_older_agents = is_older
    gateway = await compose_gateway(world)
    relayed = [endpoints for name, endpoints in dict(gateway.endpoints).items() if "Relay" in name]
    assert relayed and any(relayed) is not is_older
    assert any("before 0.9" in problem for problem in gateway.problems) is is_older


async def test_no_request_is_relayed_while_the_agents_of_the_target_are_unknown(world) -> None:
    await world.sidecar("admin", "10.0.0.2")
    await route_to(world, Service="admin")
    answer = world.answer

    async def answer_without_members(dependency):
        return Unavailable("no members") if isinstance(dependency, AgentsOfNodes) else await answer(dependency)

    world.answer = answer_without_members
    gateway = await compose_gateway(world)
    relayed = [endpoints for name, endpoints in dict(gateway.endpoints).items() if "Relay" in name]
    assert relayed and not any(relayed)
    assert any("no members" in problem for problem in gateway.problems)
