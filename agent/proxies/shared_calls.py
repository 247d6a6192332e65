"""Keeps the parts that transparent proxies share up to date, as the source of their dependency `SharedCalls`."""

import asyncio
from collections.abc import Awaitable, Callable, Set
from functools import partial
from typing import Any

from msgspec.structs import replace

from agent.proxies.composer import Composer, Follower, Results, Token
from eventloop.offload import BudgetExceeded, run_within_budget
from mesh.snapshot.calls.allowed_upstreams import AllowedUpstreams, ClassUpstreams
from mesh.snapshot.calls.requests import with_allowed
from mesh.snapshot.calls.shared_parts import Calls, SharedCalls, Summary, intern
from mesh.snapshot.calls.transparent import CallsComposition, compose_calls
from mesh.snapshot.dependencies import Dependency

_NO_CLASS = Calls(Summary(lacks_class=True))


class CallsSource:
    """Implements `agent.proxies.composer.Source`.

    A change that leaves the summary as it is goes to `pass_on`, with the earlier calls: no proxy is composed for it.
    """

    error: Exception | None = None
    seconds_failing = 0.0
    is_confirmed = True

    def __init__(
        self,
        composer: Composer,
        wanted: SharedCalls,
        token: Token,
        pass_on: Callable[[Calls, Calls], Awaitable[None]],
    ) -> None:
        self._composer, self._wanted, self._pass_on = composer, wanted, pass_on
        self.answer: Calls | None = None
        self.version = 0
        self.on_change: list[Callable[[], None]] = []
        self.follower: Follower | None = Follower(wanted, self._compose, token, is_shared=True)
        composer.compose_soon(self.follower)

    def refresh_now(self) -> None:
        """Do nothing: its queries are sources of their own."""

    def confirm(self) -> None:
        """Do nothing, for the same reason."""

    def close(self) -> None:
        """Stop following."""
        if self.follower is not None:
            self._composer.remove(self.follower)
        self.follower = None

    async def _compose(self) -> None:
        """Bring the answer up to date."""
        raise NotImplementedError

    async def _publish(self, calls: Calls) -> None:
        previous, self.answer = self.answer, calls
        self.version += 1
        if previous is not None and previous.summary is calls.summary:
            await self._pass_on(previous, calls)
            return
        for callback in self.on_change:
            callback()


class ComposedCalls(CallsSource):
    """One shared composition. The changes that follow one within the composer's interval wait, and leave together."""

    _resume_at = 0.0
    _last = CallsComposition()
    _unanswered: Set[Dependency[Any]] = frozenset()
    """The followed dependencies that have never had a reply."""

    async def _compose(self) -> None:
        composer, follower = self._composer, self.follower
        if follower is None:
            return
        if (delay := self._resume_at - asyncio.get_running_loop().time()) > 0.002:
            composer.compose_later(follower, delay)
            return
        changed, follower.changed = follower.changed, set()
        # With the answers that others have, it seldom takes a second round.
        answers = composer.list_answers(follower.token)
        results = answers | composer.read(follower, self._unanswered) if self._unanswered else answers
        job = partial(compose_calls, self._wanted, results, self._last, changed)
        previous, self._last = self._last, CallsComposition()  # After a failure, `changed` would be incomplete.
        try:
            composition = run_within_budget(job)
        except BudgetExceeded:
            composition = await asyncio.to_thread(job)
        self._last = composition
        if self.follower is not None and composition.dependencies is not previous.dependencies:
            await self._follow(follower, composition, results)
        if self.follower is None:
            composer.remove(follower)
        elif composition.calls is not None and composition.calls is not self.answer:
            if self.answer is not None and self.answer.summary is composition.calls.summary:
                self._resume_at = asyncio.get_running_loop().time() + composer.interval()
            await self._publish(composition.calls)

    async def _follow(self, follower: Follower, composition: CallsComposition, results: Results) -> None:
        composer, dependencies = self._composer, composition.dependencies
        added = dependencies - follower.sources.keys()
        await composer.follow(follower, added)
        if self.follower is None:
            return
        if composition.calls is not None:
            composer.release(follower, dependencies)
        self._unanswered = follower.sources.keys() - composer.list_answers(follower.token).keys()
        current = composer.read(follower, added | self._unanswered)
        follower.changed.update(item for item in added if item in current and current[item] is not results.get(item))
        missing = len(dependencies.intersection(self._unanswered).difference(current))
        if missing or follower.changed:
            composer.await_replies(follower, missing)


class ClassCalls(CallsSource):
    """Follows the services that a class of callers may call, and the composition for those, in place of its proxies."""

    _current: SharedCalls | None = None
    """The dependency that the answer is from."""

    async def _compose(self) -> None:
        wanted, follower = self._wanted, self.follower
        if follower is None:
            return
        follower.changed.clear()
        assert wanted.allowed.caller_class is not None
        of_class = ClassUpstreams(wanted.profile.datacenter, wanted.allowed.caller_class, namespace=wanted.namespace)
        allowed = await self._read(follower, of_class)
        if allowed is None:
            return
        if isinstance(allowed, AllowedUpstreams) and allowed.reads_catalog:
            composed = intern(with_allowed(wanted, allowed, wanted.namespace))
            calls = await self._read(follower, composed)
        else:
            composed, calls = None, _NO_CLASS
        if calls is not None:
            self._current = composed
        self._composer.release(follower, {item for item in (of_class, composed, self._current) if item is not None})
        if calls is not None:
            await self._publish_changed(calls)

    async def _read(self, follower: Follower, dependency: Dependency[Any]) -> Any:
        """Follow a dependency, and return its result; None while there is none."""
        await self._composer.follow(follower, (dependency,))
        return self._composer.read(follower, (dependency,)).get(dependency)

    async def _publish_changed(self, calls: Calls) -> None:
        previous, summary = self.answer, calls.summary._replace(clusters={})
        if previous is not None and previous.summary == summary:
            if previous.outline is calls.outline and previous.endpoints is calls.endpoints:
                return
            summary = previous.summary
        await self._publish(replace(calls, summary=summary))
