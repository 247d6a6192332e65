"""Log lines in Consul's format: time, level, subsystem, text; and subscriptions with their own level.

Messages may contain input from clients, so each line is escaped and limited in length. Unexpected exceptions are logged
as "internal error", and counted.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import sys
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from agent.telemetry.log_files import create_handlers
from agent.telemetry.log_queue import QueuedHandler, StreamOutput

if TYPE_CHECKING:  # Proxies use this module, too, and must not load an agent's settings.
    from agent.config.settings import LogFile

_LEVELS = {5: "TRACE", 10: "DEBUG", 20: "INFO", 30: "WARN", 40: "ERROR", 50: "ERROR"}
LEVELS = {"TRACE": 5, "DEBUG": 10, "INFO": 20, "WARN": 30, "WARNING": 30, "ERR": 40, "ERROR": 40}


MAX_MESSAGE = 8 << 10
"""Maximum characters of a message that are logged."""
_CONTROL_ESCAPES = {
    number: f"\\x{number:02x}" for number in (*range(32), *range(127, 160), 0x2028, 0x2029) if number != 9
} | {number: f"\\u{number:04x}" for number in (0x061C, 0x200E, 0x200F, *range(0x202A, 0x202F), *range(0x2066, 0x206A))}
"""Control characters, and those that change the direction of text."""


def _format_message(record: logging.LogRecord) -> str:
    """Format a record's message without line breaks and control characters."""
    text = record.getMessage().translate(_CONTROL_ESCAPES).encode("utf-8", "backslashreplace").decode("utf-8")
    if len(text) > MAX_MESSAGE:
        text = f"{text[:MAX_MESSAGE]}... ({len(text) - MAX_MESSAGE} more characters)"
    if left_out := getattr(record, "left_out", 0):
        text += f" ({left_out} more like this were suppressed)"
    return f"internal error: {text}" if record.exc_info else text


class InternalErrorCounter(logging.Filter):
    """Counts the records with an exception, which indicate bugs."""

    def __init__(self) -> None:
        super().__init__()
        self.count = 0

    def filter(self, record: logging.LogRecord) -> bool:
        """Count the record, and let it pass."""
        if record.exc_info:
            self.count += 1
        return True


