"""Keep garbage collection and the release of memory from blocking the event loop.

The cyclic garbage collector visits every tracked object, at 0.5 us each: 100 ms in a running agent. Survivors are
therefore frozen, and not visited again until the heap has grown enough that old garbage may be among them.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import time
from typing import Any, Final

THRESHOLDS: Final = (3000, 2, 2)
"""GC thresholds for generations 0, 1 and 2; lower than Python's defaults, so that every collection is short."""
CHECK_INTERVAL: Final = 600.0
"""Seconds between object counts. The first is taken once the program has loaded its state and has its clients."""
GROWTH: Final = 2.0
"""Growth factor, since the first count or the last full collection, that triggers a full collection.

A growing agent thus pauses only a few times in its life, and garbage never takes more memory than live objects.
"""
YOUNG_INTERVAL: Final = 0.03
"""Seconds of CPU time after which the young generation is collected regardless of its size."""
SLOW_COLLECTION: Final = 0.004
"""A collection of generation 1 that takes this many CPU seconds freezes its survivors.

Collecting generation 2 would take several times as long.
"""
AT_ONCE: Final = 2000
_OLDEST_GENERATION: Final = 2
_collection_started = 0.0


def freeze_startup_objects() -> None:
    """Freeze all existing objects once the program has started, and from then on the survivors of collections."""
    gc.freeze()
    gc.set_threshold(*THRESHOLDS)
    if _freeze_survivors not in gc.callbacks:
        gc.callbacks.append(_freeze_survivors)
    gc.enable()


def _freeze_survivors(phase: str, info: dict[str, int]) -> None:
    global _collection_started
    if not (generation := info["generation"]):
        return
    if phase == "start":
        _collection_started = time.thread_time()
    elif generation == _OLDEST_GENERATION or time.thread_time() - _collection_started >= SLOW_COLLECTION:
        gc.freeze()


async def collect_all_periodically() -> None:
    """Run a full collection, including frozen objects, whenever the heap has grown a lot; never returns.

    This pauses the loop for 0.1 s or more. It is a safety net: objects that are created by the thousand leave no
    garbage.
    """
    await asyncio.sleep(CHECK_INTERVAL)
    last_count = sys.getallocatedblocks()  # `gc.get_freeze_count` would visit every object.
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        if sys.getallocatedblocks() > GROWTH * last_count:
            collect()
            last_count = sys.getallocatedblocks()


async def collect_young_periodically() -> None:
    """Collect young objects while the program is busy, even if their number does not grow; never returns.

    Python counts allocations minus deallocations. When new objects replace old ones, as when thousands of agents repeat
    their queries, a hundred thousand would pile up for a single collection.
    """
    pause, last = 1.0, time.thread_time()
    while True:
        await asyncio.sleep(pause)
        is_busy = time.thread_time() - last >= YOUNG_INTERVAL
        if is_busy:
            counts = gc.get_count()
            gc.collect(max(age for age in range(len(counts)) if not age or counts[age] >= THRESHOLDS[age]))
            last = time.thread_time()
        pause = max(YOUNG_INTERVAL, pause / 4) if is_busy else min(1.0, 2 * pause)


def collect() -> None:
    """Collect all garbage, whatever its age."""
    gc.unfreeze()
    gc.collect()


def release_gradually(rows: list[Any]) -> None:
    """Free many objects over several loop iterations: a hundred thousand at once would take 40 ms.

    Nothing else may use the list. Without a running loop, the objects are freed when the caller drops the list.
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
