"""Completes a revocation of the mesh's earlier roots, in the primary datacenter.

The roots are removed once the proxies of all datacenters have new certificates, or at the deadline. The revocation is
confirmed once these proxies have also dropped the roots.
"""

import asyncio
import logging

import msgspec

from model.errors import RpcError
from model.go.durations import SECOND
from model.store.watches import Watch
from model.structs.trust import RootProgress, RootProgressRequest
from server.certificate_authority.authority import PROPAGATION_DELAY
from server.query.context import Context
from server.query.writes import write_metadata
from server.raft.errors import RaftError
from server.state.revocations import ROOTS_KEY, Revocation, encode_revocation, read_revocation

log = logging.getLogger("lictor.connect.ca")

CALL_TIMEOUT = 5.0
SHORT_PAUSE, LONG_PAUSE, IDLE_PAUSE = 1.0, 15.0, 600.0
"""Seconds between two rounds: until `PATIENCE` after the deadline, later, and without a revocation."""
PATIENCE = 60.0


class RootRevocation:
    """Works for one leadership."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Work until cancelled."""
        context = self._context
        if not context.connect_enabled or context.ca.is_secondary:
            return
        while True:
            row, pause = read_revocation(context.fsm.store, ROOTS_KEY), IDLE_PAUSE
            if not row.is_confirmed:
                pause = SHORT_PAUSE if self._now() < row.deadline + PATIENCE else LONG_PAUSE
                try:
                    await self.advance(row)
                except (RpcError, RaftError) as error:
                    log.warning("cannot complete the revocation of roots, will retry: error=%s", error)
            watch = Watch()
            if read_revocation(context.fsm.store, ROOTS_KEY, watch) == row:
                await watch.wait(context.fsm.store.watches, pause)

    def _now(self) -> float:
        return self._context.now_nanoseconds() / SECOND

    async def advance(self, row: Revocation) -> None:
        """Take the next step, if it is due. Raises RpcError, RaftError."""
        context = self._context
        active = context.fsm.store.connect_ca.active_root()
        if active is None:
            return
        revoked = [root_id for root_id in row.root_ids if root_id != active.id]  # An operator may have returned to one.
        is_removed = not any(root.id in revoked for root in context.fsm.store.connect_ca.roots)
        request = RootProgressRequest(active_id=active.id, removed_ids=revoked if is_removed else None)
        datacenters = sorted({*row.datacenters, *context.datacenters()})
        obstacles = await asyncio.gather(*(self._find_obstacle(name, request) for name in datacenters))
        context.ca.revocation_waits = waits = list(filter(None, obstacles))
        if is_removed:
            if not waits:
                await self._confirm(row)
            return
        # Agents and programs with certificates of their own confirm nothing.
        has_settled = self._now() >= row.requested_at / SECOND + PROPAGATION_DELAY
        if self._now() >= row.deadline or (has_settled and not waits):
            await context.ca.remove_roots(revoked)
            log.info("removed the mesh's revoked roots: roots=%d", len(revoked))
            if waits:
                log.warning("the revocation has not waited for %s", "; ".join(waits))

    async def _find_obstacle(self, datacenter: str, request: RootProgressRequest) -> str:
        """Return what a revocation has to wait for in a datacenter; "" for nothing."""
        try:
            async with asyncio.timeout(CALL_TIMEOUT):
                args = msgspec.structs.replace(request, datacenter=datacenter)
                progress: RootProgress = await self._context.call("ConnectCA.RootProgress", args)
        except (RpcError, TimeoutError):
            return f"{datacenter}, which is not responding, or older than lictor 0.9"
        if not progress.is_followed:
            return f"{datacenter}, which lacks the current roots"
        count = progress.outdated_proxies
        return f"{count} {'proxy' if count == 1 else 'proxies'} in {datacenter}" if count else ""

    async def _confirm(self, row: Revocation) -> None:
        context = self._context
        async with context.ca.changes:
            if read_revocation(context.fsm.store, ROOTS_KEY) == row:
                confirmed = msgspec.structs.replace(row, is_confirmed=True)
                await write_metadata(context, ROOTS_KEY, encode_revocation(confirmed))
                log.info("all proxies have dropped the revoked roots")
