"""The CPU time of a request is that of its own steps."""

import asyncio
import itertools

import pytest

from eventloop import cpu_time
from eventloop.cpu_time import account_for
from model import load
from model.load import USAGE, Load, Usage


@pytest.fixture
def usage(monkeypatch: pytest.MonkeyPatch) -> Usage:
    """A request whose steps take a second each."""
    monkeypatch.setattr(cpu_time, "perf_counter", map(float, itertools.count()).__next__)
    monkeypatch.setattr(cpu_time, "LOAD", Load())  # After other tests' requests, only some would be timed.
    return Usage("a")


async def test_steps_count_and_waiting_does_not(usage: Usage) -> None:
    async def handle() -> str:
        await asyncio.sleep(0)
        await asyncio.sleep(0.001)
        return "done"

    assert await account_for(usage, handle(), len) == "done"
    assert usage.seconds == 3


async def test_under_load_a_sample_of_requests_is_timed_and_extrapolated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cpu_time, "perf_counter", map(float, itertools.count()).__next__)
    monkeypatch.setattr(cpu_time, "LOAD", account := Load())

    async def handle() -> str:
        return "done"

    for _ in range(load.ALL_TIMED + 10 * load.SAMPLED):
        await account_for(Usage("a"), handle(), len)
    (row,) = account.rows.values()
    assert row.requests == row.seconds == load.ALL_TIMED + 10 * load.SAMPLED
    assert row.size == 4 * row.requests


async def test_errors_and_cancellation_reach_the_coroutine(usage: Usage) -> None:
    seen = []

    async def fail() -> None:
        await asyncio.sleep(0)
        raise ValueError("no")

    async def wait() -> None:
        try:
            await asyncio.sleep(3600)
        except asyncio.CancelledError:
            seen.append("cancelled")
            await asyncio.sleep(0)
            seen.append("cleaned up")
            raise

    with pytest.raises(ValueError, match="no"):
        await account_for(usage, fail(), lambda _: 0)
    task = asyncio.ensure_future(account_for(usage, wait(), lambda _: 0))
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert seen == ["cancelled", "cleaned up"]


async def test_usage_is_available_to_the_requests_callees(usage: Usage) -> None:
    async def handle() -> Usage | None:
        return USAGE.get()

    assert await account_for(usage, handle(), lambda _: 5) is usage
    assert usage.size == 5 and USAGE.get() is None
