"""lictor servers under a Consul leader: none stands for election until it is told to take over."""

import pytest

from server.raft.errors import ConfigurationError
from server.raft.protocol import messages as m
from server.raft.protocol.core import Raft
from server.raft.protocol.entries import EntryLog
from server.raft.protocol.messages import Configuration, Entry, HardState
from server.raft.protocol.ready import Role

MEMBERS = Configuration(
    voters=frozenset("abc") | {"consul"},
    addresses={name: f"{name}:8300" for name in ("a", "b", "c", "consul")},
    of_consul=True,
)


def server(name: str, last: int = 3) -> Raft:
    """A server that has followed a Consul leader up to the entry `last`."""
    members = Entry(1, 2, m.CONFIGURATION, m.encode_configuration(MEMBERS))
    log = EntryLog(0, 0, [members, *(Entry(index, 2, m.COMMAND, b"x") for index in range(2, last + 1))])
    return Raft(name, log, HardState(2, "consul", 2), MEMBERS, 1, 0, lambda below: below // 2, disk=f"disk-{name}")


def deliver(servers: dict[str, Raft]) -> None:
    """Write and exchange messages until there are no more; those for Consul's server are dropped."""
    while True:
        messages: list[m.CoreMessage] = []
        for raft in servers.values():
            while ready := raft.ready():
                raft.report_persisted(ready)
                messages += ready.messages + ready.messages_after
        if not messages:
            return
        for message in messages:
            if message.to in servers:
                servers[message.to].step(message)


def test_no_server_campaigns_while_consul_leads_or_is_gone() -> None:
    raft = server("a")
    raft.step(m.Heartbeat("a", "consul", 2, 0, 1))
    assert raft.leader_id == "consul"
    for _ in range(100):
        raft.tick()
    assert raft.role is Role.FOLLOWER
    assert raft.term == 2
    assert raft.leader_id == ""
    raft.campaign()
    assert raft.role is Role.FOLLOWER


def test_it_votes_for_a_consul_server() -> None:
    raft = server("a")
    raft.step(m.RequestVote("a", "b", 3, 3, 2))
    ready = raft.ready()
    assert ready.hard_state == HardState(3, "b", 2)
    assert ready.messages_after == [m.VoteReply("b", "a", 3, granted=True)]


def test_after_a_takeover_the_configuration_is_no_longer_consuls() -> None:
    servers = {name: server(name) for name in "abc"}
    for raft in servers.values():
        raft.step(m.Heartbeat(raft.id, "consul", 2, 0, 1))
    servers["a"].take_over()
    deliver(servers)
    assert servers["a"].is_leader
    servers["a"].announce_commit(servers["a"].commit)
    deliver(servers)
    for raft in servers.values():
        assert not raft.configuration.of_consul
        assert raft.configuration.voters == MEMBERS.voters
        assert raft.commit == 5
    for _ in range(40):
        servers["b"].tick()
    assert servers["b"].role is Role.PRE_CANDIDATE


@pytest.mark.parametrize("reach", [(3, 4, 4), (3, 5, 4), (3, 4, 5), (3, 4, 3), (4, 3, 3), (3, 3, 4)])
def test_the_most_complete_log_takes_over_whichever_server_is_asked(reach: tuple[int, int, int]) -> None:
    servers = {name: server(name, last) for name, last in zip("abc", reach, strict=True)}
    servers["a"].take_over(["consul"])
    deliver(servers)
    (leader,) = (raft for raft in servers.values() if raft.is_leader)
    assert reach["abc".index(leader.id)] == max(reach)
    assert all(raft.log.last_index == max(reach) + 2 for raft in servers.values())


def test_a_consul_server_that_is_behind_does_not_make_ours_campaign() -> None:
    raft = server("a")
    raft.step(m.RequestVote("a", "consul", 3, 1, 2, transfer=True))
    assert raft.role is Role.FOLLOWER


def test_an_election_is_lost_as_soon_as_ours_cannot_win_it() -> None:
    """Consul's server is neither asked nor waited for."""
    raft = server("a")
    raft.configuration = Configuration(voters=frozenset(("a", "b", "consul")), of_consul=True)
    raft.take_over(["consul"])
    assert raft.role is Role.CANDIDATE
    raft.step(m.VoteReply("a", "b", 3, granted=False))
    assert raft.role is Role.FOLLOWER


def test_a_takeover_needs_a_consul_leader_and_a_vote() -> None:
    raft = server("a")
    raft.configuration = Configuration(voters=frozenset("a"))
    with pytest.raises(ConfigurationError, match="no Consul server leads"):
        raft.take_over()
    raft.configuration = Configuration(voters=frozenset("b"), learners=frozenset("a"), of_consul=True)
    with pytest.raises(ConfigurationError, match="no vote"):
        raft.take_over()
