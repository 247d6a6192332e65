"""The roots and addresses of a peer follow its reports, and a deletion reaches a peer that is busy importing."""

import asyncio
import time
from unittest import mock

import pytest

from eventloop.tasks import Tasks
from model.codec.wire import Wire
from model.commands import CommandType
from model.feature_gates import FULL_EXPORTS
from model.structs.catalog import ServiceRef
from model.structs.messages.peering_messages import PEERING
from model.structs.peer_stream import ADDRESSES, BUNDLE, Nothing, Open, PeerMessage, ServerAddresses, encode
from model.structs.peering import (
    ACTIVE,
    DELETING,
    TERMINATED,
    Peering,
    PeeringSecrets,
    PeeringTrustBundle,
    PeeringWrite,
)
from rpc.grpc import client
from rpc.grpc.server import Call
from rpc.grpc.status import CallError, Code
from server.leader import offers, peer_stream
from server.leader.peer_stream import PeerStream, change_peering
from server.leader.peers import PeerStreams, trusted_roots
from server.peering_port import STREAM
from server.query.writes import propose
from server.state.store import Store
from tests.server.certificate_authority.mesh_server import MeshServer
from tests.server.endpoints.mesh.entries import put
from tests.support.waiting import until_async

TERMINATION = encode(PeerMessage(terminated=Nothing()))


async def create_server(row: Peering) -> MeshServer:
    server = MeshServer()
    await server.ca.initialize()
    secrets = PeeringSecrets(peering_id=row.id, active="secret")
    await propose(server, CommandType.PEERING, PeeringWrite(peering=row, secrets=secrets))
    return server


async def test_a_termination_counts_if_the_call_closes_during_an_import(monkeypatch) -> None:
    monkeypatch.setattr(PeerStream, "_import", lambda _: asyncio.Event().wait())
    server = await create_server(Peering(id="1", name="west", state=ACTIVE))
    call = mock.create_autospec(Call, instance=True)
    async with Tasks() as tasks:
        tasks.start(PeerStreams(server).run())
        await until_async(lambda: STREAM in server.peer_port.methods)
        handler = server.peer_port.methods[STREAM](call)
        handler.on_message(encode(PeerMessage(open=Open(peer_id="1", stream_secret="secret"))))
        await until_async(lambda: call.send.called)
        handler.on_message(TERMINATION)
        handler.on_close()
        await until_async(lambda: server.store.peerings.rows.get("1").state == TERMINATED)


async def test_the_dialing_side_closes_only_after_the_peer_has_read_its_termination(monkeypatch) -> None:
    row = Peering(id="1", name="east", state=ACTIVE, peer_id="2", peer_server_addresses=["127.0.0.1:1"])
    server, has_read = await create_server(row), asyncio.Event()
    call = mock.create_autospec(client.ClientCall, instance=True)

    async def receive() -> bytes:
        if call.receive.call_count == 1:
            return encode(PeerMessage(heartbeat=Nothing()))
        await has_read.wait()
        raise CallError(Code.OK, "")

    call.receive.side_effect = receive
    monkeypatch.setattr(client, "start_call", mock.AsyncMock(return_value=call))
    async with Tasks() as tasks:
        tasks.start(PeerStreams(server).run())
        await until_async(lambda: call.receive.call_count == 2)
        await change_peering(server, row, state=DELETING)
        await until_async(lambda: call.receive.call_count == 3 or call.close.called)
        call.send.assert_called_with(TERMINATION)
        assert not call.close.called
        has_read.set()
        await until_async(lambda: call.close.called)


def test_a_peers_new_roots_vouch_for_its_servers() -> None:
    peerings = Store().peerings
    row = Peering(name="east", peer_ca_pems=["first"])
    assert trusted_roots(peerings, row) == ["first"]
    peerings.bundles.put(PeeringTrustBundle(peer_name="east", root_pems=["first", "second"]))
    peerings.bundles.put(PeeringTrustBundle(peer_name="west", root_pems=["third"]))
    assert trusted_roots(peerings, row) == ["first", "second"]


