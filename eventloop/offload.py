"""Answer questions about the state on the event loop, or in a forked process when they are long.

A long question is recognized by what it charges for (`model.budget`), before its rows are read. A child
(`eventloop.child`), which has the whole state of that moment, then answers it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import TypeVar

from eventloop import child
from eventloop.child import Unanswered
from model.budget import BUDGET, BudgetExceeded, run_within_budget

__all__ = ["BUDGET", "BudgetExceeded", "Unanswered", "run_or_offload", "run_within_budget"]

log = logging.getLogger("lictor.agent")

T = TypeVar("T")

FALLBACK_BUDGET = 25 * BUDGET
"""The budget on the event loop where no process can be forked: a pause of up to half a second beats an error."""


async def run_or_offload(question: Callable[[], T], cost: float = 0) -> T:
    """Return or raise what `question()` does, computed here or by a child process.

    The function must change nothing, and return something that pickle supports. `cost` is its cost beside what it
    charges for itself. Raises Unanswered.
    """
    if cost <= BUDGET:
        try:
            return run_within_budget(question, BUDGET - cost)
        except BudgetExceeded:
            pass
        await asyncio.sleep(0)  # Forking takes a moment, too.
    try:
        return await child.answer(question)
    except child.CannotFork as error:
        log.warning("Answering a long read on the event loop: error=%s", error)
        if cost <= FALLBACK_BUDGET:
            await asyncio.sleep(0)
            with contextlib.suppress(BudgetExceeded):
                return run_within_budget(question, FALLBACK_BUDGET - cost)
        raise
