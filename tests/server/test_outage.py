"""The state of the voters, and which has the most complete log."""

from model.structs.operator import RaftStats
from server.outage import LiveServer, VoterState, VoterStatus, assess_voters, find_most_recent, has_quorum, summarize
from server.raft.node_config import Server

VOTERS = [Server(name, f"10.0.0.{number}:8300", disk=f"{name}1") for number, name in enumerate("abcde", 1)]


def known(name: str, address: int, disk: str = "", index: int = 100, term: int = 3) -> LiveServer:
    stats = RaftStats(last_index=index, last_term=term, disk=disk or f"{name}1")
    return LiveServer(name, f"node-{name}", f"10.0.0.{address}:8300", stats)


def states(found: list[VoterStatus]) -> list[VoterState]:
    return [fate.state for fate in found]


def test_voters_are_classified_as_present_empty_replaced_or_gone() -> None:
    alive = [known("a", 1), known("b", 2, disk="b2"), known("new", 3, index=0), known("d", 4)._replace(stats=None)]
    found = assess_voters(VOTERS, alive)
    assert states(found) == [VoterState.ALIVE, VoterState.EMPTY, VoterState.REPLACED, VoterState.GONE, VoterState.GONE]
    assert not has_quorum(found)
    text = summarize(found)
    assert text.startswith("1 of 5 voting servers are present with their data, and 3 are needed (node-b at 10.0.0.2")
    assert "node-new at 10.0.0.3:8300: its address has a new server without data" in text


def test_the_latest_term_wins_over_the_longest_log() -> None:
    found = assess_voters(VOTERS, [known("a", 1, index=500, term=2), known("b", 2, index=90), known("c", 3, index=91)])
    best = find_most_recent(found)
    assert best is not None and best.server.id == "c"
    assert has_quorum(found) and find_most_recent([]) is None


def test_a_voter_with_an_unknown_disk_counts_as_present_if_it_has_a_log() -> None:
    voters = [Server("a", "10.0.0.1:8300"), Server("b", "10.0.0.2:8300")]
    assert states(assess_voters(voters, [known("a", 1), known("b", 2, index=0)])) == [
        VoterState.ALIVE,
        VoterState.EMPTY,
    ]
