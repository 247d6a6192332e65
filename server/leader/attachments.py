"""Drives the `AttachmentTable`; a task of the leader."""

import asyncio

from eventloop.fairness import Slices
from server.membership.stored_agents import find_stored_agent, iter_stored_agents
from server.query.context import Context

TICK = 0.25
TICKS_PER_REAPING = 20


async def load_attachments(context: Context) -> None:
    """Fill the table of a new leader, which has applied the entries of all earlier ones."""
    table = context.attachments
    if not table.is_loaded:
        async for member in iter_stored_agents(context.fsm.store, context.datacenter):
            table.load(member)
        table.is_loaded = True


class AttachmentTimeouts:
    """Fails and removes agents without gossip."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Work until cancelled."""
        context, table = self._context, self._context.attachments
        while True:
            while not table:
                await asyncio.sleep(TICK * TICKS_PER_REAPING)
            for _ in range(TICKS_PER_REAPING):
                await asyncio.sleep(TICK)
                table.tick(len(context.fsm.store.catalog.nodes))
            slices = Slices()
            for name in table.list_gone():
                table.reap(name, find_stored_agent(context.fsm.store, name, context.datacenter) is not None)
                if slices.is_over:
                    await slices.pause()
