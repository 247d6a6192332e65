"""Calls that servers forward to the leader or to other datacenters, and never in a loop."""

from __future__ import annotations

import asyncio

import pytest

from model.errors import NoLeader, NoPathToDatacenter, RpcError
from model.structs.base import Empty
from rpc.messages import ForwardingInfo, ValueReader, encode_request, parse_forwarding
from server.raft.node_config import Server
from tests.server.endpoints.fake import FakeServer


def follower(leader: str = "10.0.0.9:8300") -> FakeServer:
    """A server that believes another one is the leader."""
    server = FakeServer()
    server.raft.is_leader = False
    server.raft.known_leader = Server("other", leader)
    return server


@pytest.mark.parametrize("method", ["Catalog.ListNodes", "KVS.Apply"])
async def test_servers_that_each_think_the_other_leads_do_not_forward_in_a_loop(method: str) -> None:
    one, other = follower(), follower()
    one.forward_to, other.forward_to = other, one
    with pytest.raises(RpcError, match=NoLeader.TEXT):
        await one.call(method)
    assert one.forwarded, "it did ask"
    assert not other.forwarded


async def test_a_read_that_has_blocked_for_long_reaches_the_next_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    server = follower()

    async def lose_the_leader(*_: object) -> None:
        await asyncio.sleep(2 * server.limits.hold_timeout)
        monkeypatch.undo()
        server.forward_to = FakeServer()
        raise ConnectionResetError("EOF")

    monkeypatch.setattr(server, "forward", lose_the_leader)
    assert (await server.call("Session.List", min_query_index=1)).known_leader


async def test_a_datacenter_routed_to_itself_fails_after_two_hops() -> None:
    """Any gossip member can claim that another datacenter's servers have the addresses of ours."""
    one = FakeServer()
    one.elsewhere = {"dc2": ["10.0.0.1:8300"]}
    one.forward_to = one
    with pytest.raises(RpcError, match=NoPathToDatacenter.TEXT):
        await one.call("Catalog.ListNodes", datacenter="dc2")
    assert len(one.forwarded) == 2


async def test_from_another_datacenter_a_call_still_reaches_the_leader() -> None:
    here, there, leader = FakeServer(), follower(), FakeServer()
    for server in (there, leader):
        server.datacenter = "dc2"
    here.elsewhere = {"dc2": ["10.0.0.1:8300"]}
    here.forward_to, there.forward_to = there, leader
    await here.call("Catalog.ListNodes", datacenter="dc2")
    assert len(there.forwarded) == 1


@pytest.mark.parametrize(
    "passed", [ForwardingInfo(), ForwardingInfo(True, 1), ForwardingInfo(False, 2, "10.0.0.1", True)]
)
def test_the_forwarding_state_of_a_call_is_in_its_header(passed: ForwardingInfo) -> None:
    values = ValueReader()
    values.feed(encode_request(1, "Status.Ping", Empty(), passed))
    assert parse_forwarding(values.next_value()) == passed


def test_an_invalid_hop_count_stops_forwarding() -> None:
    for nonsense in (-1, "x", None, 2.5):
        assert parse_forwarding({"Datacenters": nonsense}).datacenters > 2
