"""Subscriptions to the log: levels and slow readers."""

import asyncio
import json
import logging

from agent.telemetry.logs import subscribe_logs


async def test_a_subscription_has_a_level_of_its_own() -> None:
    root = logging.getLogger("lictor")
    before = root.level
    log = logging.getLogger("lictor.test")
    with subscribe_logs("DEBUG", False) as fine, subscribe_logs("ERROR", True) as coarse:
        log.debug("small")
        log.error("large")
        lines = await fine.read_lines(5)
        assert [line.partition("Z ")[2] for line in lines] == [
            "[DEBUG] agent.test: small",
            "[ERROR] agent.test: large",
        ]
        assert [json.loads(line)["@message"] for line in await coarse.read_lines(5)] == ["large"]
    assert root.level == before or not root.handlers


async def test_lines_for_a_slow_reader_are_dropped_and_counted() -> None:
    log = logging.getLogger("lictor.test")
    with subscribe_logs("INFO", True) as subscription:
        await asyncio.to_thread(lambda: [log.warning("line %d", number) for number in range(600)])
        await asyncio.sleep(0)
        lines = await subscription.read_lines(5)
    assert len(lines) == 513 and lines[-1].startswith('{"@level":"warn","@message":"88 lines were dropped')
