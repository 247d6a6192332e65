"""Assesses the servers when there is no leader, and whether to continue without the lost ones.

A voter is alive with its data, came back without it, or is gone; the cluster recovers by itself as soon as a majority
is alive. If the lost disks cannot be recovered, the survivor with the most recent log may continue alone: entries that
only the lost servers had are gone either way. Pure functions; `server.endpoints.operator.recovery` calls the servers
and acts.
"""

import enum
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from model.structs.operator import RaftStats
from server.raft.node_config import Server


class VoterState(enum.Enum):
    """The state of a voter."""

    ALIVE = "alive"
    EMPTY = "returned without its data"
    REPLACED = "its address has a new server without data"
    GONE = "gone"


class LiveServer(NamedTuple):
    """A server that the gossip pool shows alive; `stats` is None if it does not respond."""

    id: str
    name: str
    address: str
    stats: RaftStats | None


class VoterStatus(NamedTuple):
    """A voter, its node's name ("" if unknown), its state, and the end of its log."""

    server: Server
    name: str
    state: VoterState
    last_term: int = 0
    last_index: int = 0


def assess_voters(voters: Iterable[Server], alive: Iterable[LiveServer]) -> list[VoterStatus]:
    """Return the status of each voter, given the servers that are alive."""
    by_id = {live_server.id: live_server for live_server in alive}
    by_address = {live_server.address: live_server for live_server in by_id.values()}
    return [_assess_voter(server, by_id.get(server.id), by_address.get(server.address)) for server in voters]


def _assess_voter(server: Server, live_server: LiveServer | None, same_address: LiveServer | None) -> VoterStatus:
    if live_server is None:
        return VoterStatus(
            server, same_address.name if same_address else "", VoterState.REPLACED if same_address else VoterState.GONE
        )
    stats = live_server.stats
    if stats is None:
        return VoterStatus(server, live_server.name, VoterState.GONE)
    if not stats.last_index or (server.disk and stats.disk != server.disk):
        return VoterStatus(server, live_server.name, VoterState.EMPTY)
    return VoterStatus(server, live_server.name, VoterState.ALIVE, stats.last_term, stats.last_index)


def find_most_recent(voters: Iterable[VoterStatus]) -> VoterStatus | None:
    """Return the survivor with the most recent log; None when there is none."""
    survivors = [voter for voter in voters if voter.state is VoterState.ALIVE]
    return max(survivors, key=lambda voter: (voter.last_term, voter.last_index, voter.server.id), default=None)


def has_quorum(voters: Sequence[VoterStatus]) -> bool:
    """Return whether enough voters are alive with their data to elect a leader."""
    return sum(voter.state is VoterState.ALIVE for voter in voters) > len(voters) // 2


def summarize(voters: Sequence[VoterStatus]) -> str:
    """Return one line on why there is no leader."""
    alive = sum(voter.state is VoterState.ALIVE for voter in voters)
    missing = "; ".join(
        f"{voter.name or voter.server.id} at {voter.server.address}: {voter.state.value}"
        for voter in voters
        if voter.state is not VoterState.ALIVE
    )
    text = f"{alive} of {len(voters)} voting servers are present with their data, and {len(voters) // 2 + 1} are needed"
    return f"{text} ({missing})" if missing else text
