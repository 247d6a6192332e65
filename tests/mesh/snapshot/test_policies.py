"""Workload policies in snapshots: at every port, for every caller, and for proxies that cannot enforce them."""

from typing import Any

import pytest

from mesh.snapshot.compat import deny_all_callers, needs_namespace_checks
from mesh.snapshot.draft import PodServices
from mesh.snapshot.parts import HttpProxy, Snapshot, TcpProxy
from model.scoped_ids import ScopedID
from tests.mesh.policies.entries import policy, rule
from tests.mesh.snapshot.world import World, listener, table

LUA = {"Name": "builtin/lua", "Arguments": {"Listener": "inbound", "Script": "-- none"}}


async def compose_pod(world: World) -> Snapshot:
    fields: dict[str, Any] = {"Kind": "connect-proxy", "Address": "10.1.0.5", "Port": 20000}
    fields["Proxy"] = {"DestinationServiceName": "web", "LocalServicePort": 8080}
    meta = {"k8s-namespace": "shop", "k8s-ports": "admin=9990"}
    proxy = await world.register("n1", "10.0.0.1", Service="web-proxy", Meta=meta, **fields)
    return await world.compose(proxy, PodServices(ScopedID("web-proxy", ""), proxy))


async def test_policies_hold_for_plain_callers_at_ports_of_no_service() -> None:
    world = World()
    await world.write(**policy("all", MutualTLS={"Mode": "permissive"}))
    await world.write(**policy("admin", "allow", rule({"source.principal": "*"}), Ports=["admin"]))
    await world.write(**policy("debug", "deny", rule({"destination.port": "6060", "source.ip": "10.0.0.0/8"})))
    plain = {chain.port: chain.proxy for chain in listener(await compose_pod(world), "public").chains if not chain.tls}
    assert {port for port, proxy in plain.items() if isinstance(proxy, TcpProxy) and proxy.clusters} == {0, 6060, 8080}
    assert 9990 in plain
    debug = plain[6060]
    assert isinstance(debug, TcpProxy) and debug.authorization is not None and debug.authorization.port == 6060


async def test_a_default_of_deny_holds_for_plain_callers() -> None:
    world = World()
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    await world.write(**policy("all", MutualTLS={"Mode": "permissive"}, DefaultAction="deny"))
    snapshot = await compose_pod(world)
    plain = {chain.port: chain.proxy for chain in listener(snapshot, "public").chains if not chain.tls}
    assert plain[0] == TcpProxy(()) and isinstance(plain[8080], HttpProxy)
    authorization = table(snapshot, plain[8080].routes).authorization
    assert authorization is not None and authorization.plain and not authorization.default_allow


async def test_a_policy_that_allows_or_denies_changes_no_listener_for_http() -> None:
    world = World()
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    proxy = await world.sidecar("web")
    before = await world.compose(proxy)
    await world.write(**policy("p", "deny", rule({"request.method": "PUT"})))
    after = await world.compose(proxy)
    assert after.listeners == before.listeners and after.routes != before.routes


async def test_rules_about_requests_at_a_tcp_port_are_a_problem() -> None:
    world = World()
    await world.write(**policy("p", "allow", rule({"request.method": "GET"})))
    (problem,) = (await world.compose(await world.sidecar("web"))).problems
    assert "port 8080 of web carries TCP" in problem


async def test_an_older_built_in_proxy_gets_no_caller() -> None:
    world = World()
    world.reads_http, proxy = False, await world.sidecar("web")
    await world.write(**policy("p", "audit", rule()))
    assert not needs_namespace_checks(await world.compose(proxy))
    await world.write(**policy("p", "allow", rule({"source.namespace": "shop"})))
    assert needs_namespace_checks(snapshot := await world.compose(proxy))
    assert not needs_namespace_checks(deny_all_callers(snapshot))


