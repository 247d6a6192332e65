"""Reads that a follower answers for the leader, through the handlers and through the cache of responses."""

import asyncio
from collections.abc import AsyncIterator
from typing import NamedTuple

import pytest

from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.structs.catalog import NodeService
from model.structs.kv import DirEntry
from model.structs.operator import AppliedIndex
from server.query import follower_reads, routing
from server.query.registry import LOCAL
from server.raft.errors import ProposalTimeout
from tests.agent.http.transport.world import World
from tests.server.endpoints.fake import FakeServer
from tests.support.waiting import until_async


class Waits(NamedTuple):
    """The reads that wait for a change at each server, and the follower's waits for entries of the leader."""

    at_follower: int = 0
    at_leader: int = 0
    for_entries: int = 0


class Pair:
    """A leader, and a follower with HTTP that applies the leader's commands on demand."""

    def __init__(self, is_cached: bool) -> None:
        self.world, self.leader, self._is_cached = World(), FakeServer(), is_cached
        self.follower = self.world.server
        self.follower.raft.is_leader, self.follower.raft.last_contact = False, 0.02
        self.follower.forward_to = self.leader
        self.world.agent.explain_unavailability = lambda may_name: "there is no leader"

    async def write(self, value: bytes) -> int:
        await self.leader.call("KVS.Apply", op="set", dir_ent=DirEntry(key="a", value=value))
        return self.leader.raft.index

    def replicate(self) -> None:
        for index, command in self.leader.raft.commands:
            if index > self.follower.raft.index:
                self.follower.raft.index = index
                self.follower.fsm.apply(index, 1, command)

    async def watch(self, index: int, wait: str = "1m") -> "asyncio.Task[bytes]":
        """Start a blocking read, and return once it has ended or waits for something that only the test can do."""

        async def read() -> bytes:
            target = f"/v1/kv/a?raw&index={index}&wait={wait}"
            line = self.world.ask(target) if self._is_cached else None
            if line is None:
                return await self.world.fresh(target)
            while not line.answers:
                await line.delivered.wait()
            return line.answers[0]

        task, before = asyncio.create_task(read()), self.waits
        await until_async(lambda: task.done() or self.waits != before)
        return task

    @property
    def waits(self) -> Waits:
        follower, leader = self.follower, self.leader
        return Waits(follower.store.watches.waiting_reads, leader.store.watches.waiting_reads, follower.raft.waiters)

    @property
    def forwarded(self) -> list[str]:
        return [method for method, _, _ in self.follower.forwarded]


@pytest.fixture(params=["handler", "cached"])
async def pair(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Pair]:
    for timeout in ("RECHECK", "MAX_LAG"):
        monkeypatch.setattr(follower_reads, timeout, 3600.0)
    pair = Pair(request.param == "cached")
    await pair.write(b"first")
    pair.replicate()
    yield pair
    assert not pair.follower.store.watches.waiting_reads


async def test_watchers_share_one_query_to_the_leader_and_get_its_response(pair: Pair) -> None:
    index = pair.leader.raft.index
    watchers = [await pair.watch(index) for _ in range(5)]
    assert pair.forwarded == [] and pair.waits == Waits(at_follower=5)
    await pair.write(b"second")
    pair.replicate()
    responses = set(await asyncio.gather(*watchers))
    assert set(pair.forwarded) == {"Status.AppliedIndex"} and len(pair.forwarded) < 5
    assert responses == {await pair.world.fresh("/v1/kv/a?raw")}
    assert b"X-Consul-Lastcontact: 0\r\n" in responses.pop().title()


async def test_a_response_has_every_write_that_was_acknowledged_before_the_request(pair: Pair) -> None:
    await pair.write(b"second")
    watcher = await pair.watch(1)
    assert pair.waits == Waits(for_entries=1) and not watcher.done()
    pair.replicate()
    assert (await watcher).endswith(b"second")


async def test_a_client_that_has_read_from_the_leader_keeps_waiting(pair: Pair) -> None:
    watcher = await pair.watch(await pair.write(b"second"))
    pair.replicate()
    await until_async(lambda: watcher.done() or pair.waits == Waits(at_follower=1))
    assert not watcher.done()
    await pair.write(b"third")
    pair.replicate()
    assert (await watcher).endswith(b"third")


