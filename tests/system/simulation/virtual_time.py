"""An event loop whose time passes only when nothing is left to do, and processes in it that can be killed or paused.

Whatever runs on behalf of a `Process` (its tasks, timers and callbacks, by their context) ends with it as with SIGKILL:
no code runs any more, not even `finally`. While it is paused, its callbacks wait.
"""

import asyncio
import contextlib
import heapq
import time
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextvars import Context, ContextVar, copy_context
from dataclasses import dataclass
from typing import Any, TypeVar
from unittest.mock import patch

from eventloop import fairness
from server.leader.reconcile import Reconciler
from server.state.store import Store

T = TypeVar("T")

PROCESS: ContextVar["Process | None"] = ContextVar("process", default=None)
EPOCH = 1_800_000_000.0
"""The initial time of a correct wall clock."""


@dataclass
class WallClock:
    """The time of day of a machine, which is wrong by `skew` seconds."""

    skew: float = 0.0


class _Handle:
    """A callback that is due, or will be."""

    __slots__ = ("args", "callback", "context")

    def __init__(self, callback: Any, args: tuple[Any, ...], context: Context) -> None:
        self.callback, self.args, self.context = callback, args, context

    def cancel(self) -> None:
        self.callback = self.args = None  # type: ignore[assignment]


class Process:
    """What runs on a machine between a start and a stop."""

    def __init__(self, loop: "VirtualLoop", name: str, wall_clock: WallClock) -> None:
        self.name = name
        self.wall_clock = wall_clock
        self.is_running = self.is_alive = True
        self.backlog: list[_Handle] = []
        self.scheduler = fairness._Scheduler()
        self.context = Context()
        self.context.run(PROCESS.set, self)
        self._loop = loop

    def spawn(self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a coroutine on behalf of this process."""
        return self._loop.create_task(coroutine, context=self.context.copy())

    def kill(self) -> None:
        """Stop immediately."""
        self.is_running = self.is_alive = False

    def pause(self) -> None:
        """Suspend the process's callbacks."""
        self.is_running = False

    def resume(self) -> None:
        """Continue after a pause as if nothing had happened."""
        if self.is_alive:
            self.is_running = True
            self._loop.ready.extend(self.backlog)
            self.backlog.clear()


class VirtualLoop(asyncio.BaseEventLoop):
    """See the module docstring. Threads are calls that take `thread_seconds()`."""

    def __init__(self, thread_seconds: Callable[[], float]) -> None:
        super().__init__()
        self.now = 0.0
        self.thread_seconds = thread_seconds
        self.ready: deque[_Handle] = deque()
        self._timers: list[tuple[float, int, _Handle]] = []
        self._count = 0

    def time(self) -> float:
        return self.now

    def get_debug(self) -> bool:
        return False

    def call_soon(self, callback: Any, *args: Any, context: Context | None = None) -> Any:
        handle = _Handle(callback, args, copy_context() if context is None else context)
        self.ready.append(handle)
        return handle

    def call_at(self, when: float, callback: Any, *args: Any, context: Context | None = None) -> Any:
        handle = _Handle(callback, args, copy_context() if context is None else context)
        self._count += 1
        heapq.heappush(self._timers, (when, self._count, handle))
        return handle

    def call_later(self, delay: float, callback: Any, *args: Any, context: Context | None = None) -> Any:
        handle = _Handle(callback, args, copy_context() if context is None else context)
        self._count += 1
        heapq.heappush(self._timers, (self.now + delay, self._count, handle))
        return handle

    def run_in_executor(self, executor: Any, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]
        return VirtualThread("").run(func, *args)

    def run(self, main: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine, and close the loop. An exception in any callback ends the run.

        The garbage collector must be off, or it would run `finally` of a killed process.
        """
        asyncio._set_running_loop(self)
        try:
            task = self.create_task(main)
            while not task.done():
                self._run_due()
            result: T = task.result()
            return result
        finally:
            self.set_exception_handler(lambda loop, context: None)
            for left in asyncio.all_tasks(self):
                with contextlib.suppress(BaseException):
                    left.get_coro().close()  # type: ignore[union-attr]
            asyncio._set_running_loop(None)
            self.close()

    def abort(self, error: Exception) -> None:
        """End the run with an error, which no code in between can catch."""

        def fail() -> None:
            raise error

        self.ready.appendleft(_Handle(fail, (), Context()))

    def _run_due(self) -> None:
        """Go to the next timer, and run until nothing is left to do at that moment."""
        ready = self.ready
        if not ready:
            when, _, handle = heapq.heappop(self._timers)
            if when > self.now:
                self.now = when
            ready.append(handle)
        while ready:
            handle = ready.popleft()
            if handle.callback is not None:
                process = handle.context.get(PROCESS)
                if process is None or process.is_running:
                    handle.context.run(handle.callback, *handle.args)
                else:
                    process.backlog.append(handle)


class VirtualThread:
    """Replaces `DiskThread`: calls are made in order, each after some time."""

    def __init__(self, name: str) -> None:
        self._free_at = 0.0
        self._loop: Any = asyncio.get_running_loop()

    def post(self, call: Callable[..., Any], args: tuple[Any, ...], on_done: Callable[..., Any]) -> None:
        self._free_at = max(self._free_at, self._loop.now) + self._loop.thread_seconds()
        self._loop.call_at(self._free_at, _call, call, args, on_done)

    def run(self, call: Callable[..., T], *args: Any) -> asyncio.Future[T]:
        future: asyncio.Future[T] = self._loop.create_future()

        def set_outcome(result: Any, error: BaseException | None) -> None:
            if not future.done():
                future.set_exception(error) if error is not None else future.set_result(result)

        self.post(call, args, set_outcome)
        return future

    def close(self) -> None:
        """Do nothing: there is no thread to stop."""


def _call(call: Callable[..., Any], args: tuple[Any, ...], on_done: Callable[..., object]) -> None:
    result, error = None, None
    try:
        result = call(*args)
    except Exception as failure:
        error = failure
    on_done(result, error)


@contextlib.contextmanager
def virtual_clocks(loop: VirtualLoop) -> Iterator[None]:
    """Make all clocks show the loop's time, and give each process its own process-wide state."""

    def time_of_day() -> float:
        process = PROCESS.get()
        return EPOCH + loop.now + (process.wall_clock.skew if process is not None else 0.0)

    outside = fairness._Scheduler()
    clocks: dict[str, Callable[..., float]] = {
        **dict.fromkeys(("monotonic", "perf_counter", "thread_time"), loop.time),
        "time": time_of_day,
        "time_ns": lambda: round(time_of_day() * 1e9),
        "clock_gettime": lambda clock: loop.now,
    }
    with (
        patch.multiple(time, **clocks),  # type: ignore[call-overload]
        patch.object(Store.__init__, "__defaults__", (None, loop.time)),
        patch.object(Reconciler.__init__, "__defaults__", (loop.time,)),
        patch.object(fairness, "_scheduler_of", lambda _: getattr(PROCESS.get(), "scheduler", outside)),
        patch("server.raft.storage.log_writer.DiskThread", VirtualThread),
        patch("server.raft.applier.DiskThread", VirtualThread),
    ):
        yield
