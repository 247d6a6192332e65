"""Limit the work of a query on the event loop.

Code that iterates over many rows calls `charge(len(rows))` first. Only `eventloop.offload` sets a limit; elsewhere,
such as in a thread or in a log command, charging has no effect. An expensive query is thus recognized before its work
begins, from the sizes of the tables that it reads and the strings that it parses.
"""

import contextlib
import math
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

import msgspec

T = TypeVar("T")

BUDGET = 10_000
"""The budget of a query on the event loop, in units of 1 to 2 us."""
_MAX_STEP = 4 * BUDGET
BYTES_PER_UNIT = 40
"""Bytes of a struct, as msgspec packs it, whose conversion to Consul's JSON or msgpack costs one unit."""


class BudgetExceeded(BaseException):
    """The query must run elsewhere. Not an Exception, so that error handlers do not catch it."""


class Unfinished(BudgetExceeded):
    """The query has filled a part of a cache, so it gets further if it is repeated on the event loop."""


class _Account(threading.local):
    left = math.inf
    left_for_caches = 0.0
    is_filling_cache = False


_account = _Account()


def charge(amount: float) -> None:
    """Account for work that is about to begin. Raises BudgetExceeded."""
    left = _account.left = _account.left - amount
    if left < 0:
        raise BudgetExceeded


def charge_by_size(rows: Iterable[msgspec.Struct]) -> None:
    """Account for encoding rows that have no usual size, such as entries with lists. Raises BudgetExceeded."""
    if _account.left == math.inf:
        return
    for row in rows:
        try:
            size = len(msgspec.msgpack.encode(row))  # Takes an eighth of the time that it predicts.
        except (UnicodeEncodeError, OverflowError):
            size = len(repr(row))
        charge(size / BYTES_PER_UNIT)


@contextlib.contextmanager
def filling_cache(cost: float) -> Iterator[None]:
    """Account for a step whose result later queries reuse, and which a child process would compute in vain.

    Such steps have a budget of their own; the one that exhausts it is completed, and then raises Unfinished.
    Raises BudgetExceeded within a step that is too long by itself.
    """
    left = _account.left
    if left == math.inf or _account.is_filling_cache:
        charge(cost)
        yield
        return
    _account.left, _account.is_filling_cache = _MAX_STEP, True
    try:
        charge(cost)
        yield
        _account.left_for_caches -= _MAX_STEP - _account.left
    finally:
        _account.left, _account.is_filling_cache = left, False
    if _account.left_for_caches < 0:
        raise Unfinished


def run_within_budget(question: Callable[[], T], budget: float = BUDGET) -> T:
    """Return the result of `question()`, which must change nothing. Raises BudgetExceeded."""
    if _account.left != math.inf:
        return question()  # Nested in a larger query, whose budget it shares.
    _account.left, _account.left_for_caches = budget, budget / 4
    try:
        return question()
    finally:
        _account.left = math.inf
