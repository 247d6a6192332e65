"""DNS, `?cached` and proxies subscribe to views, and make blocking queries only while there is none."""

import asyncio
import gc
import io
import time
import weakref
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest

from agent.cluster.cache import KEEP_FOLLOWED, MIN_READS, Cache
from agent.cluster.views import link, reads
from agent.config.settings import RateLimit
from model.errors import AccessDenied, RpcError
from model.go.time import GoTime
from model.structs.catalog_rpc import ServiceSpecificRequest
from rpc.long_poll import LongPoll, PollSettings
from server.endpoints.views import streams
from tests.agent.cluster.views.pair import Pair, connected
from tests.server.endpoints.acl_server import ROOT
from tests.support.waiting import until_async

HEALTH = "Health.ServiceNodes"
READ_WEB = 'service "web" { policy = "read" }\nnode_prefix "" { policy = "read" }'


def web(**fields: Any) -> ServiceSpecificRequest:
    return ServiceSpecificRequest(**{"service_name": "web", "token": ROOT, "allow_stale": True, **fields})


def count_nodes(reply: Any) -> int:
    return len(reply.nodes or ())


class Agent:
    """Follows reads through a pair's client, and records the calls that it is asked to make."""

    def __init__(self, pair: Pair) -> None:
        self.pair = pair
        self.calls: list[Any] = []
        self.clock_offset = 0.0
        self.cache = Cache(pair.client, lambda: time.monotonic() + self.clock_offset)
        self.long_polls: list[LongPoll[int]] = []
        call = pair.client.call
        pair.client.call = lambda method, args: (self.calls.append(args), call(method, args))[1]

    async def follow(self, request: Callable[[], Any] = web, take: Any = count_nodes, **settings: float) -> Any:
        poll_settings = PollSettings(**{"least": 0.0, "first_pause": 0.001, **settings})
        self.long_polls.append(LongPoll(self.pair.client, HEALTH, request, take, "web", poll_settings=poll_settings))
        self.long_polls[-1].start()
        await self.subscribed()
        return self.long_polls[-1]

    async def subscribed(self) -> None:
        """Wait until no followed read has a task."""
        await until_async(lambda: not any(task.get_name().endswith("web") for task in asyncio.all_tasks()))

    @property
    def waiters(self) -> list[link.Waiter]:
        subscriptions = self.pair.client.views._link._subscriptions.values()
        return [waiter for subscription in subscriptions for waiter in subscription.waiters]


@pytest.fixture
async def agent(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Agent]:
    monkeypatch.setattr(link, "LIVENESS_DELAY", 0.02)
    monkeypatch.setattr(reads, "RETRY", 0.0)
    async with connected() as pair:
        await pair.register("n0", "web")
        agent = Agent(pair)
        yield agent
        agent.cache.close()
        for long_poll in agent.long_polls:
            long_poll.close()


async def add_instance(agent: Agent, long_poll: LongPoll[int]) -> None:
    """Register another instance, and wait until a followed read has it."""
    count = long_poll.answer
    await agent.pair.register(f"n{count}", "web")
    await until_async(lambda: long_poll.answer == count + 1)


async def test_a_followed_read_needs_no_call_task_or_timer_for_a_change(agent: Agent) -> None:
    long_poll = await agent.follow()
    for _ in range(3):
        await add_instance(agent, long_poll)
    assert ([args.min_query_index for args in agent.calls], agent.pair.calls) == ([0], [])
    assert [waiter.timer for waiter in agent.waiters] == [None]
    assert long_poll.running and not len(long_poll._tasks)


async def test_a_frequent_name_and_a_cached_read_make_no_blocking_call(agent: Agent) -> None:
    for _ in range(MIN_READS):
        reply = await agent.cache.read(HEALTH, web())
    index = (await agent.cache.fresh(HEALTH, web(filter="Service.Port == 80"), 600.0, 600.0)).reply.index
    await agent.subscribed()
    await agent.pair.register("n1", "web")
    newer = await agent.cache.fresh(HEALTH, web(filter="Service.Port == 80", min_query_index=index), 600.0, 600.0)
    await until_async(lambda: not reply.is_valid)
    assert count_nodes(newer.reply) == count_nodes(agent.cache.find(HEALTH, web()).value) == 2
    assert [args.min_query_index for args in agent.calls] == [0, 0]


async def test_a_suspended_stream_is_replaced_by_calls_until_it_is_back(agent: Agent, monkeypatch) -> None:
    monkeypatch.setattr(streams, "RECHECK", 0.01)
    pair, long_poll = agent.pair, await agent.follow()
    raft = pair.server.raft
    raft.is_leader, raft.known_leader, raft.last_contact = False, None, 10.0
    await pair.blocked_at_server()
    raft.is_leader, raft.last_contact = True, 0.0
    await until_async(lambda: not pair.client.views._link.is_suspended)
    await add_instance(agent, long_poll)
    await agent.subscribed()
    await add_instance(agent, long_poll)
    assert pair.calls == [HEALTH]


async def test_a_lost_stream_misses_no_change_and_is_opened_again(agent: Agent) -> None:
    pair, long_poll = agent.pair, await agent.follow()
    lost = pair.client.views._link
    pair.is_open.clear()
    await pair.register("n1", "web")
    pair.served[0].cancel()
    pair.is_open.set()
    await until_async(lambda: long_poll.answer == 2)
    await agent.subscribed()
    await add_instance(agent, long_poll)
    assert pair.calls == [HEALTH] and pair.client.views._link is not lost


