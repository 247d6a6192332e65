"""Thousands of tasks are cancelled in batches, and a failure of any one is reported."""

import asyncio
from itertools import pairwise

import pytest

from eventloop.task_group import CANCEL_BATCH, StaggeredTaskGroup


async def test_all_tasks_are_cancelled_in_bounded_batches() -> None:
    crowd, ended = StaggeredTaskGroup(), list[int]()

    async def member(number: int) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.append(number)

    tasks = [await crowd.start(member(number)) for number in range(10 * CANCEL_BATCH)]
    await asyncio.sleep(0)
    ending, counts = asyncio.create_task(crowd.cancel()), [0]
    while not ending.done():
        await asyncio.sleep(0)
        counts.append(len(ended))
    assert all(after - before <= CANCEL_BATCH for before, after in pairwise(counts))
    assert all(task.cancelled() for task in tasks)


async def test_only_the_selected_tasks_are_cancelled() -> None:
    crowd = StaggeredTaskGroup()
    stays, goes = [await crowd.start(asyncio.sleep(3600)) for _ in range(2)]
    await crowd.cancel([goes])
    assert goes.cancelled()
    assert not stays.done()
    await crowd.cancel()
    assert stays.cancelled()


async def test_a_failure_is_delivered_to_its_waiter() -> None:
    crowd = StaggeredTaskGroup()

    async def fail() -> None:
        raise ValueError("no")

    await crowd.start(fail())
    with pytest.raises(ValueError, match="no"):
        await asyncio.wait_for(crowd.failure(), 60)
    await crowd.cancel()


async def test_cancelling_without_waiting_still_ends_all_tasks() -> None:
    crowd = StaggeredTaskGroup()
    tasks = [await crowd.start(asyncio.sleep(3600)) for _ in range(3 * CANCEL_BATCH)]
    ending = asyncio.create_task(crowd.cancel())
    await asyncio.sleep(0)
    ending.cancel()
    counts = [0]
    async with asyncio.timeout(60):
        while counts[-1] < len(tasks):
            await asyncio.sleep(0)
            counts.append(sum(task.cancelled() for task in tasks))
    assert all(after - before <= CANCEL_BATCH for before, after in pairwise(counts))
