"""One read barrier shared by all waiting reads, which are then answered from the reply cache.

A read only joins a round that begins after it arrived: an earlier round does not cover what was committed since.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable

from eventloop.tasks import Tasks

SLICE = 0.001
"""Seconds spent waking readers before yielding to other tasks."""


class _Waiter:
    """A read that waits for a round."""

    __slots__ = ("wake",)

    def __init__(self, wake: Callable[[bool], None]) -> None:
        self.wake: Callable[[bool], None] | None = wake

    def cancel(self) -> None:
        """Stop waiting."""
        self.wake = None


class SharedReadBarrier:
    """Runs one round after the other while reads wait."""

    def __init__(self, confirm: Callable[[], Awaitable[bool]], tasks: Tasks) -> None:
        self._confirm = confirm
        self._tasks = tasks
        self._waiters: list[_Waiter] = []
        self._task: asyncio.Task[None] | None = None

    def wait(self, wake: Callable[[bool], None]) -> _Waiter:
        """Call `wake(True)` once a round that begins from now on has succeeded; else `wake(False)`."""
        self._waiters.append(waiter := _Waiter(wake))
        if self._task is None:
            self._task = self._tasks.run("the read barrier", self._run_rounds())
        return waiter

    def resolve(self, passed: asyncio.Future[bool]) -> asyncio.Future[bool]:
        """Like `wait`, but set the result of a future; returns that future."""
        self.wait(lambda is_confirmed: None if passed.done() else passed.set_result(is_confirmed))
        return passed

    async def _run_rounds(self) -> None:
        try:
            while self._waiters:
                waiters, self._waiters = self._waiters, []
                is_confirmed = await self._confirm()
                if not is_confirmed:  # The next round would take as long.
                    waiters, self._waiters = waiters + self._waiters, []
                slice_end = time.perf_counter() + SLICE
                for waiter in waiters:
                    if time.perf_counter() > slice_end:
                        await asyncio.sleep(0)
                        slice_end = time.perf_counter() + SLICE
                    if waiter.wake is not None:
                        waiter.wake(is_confirmed)
        finally:
            self._task = None
