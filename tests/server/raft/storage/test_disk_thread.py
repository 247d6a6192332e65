"""The disk thread: order, results, errors, and abandoned calls."""

import asyncio
import threading

import pytest

from server.raft.storage.disk_thread import DiskThread


async def test_calls_run_in_order_and_report_their_outcome() -> None:
    thread = DiskThread("disk")
    seen: list[int] = []
    own = threading.get_ident()

    def call(number: int) -> int:
        assert threading.get_ident() != own
        seen.append(number)
        if number == 3:
            raise OSError("three")
        return number * 2

    results = await asyncio.gather(*(thread.run(call, number) for number in range(5)), return_exceptions=True)
    assert seen == list(range(5))
    assert [one for one in results if not isinstance(one, OSError)] == [0, 2, 4, 8] and str(results[3]) == "three"
    thread.close()
    with pytest.raises(RuntimeError, match="has ended"):
        thread.run(call, 6)


async def test_pending_calls_finish_before_closing_unless_cancelled() -> None:
    thread = DiskThread("disk")
    begun, go = threading.Event(), threading.Event()
    seen: list[str] = []

    def first() -> None:
        begun.set()
        assert go.wait(60)
        seen.append("first")

    running = thread.run(first)
    cancelled = thread.run(seen.append, "cancelled")
    last = thread.run(seen.append, "last")
    while not begun.is_set():
        await asyncio.sleep(0.001)
    cancelled.cancel()
    running.cancel()  # Already running: it finishes, and its result is dropped.
    thread.close()
    go.set()
    await last
    assert seen == ["first", "last"]
    while thread._thread.is_alive():
        await asyncio.sleep(0.001)


def test_a_loop_that_has_ended_does_not_hurt_the_thread() -> None:
    thread = DiskThread("disk")
    go, done = threading.Event(), threading.Event()

    async def leave_behind() -> None:
        thread.run(go.wait, 20)
        thread.run(done.set)

    loop = asyncio.new_event_loop()
    loop.run_until_complete(leave_behind())
    loop.close()
    go.set()
    assert done.wait(60)
    thread.close()
