"""Keeping one reply fresh: indexes that go backwards, servers that do not block, failures, and reissued queries."""

import asyncio
import gc
import weakref
from typing import Any

import pytest

from eventloop.tasks import Tasks
from model.codec.wire import Wire
from model.errors import NoServers, PermissionDenied, RpcError
from model.load import USAGE, Usage
from model.structs.catalog_rpc import DCSpecificRequest, IndexedServices
from rpc.long_poll import Done, LongPoll, PollSettings
from tests.support.waiting import until_async

QUICK = PollSettings(least=0.0, first_pause=0.001, longest_pause=0.002)


class Servers:
    """Replies from a list of indexes, errors and whole replies, then blocks every query."""

    def __init__(self, *answers: int | Exception | list[str]) -> None:
        self.answers = list(answers)
        self.asked: list[Any] = []
        self.held = asyncio.Event()

    async def call(self, method: str, args: Wire) -> Any:
        self.asked.append(args)
        if not self.answers:
            self.held.set()
            await asyncio.Event().wait()
        answer = self.answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        if isinstance(answer, list):
            return answer
        return IndexedServices(index=answer, services={str(answer): []})


def long_poll(servers: Servers, **more: Any) -> LongPoll[Any]:
    more = {"take": lambda reply: sorted(reply.services), "poll_settings": QUICK, **more}
    return LongPoll(servers, "Catalog.ListServices", DCSpecificRequest, what="the services", **more)


async def until_held(servers: Servers, followed: LongPoll[Any]) -> None:
    followed.start()
    async with asyncio.timeout(60):
        await servers.held.wait()
    followed.close()


async def test_it_waits_from_the_last_index_and_resets_if_that_goes_backwards() -> None:
    servers = Servers(7, 9, 3, 3)
    followed = long_poll(servers)
    await until_held(servers, followed)
    assert [one.min_query_index for one in servers.asked] == [0, 7, 9, 0, 3]
    assert (followed.answer, followed.version) == (["3"], 3), "the same answer again is not a change"


async def test_an_older_reply_is_accepted_only_from_the_leader() -> None:
    servers = Servers(9, 3, RpcError("no leader"), 9, 4, 4)
    followed = long_poll(servers, take=lambda reply: reply.index)
    followed._request = lambda: DCSpecificRequest(allow_stale=True)
    answers: list[int | None] = []
    followed.on_change.append(lambda: answers.append(followed.answer))
    await until_held(servers, followed)
    assert [one.allow_stale for one in servers.asked] == [True, True, False, False, True, False, True]
    assert [one.require_consistent for one in servers.asked] == [not one.allow_stale for one in servers.asked]
    assert answers == [9, 4]


async def test_a_reply_older_than_the_starting_index_is_not_accepted() -> None:
    servers = Servers(3)
    followed = long_poll(servers)
    followed._request = lambda: DCSpecificRequest(allow_stale=True)
    followed.start(9)
    await until_held(servers, followed)
    assert followed.answer is None and servers.asked[-1].require_consistent


async def test_a_reply_without_an_index_is_polled() -> None:
    servers = Servers(["dc1"], ["dc1", "dc2"])
    followed = long_poll(servers, take=list, poll_settings=QUICK._replace(poll=0.001))
    await until_held(servers, followed)
    assert (followed.answer, followed.error) == (["dc1", "dc2"], None)


