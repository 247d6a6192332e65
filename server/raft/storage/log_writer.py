"""Writes the log's storage in a thread of its own, and retries while the disk is full."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple, TypeVar

from server.raft.errors import DiskFull
from server.raft.protocol.messages import Entry, HardState
from server.raft.storage.disk_thread import DiskThread
from server.raft.storage.log import Storage

log = logging.getLogger("lictor.raft")
T = TypeVar("T")

RETRY = 1.0
"""Seconds between attempts to write to a disk that is full."""


class _WriteJob(NamedTuple):
    """One write; see `LogWriter.write`."""

    anew: tuple[HardState, int, int] | None
    state: HardState | None
    entries: Sequence[Entry]
    done: Callable[[Any], None]
    context: Any


class LogWriter:
    """Writes in the order of the calls.

    `on_full(error, again)` is called for each attempt on a full disk, `on_failure` for errors after which what
    was written cannot be relied on.
    """

    def __init__(
        self,
        storage: Storage,
        on_full: Callable[[DiskFull, bool], None],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self.storage = storage
        self.full_path: str | None = None
        """The path on the full disk; None while the disk has space."""
        self._on_full = on_full
        self._on_failure = on_failure
        self._thread = DiskThread("raft-disk")
        self._closed = False
        self._pending_calls = 0

    def run(self, call: Callable[..., T], *args: Any) -> asyncio.Future[T]:
        """Run `call(*args)` in the disk thread, and return a future for its result."""
        return self._thread.run(call, *args)

    def write(
        self,
        reset: tuple[HardState, int, int] | None,
        state: HardState | None,
        entries: Sequence[Entry],
        done: Callable[[T], None],
        context: T,
    ) -> None:
        """Make state and entries durable, however long that takes; then call `done(context)`.

        With `reset` (state, index, term) the log is first reset to continue after that index.
        """
        if not self.storage.blocking:
            asyncio.get_running_loop().call_soon(done, context)
            return

        self._attempt(_WriteJob(reset, state, entries, done, context))

    def _attempt(self, job: _WriteJob) -> None:
        if not self._closed:
            self._pending_calls += 1
            self._thread.post(self._write, job[:3], partial(self._on_written, job))

    def _on_written(self, job: _WriteJob, _: object, error: BaseException | None) -> None:
        self._pending_calls -= 1
        if error is None:
            self._on_disk_space()
            job.done(job.context)
        elif isinstance(error, DiskFull):
            self._on_disk_full(error)
            asyncio.get_running_loop().call_later(RETRY, self._attempt, job)
        else:
            self._on_failure(error)

    def write_inline(self, state: HardState | None, entries: Sequence[Entry]) -> bool:
        """Write in this thread, which halves the CPU time; for a server without peers, which would only be waiting.

        Returns False when `write` has to do it. Raises OSError.
        """
        if self._pending_calls or self.full_path is not None:
            return False
        try:
            self._write(None, state, entries)
        except DiskFull:
            return False
        return True

    def _write(
        self, reset: tuple[HardState, int, int] | None, state: HardState | None, entries: Sequence[Entry]
    ) -> None:
        if reset is not None:
            self.storage.reset(*reset)
        if state is not None or entries:
            self.storage.save(state, entries)

    def _on_disk_full(self, error: DiskFull) -> None:
        again = self.full_path is not None
        if not again:
            log.error("%s: writes are paused until there is space again", error)
        self.full_path = error.path
        self._on_full(error, again)

    def _on_disk_space(self) -> None:
        if self.full_path is not None:
            self.full_path = None
            log.warning("the disk of the Raft log has space again")

    def compact(self, index: int) -> None:
        """Drop the entries up to `index`, in the background. What cannot be deleted stays until the next start."""

        def on_done(_: object, error: BaseException | None) -> None:
            self._pending_calls -= 1
            if error is not None:
                log.error("cannot delete old segments of the Raft log: error=%s", error)

        if self.storage.blocking:
            self._pending_calls += 1
            self._thread.post(self.storage.compact, (index,), on_done)

    async def close(self) -> None:
        """Close the storage and end the thread."""
        self._closed = True
        await self._thread.run(self.storage.close)
        self._thread.close()