async def test_a_terminated_peering_accepts_no_stream() -> None:
    server = await create_server(Peering(id="1", name="west", state=TERMINATED))
    with pytest.raises(CallError, match="secret"):
        await PeerStreams(server).authenticate(Open(peer_id="1", stream_secret="secret"), mock.Mock())


async def receive_resource(server: MeshServer, row: Peering, url: str, resource: Wire, dialed: str = "") -> Peering:
    """Let a peer send a resource, and return the peering afterwards."""
    stream = PeerStream(server, row, mock.Mock(), dialed)
    assert await stream._import_or_problem(url, "name", encode(resource)) is None
    return server.store.peerings.rows.get(row.id)


@pytest.mark.parametrize(
    ("manual", "dialed", "expected"),
    [
        (None, "a:1", ["a:1", "c:1"]),
        (None, "b:1", ["a:1", "c:1", "b:1"]),
        (["balancer:1"], "balancer:1", ["balancer:1"]),
    ],
)
async def test_reported_addresses_replace_all_but_external_ones(manual, dialed, expected) -> None:
    row = Peering(
        id="1", name="east", peer_id="2", peer_server_addresses=["a:1", "b:1"], manual_server_addresses=manual
    )
    server = await create_server(row)
    row = await receive_resource(server, row, ADDRESSES, ServerAddresses(addresses=["a:1", "c:1"]), dialed)
    assert PEERING.decode(PEERING.encode(row)).addresses_to_dial == expected
    assert (await server.call("Peering.List")).peerings[0].peer_server_addresses == expected


async def create_root() -> str:
    server = MeshServer()
    await server.ca.initialize()
    return server.store.connect_ca.list_roots()[0][0].root_cert


async def test_a_retired_root_of_the_token_is_no_longer_trusted() -> None:
    old, new = await create_root(), await create_root()
    row = Peering(id="1", name="east", peer_id="2", peer_ca_pems=[old])
    server = await create_server(row)
    row = await receive_resource(server, row, BUNDLE, PeeringTrustBundle(trust_domain="east.consul", root_pems=[new]))
    assert trusted_roots(server.store.peerings, row) == [new]


async def test_peers_of_one_trust_domain_get_only_their_common_roots() -> None:
    shared, other = await create_root(), await create_root()
    server = await create_server(Peering(id="0", name="unused"))
    await server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=True)
    own, own_domain = server.store.connect_ca.list_roots()[0][0].root_cert, server.ca.trust_domain
    sent = {
        "east": ("far.consul", [shared]),
        "north": ("far.consul", [other]),
        "sibling": (own_domain, [own]),
        "stranger": (own_domain, [other]),
        "west": ("far.consul", [shared, other]),
    }
    for name, (domain, roots) in sent.items():
        row = Peering(id=name, name=name)
        await change_peering(server, row)
        await receive_resource(server, row, BUNDLE, PeeringTrustBundle(trust_domain=domain, root_pems=roots))
    lines = [{"Name": "web", "Consumers": [{"Peer": name} for name in sent]}]
    await put(server, Kind="exported-services", Name="default", Services=lines)

    async def list_roots(service: str) -> dict[str, list[str]]:
        reply = await server.call("Peering.TrustBundles", name=service)
        return {bundle.peer_name: bundle.root_pems for bundle in reply.bundles}

    assert await list_roots("web") == {"east": [shared], "west": [shared]}
    assert await list_roots("") == {"east": [shared], "west": [shared], "sibling": [own]}

    async def report(name: str, domain: str, roots: list[str]) -> None:
        bundle = PeeringTrustBundle(trust_domain=domain, root_pems=roots)
        await receive_resource(server, Peering(id=name, name=name), BUNDLE, bundle)

    await report("north", "north.consul", [other])
    await report("north", "far.consul", [shared])
    assert "north" not in await list_roots("web"), "a peer gets no other's domain, and its former roots do not stay"
    await report("north", "north.consul", [other])

    with mock.patch("time.time", return_value=time.time() + 10):
        newer = await create_root()
    await report("east", "far.consul", [shared, newer])
    assert await list_roots("web") == {"east": [shared, newer], "north": [other]}, "west blocks no rotation"
    await report("west", "far.consul", [other, newer])
    assert await list_roots("web") == {"east": [newer], "north": [other], "west": [newer]}

    await server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=False)
    assert await list_roots("web") == {"east": [shared, newer], "north": [other]}


