"""Waits for a condition by polling it. The deadline only ends a hang; it is no assertion about time."""

import asyncio
import http.client
import subprocess
import time
from collections.abc import Callable
from typing import Any

DEADLINE = 90
NOT_READY = (OSError, AssertionError, LookupError, ValueError, http.client.HTTPException, subprocess.TimeoutExpired)
"""What a condition may raise while the program that it queries is still starting or catching up."""


def until(
    condition: Callable[[], Any],
    seconds: float = DEADLINE,
    *,
    what: str = "",
    logs: Callable[[], str] = str,
    has_failed: Callable[[], object] = bool,
    ignore: tuple[type[Exception], ...] = NOT_READY,
    interval: float = 0.05,
) -> Any:
    """Return the first true result of `condition`. Raises AssertionError, with `logs`, at the deadline.

    It gives up at once when `has_failed` is true, for example because a process has exited.
    """
    deadline = time.monotonic() + seconds
    last: Any = None
    while not (failure := has_failed()):
        try:
            if last := condition():
                return last
        except ignore as error:
            last = error
        if time.monotonic() > deadline:
            break
        time.sleep(interval)
    reason = f"gave up ({failure})" if failure else "timed out"
    raise AssertionError(f"{reason} waiting for {what or 'a condition'}; last result: {last!r}\n{logs()}")


async def until_async(condition: Callable[[], object], seconds: float = DEADLINE, interval: float = 0.002) -> None:
    """Let the event loop run until `condition` is true. Raises TimeoutError at the deadline."""
    async with asyncio.timeout(seconds):
        while not condition():
            await asyncio.sleep(interval)
