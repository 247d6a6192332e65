"""Delays between retries."""

import asyncio
import math

import pytest

from eventloop import backoff
from eventloop.backoff import HALF_EITHER_WAY, UP_TO_HALF_LESS, Backoff, Jitter, exponential, quadratic


@pytest.mark.parametrize(
    ("delays", "expected"),
    [
        (Backoff(1, 10), [1, 2, 4, 8, 10, 10]),
        (Backoff(4, 10, growth=exponential(1.5)), [4, 6, 9, 10]),
        (Backoff(5, 180, growth=quadratic), [5, 20, 45, 80, 125, 180, 180]),
    ],
)
def test_delays_grow_to_the_maximum_until_a_reset(delays: Backoff, expected: list[float]) -> None:
    for _ in range(2):
        assert [delays.next_delay() for _ in expected] == expected
        delays.reset()


def test_years_of_failures_do_not_overflow() -> None:
    assert Backoff(0.1, 10, growth=exponential(1.5)).delay_after(10**9) == 10


@pytest.mark.parametrize(("jitter", "longest"), [(UP_TO_HALF_LESS, 10), (HALF_EITHER_WAY, 15)])
def test_jitter_also_spreads_the_maximum_delay(jitter: Jitter, longest: float) -> None:
    delays = [Backoff(1, 10, jitter).delay_after(20) for _ in range(1000)]
    assert 5 <= min(delays) < 6 and longest - 1 < max(delays) <= longest


async def pauses_of(calls: int, monkeypatch: pytest.MonkeyPatch, at_most: float = math.inf) -> list[float]:
    """Return the pauses of `calls` concurrent calls that each request one second."""
    pauses, real_sleep = list[float](), asyncio.sleep

    async def sleep(seconds: float) -> None:
        pauses.append(seconds)
        await real_sleep(0)

    with monkeypatch.context() as patch:
        patch.setattr(asyncio, "sleep", sleep)
        await asyncio.gather(*(backoff.pause_before_retry(1.0, at_most) for _ in range(calls)))
    return pauses


async def test_pauses_are_longer_while_many_calls_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    assert (await pauses_of(4 * backoff.CROWD, monkeypatch))[-1] == 4
    assert set(await pauses_of(backoff.CROWD, monkeypatch)) == {1}


@pytest.mark.parametrize(("at_most", "longest"), [(2.5, 2.5), (0.1, 1)])
async def test_many_waiting_calls_do_not_delay_a_deadline(
    monkeypatch: pytest.MonkeyPatch, at_most: float, longest: float
) -> None:
    assert max(await pauses_of(4 * backoff.CROWD, monkeypatch, at_most)) == longest
