"""Keeps checks of the type `session` up to date: each passes while its node has a session with a certain name.

They monitor consul-esm when it runs without a local agent.
"""

import logging

from model.errors import RpcError
from model.namespaces import ANY_NAMESPACE
from model.store import topics
from model.store.watches import Watch
from server.endpoints.kv.session_checks import has_session, update_check
from server.query.context import Context
from server.raft.errors import RaftError

log = logging.getLogger("lictor.leader")

PERIOD = 600.0
RETRY = 1.0


class SessionChecks:
    """Waits for changed sessions and updates the checks that depend on them."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Update the checks until cancelled."""
        watches = self._context.fsm.store.watches
        while True:
            watch = Watch()
            watch.track(*topics.tracked_in(ANY_NAMESPACE, topics.SESSIONS))
            try:
                await self.update_all()
                await watch.wait(watches, PERIOD)
            except (RaftError, RpcError) as error:
                log.warning("failed to update the checks of sessions: error=%s", error)
                await watch.wait(watches, RETRY)

    async def update_all(self) -> None:
        """Update all such checks."""
        catalog = self._context.fsm.store.catalog
        for checks in [
            part.checks_by_session for part in (catalog, *catalog.others.values()) if part.checks_by_session
        ]:
            for name in checks.values():
                for check in checks.find(name):
                    await update_check(self._context, check, has_session(self._context, check))
