"""Decides whether lictor's servers can take over from Consul's, and which may lead.

While a cluster migrates, a Consul server leads and lictor's servers follow. They take over once they have a quorum of
the votes, and only the leader is left of Consul's servers. Pure functions; `server.endpoints.operator.takeover` acts.
"""

import enum
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from model.structs.operator import RaftStats
from server.raft.node_config import Server

MAX_MISSING_ENTRIES = 1000
"""Maximum log entries that a server may lack: it can catch up on these quickly."""


class MemberKind(enum.Enum):
    """The software of a member."""

    LICTOR = "lictor"
    CONSUL = "Consul"
    GONE = ""


class Member(NamedTuple):
    """A member of Raft, its node's name, and the end of its log."""

    server: Server
    name: str
    kind: MemberKind
    is_leader: bool
    last_term: int = 0
    last_index: int = 0
    is_read_replica: bool = False

    @property
    def display_name(self) -> str:
        """Its name for messages."""
        return self.name or self.server.address


def describe_members(
    servers: Iterable[Server], names: Mapping[str, str], stats: Mapping[str, RaftStats], leader_id: str
) -> list[Member]:
    """Describe the members; `stats` lacks those that did not respond. Only lictor's servers report a disk."""
    result = []
    for server in servers:
        server_stats = stats.get(server.id)
        kind = (
            MemberKind.GONE if server_stats is None else MemberKind.LICTOR if server_stats.disk else MemberKind.CONSUL
        )
        log_end = (server_stats.last_term, server_stats.last_index) if server_stats is not None else (0, 0)
        result.append(Member(server, names.get(server.id, ""), kind, server.id == leader_id, *log_end))
    return result


def find_obstacles(all_members: Sequence[Member]) -> list[str]:
    """Return what has to be done before lictor's servers can take over; empty if they are ready."""
    reasons = []
    furthest = max((member.last_index for member in all_members), default=0)
    for member in all_members:
        if member.kind is MemberKind.CONSUL and not member.is_leader:
            reasons.append(f"{member.display_name} is a Consul server: replace it first, or have it leave")
        elif member.kind is MemberKind.LICTOR and not member.server.voter and not member.is_read_replica:
            reasons.append(
                f"{member.display_name} has no vote yet: Consul grants it once the server has been healthy for a while"
            )
        elif member.kind is MemberKind.LICTOR and member.last_index + MAX_MISSING_ENTRIES < furthest:
            reasons.append(f"{member.display_name} still lacks {furthest - member.last_index} entries of the log")
    voters = [member for member in all_members if member.server.voter]
    lictor_votes, needed = sum(member.kind is MemberKind.LICTOR for member in voters), len(voters) // 2 + 1
    if lictor_votes < needed:
        reasons.append(
            f"{lictor_votes} of {len(voters)} votes are lictor's, and {needed} are needed: add another lictor server, "
            "or have Consul's servers leave and then take over"
        )
    return reasons


def find_candidates(all_members: Iterable[Member]) -> list[Member]:
    """Return the servers that may lead, the most recent log first: the others refuse their votes to older ones."""
    eligible = [member for member in all_members if member.kind is MemberKind.LICTOR and member.server.voter]
    return sorted(eligible, key=lambda member: (member.last_term, member.last_index), reverse=True)
