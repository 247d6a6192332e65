"""Keep a reply from the cluster fresh: query, wait for a change, query again.

All code that depends on the cluster's state for longer than one query uses this, so the pitfalls of such a loop are
handled in one place: an index that goes backwards, a server that does not block, and failures, which are reported once
and retried with jittered backoff. If the caller offers a subscription, it replaces the loop while it lasts.
"""

import abc
import asyncio
import contextlib
import inspect
import logging
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Generic, NamedTuple, NoReturn, TypeVar

import msgspec

from eventloop.backoff import UP_TO_HALF_LESS, Backoff
from eventloop.change_counter import ChangeCounter
from eventloop.fairness import checkpoint
from eventloop.tasks import Tasks
from model.errors import NoServers, RpcError
from model.go.durations import SECOND
from model.load import USAGE
from model.structs.base import Query, index_of
from rpc.caller import Caller
from rpc.replies import Waiter, Work

log = logging.getLogger("lictor.rpc")

T = TypeVar("T")
R = TypeVar("R")
OnReply = Callable[[Any], None]
OnEnd = Callable[[Work[Any]], None]


class PollSettings(NamedTuple):
    """When a long poll queries; all times in seconds.

    Servers block a query for up to `wait`, until the reply changes; queries that cannot block are sent every `poll`.
    `least` is the minimum interval between queries, however fast the replies change. After failures the delay doubles
    each time, from `first_pause` up to `longest_pause`.
    """

    wait: float = 300.0
    poll: float = 0.0
    least: float = 0.05
    first_pause: float = 0.25
    longest_pause: float = 15.0


class SubscribingCaller(abc.ABC):
    """A caller that can pass on the changes of some reads without being asked again."""

    @abc.abstractmethod
    def subscribe(self, method: str, args: Query, least: float, on_reply: OnReply, on_end: OnEnd) -> Waiter | None:
        """Pass on the replies that a blocking query would get if it were repeated at most every `least` seconds.

        Indexes never go back. `on_end` gets the rest of the current query, and must cancel the subscription. Returns
        None if the query has to be a call.
        """


class Done(Exception):
    """Raised by a reply or failure callback to stop following."""


def _stop(*args: object) -> NoReturn:
    raise Done


async def _fail(error: Exception) -> NoReturn:
    raise error


