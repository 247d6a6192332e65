"""Keeps the parts that transparent proxies share up to date, as the source of their dependency `SharedCalls`."""

import asyncio
from collections.abc import Awaitable, Callable, Set
from functools import partial
from typing import Any

from agent.proxies.composer import Composer, Follower, Results, Token
from eventloop.offload import BudgetExceeded, run_within_budget
from mesh.snapshot.calls.shared_parts import Calls, SharedCalls
from mesh.snapshot.calls.transparent import CallsComposition, compose_calls
from mesh.snapshot.dependencies import Dependency


class CallsSource:
    """One shared composition; implements `agent.proxies.composer.Source`.

    A change that leaves the summary as it is goes to `pass_on`, with the earlier calls: no proxy is composed for it.
    The changes that follow within the composer's interval wait, and leave together.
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
        self._resume_at = 0.0
        self.answer: Calls | None = None
        self.version = 0
        self.on_change: list[Callable[[], None]] = []
        self._last = CallsComposition()
        self._unanswered: Set[Dependency[Any]] = frozenset()
        """The followed dependencies that have never had a reply."""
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

    async def _publish(self, calls: Calls) -> None:
        previous, self.answer = self.answer, calls
        self.version += 1
        if previous is not None and previous.summary is calls.summary:
            self._resume_at = asyncio.get_running_loop().time() + self._composer.interval()
            await self._pass_on(previous, calls)
            return
        for callback in self.on_change:
            callback()
