"""Serf's snapshot: a text file with the members of the pool and the Lamport clocks, for the next start.

    alive: NAME HOST:PORT       not-alive: NAME
    clock: N                    event-clock: N      query-clock: N
    leave                       this member left on purpose: the lines above count only with rejoin_after_leave

Files written by serf itself can be read; ours is rewritten whenever something changes.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from gossip.interface import Member, Status
from gossip.serf.queries import format_host_port
from gossip.wire import MAX_WITNESSED

MAX_BYTES = 2 << 20
MAX_MEMBERS = 65536
MAX_WRITTEN = 128
"""Maximum members of a large pool to write besides its servers; one is enough to rejoin."""


@dataclass
class PoolSnapshot:
    """A snapshot: addresses of live members by name, and the last Lamport times."""

    alive: dict[str, str] = field(default_factory=dict)
    clock: int = 0
    event_clock: int = 0
    query_clock: int = 0


def parse(text: str, rejoin_after_leave: bool = False) -> PoolSnapshot:
    """Parse a snapshot. Invalid lines, and a truncated last line, are skipped."""
    snapshot = PoolSnapshot()
    for line in text[:MAX_BYTES].split("\n")[:-1]:
        kind, _, value = line.partition(": ")
        if kind == "alive":
            name, separator, address = value.rpartition(" ")
            if separator and len(snapshot.alive) < MAX_MEMBERS:
                snapshot.alive[name] = address
        elif kind == "not-alive":
            snapshot.alive.pop(value, None)
        elif kind in ("clock", "event-clock", "query-clock") and value.isascii() and value.isdigit():
            setattr(snapshot, kind.replace("-", "_"), min(int(value[:20]), MAX_WITNESSED - 1))
        elif line == "leave" and not rejoin_after_leave:
            snapshot = PoolSnapshot()
    return snapshot


def format_snapshot(members: Iterable[Member], own_name: str, clocks: tuple[int, int, int], has_left: bool) -> str:
    """Return the snapshot of a pool with this member; `has_left` marks that it left on purpose."""
    lines = [
        f"alive: {member.name} {format_host_port(member.address, member.port)}"
        for member in members
        if member.status is Status.ALIVE and member.name != own_name
    ]
    lines += [f"{kind}: {value}" for kind, value in zip(("clock", "event-clock", "query-clock"), clocks, strict=True)]
    if has_left:
        lines.append("leave")
    return "\n".join(lines) + "\n"


def without_member(text: str, name: str) -> str:
    """Return a snapshot that does not lead to a member."""
    return "\n".join(line for line in text.split("\n") if line.rpartition(" ")[0] != f"alive: {name}")
