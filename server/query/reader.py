"""`Reader`: routes a server's reads, and runs those that it answers itself."""

import time
from functools import partial
from typing import Any, Generic

import msgspec

from eventloop.fairness import checkpoint
from model.errors import RpcError
from model.namespaces import Stored
from model.structs.base import Query
from rpc.caller import Finish
from rpc.replies import QUERIES, Recipient, T, Waiter, WouldBlock
from server.query.barrier import SharedReadBarrier
from server.query.context import Context
from server.query.follower_reads import FollowerReads
from server.query.reads import (
    can_serve_reads,
    compute_now,
    has_other_leader,
    has_reached,
    run_read_barrier,
    was_restored_recently,
    with_meta,
)
from server.query.registry import READS
from server.query.routing import AFTER_BARRIER, AT_FOLLOWER, FORWARD, HERE, STALE, ReadRoute, route_read
from server.query.state_cache import MAX_BYTES, StateCache, StateQuery
from server.raft.errors import RaftError

_STALE_READ = Query(allow_stale=True)


class Deposed(Exception):
    """Another server became the leader while a read was waiting here; the new leader must answer it."""


class Reader:
    """The reads of one server. Implements `rpc.replies.ReplyCache` and `rpc.replies.DirectReads`."""

    def __init__(self, context: Context, max_bytes: int = MAX_BYTES) -> None:
        self._context = context
        self.cache = StateCache(context, max_bytes)
        self.follower = FollowerReads(self.cache)
        self.find = self.cache.find
        self.read = self.cache.read
        self.barrier = SharedReadBarrier(self._confirm_leadership, self.cache.tasks)

    def query(self, method: str, args: Query) -> "RoutedQuery | None":
        """Return the query of a call; None for one that has to be made each time."""
        query = self.cache.query(method, args)
        return RoutedQuery(self, query, args) if query is not None else None

    def route(self, method: str, args: Query, is_forwarded: bool = False) -> ReadRoute:
        """Return where a read is answered at this moment."""
        return route_read(method, args, can_serve_reads(self._context), self.follower, is_forwarded)

    def is_current(self, max_stale: float) -> bool:
        """Return whether a stale read that accepts this age in seconds is answered here."""
        route = route_read("", _STALE_READ, can_serve_reads(self._context), self.follower, False, max_stale)
        return route is not FORWARD

    def read_now(self, method: str, args: Query) -> Any:
        """Return the reply to a read that does not block, uncached; None if it fails or needs a call.

        The endpoint must apply `limits.request_limits` itself.
        """
        context = self._context
        if self.route(method, args) not in (HERE, STALE) or context.acl.has_long_rules:
            return None
        if not context.acl.is_local(args.token):
            return None
        QUERIES.add()
        try:
            return compute_now(lambda: with_meta(context, args, READS[method](context, args, None)))
        except (RpcError, WouldBlock):
            return None

    async def run(self, route: ReadRoute, method: str, args: Query, finish: Finish | None = None) -> Any:
        """Run a read whose route is HERE, AFTER_BARRIER or STALE.

        Returns the reply, or with `finish` a Finished. Raises Deposed, NotLeader, RpcError.

        A blocking read (`min_query_index` above 0) returns when its index has passed that, or with the current reply
        when its wait ends; up to a sixteenth of the wait is added as jitter, so that watchers do not return in step.
        """
        context = self._context
        QUERIES.add()
        await checkpoint()  # An agent with many proxies starts its queries all at once.
        if route is AFTER_BARRIER:
            await run_read_barrier(context)
        cached = None
        if args.min_query_index > 0:
            cached = await self.cache.wait(method, args, await self._may_be_foreign_index(args.min_query_index))
            await checkpoint()  # One change may wake thousands.
            await context.acl.prepare(args.token)
            if not args.allow_stale and has_other_leader(context):
                raise Deposed
        return await self.cache.make_reply(method, args, cached, finish)

    async def _may_be_foreign_index(self, index: int) -> bool:
        """Return whether a client's index may be from before a restore, or from servers that lost their disks.

        Such a client gets the current index, and waits from there. Without a restore only the leader can determine
        this, as followers may lag behind the commit index.
        """
        context = self._context
        if was_restored_recently(context):
            return True
        if not can_serve_reads(context) or has_reached(context, index):
            return False
        await run_read_barrier(context)
        return not has_reached(context, index)

    async def _confirm_leadership(self) -> bool:
        try:
            await run_read_barrier(self._context)
        except (RaftError, RpcError):
            return False
        return True


class RoutedQuery:
    """A query of the state, in one consistency mode. Implements `rpc.replies.DirectQuery`."""

    __slots__ = ("_args", "_query", "_reader")

    def __init__(self, reader: Reader, query: StateQuery, args: Query) -> None:
        self._reader = reader
        self._query = query
        self._args = args

    @property
    def home(self) -> Stored:
        """The namespace of its token."""
        return self._query.home

    def start(self, recipient: Recipient[T], index: int, max_query_time: int) -> T | Waiter:
        """Answer a read where it is routed at this moment, or let it wait there. Raises RpcError, WouldBlock."""
        reader, query = self._reader, self._query
        if query.needs_call():
            raise WouldBlock
        route = route_read(query.method, self._args, can_serve_reads(query.cache.context), reader.follower)
        if route is AFTER_BARRIER:
            return reader.barrier.wait(_LeaderRead(query, recipient).on_barrier)
        if route is AT_FOLLOWER:
            return reader.follower.start(query, recipient, index, max_query_time)
        if route is not HERE:
            raise WouldBlock  # Even if STALE: such a reply reports its age, so its encoding cannot be shared.
        if index and (waiter := query.wait(index, max_query_time, _LeaderRead(query, recipient).answer)):
            return waiter
        try:
            encoded = query.encode(recipient.encoder)
        except WouldBlock:
            return _LeaderRead(query, recipient).resume()
        QUERIES.add()
        return encoded


class _LeaderRead(msgspec.Struct, Generic[T]):
    """A read without a task that waits at the leader, which may have been deposed when the wait ends."""

    query: StateQuery
    recipient: Recipient[T]

    def _can_answer(self) -> bool:
        return not self.query.needs_call() and can_serve_reads(self.query.cache.context)

    def on_barrier(self, is_confirmed: bool) -> None:
        """Answer a consistent read; from the cache only if this server has confirmed its leadership."""
        if is_confirmed and self._can_answer():
            QUERIES.add()
            self.answer()
        else:
            self.recipient.resume()

    def answer(self) -> None:
        """Deliver the current reply."""
        started = time.perf_counter()
        try:
            encoded = self.query.encode(self.recipient.encoder)
        except WouldBlock:
            self.resume()
        except Exception as error:
            self.recipient.refuse(error)
        else:
            self.recipient.deliver(encoded, time.perf_counter() - started)

    def resume(self) -> Waiter:
        """Leave the reply to a child process, or to the new leader."""
        encode_long = partial(self.query.cache.encode_long, self.query, self.recipient.encoder)
        return self.recipient.resume(encode_long if self._can_answer() else None)
