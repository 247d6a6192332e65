"""The engine in its own process: a stall or crash of the engine or the server does not affect the other."""

import asyncio
from pathlib import Path

import pytest

from server.raft import link
from server.raft.errors import NotLeader
from tests.server.raft.hosts import cluster, the_leader
from tests.support.waiting import until_async


async def test_a_server_that_hangs_hands_over_leadership(tmp_path: Path) -> None:
    hosts = await cluster(tmp_path)
    leader = await the_leader(hosts)
    engine = leader.seat.engine
    engine._server_timeout = 0.3
    other_end = engine._emit.__self__.peer  # type: ignore[attr-defined]
    assert isinstance(other_end, link.LocalPipe)
    hear, other_end.receive = other_end.receive, lambda event: None
    second = await the_leader([host for host in hosts if host is not leader])
    await second.node.propose(b"on")
    await asyncio.sleep(0.5)
    assert second.node.is_leader  # The hung server does not campaign.
    other_end.receive = hear
    await until_async(lambda: engine.core.may_lead)
    await second.node.transfer_leadership(leader.name)
    await until_async(lambda: leader.node.is_leader)
    with pytest.raises(NotLeader):
        await second.node.propose(b"no")
    for host in hosts:
        await host.stop()
