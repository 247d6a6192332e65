"""The agent's cache: hits, refetches and background refresh."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from agent.cluster.cache import KEEP_PLAIN, Cache, CacheControl
from model.errors import NamespacesDisabled, NoLeader, RpcError
from model.structs.base import Meta, Query
from tests.support.waiting import DEADLINE, until_async


class Reply(Meta, frozen=True):
    value: int = 0


class Servers:
    """Serves reads; a blocking read waits until the index changes."""

    def __init__(self) -> None:
        self.index = 5
        self.calls: list[Any] = []
        self.down = False
        self.now = 1000.0
        self._changed = asyncio.Event()

    def change(self) -> None:
        self.index += 1
        self._changed.set()
        self._changed = asyncio.Event()

    async def call(self, method: str, args: Any) -> Any:
        self.calls.append(args)
        await asyncio.sleep(0)
        while args.min_query_index == self.index and not self.down:
            await self._changed.wait()
        if self.down:
            raise NoLeader()
        return Reply(index=self.index, value=len(self.calls))


@pytest.fixture
async def servers() -> Servers:
    return Servers()


@pytest.fixture
async def cache(servers: Servers) -> Any:
    made = Cache(servers, lambda: servers.now)
    yield made
    made.close()


async def test_a_waiting_read_outlives_its_entry(cache: Cache, servers: Servers) -> None:
    waiting = asyncio.create_task(cache.fresh("Q", Query(min_query_index=5), 600.0, 600.0))
    await until_async(lambda: len(servers.calls) == 2)
    cache.close()  # As when a token of the agent is set.
    servers.change()
    assert (await asyncio.wait_for(waiting, DEADLINE)).reply.index == 6


async def test_a_waiting_read_is_told_that_its_namespace_is_gone() -> None:
    async def call(method: str, args: Query) -> Reply:
        if args.min_query_index:
            raise NamespacesDisabled("the state was restored")
        return Reply(index=5)

    cache = Cache(SimpleNamespace(call=call), float)
    with pytest.raises(NamespacesDisabled):
        await asyncio.wait_for(cache.fresh("Q", Query(min_query_index=5), 600.0, 600.0), DEADLINE)


async def test_plain_entries_respect_the_callers_max_age(cache: Cache, servers: Servers) -> None:
    first = await cache.plain("Q", Query(), CacheControl())
    servers.now += 30
    again = await cache.plain("Q", Query(allow_stale=True), CacheControl(max_age=60))
    assert (first.hit, again.hit, again.age, again.reply) == (False, True, 30, first.reply)
    for wanted in (CacheControl(max_age=29), CacheControl(max_age=0), CacheControl(must_revalidate=True)):
        assert not (await cache.plain("Q", Query(), wanted)).hit
    assert not (await cache.plain("Q", Query(filter="x"), CacheControl())).hit
    assert not (await cache.plain("Q", Query(token="t"), CacheControl())).hit, "what one token sees is not for another"
    servers.now += KEEP_PLAIN + 1
    assert not (await cache.plain("Q", Query(), CacheControl())).hit


async def test_stale_entries_are_served_while_servers_are_down(cache: Cache, servers: Servers) -> None:
    await cache.plain("Q", Query(), CacheControl())
    servers.down = True
    servers.now += 30
    assert (await cache.plain("Q", Query(), CacheControl(max_age=10, stale_if_error=60))).age == 30
    with pytest.raises(RpcError):
        await cache.plain("Q", Query(), CacheControl(max_age=10, stale_if_error=5))
    with pytest.raises(RpcError):
        await cache.plain("Other", Query(), CacheControl(stale_if_error=60))


async def test_concurrent_identical_requests_share_one_call(cache: Cache, servers: Servers) -> None:
    answers = await asyncio.gather(*(cache.plain("Q", Query(), CacheControl()) for _ in range(5)))
    assert len(servers.calls) == 1
    assert sorted(answer.hit for answer in answers) == [False, True, True, True, True]


async def test_entries_are_refreshed_in_the_background(cache: Cache, servers: Servers) -> None:
    assert not (await cache.fresh("Q", Query(), 300, 600)).hit
    assert (await cache.fresh("Q", Query(), 300, 600)).hit
    waiting = asyncio.create_task(cache.fresh("Q", Query(min_query_index=5), 300, 600))
    await asyncio.sleep(0)
    servers.change()
    newer = await asyncio.wait_for(waiting, 60)
    assert newer.reply.index == 6 and not newer.hit
    assert (await cache.fresh("Q", Query(), 300, 600)).reply.index == 6


async def test_a_restore_between_two_blocking_reads_is_not_missed(cache: Cache, servers: Servers) -> None:
    waiting = asyncio.create_task(cache.fresh("Q", Query(min_query_index=5), 300, 600))
    await until_async(lambda: len(servers.calls) == 2)
    servers.index = 2
    servers.change()
    assert (await asyncio.wait_for(waiting, DEADLINE)).reply.index == 3
    late = cache.fresh("Q", Query(min_query_index=5), 300, 600)
    assert (await asyncio.wait_for(late, DEADLINE)).reply.index == 3


async def test_a_blocking_read_times_out(cache: Cache) -> None:
    await cache.fresh("Q", Query(), 300, 600)
    asked = Query(min_query_index=5, max_query_time=1_000_000)
    answer = await asyncio.wait_for(cache.fresh("Q", asked, 300, 600), 60)
    assert answer.reply.index == 5 and not answer.hit


async def test_lost_contact_shows_as_age(cache: Cache, servers: Servers) -> None:
    await cache.fresh("Q", Query(), 300, 600)
    await asyncio.sleep(0)
    servers.down = True
    servers.change()
    for _ in range(20):
        await asyncio.sleep(0)
    servers.now += 7
    answer = await cache.fresh("Q", Query(), 300, 600)
    assert answer.hit and answer.age == 7


async def test_a_repeated_reply_keeps_its_age() -> None:
    async def call(method: str, args: Query) -> Reply:
        return Reply(index=5, known_leader=False, last_contact=40 * 10**9)

    cache = Cache(SimpleNamespace(call=call), float)
    for _ in range(2):
        plain = await cache.plain("P", Query(), CacheControl())
        assert (plain.hit, plain.age) == (True, 40)
        assert (await cache.fresh("Q", Query(), 300, 600)).age == 40
    cache.close()


async def test_errors_are_not_cached(cache: Cache, servers: Servers) -> None:
    servers.down = True
    with pytest.raises(RpcError):
        await cache.fresh("Q", Query(), 300, 600)
    assert len(cache) == 0
    servers.down = False
    assert not (await cache.fresh("Q", Query(), 300, 600)).hit


async def test_the_ttl_of_permissions_does_not_end_an_entry_in_an_outage(servers: Servers) -> None:
    cache = Cache(servers, lambda: servers.now, acl_ttl=30)
    await cache.plain("Q", Query(), CacheControl())
    servers.down = True
    servers.now += 40
    assert (await cache.plain("Q", Query(), CacheControl())).age == 40
    assert len(servers.calls) == 2
