"""Raft cores that tests drive by hand."""

from server.raft.protocol import messages as m
from server.raft.protocol.core import Raft
from server.raft.protocol.entries import EntryLog
from server.raft.protocol.messages import Configuration, CoreMessage, Entry, HardState
from server.raft.protocol.ready import Settings

VOTERS = Configuration(voters=frozenset("abc"), addresses=dict.fromkeys("abc", "x"))
LEASE = Settings(election_ticks=10, heartbeat_ticks=2, lease=5.0)


def core(name: str, settings: Settings = LEASE, term: int = 0, entries: int = 0) -> Raft:
    log = EntryLog(0, 0, [Entry(index, term, m.COMMAND, b"") for index in range(1, entries + 1)])
    return Raft(name, log, HardState(term, "", 0), VOTERS, 0, 0, lambda n: 0, settings)


def work(node: Raft) -> list[CoreMessage]:
    """Do what `ready` says, with a disk that takes no time; returns the messages."""
    sent: list[CoreMessage] = []
    while ready := node.ready():
        node.report_persisted(ready)
        sent += ready.messages + ready.messages_after
        node.reads_done = [*getattr(node, "reads_done", []), *ready.reads]  # type: ignore[attr-defined]
    return sent


def settle(nodes: dict[str, Raft], messages: list[CoreMessage], lost: str = "") -> None:
    """Deliver messages until there are none, dropping those from or to a server in `lost`."""
    queue = list(messages)
    while queue:
        message = queue.pop(0)
        if message.to in nodes and message.to not in lost and message.sender not in lost:
            nodes[message.to].step(message)
            queue += work(nodes[message.to])


def heartbeat(nodes: dict[str, Raft], now: float, lost: str = "") -> None:
    """Run a round of heartbeats from `a` at the time `now`."""
    nodes["a"].now = now
    for _ in range(2):
        nodes["a"].tick()
    settle(nodes, work(nodes["a"]), lost)