async def test_a_response_has_nothing_that_the_leader_has_not_applied(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = pair.leader.raft.index
    second = await pair.write(b"second")
    watcher, asked, applied = await pair.watch(1), asyncio.Event(), asyncio.Event()
    third = await pair.write(b"third")
    pair.leader.raft.index = second  # Committed, but its own state is behind.

    async def read_barrier(timeout: float) -> int:
        asked.set()
        await applied.wait()
        pair.leader.raft.index = third
        return third

    monkeypatch.setattr(pair.leader.raft, "read_barrier", read_barrier)
    assert pair.follower.raft.index == first
    pair.replicate()
    await until_async(lambda: watcher.done() or asked.is_set())
    assert not watcher.done()
    applied.set()
    assert (await watcher).endswith(b"third")


async def test_a_lagging_follower_hands_its_watchers_to_the_leader(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follower_reads, "RECHECK", 0.01)
    monkeypatch.setattr(follower_reads, "MAX_LAG", 0.05)
    watcher = await pair.watch(pair.leader.raft.index)
    second = await pair.write(b"second")
    pair.follower.raft.last_contact = 2 * routing.MAX_LAG
    assert (await watcher).endswith(b"second")
    watcher = await pair.watch(second)
    assert pair.waits == Waits(at_leader=1)
    await pair.write(b"third")
    assert (await watcher).endswith(b"third")


async def test_a_former_leader_does_not_answer_its_watchers_while_it_catches_up(pair: Pair) -> None:
    first, raft = pair.leader.raft.index, pair.follower.raft
    await pair.write(b"second")
    await pair.write(b"third")
    raft.is_leader, raft.last_contact = True, 0.0
    watcher = await pair.watch(first)
    raft.is_leader = False
    del pair.leader.raft.commands[-1]
    pair.replicate()
    assert (await watcher).endswith(b"third")


async def test_without_a_leader_a_follower_does_not_answer_by_itself(pair: Pair) -> None:
    pair.follower.forward_to = None
    response = await (await pair.watch(pair.leader.raft.index, "20ms"))
    assert response.startswith(b"HTTP/1.1 500") and response.endswith(b"No cluster leader")


async def test_reads_wait_at_the_leader_while_there_are_older_servers(pair: Pair) -> None:
    pair.follower.members = [pair.follower.members[0]._replace(log_format=LogFormat.RELEASE_0_4)]
    watcher = await pair.watch(pair.leader.raft.index)
    await pair.write(b"second")
    assert (await watcher).endswith(b"second") and pair.forwarded == ["KVS.Get"]


async def test_only_the_leader_reports_its_applied_index() -> None:
    server = FakeServer()
    assert (await server.call("Status.AppliedIndex", index=3)).index == server.raft.index
    with pytest.raises(RpcError, match="No cluster leader"):
        await server.call("Status.AppliedIndex", index=2**63)
    server.raft.is_leader = False
    with pytest.raises(RpcError, match="No cluster leader"):
        await server.call("Status.AppliedIndex")


async def register(pair: Pair) -> None:
    await pair.leader.call("Catalog.Register", node="n", address="10.0.0.1", service=NodeService(service="web"))


async def count_instances(pair: Pair) -> int:
    reply = await pair.follower.call("Health.ServiceNodes", service_name="web", require_consistent=True)
    return len(reply.nodes or ())


async def test_consistent_reads_of_proxies_share_one_proof_of_leadership_and_see_every_write(pair: Pair) -> None:
    await register(pair)
    barriers, reads = pair.leader.raft.barriers, asyncio.gather(*(count_instances(pair) for _ in range(5)))
    await until_async(lambda: reads.done() or pair.waits == Waits(for_entries=1))
    pair.replicate()
    assert await reads == [1] * 5
    assert pair.forwarded == ["Status.AppliedIndex"] and pair.leader.raft.barriers == barriers + 1


async def test_a_deposed_leader_confirms_no_consistent_read(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    async def read_barrier(timeout: float) -> int:
        raise ProposalTimeout("leadership to be confirmed")

    monkeypatch.setattr(pair.leader.raft, "read_barrier", read_barrier)
    with pytest.raises(RpcError, match="No cluster leader"):
        await count_instances(pair)


async def test_a_leader_of_0_7_answers_consistent_reads_itself(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    async def applied_index(context, args):
        return AppliedIndex(index=args.index)

    monkeypatch.setitem(LOCAL, "Status.AppliedIndex", applied_index)
    await register(pair)
    assert await count_instances(pair) == 1
    assert pair.forwarded == ["Status.AppliedIndex", "Health.ServiceNodes"]
