"""One proof of leadership for all consistent reads that wait, which are then answered from the cache of replies.

A read joins only a round that begins after it has come: an earlier one says nothing of what was committed meanwhile.
"""

import asyncio
import time
from collections.abc import Callable

from model.errors import RpcError
from server.endpoints.context import Context
from server.endpoints.query import run_read_barrier
from server.raft.errors import RaftError

SLICE = 0.001
"""Seconds of waking after which others get a turn."""


class _Waiter:
    """A read that waits for a round."""

    __slots__ = ("wake",)

    def __init__(self, wake: Callable[[bool], None]) -> None:
        self.wake: Callable[[bool], None] | None = wake

    def cancel(self) -> None:
        """Stop waiting."""
        self.wake = None


class SharedReadBarrier:
    """Runs one round after the other while reads wait. Implements `rpc.replies.ReadBarrier`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._waiters: list[_Waiter] = []
        self._task: asyncio.Task[None] | None = None

    def wait(self, wake: Callable[[bool], None]) -> _Waiter:
        """Call `wake(True)` once the state has all that is committed now; `wake(False)` if that is not certain."""
        self._waiters.append(waiter := _Waiter(wake))
        if self._task is None:
            self._task = asyncio.create_task(self._run_rounds())
        return waiter

    async def _run_rounds(self) -> None:
        try:
            while self._waiters:
                waiters, self._waiters = self._waiters, []
                is_confirmed = await self._confirm()
                if not is_confirmed:  # The next round would take as long.
                    waiters, self._waiters = waiters + self._waiters, []
                slice_end = time.perf_counter() + SLICE
                for waiter in waiters:
                    if time.perf_counter() > slice_end:
                        await asyncio.sleep(0)
                        slice_end = time.perf_counter() + SLICE
                    if waiter.wake is not None:
                        waiter.wake(is_confirmed)
        finally:
            self._task = None

    async def _confirm(self) -> bool:
        try:
            await run_read_barrier(self._context)
        except (RaftError, RpcError):
            return False
        return True
