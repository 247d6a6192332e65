"""When lictor's servers can continue without Consul's, and which of them should lead."""

import pytest

from model.structs.operator import RaftStats
from server.raft.node_config import Server
from server.takeover import Member, MemberKind, describe_members, find_candidates, find_obstacles


def ours(name: str, last: int = 100, voter: bool = True) -> Member:
    return Member(Server(name, f"{name}:8300", voter), name, MemberKind.LICTOR, False, 2, last)


def consul(name: str, leads: bool = False) -> Member:
    return Member(Server(name, f"{name}:8300"), name, MemberKind.CONSUL, leads, 2, 100)


LEADER = consul("old", leads=True)


@pytest.mark.parametrize(
    "found",
    [
        [ours("a"), ours("b"), LEADER],
        [ours("a"), ours("b"), ours("c", 50), LEADER],
        [ours("a")],
        [ours("a"), ours("b"), Member(Server("gone", "gone:8300"), "", MemberKind.GONE, False)],
    ],
)
def test_a_ready_cluster_has_no_obstacles(found: list[Member]) -> None:
    assert find_obstacles(found) == []


@pytest.mark.parametrize(
    ("found", "said"),
    [
        ([ours("a"), ours("b"), ours("c"), consul("other"), LEADER], "other is a Consul server: replace it first"),
        ([ours("a"), ours("b"), ours("c", voter=False), LEADER], "c has no vote yet"),
        ([ours("a", 9000), ours("b", 7000), LEADER], "b still lacks 2000 entries of the log"),
        ([ours("a"), LEADER], "1 of 2 votes are lictor's, and 2 are needed"),
    ],
)
def test_obstacles_are_named(found: list[Member], said: str) -> None:
    (obstacle,) = find_obstacles(found)
    assert said in obstacle


def test_the_most_complete_log_campaigns_first() -> None:
    newer = ours("c", 10)._replace(last_term=3)
    found = [ours("a", 100), ours("b", 101), newer, ours("d", 500, voter=False), LEADER]
    assert [one.name for one in find_candidates(found)] == ["c", "b", "a"]


def test_only_lictors_servers_name_their_disks() -> None:
    servers = [Server(name, f"{name}:8300") for name in ("a", "b", "c")]
    stats = {"a": RaftStats(last_index=7, last_term=2, disk="d"), "b": RaftStats(last_index=9, last_term=2)}
    found = describe_members(servers, {"a": "one"}, stats, "b")
    assert [(one.display_name, one.kind, one.is_leader) for one in found] == [
        ("one", MemberKind.LICTOR, False),
        ("b:8300", MemberKind.CONSUL, True),
        ("c:8300", MemberKind.GONE, False),
    ]
