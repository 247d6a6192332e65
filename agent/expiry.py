"""Frees what the agent's caches hold unused.

Each cache has a limit, but names and tokens that come and go would fill it over hours, with unused entries.
"""

import asyncio
from collections.abc import Iterator

from agent.agent import Agent
from agent.http.api.kv.entry_json import ENTRY_BLOCKS
from eventloop.fairness import checkpoint

INTERVAL = 240.0
"""Seconds between two sweeps; an entry is dropped if it has not been used since the previous one."""


async def expire_periodically(agent: Agent) -> None:
    """Sweep the caches; never returns."""
    while True:
        await asyncio.sleep(INTERVAL)
        for _ in _expire(agent):
            await checkpoint()


def _expire(agent: Agent) -> Iterator[None]:
    yield from agent.dns.expire()
    yield from ENTRY_BLOCKS.expire()
    if agent.http.responses is not None:
        yield from agent.http.responses.heads.expire()
    if agent.server is not None:
        yield from agent.server.reader.cache.kept.expire()
        yield from agent.server.acl.expire()