class LongPoll(Generic[T]):
    """One reply, kept fresh for all its readers.

    `request()` returns the arguments of each query, so a token in them may change. `take(reply)` converts a reply to
    the stored value; if it fails, the reply counts as not received. `failed(error)` is called on every failure. Both
    may be coroutines. `what` names the reply in the log.
    """

    def __init__(
        self,
        caller: Caller,
        method: str,
        request: Callable[[], Query],
        take: Callable[[Any], T | Awaitable[T]],
        what: str,
        failed: Callable[[Exception], Awaitable[None] | None] = lambda error: None,
        poll_settings: PollSettings = PollSettings(),
    ) -> None:
        self._caller = caller
        self._method = method
        self._request = request
        self._take = take
        self.what = what
        self._failed = failed
        self.poll_settings = poll_settings
        self.answer: T | None = None
        """The latest result of `take`."""
        self.version = 0
        """Incremented whenever the answer changes; 0 until there is one."""
        self.error: Exception | None = None
        """Why there is no fresh answer at the moment."""
        self._index = 0
        """The index of the latest answer."""
        self._needs_leader = False
        """Whether the last reply was older than the current answer, so that only the leader can settle it."""
        self._requested_confirmations = self._confirmations = 0
        """How often `confirm` was called: until now, and when the last successful query began."""
        self._failing_since: float | None = None
        self.on_change: list[Callable[[], None]] = []
        """Called when the answer changes, and when the first query fails."""
        self._notifications = ChangeCounter()
        self._scope: asyncio.Timeout | None = None
        self._is_outdated = False
        """Whether `refresh_now` was called since the last query began."""
        self._tasks = Tasks(log)
        self._task: asyncio.Task[None] | None = None
        """The latest run of the loop; None unless this is between `start` and `close`."""
        self._subscription: Waiter | None = None
        """While there is one, the loop does not run, `error` is None, and `_index` is not 0."""

    def start(self, index: int = 0) -> None:
        """Follow in the background until `close`; a second start has no effect.

        `index` is the index of a reply that the caller already has.
        """
        if not self.running:
            self._start_loop(index)

    def _start_loop(self, index: int, rest: Work[Any] | None = None) -> None:
        self._unsubscribe()
        self._task = self._tasks.run(f"following {self.what}", self.run(index, rest))

    @property
    def seconds_failing(self) -> float:
        """Seconds for which queries have been failing to get a fresh reply."""
        return 0.0 if self._failing_since is None else asyncio.get_running_loop().time() - self._failing_since

    @property
    def running(self) -> bool:
        """Whether the reply is kept fresh."""
        return self._subscription is not None or (self._task is not None and not self._task.done())

    def close(self) -> None:
        """Stop following permanently; the last reply is kept."""
        self._unsubscribe()
        self._tasks.cancel()
        self._task = None
        # Callbacks usually refer to the owner of this long poll, and tracebacks to itself. Such cycles would keep
        # both until a full collection.
        self._request = self._take = self._failed = _stop
        self.on_change = []
        if self.error is not None:
            self.error.__traceback__ = None

    def refresh_now(self) -> None:
        """Query at once, as after a change of the token. A query in flight is cancelled."""
        if self._subscription is not None:
            self._start_loop(0)
            return
        self._is_outdated = True  # The reply may arrive, or the pause end, before the cancellation.
        if self._scope is not None and not self._scope.expired():
            self._scope.reschedule(asyncio.get_running_loop().time())

    def confirm(self) -> None:
        """Query the leader's state at once: silence does not show that the answer is current."""
        self._requested_confirmations += 1
        self.refresh_now()

    @property
    def is_confirmed(self) -> bool:
        """Whether the answer has all changes from before the last call of `confirm`."""
        return self._confirmations == self._requested_confirmations

    async def wait(self, version: int, seconds: float | None = None) -> bool:
        """Wait for a later version, or the first failure; return whether there is a later version."""
        if self.version == version and not (version == 0 and self.error is not None):
            await self._notifications.wait(seconds=seconds)
        return self.version != version

    async def run(self, index: int = 0, rest: Work[Any] | None = None) -> None:
        """Follow until cancelled, or until a callback raises Done. `rest` takes the place of the first query."""
        USAGE.set(None)  # A request may have started this task, but its queries are the agent's own, and not limited.
        failures, self._index = 0, max(self._index, index)
        while True:
            try:
                first, rest = rest, None
                index, pause = await self._poll_once(index, first)
                if failures:
                    log.info("resumed watching %s", self.what)
                failures = 0
            except Done:
                return
            except _Interrupted:
                continue
            except Exception as error:
                if self.can_repeat(error):
                    await asyncio.sleep(self.poll_settings.least)
                    index = 0
                    continue
                try:
                    await self._handle_failure(error, failures)
                except Done:
                    return
                # Retrying without servers puts no load on any, and a new one may appear.
                has_no_servers = isinstance(error, NoServers)
                backoff = Backoff(self.poll_settings.first_pause, self.poll_settings.longest_pause, UP_TO_HALF_LESS)
                index, failures, pause = 0, failures + 1, backoff.delay_after(0 if has_no_servers else failures)
            if pause > 0:
                with contextlib.suppress(_Interrupted):
                    await self._interruptible(asyncio.sleep(pause))

    def can_repeat(self, error: Exception) -> bool:
        """Return whether an error does not count, because the next query will differ. For subclasses."""
        return False

    async def _poll_once(self, index: int, rest: Work[Any] | None) -> tuple[int, float]:
        """Query once and handle the reply; return the index to wait from, and how long to pause."""
        await checkpoint()  # A proxy with many upstreams has hundreds of queries at once.
        if self._is_outdated:
            self._is_outdated, index, rest = False, 0, None
        loop, poll_settings = asyncio.get_running_loop(), self.poll_settings
        started = loop.time()
        args = request = self._request()
        if not poll_settings.poll:
            args = msgspec.structs.replace(
                args, min_query_index=index, max_query_time=args.max_query_time or round(poll_settings.wait * SECOND)
            )
        confirmations = self._requested_confirmations
        if self._needs_leader or not self.is_confirmed:
            args = msgspec.structs.replace(args, allow_stale=False, require_consistent=True)
        if index and rest is None and self._subscribe(request, args):
            raise Done
        reply = await self._interruptible(self._caller.call(self._method, args) if rest is None else rest())
        reply_index = index_of(reply)
        if args.allow_stale and reply_index < self._index:
            # A server that has just started may lag behind the one queried before. If the state really has gone back,
            # because a snapshot was restored, the leader will confirm it.
            self._needs_leader = True
            return 0, poll_settings.least
        self._needs_leader = False
        result = self._take(reply)
        self._accept(await result if inspect.isawaitable(result) else result)
        self._index, self._confirmations = reply_index, confirmations
        if poll_settings.poll:
            return 0, poll_settings.poll * random.uniform(0.9, 1.1)
        # An unchanged reply that came back quickly is from a server that does not block queries.
        min_interval = 1.0 if reply_index == index and rest is None else poll_settings.least
        return reply_index if reply_index >= index else 0, min_interval - (loop.time() - started)

    def _subscribe(self, request: Query, args: Query) -> bool:
        """Replace a blocking query by a subscription, unless `run` is awaited or `take` needs a task."""
        caller, least = self._caller, self.poll_settings.least
        if isinstance(caller, SubscribingCaller) and self._task and not inspect.iscoroutinefunction(self._take):
            on_reply = partial(self._on_reply, request)
            self._subscription = caller.subscribe(self._method, args, least, on_reply, self._on_end)
        return self._subscription is not None

    def _unsubscribe(self) -> None:
        if self._subscription is not None:
            self._subscription.cancel()
            self._subscription = None

    def _on_reply(self, request: Query, reply: Any) -> None:
        try:
            result = self._take(reply)
            assert not inspect.isawaitable(result)
            self._accept(result)
            self._index = index_of(reply)
            if self._request() != request and self._subscription is not None:
                self._start_loop(self._index)
        except Done:
            self._unsubscribe()
        except Exception as error:
            if self._subscription is not None:
                self._start_loop(0, partial(_fail, error))  # The loop reports it, and retries.

    def _on_end(self, rest: Work[Any]) -> None:
        self._start_loop(self._index, rest)

    async def _interruptible(self, awaitable: Awaitable[R]) -> R:
        """Await something unless `refresh_now` is called. Raises _Interrupted."""
        scope = self._scope = asyncio.timeout(None)
        try:
            async with scope:
                return await awaitable
        except TimeoutError:
            if scope.expired():
                raise _Interrupted from None
            raise
        finally:
            self._scope = None
            del scope  # Break the reference cycle of scope, task, exception and frame.

    def _accept(self, answer: T) -> None:
        self.error = self._failing_since = None
        if self.version and answer == self.answer:
            return
        self.answer = answer
        self.version += 1
        self._notify()

    async def _handle_failure(self, error: Exception, failures: int) -> None:
        """Log and report a failure. Raises Done."""
        if not isinstance(error, RpcError | OSError):
            log.error("following %s failed", self.what, exc_info=error)
        elif failures == 0:
            log.warning("cannot watch %s: %s", self.what, error)
        else:
            log.debug("still cannot watch %s: %s", self.what, error)
        self.error = error
        if self._failing_since is None:
            self._failing_since = asyncio.get_running_loop().time()
        result = self._failed(error)
        if result is not None:
            await result
        if not self.version:
            self._notify()

    def _notify(self) -> None:
        self._notifications.advance()
        for callback in self.on_change:
            callback()


class _Interrupted(Exception):
    """`refresh_now` was called: query at once."""
