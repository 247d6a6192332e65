"""Thousands of tasks that begin and end together, a few in each iteration of the event loop.

`asyncio.TaskGroup` cancels all its tasks at once, so the clean-up of two thousand would run before anything else. A
task group therefore keeps such tasks in a `StaggeredTaskGroup`, with one task of its own that ends with it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any

from eventloop.fairness import checkpoint, defer

CANCEL_BATCH = 50
"""Tasks cancelled per loop iteration."""


class StaggeredTaskGroup:
    """The tasks of one owner, which has to call `cancel`."""

    def __init__(self) -> None:
        self._members: set[asyncio.Task[None]] = set()
        self._failure: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task in a loop iteration that has time left."""
        try:
            await checkpoint()
        except BaseException:
            work.close()
            raise
        task = asyncio.get_running_loop().create_task(work)
        self._members.add(task)
        task.add_done_callback(self._on_done)
        return task

    async def failure(self) -> None:
        """Wait forever, or raise the exception of the first task that fails."""
        await asyncio.shield(self._failure)

    async def cancel(self, some: Iterable[asyncio.Task[None]] | None = None) -> None:
        """Cancel all tasks, or `some`, and wait until they have ended."""
        tasks = list(self._members if some is None else some)
        try:
            while tasks:
                batch = tasks[-CANCEL_BATCH:]
                for task in batch:
                    task.cancel()
                await asyncio.wait(batch)
                del tasks[-CANCEL_BATCH:]
        finally:
            for task in tasks:  # Cancel the remaining tasks even after an interruption.
                defer(task.cancel)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._members.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None and not self._failure.done():
            self._failure.set_exception(error)
            self._failure.exception()  # Mark it as retrieved.
