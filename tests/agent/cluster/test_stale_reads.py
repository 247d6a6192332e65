"""Stale reads: which servers are tried, for how long, and the fallback when none responds."""

import asyncio
import random
from typing import Any

import pytest

from agent.cluster import stale_reads
from agent.cluster.client import Client, ClientConfig
from agent.cluster.stale_reads import StaleReads
from model.codec.wire import Wire
from model.errors import NoLeader, PermissionDenied, RpcError
from model.go.durations import SECOND
from model.structs.catalog_rpc import DatacentersRequest
from model.structs.kv import DirEntry, IndexedDirEntries, KeyRequest
from rpc.router import Router

KEY = KeyRequest(key="k", allow_stale=True)


class Servers:
    """Servers by address: each returns or raises its value, or hangs if the value is None."""

    def __init__(self, **answers: Any) -> None:
        self.answers = answers
        self.asked: list[str] = []
        self.router = Router(random.Random(1), lambda address: self.router.prefer(address))
        self.router.update(answers)

    async def ask(self, address: str, method: str, args: Wire) -> Any:
        self.asked.append(address)
        answer = self.answers[address]
        if answer is None:
            await asyncio.Event().wait()
        if isinstance(answer, Exception):
            raise answer
        return answer


def holding(value: bytes, index: int = 7) -> IndexedDirEntries:
    return IndexedDirEntries(entries=[DirEntry(key="k", value=value)], index=index, known_leader=True)


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stale_reads, "HEDGE_DELAY", 0.01)
    monkeypatch.setattr(stale_reads, "PAUSE", 0.01)


async def read(reads: StaleReads, args: KeyRequest = KEY) -> Any:
    async with asyncio.timeout(60):
        return await reads.read("KVS.Get", args)


async def test_hung_dead_and_leaderless_servers_do_not_block_a_live_one() -> None:
    servers = Servers(a=None, b=ConnectionRefusedError(), c=NoLeader(), d=holding(b"1"))
    reads = StaleReads(servers.router, servers.ask, 1.0)
    assert (await read(reads)).entries[0].value == b"1"
    servers.asked.clear()
    assert (await read(reads)).entries[0].value == b"1"
    assert servers.asked == ["d"]


@pytest.mark.parametrize("gone", [None, ConnectionRefusedError("refused"), NoLeader()])
async def test_without_servers_the_last_answer_is_given_with_its_age(gone: Exception | None) -> None:
    servers = Servers(a=holding(b"1"), b=holding(b"1"))
    reads = StaleReads(servers.router, servers.ask, 60.0)
    await read(reads)
    servers.answers.update(a=gone, b=gone)
    await asyncio.sleep(0.01)
    reply = await read(reads)
    assert reply.entries[0].value == b"1"
    assert not reply.known_leader and 0.01 * SECOND <= reply.last_contact < 60 * SECOND
    servers.router.update(())
    assert (await read(reads)).entries[0].value == b"1"
    with pytest.raises((RpcError, ConnectionError)):
        await read(StaleReads(servers.router, servers.ask, 0.0))
    await reads.close()


async def test_an_uncached_read_is_retried_and_then_fails() -> None:
    servers = Servers(a=ConnectionRefusedError("refused"))
    with pytest.raises(ConnectionRefusedError):
        await read(StaleReads(servers.router, servers.ask, 0.05))
    assert len(servers.asked) > 1


async def test_a_refusal_counts_as_a_response() -> None:
    servers = Servers(a=holding(b"1"))
    reads = StaleReads(servers.router, servers.ask, 60.0)
    await read(reads)
    servers.answers["a"] = PermissionDenied()
    with pytest.raises(RpcError, match="Permission denied"):
        await read(reads)


async def test_a_blocking_read_does_not_spin_on_the_last_answer() -> None:
    servers = Servers(a=holding(b"1", index=7))
    reads = StaleReads(servers.router, servers.ask, 0.0)
    await read(reads)
    servers.answers["a"] = ConnectionRefusedError()
    older = KeyRequest(key="k", allow_stale=True, min_query_index=6, max_query_time=60 * SECOND)
    assert (await read(reads, older)).index == 7
    same = KeyRequest(key="k", allow_stale=True, min_query_index=7, max_query_time=600 * SECOND)
    waiting = asyncio.create_task(read(reads, same))
    await asyncio.sleep(0.1)
    assert not waiting.done()
    servers.answers["a"] = holding(b"2", index=8)
    assert (await waiting).index == 8


@pytest.mark.parametrize("stale", [False, True])
async def test_the_index_is_reset_after_a_lost_connection(stale: bool) -> None:
    """A server that restarted without its disk would block the query until its new index caught up."""
    client = Client(ClientConfig("c", "c0000000-0000-0000-0000-000000000000"))
    client.router.update(["a"])
    outcomes: list[Any] = [NoLeader(), ConnectionResetError("reset"), holding(b"new", index=3)]
    indexes = []

    async def ask(address: str, method: str, args: KeyRequest, finish: Any = None) -> Any:
        indexes.append(args.min_query_index)
        outcome = outcomes.pop(0)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    client.pool.call = client._stale._ask = ask  # type: ignore[assignment, method-assign]
    question = KeyRequest(key="k", min_query_index=40, max_query_time=300 * SECOND, allow_stale=stale)
    async with asyncio.timeout(60):
        assert (await client.call("KVS.Get", question)).index == 3
    assert indexes == [40, 40, 0]


async def test_cancelling_the_caller_cancels_the_query() -> None:
    servers = Servers(a=None)
    waiting = asyncio.create_task(read(StaleReads(servers.router, servers.ask, 60.0)))
    before = len(asyncio.all_tasks())
    while not servers.asked:
        await asyncio.sleep(0)
    waiting.cancel()
    await asyncio.gather(waiting, return_exceptions=True)
    await asyncio.sleep(0)
    assert len(asyncio.all_tasks()) < before


async def test_the_memory_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stale_reads, "MAX_BYTES", 100_000)
    reads = StaleReads(Servers().router, Servers().ask, 0.0)
    for number in range(100):
        reads.record_reply("KVS.Get", KeyRequest(key=f"{number}"), holding(b"x" * 1000))
    assert reads.last is not None and 10 < len(reads.last.entries) < 100 and reads.last.bytes <= 100_000


async def test_made_up_names_do_not_push_out_real_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stale_reads, "MAX_BYTES", 100_000)
    monkeypatch.setattr(stale_reads, "MAX_EMPTY_BYTES", 100_000)
    servers = Servers(a=ConnectionRefusedError())
    reads = StaleReads(servers.router, servers.ask, 0.0)
    reads.record_reply("KVS.Get", KEY, holding(b"real"))
    for number in range(1000):
        reads.record_reply("KVS.Get", KeyRequest(key=f"{number}"), IndexedDirEntries(index=7))
    assert (await read(reads)).entries[0].value == b"real"
    assert not (await read(reads, KeyRequest(key="999", allow_stale=True))).entries
    reads.record_reply("KVS.Get", KEY, IndexedDirEntries(index=8))
    assert not (await read(reads)).entries, "the key was deleted"
    reads.record_reply("KVS.Get", KEY, holding(b"again", 9))
    assert (await read(reads)).entries[0].value == b"again"


async def test_a_reply_without_an_index_is_cached_like_any_other() -> None:
    servers = Servers(a=["dc1", "dc2"])
    reads = StaleReads(servers.router, servers.ask, 60.0)
    args = DatacentersRequest(allow_stale=True)
    for gone in (None, NoLeader()):
        assert await reads.read("Catalog.ListDatacenters", args) == ["dc1", "dc2"]
        servers.answers["a"] = gone
