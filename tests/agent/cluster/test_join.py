"""Joining at startup, and reporting this agent's coordinate."""

from __future__ import annotations

import asyncio
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from agent.cluster import coordinates
from agent.cluster.join import Plan, has_servers, join_pool, retry_delays, stay_joined
from gossip.consul import client_tags, server_tags
from gossip.core import Member, Status
from gossip.driver import JoinError
from model.errors import NoLeader
from model.structs.coordinate import CoordinateVector
from tests.support.process import Agent


class Joins:
    """Fails a given number of times, then succeeds."""

    def __init__(self, failures: int) -> None:
        self.failures = failures
        self.asked: list[list[str]] = []

    async def __call__(self, addresses: list[str]) -> int:
        self.asked.append(addresses)
        if len(self.asked) <= self.failures:
            raise JoinError("nobody there")
        return len(addresses)


async def test_joining_is_tried_until_it_works() -> None:
    joins = Joins(2)
    assert await join_pool(Plan("LAN", ["b", "c"], 0.001, 0), joins)
    assert joins.asked == [["b", "c"], ["b", "c"], ["b", "c"]]
    nothing = Joins(0)
    assert await join_pool(Plan("LAN", [], 0.001, 0), nothing)
    assert nothing.asked == []


async def test_joining_stops_after_the_last_attempt(caplog: pytest.LogCaptureFixture) -> None:
    joins = Joins(99)
    assert not await join_pool(Plan("WAN", ["b"], 0.001, 2), joins)
    assert len(joins.asked) == 3
    assert "max join retry exhausted, exiting: cluster=WAN" in caplog.text and "nobody there" in caplog.text


def test_early_attempts_do_not_count_towards_retry_max() -> None:
    """`retry_max` 5 with an interval of 30 s lasts 150 s, however many attempts fall in the first 30 s."""
    found = list(islice(retry_delays(30.0), 20))
    ends = [at for at, (_, is_over) in enumerate(found) if is_over]
    assert ends[0] >= 3 and found[0][0] < 2
    assert sum(pause for pause, _ in found[: ends[0] + 1]) == pytest.approx(30)
    assert found[ends[0] + 1 :] == [(30.0, True)] * (19 - ends[0])
    assert found != list(islice(retry_delays(30.0), 20))  # Agents that start together retry at different times.
    assert list(islice(retry_delays(0.001), 2)) == [(0.001, True)] * 2


@pytest.mark.parametrize("key", ["retry_join", "start_join"])
def test_an_agent_that_cannot_join_exits_with_1(tmp_path: Path, key: str) -> None:
    agent = Agent(tmp_path, ["-dev"], {key: ["127.0.0.1:1"], "retry_max": 1, "retry_interval": "1s"})
    agent.start()
    assert agent.process is not None
    try:
        assert agent.process.wait(60) == 1
    finally:
        agent.stop()
    assert "127.0.0.1:1" in agent.log.read_text() or "max join retry exhausted" in agent.log.read_text()


class Caller:
    """Records calls and refuses the first."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, Any]] = []

    async def call(self, method: str, args: Any) -> Any:
        self.calls.append((method, args))
        if len(self.calls) == 1:
            raise NoLeader()


async def test_the_coordinate_is_reported_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordinates, "LEAST_INTERVAL", 0.001)
    caller = Caller()
    known = [{}, {"": CoordinateVector(error=1.0)}, {"": CoordinateVector(error=0.5)}]

    def coordinate() -> dict[str, CoordinateVector]:
        return known.pop(0) if len(known) > 1 else known[0]

    work = asyncio.create_task(coordinates.report_coordinates(caller, "dc1", "node1", coordinate, lambda: 0))
    async with asyncio.timeout(60):
        while len(caller.calls) < 3:
            await asyncio.sleep(0.005)
    work.cancel()
    assert {method for method, _ in caller.calls} == {"Coordinate.Update"}
    assert [args.coord.error for _, args in caller.calls[:3]] == [1.0, 0.5, 0.5]
    assert (caller.calls[0][1].node, caller.calls[0][1].datacenter) == ("node1", "dc1")


async def test_an_agent_that_lost_all_servers_rejoins() -> None:
    joins, looks = Joins(1), [[], ["b"], ["b"], ["moved"], []]
    over = asyncio.Event()

    def look() -> list[str]:
        if not looks:
            over.set()
        return looks.pop(0) if looks else []

    staying = asyncio.create_task(stay_joined(Plan("LAN", ["b"], 0.001, 1), joins, look))
    await asyncio.wait_for(over.wait(), 60)
    staying.cancel()
    assert joins.asked == [["b"], ["moved"]], "as often as it takes, and only while there is none"


def test_only_live_servers_outside_excluded_datacenters_count() -> None:
    def member(status: Status, datacenter: str = "dc1") -> Member:
        return Member("s", "10.0.0.1", 8301, server_tags("id", datacenter, "1.16.4", 8300, 8302, False, 0), status)

    client = Member("c", "10.0.0.2", 8301, client_tags("id", "dc1", "1.16.4"), Status.ALIVE)
    assert not has_servers([client, member(Status.FAILED)]) and has_servers([client, member(Status.ALIVE)])
    assert not has_servers([member(Status.ALIVE)], {"dc1"}) and has_servers([member(Status.ALIVE, "dc2")], {"dc1"})
