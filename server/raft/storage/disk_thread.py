"""A thread for disk I/O, so that the event loop need not wait.

A round trip through a thread pool costs 20 us of CPU, more on a busy machine, which is most of the cost of a single
client's write. This thread takes less than half of that.
"""

from __future__ import annotations

import asyncio
import contextlib
import queue
import threading
from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")
DoneCallback = Callable[[Any, BaseException | None], None]
_Job = tuple[Callable[..., Any], tuple[Any, ...], DoneCallback, asyncio.AbstractEventLoop]


class DiskThread:
    """One thread that makes calls in the order in which they were posted. It starts with the first one."""

    def __init__(self, name: str) -> None:
        self._jobs: queue.SimpleQueue[_Job | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._work, name=name, daemon=True)
        self._started = False
        self._closed = False

    def post(self, call: Callable[..., Any], args: tuple[Any, ...], on_done: DoneCallback) -> None:
        """Run the call; then the event loop calls `on_done(result, None)` or `on_done(None, error)`.

        Raises RuntimeError after `close`.
        """
        if self._closed:
            raise RuntimeError("the disk's thread has ended")
        if not self._started:
            self._started = True
            self._thread.start()
        self._jobs.put((call, args, on_done, asyncio.get_running_loop()))

    def run(self, call: Callable[..., T], *args: Any) -> asyncio.Future[T]:
        """Return a future for the result of `call(*args)`. If it is cancelled in time, the call is not made.

        Raises RuntimeError after `close`.
        """
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def call_unless_cancelled() -> T | None:
            return None if future.cancelled() else call(*args)

        def set_outcome(result: Any, error: BaseException | None) -> None:
            if future.done():
                return
            if error is not None:
                future.set_exception(error)
            else:
                future.set_result(result)

        self.post(call_unless_cancelled, (), set_outcome)
        return future

    def close(self) -> None:
        """End the thread once all calls are done."""
        self._closed = True
        self._jobs.put(None)

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            call, args, on_done, loop = job
            result, error = None, None
            try:
                result = call(*args)
            except BaseException as failure:
                error = failure
            with contextlib.suppress(RuntimeError):  # The loop has ended, and its callers with it.
                loop.call_soon_threadsafe(on_done, result, error)
            del job, call, args, on_done, loop, result, error  # Keep nothing alive while waiting for the next job.
