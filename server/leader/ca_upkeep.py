"""The leader's periodic work for the mesh's certificate authority.

It creates the first root, where that needs a provider that may be unreachable, renews expiring certificates, and
removes old roots.
"""

import asyncio
import logging

from eventloop.backoff import Backoff
from model.errors import RpcError
from server.query.context import Context
from server.raft.errors import RaftError

log = logging.getLogger("lictor.connect.ca")

PERIOD = 30.0
MIN_PAUSE, MAX_PAUSE = 1.0, 10.0
"""Seconds between two runs, and until the first retry after a failure; each further failure doubles that."""
ACCESS_PERIOD = 1.0
"""Seconds between two checks of the provider's credentials, which may live for less than `PERIOD`."""


class CaMaintenance:
    """Keeps the authority able to sign during one leadership."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Maintain the authority until cancelled."""
        if not self._context.connect_enabled:
            return
        backoff, problem = Backoff(MIN_PAUSE, MAX_PAUSE), ""
        authority, loop = self._context.ca, asyncio.get_running_loop()
        due = loop.time()
        while True:
            try:
                if loop.time() >= due:
                    await authority.maintain()
                    due = loop.time() + PERIOD
                else:
                    await authority.renew_access()
                if problem:
                    log.info("the certificate authority has recovered")
                backoff.reset()
                pause, problem = ACCESS_PERIOD, ""
                if not authority.has_credentials:
                    pause = max(pause, due - loop.time())
            except (RpcError, RaftError) as error:
                if str(error) != problem:  # It may last for hours.
                    log.warning("the certificate authority failed, will retry: error=%s", error)
                pause, problem = backoff.next_delay(), str(error)
            await authority.provider_changes.wait(seconds=pause)
