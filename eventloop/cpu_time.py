"""Per-request accounting: the CPU time of a task's own steps, excluding tasks that run while it waits."""

from __future__ import annotations

import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from time import perf_counter
from typing import Any, TypeVar

from model.load import LOAD, USAGE, Usage

T = TypeVar("T")


def account_for(usage: Usage, handling: Coroutine[Any, Any, T], size_of: Callable[[T], int]) -> Awaitable[T]:
    """Return the response to a request, and record its load; `size_of` returns the size of a response in bytes.

    Under heavy load only a sample of requests is timed, as timing costs a tenth as much as a write.
    """
    usage.weight = LOAD.next_weight()
    return (_time_steps if usage.weight else _count)(usage, handling, size_of)


async def _count(usage: Usage, handling: Coroutine[Any, Any, T], size_of: Callable[[T], int]) -> T:
    """Count a request without timing it."""
    outer = USAGE.get()
    USAGE.set(usage)
    try:
        response = await handling
        usage.size += size_of(response)
        return response
    finally:
        USAGE.set(outer)
        usage.is_settled = True
        LOAD.add_usage(usage)


@types.coroutine
def _time_steps(usage: Usage, handling: Coroutine[Any, Any, T], size_of: Callable[[T], int]) -> Generator[Any, Any, T]:
    """Time each step of the coroutine, relaying its yields and the loop's sends and throws as `await` does."""
    outer = USAGE.get()
    USAGE.set(usage)
    step: Any = handling.send
    argument: Any = None
    try:
        while True:
            started = perf_counter()
            try:
                awaited = step(argument)
            except StopIteration as end:
                response: T = end.value
                usage.size += size_of(response)
                return response
            finally:
                usage.seconds += perf_counter() - started
            try:
                argument = yield awaited
                step = handling.send
            except GeneratorExit:
                handling.close()
                raise
            except BaseException as error:
                step, argument = handling.throw, error
    finally:
        argument = awaited = None  # They may be or hold the exception, whose traceback holds this frame.
        USAGE.set(outer)
        usage.is_settled = True
        LOAD.add_usage(usage)