class RateLimitFilter(logging.Filter):
    """Limits the number of similar records per period, so that clients cannot fill the disk.

    Records are similar if they have the same message before its arguments are filled in. The first record of the next
    period contains the number of suppressed ones.
    """

    def __init__(
        self, max_records: int = 1000, period: float = 10.0, clock: Callable[[], float] = time.monotonic
    ) -> None:
        super().__init__()
        self._max_records = max_records
        self._period = period
        self._clock = clock
        self._period_start = 0.0
        self._counts: Counter[tuple[str, str]] = Counter()
        self._suppressed: Counter[tuple[str, str]] = Counter()

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether the record is to be written."""
        now = self._clock()
        if now - self._period_start >= self._period:
            self._period_start = now
            self._suppressed = Counter({key: count - self._max_records for key, count in self._counts.items()})
            self._counts.clear()
        key = (record.name, str(record.msg))
        self._counts[key] += 1
        left_out = self._suppressed.pop(key, 0)
        if left_out > 0:
            record.left_out = left_out
        return self._counts[key] <= self._max_records


internal_errors = InternalErrorCounter()
"""The counter of this process, since its start."""


def _format_time(record: logging.LogRecord, digits: int = 3) -> str:
    fraction = f"{int(record.created % 1 * 1_000_000):06d}"[:digits]
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created)) + f".{fraction}Z"


def _format_module(record: logging.LogRecord) -> str:
    name = record.name.removeprefix("lictor.")
    return name if name.startswith("agent") else f"agent.{name}"


class LineFormatter(logging.Formatter):
    """`2026-11-24T08:00:00.000Z [INFO]  agent.server: text`."""

    def format(self, record: logging.LogRecord) -> str:
        """Format a record as one line, and a traceback if there is one."""
        level = f"[{_LEVELS.get(record.levelno, record.levelname)}]"
        text = _format_message(record)
        if record.exc_info:
            trace = self.formatException(record.exc_info)[-MAX_MESSAGE:]
            text += "\n" + trace.encode("utf-8", "backslashreplace").decode("utf-8")
        return f"{_format_time(record)} {level:<7} {_format_module(record)}: {text}"


class JsonFormatter(logging.Formatter):
    """Formats each record as a JSON object on a line."""

    def format(self, record: logging.LogRecord) -> str:
        """Format a record as one line."""
        level = _LEVELS.get(record.levelno, record.levelname).lower()
        body = {
            "@timestamp": _format_time(record, digits=6),
            "@level": level,
            "@module": _format_module(record),
            "@message": _format_message(record),
        }
        if record.exc_info:
            body["stacktrace"] = self.formatException(record.exc_info)[-MAX_MESSAGE:]
        return json.dumps(body, separators=(",", ":"), sort_keys=True)


def configure_logging(level: str, as_json: bool = False, files: LogFile | None = None) -> None:
    """Log to standard output, and to the configured files and syslog.

    Raises ValueError for an unknown level, OSError if a destination cannot be opened.
    """
    if level.upper() not in LEVELS:
        raise ValueError(f"Invalid log level: {level}. Valid log levels are: TRACE, DEBUG, INFO, WARN, ERROR")
    formatter = JsonFormatter() if as_json else LineFormatter()
    handlers = create_handlers(files) if files is not None else []
    handlers.insert(0, QueuedHandler("stdout", StreamOutput(sys.stdout.fileno())))
    root = logging.getLogger("lictor")
    loop = logging.getLogger("asyncio")  # Logs the exceptions of tasks that nothing awaited.
    for logger in (root, loop):
        logger.handlers.clear()
        logger.propagate = False
    for handler in handlers:
        handler.setFormatter(formatter)
        root.addHandler(handler)
        loop.addHandler(handler)
    # At the first handler only: a logger's filter does not see records of its child loggers.
    handlers[0].addFilter(internal_errors)
    for handler in handlers:
        handler.addFilter(RateLimitFilter())
    set_level(level)


def flush_logs() -> None:
    """Wait until the queued lines are written, except to a destination that is stalled."""
    for handler in logging.getLogger("lictor").handlers:
        handler.flush()


def set_level(level: str) -> None:
    """Set the minimum level. Raises KeyError for an unknown one."""
    root = logging.getLogger("lictor")
    for handler in root.handlers:
        if not isinstance(handler, LogSubscription):
            handler.setLevel(LEVELS[level.upper()])
    _update_logger_level(root)


def _update_logger_level(root: logging.Logger) -> None:
    """Set the logger's level to the lowest of its handlers; each handler then filters by its own."""
    root.setLevel(min((handler.level for handler in root.handlers), default=logging.INFO))


class LogSubscription(logging.Handler):
    """Buffers the lines of a level and above for one reader; lines that it does not read in time are dropped and
    counted.
    """

    def __init__(self, level: str, as_json: bool, capacity: int = 512) -> None:
        super().__init__(LEVELS[level.upper()])
        self.setFormatter(JsonFormatter() if as_json else LineFormatter())
        self._lines: deque[str] = deque()
        self._capacity = capacity
        self._dropped = 0
        self._loop = asyncio.get_running_loop()
        self._not_empty = asyncio.Event()

    def emit(self, record: logging.LogRecord) -> None:
        """Format and queue a record; called by the logger, by any thread."""
        try:
            line = self.format(record)
        except Exception:
            self.handleError(record)
            return
        with contextlib.suppress(RuntimeError):  # The loop is closed: there is no reader any more.
            self._loop.call_soon_threadsafe(self._append, line)

    def _append(self, line: str) -> None:
        if len(self._lines) < self._capacity:
            self._lines.append(line)
        else:
            self._dropped += 1
        self._not_empty.set()

    async def read_lines(self, seconds: float) -> list[str]:
        """Return the buffered lines, after waiting up to `seconds` for one, with a note on dropped lines."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._not_empty.wait()
        self._not_empty.clear()
        batch = list(self._lines)
        self._lines.clear()
        if self._dropped:
            note = f"{self._dropped} lines were dropped, because they were not read in time"
            batch.append(self.format(logging.LogRecord("lictor.agent", logging.WARNING, "", 0, note, None, None)))
            self._dropped = 0
        return batch


@contextlib.contextmanager
def subscribe_logs(level: str, as_json: bool) -> Iterator[LogSubscription]:
    """Subscribe to log lines for the duration of a `with` block. Raises KeyError for an unknown level."""
    root = logging.getLogger("lictor")
    subscription = LogSubscription(level, as_json)
    root.addHandler(subscription)
    _update_logger_level(root)
    try:
        yield subscription
    finally:
        root.removeHandler(subscription)
        _update_logger_level(root)
