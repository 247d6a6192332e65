"""`Reader`: routes a server's reads, and runs those that it answers itself."""

from collections.abc import Callable
from typing import Any, cast

from eventloop.fairness import checkpoint
from model.errors import RpcError
from model.structs.base import Query
from rpc.caller import Finish
from rpc.replies import AFTER_BARRIER, FORWARD, QUERIES, CachedQuery, Encoder, ReadRoute, T, Waiter
from server.query.barrier import SharedReadBarrier
from server.query.context import Context
from server.query.follower_reads import FollowerReads
from server.query.reads import can_serve_reads, has_other_leader, has_reached, run_read_barrier, was_restored_recently
from server.query.routing import route_read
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
        self.query = self.cache.query
        self.wait_for_barrier = SharedReadBarrier(self._confirm_leadership, self.cache.tasks).wait

    def route(self, method: str, args: Query, is_forwarded: bool = False) -> ReadRoute:
        """Return where a read is answered at this moment."""
        return route_read(method, args, can_serve_reads(self._context), self.follower, is_forwarded)

    def is_current(self, max_stale: float) -> bool:
        """Return whether a stale read that accepts this age in seconds is answered here."""
        route = route_read("", _STALE_READ, can_serve_reads(self._context), self.follower, False, max_stale)
        return route is not FORWARD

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

    def wait_at_follower(
        self, query: CachedQuery, encoder: Encoder[T], index: int, max_query_time: int, done: Callable[[T | None], None]
    ) -> Waiter:
        """Start a read whose route is AT_FOLLOWER. Raises RpcError, WouldBlock."""
        return self.follower.start(cast(StateQuery, query), encoder, index, max_query_time, done)
