"""Delays between retries of calls that wait for the same thing, such as a leader.

Ten thousand calls that each retry ten times a second would take all of the CPU, just when an election needs it. The
delay therefore grows with the number of waiting calls, which also staggers them when they can proceed.
"""

import asyncio
import math

CROWD = 500
"""Waiting calls above which delays are stretched, so that the total retry rate stays that of this many calls."""
_pausing = 0


async def pause_before_retry(seconds: float, at_most: float = math.inf) -> None:
    """Sleep for `seconds`, or longer if many calls are waiting; `at_most` caps only the extended delay."""
    global _pausing
    _pausing += 1
    try:
        await asyncio.sleep(max(seconds, min(seconds * _pausing / CROWD, at_most)))
    finally:
        _pausing -= 1
