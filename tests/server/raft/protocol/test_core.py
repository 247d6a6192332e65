"""Rules of the protocol that random schedules seldom exercise, one scenario each."""

from server.raft.protocol import messages as m
from server.raft.protocol.confchange import MembershipChange
from server.raft.protocol.core import Raft
from server.raft.protocol.entries import EntryLog
from server.raft.protocol.messages import Configuration, Entry, HardState
from server.raft.protocol.ready import Settings
from tests.server.raft.protocol.cores import LEASE, VOTERS, core, heartbeat, settle, work


def elected(settings: Settings = LEASE) -> dict[str, Raft]:
    """Three servers that are led by `a`."""
    nodes = {name: core(name, settings) for name in "abc"}
    nodes["a"].campaign()
    settle(nodes, work(nodes["a"]))
    assert nodes["a"].is_leader
    return nodes


def asks(node: Raft) -> bool:
    """Whether a read needs a heartbeat."""
    node.read_index("read")
    return any(isinstance(message, m.Heartbeat) for message in work(node))


def test_a_read_under_the_lease_needs_no_heartbeat_and_one_after_it_does() -> None:
    nodes = elected()
    assert asks(nodes["a"])
    heartbeat(nodes, 100.0)
    nodes["a"].now = 104.9
    assert not asks(nodes["a"])
    nodes["a"].now = 105.0
    assert asks(nodes["a"])


def test_a_heartbeat_that_no_majority_echoes_gives_no_lease() -> None:
    nodes = elected()
    heartbeat(nodes, 100.0, lost="bc")
    assert asks(nodes["a"])


def test_without_the_setting_there_is_no_lease() -> None:
    nodes = elected(Settings(election_ticks=10, heartbeat_ticks=2))
    heartbeat(nodes, 100.0)
    assert asks(nodes["a"])


def test_a_leader_that_ordered_a_transfer_loses_its_lease() -> None:
    nodes = elected()
    heartbeat(nodes, 100.0)
    nodes["a"].transfer("b")
    settle(nodes, work(nodes["a"]), lost="b")
    assert asks(nodes["a"])
    heartbeat(nodes, 101.0)
    for _ in range(10):
        heartbeat(nodes, 102.0)
    assert nodes["a"].is_leader and not nodes["a"].transferee
    assert asks(nodes["a"]), "the order may still be on its way"


def test_a_leader_hands_over_only_when_it_knows_the_outcome_of_its_proposals() -> None:
    five = Configuration(voters=frozenset("abcde"), addresses=dict.fromkeys("abcde", "x"))
    nodes = {
        name: Raft(name, EntryLog(0, 0, []), HardState(0, "", 0), five, 0, 0, lambda n: 0, LEASE) for name in "abcde"
    }
    nodes["a"].campaign()
    settle(nodes, work(nodes["a"]))
    index = nodes["a"].propose(b"under way")
    nodes["a"].transfer("b")
    sent = work(nodes["a"])
    settle(nodes, sent, lost="cde")
    assert nodes["a"].is_leader and nodes["b"].log.last_index == index > nodes["a"].commit
    settle(nodes, [message for message in sent if message.to == "c"], lost="de")
    assert nodes["b"].is_leader and nodes["a"].commit >= index


def request(node: Raft, term: int, transfer: bool = False) -> m.RequestVote:
    return m.RequestVote(node.id, "c", term, 99, 99, pre=False, transfer=transfer)


def granted(node: Raft, message: m.RequestVote) -> bool:
    node.step(message)
    return any(isinstance(answer, m.VoteReply) and answer.granted for answer in work(node))


def test_an_echo_blocks_votes_for_an_election_timeout_whatever_arrives() -> None:
    nodes = elected()
    heartbeat(nodes, 100.0)
    follower = nodes["b"]
    follower.step(m.VoteReply("b", "c", follower.term + 1, granted=False, pre=True))
    assert follower.leader_id == ""
    for _ in range(9):
        follower.tick()
    assert not granted(follower, request(follower, follower.term + 1))
    follower.tick()
    assert granted(follower, request(follower, follower.term + 1))


def test_an_echo_blocks_votes_across_a_restart() -> None:
    follower = core("b", term=4, entries=3)
    assert not granted(follower, request(follower, 5))
    for _ in range(9):
        follower.tick()
    assert not granted(follower, request(follower, 5))
    assert granted(follower, request(follower, 5, transfer=True)), "a take-over that was ordered need not wait"
    free = core("b", Settings(election_ticks=10, heartbeat_ticks=2), term=4, entries=3)
    assert granted(free, request(free, 5)), "without leases nobody waits"


def test_a_truncated_membership_change_is_reverted() -> None:
    nodes = elected()
    leader = nodes["a"]
    leader.propose_change([MembershipChange("remove", "b"), MembershipChange("remove", "c")])
    work(leader)
    assert leader.configuration.joint and leader.configuration.voters == frozenset("a")
    last = leader.log.last_index
    leader.step(m.AppendEntries("a", "c", 9, last - 1, leader.log.term(last - 1) or 0, [Entry(last, 9, 1, b"")], 0))
    assert leader.configuration == VOTERS


def test_a_follower_whose_own_echo_removes_it_does_not_stop_the_leader() -> None:
    nodes = elected()
    leader = nodes["a"]
    leader.propose_change([MembershipChange("remove", "b"), MembershipChange("remove", "c")])
    settle(nodes, work(leader), lost="c")
    assert leader.is_leader and set(leader.progress) == {"a"}


def test_proposals_of_one_iteration_are_sent_as_one_message() -> None:
    nodes = elected()
    for number in range(50):
        nodes["a"].propose(b"%d" % number)
    sent = [message for message in work(nodes["a"]) if isinstance(message, m.AppendEntries) and message.entries]
    assert sorted((message.to, len(message.entries)) for message in sent) == [("b", 50), ("c", 50)]


def test_a_server_that_starts_learns_how_far_the_log_is_committed() -> None:
    nodes = elected()
    for number in range(3):
        nodes["a"].propose(b"%d" % number)
    settle(nodes, work(nodes["a"]), lost="c")
    commit = nodes["a"].commit
    nodes["c"] = core("c")
    assert nodes["c"].leader_commit.index == 0
    nodes["a"].report_unreachable("c")  # As if its connection had broken.
    heartbeat(nodes, 1.0)
    assert nodes["c"].leader_commit.index == commit


def test_an_up_to_date_follower_learns_the_commit_index_from_heartbeats() -> None:
    node = core("c", term=1, entries=5)
    for number in range(4):
        assert node.leader_commit.index == 0
        node.step(m.Heartbeat("c", "a", 1, 5, number))
    assert node.leader_commit.index == 5


def test_a_leader_of_an_earlier_release_leaves_the_states_age_unknown() -> None:
    node = core("c", term=1, entries=5)
    reported_at = []
    for number, commit in enumerate((5, 5, None)):
        node.now = 10.0 + number / 8
        node.step(m.Heartbeat("c", "a", 1, 5, number, commit))
        reported_at.append(node.leader_commit.reported_at)
    assert reported_at == [0.0, 10.125, 0.0]
