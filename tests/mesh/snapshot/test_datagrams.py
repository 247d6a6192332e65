"""Sidecar snapshots for services that speak UDP; `tests/system/mesh/live/test_udp.py` sends datagrams."""

import pytest

from mesh.snapshot.parts import Snapshot, TcpProxy, UdpTunnel
from tests.mesh.snapshot.world import World, listener

UPSTREAM = {"DestinationName": "dns", "LocalBindPort": 53}


@pytest.fixture
async def world() -> World:
    made = World()
    await made.write(Kind="service-defaults", Name="dns", Protocol="udp")
    return made


def tunnels(snapshot: Snapshot) -> list[UdpTunnel]:
    return [chain.proxy for chain in listener(snapshot, "public").chains if isinstance(chain.proxy, UdpTunnel)]


async def test_the_builtin_proxy_keeps_tcp_and_reports_udp_as_unsupported(world: World) -> None:
    world.reads_http = False
    for sidecar in (await world.sidecar("dns"), await world.sidecar("shop", Upstreams=[UPSTREAM])):
        snapshot = await world.compose(sidecar)
        assert all(isinstance(chain.proxy, TcpProxy) for item in snapshot.listeners for chain in item.chains)
        assert not snapshot.udp_listeners
        assert [problem.partition("dns ")[2] for problem in snapshot.problems] == [
            "gets no datagrams: only Envoy carries them"
        ]


async def test_unix_sockets_take_no_datagrams(world: World) -> None:
    upstream = {"DestinationName": "dns", "LocalBindSocketPath": "/run/dns.sock"}
    caller = await world.compose(await world.sidecar("shop", Upstreams=[upstream]))
    assert not caller.udp_listeners and "local_bind_port" in caller.problems[0]
    called = await world.compose(await world.sidecar("dns", LocalServiceSocketPath="/run/dns.sock", LocalServicePort=0))
    assert not tunnels(called) and "Unix socket" in called.problems[0]


@pytest.mark.parametrize(("check", "is_failing"), [("alive", True), ("_service_maintenance:dns", False)])
async def test_only_a_failure_of_this_instance_ends_its_tunnels(check: str, is_failing: bool, world: World) -> None:
    sidecar = await world.sidecar("dns", "10.0.0.9", DestinationServiceID="dns")
    await world.register("other", "10.0.0.2", "critical", Service="dns", Port=53)
    assert [tunnel.is_failing for tunnel in tunnels(await world.compose(sidecar))] == [False]
    critical = {"CheckID": check, "Name": check, "Status": "critical", "ServiceID": "dns"}
    await world.server.call_wire(
        "Catalog.Register", {"Datacenter": "dc1", "Node": "node-dns", "Address": "10.0.0.9", "Check": critical}
    )
    assert [tunnel.is_failing for tunnel in tunnels(await world.compose(sidecar))] == [is_failing]


async def test_extensions_that_guard_connections_guard_tunnels(world: World) -> None:
    pytest.importorskip("envoy.config", reason="needs the extra `envoy`")
    from mesh.envoy.resource import LISTENER
    from mesh.envoy.translate import translate_snapshot

    config = {"GrpcService": {"Target": {"URI": "127.0.0.1:9191"}}}
    extension = {"Name": "builtin/ext-authz", "Required": True, "Arguments": {"Config": config}}
    await world.write(Kind="service-defaults", Name="dns", Protocol="udp", EnvoyExtensions=[extension])
    (public,) = translate_snapshot(await world.compose(await world.sidecar("dns")))[LISTENER].values()
    assert public.encoded.count(b"envoy.filters.network.ext_authz") == 2
    assert b"envoy.filters.http.ext_authz" not in public.encoded
