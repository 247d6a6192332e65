"""What the leader registers for members must not undo what their agents register themselves."""

import contextlib
import dataclasses
import math

import pytest

from gossip.attached_members import compose_member
from gossip.consul import client_tags, server_tags
from gossip.core import Member, Status
from mesh.services.stopped_agents import GRACE_PERIOD, is_stopping, stopping_check
from model.commands import CommandType, encode_command
from model.errors import RpcError
from model.kinds import SERF_HEALTH
from model.membership import SEGMENT_KEY
from model.structs.catalog import NodeService
from model.structs.catalog_rpc import RegisterRequest
from model.structs.namespace import Namespace
from server.fsm import Fsm
from server.leader.reconcile import ABSENCE_TIMEOUT, BATCH_SIZE, Reconciler, missing_registration, serf_check
from server.membership.stored_agents import find_stored_agent
from server.query.context import ServerMember
from tests.server.endpoints.fake import FakeServer

NODE_ID = "a0000000-0000-0000-0000-000000000000"
MEMBER = Member("n1", "10.0.0.1", 8301, client_tags(NODE_ID, "dc1", "1.16.4"), Status.ALIVE)


def test_a_node_that_registers_itself_meanwhile_keeps_its_meta_data() -> None:
    machine = Fsm()
    wanted = missing_registration(machine.store, MEMBER, "dc1")
    assert wanted is not None
    own = RegisterRequest(node="n1", id=NODE_ID, address="10.0.0.1", node_meta={"rack": "7"}, datacenter="dc1")
    machine.apply(5, 1, encode_command(CommandType.REGISTER, own))
    machine.apply(6, 1, encode_command(CommandType.REGISTER, wanted))
    assert machine.store.catalog.node("n1").meta == {"rack": "7"}  # type: ignore[union-attr]
    assert machine.store.catalog.check("n1", SERF_HEALTH) is not None
    assert missing_registration(machine.store, MEMBER, "dc1") is None


def test_a_missing_node_is_created_and_a_moved_one_is_updated() -> None:
    machine = Fsm()
    for index, address in ((5, "10.0.0.1"), (6, "10.0.0.9")):
        member = Member("n1", address, 8301, MEMBER.tags, Status.ALIVE)
        wanted = missing_registration(machine.store, member, "dc1")
        assert wanted is not None
        machine.apply(index, 1, encode_command(CommandType.REGISTER, wanted))
        assert machine.store.catalog.node("n1").address == address  # type: ignore[union-attr]


async def test_a_node_unknown_to_gossip_is_removed_only_after_a_delay() -> None:
    server = FakeServer()
    now = 0.0
    reconciler = Reconciler(server, server.raft, lambda: now)  # type: ignore[arg-type]
    other = Member("n2", "10.0.0.2", 8301, client_tags("b" + NODE_ID[1:], "dc1", "1.16.4"), Status.ALIVE)
    await reconciler.reconcile_all([MEMBER, other])
    await reconciler.reconcile_all([other])  # As after a restart, before all members are known.
    now = ABSENCE_TIMEOUT - 0.1
    await reconciler.reconcile_all([other])
    assert server.store.catalog.node("n1") is not None
    await reconciler.reconcile_all([MEMBER, other])
    now += ABSENCE_TIMEOUT
    await reconciler.reconcile_all([other])
    assert server.store.catalog.node("n1") is not None, "its time began anew when it was seen"
    now += ABSENCE_TIMEOUT
    await reconciler.reconcile_all([other])
    assert server.store.catalog.node("n1") is None and server.store.catalog.node("n2") is not None


async def test_a_node_whose_proxies_keep_running_stays_for_a_while() -> None:
    server = FakeServer()
    now = 0.0
    reconciler = Reconciler(server, server.raft, lambda: now)  # type: ignore[arg-type]
    catalog, left = server.store.catalog, Member("n1", "10.0.0.1", 8301, MEMBER.tags, Status.LEFT)

    async def stop() -> None:
        await reconciler.reconcile_member(MEMBER)
        await server.call("Catalog.Register", node="n1", id=NODE_ID, address="10.0.0.1", check=stopping_check("n1"))
        await reconciler.remove_member(left)
        check = catalog.check("n1", SERF_HEALTH)
        assert check is not None and check.status == "critical" and is_stopping(check)
        assert reconciler.seconds_until_removal == GRACE_PERIOD

    await stop()
    now += GRACE_PERIOD - 1
    await reconciler.reconcile_all([left])
    assert catalog.node("n1") is not None
    await stop()  # It came back meanwhile, so its timer restarts.
    now += GRACE_PERIOD
    await reconciler.reconcile_all([left])
    assert catalog.node("n1") is None and reconciler.seconds_until_removal == math.inf
    await stop()
    await reconciler.remove_member(left, is_reaped=True)
    assert catalog.node("n1") is None


