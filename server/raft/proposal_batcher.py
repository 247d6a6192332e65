"""Group commit for the whole cluster: under load, proposals go to the engine in rounds.

A round wakes every engine and every disk, whatever its size. Writes that come through several servers arrive at
different moments, and would start many small rounds. So would those on new connections: the event loop accepts only one
in each iteration, however many wait.
"""

import asyncio
from collections.abc import Callable

from server.raft import link

BUSY = 8
"""While this many proposals are in flight, further ones wait for their outcome."""
MAX_DELAY = 0.003
"""Seconds for which a proposal is held at most."""


class ProposalBatcher:
    """Holds concurrent proposals while each loop iteration brings more, or while many are in flight.

    `send` passes a request to the engine.
    """

    def __init__(self, send: Callable[[link.EngineRequest], None]) -> None:
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._in_flight: set[int] = set()
        """The tickets of the proposals that were sent and have no outcome yet."""
        self._is_concurrent = False
        """Whether proposals have overlapped lately; otherwise each is sent at once."""
        self._held: list[link.Propose] = []
        self._timer: asyncio.TimerHandle | None = None

    def propose(self, request: link.Propose) -> None:
        """Send a proposal now, or with the next round."""
        if self._is_concurrent:
            self._held.append(request)
            if self._timer is None:
                self._timer = self._loop.call_later(MAX_DELAY, self._release)
                self._loop.call_soon(self._collect, 0)
            return
        self._send(request)
        self._in_flight.add(request.ticket)
        if len(self._in_flight) == 2:
            self._loop.call_soon(self._note_overlap)  # The rest of this loop iteration joins the round.

    def send(self, request: link.EngineRequest) -> None:
        """Send a request at once, after the proposals that were made before it."""
        self._release()
        self._send(request)

    def finish(self, tickets: list[int]) -> None:
        """Note that requests were committed, or have failed."""
        if self._in_flight:
            count = len(self._in_flight)
            self._in_flight.difference_update(tickets)
            self._is_concurrent = count > 1 or self._timer is not None
            if count >= BUSY > len(self._in_flight):
                self._release()

    def clear(self) -> None:
        """Forget all proposals: their callers have been failed."""
        self._held.clear()
        self._in_flight.clear()
        self._release()
        self._is_concurrent = False

    def _note_overlap(self) -> None:
        self._is_concurrent = True

    def _collect(self, count: int) -> None:
        """Release the held proposals if there are no more than `count`, the number in the last iteration."""
        if len(self._in_flight) >= BUSY:
            return
        if len(self._held) > count:
            self._loop.call_soon(self._collect, len(self._held))
        else:
            self._release()

    def _release(self) -> None:
        if self._timer is None:
            return
        self._timer.cancel()
        held, self._held, self._timer = self._held, [], None
        for request in held:
            self._send(request)
            self._in_flight.add(request.ticket)
