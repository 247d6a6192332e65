"""Blocking reads in the default mode wait at the follower that receives them, so that watchers do not load the leader.

Such a read waits on the follower's own state. Before it is answered, the follower compares its state with the leader's,
once for all reads that are ready, so that the reply lies between two states of the leader:

- It is no older than what the leader had applied after the request arrived.
- It is no newer than what the leader has applied when it is sent: the client's next read may be answered there.

Whenever that cannot be shown, the leader answers.
"""

from __future__ import annotations

import abc
import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, Generic

import msgspec

from eventloop.fairness import checkpoint
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.structs.base import Query
from model.structs.operator import AppliedIndex
from rpc.caller import Finish
from rpc.replies import QUERIES, Encoder, T, Waiter, WouldBlock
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

    async def pass_barrier(self) -> bool:
        """Wait for a comparison with the leader that begins from now on; return whether it succeeded."""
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
            self.cache.release_waiters()
        elif self._context.fsm.store.watches.waiting_reads:
            self._timer = asyncio.get_running_loop().call_later(RECHECK, self._check_lag)

    def start(
        self, query: StateQuery, encoder: Encoder[T], index: int, max_query_time: int, done: Callable[[T | None], None]
    ) -> Waiter:
        """Start a read without a task; `done` gets the encoded reply, or None if the leader has to answer now.

        Raises RpcError, and WouldBlock for a read that needs `run`.
        """
        if not has_reached(self._context, index):
            raise WouldBlock
        read = _EncodedRead(self, query, encoder, done)
        read.start(query.read_for_wait(), index, max_query_time)
        return read

    async def run(
        self, method: str, args: Query, finish: Finish | None, ask_leader: Callable[[Query], Awaitable[Any]]
    ) -> Any:
        """Run a read as a call; returns its reply as `Reader.run` does, or that of `ask_leader`. Raises RpcError."""
        context, cache, index = self._context, self.cache, args.min_query_index
        # A client that has just read from the leader is ahead of this server.
        if not has_reached(context, index) and not (await self.pass_barrier() and has_reached(context, index)):
            return await ask_leader(args)
        await checkpoint()
        query, read = cache.find_query(method, args), _AwaitedRead(self)
        try:
            read.start(await cache.read_query(query), index, args.max_query_time)
        except RpcError:
            return await ask_leader(args)  # Its token may not have been replicated here yet.
        try:
            if await read.step:
                await checkpoint()
                await context.acl.prepare(args.token)
                read.submit(await cache.make_reply(method, args, query.reply, finish, as_leader=True))
                if (reply := await read.step) is not None:
                    return reply
        finally:
            read.cancel()
        return await ask_leader(msgspec.structs.replace(args, min_query_index=0))


class _FollowerRead(abc.ABC, Generic[T]):
    """The steps of a read: wait for a change, compare with the leader, make the reply, and compare again if needed.

    They are callbacks, because thousands of reads take them at once.
    """

    __slots__ = ("_reads", "_reply", "_waiter")

    def __init__(self, reads: FollowerReads) -> None:
        self._reads = reads
        self._reply: T | None = None
        self._waiter: Waiter | None = None

    def start(self, reply: StateReply, index: int, max_query_time: int) -> None:
        """Wait until there is a reply with a later index, given the current one."""
        QUERIES.add()
        if reply.index > index:
            self._compare()
        else:
            self._waiter = waiter = self._reads.cache.hold(reply, index, max_query_time, self._compare)
            self._reads.supervise(waiter)

    def cancel(self) -> None:
        """Stop waiting."""
        if self._waiter is not None:
            self._waiter.cancel()

    def _compare(self) -> None:
        self._waiter = self._reads.barrier.wait(self._on_compared)

    def _on_compared(self, is_confirmed: bool) -> None:
        if is_confirmed:
            self._make_reply()
        else:
            self._end(False)

    def submit(self, reply: T) -> None:
        """Deliver a reply once the leader has applied all that it may show."""
        self._reply = reply
        if self._reads.is_ahead:
            self._waiter = self._reads.barrier.wait(self._end)
        else:
            self._end(True)

    def _end(self, is_confirmed: bool) -> None:
        self._waiter = None  # It refers to this object.
        self._deliver(self._reply if is_confirmed else None)

    @abc.abstractmethod
    def _make_reply(self) -> None:
        """Read the state, now or later, and pass the reply to `submit`."""

    @abc.abstractmethod
    def _deliver(self, reply: T | None) -> None:
        """Return the reply to the client; None if the leader has to answer."""


class _EncodedRead(_FollowerRead[T]):
    """A read without a task, whose reply is encoded once for all clients."""

    __slots__ = ("_done", "_encoder", "_query")

    def __init__(
        self, reads: FollowerReads, query: StateQuery, encoder: Encoder[T], done: Callable[[T | None], None]
    ) -> None:
        _FollowerRead.__init__(self, reads)
        self._query = query
        self._encoder = encoder
        self._done = done

    def _make_reply(self) -> None:
        try:
            encoded = self._query.encode(self._encoder, as_leader=True)
        except Exception:  # The leader will hit the same error, or do the slow work.
            self._end(False)
        else:
            self.submit(encoded)

    def _deliver(self, reply: T | None) -> None:
        self._done(reply)


class _AwaitedRead(_FollowerRead[Any]):
    """A read whose task makes the reply. Its `step` yields True when that is due, and then the reply; or else None."""

    __slots__ = ("step",)

    def __init__(self, reads: FollowerReads) -> None:
        super().__init__(reads)
        self.step: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    def _make_reply(self) -> None:
        self._deliver(True)

    def submit(self, reply: Any) -> None:
        self.step = self.step.get_loop().create_future()
        super().submit(reply)

    def _deliver(self, reply: Any) -> None:
        if not self.step.done():  # Otherwise the task was cancelled.
            self.step.set_result(reply)
