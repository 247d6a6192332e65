"""Who votes: newcomers, read replicas, redundancy zones and upgrades."""

import itertools

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from model.structs.operator import DEFAULT_AUTOPILOT, AutopilotConfig, AutopilotStats
from server.autopilot.rules import Member, Observation, quorum
from server.autopilot.voters import order_changes, plan_voters, version_order
from server.raft.node_config import Server

NOW = 10_000.0
UPGRADING = msgspec.structs.replace(DEFAULT_AUTOPILOT, upgrade_version_tag="build")


def servers(text: str) -> list[Observation]:
    """Parse `NAME[=VERSION]FLAGS …`. A name's letter is its zone if a digit follows, and the first server leads.

    Flags: `*` votes, `!` has failed, `?` is unhealthy, `~` has been stable for only 9 seconds, `%` is a read replica.
    """
    rows = []
    for word in text.split():
        name, _, version = word.rstrip("*!?~%").partition("=")
        failed = "!" in word
        zone = name[0] if name[1:].isdigit() else ""
        member = Member(name, "failed" if failed else "alive", "1.16.4", "%" in word, zone, version)
        since = NOW - (9 if "~" in word else 10)
        server, healthy = Server(name, f"{name}:1", "*" in word), not failed and "?" not in word
        rows.append(Observation(server, member, AutopilotStats(), healthy, 0.0, since, since if failed else None))
    return rows


def voters(text: str, config: AutopilotConfig = DEFAULT_AUTOPILOT) -> str:
    rows = servers(text)
    return " ".join(sorted(plan_voters(rows, config, rows[0].server.id, NOW).voters))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a* b* n", "a b n"),
        ("a* b* n~", "a b"),
        ("a* b* n?", "a b"),
        ("a* b* n!", "a b"),
        ("a* b* n%", "a b"),
        ("a* b* c*! n", "a b c n"),  # The dead one is removed, not demoted.
        ("a=1* b=1* c=1* n=2", "a b c n"),  # Versions only count with a tag.
        ("a2* a1* b1* b2* c1* c2*", "a2 b1 c1"),
        ("a1* a2 b1*! b2 c1* c2", "a1 b2 c1"),
        ("a1* a2 b1*!~ b2 c1* c2", "a1 b2 c1"),
        ("a1* a2 b1*? b2 c1* c2", "a1 b2 c1"),
        ("a1* a2 b1*?~ b2 c1* c2", "a1 b1 c1"),
        ("a1* a2 b1* b2 c1*! c2!", "a1 a2 b1"),
        ("a1* a2* b1* b2", "a1 a2 b1"),  # The lost zone is forgotten.
        ("a1* a2* b1* b2 c1~", "a1 a2 b1"),
        ("a1* a2* b1* b2 c1", "a1 b1 c1"),
        ("a1* b1* c1*! c2%", "a1 b1 c1"),
        ("a1* a2 b1* c1* d1* e1*!", "a1 a2 b1 c1 d1"),
        ("a1* a2* a3*", "a1 a2 a3"),
    ],
)
def test_the_expected_servers_vote(text: str, expected: str) -> None:
    assert voters(text) == expected


def test_standbys_are_promoted_to_reach_min_quorum() -> None:
    config = msgspec.structs.replace(DEFAULT_AUTOPILOT, min_quorum=5)
    assert voters("a1* a2 b1* b2 c1* c2", config) == "a1 a2 b1 b2 c1"


