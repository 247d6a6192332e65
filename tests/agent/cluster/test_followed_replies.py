"""A client agent watches frequently requested replies, and fetches the others each time."""

import asyncio
import math
from collections.abc import AsyncIterator
from typing import Any

import pytest

from agent.cluster import cache as module
from agent.cluster.cache import KEEP_FOLLOWED, LASTING, MIN_READS, WAIT, WRITE_SETTLE_TIME, Cache, FollowedReply
from model.errors import NoLeader, RpcError
from model.structs.catalog import NodeService
from model.structs.catalog_rpc import ServiceSpecificRequest
from server.query.dispatch import dispatch
from tests.server.endpoints.fake import FakeServer
from tests.support.waiting import until_async

METHOD = "Health.ServiceNodes"


class World:
    """A client agent's cache and its server; `asked` counts non-blocking calls."""

    def __init__(self) -> None:
        self.server = FakeServer()
        self.asked = 0
        self.now = 1000.0
        self.written = 0.0
        self.problem: RpcError | None = None
        self.cache = Cache(self, lambda: self.now, last_write=lambda: self.written)

    async def call(self, method: str, args: Any) -> Any:
        self.asked += not args.min_query_index
        await asyncio.sleep(0)
        if self.problem is not None:
            raise self.problem
        return await dispatch(self.server, method, args)

    async def read(self, name: str = "web") -> FollowedReply | None:
        return await self.cache.read(METHOD, ServiceSpecificRequest(service_name=name, datacenter="dc1"))

    async def nodes(self) -> list[str]:
        reply = await self.read()
        return [row.node.node for row in reply.value.nodes] if reply is not None else []

    async def register(self, node: str, service: str = "web") -> None:
        await self.server.call(
            "Catalog.Register", node=node, address="10.0.0.1", service=NodeService(service=service, id=service, port=1)
        )

    async def follow(self, name: str = "web") -> FollowedReply:
        """Repeat the request until its reply is watched."""
        for _ in range(MIN_READS - 1):
            assert await self.read(name) is None
        reply = await self.read(name)
        assert reply is not None and reply.is_valid
        return reply


@pytest.fixture
async def world() -> AsyncIterator[World]:
    made = World()
    await made.register("n1")
    yield made
    made.cache.close()


async def test_frequent_requests_are_watched_and_reflect_changes(world: World) -> None:
    reply = await world.follow()
    for _ in range(100):
        assert await world.read() is reply
    assert world.asked == 1
    await world.register("n2")
    await until_async(lambda: not reply.is_valid)
    assert await world.nodes() == ["n1", "n2"]
    assert world.asked == 1


async def test_reads_share_the_call_that_begins_to_follow(world: World) -> None:
    replies = await asyncio.gather(*(world.read() for _ in range(MIN_READS + 20)))
    assert world.asked == 1 and all(reply is replies[-1] is not None for reply in replies[MIN_READS - 1 :])


async def test_an_outdated_reply_holds_no_rows_and_hands_on_what_lasts(world: World) -> None:
    reply = await world.follow()
    reply.encoded[LASTING]["row"] = 1
    await world.register("n2")
    await until_async(lambda: not reply.is_valid)
    successor = await world.read()
    assert reply.value is None and successor is not None and successor.encoded[LASTING] == {"row": 1}


async def test_made_up_names_start_no_blocking_query(world: World) -> None:
    for number in range(300):
        for _ in range(MIN_READS + 1):
            reply = await world.read(f"x{number}")
            assert reply is None or not reply.is_valid
    assert not len(world.cache) and world.server.store.watches.waiting_reads == 0


async def test_existing_watches_stay_when_the_limit_is_reached(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_FOLLOWED", 1)
    reply = await world.follow()
    await world.register("n1", "db")
    for _ in range(MIN_READS + 1):
        other = await world.read("db")
        assert other is None or not other.is_valid
    assert await world.read() is reply


async def test_a_write_through_this_agent_briefly_bypasses_the_cache(world: World) -> None:
    assert world.cache.is_current(math.inf)
    world.written = world.now
    assert not world.cache.is_current(math.inf)
    world.now += WRITE_SETTLE_TIME + 1
    assert world.cache.is_current(math.inf)


async def test_reads_that_allow_too_little_staleness_bypass_the_cache(world: World) -> None:
    assert not world.cache.is_current(-1.0) and not world.cache.is_current(WAIT)


async def test_nothing_counts_as_fresh_while_servers_are_unreachable(world: World) -> None:
    reply = await world.follow()
    world.problem = NoLeader()
    world.cache.refresh_now()
    assert not reply.is_valid and await world.read() is None
    world.problem = None
    while await world.read() is None:
        await asyncio.sleep(0.001)
    assert await world.nodes() == ["n1"]


async def test_unused_watches_are_dropped(world: World) -> None:
    reply = await world.follow()
    world.now += KEEP_FOLLOWED + 1
    reply.used = True  # DNS sets only this flag.
    await world.register("n2")
    await until_async(lambda: not reply.is_valid)
    assert len(world.cache) == 1
    world.now += KEEP_FOLLOWED + 1
    await world.register("n3")
    await until_async(lambda: not len(world.cache))
    await until_async(lambda: world.server.store.watches.waiting_reads == 0)
    assert world.cache._bytes == 0
