"""Background work is restarted when it fails, and the failure is logged."""

import asyncio

import pytest

from eventloop import supervisor
from eventloop.supervisor import supervise
from server.leader import housekeeping
from server.leader.housekeeping import Housekeeping
from tests.server.endpoints.fake import FakeServer


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervisor, "FIRST_PAUSE", 0.001)


async def test_failed_work_is_restarted_until_it_completes(caplog: pytest.LogCaptureFixture) -> None:
    calls = 0

    async def work() -> None:
        nonlocal calls
        calls += 1
        if calls < 4:
            raise KeyError(calls)

    async with asyncio.timeout(60):
        await supervise("the chore", work)
    assert calls == 4
    assert [record.getMessage() for record in caplog.records] == [
        f"the chore failed; restarting in {pause} s" for pause in (0.001, 0.002, 0.004)
    ]


async def test_cancelled_work_is_not_restarted() -> None:
    task = supervise("the chore", asyncio.Event().wait)  # type: ignore[arg-type]
    await asyncio.sleep(0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_leader_tasks_continue_after_a_bug(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(housekeeping, "SESSION_PERIOD", 0.001)
    server = FakeServer()
    expired, again = server.session_timers.find_expired, asyncio.Event()

    def fail_once() -> list[str]:
        monkeypatch.setattr(server.session_timers, "find_expired", lambda: (again.set(), expired())[1])
        raise TypeError("a bug")

    monkeypatch.setattr(server.session_timers, "find_expired", fail_once)
    task = supervise("housekeeping", Housekeeping(server).run)
    try:
        async with asyncio.timeout(60):
            await again.wait()
    finally:
        task.cancel()
