"""`?max_stale` also applies to replies that do not report their age: these are fetched from the leader."""

from types import SimpleNamespace
from typing import Any

import pytest

from agent.config.settings import Config
from agent.http.routing import ApiRequest, HttpError
from model.errors import QueryNotFound, RpcError
from model.structs.base import Meta
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.operator import AutopilotConfig


@pytest.mark.parametrize("stale_reply", [AutopilotConfig(), QueryNotFound()])
async def test_a_reply_without_an_age_comes_from_the_leader(stale_reply: Any) -> None:
    async def call(method: str, args: DCSpecificRequest) -> Any:
        if args.allow_stale and isinstance(stale_reply, RpcError):
            raise stale_reply
        return stale_reply if args.allow_stale else "the leader's"

    agent: Any = SimpleNamespace(
        config=Config("n1"), delegate=SimpleNamespace(call=call), tokens=SimpleNamespace(default="")
    )
    request = ApiRequest(agent, "GET", "/v1/query/q", {"max_stale": ["5s"]}, {}, agent, "")
    assert await request.call("Any.Read", DCSpecificRequest(**request.query_options())) == "the leader's"


async def test_a_404_is_not_made_from_a_reply_that_is_too_old() -> None:
    async def call(method: str, args: DCSpecificRequest, finish: Any) -> Any:
        return finish(Meta(index=1, last_contact=6 * 10**9) if args.allow_stale else Meta(index=2))

    def respond(reply: Meta) -> str:
        if reply.index == 1:
            raise HttpError(404, "not yet")
        return "the leader's"

    agent: Any = SimpleNamespace(
        config=Config("n1"), delegate=SimpleNamespace(call=call), tokens=SimpleNamespace(default="")
    )
    request = ApiRequest(agent, "GET", "/v1/namespace/shop", {"max_stale": ["5s"]}, {}, agent, "")
    assert await request.call("Any.Read", DCSpecificRequest(**request.query_options()), respond) == "the leader's"
