"""Restart background work after failures."""

import asyncio
import contextvars
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from eventloop.backoff import Backoff
from model.load import USAGE
from model.metrics import METRICS

log = logging.getLogger("lictor.eventloop")

_FAILED = METRICS.counter("tasks.failed")
FIRST_PAUSE = 1.0
LONGEST_PAUSE = 60.0
RESET_AFTER = 300.0
"""In seconds: the initial restart delay, the maximum delay, and the failure-free time that resets the delay."""


def supervise(name: str, work: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
    """Run `work()` until it returns or the task is cancelled.

    If it raises, the exception is logged under `name`, and it is restarted with exponential backoff.
    """
    return start_background_task(name, _restart_on_failure(name, work))


def start_background_task(name: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Run a coroutine as the agent's own work, outside the accounting and limits of the request that caused it."""
    context = contextvars.copy_context()
    context.run(USAGE.set, None)
    return asyncio.get_running_loop().create_task(work, name=name, context=context)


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
