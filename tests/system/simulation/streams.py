"""Streams over the simulated network, for views: ordered, with a small window, and broken along with calls."""

import asyncio
import contextlib
import itertools
import random
from collections.abc import Awaitable, Callable, Iterator
from typing import Any
from unittest.mock import patch

from agent.cluster.views import link
from eventloop import fairness
from server.endpoints.views import sources, streams
from tests.system.simulation.network import Link, Network

WINDOW = 2
"""Writes that may be unread, so that a paused or cut off agent is a slow reader at once."""


class _Pipe:
    """One direction of a stream."""

    def __init__(self, network: Network, link: Link) -> None:
        self._network = network
        self._link = link
        self._numbers = itertools.count()
        self._next = 0
        self._arrived: dict[int, bytes] = {}
        self._unread = 0
        self._changed = asyncio.Event()
        self._is_broken = False

    async def _until(self, holds: Callable[[], bool]) -> None:
        while not self._is_broken and not holds():
            self._changed.clear()
            await self._changed.wait()
        if self._is_broken:
            raise ConnectionResetError("stream reset")

    async def write(self, data: bytes) -> None:
        await self._until(lambda: self._unread < WINDOW)
        self._unread += 1
        self._network.carry(self._link, self._arrive, next(self._numbers), data)

    def _arrive(self, number: int, data: bytes) -> None:
        self._arrived[number] = data
        self._changed.set()

    async def read(self) -> bytes:
        await self._until(lambda: self._next in self._arrived)
        self._next += 1
        self._network.carry(self._link[::-1], self._acknowledge)
        return self._arrived.pop(self._next - 1)

    def _acknowledge(self) -> None:
        self._unread -= 1
        self._changed.set()

    def destroy(self) -> None:
        self._is_broken = True
        self._changed.set()


class SimulatedStream:
    """A client's end; see `rpc.session.Stream`. `serve` gets the other end's `read` and `write`."""

    def __init__(self, network: Network, link: Link, serve: Callable[[Any, Any], Awaitable[None]]) -> None:
        self._network, self._link = network, link
        self._up, self._down = _Pipe(network, link), _Pipe(network, link[::-1])
        self.read_urgently, self.write, self.session = self._down.read, self._up.write, self
        self._call = asyncio.create_task(self._run(serve))

    async def _run(self, serve: Callable[[Any, Any], Any]) -> None:
        try:
            with contextlib.suppress(ConnectionError):
                await self._network.call(*self._link, lambda: serve(self._up.read, self._down.write), is_read=True)
        finally:
            self._up.destroy()
            self._down.destroy()

    def abort(self) -> None:
        self._call.cancel()

    def check_liveness(self) -> None:
        self._network.reset(self._link[1], self._link[0])


@contextlib.contextmanager
def small_views(dice: random.Random) -> Iterator[None]:
    """In half of the stories, make views of a few rows behave like large and old ones."""
    with contextlib.ExitStack() as stack:
        if dice.random() < 0.5:
            stack.enter_context(patch.object(fairness, "LONG_JOB_SLICE", -1.0))
            stack.enter_context(patch.multiple(streams, MESSAGE_BYTES=0, NEW_PER_ROUND=1))
            stack.enter_context(patch.object(sources, "MIN_BACKLOG", 1))
            stack.enter_context(patch.multiple(link, KEEP=2.0, MARK_DELAY=0.02))
        yield