async def test_a_server_without_views_is_long_polled(agent: Agent) -> None:
    agent.pair.client.has_views = lambda address: False
    await agent.cache.fresh(HEALTH, web(), 600.0, 600.0)
    await agent.pair.blocked_at_server()
    await agent.pair.register("n1", "web")
    await until_async(lambda: count_nodes(agent.cache.find(HEALTH, web()).value) == 2)


async def test_a_restore_takes_a_followed_read_back(agent: Agent) -> None:
    state = io.BytesIO()
    agent.pair.server.fsm.snapshot()(state)
    long_poll = await agent.follow()
    await add_instance(agent, long_poll)
    state.seek(0)
    agent.pair.server.fsm.restore(state)
    await until_async(lambda: long_poll.answer == 1)
    assert any(args.require_consistent for args in agent.calls), "only the leader may lower the index"


async def test_a_deleted_token_ends_its_cached_read(agent: Agent) -> None:
    server = agent.pair.server
    await server.policy("web", READ_WEB)
    token = await server.token("web")
    index = (await agent.cache.fresh(HEALTH, web(token=token.secret_id), 600.0, 600.0)).reply.index
    await agent.subscribed()
    waiting = asyncio.create_task(
        agent.cache.fresh(HEALTH, web(token=token.secret_id, min_query_index=index), 600, 600)
    )
    await server.call("ACL.TokenDelete", token_id=token.accessor_id, token=ROOT)
    with pytest.raises(AccessDenied):
        await waiting
    assert not len(agent.cache)


async def test_rights_are_checked_after_each_wait_without_a_change(agent: Agent) -> None:
    server, replies = agent.pair.server, []
    await server.policy("web", READ_WEB)
    token = await server.token("web", expiration_time=GoTime(int(server.now) + 3600))
    long_poll = await agent.follow(lambda: web(token=token.secret_id), replies.append, wait=0.05)
    await until_async(lambda: len(replies) > 2)
    assert len(agent.calls) == 1
    server.now += 3601
    await until_async(lambda: isinstance(long_poll.error, AccessDenied))


async def test_an_unused_entry_ends_its_subscription_without_a_change(agent: Agent, monkeypatch) -> None:
    monkeypatch.setattr("agent.cluster.cache.WAIT", 0.05)
    await agent.cache.fresh(HEALTH, web(), 600.0, 600.0)
    await agent.subscribed()
    agent.clock_offset = KEEP_FOLLOWED + 1
    await until_async(lambda: not len(agent.cache))
    assert not agent.waiters


async def test_changes_within_the_minimum_interval_arrive_as_one(agent: Agent) -> None:
    long_poll = await agent.follow()
    (waiter,) = agent.waiters
    waiter.least = 3600.0
    await add_instance(agent, long_poll)
    for node in ("a", "b"):
        await agent.pair.register(node, "web")
        await agent.pair.read(HEALTH, service_name="web")
    assert long_poll.answer == 2 and waiter.timer.when() == waiter.started
    agent.pair.client.views._link._on_due(waiter)
    await until_async(lambda: long_poll.answer == 4)
    assert long_poll.version == 3


@pytest.mark.parametrize("at_once", [True, False], ids=["refreshed", "with the next reply"])
async def test_new_arguments_take_effect(agent: Agent, at_once: bool) -> None:
    fields: dict[str, str] = {}
    long_poll = await agent.follow(lambda: web(**fields))
    fields["filter"] = "Service.Port == 1"
    if at_once:
        long_poll.refresh_now()
    else:
        await add_instance(agent, long_poll)
        await agent.pair.register("late", "web")
    await until_async(lambda: long_poll.answer == 0)
    await agent.subscribed()
    assert len(agent.waiters) == 1


async def test_a_reply_that_cannot_be_applied_is_fetched_again_and_harms_no_other(agent: Agent, caplog) -> None:
    errors = []

    def take(reply: Any) -> int:
        if errors:
            raise errors.pop()
        return count_nodes(reply)

    failing, other = await agent.follow(take=take), await agent.follow()
    stream = agent.pair.client.views._link
    errors.append(RpcError("cannot write it"))
    await add_instance(agent, failing)
    assert "cannot watch web: cannot write it" in caplog.text
    assert other.answer == 2 and agent.pair.client.views._link is stream


async def test_a_rate_limit_of_the_agent_counts_each_query(agent: Agent) -> None:
    long_poll = await agent.follow()
    agent.pair.client.limit_calls(1000.0, 1000)
    for _ in range(2):
        await add_instance(agent, long_poll)
    await until_async(lambda: len(agent.calls) == 3)


async def test_a_rate_limit_of_the_cache_delays_each_refresh(agent: Agent) -> None:
    agent.cache.limit = RateLimit(rate=1e-6, burst=1)
    index = (await agent.cache.fresh(HEALTH, web(), 600.0, 600.0)).reply.index
    await agent.pair.register("n1", "web")
    await agent.cache.fresh(HEALTH, web(min_query_index=index), 600.0, 600.0)
    await agent.pair.register("n2", "web")
    await agent.pair.read(HEALTH, service_name="web")
    assert count_nodes(agent.cache.find(HEALTH, web()).value) == 2


async def test_a_closed_read_leaves_its_view_and_is_freed_without_a_collection(agent: Agent) -> None:
    await add_instance(agent, await agent.follow())
    reference = weakref.ref(agent.long_polls[0])
    gc.disable()
    try:
        agent.long_polls.pop().close()
        assert reference() is None and not agent.waiters
    finally:
        gc.enable()
