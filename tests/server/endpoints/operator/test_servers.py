"""How the members of Raft are listed."""

from server.raft.node_config import Server
from tests.server.endpoints.fake import FakeServer


async def test_a_server_that_gossip_does_not_know_has_no_protocol_version() -> None:
    server = FakeServer()
    server.raft.is_leader = False
    await server.raft.add_server(Server("id-2", "127.0.0.2:8300"))
    reply = await server.call("Operator.RaftGetConfiguration", allow_stale=True)
    assert [row.protocol_version for row in reply.servers] == ["3", "unknown"]
