"""Calls that wait together make no more attempts than a few would."""

import asyncio
import math

import pytest

from eventloop import retries


async def pauses_of(calls: int, monkeypatch: pytest.MonkeyPatch, at_most: float = math.inf) -> list[float]:
    """Return the pauses of `calls` concurrent calls that each request one second."""
    pauses, real_sleep = list[float](), asyncio.sleep

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)
        await real_sleep(0)

    with monkeypatch.context() as patch:
        patch.setattr(asyncio, "sleep", sleep)
        await asyncio.gather(*(retries.pause_before_retry(1.0, at_most) for _ in range(calls)))
    return pauses


async def test_pauses_are_longer_while_many_calls_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    assert (await pauses_of(4 * retries.CROWD, monkeypatch))[-1] == 4
    assert set(await pauses_of(retries.CROWD, monkeypatch)) == {1}


@pytest.mark.parametrize(("at_most", "longest"), [(2.5, 2.5), (0.1, 1)])
async def test_many_waiting_calls_do_not_delay_a_deadline(
    monkeypatch: pytest.MonkeyPatch, at_most: float, longest: float
) -> None:
    assert max(await pauses_of(4 * retries.CROWD, monkeypatch, at_most)) == longest
