"""HTTP's fast path at a client agent: which requests wait at a view without a task, and how the others go on."""

from collections.abc import AsyncIterator

import pytest

from agent.cluster.views import link
from agent.http.server import HttpServer
from tests.agent.cluster.views.pair import Pair, connected
from tests.agent.http.transport.world import World
from tests.server.endpoints.acl_server import ROOT
from tests.support.waiting import until_async

TOKEN = {"X-Consul-Token": ROOT}
WEB = "/v1/health/service/web"


@pytest.fixture
async def pair() -> AsyncIterator[Pair]:
    async with connected() as pair:
        await pair.register("n0", "web")
        yield pair


@pytest.fixture
async def world(pair: Pair) -> World:
    world = World()
    world.agent.delegate = pair.client
    world.http = HttpServer(world.agent, pair.client.views)
    world.responses = world.http.responses
    return world


async def respond(world: World, target: str) -> bytes:
    line = world.ask(target, TOKEN)
    assert line is not None
    await until_async(lambda: bool(line.answers))
    return line.answers[0]


@pytest.mark.parametrize("path", [WEB, "/v1/health/connect/web", "/v1/catalog/service/web"])
async def test_a_blocking_query_is_answered_from_its_view(pair: Pair, world: World, path: str) -> None:
    response = await respond(world, f"{path}?index=1&wait=10ms")
    assert pair.calls == []
    assert response == await world.fresh(f"{path}?index=1&wait=10ms", TOKEN)


@pytest.mark.parametrize("query", ["stale", "consistent", "max_stale=1s&index=1", "near=n0&index=1"])
async def test_a_read_that_no_view_may_answer_is_left_to_its_handler(world: World, query: str) -> None:
    await respond(world, f"{WEB}?index=1")
    assert world.ask(f"{WEB}?{query}", TOKEN) is None


async def test_a_rate_limit_leaves_every_read_to_its_handler(pair: Pair, world: World) -> None:
    await respond(world, f"{WEB}?index=1")
    pair.client.limit_calls(1000.0, 1000)
    assert world.ask(f"{WEB}?index=1", TOKEN) is None


async def test_a_read_that_its_view_gives_up_goes_on_as_a_call(pair: Pair, world: World, monkeypatch) -> None:
    monkeypatch.setattr(link, "MAX_SELECTIONS", 0)
    assert b'"Node":"n0"' in await respond(world, f"{WEB}?index=1")
    assert pair.calls == ["Health.ServiceNodes"]
