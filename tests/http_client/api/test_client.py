"""Both drivers of the API client go on to the next agent, but only if one does not respond."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import pytest

from http_client.api.blocking import ApiClient
from http_client.api.client import AsyncApiClient
from http_client.api.protocol import Agents, ApiConfig, ApiError, parse_address
from tests.support.process import free_ports

SILENCE = b""
LEADER = b'HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n"a"'
DENIAL = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 6\r\n\r\ndenied"


class FakeAgents:
    """Agents with one fixed response each; `asked` has the numbers of those that got a request."""

    def __init__(self, stack: AsyncExitStack, is_blocking: bool) -> None:
        self._stack = stack
        self._is_blocking = is_blocking
        self.asked: list[int] = []

    async def start(self, *responses: bytes | None, method: str = "GET") -> Callable[[], Awaitable[Any]]:
        """Return a function that sends a request with one client of all agents; those with None are down."""
        addresses = []
        for number, response in enumerate(responses):
            if response is None:
                addresses.append(parse_address(f"127.0.0.1:{free_ports(1)[0]}"))
                continue
            server = await asyncio.start_server(partial(self._serve, number, response), "127.0.0.1", 0)
            await self._stack.enter_async_context(server)
            addresses.append(parse_address(f"127.0.0.1:{server.sockets[0].getsockname()[1]}"))
        config = ApiConfig(Agents(addresses))
        if self._is_blocking:
            return partial(asyncio.to_thread, ApiClient(config, 60).call, method, "/v1/status/leader")
        return partial(AsyncApiClient(config, keep_alive=False).call, method, "/v1/status/leader")

    async def _serve(
        self, number: int, response: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        await reader.readuntil(b"\r\n\r\n")
        self.asked.append(number)
        writer.write(response)
        writer.close()


@pytest.fixture(params=["blocking", "asyncio"])
async def agents(request: pytest.FixtureRequest) -> AsyncIterator[FakeAgents]:
    async with AsyncExitStack() as stack:
        yield FakeAgents(stack, request.param == "blocking")


async def test_an_agent_that_did_not_respond_is_tried_last(agents: FakeAgents) -> None:
    get = await agents.start(SILENCE, LEADER)
    assert [await get(), await get()] == ["a", "a"]
    assert agents.asked == [0, 1, 1]


async def test_a_rejected_request_is_not_sent_to_another_agent(agents: FakeAgents) -> None:
    get = await agents.start(DENIAL, LEADER)
    with pytest.raises(ApiError, match="denied") as raised:
        await get()
    assert (raised.value.status, agents.asked) == (403, [0])


async def test_the_error_has_no_status_if_no_agent_responds(agents: FakeAgents) -> None:
    get = await agents.start(SILENCE, SILENCE)
    with pytest.raises(ApiError, match="EOF") as raised:
        await get()
    assert (raised.value.status, agents.asked) == (0, [0, 1])


@pytest.mark.parametrize("response", [SILENCE, LEADER[:-1], LEADER[:-1] + b"?"])
async def test_a_write_goes_to_another_agent_only_if_it_was_not_sent(agents: FakeAgents, response: bytes) -> None:
    put = await agents.start(None, response, LEADER, method="PUT")
    with pytest.raises(ApiError):
        await put()
    assert agents.asked == [1]
    assert (await put(), agents.asked) == ("a", [1, 2])
