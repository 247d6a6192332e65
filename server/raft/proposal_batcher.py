"""Group commit for the whole cluster: under load, proposals go to the engine in rounds.

A round wakes every engine and every disk, whatever its size. Writes that come through several servers arrive at
different moments, and would start many small rounds.
"""

import asyncio
from collections.abc import Callable

from server.raft import link

BUSY = 8
"""While fewer proposals than this are in flight, each is sent at once."""
MAX_DELAY = 0.003
"""Seconds for which a proposal is held at most."""


class ProposalBatcher:
    """Holds proposals while many earlier ones are in flight. `send` passes a request to the engine."""

    def __init__(self, send: Callable[[link.EngineRequest], None]) -> None:
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._in_flight: set[int] = set()
        """The tickets of the proposals that were sent and have no outcome yet."""
        self._is_busy = False
        self._held: list[link.Propose] = []
        self._timer: asyncio.TimerHandle | None = None

    def propose(self, request: link.Propose) -> None:
        """Send a proposal now, or with the next round."""
        if self._is_busy:
            self._held.append(request)
            if self._timer is None:
                self._timer = self._loop.call_later(MAX_DELAY, self._release)
            return
        self._send(request)
        self._in_flight.add(request.ticket)
        if len(self._in_flight) == BUSY:
            self._loop.call_soon(self._update)  # The rest of this loop iteration joins the round.

    def send(self, request: link.EngineRequest) -> None:
        """Send a request at once, after the proposals that were made before it."""
        self._release()
        self._send(request)

    def finish(self, tickets: list[int]) -> None:
        """Note that requests were committed, or have failed."""
        if self._in_flight:
            self._in_flight.difference_update(tickets)
            self._update()

    def clear(self) -> None:
        """Forget all proposals: their callers have been failed."""
        self._held.clear()
        self._in_flight.clear()
        self._update()

    def _update(self) -> None:
        if len(self._in_flight) < BUSY:
            self._release()
        self._is_busy = len(self._in_flight) >= BUSY

    def _release(self) -> None:
        if self._timer is None:
            return
        self._timer.cancel()
        held, self._held, self._timer = self._held, [], None
        for request in held:
            self._send(request)
            self._in_flight.add(request.ticket)
