"""Spread short pieces of work that become due at the same moment over several turns of the event loop.

A hundred questions in one packet or a change that a thousand readers wait for wake as many tasks at once, and the loop
runs them all before anything else. So each piece begins with `await checkpoint()`, which returns at once while there is
time in this turn. Of those that have to wait, one continues in each further turn, in their order. Urgent
pieces go before the others: a write must not wait for the thousands of readers that the one before it woke.

Where there is no task, as when a thousand connections have data, `is_time_left` returns whether to begin, and `defer`
schedules a later call.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from weakref import WeakKeyDictionary

TURN = 0.001
"""Seconds of CPU time for which pieces of work begin one after the other before everybody else is served. A write
needs a dozen turns on its way."""
URGENT_TURN = 0.005
"""The same for urgent pieces that have waited."""
AT_ONCE = 32
"""Pieces of work that are called in a turn. Those for whom there is no time after all are called again."""


class _Scheduler:
    """The waiting and deferred work of one event loop."""

    def __init__(self) -> None:
        self.end = 0.0
        """CPU time of the thread at which the present turn has been long enough."""
        self._urgent_end = 0.0
        self._waiting: deque[asyncio.Future[bool]] = deque()
        self._urgent: deque[asyncio.Future[bool]] = deque()
        self._retries: list[asyncio.Future[bool]] = []
        """Those for whom there was no time left when it was their turn."""
        self._deferred: deque[Callable[[], object]] = deque()
        """What is to be called."""
        self._at_once = AT_ONCE
        """How many to wake: a few more than had time in the last turn, as waking the others is in vain."""
        self._is_scheduled = False

    def defer(self, loop: asyncio.AbstractEventLoop, work: Callable[[], object]) -> None:
        """Call `work` in a later turn that has time left."""
        self._deferred.append(work)
        self._schedule(loop)

    async def wait(self, loop: asyncio.AbstractEventLoop) -> None:
        """Wait for a later turn that has time left."""
        future = self._future_turn(loop)
        self._waiting.append(future)
        while not await future and time.thread_time() >= self.end:
            future = self._future_turn(loop)
            self._retries.append(future)

    async def wait_urgently(self, loop: asyncio.AbstractEventLoop) -> None:
        """Wait for a later turn, before those who `wait`."""
        self._urgent.append(future := self._future_turn(loop))
        while not (is_first := await future) and time.thread_time() >= self._urgent_end:
            self._urgent.append(future := self._future_turn(loop))
        if is_first:  # Their time begins now: sockets may have taken all of the turn's.
            self._urgent_end = time.thread_time() + URGENT_TURN

    def _future_turn(self, loop: asyncio.AbstractEventLoop) -> asyncio.Future[bool]:
        """Return a future for a later turn; its result is whether to continue in any case."""
        self._schedule(loop)
        return loop.create_future()

    def _schedule(self, loop: asyncio.AbstractEventLoop) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            loop.call_soon(self._start_turn, loop)

    def _start_turn(self, loop: asyncio.AbstractEventLoop) -> None:
        """Start a new turn: wake waiting tasks, then run deferred work."""
        self.end = time.thread_time() + TURN
        self._at_once = min(AT_ONCE, max(0, self._at_once - len(self._retries)) + 2)
        self._waiting.extendleft(reversed(self._retries))
        self._retries.clear()
        for queue, at_once in ((self._urgent, AT_ONCE), (self._waiting, self._at_once)):
            woken = 0
            while queue and woken < at_once:
                future = queue.popleft()
                if not future.done():  # Otherwise it was cancelled.
                    future.set_result(woken == 0)
                    woken += 1
        self._is_scheduled = False
        if self._waiting or self._urgent:
            self._schedule(loop)
        self._run_deferred(loop)

    def _run_deferred(self, loop: asyncio.AbstractEventLoop) -> None:
        """Run deferred work while there is time. The tasks that it wakes may take their time in the next turn."""
        try:
            for _ in range(min(AT_ONCE, len(self._deferred))):
                self._deferred.popleft()()
                if time.thread_time() >= self.end:
                    break
        finally:  # The loop reports a failure, and the rest still runs.
            if self._deferred:
                self._schedule(loop)


_schedulers: WeakKeyDictionary[asyncio.AbstractEventLoop, _Scheduler] = WeakKeyDictionary()


def _scheduler_of(loop: asyncio.AbstractEventLoop) -> _Scheduler:
    scheduler = _schedulers.get(loop)
    if scheduler is None:
        scheduler = _schedulers[loop] = _Scheduler()
    return scheduler


async def checkpoint(is_urgent: bool = False) -> None:
    """Continue in a turn of the loop that has time left: usually at once."""
    loop = asyncio.get_running_loop()
    scheduler = _scheduler_of(loop)
    # asyncio does not report the end of a turn. So the first piece after so much work waits, too, at next to no cost.
    if time.thread_time() >= scheduler.end + is_urgent * TURN:
        await (scheduler.wait_urgently if is_urgent else scheduler.wait)(loop)


def is_time_left() -> bool:
    """Return whether a piece of work may begin in this turn of the loop; otherwise pass it to `defer`."""
    return time.thread_time() < _scheduler_of(asyncio.get_running_loop()).end


def defer(work: Callable[[], object]) -> None:
    """Call `work` in a later turn of the loop that has time left, after what waits already."""
    loop = asyncio.get_running_loop()
    _scheduler_of(loop).defer(loop, work)