async def test_a_terminating_gateway_enforces_the_policies_of_its_services() -> None:
    world = World()
    await world.register("n1", "10.0.0.2", Service="db", Port=5432)
    await world.write(Kind="terminating-gateway", Name="exit", Services=[{"Name": "db"}])
    await world.write(**policy("p", "allow", Ports=["5432"], Selector={"Services": ["db"]}))
    gateway = await world.register("n2", "10.0.0.3", Service="exit", Kind="terminating-gateway", Port=8443)
    ((chain,),) = (item.chains for item in (await world.compose(gateway)).listeners)
    assert isinstance(chain.proxy, TcpProxy) and chain.proxy.authorization is not None
    assert ([item.name for item in chain.proxy.authorization.policies], chain.proxy.authorization.port) == (
        ["default/p"],
        5432,
    )

    await world.write(**policy("p", "allow", rule(), Ports=["sql"], Selector={"Services": ["db"]}))
    snapshot = await world.compose(gateway)
    proxy = snapshot.listeners[0].chains[0].proxy
    assert isinstance(proxy, TcpProxy) and proxy.authorization is not None
    assert [item.rules for item in proxy.authorization.policies] == [()] and "by number" in snapshot.problems[0]


async def test_a_gateway_closes_a_udp_port_that_a_policy_restricts() -> None:
    world = World()
    await world.write(Kind="api-gateway", Name="edge", Listeners=[{"Name": "dns", "Port": 53, "Protocol": "udp"}])
    await world.write(
        Kind="tcp-route",
        Name="dns",
        Protocol="udp",
        Parents=[{"Name": "edge"}],
        Services=[{"Name": "dns", "Outside": True}],
    )
    await world.bind()
    gateway = await world.register("n1", "10.0.0.3", Service="edge", Kind="api-gateway", Port=8443)
    await world.write(**policy("p", "deny", rule({"destination.port": "80"}), Selector={"Gateways": ["edge"]}))
    assert (await world.compose(gateway)).udp_listeners
    await world.write(**policy("p", "deny", rule({"source.ip": "10.0.0.1"}), Selector={"Gateways": ["edge"]}))
    snapshot = await world.compose(gateway)
    assert not snapshot.udp_listeners and "UDP port 53 is closed" in snapshot.problems[0]


@pytest.mark.parametrize("meta", [{}, {"lictor_unprivileged_code": "true"}])
async def test_marked_code_keeps_a_proxy_out_of_shared_envoys_and_stays_out_of_gateways(meta: dict[str, str]) -> None:
    world = World()
    await world.write(
        **policy("p", EnvoyExtensions=[LUA], Meta=meta, Selector={"Services": ["web"], "Gateways": ["edge"]})
    )
    sidecar = await world.compose(await world.sidecar("web"))
    gateway = await world.compose(await world.register("n1", "10.0.0.3", Service="edge", Kind="api-gateway", Port=8443))
    assert sidecar.extensions and sidecar.has_unprivileged_code == bool(meta)
    assert bool(gateway.extensions) != bool(meta) and not gateway.has_unprivileged_code


async def test_a_transparent_proxy_answers_403_for_a_service_that_policies_deny_it() -> None:
    world = World()
    await world.write(Kind="service-defaults", Name="web", Protocol="http")
    await world.write(**policy("p", "allow", MutualTLS={"Mode": "permissive"}, Selector={"Services": ["web"]}))
    await world.register("n1", "10.0.0.2", Service="web", Port=8080)
    fields: dict[str, Any] = {
        "TaggedAddresses": {"virtual": {"Address": "10.96.0.7"}},
        "Proxy": {"DestinationServiceName": "web"},
    }
    await world.register("n1", "10.0.0.2", Service="web-proxy", Kind="connect-proxy", Port=20000, **fields)
    snapshot = await world.compose(await world.sidecar("cart", Mode="transparent"))
    (chain,) = (item for item in listener(snapshot, "outbound").chains if "10.96.0.7" in item.addresses)
    assert isinstance(chain.proxy, HttpProxy) and not any(item.service == "web" for item in snapshot.clusters)
    response = table(snapshot, chain.proxy.routes).hosts[0].routes[0].direct_response
    assert response is not None and response.status == 403
