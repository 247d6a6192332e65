"""Decides which reads of a client agent use views, and keeps a link to a server while any does."""

import asyncio
import contextlib
import functools
import logging
import math
import random
from collections.abc import Callable, Coroutine
from typing import Any, NoReturn, Protocol, cast

from agent.cluster.views.link import KEEP, Detour, Link, Subject, Waiter
from agent.cluster.views.rows import ROW_FIELDS, VIEW_METHODS, Criteria
from eventloop.offload import BudgetExceeded, run_or_offload, run_within_budget
from eventloop.tasks import Tasks
from model.codec.wire import WireError, pack
from model.errors import RpcError
from model.structs.base import Meta, Query
from rpc import views
from rpc.caller import Finish
from rpc.pool import Pool
from rpc.replies import (
    AT_FOLLOWER,
    FORWARD,
    ROW_BYTES,
    CachedQuery,
    Done,
    Encoder,
    ReadRoute,
    T,
    WouldBlock,
    bare_query,
    key_of,
)
from rpc.router import Router

log = logging.getLogger("lictor.client")

MAX_FILTER = 1000
"""Characters of a filter expression; longer ones are left to the servers, which do not compile them on their loop."""
ATTEMPTS = 32
"""Loop iterations that may work on a large response before it is left to a child process."""
RETRY = 1.0
"""Seconds after a lost stream, or after finding a server without views, until the next attempt."""
RETRY_REFUSED = 60.0
MOVE_AFTER = 900.0
"""Seconds, and up to as many again, after which the views move to the server that calls go to."""


class Calls(Protocol):
    """What views need of `agent.cluster.client.Client`."""

    datacenter: str
    router: Router
    pool: Pool

    @property
    def is_limited(self) -> bool:
        """Whether each read has to be counted against a rate limit."""

    def has_views(self, address: str) -> bool:
        """Return whether the server at `ip:port` is new enough."""

    def store_reply(self, key: bytes, reply: Any, size: int) -> None:
        """Keep a reply for the time when no server can be reached."""

    def take_detour(self, detour: Detour, method: str, args: Query, finish: Finish | None) -> Coroutine[Any, Any, Any]:
        """Go on with a read as a call."""


class ViewQuery:
    """A read that a view can answer. Implements the part of `rpc.replies.CachedQuery` that AT_FOLLOWER needs."""

    __slots__ = ("_calls", "_key", "criteria", "method", "subject")
    home = ""

    def __init__(self, calls: Calls, method: str, args: Query, subject: Subject) -> None:
        self._calls = calls
        self.method = method
        self._key = key_of(method, bare_query(args))
        self.subject = subject
        self.criteria = Criteria.of(method, args)

    @property
    def is_cacheable(self) -> bool:
        """Whether it may be answered without a call at this moment."""
        return not self._calls.is_limited

    def remember(self, reply: Meta) -> None:
        """Keep a reply for the time when no server can be reached."""
        rows = getattr(reply, ROW_FIELDS[self.method])
        self._calls.store_reply(self._key, reply, ROW_BYTES + (2 * rows.json_size if rows else 0))

    def _refuse(self, *args: Any) -> NoReturn:
        raise WouldBlock

    encode = encode_long = wait = _refuse


def _is_watcher(args: Query) -> bool:
    """Return whether a read blocks, or is the first of a client whose next ones will."""
    return bool(args.min_query_index or args.max_query_time)


async def finish_gradually(finish: Finish, reply: Meta) -> Any:
    """Apply `finish` to the reply of a view. Blocks keep what they have encoded, so each attempt gets further."""
    for _ in range(ATTEMPTS):
        with contextlib.suppress(BudgetExceeded):
            return run_within_budget(lambda: finish(reply))
        await asyncio.sleep(0)
    return await run_or_offload(lambda: finish(reply))


