"""Waiting for a newer version."""

import asyncio

from eventloop.change_counter import ChangeCounter


async def test_a_change_wakes_every_waiting_task_once() -> None:
    changes = ChangeCounter()
    waiting = [asyncio.create_task(changes.wait()) for _ in range(3)]
    await asyncio.sleep(0)
    changes.advance()
    assert await asyncio.gather(*waiting) == [True] * 3
    assert not await changes.wait(seconds=0.001)


async def test_a_change_before_the_wait_is_not_missed() -> None:
    changes = ChangeCounter()
    seen = changes.version
    changes.advance()
    assert await changes.wait(seen)


async def test_a_task_that_gives_up_leaves_the_others_waiting() -> None:
    changes = ChangeCounter()
    waiting = asyncio.create_task(changes.wait())
    assert not await changes.wait(seconds=0.001)
    assert not waiting.done()
    changes.advance()
    assert await waiting
