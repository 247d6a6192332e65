"""The deadlines of blocking reads."""

import heapq
from collections.abc import Iterator
from typing import Generic, Protocol, TypeVar

RESOLUTION = 0.025
"""Resolution of deadlines, in seconds; none fires early."""


class _Waiter(Protocol):
    tick: int
    """The deadline, in steps of `RESOLUTION`; set by `Deadlines`."""


W = TypeVar("W", bound=_Waiter)


class Deadlines(Generic[W]):
    """Waiters by deadline, in steps of `RESOLUTION`: thousands wait, and none has a timer of its own."""

    def __init__(self) -> None:
        self._by_tick: dict[int, dict[W, None]] = {}
        self._ticks: list[int] = []

    def __iter__(self) -> Iterator[W]:
        return (waiter for waiters in self._by_tick.values() for waiter in waiters)

    def add(self, waiter: W, deadline: float) -> None:
        """Add a waiter."""
        tick = waiter.tick = int(deadline / RESOLUTION) + 1
        waiters = self._by_tick.get(tick)
        if waiters is None:
            waiters = self._by_tick[tick] = {}
            heapq.heappush(self._ticks, tick)
        waiters[waiter] = None

    def discard(self, waiter: W) -> None:
        """Remove a waiter."""
        waiters = self._by_tick.get(waiter.tick)
        if waiters is not None:
            waiters.pop(waiter, None)  # The empty slot stays until it is due, so it is created only once.

    def next(self) -> float | None:
        """Return the earliest deadline; None when there is none."""
        return self._ticks[0] * RESOLUTION if self._ticks else None

    def due(self, now: float) -> list[W]:
        """Remove the waiters whose deadline has passed, and return them."""
        due: list[W] = []
        while self._ticks and self._ticks[0] * RESOLUTION <= now:
            due.extend(self._by_tick.pop(heapq.heappop(self._ticks)))
        return due
