"""When a cluster may bootstrap, and which servers must be asked first."""

import asyncio
import re
from typing import cast

import pytest

from gossip.consul import ServerInfo
from gossip.core import Status
from model.codec.wire import Wire
from model.structs.operator import RaftStats
from server.bootstrap import Bootstrap, PeerReport, find_mismatch, find_obstacle
from server.raft.driver import RaftNode
from server.raft.node_config import Server
from tests.support.waiting import until_async


def info(number: int, expect: int = 3, bootstrap: bool = False) -> ServerInfo:
    name = f"s{number}"
    return ServerInfo(name, name, "dc1", f"10.0.0.{number}:8300", bootstrap, expect, "1.16.4", 3, True, Status.ALIVE)


NEW = PeerReport((), "disk")


@pytest.mark.parametrize(
    ("servers", "expect", "reason"),
    [
        ([info(1), info(2), info(3)], 3, ""),
        ([info(1), info(2, bootstrap=True)], 3, "member s2 has bootstrap mode"),
        ([info(1), info(2, expect=5)], 3, "member s2 expects 5 servers, this server expects 3"),
        ([info(1, expect=0, bootstrap=True)], 1, ""),
    ],
)
def test_servers_that_expect_the_same_count_bootstrap_together(
    servers: list[ServerInfo], expect: int, reason: str
) -> None:
    found = find_mismatch(servers, expect)
    assert found.startswith(reason) and bool(found) is bool(reason)


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (NEW, ""),
        (
            PeerReport(("10.0.0.1:8300", "10.0.0.2:8300"), "disk"),
            r"existing Raft peers reported by s2 at 10.0.0.2:8300",
        ),
        (PeerReport(("10.0.0.2:8300",), ""), "is a Consul server and belongs to a cluster: this server follows"),
        (PeerReport((), ""), "is a Consul server, and cannot start a cluster with this one"),
        (ConnectionRefusedError("connection refused"), "cannot ask s2 at 10.0.0.2:8300 .*: connection refused"),
    ],
)
def test_bootstrap_waits_until_all_servers_report_no_cluster(answer: PeerReport | Exception, reason: str) -> None:
    found = find_obstacle([info(1), info(2), info(3)], {"s1": NEW, "s2": answer, "s3": NEW})
    assert re.search(reason, found) if reason else found == ""


class NewRaft:
    """Raft on a server whose log is empty."""

    def __init__(self, number: int) -> None:
        self.id, self.disk, self.is_new = f"s{number}", f"disk{number}", True
        self.first: list[Server] = []

    async def bootstrap(self, servers: list[Server]) -> None:
        self.first, self.is_new = servers, False


class Others:
    """What all other servers say."""

    def __init__(self, peers: list[str]) -> None:
        self.peers = peers
        self.asked = 0
        self.slow = asyncio.Event()
        self.slow.set()

    async def forward(self, method: str, args: Wire, address: str) -> object:
        self.asked += 1
        await self.slow.wait()
        return self.peers if method == "Status.Peers" else RaftStats(disk=f"disk{address[7]}")


def begins(raft: NewRaft, others: Others, expect: int = 3) -> Bootstrap:
    made = Bootstrap(cast("RaftNode", raft), expect, others, lambda: [info(3), info(1), info(2)])
    made.check()
    return made


async def test_one_server_bootstraps_and_records_all_disks() -> None:
    first, second, others = NewRaft(1), NewRaft(2), Others([])
    waiting = begins(second, others)
    begins(first, others)
    await until_async(lambda: first.first)
    assert {server.id: server.disk for server in first.first} == {"s1": "disk1", "s2": "disk2", "s3": "disk3"}
    assert not second.first
    await waiting.stop()


@pytest.mark.parametrize("expect", [0, 3])
async def test_an_existing_cluster_prevents_bootstrap_and_is_remembered(expect: int) -> None:
    raft, others = NewRaft(1), Others(["10.0.0.2:8300"])
    looking = begins(raft, others, expect)
    await until_async(lambda: looking.survivors)
    assert looking.survivors == ["10.0.0.3:8300", "10.0.0.2:8300"]
    asked = others.asked
    await until_async(lambda: others.asked > asked)  # It keeps polling until it is admitted.
    assert raft.is_new
    await looking.stop()


async def test_a_server_that_joins_during_the_poll_is_not_overlooked() -> None:
    raft, others, pool = NewRaft(1), Others([]), [info(1), info(2)]
    looking = Bootstrap(cast("RaftNode", raft), 3, others, lambda: list(pool))
    others.slow.clear()
    looking.check()
    await until_async(lambda: others.asked)
    pool.append(info(3))
    looking.check()
    others.slow.set()
    await until_async(lambda: raft.first)
    assert len(raft.first) == 3