@pytest.mark.parametrize("last_status", [Status.FAILED, Status.LEFT])
async def test_an_agent_that_stops_without_leaving_gets_one_grace_period(last_status: Status) -> None:
    server, now = FakeServer(), 0.0
    reconciler = Reconciler(server, server.raft, lambda: now)  # type: ignore[arg-type]
    catalog, failed = server.store.catalog, dataclasses.replace(MEMBER, status=Status.FAILED)
    announcement = stopping_check("n1", is_leaving=False)
    assert announcement.status == "passing"
    for _ in range(2):
        await reconciler.reconcile_member(MEMBER)
        await server.call("Catalog.Register", node="n1", id=NODE_ID, address="10.0.0.1", check=announcement)
        await reconciler.reconcile_member(failed)
        now += GRACE_PERIOD - 1
        await reconciler.reconcile_member(dataclasses.replace(MEMBER, status=last_status))
        assert is_stopping(check := catalog.check("n1", SERF_HEALTH)) and check.status == "critical"
        now += 1
        await reconciler.reconcile(reconciler.pop_removals())
        await Reconciler(server, server.raft).reconcile_member(failed)  # The next leader.
        check = catalog.check("n1", SERF_HEALTH)
        assert check is None if last_status is Status.LEFT else not is_stopping(check)
        assert reconciler.seconds_until_removal == math.inf


async def test_an_agent_that_lost_its_data_replaces_its_old_node() -> None:
    server = FakeServer()
    reconciler = Reconciler(server, server.raft)  # type: ignore[arg-type]
    await reconciler.reconcile_member(MEMBER)
    own = {"node": "n1", "id": NODE_ID, "address": "10.0.0.1"}
    await server.call("Catalog.Register", **own, service=NodeService(service="web", port=80))
    await reconciler.reconcile_member(MEMBER)
    assert len(server.store.catalog.instances) == 1
    new_id = "c" + NODE_ID[1:]
    await reconciler.reconcile_member(
        Member("n1", "10.0.0.1", 8301, client_tags(new_id, "dc1", "1.16.4"), Status.ALIVE)
    )
    node = server.store.catalog.node("n1")
    assert node is not None and node.id == new_id and not len(server.store.catalog.instances)


async def test_a_restored_node_keeps_its_dependent_rows() -> None:
    server = FakeServer()
    own = {"node": "n1", "id": "c" + NODE_ID[1:], "address": "10.0.0.1"}
    await server.call("Catalog.Register", **own, service=NodeService(service="web", port=80))
    reconciler = Reconciler(server, server.raft)  # type: ignore[arg-type]
    for _ in range(2):
        with contextlib.suppress(RpcError):  # Its name is taken by the node of the old state.
            await reconciler.reconcile_member(MEMBER)
    assert len(server.store.catalog.instances) == 1


async def test_an_invited_host_takes_over_the_restored_node_of_another_agent_with_its_name() -> None:
    server = FakeServer()
    server.join_offer = object()
    own = {"node": "n1", "id": "c" + NODE_ID[1:], "address": "10.0.0.9", "check": serf_check("n1", alive=True)}
    await server.call("Catalog.Register", **own, service=NodeService(service="web", port=80))
    await Reconciler(server, server.raft).reconcile_member(MEMBER)  # type: ignore[arg-type]
    node = server.store.catalog.node("n1")
    assert (node.id, node.address, len(server.store.catalog.instances)) == (NODE_ID, MEMBER.address, 1)


async def test_a_member_of_raft_takes_over_the_restored_node_with_its_name() -> None:
    server = FakeServer()
    node_id = server.raft.servers[0].id
    own = {"node": "n1", "id": "c" + NODE_ID[1:], "address": "10.0.0.9", "check": serf_check("n1", alive=True)}
    await server.call("Catalog.Register", **own)
    member = dataclasses.replace(MEMBER, tags=client_tags(node_id, "dc1", "1.16.4"))
    await Reconciler(server, server.raft).reconcile_member(member)
    node = server.store.catalog.node("n1")
    assert (node.id, node.address) == (node_id, MEMBER.address)


@pytest.mark.parametrize("has_moved", [False, True])
async def test_a_restored_node_keeps_its_metadata_and_the_addresses_that_still_hold(has_moved: bool) -> None:
    server, tagged = FakeServer(), {"wan": "192.0.2.1"}
    address, check = "10.0.0.9" if has_moved else MEMBER.address, serf_check("n1", alive=True)
    own = {"node": "n1", "id": "c" + NODE_ID[1:], "address": address, "check": check}
    await server.call("Catalog.Register", **own, tagged_addresses=tagged, node_meta={"rack": "a"})
    member = dataclasses.replace(MEMBER, tags=client_tags(server.raft.servers[0].id, "dc1", "1.16.4"))
    await Reconciler(server, server.raft).reconcile_member(member)
    node = server.store.catalog.node("n1")
    assert (node.meta["rack"], node.tagged_addresses) == ("a", None if has_moved else tagged)


