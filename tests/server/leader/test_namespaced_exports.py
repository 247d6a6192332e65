"""Services in namespaces on the stream between two peers."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any

import msgspec
import pytest

from model.commands import CommandType, encode_command
from model.structs.catalog import CheckServiceNode, ConnectProxyConfig, Node, NodeService
from model.structs.catalog_rpc import RegisterRequest
from model.structs.peer_stream import (
    SERVICE,
    SERVICES,
    Content,
    Instances,
    PeerMessage,
    Request,
    Response,
    ServiceNames,
    encode,
)
from model.structs.peering import Peering, PeeringWrite, RemoteInfo, StreamStatus
from rpc.grpc.status import CallError
from server.endpoints.namespaces.obstacles import find_rule_changes
from server.leader import imports, peer_stream
from server.leader.peer_stream import PeerStream
from tests.server.certificate_authority.mesh_server import MeshServer
from tests.server.endpoints.mesh.entries import put, refused
from tests.support.namespaces import create_command, mark_command
from tests.support.waiting import until_async

PEER = Peering(id="1", name="other")
ALL = {"Name": "*", "Namespace": "*", "Consumers": [{"Peer": PEER.name}]}


@pytest.fixture(autouse=True)
def without_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_stream, "DEBOUNCE", 0)


class Call:
    """One end of a call, which passes on what is sent."""

    def __init__(self) -> None:
        self.sent: list[bytes] = []
        self.deliver: Callable[[bytes], None] = lambda message: None

    def send(self, message: bytes) -> None:
        self.sent.append(message)
        self.deliver(message)

    async def drain(self) -> None: ...

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...


class Cluster(MeshServer):
    """A cluster and its end of the call to its peer."""

    def __init__(self) -> None:
        super().__init__()
        self.end = Call()

    async def register(self, name: str, namespace: str, port: int = 80, **fields: Any) -> None:
        service = NodeService(id=name, service=name, port=port, namespace=namespace, **fields)
        request = RegisterRequest(node="n", address="10.0.0.1", service=service)
        await self.raft.propose(encode_command(CommandType.REGISTER, request))

    async def export(self, *services: dict[str, Any]) -> None:
        await put(self, Kind="exported-services", Services=[{**ALL, **service} for service in services])

    def imported(self) -> dict[tuple[str, str], int]:
        """The ports of the peer's services, by namespace and name."""
        rows, _ = self.store.catalog.for_peer(PEER.name).within("*").all_instances()
        return {(row.service.namespace, row.service.service): row.service.port for row in rows}

    @property
    def status(self) -> StreamStatus:
        return self.peer_streams[PEER.id]


async def cluster(*namespaces: str) -> Cluster:
    server = Cluster()
    await server.ca.initialize()
    await server.raft.propose(encode_command(CommandType.PEERING, PeeringWrite(peering=PEER)))
    for name in namespaces:
        await server.raft.propose(create_command(name))
    return server


async def exporter() -> Cluster:
    """A cluster that exports `web` of two namespaces, with the same node and ID."""
    server = await cluster("staging")
    await server.register("web", "", 80)
    await server.register("web", "staging", 81)
    await server.export(ALL)
    return server


@contextlib.asynccontextmanager
async def connected(*clusters: Cluster, peering: Peering = PEER) -> AsyncIterator[list[PeerStream]]:
    """Run the streams of two clusters with each other, or that of one with a peer that the test plays."""
    streams = [PeerStream(server, peering, server.end) for server in clusters]  # type: ignore[arg-type]
    if len(clusters) == 2:
        clusters[0].end.deliver, clusters[1].end.deliver = streams[1].receive, streams[0].receive
    tasks = [asyncio.ensure_future(stream.run()) for stream in streams]
    try:
        yield streams
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def test_equal_names_stay_apart_and_end_with_their_namespace() -> None:
    east, west = await exporter(), await cluster("unrelated")
    async with connected(east, west):
        await until_async(lambda: west.imported() == {("", "web"): 80, ("staging", "web"): 81})
        assert west.status.imported_services == ["default/staging/web", "web"]
        rows = (await west.call("Internal.ImportedServices")).services
        assert [(row.namespace, row.service) for row in rows] == [("", "web"), ("staging", "web")]
        await east.export({"Name": "web", "Namespace": "staging"})
        await until_async(lambda: west.imported() == {("staging", "web"): 81})
        await east.raft.propose(mark_command("staging"))
        await until_async(lambda: not west.imported() and not west.store.catalog.for_peer(PEER.name).nodes)
        assert not (await east.call("Internal.ExportedServices")).services


async def test_a_name_with_slashes_is_not_taken_for_a_namespace() -> None:
    east = await exporter()
    await east.register("default/staging/web", "", 82)
    expected = {("", "web"): 80, ("", "default/staging/web"): 82}
    for west, more in ((await cluster(), {}), (await cluster("a"), {("staging", "web"): 81})):
        async with connected(east, west):
            await until_async(lambda west=west, more=more: west.imported() == expected | more)  # type: ignore[misc]


async def test_a_peer_without_namespaces_is_sent_nothing_of_them(caplog: pytest.LogCaptureFixture) -> None:
    east, west = await exporter(), await cluster()
    async with connected(east, west):
        await until_async(lambda: west.imported() == {("", "web"): 80})
        assert (east.status.exported_services, east.status.withheld_services) == (["web"], ["default/staging/web"])
    assert not any(b"staging" in message for message in east.end.sent)
    assert "not exported to a peer that has no namespaces: peer=other count=1" in caplog.text


