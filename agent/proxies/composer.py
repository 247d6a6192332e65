"""Follows the queries that compositions depend on, and repeats a composition when one of its results changes.

Each dependency has one source, shared by all compositions with the same dependency and token. That is a `LongPoll`,
which on a client agent may subscribe to a view, or else another composition.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Set
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from eventloop.fairness import Slices, checkpoint, defer
from eventloop.tasks import Tasks
from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import Unavailable
from model.errors import (
    AccessDenied,
    ClusterUnavailable,
    NotReadyForConsistentReads,
    QueryNotFound,
    RateLimited,
    RpcError,
    UnknownMethod,
)
from model.methods import METHODS

log = logging.getLogger("lictor.agent.proxy")

REPLY_TIMEOUT = 5.0
"""Seconds after which a proxy goes without a query that keeps failing, unless that would allow more."""
DEBOUNCE = 0.25
"""Seconds without a new reply after which a composition runs despite missing ones: it may no longer need them."""
MAX_INTERVALS = 10
"""How many intervals a result waits at most while others keep coming."""
_AVAILABILITY_ERRORS = (ClusterUnavailable, NotReadyForConsistentReads, RateLimited)
"""Errors that are independent of the query: a running proxy must not lose anything because of them."""

Token = str | None
"""None stands for any token that reads the whole catalog; see `agent.proxies.catalog_readers`."""
Results = dict[Dependency[Any], Any]


class Source(Protocol):
    """Keeps the result of a dependency fresh, as `LongPoll` does."""

    answer: Any
    version: int
    error: Exception | None
    on_change: list[Callable[[], None]]

    @property
    def seconds_failing(self) -> float:
        """See `LongPoll`."""

    @property
    def follower(self) -> "Follower | None":
        """The composition that gives its answers, if it is no query."""

    @property
    def is_confirmed(self) -> bool:
        """See `LongPoll`."""

    def confirm(self) -> None:
        """See `LongPoll`."""

    def refresh_now(self) -> None:
        """See `LongPoll`."""

    def close(self) -> None:
        """See `LongPoll`."""


class Follower:
    """A composition, and the dependencies that it follows with a token."""

    __slots__ = ("changed", "compose", "inner", "is_shared", "missing", "sources", "subject", "timer", "token")

    def __init__(
        self, subject: object, compose: Callable[[], Awaitable[None]], token: Token = "", is_shared: bool = False
    ) -> None:
        self.subject = subject
        """What it composes, for the log."""
        self.compose = compose
        self.token = token
        self.is_shared = is_shared
        """Whether others depend on it. It then runs before them, or each would be composed in vain first."""
        self.sources: dict[Dependency[Any], Followed] = {}
        self.inner: dict[Dependency[Any], Follower] = {}
        """The compositions among its sources."""
        self.changed: set[Dependency[Any]] = set()
        """The dependencies with new results. It clears this itself."""
        self.missing = 0
        """While its composition is blocked, the number of outstanding replies."""
        self.timer: asyncio.TimerHandle | None = None


@dataclass(slots=True)
class Followed:
    """A source, the token by which it is shared, its users, and its answer at its last change."""

    source: Source
    token: Token
    followers: dict[Follower, None]
    last_answer: Any = None


class Composer:
    """Runs compositions, one at a time."""

    def __init__(
        self,
        open_source: Callable[[Dependency[Any], Token], Source],
        choose_token: Callable[[Dependency[Any], Follower], Token],
        datacenter: str,
        synced: asyncio.Event | None,
        interval: Callable[[], float],
    ) -> None:
        """`open_source` starts to follow a dependency with the token from `choose_token`.

        Nothing is composed until `synced` is set. A result that can wait does so until no other has come for
        `interval()` seconds.
        """
        self._open_source, self._choose_token = open_source, choose_token
        self._datacenter = datacenter
        self._synced, self.interval = synced, interval
        self._held: dict[tuple[Dependency[Any], Token], None] = {}
        self._held_since = 0.0
        self._held_timer: asyncio.TimerHandle | None = None
        self.followed: dict[tuple[Dependency[Any], Token], Followed] = {}
        self._answers: dict[Token, Results] = {}
        """Those of all common dependencies that have one."""
        self._pending = OrderedDict[Follower, None]()
        self._running: Follower | None = None
        self._tasks = Tasks(log)
        self.task: asyncio.Task[None] | None = None
        self._is_stopped = False

    def stop(self) -> None:
        """Stop following and composing for good."""
        self._is_stopped = True
        self._tasks.cancel()
        for followed in list(self.followed.values()):
            followed.source.close()
        self.followed.clear()

    def compose_soon(self, follower: Follower) -> None:
        """Schedule a composition; changes that arrive together share one."""
        self._stop_waiting(follower)
        if self._is_stopped:
            return
        self._pending[follower] = None
        if follower.is_shared:
            self._pending.move_to_end(follower, last=False)
        if self.task is None or self.task.done():
            self.task = self._tasks.run("composing the snapshots of proxies", self._compose_all())

    def compose_later(self, follower: Follower, delay: float) -> None:
        """Schedule a composition in some seconds, unless a reply does that earlier."""
        follower.timer = asyncio.get_running_loop().call_later(delay, self.compose_soon, follower)

    def _stop_waiting(self, follower: Follower) -> None:
        follower.missing = 0
        if follower.timer is not None:
            follower.timer.cancel()
            follower.timer = None

    async def _compose_all(self) -> None:
        if self._synced is not None:
            await self._synced.wait()
        while self._pending:
            await asyncio.sleep(0)  # More replies may arrive in this iteration of the event loop.
            slices = Slices()
            while self._pending and not slices.is_over:
                follower, _ = self._pending.popitem(last=False)
                self._stop_waiting(follower)
                self._running = follower
                try:
                    await follower.compose()
                except Exception:
                    log.exception("cannot compose the snapshot of a proxy: proxy=%s", follower.subject)
                self._running = None
            await checkpoint()

    def is_busy(self, follower: Follower) -> bool:
        """Return whether a composition, or one that it depends on, has yet to take in some reply."""
        return self._has_news(follower) or any(map(self.is_busy, follower.inner.values()))

    def _has_news(self, follower: Follower) -> bool:
        if follower.changed or follower.missing or follower in self._pending or follower is self._running:
            return True
        return any(follower in self.followed[key].followers for key in self._held if key in self.followed)

    def list_queries(self, follower: Follower, visited: set[Follower]) -> Iterator[Source]:
        """Yield the blocking queries in this datacenter behind a composition, except those of the `visited` ones."""
        visited.add(follower)
        for dependency, followed in list(follower.sources.items()):
            if (inner := followed.source.follower) is not None:
                yield from self.list_queries(inner, visited) if inner not in visited else ()
            elif dependency.method and not dependency.poll and self._is_local(dependency):
                yield followed.source

    def _is_local(self, dependency: Dependency[Any]) -> bool:
        return getattr(dependency, "datacenter", self._datacenter) == self._datacenter

    def await_replies(self, follower: Follower, count: int) -> None:
        """Compose a changed follower once some more replies have arrived, or after a short pause without one."""
        if count <= 0:
            self.compose_soon(follower)
            return
        self._stop_waiting(follower)
        self._pending.pop(follower, None)
        follower.missing = count
        if follower.changed:
            self.compose_later(follower, DEBOUNCE)

    def _on_change(self, dependency: Dependency[Any], token: Token) -> None:
        if (followed := self.followed.get((dependency, token))) is None:
            return
        if followed.source.version and dependency.is_common(self._datacenter):
            self._answers.setdefault(token, {})[dependency] = followed.source.answer
        earlier, followed.last_answer = followed.last_answer, followed.source.answer
        if (
            earlier is None
            or followed.source.error is not None
            or not dependency.can_wait(earlier, followed.last_answer)
        ):
            self._notify(dependency, followed)
            return
        loop, interval = asyncio.get_running_loop(), self.interval()
        if self._held_timer is None:
            self._held_since = loop.time()
        else:
            self._held_timer.cancel()
        self._held[dependency, token] = None
        end = min(loop.time() + interval, self._held_since + MAX_INTERVALS * interval)
        self._held_timer = loop.call_at(end, self._notify_held)

    def _notify_held(self) -> None:
        held, self._held, self._held_timer = self._held, {}, None
        for key in filter(self.followed.__contains__, held):
            self._notify(key[0], self.followed[key])

    def _notify(self, dependency: Dependency[Any], followed: Followed) -> None:
        for follower in followed.followers:
            follower.changed.add(dependency)
            self.await_replies(follower, follower.missing - 1)

    def list_answers(self, token: Token) -> Results:
        """Return the answers that any follower has got for common dependencies with a token."""
        return dict(self._answers.get(token, ()))

    async def follow(self, follower: Follower, dependencies: Iterable[Dependency[Any]]) -> None:
        """Follow some more dependencies."""
        slices = Slices()
        for dependency in dependencies:
            if slices.is_over:  # A gateway has thousands.
                await slices.pause()
            if self._is_stopped:
                return
            token = self._choose_token(dependency, follower)
            if (followed := self.followed.get((dependency, token))) is None:
                followed = self.followed[dependency, token] = Followed(self._open_source(dependency, token), token, {})
                followed.source.on_change.append(partial(self._on_change, dependency, token))
            followed.followers[follower] = None
            follower.sources[dependency] = followed
            if followed.source.follower is not None:
                follower.inner[dependency] = followed.source.follower

    def read(self, follower: Follower, dependencies: Iterable[Dependency[Any]]) -> Results:
        """Return the results of some followed dependencies, except those that are still awaited."""
        results = {}
        for dependency in dependencies:
            source = follower.sources[dependency].source
            if source.version:
                results[dependency] = source.answer
            elif dependency.is_optional and isinstance(source.error, UnknownMethod):
                results[dependency] = dependency.extract(METHODS[dependency.method].reply())
            elif source.error is not None and self._gives_up(follower, dependency, source):
                results[dependency] = Unavailable(f"{dependency}: {source.error}")
        return results

    def _gives_up(self, follower: Follower, dependency: Dependency[Any], source: Source) -> bool:
        """Return whether a failed query is no longer awaited. A proxy must lose nothing because servers are away."""
        if isinstance(source.error, AccessDenied):
            return follower.token is not None  # Otherwise it is about another proxy's token.
        if isinstance(source.error, QueryNotFound):
            return True
        servers_unavailable = not isinstance(source.error, RpcError) or isinstance(source.error, _AVAILABILITY_ERRORS)
        if servers_unavailable and getattr(dependency, "datacenter", "") == self._datacenter:
            return False
        if (remaining := REPLY_TIMEOUT - source.seconds_failing) > 0:
            asyncio.get_running_loop().call_later(remaining + 0.01, self._retry, follower, dependency)
        return remaining <= 0

    def _retry(self, follower: Follower, dependency: Dependency[Any]) -> None:
        if dependency in follower.sources:
            follower.changed.add(dependency)
            self.compose_soon(follower)

    def release(self, follower: Follower, kept: Set[Dependency[Any]] = frozenset()) -> None:
        """Stop following all but some dependencies, and close the sources that become unused."""
        for dependency in follower.sources.keys() - kept:
            followed = follower.sources.pop(dependency)
            follower.inner.pop(dependency, None)
            source, token, followers = followed.source, followed.token, followed.followers
            del followers[follower]
            if not followers and self.followed.pop((dependency, token), None) is not None:
                answers = self._answers.get(token, {})
                answers.pop(dependency, None)
                if not answers:
                    self._answers.pop(token, None)
                source.on_change.clear()
                defer(source.close)  # A gateway has thousands, and each close costs a loop iteration.

    def remove(self, follower: Follower) -> None:
        """Forget a follower."""
        self._stop_waiting(follower)
        self._pending.pop(follower, None)
        self.release(follower)
