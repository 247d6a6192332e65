"""Real nodes over loopback: election, replication, fail-over, restart from disk, snapshots for lagging followers."""

import asyncio
from pathlib import Path

import pytest

from model.errors import RpcError
from server.raft.applier import LARGE_COMMAND
from server.raft.errors import LeadershipLost, NotLeader, ProposalTimeout, Stopped
from server.raft.node_config import Server
from tests.server.raft.hosts import Host, cluster, leader_of, the_leader
from tests.support.waiting import until_async


async def test_a_single_server_leads_at_once_and_keeps_its_state(tmp_path: Path) -> None:
    host = Host("a", tmp_path / "a", {})
    await host.start()
    await host.node.bootstrap([Server("a", "x")])
    await until_async(lambda: host.node.ready_for_reads)
    assert await host.node.propose(b"one") == 1
    with pytest.raises(RpcError, match="bad command"):
        await host.node.propose(b"bad")
    assert await asyncio.gather(*(host.node.propose(b"%d" % n) for n in range(100))) == list(range(2, 102))
    await host.stop()
    await host.start()
    await until_async(lambda: host.node.ready_for_reads)
    assert host.fsm.lines[0] == b"one" and len(host.fsm.lines) == 101
    assert await host.node.propose(b"more") == 102
    await host.stop()


async def test_three_servers_survive_the_loss_of_the_leader(tmp_path: Path) -> None:
    hosts = await cluster(tmp_path)
    leader = await the_leader(hosts)
    await asyncio.gather(*(leader.node.propose(b"%d" % n) for n in range(200)))
    follower = next(host for host in hosts if host is not leader)
    await until_async(lambda: follower.fsm.lines == leader.fsm.lines)  # The other follower may have made the quorum.
    with pytest.raises(NotLeader) as refused:
        await follower.node.propose(b"no")
    assert refused.value.leader_address == leader.addresses[leader.name]
    assert await leader.node.read_barrier() >= 200

    await leader.stop()
    rest = [host for host in hosts if host is not leader]
    second = await the_leader(rest)
    for n in range(200, 320):
        await second.node.propose(b"%d" % n)
    await until_async(lambda: second.core.log.base_index > 0)  # The log before the snapshot is gone.
    await leader.start()
    await until_async(lambda: leader.fsm.lines == second.fsm.lines)
    assert len(leader.fsm.lines) == 320

    for host in hosts:
        await host.stop()
    for host in hosts:
        await host.start()
    third = await the_leader(hosts)
    await third.node.propose(b"last")
    await until_async(lambda: all(host.fsm.lines == third.fsm.lines for host in hosts))
    assert len(third.fsm.lines) == 321
    for host in hosts:
        await host.stop()


async def test_large_and_slow_commands_are_prepared_by_a_thread_and_keep_their_place(tmp_path: Path) -> None:
    (host,) = hosts = await cluster(tmp_path, 1)
    await until_async(lambda: leader_of(hosts))
    commands = [b"before", b"x" * LARGE_COMMAND, b"between", b"y" * LARGE_COMMAND, b"slow", b"after"]
    assert await asyncio.gather(*map(host.node.propose, commands)) == [1, 2, 3, 4, 5, 6]
    assert host.fsm.lines == commands
    assert host.fsm.prepared == [(commands[1], False), (commands[3], False), (b"slow", False)]
    await host.stop()


async def test_without_a_quorum_nothing_is_acknowledged(tmp_path: Path) -> None:
    hosts = await cluster(tmp_path)
    leader = await the_leader(hosts)
    for host in hosts:
        if host is not leader:
            await host.stop()
    with pytest.raises((ProposalTimeout, LeadershipLost)):
        await leader.node.propose(b"lost", timeout=1)
    await until_async(lambda: not leader.node.is_leader)
    assert b"lost" not in leader.fsm.lines
    await leader.stop()


async def test_a_server_joins_and_leaves(tmp_path: Path) -> None:
    hosts = await cluster(tmp_path)
    leader = await the_leader(hosts)
    await leader.node.propose(b"one")
    newcomer = Host("s9", tmp_path / "s9", leader.addresses)
    await newcomer.start()
    await leader.node.add_server(Server("s9", newcomer.addresses["s9"]))
    await until_async(lambda: newcomer.fsm.lines == [b"one"])
    assert len(leader.node.servers) == 4
    await leader.node.transfer_leadership("s9")
    await until_async(lambda: newcomer.node.is_leader and newcomer.node.ready_for_reads)
    await newcomer.node.remove_server(leader.name)
    await newcomer.node.propose(b"two")
    assert leader.name not in {server.id for server in newcomer.node.servers}
    for host in [*hosts, newcomer]:
        await host.stop()


async def test_a_change_of_members_waits_for_an_earlier_one(tmp_path: Path) -> None:
    hosts = await cluster(tmp_path)
    leader = await the_leader(hosts)
    await leader.node.propose(b"one")
    others = [host.name for host in hosts if host is not leader]
    await asyncio.gather(*(leader.node.remove_server(name) for name in others))
    assert [server.id for server in leader.node.servers] == [leader.name]
    await leader.node.propose(b"two")
    for host in hosts:
        await host.stop()


async def test_unknown_servers_are_rejected(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    hosts = await cluster(tmp_path)
    leader = await the_leader(hosts)
    for hello in (b"\x01GARBAGE!!", b"\x01LICTRAFT\x00\x00\x00\x03xyz", b"\x01LICTRAFT\xff\xff\xff\xff"):
        reader, writer = await asyncio.open_connection("127.0.0.1", leader.port)
        writer.write(hello)
        assert await reader.read() == b""
        writer.close()
    assert await leader.node.propose(b"fine") == 1
    assert "refused a Raft connection" in caplog.text
    for host in hosts:
        await host.stop()


async def test_a_server_that_alone_cannot_apply_a_command_stops_before_diverging(tmp_path: Path) -> None:
    host = Host("a", tmp_path / "a", {})
    await host.start()
    await host.node.bootstrap([Server("a", "x")])
    await until_async(lambda: host.node.ready_for_reads)
    later = [asyncio.create_task(host.node.propose(command)) for command in (b"broken", b"next")]
    assert all(isinstance(error, Stopped) for error in await asyncio.gather(*later, return_exceptions=True))
    assert host.node.failed is not None
    assert isinstance(await host.node.failed, MemoryError)
    assert host.fsm.lines == []
    await host.stop()
