"""Writes audit events to files, each in a thread of its own: the event loop never waits for a disk.

A `best-effort` sink, as in Consul Enterprise, drops the events that it cannot write in time; they are
counted and logged. For an `enforced` sink, as in Nomad, a request waits until its first event is written, and is
rejected if that fails.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import queue
import threading
import time
from collections import deque
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from agent.diagnostics.checkup import AuditSinkState
from agent.telemetry.log_files import RotatingFile
from model.go.errors import system_text

if TYPE_CHECKING:
    from agent.config.settings import AuditSink

log = logging.getLogger("lictor.agent.audit")

MAX_QUEUED = 10_000
"""Maximum queued events; further ones are dropped."""
GATHER_TIME = 0.05
"""Seconds for which events are batched: waking the thread for each one would slow down the event loop."""
WRITE_TIMEOUT = 5.0
"""Seconds that a request waits for an enforced sink."""
CLOSE_TIMEOUT = 5.0
"""Timeout in seconds for writing the queued events when the agent stops."""

_STANDARD_STREAMS = {"/dev/stdout": 1, "/dev/stderr": 2}
_TOO_SLOW = "events arrive faster than they can be written"

Event = dict[str, Any]


class AuditError(Exception):
    """An enforced sink failed to record an event; the message names the sink and the reason, but no path."""


class _Queued(NamedTuple):
    """A queued event; `result` receives the write error, or "". An event with `is_owed` is never dropped."""

    event: Event
    result: Future[str] | None = None
    is_owed: bool = False


class _Output(Protocol):
    def write(self, line: bytes) -> object: ...

    def close(self) -> object: ...


def _open_output(sink: AuditSink) -> _Output:
    """Open a sink's file; a device is not rotated. Raises OSError."""
    if sink.file.path in _STANDARD_STREAMS:  # Under systemd they are sockets, which cannot be opened by name.
        return open(os.dup(_STANDARD_STREAMS[sink.file.path]), "wb", buffering=0)
    if sink.file.path.startswith("/dev/"):
        return open(sink.file.path, "ab", buffering=0)
    return RotatingFile(sink.file, sink.mode)


class _Sink:
    """A sink, its queue and its thread."""

    def __init__(self, settings: AuditSink) -> None:
        self.name = settings.name
        self.is_enforced = settings.is_enforced
        self._output = _open_output(settings)
        self._queue: queue.SimpleQueue[_Queued | None] = queue.SimpleQueue()
        self._owed: deque[bytes] = deque()
        """Lines waiting for disk space: at most one for each request that was in progress."""
        self._problem = ""
        # Each counter has a single writer: the event loop or the thread.
        self._overflow = 0
        self._unwritten = 0
        self._thread = threading.Thread(target=self._write_events, name="audit", daemon=True)
        self._thread.start()

    @property
    def state(self) -> AuditSinkState:
        """Whether events are being written, and how many were dropped."""
        problem = self._problem or (_TOO_SLOW if self._queue.qsize() >= MAX_QUEUED else "")
        return AuditSinkState(self.name, problem, self._overflow + self._unwritten)

    def add(self, queued: _Queued) -> None:
        """Queue an event; called from the event loop."""
        if queued.is_owed or self._queue.qsize() < MAX_QUEUED:
            self._queue.put(queued)
            return
        self._overflow += 1
        if self._overflow & (self._overflow - 1) == 0:  # At 1, 2, 4, 8 …
            log.error("audit %s: sink=%s dropped=%d", _TOO_SLOW, self.name, self._overflow)
        if queued.result is not None:
            queued.result.set_result(_TOO_SLOW)

    def _write_events(self) -> None:
        while (queued := self._queue.get()) is not None:
            self._write(json.dumps(queued.event, separators=(",", ":")).encode() + b"\n", queued.is_owed)
            if queued.result is not None and queued.result.set_running_or_notify_cancel():
                queued.result.set_result(self._problem)
            if self._queue.empty() and not self.is_enforced:
                time.sleep(GATHER_TIME)
        with contextlib.suppress(OSError):
            self._write_owed()
        if self._problem and (missing := self._unwritten + len(self._owed)):
            log.error("audit events are missing: sink=%s dropped=%d", self.name, missing)
        self._output.close()

    def _write_owed(self) -> None:
        while self._owed:
            self._output.write(self._owed[0])
            self._owed.popleft()

    def _write(self, line: bytes, is_owed: bool) -> None:
        """Write a line, or note the problem; only the first failure of a series is logged."""
        try:
            self._write_owed()
            self._output.write(line)
        except OSError as error:
            if not self._problem:
                action = "refusing requests" if self.is_enforced else "dropping them"
                log.error("cannot write audit events, %s: sink=%s error=%s", action, self.name, system_text(error))
            self._problem = system_text(error)
            if is_owed:
                self._owed.append(line)
            else:
                self._unwritten += 1
            return
        if self._problem:
            log.warning("writing audit events again: sink=%s dropped=%d", self.name, self._unwritten)
            self._problem = ""

    def close(self) -> None:
        """Write what is queued, and close the file."""
        self._queue.put(None)
        self._thread.join(CLOSE_TIMEOUT)
        if self._thread.is_alive():
            log.error(
                "audit events are missing, the disk is too slow: sink=%s dropped=%d", self.name, self._queue.qsize()
            )


class AuditLog:
    """The sinks of an agent."""

    def __init__(self, sinks: list[AuditSink]) -> None:
        """Open all files. Raises OSError."""
        self._sinks = [_Sink(sink) for sink in sinks]

    @property
    def states(self) -> list[AuditSinkState]:
        """The state of each sink."""
        return [sink.state for sink in self._sinks]

    @property
    def dropped(self) -> int:
        """The number of events that sinks have dropped since startup."""
        return sum(state.dropped for state in self.states)

    def add(self, event: Event, is_owed: bool = False) -> None:
        """Queue an event. With `is_owed`, enforced sinks keep it until they can write it, before any other event."""
        for sink in self._sinks:
            sink.add(_Queued(event, None, is_owed and sink.is_enforced))

    async def record(self, event: Event) -> None:
        """Queue an event, and wait until all enforced sinks have written it. Raises AuditError."""
        results: dict[str, Future[str]] = {sink.name: Future() for sink in self._sinks if sink.is_enforced}
        for sink in self._sinks:
            sink.add(_Queued(event, results.get(sink.name)))
        for name, result in results.items():
            try:
                async with asyncio.timeout(WRITE_TIMEOUT):
                    problem = await asyncio.wrap_future(result)
            except TimeoutError:
                problem = f"the disk has not responded within {WRITE_TIMEOUT:g} seconds"
            if problem:
                raise AuditError(f"sink {name}: {problem}")

    def close(self) -> None:
        """Write what is queued, and close the files."""
        for sink in self._sinks:
            sink.close()