@pytest.mark.parametrize(
    ("text", "status", "expected"),
    [
        ("a=1* b=1* c=1* x=1", "idle", "a b c x"),
        ("a=1* b=1* c=1* x=2 y=2", "await-new-voters", "a b c"),
        ("a=1* b=1* c=1* x=2 y=2 z=2~", "await-new-voters", "a b c"),
        ("a=1* b=1* c=1* x=2 y=2 z=2%", "await-new-voters", "a b c"),
        ("a=1* b=1* c=1*! x=2 y=2", "await-new-voters", "a b x"),
        ("a=1* b=2* c=2*", "await-new-voters", "a b c"),  # In place.
        ("a=1* b=1* c=1* d=1* e=1* x=2 y=2 z=2", "await-new-voters", "a b c d e"),
        ("a=1.9* b=1.9* c=1.9* z=1.10", "await-new-voters", "a b c"),
        ("a* b* c* x=2 y=2.0 z=v2.0.0", "promoting", "x y z"),
        ("a=1* b=1* c=1 x=2* y=2* z=2*", "demoting", "x y z"),
        ("a=1* b=1 c=1 x=2* y=2* z=2*", "leader-transfer", "x y z"),
        ("x=2* y=2* z=2* a=1 b=1 c=1", "await-server-removal", "x y z"),
        ("x=2* y=2* z=2* a=1 b=1 c=1 r=1%", "await-new-servers", "x y z"),
        ("x=2* y=2* z=2*! a=1 b=1 c=1", "await-new-voters", "a b c x y z"),
        ("a=1* b=1* c=1* x=2!", "await-server-removal", "a b c"),
        ("a=1* x=2", "promoting", "x"),
        ("a1=1* b1=1* c1=1* a2=2 a3=2 b2=2", "await-new-voters", "a1 b1 c1"),
        ("a1=1* b1=1* c1=1* a2=2 a3=2 b2=2 c2=2", "promoting", "a2 b2 c2"),
    ],
)
def test_upgrades_plan_the_expected_status_and_voters(text: str, status: str, expected: str) -> None:
    rows = servers(text)
    assert plan_voters(rows, UPGRADING, rows[0].server.id, NOW).upgrade_status == status
    assert voters(text, UPGRADING) == expected


def test_an_upgrade_can_be_disabled() -> None:
    config = msgspec.structs.replace(UPGRADING, disable_upgrade_migration=True)
    plan = plan_voters(servers("a=1* b=1* c=1* x=2"), config, "a", NOW)
    assert (plan.upgrade_status, plan.voters) == ("disabled", {"a", "b", "c", "x"})


def test_versions_are_ordered_semantically() -> None:
    versions = ["latest", "0.9", "1.2.0-beta", "1.2.0-rc1", "v1.2+ent", "1.10.0"]
    assert all(version_order(older) < version_order(newer) for older, newer in itertools.pairwise(versions))


WORDS = st.tuples(
    st.sampled_from(["a", "b", "c", "d", "no"]), st.sampled_from("123"), st.sets(st.sampled_from("*!?~%"), max_size=2)
)


@given(st.lists(WORDS, min_size=1, max_size=12), st.sampled_from([DEFAULT_AUTOPILOT, UPGRADING]))
def test_plans_keep_a_quorum_and_converge(words: list[tuple[str, str, set[str]]], config: AutopilotConfig) -> None:
    text = " ".join(f"{zone}{number}={version}{''.join(flags)}" for number, (zone, version, flags) in enumerate(words))
    rows = servers(f"a99=1* b99=1* c99=1* {text}")
    leader = "a99"

    def has_quorum() -> bool:
        voting = [row for row in rows if row.server.voter]
        return sum(row.healthy or (row.member.status == "alive" and row.stable_since > NOW - 10) for row in voting) >= (
            quorum(len(voting))
        )

    had_quorum = has_quorum()
    for _ in range(5):
        planned = plan_voters(rows, config, leader, NOW).voters
        assert len(planned) >= 3
        assert all(row.healthy for row in rows if row.server.id in planned and not row.server.voter)
        before, rows = rows, [row._replace(server=Server(row.server.id, "", row.server.id in planned)) for row in rows]
        assert has_quorum() or not had_quorum
        leader = leader if leader in planned else min(planned)
    assert rows == before


@pytest.mark.parametrize(
    ("text", "planned", "expected"),
    [
        ("a1* b1*! b2 c1*", "a1 b2 c1", "b1 b2"),
        ("a1* b1*! b2 c1*! c2 d1* e1*", "a1 b2 c2 d1 e1", "c1 b2 b1 c2"),
        ("a1* b1*! b2 c1* d1*", "a1 b2 c1 d1", "b2 b1"),  # With an even number, a promotion costs nothing.
        ("a1* b1*? b2 c1*!", "a1 b2 c1", "b2 b1"),  # The two that would be left are no quorum.
        ("a1* b1* b2 c1*", "a1 b2 c1", "b2 b1"),
        ("a* b* c* x y z", "x y z", "x y z b c a"),
    ],
)
def test_a_failed_voter_is_demoted_before_a_promotion_raises_the_quorum(text: str, planned: str, expected: str) -> None:
    rows = servers(text)
    changes = order_changes(rows, frozenset(planned.split()), rows[0].server.id)
    assert [row.server.id for row in changes] == expected.split()
