"""Delays between retries.

`Backoff` only computes delays, so coroutines, timers and threads can all use it:

    backoff = Backoff(0.5, 30.0, UP_TO_HALF_LESS)
    while not await connect():
        await asyncio.sleep(backoff.next_delay())
"""

import math
import random
from collections.abc import Callable

Jitter = tuple[float, float]
"""The range of the random factor that a delay is multiplied by."""
NO_JITTER: Jitter = (1.0, 1.0)
UP_TO_HALF_LESS: Jitter = (0.5, 1.0)
HALF_EITHER_WAY: Jitter = (0.5, 1.5)

Growth = Callable[[int], float]
"""The multiple of the minimum delay, given the number of earlier failures."""

CROWD = 500
"""Waiting calls above which delays are stretched, so that the total retry rate stays that of this many calls."""
_pausing = 0


def exponential(base: float) -> Growth:
    return lambda failures: base ** min(failures, 100)


def quadratic(failures: int) -> float:
    """The growth of the delays of Consul's watches."""
    return (failures + 1) ** 2


class Backoff:
    """Delays in seconds that grow from `minimum` to `maximum` with consecutive failures; jitter is applied last."""

    def __init__(
        self, minimum: float, maximum: float = math.inf, jitter: Jitter = NO_JITTER, growth: Growth = exponential(2)
    ) -> None:
        self._minimum = minimum
        self._maximum = maximum
        self._jitter = jitter
        self._growth = growth
        self.failures = 0
        """Calls of `next_delay` since the last reset."""

    def next_delay(self) -> float:
        """Count a failure, and return the delay before the next attempt."""
        self.failures += 1
        return self.delay_after(self.failures - 1)

    def delay_after(self, failures: int) -> float:
        """Return the delay that follows `failures` earlier ones, for callers that count them by rules of their own."""
        delay = min(self._minimum * self._growth(failures), self._maximum)
        return delay if self._jitter == NO_JITTER else delay * random.uniform(*self._jitter)

    def reset(self) -> None:
        """Start again from the minimum, after a success."""
        self.failures = 0


def login_backoff() -> Backoff:
    """Return the delays before a proxy's attempts to replace a refused token. Each attempt may write to the log."""
    return Backoff(2.0, 20.0, HALF_EITHER_WAY, exponential(1.5))


async def pause_before_retry(seconds: float, at_most: float = math.inf) -> None:
    """Sleep for `seconds`, or longer if many calls wait for the same thing; `at_most` caps only the extended delay.

    Ten thousand calls that each look for a leader ten times a second would take all of the CPU, just when an election
    needs it. Stretching their delays also staggers them when they can proceed.
    """
    import asyncio  # Commands without an event loop use this module, and must start fast.

    global _pausing
    _pausing += 1
    try:
        await asyncio.sleep(max(seconds, min(seconds * _pausing / CROWD, at_most)))
    finally:
        _pausing -= 1
