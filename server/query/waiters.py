"""The blocking reads that wait on a query of the state cache, and when each of them ends."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from server.query.state_cache import StateQuery

GRAIN = 0.025
"""Resolution of deadlines, in seconds; none fires early."""


class ReadWaiter:
    """A blocking read that waits for a later index; `store` is the state that it was made on."""

    __slots__ = ("index", "is_due", "needs_leader", "query", "store", "tick", "wake")

    def __init__(self, query: StateQuery, index: int, wake: Callable[[], None], store: Any) -> None:
        self.query = query
        self.index = index
        self.wake: Callable[[], None] | None = wake
        self.store = store
        self.tick = 0
        self.is_due = False
        self.needs_leader = False
        """Whether it waits at a follower in the default mode."""

    def cancel(self) -> None:
        """Stop waiting."""
        if self.wake is not None:
            self.wake = None
            self.query.cache.forget(self)


class Deadlines:
    """Waiters by deadline, in steps of `GRAIN`: thousands wait, and none has a timer of its own."""

    def __init__(self) -> None:
        self._by_tick: dict[int, dict[ReadWaiter, None]] = {}
        self._ticks: list[int] = []

    def __iter__(self) -> Iterator[ReadWaiter]:
        return (waiter for waiters in self._by_tick.values() for waiter in waiters)

    def add(self, waiter: ReadWaiter, deadline: float) -> None:
        """Add a waiter."""
        tick = waiter.tick = int(deadline / GRAIN) + 1
        waiters = self._by_tick.get(tick)
        if waiters is None:
            waiters = self._by_tick[tick] = {}
            heapq.heappush(self._ticks, tick)
        waiters[waiter] = None

    def discard(self, waiter: ReadWaiter) -> None:
        """Remove a waiter."""
        waiters = self._by_tick.get(waiter.tick)
        if waiters is not None:
            waiters.pop(waiter, None)  # The empty slot stays until it is due, so it is created only once.

    def next(self) -> float | None:
        """Return the earliest deadline; None when there is none."""
        return self._ticks[0] * GRAIN if self._ticks else None

    def due(self, now: float) -> list[ReadWaiter]:
        """Remove the waiters whose deadline has passed, and return them."""
        due: list[ReadWaiter] = []
        while self._ticks and self._ticks[0] * GRAIN <= now:
            due.extend(self._by_tick.pop(heapq.heappop(self._ticks)))
        return due