async def test_many_members_are_registered_together_and_each_name_in_order() -> None:
    server = FakeServer()
    members = [
        Member(f"n{number}", "10.0.0.1", 8301, client_tags(f"{number:08}{NODE_ID[8:]}", "dc1", "1.16.4"), Status.ALIVE)
        for number in range(100)
    ]
    waiting, most, propose = 0, 0, server.raft.propose

    async def count_proposals(command: bytes) -> object:
        nonlocal waiting, most
        waiting, most = waiting + 1, max(most, waiting + 1)
        try:
            return await propose(command)
        finally:
            waiting -= 1

    server.raft.propose = count_proposals  # type: ignore[method-assign, assignment]
    gone = dataclasses.replace(members[-1], status=Status.LEFT)
    assert await Reconciler(server, server.raft).reconcile([*members, gone])  # type: ignore[arg-type]
    assert (len(server.store.catalog.nodes), most) == (99, BATCH_SIZE)


@pytest.mark.parametrize("has_namespaces", [False, True])
async def test_an_older_server_is_added_only_without_namespaces(has_namespaces: bool) -> None:
    server = FakeServer()
    server.raft.id = "id-1"  # type: ignore[attr-defined]
    if has_namespaces:
        await server.call("Namespace.Write", row=Namespace(name="shop"))
    tags = server_tags(NODE_ID, "dc1", "1.16.4:lictor-0.6.0", 8300, 0, False, 0) | {"ft_log": "5"}
    older = Member("old", "10.0.0.2", 8301, tags, Status.ALIVE)
    await Reconciler(server, server.raft).reconcile_member(older)  # type: ignore[arg-type]
    assert len(server.raft.servers) == (1 if has_namespaces else 2)


async def test_a_leader_keeps_the_nodes_of_a_segment_that_only_another_server_has() -> None:
    server, now = FakeServer(), 0.0
    server.members.append(ServerMember("id-2", "node2", "127.0.0.2:8300", "failed", segments="1234"))
    check, meta = serf_check("n1", True), {SEGMENT_KEY: "alpha"}
    await server.call("Catalog.Register", node="n1", address="10.0.0.1", node_meta=meta, check=check)
    reconciler = Reconciler(server, server.raft, lambda: now)
    for is_kept in (True, False):
        await reconciler.reconcile_all([])
        now += ABSENCE_TIMEOUT
        await reconciler.reconcile_all([])
        assert server.store.catalog.has_node("n1") == is_kept
        del server.members[1:]


async def test_the_catalog_shows_an_agent_without_gossip_until_it_has_gossip() -> None:
    server, member = FakeServer(), compose_member("n1", NODE_ID, "10.0.0.1", "dc1", {"build": "1.16.4:", "rc_tm": "1h"})
    for current in (member, dataclasses.replace(member, status=Status.FAILED), member, MEMBER):
        await Reconciler(server, server.raft).reconcile_member(current)
        await server.call("Catalog.Register", node="n1", id=NODE_ID, address="10.0.0.1")
        assert find_stored_agent(server.store, "n1", "dc1") == (None if current is MEMBER else current)


@pytest.mark.parametrize("status", [Status.FAILED, Status.LEFT, Status.NONE])
async def test_a_former_spelling_does_not_affect_the_node_of_a_live_member(status: Status) -> None:
    server, former = FakeServer(), dataclasses.replace(MEMBER, name="N1", status=status)
    await Reconciler(server, server.raft).reconcile_member(MEMBER)  # type: ignore[arg-type]
    await server.call("Catalog.Register", node="n1", id=NODE_ID, address="10.0.0.1", service=NodeService(service="web"))
    reconciler = Reconciler(server, server.raft)  # type: ignore[arg-type]
    await reconciler.reconcile_all([former, MEMBER])
    await reconciler.reconcile_member(former)
    check = server.store.catalog.check("n1", SERF_HEALTH)
    assert check is not None and check.status == "passing" and len(server.store.catalog.instances) == 1
    await reconciler.reconcile_member(dataclasses.replace(MEMBER, status=Status.LEFT))
    assert not server.store.catalog.has_node("n1")


async def test_a_renamed_agent_gets_its_node_back_when_its_former_name_fails() -> None:
    server, renamed = FakeServer(), dataclasses.replace(MEMBER, name="better")
    reconciler = Reconciler(server, server.raft)  # type: ignore[arg-type]
    await reconciler.reconcile_member(renamed)
    await reconciler.reconcile_member(MEMBER)  # Gossip still takes the former name for alive.
    await reconciler.reconcile_member(dataclasses.replace(MEMBER, status=Status.FAILED))
    check = server.store.catalog.check("better", SERF_HEALTH)
    assert check is not None and check.status == "passing"
    assert not server.store.catalog.has_node("n1")
