"""What an Envoy gets that loads services when they are first dialed."""

import re

import pytest

pytest.importorskip("envoy.config", reason="needs the extra `envoy`")

from mesh import naming
from mesh.envoy import first_calls, gates
from mesh.envoy.delta.callees import MAX_KEYS, ROUND, Callees
from mesh.envoy.delta.messages import Request
from mesh.envoy.delta.stream import DeltaStream, is_never_undecided
from mesh.envoy.pod_directory import service_key
from mesh.envoy.resource import CLUSTER, ENDPOINTS, FILTER, LISTENER, ORDER, ROUTES, changed_names
from mesh.envoy.retention.history import ChainHistory
from mesh.envoy.retention.state import parse_listener
from mesh.envoy.translate import translate_snapshot
from mesh.envoy.versions import FIRST_CALLS, INTERNAL_LISTENERS, TESTED_VERSION
from mesh.signatures import Signer
from tests.mesh.envoy.dialing import key_of, list_all_keys, translate_dialed
from tests.mesh.envoy.wasm_modules import build_module
from tests.mesh.snapshot.pods import add_pod
from tests.mesh.snapshot.world import TAIL, World

OUTBOUND = "outbound_listener:127.0.0.1:15001"


async def make_world():
    world = World()
    for name in ("web", "api", "db"):
        await world.write(Kind="service-defaults", Name=name, Protocol="tcp" if name == "db" else "http")
        await world.sidecar(name)
    await world.write(Kind="service-splitter", Name="web", Splits=[{"Weight": 80}, {"Weight": 20, "Service": "api"}])
    return world


def list_services(resources):
    return {name.partition(".")[0] for name in resources[CLUSTER] if name.endswith(TAIL)}


def read_tables(resources):
    text = b"".join(item.encoded for item in resources[FILTER].values()).decode("latin-1")
    return dict(re.findall(r",([0-9a-f.:]+)=([0-9a-f]{12})", text))


def list_chains(resources):
    """The contents of the chains of services, without their delay, their names and what is derived from those."""
    chains = [chain for item in resources[LISTENER].values() for chain in parse_listener(item.encoded).filter_chains]
    for chain in chains:
        if chain.filters[0].name == gates.DELAY_FILTER:
            del chain.filters[0]
    texts = (chain.SerializeToString(deterministic=True).replace(chain.name.encode(), b"") for chain in chains)
    return {text for text in texts if b".default.default.dc1" in text}


async def test_both_forms_have_the_same_chains_routes_and_clusters():
    world = await make_world()
    await add_pod(world, "cart", "10.1.0.2", {"cart": [{"port": 80}, {"name": "admin", "port": 90}]})
    caller = await add_pod(world, "shop", "10.1.0.1", {"shop": []})
    snapshot = await world.compose_shared(caller.main, caller)
    eager = translate_snapshot(snapshot.whole(), envoy_version=f"{TESTED_VERSION}+{INTERNAL_LISTENERS}")
    lazy = translate_dialed(snapshot, list_all_keys(snapshot)).resources
    assert list_chains(lazy) == list_chains(eager) != set()
    assert all(dict(lazy[kind]) == eager[kind] for kind in (ROUTES, ENDPOINTS))
    assert {name: item for name, item in lazy[CLUSTER].items() if not naming.find_callee_key(name)} == eager[CLUSTER]
    assert all(naming.callee_name(key) in lazy[LISTENER] for key in read_tables(lazy).values())


async def test_only_chains_that_may_close_at_once_are_delayed():
    world = await make_world()
    snapshot = await world.compose_shared(await world.sidecar("shop", Mode="transparent"))
    listeners = translate_dialed(snapshot, list_all_keys(snapshot)).resources[LISTENER]
    for name, is_delayed in (("web", False), ("db", True)):
        listener = parse_listener(listeners[naming.callee_name(key_of(name))].encoded)
        assert [chain.filters[0].name == gates.DELAY_FILTER for chain in listener.filter_chains] == [is_delayed]
        assert listener.default_filter_chain.filters[0].name == gates.DELAY_FILTER
    assert gates.DELAY_MODULE.read_bytes() == build_module(gates.DELAY_MODULE)


async def test_a_wrong_value_of_the_setting_is_a_problem_of_the_proxy():
    world = await make_world()
    snapshot = await world.compose_shared(
        await world.sidecar("shop", Mode="transparent", Config={"envoy_load_on_first_call": "yes"})
    )
    assert "envoy_load_on_first_call is not true or false" in str(snapshot.problems)


async def test_a_callee_brings_the_targets_of_its_routes_and_nothing_else():
    world = await make_world()
    snapshot = await world.compose_shared(await world.sidecar("shop", Mode="transparent"))
    assert not list_services(translate_dialed(snapshot, ()).resources)
    resources = translate_dialed(snapshot, (key_of("web"), key_of("unknown"))).resources
    assert list_services(resources) == {"web", "api"} and "api" not in resources[ROUTES]
    for kind in (CLUSTER, LISTENER):
        assert list(filter(None, map(naming.find_callee_key, resources[kind]))) == [key_of("web")]


async def test_another_service_changes_only_a_table():
    world = await make_world()
    proxy = await world.sidecar("shop", Mode="transparent")
    before = translate_dialed(await world.compose_shared(proxy), [key_of("web")])

    async def list_changes():
        after = translate_dialed(await world.compose_shared(proxy), [key_of("web")], before).resources
        return {kind: len(names) for kind in ORDER if (names := changed_names(before.resources[kind], after[kind]))}

    await world.sidecar("db", "10.0.0.2")
    assert await list_changes() == {}
    await world.sidecar("new")
    assert await list_changes() == {FILTER: 1}
    await world.sidecar("api", "10.0.0.2")
    assert await list_changes() == {FILTER: 1, ENDPOINTS: 1}


