"""A service's neighbours, as the UI shows them."""

from typing import Any

import pytest

from tests.server.endpoints.acl_server import ROOT, acl_server
from tests.server.endpoints.fake import FakeServer
from tests.server.endpoints.mesh.entries import put


async def proxy(server: FakeServer, name: str, *upstreams: str) -> None:
    called = [{"DestinationName": one, "LocalBindPort": 9000 + at} for at, one in enumerate(upstreams)]
    service: dict[str, Any] = {"Service": name, "Port": 80}
    sidecar = {
        "Kind": "connect-proxy",
        "Service": f"{name}-proxy",
        "Port": 90,
        "Proxy": {"DestinationServiceName": name, "Upstreams": called},
    }
    for one in (service, sidecar):
        body = {"Datacenter": "dc1", "Node": f"node-{name}", "Address": "10.0.0.1", "Service": one}
        await server.call_wire("Catalog.Register", body)


@pytest.mark.parametrize("routed", [False, True])
async def test_callers_of_a_service_that_routes_here_are_shown(routed: bool) -> None:
    server = FakeServer()
    for name, upstreams in (("web", ("shop",)), ("shop", ()), ("cart", ())):
        await proxy(server, name, *upstreams)
    for name in ("shop", "cart"):
        await put(server, Kind="service-defaults", Name=name, Protocol="http")
    if routed:
        match = {"HTTP": {"PathPrefix": "/cart"}}
        await put(
            server, Kind="service-router", Name="shop", Routes=[{"Match": match, "Destination": {"Service": "cart"}}]
        )
    reply = await server.call("Internal.ServiceTopology", service_name="cart")
    assert set(reply.service_topology.downstream_sources) == ({"web"} if routed else set())


async def test_every_call_shows_the_intention_decision() -> None:
    server = FakeServer()
    for name, upstreams in (("web", ("shop", "cart", "db", "web")), ("shop", ("db",)), ("cart", ()), ("db", ())):
        await proxy(server, name, *upstreams)
    await put(server, Kind="service-defaults", Name="cart", Protocol="http")
    by_path = {"Name": "web", "Permissions": [{"Action": "allow", "HTTP": {"PathPrefix": "/"}}]}
    await put(server, Kind="service-intentions", Name="cart", Sources=[by_path])
    denied = [{"Name": "*", "Action": "deny"}, {"Name": "shop", "Action": "allow"}]
    await put(server, Kind="service-intentions", Name="db", Sources=denied)
    reply = await server.call("Internal.MeshCalls")
    assert [(one.source, one.destination, one.allowed, one.has_permissions) for one in reply.calls] == [
        ("shop", "db", True, False),
        ("web", "cart", False, True),
        ("web", "db", False, False),
        ("web", "shop", True, False),
    ]


async def test_a_token_sees_only_the_peer_services_that_it_may_read() -> None:
    server = await acl_server()
    for name in ("web", "secret"):
        server.store.virtual_ips.assign(1, name, "east")
    await server.policy("some", 'service "web" { policy = "write" }')
    for token, seen in ((ROOT, ["secret", "web"]), ((await server.token("some")).secret_id, ["web"]), ("", [])):
        reply = await server.call("Internal.PeeredUpstreams", token=token)
        assert [one.service_name.name for one in reply.services or ()] == seen
        assert reply.results_filtered_by_acls == (seen == ["web"])  # Not disclosed to anonymous callers.
