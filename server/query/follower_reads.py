"""Blocking reads in the default mode wait at the follower that receives them, so that watchers do not load the leader.

Such a read waits on the follower's own state. Before it is answered, the follower compares its state with the leader's,
once for all reads that are ready, so that the reply lies between two states of the leader:

- It is no older than what the leader had applied after the request arrived.
- It is no newer than what the leader has applied when it is sent: the client's next read may be answered there.

Whenever that cannot be shown, the leader answers. The consistent reads of proxies work alike, but a quorum confirms the
leader for the comparison.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Generic

import msgspec

from eventloop.fairness import checkpoint
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.structs.base import Query
from model.structs.operator import AppliedIndex
from rpc.caller import Finish
from rpc.replies import QUERIES, Recipient, T, Waiter, WouldBlock
from server.compat.older_servers import find_older_servers
from server.query.barrier import SharedReadBarrier
from server.query.reads import can_serve_reads, has_reached, was_restored_recently
from server.query.routing import MAX_LAG
from server.query.state_cache import ReadWaiter, StateCache, StateQuery, StateReply
from server.raft.errors import RaftError

RECHECK = 1.0
"""Seconds between checks of the lag, and of whether the leader is reachable."""


class FollowerReads:
    """The blocking reads that wait at this server while it follows. Implements `routing.FollowerStatus`."""

    def __init__(self, cache: StateCache) -> None:
        self.cache = cache
        self._context = cache.context
        self.barrier = SharedReadBarrier(self._catch_up, cache.tasks)
        self._quorum_barrier = SharedReadBarrier(partial(self._catch_up, needs_quorum=True), cache.tasks)
        self._leader_index = 0
        """What the leader had applied in the last round."""
        self._can_ask = False
        self._recheck_at = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def is_fresh(self, max_stale: float) -> bool:
        """Return whether the state has caught up since the start, and is at most `max_stale` seconds old."""
        raft = self._context.raft
        return raft.has_caught_up and raft.staleness <= max_stale

    def can_compare(self, max_lag: float) -> bool:
        """Return whether the state can be compared with a leader's, which is at most `max_lag` seconds ahead."""
        context, now = self._context, time.monotonic()
        raft = context.raft
        if raft.is_leader:
            return False
        if now >= self._recheck_at:
            self._can_ask, self._recheck_at = not find_older_servers(context, LogFormat.RELEASE_0_5), now + RECHECK
        return self._can_ask and raft.staleness <= max_lag and context.acl.ready and not was_restored_recently(context)

    @property
    def is_ahead(self) -> bool:
        """Whether the state here has entries that the leader may not have applied yet."""
        return self._context.raft.applied_index > self._leader_index

    # Comparing with the leader

    async def _catch_up(self, needs_quorum: bool = False) -> bool:
        """Wait until the leader has applied all that this server has now, and this server all that the leader has."""
        context = self._context
        raft, leader = context.raft, context.raft.leader
        if can_serve_reads(context):
            self._leader_index = raft.applied_index
            return not needs_quorum
        try:
            if leader is None:
                raise ConnectionError
            async with asyncio.timeout(MAX_LAG):
                ours = AppliedIndex(index=raft.applied_index, is_confirmed=needs_quorum)
                theirs = await context.forward("Status.AppliedIndex", ours, leader.address)
                await raft.wait_until_applied(theirs.index)
        except (RpcError, RaftError, ConnectionError, TimeoutError):
            self._can_ask, self._recheck_at = False, time.monotonic() + RECHECK
            return False
        self._leader_index = theirs.index
        return theirs.is_confirmed or not needs_quorum

    async def pass_barrier(self) -> bool:
        """Wait for a comparison with the leader that begins from now on; return whether it succeeded."""
        return await self.barrier.resolve(asyncio.Future())

    def _compare(self, passed: asyncio.Future[bool]) -> None:
        self.barrier.resolve(passed)

    # Waiting

    def hold(self, reply: StateReply, index: int, max_query_time: int, wake: Callable[[], None]) -> ReadWaiter:
        """Like `StateCache.hold`, but the wait ends early if this server falls behind."""
        waiter = self.cache.hold(reply, index, max_query_time, wake)
        waiter.needs_leader = True
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(RECHECK, self._check_lag)
        return waiter

    def _check_lag(self) -> None:
        self._timer = None
        if self._context.raft.staleness > MAX_LAG:
            self.cache.release_waiters()
        elif self._context.fsm.store.watches.waiting_reads:
            self._timer = asyncio.get_running_loop().call_later(RECHECK, self._check_lag)

    def start(self, query: StateQuery, recipient: Recipient[T], index: int, max_query_time: int) -> Waiter:
        """Start a read without a task. Raises RpcError, and WouldBlock for a read that needs `run`."""
        if not has_reached(self._context, index):
            raise WouldBlock
        return _DirectRead(self, query, recipient, index, max_query_time)

    async def run(
        self, method: str, args: Query, finish: Finish | None, ask_leader: Callable[[Query], Awaitable[Any]]
    ) -> Any:
        """Run a read as a call; returns its reply as `Reader.run` does, or that of `ask_leader`. Raises RpcError."""
        context, cache, index = self._context, self.cache, args.min_query_index
        # A client that has just read from the leader is ahead of this server.
        if not has_reached(context, index) and not (await self.pass_barrier() and has_reached(context, index)):
            return await ask_leader(args)
        await checkpoint()
        query = cache.find_query(method, args)
        try:
            current = await cache.read_query(query)
        except RpcError:
            return await ask_leader(args)  # Its token may not have been replicated here yet.
        QUERIES.add()
        if current.index > index:
            is_confirmed = await self.pass_barrier()
        else:
            passed: asyncio.Future[bool] = asyncio.Future()
            waiter = self.hold(current, index, args.max_query_time, partial(self._compare, passed))
            del current  # Otherwise each waiting read might hold all rows.
            try:
                is_confirmed = await passed
            finally:
                waiter.cancel()
        if is_confirmed:
            await checkpoint()
            await context.acl.prepare(args.token)
            reply = await cache.make_reply(method, args, query.reply, finish, as_leader=True)
            if not self.is_ahead or await self.pass_barrier():
                return reply
        return await ask_leader(msgspec.structs.replace(args, min_query_index=0))

    async def run_consistent(
        self, method: str, args: Query, finish: Finish | None, ask_leader: Callable[[Query], Awaitable[Any]]
    ) -> Any:
        """Like `run`, for a consistent read that does not block."""
        if await self._quorum_barrier.resolve(asyncio.Future()):
            await checkpoint()
            QUERIES.add()
            with contextlib.suppress(RpcError):  # A refusal, too, must not be ahead of the leader.
                await self._context.acl.prepare(args.token)
                reply = await self.cache.make_reply(method, args, None, finish, as_leader=True)
                if not self.is_ahead or await self.pass_barrier():
                    return reply
        return await ask_leader(args)