async def test_a_barred_address_never_leaves_the_tables():
    world = await make_world()
    proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "db"}}
    await world.register(
        "far", "10.0.0.5", Service="far", TaggedAddresses={"virtual": {"Address": "10.96.0.5"}}, **proxy
    )
    caller = await world.sidecar("shop", Mode="transparent")
    allowed = translate_dialed(await world.compose_shared(caller), [key_of("db")]).resources
    assert read_tables(allowed)["10.96.0.5"] == key_of("db")
    await world.write(Kind="service-intentions", Name="db", Sources=[{"Name": "shop", "Action": "deny"}])
    denied = translate_dialed(await world.compose_shared(caller), [key_of("db")]).resources
    key = read_tables(denied)["10.96.0.5"]
    listener = parse_listener(denied[LISTENER][OUTBOUND].encoded)
    name = listener.filter_chain_matcher.matcher_tree.exact_match_map.map[key].action.name
    assert b"barred" in next(chain for chain in listener.filter_chains if chain.name == name).SerializeToString()
    assert not list_services(denied) and not any(map(naming.find_callee_key, denied[LISTENER]))


async def test_what_a_policy_names_or_a_script_calls_is_loaded_unasked():
    world = await make_world()
    egress = {"Hosts": ["*/db", "*/*"]}
    await world.write(Kind="workload-policy", Name="narrow", Selector={"Services": ["shop"]}, Egress=egress)
    script = f'function envoy_on_request(request) request:httpCall("api.{TAIL}", {{}}, "", 1) end'
    lua = {"Name": "builtin/lua", "Arguments": {"ProxyType": "connect-proxy", "Listener": "inbound", "Script": script}}
    await world.write(Kind="service-defaults", Name="shop", Protocol="http", EnvoyExtensions=[lua])
    snapshot = await world.compose_shared(await world.sidecar("shop", Mode="transparent"))
    assert list_services(translate_dialed(snapshot, ()).resources) == {"db", "api"}


async def test_an_envoy_that_is_too_old_gets_all_services_and_a_problem():
    world = await make_world()
    snapshot = await world.compose_shared(await world.sidecar("shop", Mode="transparent"))
    combined = translate_dialed(snapshot, (), version=f"1.39.0+{INTERNAL_LISTENERS}+{FIRST_CALLS}")
    assert list_services(combined.resources) >= {"web", "api", "db"} and combined.problems == (first_calls.UNSUPPORTED,)


@pytest.mark.parametrize("is_handed_over", [False, True])
async def test_the_connections_to_a_pod_stay_when_it_passes_to_another_service(is_handed_over):
    world, key = World(), service_key(f"pods~old.{TAIL}")
    caller = await add_pod(world, "shop", "10.1.0.1", {"shop": []})
    services = {"old": [{"port": 80}], "young": [{"port": 90}]}
    await add_pod(world, "blue", "10.1.0.2", services, handover=("old", "young") if is_handed_over else ())
    history = ChainHistory(DeltaStream("a"), Signer(b"key"))

    async def find_listener():
        resources = translate_dialed(await world.compose_shared(caller.main, caller), [key]).resources
        listener = history.extend(resources, is_never_undecided, 0)[LISTENER].get(naming.callee_name(key))
        return listener and list(parse_listener(listener.encoded).filter_chains)

    chains = await find_listener()
    for name in ("blue-old", "blue-old-sidecar-proxy"):
        await world.server.call_wire("Catalog.Deregister", {"Datacenter": "dc1", "Node": "n1", "ServiceID": name})
    await add_pod(world, "blue", "10.1.0.2", {"young": [{"port": 90}]})
    assert chains and await find_listener() == await find_listener() == (chains[:1] if is_handed_over else None)


def dial(callees, *numbers, known=()):
    names = [[naming.callee_name(f"{number:012x}") for number in group] for group in (numbers, known)]
    return callees.receive(Request(CLUSTER, ("*", *names[0]), known=dict.fromkeys(names[1], "1")))


def test_gates_follow_their_round_unless_they_have_to_wait_for_one():
    callees = Callees()
    dial(callees, *range(ROUND + 2))
    sizes = []
    while callees.needs_round:
        callees.begin_round()
        sizes.append((len(callees.dialed.loaded), len(callees.dialed.gates)))
    assert sizes == [(ROUND, 2), (ROUND + 2, ROUND + 2)]


def test_after_a_reconnect_envoy_keeps_what_it_has():
    callees = Callees()
    assert dial(callees, 1, 2, known=(1, 3))
    assert callees.receive(Request(LISTENER, known={naming.callee_name("0" * 12): "1", "public_listener:a:1": "1"}))
    assert sorted(int(key, 16) for key in callees.dialed.loaded) == [0, 1, 3] and callees.needs_round


def test_an_envoy_cannot_make_its_agent_remember_keys_without_end():
    callees = Callees()
    dial(callees, known=range(MAX_KEYS + 5))
    dial(callees, MAX_KEYS + 9)
    assert len(callees.dialed.loaded) == MAX_KEYS and not callees.needs_round


@pytest.mark.parametrize(("minor", "has_tables"), [(39, False), (40, True)])
async def test_only_an_envoy_that_can_read_the_tables_of_pods_waits_for_them(minor, has_tables):
    world, problems = World(), []
    caller = await add_pod(world, "shop", "10.1.0.1", {"shop": []})
    resources = translate_snapshot(await world.compose(caller.main, caller), problems.append, f"1.{minor}.0")
    assert (b"lictor.pod.table" in resources[LISTENER][OUTBOUND].encoded) == has_tables
    assert any("calling a Pod's own address needs Envoy 1.40" in text for text in problems) != has_tables
