"""The inbound side of a Pod that is behind several Services."""

import itertools
import random
from typing import Any

import msgspec
import pytest
from envoy.service.discovery.v3.discovery_pb2 import Resource

from mesh.envoy.messages import unpack
from mesh.envoy.resource import CLUSTER, LISTENER
from mesh.envoy.shared_envoy import rename_resources
from mesh.envoy.translate import translate_snapshot
from mesh.intentions import destination_side, find_intention, precedence, source_side
from mesh.naming import OTHER_PORTS_CLUSTER
from mesh.pod_proxies import Network
from mesh.policies.authorization import Authorization, Permission, Rule
from mesh.policies.calls import CallFacts
from mesh.policies.summaries import summarize
from mesh.services.labels import ACCOUNT
from mesh.snapshot.draft import PodServices
from mesh.snapshot.parts import FilterChain, HttpProxy, Snapshot, TcpProxy
from mesh.snapshot.pod.intentions import share_port
from model.scoped_ids import ScopedID
from model.structs.catalog import NodeService, ServiceRef
from tests.mesh.snapshot.world import TAIL, TRUST, World, cluster, listener

FIRST = ScopedID("web", "")


async def register(world: World, name: str, port: int = 8080, **proxy: Any) -> NodeService:
    settings = {"DestinationServiceName": name, "LocalServicePort": port, **proxy}
    fields = {"ID": name, "Kind": "connect-proxy", "Address": "10.1.0.5", "Port": 20000, "Proxy": settings}
    return await world.register("n1", "10.0.0.1", Service=f"{name}-sidecar-proxy", **fields)


async def compose(world: World, main: NodeService, *further: NodeService) -> Snapshot:
    return await world.compose(main, PodServices(FIRST, main, further))


def chains(snapshot: Snapshot) -> tuple[FilterChain, ...]:
    return listener(snapshot, "public_listener").chains


def allows(snapshot: Snapshot, caller: str, service: str) -> bool:
    proxy = next(chain.proxy for chain in chains(snapshot) if chain.tls and chain.tls.certificate == service)
    assert isinstance(proxy, TcpProxy) and proxy.authorization is not None
    return not CallFacts(ServiceRef(caller)).decide(proxy.authorization).refusal


async def test_a_services_chain_stays_the_same_while_others_come_and_go() -> None:
    world = World()
    web, canary = await register(world, "web"), await register(world, "canary", 8081)
    (alone,) = chains(await compose(world, web))
    both = await compose(world, web, canary)
    assert chains(both)[0] == alone and not alone.server_names
    assert chains(both)[1].server_names == (f"canary.{TAIL}", f"*.canary.{TAIL}")
    assert chains(await compose(world, canary, web)) == chains(both)
    assert chains(both)[1] in chains(await compose(world, canary))
    assert both.service_refs == (ServiceRef("web"), ServiceRef("canary"))
    (endpoint,) = cluster(both, "local_app_@canary@default").endpoints
    assert (endpoint.address, endpoint.port, endpoint.alternative) == ("127.0.0.1", 8081, "10.1.0.5")


def count_plugins(snapshot: Snapshot) -> list[int]:
    """Return the number of plugins in each chain of the public listener."""
    (resource,) = (item for name, item in translate_snapshot(snapshot)[LISTENER].items() if "public_listener" in name)
    named = unpack(Resource.FromString(resource.encoded).resource).filter_chains[: len(chains(snapshot))]
    managers = (unpack(chain.filters[-1].typed_config) for chain in named)
    return [sum("lictor.plugin" in item.name for item in manager.http_filters) for manager in managers]


@pytest.mark.parametrize(
    ("services", "service_ports", "expected"),
    [
        (["web"], ["*"], [1, 1, 0]),
        (["admin"], ["*"], [0, 0, 1]),
        (["web", "canary"], [""], [1, 1, 0]),
        (["web", "canary", "admin"], ["*"], [1, 1, 1]),
        (["admin"], None, [1, 1, 1]),
    ],
)
async def test_a_plugin_for_a_service_runs_once_at_the_ports_of_its_program(services, service_ports, expected) -> None:
    world = World()
    plugin = {"Name": "lictor/plugin", "Arguments": {"Lua": "deny", "ServicePorts": service_ports}}
    await world.write(Kind="workload-policy", Name="a", Selector={"Services": services}, EnvoyExtensions=[plugin])
    ports = {"web": 80, "canary": 80, "admin": 90}
    proxies = [await register(world, name, port, Config={"protocol": "http"}) for name, port in ports.items()]
    assert count_plugins(await compose(world, *proxies)) == expected


