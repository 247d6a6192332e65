"""Pauses between the attempts of calls that wait for the same thing, such as a leader.

Ten thousand calls that each try ten times a second would take all of the CPU, just when an election needs it. So the
more calls pause, the longer each does; that also spreads them when they can go on.
"""

import asyncio
import math

CROWD = 500
"""Calls that may pause at their own pace. However many there are, they make no more attempts than these would."""
_pausing = 0


async def pause_before_retry(seconds: float, at_most: float = math.inf) -> None:
    """Sleep for so many seconds, or longer in a crowd; `at_most` limits only what that adds."""
    global _pausing
    _pausing += 1
    try:
        await asyncio.sleep(max(seconds, min(seconds * _pausing / CROWD, at_most)))
    finally:
        _pausing -= 1
