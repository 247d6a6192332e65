"""A service with several named ports: what its proxy accepts, and the snapshots of its callers' proxies."""

from typing import Any

import pytest

from mesh.snapshot.calls import addresses
from mesh.snapshot.parts import Endpoint, FilterChain, HttpProxy, TcpProxy, port_protocol
from model.errors import RpcError
from model.structs.catalog import NodeService
from tests.mesh.snapshot.world import TAIL, World, cluster, listener, table

PORTS = [
    {"Name": "http", "Port": 8080, "Default": True},
    {"Name": "metrics", "Port": 9090},
    {"Name": "db", "Port": 5432},
]
METRICS = {"DestinationName": "web", "DestinationPort": "Metrics", "LocalBindPort": 9}


@pytest.fixture
async def world() -> World:
    made = World()
    ports = [{"Name": "db", "Protocol": "tcp"}]
    await made.write(Kind="service-defaults", Name="web", Protocol="http", Ports=ports)
    return made


async def web(world: World, address: str = "10.0.0.2", **proxy: Any) -> NodeService:
    return await world.sidecar("web", address, LocalServicePorts=PORTS, **proxy)


def led_to(chain: FilterChain) -> str:
    assert isinstance(chain.proxy, TcpProxy)
    return chain.proxy.clusters[0].cluster


async def test_one_listener_distinguishes_ports_by_alpn(world: World) -> None:
    found = await world.compose(await web(world))
    default, metrics, db = listener(found, "public_listener:").chains
    assert (default.protocols, metrics.protocols, db.protocols) == (
        (),
        (port_protocol("metrics"),),
        (port_protocol("db"),),
    )
    assert isinstance(metrics.proxy, HttpProxy) and metrics.proxy.authorized
    assert table(found, metrics.proxy.routes).hosts[0].routes[0].clusters[0].cluster == "local_app_metrics"
    assert table(found, metrics.proxy.routes).authorization == table(found, "public_listener").authorization
    assert isinstance(db.proxy, TcpProxy) and db.proxy.authorization is not None  # Its own protocol, the same rules.
    assert cluster(found, "local_app_metrics").endpoints == (Endpoint("127.0.0.1", 9090),)
    assert cluster(found, "local_app").endpoints == (Endpoint("127.0.0.1", 8080),)


async def test_the_default_port_uses_its_own_protocol_when_named(world: World) -> None:
    ports = [{"Name": "http", "Protocol": "grpc"}]
    await world.write(Kind="service-defaults", Name="web", Protocol="http", Ports=ports)
    found = await world.compose(await web(world))
    chains = {chain.protocols: chain.proxy for chain in listener(found, "public_listener:").chains}
    named, unnamed = chains[(port_protocol("http"),)], chains[()]
    assert isinstance(named, HttpProxy) and isinstance(unnamed, HttpProxy)
    assert (named.protocol, unnamed.protocol) == ("grpc", "http")
    assert cluster(found, "local_app_http").endpoints == cluster(found, "local_app").endpoints


async def test_an_upstream_names_a_port_and_reaches_only_instances_that_have_it(world: World) -> None:
    await web(world)
    await world.register("old", "10.0.0.3", Service="web", ID="web-old", Port=8080)
    proxy = {"DestinationServiceName": "web", "LocalServicePort": 8080}
    await world.register("old", "10.0.0.3", Service="p", ID="p-old", Kind="connect-proxy", Port=21000, Proxy=proxy)
    upstreams = [{"DestinationName": "web", "LocalBindPort": 8}, METRICS]
    found = await world.compose(await world.sidecar("client", Upstreams=upstreams))
    named = cluster(found, f"metrics~web.{TAIL}")
    assert named.tls is not None and named.tls.alpn == (port_protocol("metrics"), "http/1.1")
    assert named.tls.server_name == f"web.{TAIL}"  # So mesh gateways on the way need not know of ports.
    assert found.endpoints[named.name] == (Endpoint("10.0.0.2", 21000),)
    assert len(found.endpoints[f"web.{TAIL}"]) == 2
    assert not found.problems


async def test_splitters_apply_to_every_port_and_routers_to_the_default(world: World) -> None:
    subsets = {name: {"Filter": f"Service.Meta.v == {name}"} for name in ("v1", "v2")}
    await world.write(Kind="service-resolver", Name="web", Subsets=subsets)
    splits = [{"Weight": 90, "ServiceSubset": "v1"}, {"Weight": 10, "ServiceSubset": "v2"}]
    await world.write(Kind="service-splitter", Name="web", Splits=splits)
    await world.write(Kind="service-defaults", Name="alt", Protocol="http")
    routes = [{"Match": {"HTTP": {"PathPrefix": "/a"}}, "Destination": {"Service": "alt"}}]
    await world.write(Kind="service-router", Name="web", Routes=routes)
    db = {**METRICS, "DestinationPort": "db", "LocalBindPort": 10}
    found = await world.compose(await world.sidecar("client", Upstreams=[METRICS, db]))
    (only,) = table(found, "web?port=metrics").hosts[0].routes
    assert [(leg.cluster, leg.weight) for leg in only.clusters] == [
        (f"metrics~v1.web.{TAIL}", 9000),
        (f"metrics~v2.web.{TAIL}", 1000),
    ]
    assert led_to(listener(found, "web?port=db:").chains[0]) == f"db~web.{TAIL}"  # It speaks TCP, which is not split.


