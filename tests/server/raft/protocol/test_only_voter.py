"""A leader that is the only voter depends on no learner."""

from server.raft.protocol.core import Raft
from server.raft.protocol.entries import EntryLog
from server.raft.protocol.messages import Configuration, HardState
from tests.server.raft.protocol.cores import LEASE, heartbeat, work


def test_its_leadership_stays_confirmed_while_its_learner_is_down() -> None:
    members = Configuration(voters=frozenset("a"), learners=frozenset("b"), addresses=dict.fromkeys("ab", "x"))
    leader = Raft("a", EntryLog(0, 0, []), HardState(0, "", 0), members, 0, 0, lambda _: 0, LEASE)
    leader.campaign()
    work(leader)
    heartbeat({"a": leader}, 100.0)
    assert leader.leadership_confirmed_at == 100.0
