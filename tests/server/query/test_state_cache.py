"""The cache of replies: what waiters share, and reads that are too long for the event loop.

That replies are never out of date is shown in `tests/agent/http/transport/test_response_cache.py`.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from model.structs.kv import DirEntry, KeyRequest
from rpc.replies import WouldBlock
from server.query import state_cache
from tests.server.endpoints.fake import FakeServer

SECOND = 1_000_000_000


async def put(server: FakeServer, value: bytes) -> None:
    await server.call("KVS.Apply", op="set", dir_ent=DirEntry(key="k", value=value))


async def blocked(server: FakeServer, number: int) -> list[asyncio.Task[Any]]:
    """Start `number` blocking reads of a key."""
    index = (await server.call("KVS.Get", key="k")).index
    args = {"key": "k", "min_query_index": index, "max_query_time": 300 * SECOND}
    tasks = [asyncio.create_task(server.call("KVS.Get", **args)) for _ in range(number)]
    async with asyncio.timeout(60):
        while server.store.watches.waiting_reads < number:
            await asyncio.sleep(0)
    return tasks


def refuse(question: Callable[[], Any]) -> Any:
    raise WouldBlock


async def test_a_hundred_identical_waiters_cost_one_watch_and_one_read() -> None:
    server = FakeServer()
    await put(server, b"1")
    tasks = await blocked(server, 100)
    reads = server.reader.cache.reads
    assert len(server.store.watches._by_topic["kv", "k"]) == 1
    await put(server, b"2")
    replies = await asyncio.wait_for(asyncio.gather(*tasks), 60)
    assert {reply.entries[0].value for reply in replies} == {b"2"}
    assert server.reader.cache.reads == reads + 1 and server.store.watches.waiting_reads == 0


async def test_waiters_on_a_long_read_are_notified_of_changes_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_cache, "compute_now", refuse)
    server = FakeServer()
    await put(server, b"1")
    tasks = await blocked(server, 3)
    assert not server.reader.cache.kept.entries
    await put(server, b"2")
    replies = await asyncio.wait_for(asyncio.gather(*tasks), 60)
    assert {reply.entries[0].value for reply in replies} == {b"2"}
    assert not server.store.watches._by_topic


async def test_a_long_read_is_cached_when_requested_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_cache, "compute_now", refuse)
    server = FakeServer()
    await put(server, b"1")
    args = KeyRequest(key="k")
    assert await server.reader.cache.read("KVS.Get", args) is None
    reply = await server.reader.cache.read("KVS.Get", args)
    assert reply is not None and reply.is_valid and reply.value.entries[0].value == b"1"
    assert await server.reader.cache.read("KVS.Get", args) is reply
    await put(server, b"2")
    assert not reply.is_valid
