"""The watchdog names the code that blocks the event loop."""

import asyncio
import gc
import time
from collections.abc import Iterator

import pytest

from eventloop.watchdog import STALL_THRESHOLD, WATCHDOG, WORK, Stall
from model.go import durations


@pytest.fixture(autouse=True)
def watched() -> Iterator[list[Stall]]:
    reports: list[Stall] = []
    gc.disable()  # A full collection takes as long as a stall, and no signal is handled meanwhile.
    WATCHDOG.start()
    WATCHDOG.listeners.append(reports.append)
    yield reports
    WATCHDOG.listeners.remove(reports.append)
    WATCHDOG.stop()
    gc.enable()


def busy(seconds: float) -> int:
    """Use CPU time in one of lictor's own functions, as a read of many rows does."""
    ends, turns = time.thread_time() + seconds, 0
    while time.thread_time() < ends:
        for _ in range(100):
            durations.parse_duration("1h2m3s")
        turns += 1
    return turns


async def test_the_function_that_blocks_the_loop_is_named(watched: list[Stall]) -> None:
    WORK.set("GET /v1/kv/")
    for _ in range(40):  # One leap of the CPU clock must not use up all the time.
        busy(0.005)
    deadline = time.monotonic() + 60
    while not watched:
        assert time.monotonic() < deadline
        await asyncio.sleep(0.001)
    assert watched[0].milliseconds >= STALL_THRESHOLD * 1000
    assert watched[0].culprit == "GET /v1/kv/"
    assert "test_watchdog.busy" in watched[0].stack


async def test_many_short_iterations_are_not_a_stall(watched: list[Stall]) -> None:
    for _ in range(50):
        busy(0.005)
        await asyncio.sleep(0)
    await asyncio.sleep(0.01)
    assert not watched
