"""A server that `cluster remove` has removed stays out of Raft and the catalog; its successor gets in."""

import pytest

from gossip.consul import server_tags
from gossip.core import Member, Status
from model.invitations import agent_accessor, agent_token
from server.endpoints.acl.removals import delete_tombstones
from server.endpoints.acl.tokens import create_token
from server.leader.reconcile import Reconciler
from server.query.context import ServerMember
from tests.server.endpoints.acl_server import ROOT, acl_server

OLD_ID, NEW_ID = (f"{letter}0000000-0000-0000-0000-000000000000" for letter in "ab")


def member(node_id, name="two", status=Status.ALIVE, address="10.0.0.2"):
    return Member(name, address, 8301, server_tags(node_id, "dc1", "1.16.4", 8300, 0, False, 0), status)


async def remove(server, is_in_pool=True):
    server.lan = [member(OLD_ID, status=Status.LEFT)] * is_in_pool
    await create_token(server, agent_token("two", "dc1", ""))
    await server.call("Cluster.RecordRemoval", node="two", token=ROOT)
    await server.call("ACL.TokenDelete", token_id=agent_accessor("two"), token=ROOT)


async def joins(server, node_id, name="two"):
    server.raft.id = node_id  # So that it is not asked whether it is Consul.
    await Reconciler(server, server.raft).reconcile_member(member(node_id, name))
    is_member = any(item.id == node_id for item in server.raft.servers)
    assert is_member == server.store.catalog.has_node(name)
    assert is_member != await server.call("Cluster.IsRemoved", node=name, node_id=node_id)
    return is_member


@pytest.mark.parametrize(
    ("is_in_pool", "node_id", "name"),
    [(True, OLD_ID, "two"), (True, NEW_ID, "two"), (True, OLD_ID, "renamed"), (False, OLD_ID, "two")],
)
async def test_a_removed_server_is_recognized_by_name_or_id(is_in_pool, node_id, name):
    await remove(server := await acl_server(), is_in_pool)
    assert not await joins(server, node_id, name)
    await Reconciler(server, server.raft).reconcile_member(member(node_id, name, Status.FAILED))
    assert server.left == [name]


async def test_a_successor_may_have_the_name():
    await remove(server := await acl_server())
    await create_token(server, agent_token("two", "dc1", ""))
    assert not await joins(server, OLD_ID)
    assert await joins(server, NEW_ID)


async def test_an_invitation_frees_a_configured_id():
    await remove(server := await acl_server())
    await delete_tombstones(server, "two", OLD_ID)
    assert await joins(server, OLD_ID)


async def test_a_tombstone_evicts_no_member():
    server = await acl_server()
    assert await joins(server, OLD_ID)
    await remove(server)
    assert await joins(server, OLD_ID)


@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_renamed_server_outlasts_its_former_name_unless_that_was_removed(is_removed):
    server = await acl_server()
    assert await joins(server, OLD_ID)
    server.members = [ServerMember(OLD_ID, "renamed", "10.0.0.2:8300", "alive")]
    if is_removed:
        await remove(server)
    await Reconciler(server, server.raft).reconcile_member(member(OLD_ID, status=Status.LEFT))
    assert any(item.id == OLD_ID for item in server.raft.servers) != is_removed


async def test_a_server_that_takes_a_name_at_another_address_leaves_no_voter():
    server = await acl_server()
    assert await joins(server, OLD_ID)
    await Reconciler(server, server.raft).reconcile_member(member(OLD_ID, status=Status.FAILED))
    server.raft.id = NEW_ID
    await Reconciler(server, server.raft).reconcile_member(member(NEW_ID, address="10.0.0.3"))
    assert {item.id for item in server.raft.servers} & {OLD_ID, NEW_ID} == {NEW_ID}
