"""Keep garbage collection and the release of memory from blocking the event loop.

The cyclic garbage collector visits every tracked object, at 0.5 us each: 100 ms in a running agent. Survivors are
therefore frozen, and an agent never visits them again. So what it drops must form no cycle, which
`tests/system/memory/test_no_cycles.py` checks. Two kinds of cycles cannot be avoided, and are broken here: those
through the traceback of an exception, and those among the parts of a large structure (`dismantle`).
"""

from __future__ import annotations

import asyncio
import gc
import sys
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain, compress, starmap
from types import MethodType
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
TRACEBACK_INTERVAL: Final = 10.0
"""Seconds for which a frozen exception keeps its traceback at least, so that it can be logged."""
DISMANTLE_DELAY: Final = 10.0
"""Seconds for which work in progress can still read a structure that was dropped."""
AT_ONCE: Final = 2000
_OLDEST_GENERATION: Final = 2
_CONTAINERS: Final = frozenset((dict, list, set, deque))
_collection_started = 0.0
_new_errors: list[BaseException] = []
_old_errors: list[BaseException] = []
"""The exceptions that were frozen since the last `drop_tracebacks`, and before it."""


def freeze_startup_objects() -> None:
    """Freeze all existing objects once the program has started, and from then on the survivors of collections."""
    gc.freeze()
    gc.set_threshold(*THRESHOLDS)
    if _freeze_survivors not in gc.callbacks:
        gc.callbacks.append(_freeze_survivors)
    gc.enable()


def is_freezing() -> bool:
    """Return whether this program freezes the survivors of collections."""
    return _freeze_survivors in gc.callbacks


def _freeze_survivors(phase: str, info: dict[str, int]) -> None:
    global _collection_started
    if not (generation := info["generation"]):
        return
    if phase == "start":
        _collection_started = time.thread_time()
    elif generation == _OLDEST_GENERATION or time.thread_time() - _collection_started >= SLOW_COLLECTION:
        freeze()


def freeze() -> None:
    """Freeze all objects, and remember the exceptions among them for `drop_tracebacks`.

    The objects are listed, searched and released in one call that runs no bytecode, so no other thread runs meanwhile.
    One that is building a tuple would get a SystemError while the list refers to that.
    """
    objects: list[Any] = []
    errors = compress(objects, map(type.__subclasscheck__.__get__(BaseException), map(type, objects)))
    listing = map(objects.extend, starmap(gc.get_objects, [()]))
    deque(chain(listing, map(_new_errors.extend, [errors]), starmap(objects.clear, [()])), 0)
    gc.freeze()


def drop_tracebacks() -> None:
    """Remove the tracebacks and contexts of the exceptions that were frozen before the previous call.

    A failed task or future holds its exception, and the traceback's frames often hold the task. asyncio, aiohttp and
    every `await` of a stored future make such cycles.
    """
    errors, unheld = list({id(error): error for error in _old_errors}.values()), [Exception()]
    _old_errors[:] = _new_errors
    del _new_errors[: len(_old_errors)]  # A collection in another thread may have added more.
    for number in range(len(errors)):
        errors[number].__traceback__ = errors[number].__context__ = None
    for number in range(len(errors)):
        if sys.getrefcount(errors[number]) > sys.getrefcount(unheld[0]):  # Its holder may raise it again.
            _old_errors.append(errors[number])


async def drop_tracebacks_periodically() -> None:
    """Free the cycles through frozen exceptions; never returns."""
    while True:
        await asyncio.sleep(TRACEBACK_INTERVAL)
        drop_tracebacks()


def weakly(method: Callable[..., object]) -> Callable[..., None]:
    """Return a callback that calls a bound method while its object exists, so that the object may hold the caller."""
    assert isinstance(method, MethodType)
    reference, function = weakref.ref(method.__self__), method.__func__

    def call(*arguments: object) -> None:
        if (owner := reference()) is not None:
            function(owner, *arguments)

    return call


async def collect_all_periodically() -> None:
    """Run a full collection, including frozen objects, whenever the heap has grown a lot; never returns.

    This pauses the loop for 0.1 s or more, so it is only for programs that answer no requests.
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


def dismantle(parts: list[Any], is_part: Callable[[Any], bool]) -> None:
    """Free a structure with cycles, by removing the attributes of all parts that can be reached from these.

    The search goes through parts, dictionaries, lists and sets. On a loop it begins after `DISMANTLE_DELAY`, and takes
    many iterations. In a program that freezes nothing, it is left to the collector.
    """
    if not is_freezing():
        return
    steps = _dismantle(parts, is_part)
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        deque(steps, 0)
    else:
        loop.call_later(DISMANTLE_DELAY, _take_step, loop, steps)


def _take_step(loop: asyncio.AbstractEventLoop, steps: Iterator[bool]) -> None:
    if next(steps, False):
        loop.call_soon(_take_step, loop, steps)


def _dismantle(found: list[Any], is_part: Callable[[Any], bool]) -> Iterator[bool]:
    """First hold every object, and then let go of the containers before their contents, so that few go at once."""
    queue, holders, contents, seen = deque(found), deque[Any](), deque[Any](), set()
    found.clear()
    while queue:
        for _ in range(min(len(queue), AT_ONCE)):
            one = queue.popleft()
            if type(one) not in _CONTAINERS and not is_part(one):
                (holders if callable(one) else contents).append(one)  # A bound method may hold a dictionary.
            elif id(one) not in seen:
                seen.add(id(one))
                holders.append(one)
                attributes = getattr(one, "__dict__", {})
                queue += (*attributes.values(), *gc.get_referents(one))
                attributes.clear()
        yield True
    one = None  # It may be the last holder of a container.
    for held in (holders, contents):
        while held:
            for _ in range(min(len(held), AT_ONCE)):
                held.popleft()
            yield True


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
