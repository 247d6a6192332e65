"""Keep garbage collection and the release of memory from blocking the event loop.

The collector of cyclic garbage visits all objects that it tracks, 0.5 us for each, so 100 ms in a running agent. So
its survivors are frozen: they are not visited again until so many have been added that old garbage may be among them.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import time
from typing import Any, Final

THRESHOLDS: Final = (3000, 2, 2)
"""New objects, looks at them, and looks at their survivors, before the next older ones are looked at. Lower than
Python's own, so that no look takes long."""
CHECK_INTERVAL: Final = 600.0
"""Seconds between two counts of the objects. The first comes when a program has its state and its clients."""
GROWTH: Final = 2.0
"""By how much they must have grown since then, or since all were looked at, for a look at all. So an agent that grows
pauses for it a few times in its life, and garbage takes no more memory than what is in use."""
BUSY: Final = 0.03
"""Seconds of CPU time after which new objects are looked at in any case."""
LONG_LOOK: Final = 0.004
"""Seconds of CPU time from which on the survivors of a second look are frozen: a third takes several times as long."""
AT_ONCE: Final = 2000
_OLDEST_GENERATION: Final = 2
_look_began = 0.0


def freeze_startup_objects() -> None:
    """Freeze all present objects once a program is up, and from now on what survives the collector."""
    gc.freeze()
    gc.set_threshold(*THRESHOLDS)
    if _freeze_survivors not in gc.callbacks:
        gc.callbacks.append(_freeze_survivors)
    gc.enable()


def _freeze_survivors(phase: str, info: dict[str, int]) -> None:
    global _look_began
    if not (generation := info["generation"]):
        return
    if phase == "start":
        _look_began = time.thread_time()
    elif generation == _OLDEST_GENERATION or time.thread_time() - _look_began >= LONG_LOOK:
        gc.freeze()


async def keep_collecting() -> None:
    """Collect the frozen objects, too, if there are many more than there were; never returns.

    That is a pause of 0.1 s or more. It is for unforeseen garbage: what is created by the thousand leaves none.
    """
    await asyncio.sleep(CHECK_INTERVAL)
    last_count = sys.getallocatedblocks()  # `gc.get_freeze_count` would visit each.
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        if sys.getallocatedblocks() > GROWTH * last_count:
            collect()
            last_count = sys.getallocatedblocks()


async def keep_young_few() -> None:
    """Look at new objects while the program is busy, also if their number does not grow; never returns.

    Python counts those that are made less those that are freed. Where new ones replace old ones, as when thousands of
    agents ask again, a hundred thousand would gather for a single look.
    """
    pause, last = 1.0, time.thread_time()
    while True:
        await asyncio.sleep(pause)
        is_busy = time.thread_time() - last >= BUSY
        if is_busy:
            counts = gc.get_count()
            gc.collect(max(age for age in range(len(counts)) if not age or counts[age] >= THRESHOLDS[age]))
            last = time.thread_time()
        pause = max(BUSY, pause / 4) if is_busy else min(1.0, 2 * pause)


def collect() -> None:
    """Collect all garbage, whatever its age."""
    gc.unfreeze()
    gc.collect()


def release_gradually(rows: list[Any]) -> None:
    """Release many objects, some in each turn of the event loop: a hundred thousand at once would take 40 ms.

    The list must have no other user. Without a running loop, they are released when the caller releases the list.
    """
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        return
    loop.call_soon(_release_some, loop, rows)


def _release_some(loop: asyncio.AbstractEventLoop, rows: list[Any]) -> None:
    del rows[-AT_ONCE:]
    if rows:
        loop.call_soon(_release_some, loop, rows)