async def test_full_exports_trust_a_peer_of_the_own_domain_without_a_new_stream() -> None:
    server = await create_server(row := Peering(id="1", name="sibling"))
    await server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=False)
    roots = [server.store.connect_ca.list_roots()[0][0].root_cert]
    stream = PeerStream(server, row, mock.Mock())
    async with Tasks() as tasks:
        running = tasks.start(stream.run())
        bundle = PeeringTrustBundle(trust_domain=server.ca.trust_domain, root_pems=roots)
        assert await stream._import_or_problem(BUNDLE, "roots", encode(bundle)) is None
        await asyncio.sleep(0.01)
        assert server.store.peerings.bundles.get("sibling") is None
        await server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=True)
        await until_async(lambda: server.store.peerings.bundles.get("sibling"))
        assert not running.done()


@pytest.mark.parametrize("protocol", ["http", "tcp"])
async def test_callers_learn_of_a_first_router_or_a_redirect_only_after_the_gateways(protocol, monkeypatch) -> None:
    async def lead_to(name):
        if protocol == "http":
            await put(
                server, Kind="service-router", Name="web", Routes=[{"Match": {"HTTP": {"PathExact": f"/{name}"}}}]
            )
        else:
            sidecar = {
                "Service": "proxy",
                "Kind": "connect-proxy",
                "Port": 1,
                "Proxy": {"DestinationServiceName": name},
            }
            await server.call_wire("Catalog.Register", {"Node": name, "Address": "10.0.0.1", "Service": sidecar})
            await put(server, Kind="service-resolver", Name="web", Redirect={"Service": name})

    monkeypatch.setattr(offers, "CALLER_DELAY", 3600)
    monkeypatch.setattr(offers, "LAST_CALLER_DELAY", 0)
    server = await create_server(row := Peering(id="1", name="west"))
    await server.call("Operator.FeatureGateSet", name=FULL_EXPORTS, enabled=True)
    await put(server, Kind="service-defaults", Name="web", Protocol=protocol)
    await put(
        server, Kind="exported-services", Name="default", Services=[{"Name": "web", "Consumers": [{"Peer": "west"}]}]
    )
    gateway = {"ID": "edge", "Service": "edge", "Kind": "mesh-gateway", "Port": 8443}
    await server.call_wire("Catalog.Register", {"Node": "n", "Address": "10.0.0.9", "Service": gateway})
    running, new = (PeerStream(server, row, mock.Mock()) for _ in range(2))
    running._send_resource, new._send_resource = mock.AsyncMock(), mock.AsyncMock()
    async with Tasks() as tasks:
        tasks.start(running._export_service("web", ServiceRef("web")))
        await until_async(lambda: running._send_resource.call_count == 2)
        await lead_to("a")
        tasks.start(new._export_service("web", ServiceRef("web")))
        await until_async(lambda: new._send_resource.call_count == 2)
        await asyncio.sleep(4 * peer_stream.DEBOUNCE)
        assert running._send_resource.call_count == 2
        assert running._send_resource.call_args != new._send_resource.call_args

        monkeypatch.setattr(offers, "CALLER_DELAY", 0.01)
        await lead_to("b")
        await until_async(lambda: running._send_resource.call_args == new._send_resource.call_args)
