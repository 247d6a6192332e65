"""Blocking reads in the default mode wait at the follower that receives them, so that watchers do not load the leader.

Such a read waits on the follower's own state. Before it is answered, the follower compares its state with the leader's,
once for all reads that are ready, so that the reply lies between two states of the leader:

- It is no older than what the leader had applied after the request arrived.
- It is no newer than what the leader has applied when it is sent: the client's next read may be answered there.

Whenever that cannot be shown, the leader answers.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, cast

from eventloop.fairness import checkpoint
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.structs.base import Query
from model.structs.operator import AppliedIndex
from rpc.caller import Finish
from rpc.replies import QUERIES, CachedQuery, Encoder, T, Waiter
from server.compat.older_servers import find_older_servers
from server.query.barrier import SharedReadBarrier
from server.query.context import Context
from server.query.reads import can_serve_reads, make_reply, was_restored_lately
from server.query.registry import FOLLOW_UPS
from server.query.waiters import ReadWaiter
from server.raft.errors import RaftError

if TYPE_CHECKING:
    from server.query.state_cache import StateCache, StateQuery

MAX_LAG = 3.0
"""Seconds by which a follower may be behind before it leaves its waiting reads to the leader."""
RECHECK = 1.0
"""Seconds between checks of the lag, and of whether the leader is reachable."""
_SERVICES = ("Catalog.", "Health.", "KVS.")
"""Endpoints whose reads need no leader-only state."""


class FollowerReads:
    """Implements `rpc.replies.FollowerReads`."""

    def __init__(self, cache: StateCache) -> None:
        self._cache = cache
        self._context: Context = cache.context
        self.barrier = SharedReadBarrier(self._catch_up)
        self._leader_index = 0
        """What the leader had applied in the last round."""
        self._can_ask = False
        self._recheck_at = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def _can_serve(self, method: str) -> bool:
        """Return whether a blocking read may wait here."""
        context, now = self._context, time.monotonic()
        raft = context.raft
        if raft.is_leader or not method.startswith(_SERVICES) or method in FOLLOW_UPS:
            return False
        if now >= self._recheck_at:
            self._can_ask, self._recheck_at = not find_older_servers(context, LogFormat.RELEASE_0_5), now + RECHECK
        return self._can_ask and raft.staleness <= MAX_LAG and context.acl.ready and not was_restored_lately(context)

    @property
    def is_ahead(self) -> bool:
        """Whether the state here has entries that the leader may not have applied yet."""
        return self._context.raft.applied_index > self._leader_index

    def _has_reached(self, index: int) -> bool:
        return index <= self._context.raft.applied_index + self._context.fsm.index_offset

    # Comparing with the leader

    async def _catch_up(self) -> bool:
        """Wait until the leader has applied all that this server has now, and this server all that the leader has."""
        context = self._context
        raft, leader = context.raft, context.raft.leader
        if can_serve_reads(context):
            self._leader_index = raft.applied_index
            return True
        try:
            if leader is None:
                raise ConnectionError
            async with asyncio.timeout(MAX_LAG):
                ours = AppliedIndex(index=raft.applied_index)
                theirs = await context.forward("Status.AppliedIndex", ours, leader.address)
                await raft.wait_until_applied(theirs.index)
        except (RpcError, RaftError, ConnectionError, TimeoutError):
            self._can_ask, self._recheck_at = False, time.monotonic() + RECHECK
            return False
        self._leader_index = theirs.index
        return True

    async def _pass_barrier(self) -> bool:
        passed: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        waiter = self.barrier.wait(lambda is_confirmed: None if passed.done() else passed.set_result(is_confirmed))
        try:
            return await passed
        finally:
            waiter.cancel()

    # Waiting

    def supervise(self, waiter: ReadWaiter) -> None:
        """End a wait early if this server falls behind."""
        waiter.needs_leader = True
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(RECHECK, self._check_lag)

    def _check_lag(self) -> None:
        self._timer = None
        if self._context.raft.staleness > MAX_LAG:
            self._cache.release_waiters()
        elif self._context.fsm.store.watches.waiting_reads:
            self._timer = asyncio.get_running_loop().call_later(RECHECK, self._check_lag)

    def serve(
        self, query: CachedQuery, encoder: Encoder[T], index: int, max_query_time: int, done: Callable[[T | None], None]
    ) -> Waiter | None:
        """Start a blocking read; returns None if the caller has to make the call. Raises RpcError, WouldBlock."""
        own = cast("StateQuery", query)
        if not self._can_serve(own.method) or not own.is_cacheable or not self._has_reached(index):
            return None
        return _EncodedRead(self, own, encoder, done).begin(index, max_query_time)

    async def wait(self, method: str, args: Query) -> bool:
        """Wait until a blocking read should return; False if it cannot wait here and must go to the leader."""
        index = args.min_query_index
        if index <= 0 or args.allow_stale or args.require_consistent or not self._can_serve(method):
            return False
        # A client that has just read from the leader is ahead of this server.
        if not self._has_reached(index) and not (await self._pass_barrier() and self._has_reached(index)):
            return False
        await checkpoint()
        try:
            await self._cache.wait(method, args, index_is_foreign=False, on_hold=self.supervise)
        except RpcError:
            return False  # Its token may not have been replicated here yet.
        return True

    async def read(self, method: str, args: Query, finish: Finish | None) -> Any:
        """Return the reply to a read that has waited, as `run_read` does; None if the leader has to answer."""
        if not await self._pass_barrier():
            return None
        QUERIES.add()
        await checkpoint()
        await self._context.acl.prepare(args.token)
        reply = await make_reply(self._context, method, args, self._cache.find(method, args), finish, as_leader=True)
        return reply if not self.is_ahead or await self._pass_barrier() else None


class _EncodedRead(Generic[T]):
    """The steps of `FollowerReads.wait` and `read` without a task: thousands run them at once."""

    __slots__ = ("_done", "_encoded", "_encoder", "_query", "_reads", "_waiter")

    def __init__(
        self, reads: FollowerReads, query: StateQuery, encoder: Encoder[T], done: Callable[[T | None], None]
    ) -> None:
        self._reads = reads
        self._query = query
        self._encoder = encoder
        self._done = done
        self._encoded: T | None = None
        self._waiter: Waiter | None = None

    def begin(self, index: int, max_query_time: int) -> _EncodedRead[T]:
        waiter = self._waiter = self._query.wait(index, max_query_time, self._compare)
        if waiter is None:
            QUERIES.add()
            self._compare()
        else:
            self._reads.supervise(waiter)
        return self

    def cancel(self) -> None:
        """Stop waiting."""
        if self._waiter is not None:
            self._waiter.cancel()

    def _compare(self) -> None:
        self._waiter = self._reads.barrier.wait(self._read)

    def _read(self, is_confirmed: bool) -> None:
        if is_confirmed:
            with contextlib.suppress(Exception):  # The fallback call will hit the same error, or do the slow work.
                self._encoded = self._query.encode(self._encoder, as_leader=True)
        if self._encoded is not None and self._reads.is_ahead:
            self._waiter = self._reads.barrier.wait(self._finish)
        else:
            self._finish(is_confirmed)

    def _finish(self, is_confirmed: bool) -> None:
        self._waiter = None  # It refers to this object.
        self._done(self._encoded if is_confirmed else None)
