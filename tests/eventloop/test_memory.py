"""Garbage that refers to itself goes, whatever its age, and the collector never goes through what has survived it."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Iterator

import pytest

from eventloop import memory


class Part:
    """Refers to itself through another, as a task does that failed."""

    def __init__(self, other: Part | None = None) -> None:
        self.other = other or Part(self)


@pytest.fixture(autouse=True)
def _collector_of_an_agent() -> Iterator[None]:
    before = gc.get_threshold()
    gc.collect()
    memory.freeze_startup_objects()
    gc.collect()  # Python's next full look waits for a quarter of what the last one saw: here, all of pytest.
    yield
    gc.callbacks.remove(memory._freeze_survivors)
    gc.set_threshold(*before)
    gc.unfreeze()


def test_young_garbage_goes_by_itself() -> None:
    seen = weakref.ref(Part())
    kept = [[number] for number in range(2 * memory.THRESHOLDS[0])]
    assert seen() is None
    del kept


def test_survivors_are_looked_at_no_more() -> None:
    """Each look at old objects is at those that have come since the last one."""
    frozen = gc.get_freeze_count()
    kept = [[number] for number in range(100_000)]
    assert gc.get_freeze_count() > frozen + 50_000
    assert len(gc.get_objects()) < 50_000
    del kept


@pytest.mark.parametrize(("long_look", "is_frozen"), [(0.0, True), (60.0, False)])
def test_survivors_of_a_long_look_are_frozen_at_once(
    monkeypatch: pytest.MonkeyPatch, long_look: float, is_frozen: bool
) -> None:
    monkeypatch.setattr(memory, "LONG_LOOK", long_look)
    gc.collect()
    part = Part()
    gc.collect(1)
    assert any(tracked is part for tracked in gc.get_objects()) != is_frozen


def test_old_garbage_goes_when_everything_is_looked_at() -> None:
    part = Part()
    gc.collect()
    seen = weakref.ref(part)
    del part
    gc.collect()
    assert seen() is not None, "it is not frozen, so this test shows nothing"
    memory.collect()
    assert seen() is None


async def test_old_garbage_goes_by_itself_once_there_is_much_of_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "CHECK_INTERVAL", 0.01)
    collecting = asyncio.create_task(memory.keep_collecting())
    await asyncio.sleep(0)  # It has counted what is there now.
    part = Part()
    seen = weakref.ref(part)
    kept = [[number] for number in range(2 * gc.get_freeze_count())]
    gc.collect()
    del part
    async with asyncio.timeout(60):
        while seen() is not None:
            await asyncio.sleep(0.01)
    collecting.cancel()
    assert len(kept) > 0


async def test_new_objects_are_looked_at_although_as_many_old_ones_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "BUSY", 0.0)
    rows = [[number] for number in range(5000)]
    gc.collect()
    collecting = asyncio.create_task(memory.keep_young_few())
    for number in range(len(rows)):
        rows[number] = [number]
    assert len(gc.get_objects(0)) >= len(rows)
    async with asyncio.timeout(60):
        while len(gc.get_objects(0)) >= len(rows):
            await asyncio.sleep(0.2)
    collecting.cancel()
