"""Run a query in a forked process, which sees the whole state as of the fork and can use another core.

Memory is copied only where either side changes it. The child only computes and writes its result to a pipe; it has no
other open file, and exits without running any clean-up.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import pickle
import resource
import signal
import warnings
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar
from weakref import WeakKeyDictionary

import msgspec

from eventloop.admission import CALL_COST, AdmissionQueue, Window
from eventloop.overload import Resource
from eventloop.pipes import PipeReader
from model.errors import Overloaded
from model.load import LOAD, USAGE, Flow, Usage

T = TypeVar("T")

MAX_CHILDREN = max(2, (os.cpu_count() or 2) - 1)
"""Maximum concurrent children; further queries are queued."""
CPU_SECONDS = 30
"""CPU time after which the kernel ends a child."""
MAX_MEMORY = 2 << 30
"""Bytes that a child may allocate beyond its initial size."""
ROWS_PER_PIECE = 500
"""Rows of a list that are unpickled at a time."""
_REAP_AFTER = 0.02
_LAST_FILE = 1 << 20


class Unanswered(Exception):
    """The child returned no result: it took too much time or memory, or too many queries are queued."""


class TooManyQueries(Unanswered):
    """The query would wait too long. Its text is that of `Overloaded`, which only a request without effects may get."""


class CannotFork(Unanswered):
    """The system refused to create another process."""


class _SplitResult(NamedTuple):
    """A struct without its long lists, and their rows by field, pickled in pieces."""

    rest: Any
    lists: dict[str, list[bytes]]


def _split_result(result: Any) -> Any:
    """Split the long lists of a struct, or of those in a tuple, so that the parent can load it without blocking its
    loop; other results are unchanged.
    """
    if result.__class__ is tuple:
        return tuple(map(_split_result, result))
    if not isinstance(result, msgspec.Struct):
        return result
    long_lists = {name: rows for name, rows in msgspec.structs.asdict(result).items() if _is_long(rows)}
    if not long_lists:
        return result
    return _SplitResult(
        msgspec.structs.replace(result, **dict.fromkeys(long_lists)),
        {
            name: [
                pickle.dumps(rows[start : start + ROWS_PER_PIECE], pickle.HIGHEST_PROTOCOL)
                for start in range(0, len(rows), ROWS_PER_PIECE)
            ]
            for name, rows in long_lists.items()
        },
    )


def _is_long(rows: object) -> bool:
    return isinstance(rows, list) and len(rows) > ROWS_PER_PIECE


async def _join_result(pieces: Any) -> Any:
    """Restore a result, piece by piece."""
    if pieces.__class__ is tuple:
        return tuple([await _join_result(item) for item in pieces])
    if not isinstance(pieces, _SplitResult):
        return pieces
    fields: dict[str, list[Any]] = {}
    for name, pickled in pieces.lists.items():
        rows = fields[name] = []
        for piece in pickled:
            rows += pickle.loads(piece)
            await asyncio.sleep(0)
    return msgspec.structs.replace(pieces.rest, **fields)


class _Collector(asyncio.Protocol):
    """Collects the data of a pipe; `done` is resolved at its end."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def data_received(self, data: bytes) -> None:
        self.data += data

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.done.done():
            self.done.set_result(None)


_queues: WeakKeyDictionary[asyncio.AbstractEventLoop, AdmissionQueue] = WeakKeyDictionary()


async def answer(question: Callable[[], T]) -> T:
    """Call `question()` in a child process, and return its result or raise its exception.

    The function must change nothing and use no file; its result must be picklable. Raises Unanswered.
    """
    loop = asyncio.get_running_loop()
    queue = _queues.get(loop)
    if queue is None:
        queue = _queues[loop] = AdmissionQueue(Resource.LONG_READS, Window(MAX_CHILDREN * CALL_COST))
    usage = USAGE.get()
    try:
        seat = await queue.enter(CALL_COST, usage.flow if usage is not None else Flow(""))
    except Overloaded as refusal:
        raise TooManyQueries(refusal.text) from None
    try:
        return await _run_in_child(loop, question)
    finally:
        queue.leave(seat)


async def _run_in_child(loop: asyncio.AbstractEventLoop, question: Callable[[], T]) -> T:
    read_end, write_end = os.pipe()
    try:
        with warnings.catch_warnings():
            # Python warns about threads; the child never waits for their locks.
            warnings.simplefilter("ignore", DeprecationWarning)
            pid = os.fork()
    except OSError as error:
        os.close(read_end)
        os.close(write_end)
        raise CannotFork(f"cannot start a process: {error.strerror}") from None
    if pid == 0:
        _run_child(question, write_end)
    os.close(write_end)
    is_finished = False
    collector = _Collector()
    reader = PipeReader(os.fdopen(read_end, "rb", buffering=0), collector)
    try:
        await collector.done
        is_finished = True
    finally:
        if not is_finished:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            reader.close()
        _reap(loop, pid, USAGE.get())
    if not collector.data:
        raise Unanswered(f"the query takes more than {CPU_SECONDS} s of CPU time, or too much memory")
    has_succeeded, result = pickle.loads(collector.data)
    if not has_succeeded:
        raise result
    joined: T = await _join_result(result)
    return joined


def _reap(loop: asyncio.AbstractEventLoop, pid: int, usage: Usage | None) -> None:
    """Reap the child without waiting for it: the kernel needs a while to free a large process.

    Its CPU time is charged to the request that it served, even if it was killed.
    """
    with contextlib.suppress(ChildProcessError):
        reaped, _, resources = os.wait4(pid, os.WNOHANG)
        if reaped == 0 and not loop.is_closed():
            loop.call_later(_REAP_AFTER, _reap, loop, pid, usage)
        elif reaped and usage is not None:
            LOAD.add_offloaded(usage, resources.ru_utime + resources.ru_stime)


def _run_child(question: Callable[[], object], writing: int) -> None:
    """Run the child process, from its start to its exit."""
    status = 1
    try:
        gc.disable()
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, signal.SIG_DFL)
        os.closerange(3, writing)
        os.closerange(writing + 1, _LAST_FILE)
        _limit_resources()
        try:
            result = pickle.dumps((True, _split_result(question())), pickle.HIGHEST_PROTOCOL)
        except MemoryError:
            raise
        except Exception as error:
            result = _pickle_error(error)
        view = memoryview(result)
        while view:
            view = view[os.write(writing, view) :]
        status = 0
    finally:
        os._exit(status)


def _pickle_error(error: Exception) -> bytes:
    """Return an error as bytes that the parent can unpickle and raise."""
    try:
        packed = pickle.dumps((False, error), pickle.HIGHEST_PROTOCOL)
        pickle.loads(packed)
    except Exception:
        packed = pickle.dumps((False, Unanswered(f"{type(error).__name__}: {error}")), pickle.HIGHEST_PROTOCOL)
    return packed


def _limit_resources() -> None:
    """Limit the child's time and memory, and lower its priority."""
    resource.setrlimit(resource.RLIMIT_CPU, (CPU_SECONDS, CPU_SECONDS))
    os.nice(5)
    with contextlib.suppress(OSError, ValueError):  # macOS has no /proc, and does not enforce this limit.
        with open("/proc/self/statm") as file:
            size = int(file.read().split()[0]) * resource.getpagesize()
        resource.setrlimit(resource.RLIMIT_AS, (size + MAX_MEMORY, resource.RLIM_INFINITY))
        with open("/proc/self/oom_score_adj", "w") as file:
            file.write("1000")  # When memory runs out, the kernel kills the child first.
