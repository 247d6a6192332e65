"""Pending callers of a server: of proposals until they are applied, of reads until an index is reached."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import msgspec

from server.raft.errors import ProposalTimeout


class Proposal(msgspec.Struct):
    """An entry that was proposed here; `deadline` in seconds of `time.monotonic`."""

    future: asyncio.Future[Any]
    deadline: float

    def complete(self, result: Any, error: Exception | None) -> None:
        """Complete the caller's future, unless it has given up."""
        if self.future.done():
            return
        if error is not None:
            self.future.set_exception(error)
        else:
            self.future.set_result(result)


class PendingProposals:
    """Callers by ticket (see `server.raft.link`). The future of one that gave up is done, and is skipped."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._last_ticket = 0
        self._callers: dict[int, Proposal] = {}
        self._readers: list[tuple[int, asyncio.Future[int]]] = []

    def add(self, timeout: float) -> tuple[int, asyncio.Future[Any]]:
        """Add a caller that waits for `timeout` seconds; return its ticket and its future."""
        self._last_ticket += 1
        future: asyncio.Future[Any] = self._loop.create_future()
        self._callers[self._last_ticket] = Proposal(future, time.monotonic() + timeout)
        return self._last_ticket, future

    def pop(self, ticket: int) -> Proposal | None:
        """Remove and return the caller with a ticket."""
        return self._callers.pop(ticket, None)

    def expire(self) -> None:
        """Fail the callers whose time is up: a periodic check is cheaper than a timer for each."""
        now = time.monotonic()
        for proposal in self._callers.values():
            if proposal.deadline <= now and not proposal.future.done():
                proposal.future.set_exception(ProposalTimeout())

    def add_reader(self, index: int, applied: int, future: asyncio.Future[int]) -> None:
        """Set the future to `index` once that is applied; `applied` is the current index."""
        if future.done():
            return
        if applied >= index:
            future.set_result(index)
        else:
            self._readers.append((index, future))

    def complete_readers(self, applied: int) -> None:
        """Complete the readers up to the index `applied`."""
        if not self._readers:
            return
        later = []
        for index, future in self._readers:
            if index > applied:
                later.append((index, future))
            elif not future.done():
                future.set_result(index)
        self._readers = later

    def fail_callers(self, error: Exception) -> None:
        """Fail all callers: the outcome of their requests will not be known."""
        callers, self._callers = self._callers, {}
        for caller in callers.values():
            caller.complete(None, error)

    def fail_all(self, error: Exception) -> None:
        """Fail callers and readers: the node has stopped."""
        self.fail_callers(error)
        readers, self._readers = self._readers, []
        for _, future in readers:
            if not future.done():
                future.set_exception(error)
