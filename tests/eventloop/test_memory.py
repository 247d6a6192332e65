"""Cyclic garbage of any age is collected, and the collector does not rescan survivors."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import sys
import weakref
from collections.abc import Iterator

import pytest

from eventloop import memory

pytestmark = pytest.mark.long  # Each test scans all of pytest's objects, several times.


class Part:
    """Part of a reference cycle, like a failed task."""

    def __init__(self, other: Part | None = None) -> None:
        self.other = other or Part(self)


@pytest.fixture(autouse=True)
def _collector_of_an_agent() -> Iterator[None]:
    before = gc.get_threshold()
    gc.collect()
    memory.freeze_startup_objects()
    gc.collect()  # The next full collection needs 25 % more objects than the last saw: here, all of pytest.
    yield
    gc.callbacks.remove(memory._freeze_survivors)
    gc.set_threshold(*before)
    gc.unfreeze()


def test_young_garbage_is_collected_automatically() -> None:
    seen = weakref.ref(Part())
    kept = [[number] for number in range(2 * memory.THRESHOLDS[0])]
    assert seen() is None
    del kept


def test_survivors_are_not_scanned_again() -> None:
    """Each collection of old objects scans only those added since the last one."""
    frozen = gc.get_freeze_count()
    kept = [[number] for number in range(100_000)]
    assert gc.get_freeze_count() > frozen + 50_000
    assert len(gc.get_objects()) < 50_000
    del kept


@pytest.mark.parametrize(("long_look", "is_frozen"), [(0.0, True), (60.0, False)])
def test_survivors_of_a_long_collection_are_frozen_at_once(
    monkeypatch: pytest.MonkeyPatch, long_look: float, is_frozen: bool
) -> None:
    monkeypatch.setattr(memory, "SLOW_COLLECTION", long_look)
    gc.collect()
    part = Part()
    gc.collect(1)
    assert any(tracked is part for tracked in gc.get_objects()) != is_frozen


def test_old_garbage_is_freed_by_a_full_collection() -> None:
    part = Part()
    gc.collect()
    seen = weakref.ref(part)
    del part
    gc.collect()
    assert seen() is not None, "it is not frozen, so this test shows nothing"
    memory.collect()
    assert seen() is None


@pytest.mark.parametrize(("counts", "is_collected"), [((100, 150, 201), True), ((900, 1000, 1800), False)])
async def test_old_garbage_is_collected_once_the_heap_has_doubled(
    monkeypatch: pytest.MonkeyPatch, counts: tuple[int, ...], is_collected: bool
) -> None:
    """The baseline is the size after the first minutes; otherwise a large server would pause soon after starting."""
    part = Part()
    seen = weakref.ref(part)
    gc.collect()
    del part
    sizes, size = iter(counts), 1

    async def grow(seconds: float) -> None:
        nonlocal size
        if not (size := next(sizes, 0)):
            raise EOFError

    monkeypatch.setattr(memory.asyncio, "sleep", grow)
    monkeypatch.setattr(memory.sys, "getallocatedblocks", lambda: size)
    with pytest.raises(EOFError):
        await memory.collect_all_periodically()
    assert (seen() is None) == is_collected


def test_a_frozen_cycle_through_a_traceback_is_freed_even_if_it_is_raised_again() -> None:
    def fail(part: Part) -> None:
        with contextlib.suppress(ValueError):
            raise vars(part)["error"]

    part = Part(Part.__new__(Part))
    vars(part)["error"] = ValueError()
    fail(part)
    gc.collect()
    memory.drop_tracebacks()
    assert vars(part)["error"].__traceback__ is not None, "it may not be logged yet"
    memory.drop_tracebacks()
    fail(part)
    seen = weakref.ref(part)
    del part
    assert seen() is not None, "it is in no cycle, so this test shows nothing"
    memory.drop_tracebacks()
    assert seen() is None
    memory.drop_tracebacks()
    assert not any(type(error) is ValueError for error in memory._old_errors)


async def test_a_dismantled_structure_is_freed_a_few_rows_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    class Row:
        pass

    monkeypatch.setattr(memory, "DISMANTLE_DELAY", 0.0)
    monkeypatch.setattr(memory, "AT_ONCE", 10)
    part, rows = Part(), {number: Row() for number in range(100)}
    vars(part).update(rows=rows, get=rows.get)
    vars(part.other).update(indexes=[[rows]])
    alive = weakref.WeakSet([part, *rows.values()])
    memory.dismantle([part], lambda one: isinstance(one, Part))
    del part, rows
    while count := len(alive):
        await asyncio.sleep(0)
        assert count - len(alive) <= 20


async def test_new_objects_are_collected_even_if_as_many_old_ones_are_freed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "YOUNG_INTERVAL", 0.0)
    rows = [[number] for number in range(5000)]
    gc.collect()
    collecting = asyncio.create_task(memory.collect_young_periodically())
    for number in range(len(rows)):
        rows[number] = [number]
    assert len(gc.get_objects(0)) >= len(rows)
    async with asyncio.timeout(60):
        while len(gc.get_objects(0)) >= len(rows):
            await asyncio.sleep(0.2)
    collecting.cancel()


def test_freezing_holds_no_object_while_another_thread_could_run():
    young, counts = [], set()
    sys.setprofile(lambda *event: counts.add(sys.getrefcount(young)))
    try:
        memory.freeze()
    finally:
        sys.setprofile(None)
    assert len(counts) == 1
