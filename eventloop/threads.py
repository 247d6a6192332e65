"""Threads for calls that may block for a long time, such as name lookups.

Unlike with `asyncio.to_thread`, no call waits for another one, and the process does not wait for any when it exits.
"""

import asyncio
import contextlib
import errno
import queue
import threading
from collections.abc import Callable
from typing import Any, Generic, TypeVar

T = TypeVar("T")

MAX_IDLE = 4
"""Threads that are kept for later calls."""

_Job = tuple[Callable[[], Any], asyncio.Future[Any]]
_idle: list[queue.SimpleQueue[_Job]] = []
"""The inboxes of the idle threads."""


def run_detached(function: Callable[[], T]) -> asyncio.Future[T]:
    """Call a function in a thread; cancelling the future does not stop it. Raises OSError if no thread can start."""
    future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    try:
        inbox = _idle.pop()
    except IndexError:
        inbox = queue.SimpleQueue()
        try:
            threading.Thread(target=_work, args=(inbox,), name="detached", daemon=True).start()
        except RuntimeError:
            raise OSError(errno.EAGAIN, "cannot start a thread") from None
    inbox.put((function, future))
    return future


class CreatedInThread(Generic[T]):
    """A value that takes too long to create on the event loop. It is created once, when it is first needed."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create, self._lock = create, threading.Lock()
        self._value: T | None = None

    async def get(self) -> T:
        """Return the value. Raises what its creation raises; the next call then tries again."""
        if self._value is not None:
            return self._value
        return await asyncio.to_thread(self._create_once)

    def _create_once(self) -> T:
        with self._lock:
            if self._value is None:
                self._value = self._create()
            return self._value


def _work(inbox: queue.SimpleQueue[_Job]) -> None:
    while _run_job(inbox):
        pass


def _run_job(inbox: queue.SimpleQueue[_Job]) -> bool:
    """Run the next job; returns whether the thread is kept."""
    function, future = inbox.get()
    result, error = None, None
    try:
        result = function()
    except Exception as raised:
        error = raised
    if is_kept := len(_idle) < MAX_IDLE:
        _idle.append(inbox)
    with contextlib.suppress(RuntimeError):  # The loop is closed.
        future.get_loop().call_soon_threadsafe(_finish, future, result, error)
    del error, future  # The error's traceback holds this frame.
    return is_kept


def _finish(future: asyncio.Future[Any], result: object, error: Exception | None) -> None:
    if future.cancelled():
        return
    if error is None:
        future.set_result(result)
    else:
        future.set_exception(error)
