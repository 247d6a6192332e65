"""Detects code that blocks the event loop, and reports it.

A kernel timer sends a signal for every `TICK` of CPU time that the process uses, so an idle agent is never woken and a
busy machine does not count. Python handles signals in the main thread between bytecode instructions, with the frame
that was running. The first signal schedules a callback on the loop; if more signals arrive before the callback has run,
the current frame is blocking the loop, and is reported in the log and in a metric.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import threading
import time
from collections.abc import Callable
from contextvars import ContextVar
from types import FrameType

from model.metrics import METRICS

log = logging.getLogger("lictor.eventloop")

TICK = 0.010
"""Seconds of CPU time between checks."""
STALL_THRESHOLD = 0.050
"""A loop iteration that takes this many seconds of CPU time is reported."""
LOG_INTERVAL = 1.0
"""Minimum seconds between log lines; the metric counts every occurrence."""
DEPTH = 12
"""Number of innermost frames in a report."""

WORK: ContextVar[str] = ContextVar("work", default="")
"""What the current task is doing, in a few words: a route, an RPC method."""

_LOOP_MODULE = "asyncio.runners"
"""The module whose frame separates the program's start-up frames from those that the loop runs."""
_PACKAGES = frozenset(
    (
        "agent",
        "server",
        "connect_proxy",
        "kubernetes_controller",
        "ui",
        "kv",
        "mesh",
        "gossip",
        "rpc",
        "eventloop",
        "model",
    )
)


class Stall(tuple[float, str, str]):
    """A report: milliseconds of CPU time, the culprit, and its stack (innermost frame last)."""

    __slots__ = ()

    @property
    def milliseconds(self) -> float:
        """The CPU time of the loop's thread until the loop ran its next callback."""
        return self[0]

    @property
    def culprit(self) -> str:
        """A route, an RPC method, or the function that the loop had called."""
        return self[1]

    @property
    def stack(self) -> str:
        """The stack at the moment of detection."""
        return self[2]


class Watchdog:
    """The process-wide watchdog; there is only one, as signals are per process.

    `listeners` are called with every report.
    """

    def __init__(self) -> None:
        self.listeners: list[Callable[[Stall], None]] = []
        self._users = 0
        self._probe_started: float | None = None
        """The thread's CPU time when the probe callback was scheduled."""
        self._culprit: tuple[str, str] | None = None
        self._next_log = 0.0
        self._suppressed = 0

    def start(self) -> None:
        """Start watching the loop of the main thread; has no effect in other threads, as they get no signals."""
        if threading.current_thread() is not threading.main_thread():
            return
        self._users += 1
        if self._users == 1:
            signal.signal(signal.SIGPROF, self._on_signal)
            signal.siginterrupt(signal.SIGPROF, False)  # Do not interrupt other threads' system calls.
            signal.setitimer(signal.ITIMER_PROF, TICK, TICK)

    def stop(self) -> None:
        """Stop watching once every `start` has been matched by a `stop`."""
        if threading.current_thread() is not threading.main_thread() or not self._users:
            return
        self._users -= 1
        if not self._users:
            signal.setitimer(signal.ITIMER_PROF, 0.0)
            signal.signal(signal.SIGPROF, signal.SIG_IGN)
            self._probe_started = None

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        now = time.thread_time()
        if self._probe_started is None:
            with contextlib.suppress(RuntimeError):  # No loop is running.
                asyncio.get_running_loop().call_soon(self._on_probe)
                self._probe_started, self._culprit = now, None
        elif self._culprit is None and now - self._probe_started >= STALL_THRESHOLD / 2 and frame is not None:
            self._culprit = _find_culprit(frame)

    def _on_probe(self) -> None:
        started, self._probe_started = self._probe_started, None
        if started is None:
            return
        cpu_time = time.thread_time() - started
        if cpu_time >= STALL_THRESHOLD:
            culprit, stack = self._culprit or ("unknown", "")
            self._report(Stall((cpu_time * 1000.0, culprit, stack)))

    def _report(self, held: Stall) -> None:
        METRICS.sample("runtime.loop_held", by=held.culprit).add(held.milliseconds)
        for listener in self.listeners:
            listener(held)
        now = time.monotonic()
        if now < self._next_log:
            self._suppressed += 1
            return
        repeats = f" ({self._suppressed} more times since the last report)" if self._suppressed else ""
        self._next_log, self._suppressed = now + LOG_INTERVAL, 0
        log.warning("%s held the event loop for %.0f ms%s, in %s", held.culprit, held.milliseconds, repeats, held.stack)


def _top_level_package(frame: FrameType) -> str:
    name: str = frame.f_globals.get("__name__", "")
    return name.partition(".")[0]


def _find_culprit(frame: FrameType) -> tuple[str, str]:
    """Return the culprit and the innermost frames."""
    frames: list[str] = []
    outermost = ""
    current: FrameType | None = frame
    while current is not None and (module := current.f_globals.get("__name__", "?")) != _LOOP_MODULE:
        name = f"{module}.{current.f_code.co_name}"
        if len(frames) < DEPTH:
            frames.append(f"{name}:{current.f_lineno}")
        if _top_level_package(current) in _PACKAGES and current.f_code.co_name not in (
            "main",
            "_run",
            "run",
            "<module>",
        ):
            outermost = name
        current = current.f_back
    return WORK.get() or outermost or "unknown", " > ".join(reversed(frames))


WATCHDOG = Watchdog()
"""The process-wide instance."""
