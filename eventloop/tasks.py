"""Every task has an owner, ends with it, and cannot fail in silence.

A task belongs to an `asyncio.TaskGroup` if its failure should end its siblings, and otherwise to a `Tasks`: that of an
object, which closes it when it stops, or that of a function, in `async with`. No other code creates tasks.
"""

import asyncio
import contextvars
import logging
import signal
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Self, TypeVar

from eventloop.backoff import Backoff
from eventloop.signals import handle_signal
from model.load import USAGE
from model.metrics import METRICS

log = logging.getLogger("lictor.eventloop")

T = TypeVar("T")

_FAILED = METRICS.counter("tasks.failed")
FIRST_PAUSE = 1.0
LONGEST_PAUSE = 60.0
RESET_AFTER = 300.0
"""In seconds: the initial restart delay, the maximum delay, and the failure-free time that resets the delay."""
MAX_VISITED = 5000
"""Up to this many tasks, `count_tasks` inspects each one, at a microsecond per task."""


class Tasks:
    """The tasks of one owner; failures go to `log`."""

    __slots__ = ("_log", "_running")

    def __init__(self, log: logging.Logger = log) -> None:
        self._log = log
        self._running: dict[asyncio.Task[Any], None] = {}
        """A dictionary, so that tasks are cancelled in the order of their start, and simulations are repeatable."""

    def __len__(self) -> int:
        return len(self._running)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *details: object) -> None:
        if kind is GeneratorExit:  # A coroutine that is being discarded may not wait.
            self.cancel()
        else:
            await self.close()

    def run(self, what: str, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run background work; `what` names it in the log if it fails.

        It is the agent's own work, outside the accounting and limits of the request that caused it.
        """
        context = None
        if USAGE.get() is not None:
            context = contextvars.copy_context()
            context.run(USAGE.set, None)
        task = asyncio.get_running_loop().create_task(work, name=what, context=context)
        self._running[task] = None
        task.add_done_callback(self._on_done)
        return task

    def keep(self, what: str, work: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        """Run background work until it returns. After a failure it is restarted, with exponential backoff."""
        return self.run(what, _restart_on_failure(what, work))

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run part of the caller's own work. The caller takes the result; asyncio logs an exception that it leaves."""
        task = asyncio.get_running_loop().create_task(work)
        self._running[task] = None
        task.add_done_callback(self._running.pop)
        return task

    def cancel(self) -> None:
        """Cancel all tasks, for callers that cannot wait."""
        for task in self._running:
            task.cancel()

    async def wait(self) -> None:
        """Wait until the present tasks have ended, except the calling one. Cancelling this leaves them running."""
        if others := self._list_others():
            await asyncio.wait(others)

    async def close(self) -> None:
        """Cancel all tasks except the calling one, and wait until they have ended."""
        for task in self._list_others():
            task.cancel()
        await self.wait()

    def _list_others(self) -> list[asyncio.Task[Any]]:
        current = asyncio.current_task()
        return [task for task in self._running if task is not current]

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        del self._running[task]
        if not task.cancelled() and (error := task.exception()) is not None:
            self._log.error("%s failed", task.get_name(), exc_info=error)


async def race(*works: Coroutine[Any, Any, Any]) -> Any:
    """Run coroutines until one ends, and cancel the others. Returns or raises what the first one did."""
    async with Tasks() as tasks:
        started = [tasks.start(work) for work in works]
        try:
            done, _ = await asyncio.wait(started, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in started:
                if task.done() and not task.cancelled():
                    task.exception()  # One cause may end several, and the caller too: that is not worth a log entry.
        return next(task for task in started if task in done).result()


async def run_until_signal(work: Coroutine[Any, Any, T]) -> T | None:
    """Return the result of a program's main coroutine; None if SIGINT or SIGTERM has cancelled it."""
    async with Tasks() as tasks:
        task = tasks.start(work)
        for number in (signal.SIGINT, signal.SIGTERM):
            handle_signal(number, task.cancel)
        await asyncio.wait((task,))
        return None if task.cancelled() else task.result()


def count_tasks() -> int:
    """Return the number of tasks in the process; above `MAX_VISITED`, finished but still referenced ones count too."""
    # Before Python 3.14, the only public API iterates over all tasks in Python.
    known = sum(len(getattr(asyncio.tasks, name, ())) for name in ("_all_tasks", "_scheduled_tasks"))
    return known if known > MAX_VISITED else len(asyncio.all_tasks())


async def _restart_on_failure(name: str, work: Callable[[], Awaitable[None]]) -> None:
    clock, backoff = asyncio.get_running_loop().time, Backoff(FIRST_PAUSE, LONGEST_PAUSE)
    while True:
        started = clock()
        try:
            await work()
            return
        except Exception:
            _FAILED.add()
            if clock() - started > RESET_AFTER:
                backoff.reset()
            pause = backoff.next_delay()
            log.exception("%s failed; restarting in %g s", name, pause)
        await asyncio.sleep(pause)
