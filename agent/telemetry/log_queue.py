"""Writes log lines in a thread for each destination: a stalled pipe, disk or syslog never blocks the event loop."""

import logging
import os
import queue
import select
import threading
import time
from typing import Protocol

from model.go.errors import system_text

log = logging.getLogger("lictor.agent")

MAX_QUEUED_BYTES = 4 << 20
"""Maximum bytes queued for one destination; further lines are dropped and counted."""
STALL_TIMEOUT = 1.0
"""Seconds without progress after which `flush` gives up."""
FLUSH_TIMEOUT = 5.0
"""Seconds after which `flush` gives up in any case."""


class LogOutput(Protocol):
    """A destination of log lines; its methods may block."""

    def write(self, data: bytes) -> object:
        """Write whole lines. Raises OSError."""

    def close(self) -> object:
        """Release the destination."""


class StreamOutput:
    """Standard output or standard error, without Python's buffer, whose lock a stalled thread would keep at exit."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def write(self, data: bytes) -> None:
        """Write everything, even if another process has made the stream non-blocking. Raises OSError."""
        view = memoryview(data)
        while view:
            try:
                view = view[os.write(self._descriptor, view) :]
            except BlockingIOError:
                select.select([], [self._descriptor], [])

    def close(self) -> None:
        """Leave the stream open: it belongs to the process."""


class QueuedHandler(logging.Handler):
    """Formats records at once, and writes them in a thread. `logging` flushes it when the process exits.

    Waiting lines are joined into writes of up to `max_write` bytes, by default as many as a pipe takes atomically.
    """

    def __init__(self, destination: str, output: LogOutput, max_write: int = select.PIPE_BUF) -> None:
        super().__init__()
        self._destination = destination
        self._output = output
        self._max_write = max_write
        self._queue: queue.SimpleQueue[bytes | threading.Event | None] = queue.SimpleQueue()
        # Each counter has one writer: `emit` under the handler's lock, or the thread.
        self._queued_bytes = self._overflow = 0
        self._done_bytes = self._unwritten = self._reported = 0
        self._write_started: float | None = None
        self._is_failing = self._is_overflowing = False
        self._thread = threading.Thread(target=self._write_lines, name="log", daemon=True)
        self._thread.start()

    def encode(self, record: logging.LogRecord) -> bytes:
        """Return what is written for a record."""
        return f"{self.format(record)}\n".encode("utf-8", "backslashreplace")

    def handle(self, record: logging.LogRecord) -> bool:
        """Queue a record, and log to the other destinations when this one starts dropping lines."""
        is_accepted = bool(super().handle(record))
        if self._overflow + self._unwritten > self._reported and not (self._is_overflowing or self._is_failing):
            self._is_overflowing = True  # Outside the lock: two handlers must not wait for each other.
            log.error("A log destination is too slow, dropping lines: destination=%s", self._destination)
        return is_accepted

    def emit(self, record: logging.LogRecord) -> None:
        """Queue a record, or drop it if the queue is full."""
        try:
            line = self.encode(record)
        except Exception:
            self.handleError(record)
            return
        if self._queued_bytes - self._done_bytes + len(line) > MAX_QUEUED_BYTES:
            self._overflow += 1
        else:
            self._queued_bytes += len(line)
            self._queue.put(line)

    def flush(self) -> None:
        """Wait until the queued lines are written, unless the destination is stalled."""
        written, deadline = threading.Event(), time.monotonic() + FLUSH_TIMEOUT
        self._queue.put(written)
        while self._thread.is_alive() and not written.wait(0.01):
            now, started = time.monotonic(), self._write_started
            if now > deadline or (started is not None and now - started > STALL_TIMEOUT):
                return

    def close(self) -> None:
        """Write the queued lines, and end the thread."""
        self.flush()
        self._queue.put(None)
        super().close()

    def _write_lines(self) -> None:
        lines: list[bytes] = []
        size = 0
        while True:
            item = self._queue.get()
            if lines and (not isinstance(item, bytes) or size + len(item) > self._max_write):
                self._write(lines)
                lines, size = [], 0
            if item is None:
                self._output.close()
                return
            if isinstance(item, threading.Event):
                item.set()
                continue
            lines.append(item)
            size += len(item)
            if self._queue.empty():
                self._write(lines)
                lines, size = [], 0

    def _write(self, lines: list[bytes]) -> None:
        data = b"".join(lines)
        self._write_started = time.monotonic()
        try:
            self._output.write(data)
        except OSError as error:
            was_failing, self._is_failing = self._is_failing, True
            self._unwritten += len(lines)
            if not was_failing:
                reason = system_text(error)
                log.error("Cannot write the log, dropping lines: destination=%s error=%s", self._destination, reason)
            return
        finally:
            self._write_started = None
            self._done_bytes += len(data)
        dropped = self._overflow + self._unwritten - self._reported
        if dropped and self._queued_bytes - self._done_bytes <= MAX_QUEUED_BYTES // 2:
            self._reported += dropped
            self._is_failing = self._is_overflowing = False
            log.error("Log lines were dropped: destination=%s count=%d", self._destination, dropped)
