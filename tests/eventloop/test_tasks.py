"""Background tasks: failures are logged, long-lived tasks are restarted, and none outlives its owner."""

import asyncio
import logging
import sys

import pytest

from eventloop import supervisor, tasks
from eventloop.tasks import Tasks

log = logging.getLogger("lictor.test")


async def _settled(own: Tasks) -> None:
    async with asyncio.timeout(60):
        while len(own):
            await asyncio.sleep(0)


async def test_a_failure_is_logged_with_its_name_and_its_traceback(caplog: pytest.LogCaptureFixture) -> None:
    async def fails() -> None:
        raise LookupError("nothing there")

    own = Tasks(log)
    own.run("looking", fails())
    await _settled(own)
    [record] = caplog.records
    assert record.getMessage() == "looking failed"
    assert record.exc_info is not None and isinstance(record.exc_info[1], LookupError)


async def test_a_supervised_task_is_restarted_until_it_completes(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "FIRST_PAUSE", 0.001)
    begun = 0

    async def third_time_lucky() -> None:
        nonlocal begun
        begun += 1
        if begun < 3:
            raise LookupError

    own = Tasks(log)
    own.keep("trying", third_time_lucky)
    await _settled(own)
    assert begun == 3
    assert [record.getMessage() for record in caplog.records] == [
        "trying failed; restarting in 0.001 s",
        "trying failed; restarting in 0.002 s",
    ]


async def test_closing_waits_until_everything_has_ended(caplog: pytest.LogCaptureFixture) -> None:
    ended = []

    async def slow_to_end(number: int) -> None:
        try:
            await asyncio.sleep(3600)
        finally:
            await asyncio.sleep(0)
            ended.append(number)

    own = Tasks(log)
    own.run("one", slow_to_end(1))
    own.keep("two", lambda: slow_to_end(2))
    await asyncio.sleep(0)
    await own.close()
    assert sorted(ended) == [1, 2] and not len(own)
    assert not caplog.records, "to be closed is not a failure"


async def test_a_task_may_close_its_own_group() -> None:
    own = Tasks(log)
    closed = asyncio.Event()

    async def last() -> None:
        await own.close()
        closed.set()

    own.run("closing", last())
    async with asyncio.timeout(60):
        await closed.wait()


async def test_thousands_of_tasks_are_counted_without_scanning_them(monkeypatch: pytest.MonkeyPatch) -> None:
    own, before = Tasks(log), tasks.count_tasks()
    for _ in range(20):
        own.keep("waiting", asyncio.Event().wait)
    assert tasks.count_tasks() == before + 20
    monkeypatch.setattr(tasks, "MAX_VISITED", 10)
    if sys.version_info < (3, 14):
        monkeypatch.setattr(asyncio, "all_tasks", None)
    assert tasks.count_tasks() >= before + 20
    monkeypatch.undo()
    await own.close()
