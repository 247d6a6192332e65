"""Thousands of timeouts of one length, most of which are cancelled, with a single timer."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

from eventloop.fairness import BATCH_SIZE

T = TypeVar("T", bound=Hashable)


class Timeouts(Generic[T]):
    """Calls `on_timeout` with each item that was started `seconds` ago, and not cancelled."""

    def __init__(self, seconds: float, on_timeout: Callable[[T], None]) -> None:
        self._seconds, self._on_timeout = seconds, on_timeout
        self._deadlines = OrderedDict[T, float]()
        self._has_timer = False

    def __contains__(self, item: T) -> bool:
        return item in self._deadlines

    def start(self, item: T) -> float:
        """Start an item's timeout, or start it anew; returns the event loop's time."""
        now = asyncio.get_running_loop().time()
        self._deadlines.pop(item, None)
        self._deadlines[item] = now + self._seconds
        if not self._has_timer:
            self._set_timer()
        return now

    def cancel(self, item: T) -> None:
        """Stop an item's timeout, if it has one."""
        self._deadlines.pop(item, None)

    def _set_timer(self) -> None:
        self._has_timer = bool(self._deadlines)
        if self._deadlines:
            asyncio.get_running_loop().call_at(next(iter(self._deadlines.values())), self._expire)

    def _expire(self) -> None:
        now = asyncio.get_running_loop().time() + 0.001  # Timers have that resolution.
        try:
            for _ in range(BATCH_SIZE):
                if not self._deadlines or next(iter(self._deadlines.values())) > now:
                    break
                self._on_timeout(self._deadlines.popitem(last=False)[0])
        finally:
            self._set_timer()