async def test_a_stream_starts_again_when_namespaces_are_enabled() -> None:
    west = await cluster()
    running = asyncio.ensure_future(PeerStream(west, PEER, west.end).run())  # type: ignore[arg-type]
    await until_async(lambda: west.end.sent)
    await west.raft.propose(create_command("shop"))
    with pytest.raises(CallError, match="namespaces"):
        await asyncio.wait_for(running, 60)


def send(stream: PeerStream, name: str, resource: Instances | ServiceNames) -> None:
    url = SERVICE if isinstance(resource, Instances) else SERVICES
    content = Content(type_url=url, value=encode(resource))
    stream.receive(
        encode(PeerMessage(response=Response(nonce=name, resource=content, resource_id=name, resource_url=url)))
    )


def instances(namespace: str, port: int) -> Instances:
    service = NodeService(id="web", service="web", port=port, namespace=namespace)
    return Instances([CheckServiceNode(node=Node(node="n", address="10.0.0.1"), service=service)])


ENTERPRISE = msgspec.structs.replace(PEER, remote=RemoteInfo(partition="finance"))


@pytest.mark.parametrize("namespaces", [(), ("shop",)])
async def test_namespaces_of_consul_enterprise_are_imported_or_refused(namespaces: tuple[str, ...]) -> None:
    west = await cluster(*namespaces)
    async with connected(west, peering=ENTERPRISE) as (stream,):
        send(stream, "list", ServiceNames(["finance/default/web", "finance/staging/web", "web"]))
        send(stream, "finance/staging/web", instances("staging", 81))
        send(stream, "web", instances("staging", 82))
        send(stream, "finance/default/web", instances("default", 80))
        await until_async(lambda: ("", "web") in west.imported())
    assert west.imported() == {("", "web"): 80, **({("staging", "web"): 81} if namespaces else {})}
    assert west.status.refused_services == (None if namespaces else ["finance/staging/web"])
    assert any(b"belongs to another service" in message for message in west.end.sent)


async def test_a_peer_cannot_fill_the_memory_with_namespaces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(imports, "MAX_NAMESPACES", 1)
    west = await cluster("shop")
    async with connected(west, peering=ENTERPRISE) as (stream,):
        send(stream, "list", ServiceNames(["p/a/web", "p/b/web"]))
        for namespace, port in (("a", 1), ("b", 2), ("a", 3)):
            send(stream, f"p/{namespace}/web", instances(namespace, port))
        await until_async(lambda: west.imported() == {("a", "web"): 3})
    assert any(b"more than 1 namespaces" in message for message in west.end.sent)


async def test_a_peer_with_a_partition_is_sent_the_services_of_namespaces() -> None:
    east = await exporter()
    async with connected(east, peering=ENTERPRISE) as (stream,):
        for url in (SERVICES, SERVICE):
            stream.receive(encode(PeerMessage(request=Request(resource_url=url))))
        enterprise_meta = b"\x82\x01\x09\x0a\x07staging"
        await until_async(
            lambda: any(b"default/staging/web" in item and enterprise_meta in item for item in east.end.sent)
        )


async def test_a_service_in_the_mesh_keeps_its_identity_and_reports_callers_by_namespace() -> None:
    east, west = await exporter(), await cluster("shop")
    await east.register("gw", "", kind="mesh-gateway")
    await east.register(
        "proxy", "staging", kind="connect-proxy", proxy=ConnectProxyConfig(destination_service_name="web")
    )
    sources = [
        {"Name": "cart", "Namespace": "shop", "Peer": PEER.name, "Action": "allow"},
        {"Name": "*", "Namespace": "*", "Peer": PEER.name, "Action": "deny"},
    ]
    await put(east, Kind="service-intentions", Name="web", Namespace="staging", Sources=sources)
    for_peer = west.store.catalog.for_peer
    async with connected(east, west):
        await until_async(lambda: for_peer(PEER.name).within("staging").connect_instances("web")[0])
    (row,), _ = for_peer(PEER.name).within("staging").connect_instances("web")
    meta, domain = row.service.connect.peer_meta, east.ca.trust_domain
    assert meta is not None and meta.has_namespaces and meta.sni == [f"web.staging.default.other.external.{domain}"]
    assert f"spiffe://{domain}/ns/staging/dc/dc1/svc/web" in (meta.spiffe_id or ())
    decisions = {item.source_namespace: (item.allowed, item.denied) for item in meta.namespace_decisions or ()}
    assert decisions == {"*": (None, ["*"]), "shop": (["cart"], ["*"])}
    assert not for_peer(PEER.name).connect_instances("web")[0]


async def test_the_namespace_of_an_export_has_no_effect_until_they_are_enabled() -> None:
    east = await cluster()
    await east.export({"Name": "web", "Namespace": "staging"})
    assert ["staging/web"] in [obstacle.names for obstacle in await find_rule_changes(east)]  # type: ignore[arg-type]
    for namespace in ("", "staging"):
        assert [row.namespace for row in (await east.call("Internal.ExportedServices")).services] == [namespace]
        await east.raft.propose(create_command("staging"))
    assert "Services[0].Name" in await refused(east.export({"Name": "web"}))
    assert "Services[0].Namespace" in await refused(east.export({"Namespace": "Staging"}))