@pytest.mark.parametrize("config", [{"pod_address": {}}, {}])
async def test_a_service_without_http_is_no_way_around_a_plugin_at_the_same_port(config) -> None:
    world = World()
    plugin = {"Name": "lictor/plugin", "Arguments": {"Lua": "deny", "ServicePorts": ["*"]}}
    await world.write(Kind="workload-policy", Name="a", Selector={"Services": ["web"]}, EnvoyExtensions=[plugin])
    web = await register(world, "web", 80, Config={**config, "protocol": "http"})
    alias, db = await register(world, "alias", 80, Config=config), await register(world, "db", 90, Config=config)
    snapshot = await compose(world, web, alias, db)
    _, to_alias, to_db = (getattr(chain.proxy, "clusters", None) for chain in chains(snapshot)[:3])
    assert to_db[0].cluster == "local_app_@db@default"
    if config:
        assert {type(chain.proxy) for chain in listener(snapshot, to_alias[0].cluster).chains} == {HttpProxy}
    else:
        assert to_alias == () and any("would lead around a plugin" in text for text in snapshot.problems)


@pytest.mark.parametrize(("non_http", "is_read"), [([], True), ([8080], False)])
async def test_a_service_that_lacks_its_protocol_is_no_way_around_its_pods_plugin(non_http, is_read) -> None:
    world = World()
    plugin = {"Name": "lictor/plugin", "Arguments": {"Lua": "deny", "ReadsOtherPorts": True}}
    await world.write(Kind="workload-policy", Name="a", EnvoyExtensions=[plugin])
    web = await register(world, "web", Config={"pod_address": {"non_http_ports": non_http}})
    assert chains(await compose(world, web))[0].leads_to_plugins == is_read


async def test_plain_calls_to_a_port_of_no_service_pass_through_a_plugin() -> None:
    world = World()
    await world.write(Kind="mesh", AllowEnablingPermissiveMutualTLS=True)
    plugin = {"Name": "lictor/plugin", "Arguments": {"Lua": "deny"}}
    await world.write(Kind="workload-policy", Name="a", MutualTLS={"Mode": "permissive"}, EnvoyExtensions=[plugin])
    web = await register(world, "web", Mode="transparent", Config={"pod_address": {"undeclared_ports": [9090]}})
    snapshot = await compose(world, web)
    (plain,) = (chain for chain in chains(snapshot) if chain.port == 9090)
    unrecognized = [item for item in listener(snapshot, plain.proxy.clusters[0].cluster).chains if not item.protocols]
    assert [(type(item.proxy), item.plain_only) for item in unrecognized] == [(HttpProxy, True), (TcpProxy, False)]


async def test_a_further_service_evades_no_intention() -> None:
    world = World()
    world.default_allow = False
    services = [await register(world, name, port) for name, port in (("web", 80), ("canary", 80), ("admin", 90))]

    async def write(service: str, **actions: str) -> None:
        sources = [{"Name": name, "Action": action} for name, action in actions.items()]
        await world.write(Kind="service-intentions", Name=service, Sources=sources)

    async def allowed(caller: str) -> list[bool]:
        snapshot = await compose(world, *services)
        return [allows(snapshot, caller, name) for name in ("web", "canary", "admin")]

    await write("web", shop="allow", spy="deny")
    assert (await allowed("shop"), await allowed("spy")) == ([True] * 3, [False] * 3)
    await write("admin", spy="allow")
    assert (await allowed("shop"), await allowed("spy")) == ([True, True, False], [False, False, True])
    await write("canary", spy="allow", shop="deny")
    assert (await allowed("shop"), await allowed("spy")) == ([False] * 3, [False, False, True])


def test_a_denial_at_a_shared_port_holds_and_no_caller_gains_access() -> None:
    sources = [("a", "default"), ("b", "default"), ("*", "default"), ("a", "prod"), ("*", "prod"), ("*", "*")]
    chance = random.Random(1)

    def make(service: str, default: bool) -> Authorization:
        pairs = chance.sample(list(itertools.product(sources, (service, "*"))), chance.randrange(5))
        rules = [
            Rule(name, to, action=chance.choice(("allow", "deny")), source_ns=place) for (name, place), to in pairs
        ]
        rules.sort(key=lambda rule: -precedence(source_side(rule), destination_side(rule)))
        return Authorization(service, TRUST, tuple(rules), default)

    for default in (True, False) * 150:
        own, *others = (make(name, default) for name in ("own", "main", "third"))
        shared = share_port(own, others[0], others)
        for caller in itertools.starmap(ServiceRef, itertools.product("abc", ("", "prod", "team"))):
            result, before = (summarize(find_intention(item.rules, caller), default) for item in (shared, own))
            theirs = filter(None, (find_intention(item.rules, caller) for item in others))
            is_denied = any(item.destination_name != "*" and item.action == "deny" for item in theirs)
            assert result == (before and not is_denied)


def test_the_main_services_conditions_hold_where_only_the_default_allows() -> None:
    conditional = Rule("shop", "web", permissions=(Permission("deny"),))
    main = Authorization("web", TRUST, (conditional,))
    own = Authorization("canary", TRUST, (Rule("other", "canary", action="allow"),))
    assert share_port(own, main, [main]).rules[0] == msgspec.structs.replace(conditional, destination_name="canary")


