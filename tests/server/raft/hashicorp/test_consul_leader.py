"""A server that follows a Consul leader: a small fake of one speaks HashiCorp's protocol to its port."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from server.raft.errors import ConfigurationError
from tests.server.raft.hashicorp.fake_leader import FakeLeader, entry, members
from tests.server.raft.hosts import Host
from tests.support.waiting import until_async

MEMBERS = entry(1, members("a", "consul"), 5)


async def said(leader: FakeLeader) -> tuple[str, dict[str, Any]]:
    return await asyncio.to_thread(leader.heard)


@pytest.fixture
async def host(tmp_path: Path) -> AsyncIterator[Host]:
    found = Host("a", tmp_path / "a", {"consul": "127.0.0.1:1"})
    await found.start()
    yield found
    await found.stop()


@pytest.fixture
async def dial(host: Host) -> AsyncIterator[Callable[..., FakeLeader]]:
    made: list[FakeLeader] = []

    def connect(name: str = "consul") -> FakeLeader:
        made.append(FakeLeader(host.port, name))
        return made[-1]

    yield connect
    for leader in made:
        leader.close()


async def test_it_keeps_what_the_leader_sends_and_applies_what_is_committed(
    host: Host, dial: Callable[..., FakeLeader]
) -> None:
    leader = dial()
    leader.append(0, MEMBERS, entry(2, b"\x02one"), entry(3, b"\x02two"), commit=2)
    problem, answer = await said(leader)
    assert (problem, answer["Success"], answer["Term"], answer["LastLog"]) == ("", True, 2, 3)
    await until_async(lambda: host.fsm.lines == [b"\x82one"])
    assert host.node.follows_consul
    assert host.node.leader is not None
    assert host.node.leader.id == "consul"
    assert [server.id for server in host.node.servers] == ["a", "consul"]

    await host.stop()  # What was acknowledged is on disk.
    await host.start()
    assert (host.core.log.last_index, host.core.term, host.core.configuration.of_consul) == (3, 2, True)


async def test_answers_come_in_the_order_of_the_requests(host: Host, dial: Callable[..., FakeLeader]) -> None:
    leader = dial()
    leader.append(0, MEMBERS)
    for index in range(2, 50):
        leader.append(index - 1, entry(index), commit=index - 1)
    leader.append(0)  # A heartbeat: the core answers it before anything is on disk.
    leader.append(60)
    answers = [(await said(leader))[1] for _ in range(51)]
    assert [answer["LastLog"] for answer in answers[:49]] == list(range(1, 50))
    assert [answer["Success"] for answer in answers] == [True] * 50 + [False]
    assert answers[-1]["NoRetryBackoff"]
    assert answers[-1]["LastLog"] == 49


async def test_a_snapshot_replaces_the_state_and_the_log_continues_after_it(
    host: Host, dial: Callable[..., FakeLeader]
) -> None:
    leader, state = dial(), b"\x02one\n\x02two"
    covers = {"LastLogIndex": 40, "LastLogTerm": 2, "ConfigurationIndex": 1, "Configuration": members("a", "consul")}
    leader.say(2, rest=state, SnapshotVersion=1, Size=len(state), **covers)
    problem, answer = await said(leader)
    assert (problem, answer["Success"]) == ("", True)
    await until_async(lambda: host.fsm.lines == [b"\x02one", b"\x02two"])
    leader = dial()
    leader.append(40, entry(41, b"\x02three"), commit=41)
    assert (await said(leader))[1]["Success"]
    await until_async(lambda: host.fsm.lines[-1] == b"\x82three")


async def test_an_unknown_entry_is_named_and_the_whole_request_is_rejected(
    host: Host, dial: Callable[..., FakeLeader], caplog: pytest.LogCaptureFixture
) -> None:
    leader = dial()
    leader.append(0, MEMBERS, commit=1)
    await said(leader)
    with caplog.at_level(logging.ERROR):
        for _ in range(2):
            leader.append(1, entry(2), entry(3, b"\x3f"), commit=3)
            problem, answer = await said(leader)
            assert "entry 3 of Consul's log is a command of type 63" in problem
            assert "Success" not in answer
    assert len([record for record in caplog.records if "type 63" in record.getMessage()]) == 1
    assert host.core.log.last_index == 1


async def test_it_votes_once_per_term_and_never_for_a_less_complete_log(
    host: Host, dial: Callable[..., FakeLeader]
) -> None:
    leader, other = dial(), dial("other")
    leader.append(0, entry(1, members("a", "consul", "other"), 5), entry(2), commit=1)
    await said(leader)

    async def vote(candidate: FakeLeader, term: int, last: int, **more: Any) -> bool:
        candidate.say(1, term, LastLogIndex=last, LastLogTerm=2, **more)
        answer = (await said(candidate))[1]
        return bool(answer["Granted"])

    assert not await vote(other, 3, 2)  # It heard from the leader a moment ago.
    assert host.core.term == 2
    assert not await vote(other, 3, 1, LeadershipTransfer=True)
    assert await vote(leader, 3, 2, LeadershipTransfer=True)
    assert not await vote(other, 3, 2, LeadershipTransfer=True)
    assert host.core.vote == "consul"


async def test_unknown_senders_are_rejected(host: Host, dial: Callable[..., FakeLeader]) -> None:
    leader, stranger, double = dial(), dial("stranger"), dial("a")
    leader.append(0, MEMBERS, commit=1)
    await said(leader)
    for other in (stranger, double):
        other.append(1, entry(2, term=9), term=9)
        assert "is unknown here" in (await said(other))[0]
    assert host.core.term == 2


async def test_it_stands_for_election_only_on_an_operators_command(host: Host, dial: Callable[..., FakeLeader]) -> None:
    leader = dial()
    leader.append(0, entry(1, members("a"), 5), entry(2, b"\x02one"), commit=1)
    await said(leader)
    leader.say(3)
    assert "lictor operator takeover" in (await said(leader))[0]
    await asyncio.sleep(0)
    assert not host.node.is_leader

    await host.node.take_over()
    await until_async(lambda: host.node.ready_for_reads)
    assert host.fsm.lines == [b"\x82one"]
    assert not host.node.follows_consul
    leader.append(2, entry(3), commit=2)
    problem, answer = await said(leader)
    assert (problem, answer["Success"], answer["Term"]) == ("", False, 3)  # So the old leader steps down.
    leader.append(2, entry(3), commit=2, term=9)
    assert "lictor's servers lead" in (await said(leader))[0]
    assert host.node.is_leader
    with pytest.raises(ConfigurationError, match="no Consul server leads"):
        await host.node.take_over()


@pytest.mark.parametrize(
    "fields",
    [
        {"Term": -1},
        {"PrevLogEntry": "x"},
        {"Entries": 5},
        {"Entries": [1]},
        {"Entries": [entry(5)], "PrevLogEntry": 1},
        {"Entries": [entry(1, term=9)]},
        {"ID": 5},
    ],
)
async def test_a_malformed_request_closes_the_connection(
    host: Host, dial: Callable[..., FakeLeader], fields: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    leader = dial()
    leader.say(0, **fields)
    with pytest.raises(ConnectionError):
        await said(leader)
    assert "closed a Raft connection from a Consul server" in caplog.text
    assert host.node.is_new
