"""The query path of all reads: consistency, blocking, and the metadata of replies.

However long a read takes, it does not block the event loop: see `eventloop.offload`. The conversion of its reply
(`Finish`: to JSON, say) runs in the same place, so that the reply need not be transferred row by row.
"""

import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import msgspec

from eventloop.fairness import checkpoint
from eventloop.offload import BudgetExceeded, Unanswered, run_or_offload, run_within_budget
from model.acl.authorizer import ANONYMOUS_SECRET
from model.errors import RpcError
from model.go.durations import SECOND
from model.metrics import METRICS
from model.structs.base import Meta, Query
from rpc.caller import Finish
from rpc.replies import QUERIES, WouldBlock
from server.query.context import Context
from server.query.registry import READS
from server.query.writes import confirm_leadership

if TYPE_CHECKING:
    from server.query.state_cache import StateReply

SETTLING = 10.0
"""Seconds after a restore during which clients may still send an older index, as they pause between queries."""
_CONSISTENT_READ_TIMES = METRICS.sample("rpc.consistentRead")


class Refusal(NamedTuple):
    """The result of a read that refused its arguments before it read the state: the reply keeps zero metadata."""

    reply: Meta


class Finished(NamedTuple):
    """The result of applying a `Finish` to a reply."""

    value: Any


class Deposed(Exception):
    """Another server became the leader while a read was waiting here; the new leader must answer it."""


T = TypeVar("T")


async def run_read(context: Context, method: str, args: Query, finish: Finish | None = None) -> Any:
    """Run a read on this server, which leads or may return a stale reply.

    Returns the reply, or with `finish` a Finished. Raises Deposed.

    A blocking read (`min_query_index` above 0) returns when its index has passed that, or with the current reply when
    its wait ends; up to a sixteenth of the wait is added as jitter, so that watchers do not return in step.
    """
    QUERIES.add()
    await checkpoint()  # An agent with many proxies starts its queries all at once.
    if args.require_consistent:
        await run_read_barrier(context)
    cached = None
    if args.min_query_index > 0:
        cached = await context.replies.wait(method, args, await _may_be_foreign_index(context, args.min_query_index))
        await checkpoint()  # One change may wake thousands.
        await context.acl.prepare(args.token)
        if not args.allow_stale and has_other_leader(context):
            raise Deposed
    return await make_reply(context, method, args, cached, finish)


def make_reply(
    context: Context,
    method: str,
    args: Query,
    cached: "StateReply | None",
    finish: Finish | None,
    as_leader: bool = False,
) -> Awaitable[Any]:
    """Return the current reply to a read, which may be `cached`; with `finish` a Finished. Raises RpcError."""

    def compute_reply() -> Any:
        if cached is not None and cached.is_current:
            reply = cached.with_meta(as_leader)
        else:
            reply = with_meta(context, args, READS[method](context, args, None), as_leader)
        return reply if finish is None else Finished(finish(reply))

    return compute(compute_reply)


async def run_read_barrier(context: Context) -> None:
    """Confirm leadership, and wait until all committed entries are applied. Raises NotLeader, RpcError."""
    started = time.perf_counter()
    await confirm_leadership(context)
    _CONSISTENT_READ_TIMES.add((time.perf_counter() - started) * 1000.0)


def was_restored_lately(context: Context) -> bool:
    """Return whether clients may still send an index from before a restore."""
    return context.fsm.store.clock() - context.fsm.replaced_at < SETTLING


async def _may_be_foreign_index(context: Context, index: int) -> bool:
    """Return whether a client's index may be from before a restore, or from servers that lost their disks.

    Such a client gets the current index, and waits from there. Without a restore only the leader can determine this, as
    followers may lag behind the commit index.
    """
    raft, fsm = context.raft, context.fsm
    if was_restored_lately(context):
        return True
    if not can_serve_reads(context) or index <= raft.applied_index + fsm.index_offset:
        return False
    await run_read_barrier(context)
    return index > raft.applied_index + fsm.index_offset


def compute_now(question: Callable[[], T]) -> T:
    """Run a query against the state in this loop iteration, and return its result. Raises WouldBlock."""
    try:
        return run_within_budget(question)
    except BudgetExceeded:
        raise WouldBlock from None


async def compute(question: Callable[[], T]) -> T:
    """Run a query against the state. Raises RpcError, including when it takes too much time or memory."""
    try:
        return await run_or_offload(question)
    except Unanswered as error:
        raise RpcError(f"the answer cannot be made: {error}") from None


def can_serve_reads(context: Context) -> bool:
    """Return whether this server may answer in the default mode by itself, as far as it knows.

    False until the first leader has written the tokens that every cluster has: no token would be valid.
    """
    raft = context.raft
    return raft.is_leader and raft.ready_for_reads and context.acl.ready


def has_other_leader(context: Context) -> bool:
    """Return whether another server is known to be the leader."""
    return not context.raft.is_leader and context.raft.leader is not None


def seconds_to_wait(context: Context, max_query_time: int) -> float:
    """Return how long a blocking read waits, given its wait in nanoseconds (0: the default)."""
    limits = context.limits
    seconds = max_query_time / SECOND if max_query_time > 0 else limits.default_query_time
    seconds = min(seconds, limits.max_query_time)
    return seconds + seconds / 16 * context.random()


def with_meta(context: Context, args: Query, reply: Any, as_leader: bool = False) -> Any:
    """Return a read's reply with the metadata about the leader and hidden rows, if its type has metadata.

    `as_leader`: this follower has made sure that the reply is as good as the leader's.
    """
    if isinstance(reply, Refusal):
        return reply.reply
    if not isinstance(reply, Meta):
        return reply
    raft = context.raft
    if reply.results_filtered_by_acls and args.token in ("", ANONYMOUS_SECRET):
        # Do not reveal to anonymous callers that there are hidden rows.
        reply = msgspec.structs.replace(reply, results_filtered_by_acls=False)
    if as_leader or (raft.is_leader and not raft.staleness):
        if reply.index > 0:
            return msgspec.structs.replace(reply, known_leader=True)
        return msgspec.structs.replace(reply, known_leader=True, index=1)
    return msgspec.structs.replace(
        reply,
        index=max(reply.index, 1),
        known_leader=raft.leader is not None,
        last_contact=int(raft.staleness * SECOND),
    )
