"""The faults that `test_faults.py` injects into a cluster of real processes."""

import os
import random
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.support.netns import SmallDisk
from tests.support.process import Agent
from tests.support.servers import Cluster, ServerInNamespace

RECOVERY = 120.0
"""Seconds within which a healed cluster must have fully recovered."""
FULL = "writes are paused until there is space again"
SPACE = "has space again"


class Faults:
    """Injects one fault at a time. Each method injects one kind of fault, waits, and heals it."""

    def __init__(self, cluster: Cluster, agent: ServerInNamespace, disk: SmallDisk, chance: random.Random) -> None:
        self.cluster = cluster
        self.agent = agent
        """The client agent."""
        self.disk = disk
        self.chance = chance
        self.kinds: dict[str, Callable[[], str]] = {
            "partition": self.partition,
            "moving": self.moving_partition,
            "one-way": self.one_way,
            "loss": self.loss,
            "delay": self.delay,
            "pause": self.pause,
            "lonely-pause": self.lonely_pause,
            "kill": self.kill,
            "kill-all": self.kill_all,
            "disk-full": self.disk_full,
            "disk-lies": self.disk_lies,
            "disk-lost": self.disk_lost,
            "leave": self.leave,
            "client-agent": self.fail_client_agent,
        }
        wanted = os.environ.get("LICTOR_FAULT_KINDS")
        if wanted:
            self.kinds = {kind: self.kinds[kind] for kind in wanted.split(",")}

    def victim(self) -> ServerInNamespace:
        """A server; half of the time the leader, because its faults hurt most."""
        chosen = self.chance.choice(self.cluster.servers)
        leads = self.chance.random() < 0.5
        return (self.cluster.leader() or chosen) if leads else chosen

    def minority(self) -> list[ServerInNamespace]:
        """Servers that the others can do without."""
        first = self.victim()
        rest = [server for server in self.cluster.servers if server is not first]
        return [first, *self.chance.sample(rest, (len(self.cluster.servers) - 1) // 2 - 1)]

    def wait(self, least: float = 1.0, most: float = 3.5) -> None:
        """Let the fault last."""
        time.sleep(self.chance.uniform(least, most))

    def partition(self) -> str:
        """A minority is cut off from the others (clients still reach it)."""
        alone = self.minority()
        others = [server.on for server in self.cluster.servers if server not in alone]
        for server in alone:
            server.on.cut(others)
        self.wait()
        self.cluster.network.heal()
        return names(alone)

    def moving_partition(self) -> str:
        """Cut off one minority after another with no pause, so that each majority needs a server that just returned."""
        trail = []
        for _ in range(3):
            away = self.minority()
            others = [server.on for server in self.cluster.servers if server not in away]
            self.cluster.network.heal()
            for server in away:
                server.on.cut(others)
            trail.append(names(away))
            self.wait(0.7, 1.5)
        self.cluster.network.heal()
        return ", then ".join(trail)

    def one_way(self) -> str:
        """One server can send but not receive, or the other way round."""
        server = self.victim()
        deaf = self.chance.random() < 0.5
        server.on.cut(self.cluster.others(server), incoming=deaf, outgoing=not deaf)
        self.wait()
        self.cluster.network.heal()
        return f"{server.on.name} {'deaf' if deaf else 'mute'}"

    def loss(self) -> str:
        """30 % of the packets between all servers are lost."""
        for server in self.cluster.servers:
            server.on.lose(self.cluster.others(server), 30)
        self.wait()
        self.cluster.network.heal()
        return "all"

    def delay(self) -> str:
        """One server's outgoing packets are delayed by 200 ms."""
        server = self.victim()
        means = server.on.delay(0.2)
        self.wait()
        self.cluster.network.heal()
        return f"{server.on.name} by {means}"

    def pause(self) -> str:
        """Pause one server's agent, but not its Raft engine, for a while."""
        server = self.victim()
        server.signal(signal.SIGSTOP)
        try:
            self.wait()
        finally:
            server.signal(signal.SIGCONT)
        return server.on.name

    def lonely_pause(self) -> str:
        """Cut off and pause the leader, then resume it before it can learn of its successor, to see if it answers."""
        server = self.cluster.leader() or self.victim()
        others = self.cluster.others(server)
        with frozen(server):
            server.on.cut(others)
            self.wait()
        self.wait(0.3, 0.6)
        self.cluster.network.heal()
        return server.on.name

    def kill(self) -> str:
        """A minority is killed and started again."""
        victims = self.minority()
        for server in victims:
            server.stop(signal.SIGKILL)
        self.wait(0.0, 2.0)
        for server in victims:
            server.start()
        return names(victims)

    def kill_all(self) -> str:
        """All servers are killed, one right after the other, and started again."""
        for server in self.chance.sample(self.cluster.servers, len(self.cluster.servers)):
            server.stop(signal.SIGKILL)
        for server in self.cluster.servers:
            server.start()
        return "all"

    def disk_full(self) -> str:
        """The first server's disk has no space for a while."""
        server = self.cluster.servers[0]
        complaints, recoveries = (server.log.read_text().count(words) for words in (FULL, SPACE))
        led = self.cluster.leader() is server
        self.disk.fill()
        try:
            server.until(lambda: server.log.read_text().count(FULL) > complaints)
            self.wait(0.5, 2.5)
        except AssertionError:
            raise AssertionError(f"the full disk was not noticed; {self.cluster.logs()}") from None
        finally:
            self.disk.free()
        server.until(lambda: server.log.read_text().count(SPACE) > recoveries)
        return f"{server.on.name}{' (leader)' if led else ''}"

    def disk_lies(self) -> str:
        """A follower comes back from a crash without the last entries that it has acknowledged."""
        leader = self.cluster.known_leader()
        server = self.chance.choice([server for server in self.cluster.servers[1:] if server is not leader])
        data, flushed = server.folder / "data", server.folder / "flushed"
        with frozen(server):
            shutil.copytree(data, flushed)
        self.wait(0.5, 1.5)
        with frozen(server):
            server.stop(signal.SIGKILL)
        shutil.rmtree(data)
        flushed.rename(data)
        server.start()
        self.until_whole()
        return server.on.name

    def disk_lost(self) -> str:
        """A server comes back with nothing, and autopilot gives it a vote once it has caught up."""
        server = self.chance.choice(self.cluster.servers[1:])
        usage = shutil.disk_usage(self.disk.folder)
        if usage.used > usage.free:  # It is smaller than a log segment, and would stay full.
            server = self.cluster.servers[0]
        with frozen(server):
            server.stop(signal.SIGKILL)
        shutil.rmtree(server.folder / "data" / "raft")
        server.start()
        self.until_whole()
        return server.on.name

    def leave(self) -> str:
        """A server leaves the cluster, and joins it again."""
        server = self.victim()
        server.request("PUT", "/v1/agent/leave")
        server.stop()
        server.start()
        self.until_whole()
        return server.on.name

    def fail_client_agent(self) -> str:
        """The client agent reaches no server, or hangs."""
        if self.chance.random() < 0.5:
            with frozen(self.agent):
                self.wait(1.0, 6.0)
            return "hangs"
        self.agent.on.cut(self.cluster.hosts)
        self.wait(1.0, 6.0)
        self.cluster.network.heal()
        return "cut off"

    def upgrade(self, agent: ServerInNamespace) -> str:
        """An agent of an earlier release is replaced by one of this tree."""
        agent.stop()
        agent.program = Agent.program
        agent.start()
        agent.ready()
        self.until_whole()
        return agent.on.name

    def until_whole(self) -> None:
        """Wait until all servers vote, and have what the leader has now."""

        def applied(server: ServerInNamespace) -> int:
            return int(server.json("GET", "/v1/agent/self")["Stats"]["raft"]["applied_index"])

        # The others may still name a leader that has just been restarted.
        index = self.agent.until(lambda: applied(self.cluster.known_leader()), RECOVERY)
        for server in self.cluster.servers:
            server.until(lambda server=server: applied(server) >= index, RECOVERY)
            server.until(lambda server=server: len(server.voters("?stale")) == len(self.cluster.servers), RECOVERY)


def names(servers: list[ServerInNamespace]) -> str:
    return "+".join(server.on.name for server in servers)


@contextmanager
def frozen(server: ServerInNamespace) -> Iterator[None]:
    """Stop an agent together with its Raft engine, as if their machine had frozen."""
    assert server.process is not None
    server.signal(signal.SIGSTOP)
    lists = Path(f"/proc/{server.process.pid}/task").glob("*/children")
    children = [int(pid) for file in lists for pid in file.read_text().split()]

    def tell_children(number: int) -> None:
        for pid in children:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    try:
        tell_children(signal.SIGSTOP)
        yield
    finally:
        tell_children(signal.SIGCONT)
        server.signal(signal.SIGCONT)
