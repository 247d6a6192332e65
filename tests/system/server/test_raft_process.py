"""The engine in its own process: a stall or crash of the engine or the server does not affect the other."""

import asyncio
import os
import signal
import time
from pathlib import Path

import pytest
import uvloop

from rpc.dial import Dialer
from server.raft.driver import RaftNode
from server.raft.engine_host import SubprocessEngine
from server.raft.errors import LeadershipLost
from server.raft.node_config import RaftConfig, Server
from tests.server.raft.hosts import Host, Lines, the_leader
from tests.support.waiting import until_async

DEFAULT = RaftConfig(heartbeat=0.1, election=0.6)


class Apart(Host):
    """A node whose engine has a process of its own."""

    async def start(self) -> None:
        assert self.folder is not None
        self.fsm = Lines()
        self.process = SubprocessEngine(self.folder, Dialer())
        self.node = RaftNode(node_id=self.name, engine_host=self.process, fsm=self.fsm, config=DEFAULT)
        await self.listen()


async def three(folder: Path) -> list[Apart]:
    addresses: dict[str, str] = {}
    hosts = [Apart(f"s{number}", folder / f"s{number}", addresses) for number in range(3)]
    for host in hosts:
        await host.start()
    for host in hosts:
        host.node.update_pool(addresses)
    await hosts[0].node.bootstrap([Server(host.name, addresses[host.name]) for host in hosts])
    return hosts


async def test_a_leader_keeps_leading_while_its_server_is_stalled(tmp_path: Path) -> None:
    hosts = await three(tmp_path)
    leader = await the_leader(list(hosts))
    assert await leader.node.propose(b"one") == 1
    term = leader.node.stats()["term"]
    time.sleep(2.5)  # noqa: ASYNC251 - nobody gets a turn for longer than three election time-outs
    assert await leader.node.propose(b"two") == 2
    assert leader.node.stats()["term"] == term
    await until_async(lambda: all(host.fsm.lines == [b"one", b"two"] for host in hosts))
    for host in hosts:
        await host.stop()


async def test_an_engine_that_is_killed_comes_back_with_all_that_was_acknowledged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("server.raft.engine_host.MIN_UPTIME", 0.0)
    host = Apart("a", tmp_path / "a", {})
    await host.start()
    await host.node.bootstrap([Server("a", "x")])
    await until_async(lambda: host.node.ready_for_reads)
    done = 0
    for _ in range(3):
        assert host.process._process is not None
        writing = asyncio.gather(*(host.node.propose(b"%d" % n) for n in range(200)), return_exceptions=True)
        await asyncio.sleep(0.01)
        os.kill(host.process._process.pid, signal.SIGKILL)
        results = await writing
        assert all(isinstance(result, int | LeadershipLost) for result in results)
        done += sum(isinstance(result, int) for result in results)
        await until_async(lambda: not host.node.is_leader)
        await until_async(lambda: host.node.ready_for_reads)
    assert await host.node.propose(b"last") > done
    lines = host.fsm.lines
    await host.stop()
    await host.start()
    await until_async(lambda: host.node.ready_for_reads)
    assert host.fsm.lines == lines
    await host.stop()


def test_an_interpreter_that_cannot_run_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    interpreter = tmp_path / "forbidden-python"
    interpreter.touch()
    monkeypatch.setattr("sys.executable", str(interpreter))
    engine = SubprocessEngine(tmp_path / "raft", Dialer())
    with pytest.raises(PermissionError, match="forbidden-python"):
        uvloop.run(engine.start("a", "disk", DEFAULT, print))
