"""Background tasks whose failures are always logged.

A task that is never awaited never reports its exception, and its work silently stops. `Tasks` has an owner that
closes it, and logs each failure with the name of the work.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from eventloop.supervisor import start_background_task, supervise

MAX_VISITED = 5000
"""Up to this many tasks, `count_tasks` inspects each one, at a microsecond per task."""


def count_tasks() -> int:
    """Return the number of tasks in the process; above `MAX_VISITED`, finished but still referenced ones count too."""
    # Before Python 3.14, the only public API iterates over all tasks in Python.
    known = sum(len(getattr(asyncio.tasks, name, ())) for name in ("_all_tasks", "_scheduled_tasks"))
    return known if known > MAX_VISITED else len(asyncio.all_tasks())


class Tasks:
    """The background tasks of one owner, which end with it; failures go to `log`."""

    def __init__(self, log: logging.Logger) -> None:
        self._log = log
        self._running: set[asyncio.Task[None]] = set()

    def __len__(self) -> int:
        return len(self._running)

    def run(self, what: str, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine once; `what` names it in the log if it fails."""
        self._track(what, start_background_task(what, work))

    def keep(self, what: str, work: Callable[[], Awaitable[None]]) -> None:
        """Run work that never finishes on its own. After a failure it is restarted with backoff."""
        self._track(what, supervise(what, work))

    async def close(self) -> None:
        """Cancel all tasks, and wait until they have ended."""
        tasks = [task for task in self._running if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _track(self, what: str, task: asyncio.Task[None]) -> None:
        self._running.add(task)
        task.add_done_callback(lambda task: self._on_done(what, task))

    def _on_done(self, what: str, task: asyncio.Task[None]) -> None:
        self._running.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._log.error("%s failed", what, exc_info=error)
