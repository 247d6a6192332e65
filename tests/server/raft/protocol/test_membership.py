"""Quorums and membership changes, compared with their definitions on every small case."""

from collections.abc import Iterator
from itertools import combinations, product

import pytest

from server.raft.errors import ConfigurationError
from server.raft.protocol.confchange import MembershipChange, apply_simple, enter_joint, leave_joint
from server.raft.protocol.messages import Configuration
from server.raft.protocol.quorum import UNLIMITED, Outcome, joint_value, joint_vote

SERVERS = "abcd"


def subsets(servers: str) -> Iterator[frozenset[str]]:
    for size in range(len(servers) + 1):
        yield from map(frozenset, combinations(servers, size))


HALVES = list(product(subsets(SERVERS), repeat=2))
"""All pairs of voters and outgoing voters."""


def agree(half: frozenset[str], agreeing: set[str]) -> bool:
    return not half or 2 * len(half & agreeing) > len(half)


def test_an_index_is_committed_once_both_majorities_have_it() -> None:
    for indexes in product((0, 3, 5), repeat=len(SERVERS)):
        reached = dict(zip(SERVERS, indexes, strict=True))
        for halves in HALVES:
            committed = joint_value(*halves, reached.__getitem__, UNLIMITED)
            for index in (1, 3, 4, 5, 6):
                having = {server for server in SERVERS if reached[server] >= index}
                assert (committed >= index) == all(agree(half, having) for half in halves), (halves, reached)


def test_an_election_is_decided_once_no_vote_can_change_it() -> None:
    for votes in product((True, False, None), repeat=len(SERVERS)):
        granted = {server for server, vote in zip(SERVERS, votes, strict=True) if vote}
        open_ = {server for server, vote in zip(SERVERS, votes, strict=True) if vote is None}
        cast = {server: server in granted for server in SERVERS if server not in open_}
        for halves in HALVES:
            outcome = joint_vote(*halves, cast)
            assert (outcome is Outcome.WON) == all(agree(half, granted) for half in halves), (halves, cast)
            may_be_won = all(agree(half, granted | open_) for half in halves)
            assert (outcome is Outcome.LOST) == (not may_be_won), (halves, cast)


def changes_to(before: frozenset[str], after: frozenset[str]) -> list[MembershipChange]:
    return [MembershipChange("voter", one) for one in sorted(after)] + [
        MembershipChange("remove", one) for one in sorted(before - after)
    ]


def test_a_simple_change_touches_one_voter_at_most() -> None:
    for before, after in HALVES:
        if not before:
            continue
        if after and len(before ^ after) <= 1:
            assert apply_simple(Configuration(voters=before), changes_to(before, after)).voters == after
        else:
            with pytest.raises(ConfigurationError, match="removed all voters" if not after else "more than one voter"):
                apply_simple(Configuration(voters=before), changes_to(before, after))


def test_any_change_goes_through_both_majorities() -> None:
    for before, after in HALVES:
        if not before or not after:
            continue
        joint = enter_joint(Configuration(voters=before), changes_to(before, after), auto_leave=True)
        assert (joint.voters, joint.outgoing, joint.auto_leave) == (after, before, True)
        assert leave_joint(joint) == Configuration(voters=after)


def test_a_demoted_voter_becomes_a_learner_when_joint_consensus_ends() -> None:
    before = Configuration(voters=frozenset("abc"))
    joint = enter_joint(before, [MembershipChange("learner", "c"), MembershipChange("learner", "d")], auto_leave=False)
    assert (joint.learners, joint.learners_next, joint.is_voter("c")) == (frozenset("d"), frozenset("c"), True)
    after = leave_joint(joint)
    assert (after.voters, after.learners, after.learners_next) == (frozenset("ab"), frozenset("cd"), frozenset())


def test_steps_out_of_order_are_refused() -> None:
    plain = Configuration(voters=frozenset("abc"))
    joint = enter_joint(plain, [MembershipChange("voter", "d")], auto_leave=False)
    with pytest.raises(ConfigurationError, match="can't leave a non-joint config"):
        leave_joint(plain)
    with pytest.raises(ConfigurationError, match="config is already joint"):
        enter_joint(joint, [], auto_leave=False)
    with pytest.raises(ConfigurationError, match="can't apply simple config change in joint config"):
        apply_simple(joint, [])
    with pytest.raises(ConfigurationError, match="can't make a zero-voter config joint"):
        enter_joint(Configuration(), [MembershipChange("voter", "a")], auto_leave=False)
