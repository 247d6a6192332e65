"""Gossip between servers that know each other by name only, and the gateways that they choose."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from gossip.consul import server_tags
from gossip.core import LOCAL, Settings, Status
from gossip.driver import Gossip
from model.structs.catalog import CheckServiceNode, Node, NodeService
from model.structs.config_rpc import FederationState
from rpc.incoming_connection import GOSSIP_PACKETS, GOSSIP_STREAM
from rpc.security import PACKETS_PROTOCOL, Security
from server.wan_gateways import MeshGatewayTransport, find_gateways, gossip_handlers
from tests.server.endpoints.fake import FakeServer
from tests.support.process import free_ports

FAST = replace(LOCAL, probe_interval=0.05, probe_timeout=0.05, gossip_interval=0.03, push_pull_interval=3600.0)


class Town:
    """Members of different datacenters that share one address; a `Town` is the network between them."""

    def __init__(self) -> None:
        self.members: dict[str, Gossip] = {}
        self.ways: dict[str, MeshGatewayTransport] = {}
        self.ports: dict[str, tuple[str, int]] = {}
        self.packets = 0

    async def member(self, name: str) -> Gossip:
        datacenter = name.partition(".")[2]
        way = self.ways[name] = MeshGatewayTransport(datacenter, "dc1", Security(), FakeServer)  # type: ignore[arg-type]
        way.connect = self.connect  # type: ignore[assignment]
        tags = server_tags(f"id-{name}", datacenter, "1.16.4", 8300, -1, False, 3)
        gossip = self.members[name] = Gossip(
            Settings(name, "192.0.2.1", free_ports(1)[0], tags, FAST), "127.0.0.1", gateway_transport=way
        )
        await gossip.start()

        def serve(kind: int) -> Callable[..., Any]:
            async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError):
                    await gossip_handlers(gossip)[kind](reader, writer)

            return serve

        for protocol, kind in ((PACKETS_PROTOCOL, GOSSIP_PACKETS), ("", GOSSIP_STREAM)):
            server = await asyncio.start_server(serve(kind), "127.0.0.1", 0)
            self.ports[f"{name} {protocol}"] = server.sockets[0].getsockname()
        return gossip

    async def connect(self, node: str, protocol: str, seconds: float) -> Any:
        """Forward a connection as gateways do."""
        self.packets += protocol == PACKETS_PROTOCOL
        return await asyncio.open_connection(*self.ports[f"{node} {protocol if protocol == PACKETS_PROTOCOL else ''}"])

    async def stop(self) -> None:
        for name, gossip in self.members.items():
            await gossip.stop()
            await self.ways[name].close()


async def test_members_with_the_same_address_find_each_other_by_name() -> None:
    town = Town()
    try:
        a, b, c = [await town.member(name) for name in ("a.dc1", "b.dc2", "c.dc3")]
        assert await b.join(["a.dc1/192.0.2.1:8302"]) == 1 and await c.join(["a.dc1/192.0.2.1:8302"]) == 1

        def acquainted() -> bool:
            return all([one.status for one in each.members()] == [Status.ALIVE] * 3 for each in (a, b, c))

        async with asyncio.timeout(60):
            while not acquainted():
                await asyncio.sleep(0.01)
        assert town.packets, "news came by packets"
        for _ in range(20):  # They answer each other's pings, or they would be suspects by now.
            await asyncio.sleep(0.05)
            assert acquainted()
    finally:
        await town.stop()


async def test_a_packet_that_is_too_large_ends_its_connection() -> None:
    town = Town()
    try:
        await town.member("a.dc1")
        reader, writer = await town.connect("a.dc1", PACKETS_PROTOCOL, 5)
        writer.write(b"\x00\x00\x00\x01x" + b"\x7f\xff\xff\xff")
        assert await asyncio.wait_for(reader.read(), 60) == b""
        writer.close()
    finally:
        await town.stop()


async def test_local_gateways_come_first_and_unhealthy_ones_last() -> None:
    server = FakeServer()

    async def register(name: str, number: int, status: str, **meta: str) -> None:
        service = {"ID": name, "Service": name, "Kind": "mesh-gateway", "Port": 443, "Meta": meta}
        check = {"CheckID": name, "Name": name, "Status": status, "ServiceID": name}
        body = {"Node": name, "Address": f"10.0.0.{number}", "Service": service, "Check": check}
        await server.call_wire("Catalog.Register", {"Datacenter": "dc1", **body})

    exposing = {"consul-wan-federation": "1"}
    await register("well", 1, "passing", **exposing)
    await register("ill", 2, "critical", **exposing)
    await register("other", 3, "passing")
    far = NodeService(id="gw", service="gw", kind="mesh-gateway", port=443, address="far.example", meta=exposing)
    rows = [CheckServiceNode(node=Node(node="far", address="10.0.0.1"), service=far)]
    await server.call("FederationState.Apply", state=FederationState(datacenter="dc2", mesh_gateways=rows))
    here, there, introduced, *rest = find_gateways(server.store, "dc2", ["first:443"])
    assert (here, there, introduced) == (["10.0.0.1:443"], ["far.example:443"], ["first:443"])
    assert sorted(place for group in rest for place in group) == ["10.0.0.1:443", "10.0.0.2:443", "far.example:443"]
