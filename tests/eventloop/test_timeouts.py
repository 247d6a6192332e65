"""Timeouts that share a timer."""

import asyncio

from eventloop.fairness import BATCH_SIZE
from eventloop.timeouts import Timeouts
from tests.support.waiting import until_async


async def test_items_expire_in_the_order_of_their_last_start_unless_they_are_cancelled():
    expired = []
    timeouts = Timeouts(0.01, expired.append)
    for item in "abca":
        timeouts.start(item)
    timeouts.cancel("b")
    await until_async(lambda: "a" not in timeouts)
    timeouts.start("d")
    await until_async(lambda: "d" not in timeouts)
    assert expired == ["c", "a", "d"]


async def test_the_timer_of_a_cancelled_item_ends_no_other_early():
    loop = asyncio.get_running_loop()
    expired = loop.create_future()
    timeouts = Timeouts(0.06, lambda item: item == "late" and expired.set_result(loop.time()))
    timeouts.start("early")
    await asyncio.sleep(0.03)
    timeouts.cancel("early")
    deadline = loop.time() + 0.05
    timeouts.start("late")
    assert await expired >= deadline


async def test_many_items_expire_over_several_loop_iterations():
    loop, counts, expired = asyncio.get_running_loop(), set(), []
    timeouts = Timeouts(0, lambda item: (expired.append(item), loop.call_soon(lambda: counts.add(len(expired)))))
    for item in range(3 * BATCH_SIZE):
        timeouts.start(item)
    await until_async(lambda: 3 * BATCH_SIZE in counts)
    assert counts == {BATCH_SIZE, 2 * BATCH_SIZE, 3 * BATCH_SIZE}