async def test_native_services_are_reached_at_each_port(world: World) -> None:
    await world.register(
        "n", "10.0.0.4", Service="native", Port=0, Ports=PORTS, Connect={"Native": True}, Address="10.0.0.5"
    )
    upstream = {**METRICS, "DestinationName": "native"}
    found = await world.compose(await world.sidecar("client", Upstreams=[upstream]))
    assert found.endpoints == {f"metrics~native.{TAIL}": (Endpoint("10.0.0.5", 9090, is_native=True),)}


async def test_transparent_proxies_tell_ports_apart_by_number(world: World) -> None:
    await web(world)
    found = await world.compose(await world.sidecar("client", Mode="transparent"))
    chains = [chain for chain in listener(found, "outbound_listener").chains if chain.addresses]
    matches = [(chain.addresses, chain.port) for chain in chains]
    assert len(set(matches)) == len(matches)
    assert {port for _, port in matches} == {0, 9090, 5432}
    assert f"db~web.{TAIL}" in [led_to(chain) for chain in chains if chain.port == 5432]
    default, metrics = (
        next(chain.proxy for chain in chains if chain.port == port and isinstance(chain.proxy, HttpProxy))
        for port in (0, 9090)
    )
    assert (default.routes, metrics.routes) == ("web", "web?port=metrics")


async def test_dialed_port_routes_apply_only_to_that_port(world: World) -> None:
    await web(world)
    routes = [{"Match": {"DialedPort": 8081}, "Destination": {"DirectResponse": {"Status": 202}}}]
    await world.write(Kind="service-router", Name="web", Routes=routes)
    found = await world.compose(await world.sidecar("client", Mode="transparent"))
    responses = {
        chain.port: table(found, chain.proxy.routes).hosts[0].routes[0].direct_response
        for chain in listener(found, "outbound_listener").chains
        if isinstance(chain.proxy, HttpProxy)
    }
    assert {port: response and response.status for port, response in responses.items()} == {
        0: None,
        9090: None,
        8081: 202,
    }


async def test_kubernetes_services_have_their_own_port_numbers(world: World) -> None:
    instance = await web(world)
    tagged = {"virtual": {"Address": "10.96.0.1", "Port": 80}, "virtual:metrics": {"Address": "10.96.0.1", "Port": 90}}
    await world.register(
        "node-web",
        "10.0.0.2",
        ID=instance.id,
        Service=instance.service,
        Kind="connect-proxy",
        Port=21000,
        TaggedAddresses=tagged,
        Proxy={"DestinationServiceName": "web", "LocalServicePort": 8080, "LocalServicePorts": PORTS},
    )
    found = await world.compose(await world.sidecar("client", Mode="transparent"))
    chains = [chain for chain in listener(found, "outbound_listener").chains if "10.96.0.1" in chain.addresses]
    routes = {chain.port: chain.proxy.routes for chain in chains if isinstance(chain.proxy, HttpProxy)}
    assert routes == {0: "web", 90: "web?port=metrics"}


async def test_gateways_route_to_named_ports(world: World) -> None:
    await web(world)
    metrics, db = {"Name": "web", "Port": "Metrics"}, {"Name": "web", "Port": "db"}
    listeners = [
        {"Port": 80, "Protocol": "http", "Services": [metrics]},
        {"Port": 81, "Protocol": "tcp", "Services": [db]},
    ]
    await world.write(Kind="ingress-gateway", Name="in", Listeners=listeners)
    ingress = await world.compose(await world.register("n", "10.0.0.8", Service="in", Kind="ingress-gateway", Port=1))
    assert table(ingress, "80").hosts[0].routes[0].clusters[0].cluster == f"metrics~web.{TAIL}"
    assert led_to(listener(ingress, "web:0.0.0.0:81").chains[0]) == f"db~web.{TAIL}"
    with pytest.raises(RpcError, match='"web" at port "db" has protocol "tcp", which does not match'):
        await world.write(Kind="ingress-gateway", Name="in", Listeners=[{**listeners[0], "Services": [db]}])

    parts = [{"Name": "http", "Port": 80, "Protocol": "http"}, {"Name": "tcp", "Port": 81, "Protocol": "tcp"}]
    await world.write(Kind="api-gateway", Name="api", Listeners=parts)
    parents = [{"Name": "api"}]
    await world.write(Kind="http-route", Name="r", Parents=parents, Rules=[{"Services": [metrics]}])
    await world.write(Kind="tcp-route", Name="t", Parents=parents, Services=[db])
    await world.bind()
    api = await world.compose(await world.register("n", "10.0.0.8", Service="api", Kind="api-gateway", Port=1))
    assert table(api, "80").hosts[0].routes[0].clusters[0].cluster == f"metrics~web.{TAIL}"
    assert led_to(listener(api, "tcp:").chains[0]) == f"db~web.{TAIL}"