async def test_plain_callers_reach_every_permissive_port() -> None:
    world = World()
    await world.write(Kind="mesh", AllowEnablingPermissiveMutualTLS=True)
    await world.write(Kind="workload-policy", Name="tls", MutualTLS={"Mode": "permissive", "Ports": {"9000": "strict"}})
    web = await register(world, "web", TransparentProxy={"DialedDirectly": True})
    snapshot = await compose(world, web, await register(world, "canary", 8081), await register(world, "admin", 9000))
    plain = {chain.port: chain.proxy for chain in chains(snapshot) if chain.tls is None}
    assert {
        port: [item.cluster for item in proxy.clusters] for port, proxy in plain.items() if isinstance(proxy, TcpProxy)
    } == {
        0: [OTHER_PORTS_CLUSTER],
        8080: ["local_app"],
        8081: ["local_app_@canary@default"],
        9000: [],
    }
    assert [chain.port for chain in chains(snapshot) if chain.tls] == [20000, 20000, 20000, 8080]


async def test_plain_requests_lose_their_certificate_header_without_any_rule() -> None:
    world = World()
    world.default_allow = False
    await world.write(Kind="mesh", AllowEnablingPermissiveMutualTLS=True)
    await world.write(Kind="workload-policy", Name="tls", MutualTLS={"Mode": "permissive"})
    snapshot = await compose(world, await register(world, "web", Config={"protocol": "http"}))
    (proxy,) = (chain.proxy for chain in chains(snapshot) if chain.port == 8080)
    assert isinstance(proxy, HttpProxy) and proxy.client_certificate == "drop"
    (table,) = (table for table in snapshot.routes if table.name == proxy.routes)
    assert table.authorization is not None and table.authorization.default_allow
    assert table.hosts[0].routes[0].timeout == 0


async def test_the_extension_of_a_further_service_applies_only_to_its_own_calls() -> None:
    world = World()
    await world.write(Kind="proxy-defaults", Name="global", Config={"protocol": "http"})
    arguments = {"ProxyType": "connect-proxy", "Listener": "inbound", "Script": "-- of canary"}
    settings = {"Config": {"protocol": "http"}, "EnvoyExtensions": [{"Name": "builtin/lua", "Arguments": arguments}]}
    snapshot = await compose(world, await register(world, "web"), await register(world, "canary", **settings))
    (encoded,) = (resource.encoded for resource in translate_snapshot(snapshot)[LISTENER].values())
    assert encoded.count(b"-- of canary") == 1 and encoded.index(b"certificate:web") < encoded.index(b"-- of canary")


@pytest.mark.parametrize(
    ("proxy", "meta", "expected"),
    [
        ({}, ACCOUNT, ("10.1.0.5", "", "127.0.0.6")),
        ({"LocalServiceAddress": "fd00::5"}, ACCOUNT, ("fd00::5", "", "")),
        ({"LocalServiceAddress": "127.0.0.1"}, ACCOUNT, ("10.1.0.5", "127.0.0.1", "127.0.0.6")),
        ({"LocalServiceAddress": "127.0.0.1"}, "of-consul-k8s", ("127.0.0.1", "10.1.0.5", "")),
        ({"LocalServiceAddress": "127.0.0.1", "Mode": ""}, ACCOUNT, ("127.0.0.1", "10.1.0.5", "")),
        ({"Config": {"connect_from_localhost": True}}, ACCOUNT, ("127.0.0.1", "10.1.0.5", "")),
    ],
)
async def test_callers_of_a_transparent_pod_do_not_appear_as_localhost(
    proxy: dict[str, Any], meta: str, expected: tuple[str, str, str]
) -> None:
    world = World()
    settings = {
        "Mode": "transparent",
        "LocalServiceAddress": "10.1.0.5",
        "LocalServicePorts": [{"Name": "a", "Port": 8080, "Default": True}, {"Name": "b", "Port": 8081}],
        "Expose": {"Paths": [{"Path": "/ready", "LocalPathPort": 9000, "ListenerPort": 20300}]},
    }
    web = await register(world, "web", **settings | proxy)
    snapshot = await compose(world, msgspec.structs.replace(web, meta={meta: "web"}))
    local = [item for item in snapshot.clusters if item.discovery == "static"]
    found = [(end.address, end.alternative, item.source_address) for item in local for end in item.endpoints]
    assert found == [expected] * 3

    on_node = rename_resources("web", translate_snapshot(snapshot), Network("/run/netns/web")).renamed[CLUSTER]
    source = unpack(Resource.FromString(on_node["web~local_app"].encoded).resource).upstream_bind_config.source_address
    assert (source.address, source.network_namespace_filepath) == (expected[2] or "0.0.0.0", "/run/netns/web")


@pytest.mark.parametrize("address", ["10.1.0.5", "127.0.0.1"])
async def test_datagrams_go_to_the_registered_address_without_a_source_address(address: str) -> None:
    world = World()
    web = await register(world, "web", Mode="transparent", LocalServiceAddress=address, Config={"protocol": "udp"})
    local = cluster(await compose(world, msgspec.structs.replace(web, meta={ACCOUNT: "web"})), "local_app")
    assert (local.endpoints[0].address, local.source_address) == (address, "")
