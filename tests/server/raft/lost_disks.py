"""Raft cores of servers that may have lost their disks."""

from server.raft.protocol import messages as m
from server.raft.protocol.core import Raft
from server.raft.protocol.entries import EntryLog
from server.raft.protocol.messages import Configuration, Entry, HardState
from tests.server.raft.protocol.cores import settle, work

FIRST = Configuration(
    voters=frozenset("abc"), addresses=dict.fromkeys("abc", "x"), disks={name: f"{name}1" for name in "abc"}
)


def node(name: str, disk: str, entries: int = 0, term: int = 1, commit: int = 0) -> Raft:
    """A server whose log begins with the first configuration; without entries, one that knows nothing."""
    first = Entry(1, 1, m.CONFIGURATION, m.encode_configuration(FIRST))
    log = EntryLog(0, 0, [first, *(Entry(index, term, m.COMMAND, b"") for index in range(2, entries + 1))][:entries])
    state = HardState(term if entries else 0, "", commit)
    return Raft(name, log, state, FIRST if entries else Configuration(), bool(entries), 0, lambda n: 0, disk=disk)


def cluster() -> dict[str, Raft]:
    """Three servers with ten entries, led by `a`."""
    nodes = {name: node(name, f"{name}1", 10) for name in "abc"}
    nodes["a"].campaign()
    settle(nodes, work(nodes["a"]))
    assert nodes["a"].is_leader and nodes["a"].commit == 11
    return nodes