class _DirectRead(Generic[T]):
    """The steps of `FollowerReads.run` as callbacks, for a reply that is encoded once for thousands of clients."""

    __slots__ = ("_encoded", "_query", "_reads", "_recipient", "_waiter")

    def __init__(
        self, reads: FollowerReads, query: StateQuery, recipient: Recipient[T], index: int, max_query_time: int
    ) -> None:
        self._reads = reads
        self._query = query
        self._recipient = recipient
        self._waiter: Waiter | None = None
        current = query.read_for_wait()
        QUERIES.add()
        if current.index <= index:
            self._waiter = reads.hold(current, index, max_query_time, self._compare)
        else:
            self._compare()

    def cancel(self) -> None:
        """Stop waiting."""
        if self._waiter is not None:
            self._waiter.cancel()

    def _compare(self) -> None:
        self._waiter = self._reads.barrier.wait(self._encode)

    def _encode(self, is_confirmed: bool) -> None:
        if is_confirmed:
            try:
                self._encoded = self._query.encode(self._recipient.encoder, as_leader=True)
            except Exception:  # The leader will hit the same error, or do the slow work.
                is_confirmed = False
        if is_confirmed and self._reads.is_ahead:
            self._waiter = self._reads.barrier.wait(self._end)
        else:
            self._end(is_confirmed)

    def _end(self, is_confirmed: bool) -> None:
        self._waiter = None  # It refers to this object.
        if is_confirmed:
            self._recipient.deliver(self._encoded)
        else:
            self._recipient.resume()
