"""What holders of locks rely on: lock delays, renewals and the end of sessions, also when writes overlap."""

import asyncio
import io
from typing import Any

import pytest

from gossip.attached_members import compose_member
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.go.durations import SECOND
from model.structs.kv import DirEntry
from model.structs.session import Session
from model.structs.txn import TxnKVOp, TxnOp
from server.leader.housekeeping import Housekeeping
from server.leader.reconcile import Reconciler
from server.raft.errors import LeadershipLost, ProposalTimeout
from tests.server.endpoints.fake import FakeServer


@pytest.fixture
async def server() -> FakeServer:
    server = FakeServer()
    await server.call("Catalog.Register", node="n1", address="10.0.0.1")
    return server


async def create(server: FakeServer, **fields: Any) -> str:
    return str(await server.call("Session.Apply", op="create", session=Session(node="n1", **fields)))


async def destroy(server: FakeServer, session: str) -> None:
    await server.call("Session.Apply", op="destroy", session=Session(id=session))


async def lock(server: FakeServer, session: str, op: str = "lock") -> bool:
    return bool(await server.call("KVS.Apply", op=op, dir_ent=DirEntry(key="k", session=session)))


async def lock_in_transaction(server: FakeServer, session: str) -> bool:
    operation = TxnOp(kv=TxnKVOp(verb="lock", dir_ent=DirEntry(key="k", session=session)))
    return not (await server.call("Txn.Apply", ops=[operation])).errors


@pytest.mark.parametrize("behavior", ["release", "delete"])
@pytest.mark.parametrize("acquire", [lock, lock_in_transaction])
async def test_a_lock_delay_blocks_an_acquire_in_flight(server: FakeServer, acquire: Any, behavior: str) -> None:
    holder, other = await create(server, lock_delay=15 * SECOND, behavior=behavior), await create(server)
    assert await lock(server, holder)
    assert await asyncio.gather(destroy(server, holder), acquire(server, other)) == [None, False]
    server.now += 15
    assert await acquire(server, other)


@pytest.mark.parametrize("acquire", [lock, lock_in_transaction])
async def test_a_lock_released_concurrently_is_acquired(server: FakeServer, acquire: Any) -> None:
    holder, other = await create(server, lock_delay=15 * SECOND), await create(server)
    assert await lock(server, holder)
    assert await asyncio.gather(lock(server, holder, "unlock"), acquire(server, other)) == [True, True]


async def test_servers_of_earlier_releases_get_no_condition_that_they_would_ignore(server: FakeServer) -> None:
    session = await create(server)
    assert await lock(server, session) and b"JudgedAt" in server.raft.commands[-1][1]
    server.members.append(server.members[0]._replace(name="old", log_format=LogFormat.RELEASE_0_4))
    assert await lock(server, session) and b"JudgedAt" not in server.raft.commands[-1][1]


async def test_lock_delays_survive_a_snapshot(server: FakeServer) -> None:
    holder, other = await create(server, lock_delay=15 * SECOND), await create(server)
    assert await lock(server, holder)
    await destroy(server, holder)
    server.now += 5
    snapshot, successor = io.BytesIO(), FakeServer()
    server.fsm.snapshot()(snapshot)
    successor.fsm.restore(io.BytesIO(snapshot.getvalue()))
    successor.raft.index = server.raft.index
    successor.now += 9.9
    assert not await lock(successor, other)
    successor.now += 0.2
    assert await lock(successor, other)


async def test_a_session_being_destroyed_is_not_renewed(server: FakeServer) -> None:
    session = await create(server, ttl="10s")
    server.now += 21
    renewal = server.call("Session.Renew", session_id=session)
    _, reply = await asyncio.gather(Housekeeping(server).expire_sessions(), renewal)
    assert not reply.sessions and not server.store.sessions.rows


async def test_sessions_expire_after_a_failed_attempt(server: FakeServer, monkeypatch: pytest.MonkeyPatch) -> None:
    for _ in range(3):
        await create(server, ttl="10s")
    server.now += 21

    async def time_out(command: bytes) -> None:
        raise ProposalTimeout("the commit")

    with monkeypatch.context() as patch, pytest.raises(ProposalTimeout):
        patch.setattr(server.raft, "propose", time_out)
        await Housekeeping(server).expire_sessions()
    await Housekeeping(server).expire_sessions()
    assert not server.store.sessions.rows


async def test_a_session_whose_creation_timed_out_expires(server: FakeServer) -> None:
    known, unknown = await create(server, ttl="10s"), await create(server, ttl="10s")
    server.session_timers.remove(unknown)
    server.now += 15
    server.session_timers.add_missing(server.store.sessions.rows)
    server.now += 6
    assert server.session_timers.find_expired() == [known]
    server.now += 15
    assert server.session_timers.find_expired() == [known, unknown]


async def test_a_deposed_leader_neither_renews_nor_destroys(
    server: FakeServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    session = await create(server, ttl="10s")

    async def find_no_majority(timeout: float) -> int:
        raise LeadershipLost

    monkeypatch.setattr(server.raft, "read_barrier", find_no_majority)
    for call in (server.call("Session.Renew", session_id=session), destroy(server, "created by the next leader")):
        with pytest.raises(RpcError, match="No cluster leader"):
            await call


async def test_only_renewals_through_an_agent_without_gossip_keep_it_alive() -> None:
    server, member = FakeServer(), compose_member("far", "", "10.0.0.1", "dc1", {})
    server.attachments.load(member)
    await Reconciler(server, server.raft).reconcile_member(member)
    session = await server.call("Session.Apply", op="create", session=Session(node="far", node_checks=["serfHealth"]))
    for through, alive in (("far", 1), ("other", 0)):
        for _ in range(20):
            server.now += 1
            assert (await server.call("Session.Renew", session_id=session, attached_node=through)).sessions
            server.attachments.tick(1)
        assert server.attachments.alive == alive
    # The failure is not in the log yet, but nothing can be promised any more.
    assert not (await server.call("Session.Renew", session_id=session, attached_node="far")).sessions
