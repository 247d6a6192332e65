"""A peering outlasts the root that was in its token, and its deletion reaches a peer that is busy importing."""

import asyncio
from unittest import mock

from eventloop.tasks import Tasks
from model.commands import CommandType
from model.structs.peer_stream import Nothing, Open, PeerMessage, encode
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
from server.leader.peer_stream import PeerStream, change_peering
from server.leader.peers import PeerStreams, trusted_roots
from server.peering_port import STREAM
from server.query.writes import propose
from server.state.store import Store
from tests.server.certificate_authority.mesh_server import MeshServer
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