class ViewReads:
    """The views of a client agent. Implements `rpc.replies.DirectReads`: to HTTP, a view is like a follower."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._link: Link | None = None
        self._retry_at = -math.inf
        self._tasks = Tasks(log)
        self._encoded: dict[Encoder[Any], Any] = {}
        """The responses of the current round, which equal requests share."""

    @property
    def subscriptions(self) -> int:
        """The number of subscriptions."""
        return len(self._link or ())

    async def close(self) -> None:
        """End the stream for good."""
        self._retry_at = math.inf
        await self._tasks.close()

    def query(self, method: str, args: Query) -> ViewQuery | None:
        """Return the query of a call; None for one that no view can answer."""
        view_method = VIEW_METHODS.get(method)
        if view_method is None or args.require_consistent or len(args.filter) > MAX_FILTER:
            return None
        if (subject := views.subject_of(args, self._calls.datacenter)) is None:
            return None
        if method != view_method and getattr(subject, "with_unproxied", False):
            return None
        try:
            packed = pack(subject)
        except WireError:
            return None
        fits = len(view_method) + len(packed) <= views.MAX_ARGUMENTS
        return ViewQuery(self._calls, method, args, (view_method, packed)) if fits else None

    def route(self, method: str, args: Query) -> ReadRoute:
        """Return AT_FOLLOWER for a read that may use a view without a task.

        A stale read that is not a watcher's never does: it must not wait for a leader. Nor does one with `?max_stale`,
        whose handler has to check the age of what a detour returns.
        """
        is_for_call = args.require_consistent or args.max_stale_duration or (args.allow_stale and not _is_watcher(args))
        return FORWARD if is_for_call else AT_FOLLOWER

    def wait_for_barrier(self, wake: Callable[[bool], None]) -> NoReturn:
        """Raise WouldBlock: only servers have barriers."""
        raise WouldBlock

    async def read(self, method: str, args: Query) -> Meta | Detour | None:
        """Return the reply to a call, or how it goes on; None at once if it cannot use a view."""
        is_watcher = _is_watcher(args)
        if method not in VIEW_METHODS or (not is_watcher and (args.allow_stale or self._link is None)):
            return None
        query = self.query(method, args)
        if query is None or (link := self._find_link(query, is_watcher)) is None:
            return None
        result: asyncio.Future[Meta | Detour] = asyncio.get_running_loop().create_future()

        def done(outcome: Meta | Detour) -> None:
            if not result.done():  # Otherwise the task was cancelled.
                result.set_result(outcome)

        waiter = link.wait(query.subject, query.criteria, args.min_query_index, args.max_query_time, done)
        try:
            outcome = await result
        finally:
            waiter.cancel()
        if not isinstance(outcome, Detour):
            query.remember(outcome)
        return outcome

    def wait_at_follower(
        self, query: CachedQuery, encoder: Encoder[T], index: int, max_query_time: int, done: Done[T]
    ) -> Waiter:
        """Start a read without a task. Raises WouldBlock if it cannot use a view."""
        own = cast(ViewQuery, query)
        if (link := self._find_link(own, bool(index or max_query_time))) is None:
            raise WouldBlock
        respond = functools.partial(self._respond, own, encoder, done)
        return link.wait(own.subject, own.criteria, index, max_query_time, respond)

    def _respond(self, query: ViewQuery, encoder: Encoder[T], done: Done[T], outcome: Meta | Detour) -> None:
        if isinstance(outcome, Detour):
            done(None, functools.partial(self._calls.take_detour, outcome))
            return
        encoded = self._encoded.get(encoder)
        if encoded is None:
            query.remember(outcome)
            try:
                encoded = self._encoded[encoder] = run_within_budget(lambda: encoder.encode(outcome))[0]
            except (BudgetExceeded, Exception):  # A task does the slow work elsewhere, or reports the error.
                done(None, lambda method, args, finish: finish_gradually(finish, outcome))
                return
        done(encoded)

    # The link

    def _find_link(self, query: ViewQuery, is_watcher: bool) -> Link | None:
        """Return the link at which a read can wait; that of a watcher opens it."""
        if self._link is None and is_watcher:
            now = asyncio.get_running_loop().time()
            if now >= self._retry_at and (address := self._calls.router.pick(now)) is not None:
                self._retry_at = now + RETRY
                if self._calls.has_views(address):
                    self._link = Link(self._encoded.clear)
                    self._tasks.run("following views", self._run_link(self._link, address))
        return self._link if self._link is not None and self._link.accepts(query.subject, is_watcher) else None

    async def _run_link(self, link: Link, address: str) -> None:
        calls, clock = self._calls, asyncio.get_running_loop().time
        started, servers, pause = clock(), len(calls.router.servers), 0.0
        stay = MOVE_AFTER * (1 + random.random())

        def should_move() -> bool:
            age = clock() - started
            chose_too_early = age < KEEP and len(calls.router.servers) > servers  # Gossip reports them one by one.
            return (age >= stay or chose_too_early) and calls.router.pick(clock()) != address

        try:
            await link.run(functools.partial(calls.pool.open_stream, address, views.METHOD), should_move)
        except RpcError as error:
            log.warning("A server refused to send changes, so it is asked for whole replies: error=%s", error)
            pause = RETRY_REFUSED
        except OSError as error:
            log.debug("lost the changes from a server: address=%s error=%s", address, error)
            pause = RETRY
        finally:
            self._link = None
            self._encoded.clear()
            self._retry_at = max(self._retry_at, clock() + pause)
