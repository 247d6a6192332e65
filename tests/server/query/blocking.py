"""Starts blocking reads."""

import asyncio
from typing import Any

from tests.server.endpoints.fake import FakeServer

SECOND = 1_000_000_000


async def blocked(server: FakeServer, method: str, **fields: Any) -> "asyncio.Task[Any]":
    """Start a blocking read and return once it waits."""
    task = asyncio.create_task(server.call(method, max_query_time=300 * SECOND, **fields))
    while not server.store.watches.waiting_reads and not task.done():
        await asyncio.sleep(0)
    return task
