"""Messages that arrive before their handler exists."""

import asyncio
from types import SimpleNamespace

import pytest

from rpc.grpc.connection import MAX_MESSAGE
from rpc.grpc.deferred_handler import MAX_QUEUED, DeferredHandler
from rpc.grpc.status import CallError


@pytest.mark.parametrize(
    ("size", "limits", "count"),
    [(2, {}, MAX_QUEUED), (MAX_MESSAGE // 2, {}, 2), (MAX_MESSAGE, {"max_bytes": 3 * MAX_MESSAGE}, 3)],
)
async def test_they_are_queued_in_order_up_to_the_limits(size, limits, count):
    received = asyncio.Queue()

    async def create(call):
        return SimpleNamespace(on_message=received.put_nowait, on_close=lambda: None)

    handler = DeferredHandler(create, SimpleNamespace(), **limits)
    for number in range(count):
        handler.on_message(number.to_bytes(size))
    with pytest.raises(CallError, match="too many requests"):
        handler.on_message(b"x")
    assert [int.from_bytes(await received.get()) for _ in range(count)] == list(range(count))
    handler.on_close()
