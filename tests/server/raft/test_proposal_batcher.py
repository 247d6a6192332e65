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


async def test_a_few_proposals_never_wait() -> None:
    engine = Engine()
    for ticket in range(1, BUSY + 1):
        await engine.propose(ticket)
        assert engine.tickets[-1] == ticket


async def test_held_proposals_follow_once_most_of_the_round_is_done(busy: Engine) -> None:
    busy.batcher.finish(ROUND[:1])
    assert busy.tickets == []
    busy.batcher.finish(ROUND[1:-1])
    await busy.propose(102)
    assert busy.tickets == [100, 101, 102]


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