async def test_after_a_failure_it_queries_without_blocking(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    servers = Servers(7, RpcError("no leader"), ConnectionError("refused"), RpcError("no leader"), 8)
    heard: list[Exception] = []
    followed = long_poll(servers, failed=heard.append)
    await until_held(servers, followed)
    assert [one.min_query_index for one in servers.asked] == [0, 7, 0, 0, 0, 8]
    assert (len(heard), followed.error) == (3, None)
    texts = [record.message for record in caplog.records]
    assert texts == ["cannot watch the services: no leader", "resumed watching the services"]


async def test_it_retries_quickly_while_no_server_is_known() -> None:
    """These retries cause no load, and new denials must take effect soon after a server is back."""
    servers = Servers(*[NoServers()] * 30, 8)
    await until_held(
        servers, long_poll(servers, poll_settings=PollSettings(least=0.0, first_pause=0.001, longest_pause=10**6))
    )


async def test_a_reply_that_cannot_be_applied_is_fetched_again() -> None:
    servers = Servers(7, 7)
    broken = [True]

    async def take(reply: Any) -> int:
        if broken.pop():
            broken.append(False)
            raise RpcError("cannot write it")
        return int(reply.index)

    followed = long_poll(servers, take=take)
    await until_held(servers, followed)
    assert [one.min_query_index for one in servers.asked] == [0, 0, 7]
    assert followed.answer == 7


async def test_all_waiters_are_notified_of_a_change() -> None:
    servers = Servers(7)
    followed = long_poll(servers)
    told: list[int] = []
    followed.on_change.append(lambda: told.append(followed.version))
    waiting = [asyncio.create_task(followed.wait(0, 60)) for _ in range(3)]
    await until_held(servers, followed)
    assert await asyncio.gather(*waiting) == [True] * 3
    assert (told, len(servers.asked)) == ([1], 2)
    assert not await followed.wait(1, 0.01)


async def test_a_first_failure_ends_the_wait() -> None:
    servers = Servers(PermissionDenied())
    followed = long_poll(servers, poll_settings=PollSettings(first_pause=600, longest_pause=600))
    followed.start()
    async with asyncio.timeout(60):
        assert not await followed.wait(0)
    assert str(followed.error) == "Permission denied"
    followed.refresh_now()  # For example after a new token: skip the backoff.
    async with asyncio.timeout(60):
        await servers.held.wait()
    servers.held.clear()
    followed.refresh_now()
    async with asyncio.timeout(60):
        await servers.held.wait()
    followed.close()
    assert [one.min_query_index for one in servers.asked] == [0, 0, 0]


async def test_it_stops_when_the_failure_callback_raises() -> None:
    def failed(error: Exception) -> None:
        raise Done

    async with asyncio.timeout(60):
        await long_poll(Servers(7, RpcError("gone")), failed=failed).run()


async def test_nonblocking_endpoints_are_polled() -> None:
    servers = Servers(7, 7, 8)
    followed = long_poll(servers, poll_settings=PollSettings(poll=0.001))
    await until_held(servers, followed)
    assert [one.min_query_index for one in servers.asked] == [0] * 4
    assert followed.version == 2


async def test_ask_again_between_queries_makes_the_next_one_nonblocking() -> None:
    servers = Servers(7)
    followed = long_poll(servers, poll_settings=QUICK._replace(least=600.0))
    followed.start()
    async with asyncio.timeout(60):
        await followed.wait(0)
        await asyncio.sleep(0)
        followed.refresh_now()
        await servers.held.wait()
    followed.close()
    assert [one.min_query_index for one in servers.asked] == [0, 0]


async def test_a_refresh_is_not_lost_if_the_reply_has_just_arrived() -> None:
    servers, reply = Servers(), asyncio.Future[IndexedServices]()
    followed = long_poll(servers)
    followed._start_loop(1, lambda: reply)
    await until_async(lambda: followed._scope)
    reply.set_result(IndexedServices(index=7, services={}))
    followed.refresh_now()
    await until_held(servers, followed)
    assert [one.min_query_index for one in servers.asked] == [0]


async def test_a_refresh_may_come_while_the_previous_one_cancels_the_query() -> None:
    servers = Servers(7)
    followed = long_poll(servers)
    followed.start()
    await until_async(servers.held.is_set)
    servers.held.clear()
    followed.refresh_now()
    await asyncio.sleep(0)
    followed.refresh_now()
    await until_held(servers, followed)
    assert [one.min_query_index for one in servers.asked] == [0, 7, 0]


async def test_queries_do_not_belong_to_the_request_that_starts_the_long_poll() -> None:
    servers, seen = Servers(1), list[Usage | None]()
    USAGE.set(Usage("10.0.0.1"))
    following = long_poll(servers, take=lambda reply: seen.append(USAGE.get()))
    following.start()
    await servers.held.wait()
    following.close()

    async def work() -> None:
        seen.append(USAGE.get())

    await Tasks().keep("work", work)
    assert seen == [None, None] and USAGE.get() is not None


@pytest.mark.parametrize("answers", [(1,), (1, RpcError("no leader"))])
async def test_a_closed_long_poll_and_its_owner_are_freed_without_a_collection(answers: Any) -> None:
    class Owner:
        def __init__(self) -> None:
            self.long_poll = long_poll(servers, take=self.ignore, failed=self.ignore)
            self.long_poll.on_change.append(self.ignore)

        def ignore(self, *args: object) -> None:
            pass

    servers = Servers(*answers)
    owner = Owner()
    owner.long_poll.start()
    await servers.held.wait()
    references = weakref.ref(owner), weakref.ref(owner.long_poll)
    gc.disable()
    try:
        owner.long_poll.close()
        del owner
        for _ in range(3):
            await asyncio.sleep(0)
        assert [reference() for reference in references] == [None, None]
    finally:
        gc.enable()
