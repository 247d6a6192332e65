"""A sidecar listens where its default check and its callers connect, in both families of addresses."""

import socket
from typing import Any

import pytest

from agent.config.definitions.services import default_sidecar_checks
from connect_proxy.listeners import _open_socket
from mesh.snapshot.parts import Listener, Telemetry
from model.structs.catalog import ConnectProxyConfig, NodeService
from rpc.addresses import has_ipv6
from tests.mesh.snapshot.world import World, listener


@pytest.mark.parametrize(
    ("address", "proxy", "dialed"),
    [
        ("", {}, "127.0.0.1:21000"),
        ("fd00::1", {"local_service_address": "127.0.0.1"}, "[fd00::1]:21000"),
        ("", {"local_service_address": "::1"}, "[::1]:21000"),
        ("", {"local_service_address": "172.17.0.2"}, "172.17.0.2:21000"),
        ("", {"config": {"BindAddress": "fd00::2"}}, "[fd00::2]:21000"),
        ("", {"config": {"bind_address": "::"}}, "127.0.0.1:21000"),
    ],
)
def test_the_default_check_dials_the_sidecar(address: str, proxy: dict[str, Any], dialed: str) -> None:
    sidecar = NodeService(address=address, port=21000, proxy=ConnectProxyConfig(**proxy))
    assert default_sidecar_checks(sidecar)[0].tcp == dialed


async def test_a_sidecar_of_a_service_on_ipv6_listens_on_both_families() -> None:
    world = World()
    public = listener(await world.compose(await world.sidecar("web", LocalServiceAddress="::1")), "public")
    assert (public.address, public.is_dual_stack) == ("::", True)


async def test_a_gateway_that_binds_each_family_keeps_them_apart() -> None:
    world = World()
    config = {"envoy_gateway_bind_addresses": {"six": {"Address": "::", "Port": 1}}}
    gateway = await world.register("n", "10.0.0.1", Service="gw", Kind="mesh-gateway", Port=1, Proxy={"Config": config})
    listeners = (await world.compose(gateway)).listeners
    assert {(item.address, item.is_dual_stack) for item in listeners} == {("0.0.0.0", False), ("::", False)}


@pytest.mark.skipif(not has_ipv6(), reason="needs IPv6")
@pytest.mark.parametrize("is_dual_stack", [False, True])
def test_both_proxies_accept_ipv4_at_a_dual_stack_listener(is_dual_stack: bool) -> None:
    envoy = pytest.importorskip("mesh.envoy.listeners", reason="needs the extra `envoy`")
    part = Listener("public", "::", 0, "inbound", (), is_dual_stack=is_dual_stack)
    assert envoy.listener_message(part, Telemetry()).address.socket_address.ipv4_compat is is_dual_stack
    with _open_socket(part) as opened:
        assert opened.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY) == (not is_dual_stack)
