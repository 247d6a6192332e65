"""Servers that return without their disks, a survivor that continues alone, and servers that return after that."""

import pytest

from server.raft.errors import ConfigurationError, Diverged, ForeignHistory
from server.raft.protocol import messages as m
from server.raft.protocol.confchange import MembershipChange
from server.raft.protocol.messages import Configuration
from tests.server.raft.lost_disks import cluster, node
from tests.server.raft.protocol.cores import heartbeat, settle, work


def test_a_vote_counts_only_from_the_members_registered_disk() -> None:
    for disk, granted in (("b1", True), ("b2", False)):
        nodes = {"a": node("a", "a1", 10), "b": node("b", disk)}
        nodes["a"].campaign()
        settle(nodes, work(nodes["a"]))
        assert nodes["a"].is_leader is granted


def test_a_server_that_lost_its_disk_does_not_campaign_with_its_new_log() -> None:
    returned = node("b", "b2", 10)
    returned.campaign()
    assert not work(returned)


def test_a_member_that_comes_back_empty_catches_up_as_a_learner_and_votes_again() -> None:
    nodes = cluster()
    nodes["b"] = node("b", "b2")
    for now in range(3):
        heartbeat(nodes, float(now))  # The leader assumes that it still has its old entries, and must not spin on it.
    assert nodes["b"].log.last_index == 0
    with pytest.raises(ConfigurationError, match="must start as a learner"):
        nodes["a"].propose_change([MembershipChange("voter", "b", "x", "b2")])
    nodes["a"].propose_change([MembershipChange("learner", "b", "x", "b2")])
    settle(nodes, work(nodes["a"]))
    assert nodes["b"].log.last_index == nodes["a"].log.last_index == 12
    nodes["a"].propose_change([MembershipChange("voter", "b")])
    settle(nodes, work(nodes["a"]))
    assert nodes["a"].configuration.disks == {"a": "a1", "b": "b2", "c": "c1"}
    nodes["b"].campaign()
    assert any(isinstance(message, m.RequestVote) for message in work(nodes["b"]))


def test_the_survivor_of_a_lost_quorum_continues_alone_on_command() -> None:
    survivor = node("a", "a1", 10, commit=4)
    survivor.campaign()
    work(survivor)
    assert not survivor.is_leader
    survivor.recover()
    work(survivor)
    assert survivor.is_leader and survivor.commit == survivor.log.last_index == 12
    assert survivor.configuration == Configuration(voters=frozenset("a"), addresses={"a": "x"}, disks={"a": "a1"})
    with pytest.raises(ConfigurationError, match="has a leader: a"):
        survivor.recover()
    with pytest.raises(ConfigurationError, match="no state to continue from"):
        node("b", "b2").recover()


def test_a_server_returning_after_a_recovery_with_a_longer_log_is_harmless() -> None:
    survivor, returned = node("a", "a1", 10), node("b", "b1", 20, commit=20)
    survivor.recover()
    work(survivor)
    survivor.propose_change([MembershipChange("learner", "b", "x", "b1")])
    append = next(one for one in work(survivor) if isinstance(one, m.AppendEntries))
    assert append.entries[0].index == 13
    with pytest.raises(Diverged, match=r"entry 13 differs .* Move its data directory away"):
        returned.step(append)
    with pytest.raises(ForeignHistory, match="server b holds entry 20, which this cluster never had"):
        survivor.step(m.AppendReply("a", "b", survivor.term, 20))
    assert survivor.is_leader
