"""Long queries run off the event loop, against the state at the time they were made."""

import asyncio
import errno
import os
import time

import psutil
import pytest

from eventloop import child
from eventloop.offload import run_or_offload, run_within_budget
from model.budget import BUDGET, BudgetExceeded, charge
from model.errors import RpcError
from model.structs.kv import DirEntry, IndexedDirEntries


def _children() -> set[psutil.Process]:
    return set(psutil.Process().children())


async def test_a_short_query_runs_in_process() -> None:
    assert await run_or_offload(os.getpid) == os.getpid()


async def test_a_long_query_runs_in_a_child_with_the_state_at_that_moment() -> None:
    state = [1, 2, 3]

    def question() -> tuple[int, list[int]]:
        charge(BUDGET + 1)
        return os.getpid(), state

    others = _children()
    asked = asyncio.ensure_future(run_or_offload(question))
    while not _children() - others:
        await asyncio.sleep(0)
    state.clear()
    pid, seen = await asked
    assert pid != os.getpid()
    assert seen == [1, 2, 3]


async def test_a_query_known_to_be_long_is_not_tried_in_process() -> None:
    assert await run_or_offload(os.getpid, cost=BUDGET + 1) != os.getpid()


def test_small_charges_add_up() -> None:
    def question() -> None:
        for _ in range(BUDGET + 1):
            charge(1)

    question()  # No limit is set.
    with pytest.raises(BudgetExceeded):
        run_within_budget(question)
    with pytest.raises(BudgetExceeded):
        run_within_budget(lambda: run_within_budget(question, 2 * BUDGET))
    question()


async def test_a_thread_has_no_budget() -> None:
    def question() -> None:
        charge(2 * BUDGET)

    await asyncio.to_thread(question)


async def test_errors_come_back_as_they_were_raised() -> None:
    def question() -> None:
        charge(BUDGET + 1)
        raise RpcError("no such key")

    with pytest.raises(RpcError, match="no such key"):
        await run_or_offload(question)


async def test_a_client_disconnect_ends_the_child() -> None:
    others = _children()
    task = asyncio.ensure_future(child.answer(lambda: time.sleep(600)))
    while not _children() - others:
        await asyncio.sleep(0)
    await asyncio.sleep(0.01)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    deadline = time.monotonic() + 60
    while any(process.status() != psutil.STATUS_ZOMBIE for process in _children() - others):
        assert time.monotonic() < deadline
        await asyncio.sleep(0.01)


async def test_a_child_has_bounded_memory() -> None:
    with pytest.raises(child.Unanswered):
        await child.answer(lambda: len(bytearray(child.MAX_MEMORY + (1 << 30))))


async def test_long_lists_come_back_whole() -> None:
    def question() -> tuple[IndexedDirEntries, int]:
        charge(BUDGET + 1)
        rows = [DirEntry(key=str(number)) for number in range(3 * child.ROWS_PER_PIECE + 1)]
        return IndexedDirEntries(entries=rows, index=7), 8

    found, number = await run_or_offload(question)
    assert (number, found.index) == (8, 7)
    assert [row.key for row in found.entries or ()] == list(map(str, range(3 * child.ROWS_PER_PIECE + 1)))


async def test_without_a_child_a_long_read_runs_in_process_up_to_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    def fork() -> int:
        raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")

    monkeypatch.setattr(os, "fork", fork)
    assert await run_or_offload(lambda: (charge(5 * BUDGET), "keys")[1]) == "keys"  # type: ignore[func-returns-value]
    with pytest.raises(child.Unanswered, match="cannot start a process"):
        await run_or_offload(lambda: charge(1000 * BUDGET))