async def test_each_service_has_chains_for_its_own_ports_only(world: World) -> None:
    for number in range(10):
        ports = [PORTS[0], {"Name": "metrics", "Port": 9090}, {"Name": "admin", "Port": 20000 + number}]
        await world.sidecar(f"s{number}", f"10.0.1.{number}", LocalServicePorts=ports)
    found = await world.compose(await world.sidecar("client", Mode="transparent"))
    chains = listener(found, "outbound_listener").chains
    assert {chain.port for chain in chains} == {0, 9090, *range(20000, 20010)} and len(chains) == 3 * 10 + 1
    assert not found.problems


async def test_calls_to_an_unroutable_port_do_not_reach_the_default_port(world: World) -> None:
    await web(world)
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    await world.write(
        Kind="service-defaults", Name="canary", Protocol="http", Ports=[{"Name": "db", "Protocol": "grpc"}]
    )
    splits = [{"Weight": 90}, {"Weight": 10, "Service": "canary"}]
    await world.write(Kind="service-splitter", Name="web", Splits=splits)
    found = await world.compose(await world.sidecar("client", Mode="transparent"))
    assert ['service "canary" has "grpc" which is not "http"' in problem for problem in found.problems] == [True]
    chains = [one.proxy for one in listener(found, "outbound_listener").chains if one.port == 5432]
    assert TcpProxy(()) in chains


async def test_scheduler_assigned_ports_yield_a_bounded_number_of_chains(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(addresses, "MAX_PORT_NUMBERS", 2)
    for number in range(4):
        ports = [PORTS[0], {"Name": "metrics", "Port": 30000}, {"Name": "admin", "Port": 20000 + number}]
        proxy = {"DestinationServiceName": "web", "LocalServicePorts": ports}
        await world.register(f"n{number}", f"10.0.1.{number}", Service="p", Kind="connect-proxy", Port=1, Proxy=proxy)
    await world.register("n0", "10.0.1.0", Service="web", Port=8080)
    found = await world.compose(await world.sidecar("client", Mode="transparent"))
    assert {chain.port for chain in listener(found, "outbound_listener").chains} == {0, 30000, 20000}
    assert any("too many port numbers" in problem for problem in found.problems)


async def test_permissive_services_are_called_at_each_port_without_the_mesh(world: World) -> None:
    found = await world.compose(await web(world, Mode="transparent", MutualTLSMode="permissive"))
    plain = {chain.port: led_to(chain) for chain in listener(found, "public_listener:").chains if chain.tls is None}
    assert plain == {8080: "local_app", 9090: "local_app_metrics", 5432: "local_app_db"}


async def test_named_ports_are_reachable_behind_a_terminating_gateway(world: World) -> None:
    await world.write(Kind="terminating-gateway", Name="gw", Services=[{"Name": "web"}])
    gateway = await world.register("gw", "10.0.0.3", Service="gw", Kind="terminating-gateway", Port=8443)
    await world.register("old", "10.9.9.1", Service="web", Port=8080)
    await world.register("new", "10.9.9.2", Service="web", Ports=PORTS)
    found = await world.compose(gateway)
    assert {name: len(places) for name, places in found.endpoints.items()} == {
        f"web.{TAIL}": 2,
        f"metrics~web.{TAIL}": 1,
        f"db~web.{TAIL}": 1,
    }
    assert found.endpoints[f"db~web.{TAIL}"] == (Endpoint("10.9.9.2", 5432),)
    chains = {chain.protocols: chain for chain in listener(found, "default:").chains}
    assert {one.server_names for one in chains.values()} == {(f"web.{TAIL}",)}
    assert isinstance(chains[port_protocol("metrics"),].proxy, HttpProxy)
    assert isinstance(chains[port_protocol("db"),].proxy, TcpProxy)

    unknown = {**METRICS, "DestinationPort": "nosuch", "LocalBindPort": 10}
    caller = await world.compose(await world.sidecar("client", Upstreams=[METRICS, unknown]))
    way = (Endpoint("10.0.0.3", 8443),)
    assert (caller.endpoints[f"metrics~web.{TAIL}"], caller.endpoints[f"nosuch~web.{TAIL}"]) == (way, ())
    free = await world.compose(await world.sidecar("free", "10.0.0.4", Mode="transparent"))
    assert {one.port for one in listener(free, "outbound_listener").chains} >= {0, 9090, 5432}
