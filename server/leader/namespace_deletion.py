"""Empties the namespaces that are marked as deleted, and then removes them.

All progress is in the replicated state, so a new leader continues where the last one stopped.
"""

import asyncio
import logging

from model.commands import CommandType
from model.errors import RpcError
from model.store.watches import Watch
from model.structs.namespace import Namespace, NamespaceRequest
from server.query.context import Context
from server.query.writes import propose
from server.raft.errors import RaftError

log = logging.getLogger("lictor.leader")

STEP = 200
"""Rows per command, so that applying one takes a few milliseconds."""
PERIOD = 600.0
RETRY = 1.0


class NamespaceDeletion:
    """The deletion of namespaces during one leadership."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Delete until cancelled."""
        store = self._context.fsm.store
        while True:
            watch = Watch()
            marked = store.namespaces.list_marked(watch)
            if not marked:
                await watch.wait(store.watches, PERIOD)
            for name in marked:  # One step each, so that a large namespace does not delay the others.
                await self._step(name)

    async def _step(self, name: str) -> None:
        request = NamespaceRequest(op="purge", row=Namespace(name=name), limit=STEP)
        try:
            if await propose(self._context, CommandType.NAMESPACE, request) is None:
                log.info("deleted namespace: namespace=%s", name)
        except (RaftError, RpcError) as error:
            log.warning("failed to delete the contents of a namespace: namespace=%s error=%s", name, error)
            await asyncio.sleep(RETRY)
