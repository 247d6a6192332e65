"""Under load, proposals go to the engine in rounds; otherwise at once."""

import asyncio

import pytest

from server.raft import link, proposal_batcher
from server.raft.proposal_batcher import BUSY, ProposalBatcher
from tests.support.waiting import until_async

ROUND = list(range(1, 2 * BUSY))


class Engine:
    """Records the tickets that it is sent."""

    def __init__(self) -> None:
        self.tickets: list[int] = []
        self.batcher = ProposalBatcher(lambda request: self.tickets.append(getattr(request, "ticket", 0)))

    async def propose(self, *tickets: int) -> None:
        """Make proposals in one iteration of the loop."""
        for ticket in tickets:
            self.batcher.propose(link.Propose(ticket, 0, b""))
        await asyncio.sleep(0)


@pytest.fixture
async def busy(monkeypatch: pytest.MonkeyPatch) -> Engine:
    """An engine that has one round, and for which 100 and 101 are held."""
    monkeypatch.setattr(proposal_batcher, "MAX_DELAY", 600)
    engine = Engine()
    await engine.propose(*ROUND)
    await engine.propose(100)
    await engine.propose(101)
    assert engine.tickets == ROUND
    engine.tickets.clear()
    return engine


async def test_a_single_writer_never_waits_even_after_a_busy_time(busy: Engine) -> None:
    busy.batcher.finish(ROUND)
    busy.batcher.finish([100, 101])
    await busy.propose(102)
    await until_async(lambda: 102 in busy.tickets)
    busy.batcher.finish([102])
    for ticket in range(103, 103 + BUSY):
        busy.batcher.propose(link.Propose(ticket, 0, b""))
        assert busy.tickets[-1] == ticket
        await asyncio.sleep(0)
        busy.batcher.finish([ticket])


async def test_overlapping_proposals_are_held_until_an_iteration_brings_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proposal_batcher, "MAX_DELAY", 600)
    engine = Engine()
    for ticket in range(1, 7):
        await engine.propose(ticket)
    engine.batcher.finish([1, 2])
    assert engine.tickets == [1, 2]
    await engine.propose()
    assert engine.tickets == [1, 2, 3, 4, 5, 6]


async def test_held_proposals_follow_once_most_of_the_round_is_done(busy: Engine) -> None:
    busy.batcher.finish(ROUND[:1])
    assert busy.tickets == []
    busy.batcher.finish(ROUND[1:-1])
    assert busy.tickets == [100, 101]


async def test_a_round_that_hangs_holds_nothing_for_long() -> None:
    engine = Engine()
    await engine.propose(*ROUND)
    for ticket in (100, 101):
        await engine.propose(ticket)
        await until_async(lambda ticket=ticket: ticket in engine.tickets)  # type: ignore[misc]


async def test_a_request_does_not_overtake_proposals(busy: Engine) -> None:
    busy.batcher.send(link.Transfer(102, "", 1.0))
    assert busy.tickets == [100, 101, 102]


async def test_the_proposals_of_failed_callers_are_not_sent(busy: Engine) -> None:
    busy.batcher.clear()
    await busy.propose(102)
    assert busy.tickets == [102]
