"""What goes wrong in a story. Each fault begins, lasts for a while, and is healed; most may overlap with others."""

import asyncio
import contextlib
import io
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable
from typing import IO, Any

from model.errors import RpcError
from model.structs.operator import SnapshotRequest
from rpc.snapshot_stream import RESTORE, SAVE
from server.endpoints.operator.snapshot import handle_snapshot
from server.raft.driver import LEADER_WAIT
from server.raft.engine import SERVER_TIMEOUT
from server.raft.errors import CorruptLog, RaftError
from tests.system.simulation import writes
from tests.system.simulation.clients import Clients
from tests.system.simulation.machines import MANAGEMENT_TOKEN, Machine, ServerMachine
from tests.system.simulation.network import OUTSIDE, Link, Work

WEIGHTS = {
    "cut": 8,
    "one_way": 6,
    "bridge": 3,
    "lose": 3,
    "reset": 2,
    "cut_client": 3,
    "strand": 2,
    "crash": 8,
    "crash_all": 3,
    "start_alone": 0.7,
    "pause": 5,
    "hang": 5,
    "wake_alone": 5,
    "fail_client": 3,
    "hand_over": 5,
    "fill_disk": 4,
    "jump_clock": 4,
    "restore": 4,
}
"""The faults that may overlap, and how often each is chosen."""
LONE_WEIGHTS = {"lie": 3, "fail_disk": 1, "lose_disk": 0.7, "grow": 0.7, "lose_zone": 0.4, "upgrade": 0.3}
"""Faults that need a healthy cluster before and after: no consensus survives a lost write plus a lost server."""


class Faults:
    """Each public coroutine is a fault; most last for up to `longest` seconds. `send_burst` makes some requests."""

    def __init__(self, clients: Clients, longest: float, send_burst: Callable[[], None]) -> None:
        self.made: Counter[str] = Counter()
        self._send_burst = send_burst
        self._clients = clients
        self._datacenter = clients.datacenter
        self._network = self._datacenter.network
        self._dice = clients.dice
        self._longest = longest
        self._releases = 1
        self.skew = 0.0
        """The most seconds by which any wall clock has been ahead."""

    async def make(self, kind: str, delay: float = 0.0) -> None:
        """Inject a fault after a delay, unless its victim has one already."""
        await asyncio.sleep(delay)
        datacenter = self._datacenter
        leader = datacenter.leader
        victim: Machine = leader if leader and self._dice.random() < 0.65 else self._dice.choice(datacenter.servers)
        if kind.endswith("client"):
            victim = datacenter.client
        if victim.has_fault:
            return
        victim.has_fault = True
        self._clients.favourites.append(victim)
        datacenter.note(f"{kind}: {victim.name}{' (leader)' if victim is leader else ''}")
        self.made[kind] += 1
        if self._dice.random() < 0.5:  # So that the fault hits requests in flight.
            self._send_burst()
            await asyncio.sleep(0.015 * self._dice.random())
        await getattr(self, kind)(victim)
        datacenter.note(f"{kind} is over")
        self._clients.favourites.remove(victim)
        victim.has_fault = False

    async def _last(self, victim: Machine | None = None, seconds: float = 0.0) -> None:
        """Let a fault last; sometimes gossip notices that the victim is gone."""
        seconds = seconds or self._dice.uniform(0.05, self._longest)
        if victim is None or self._dice.random() < 0.6:
            await asyncio.sleep(seconds)
            return
        await asyncio.sleep(seconds / 2)
        self._datacenter.note(f"gossip takes {victim.name} for dead")
        self._datacenter.estrange(victim)
        await asyncio.sleep(seconds / 2)

    # The network

    def _links(self, victim: Machine, others: Iterable[Machine] = (), directions: str = "in out") -> list[Link]:
        names = [other.name for other in others or self._datacenter.agents if other is not victim]
        incoming = [(name, victim.name) for name in names] if "in" in directions else []
        return incoming + ([(victim.name, name) for name in names] if "out" in directions else [])

    @contextlib.asynccontextmanager
    async def _severed(self, victim: Machine, links: list[Link]) -> AsyncIterator[None]:
        self._network.cut(links)
        yield
        if self._dice.random() < 0.5:
            self._send_burst()
            await asyncio.sleep(0.02)
        self._network.heal(links)
        if victim.is_up:
            self._datacenter.join(victim)

    async def cut(self, victim: Machine) -> None:
        """A server is cut off, alone or with the client agents."""
        is_alone = self._dice.random() < 0.5
        async with self._severed(victim, self._links(victim, () if is_alone else self._datacenter.servers)):
            await self._last(victim if is_alone else None)

    async def cut_client(self, victim: Machine) -> None:
        """A client agent reaches no server."""
        async with self._severed(victim, self._links(victim)):
            await self._last(victim, self._dice.uniform(0.1, 2 * self._longest))

    async def strand(self, victim: Machine) -> None:
        """A server falls behind, and then it is the only one that the client agent reaches."""
        datacenter = self._datacenter
        others = [server for server in datacenter.servers if server is not victim]
        async with self._severed(victim, self._links(victim, others)):
            await self._last()
            async with self._severed(datacenter.client, self._links(datacenter.client, others)):
                datacenter.lose_sight(datacenter.client, others)
                await self._last(seconds=0.5)

    async def one_way(self, victim: Machine) -> None:
        """A server cannot receive, or cannot send."""
        async with self._severed(victim, self._links(victim, directions=self._dice.choice(("in", "out")))):
            await self._last()

    async def bridge(self, victim: Machine) -> None:
        """Two servers do not reach each other, and both reach the rest."""
        other = self._dice.choice([server for server in self._datacenter.servers if server is not victim])
        async with self._severed(victim, self._links(victim, [other])):
            await self._last()

    async def lose(self, victim: Machine) -> None:
        """Messages are lost, late, and out of order."""
        self._network.loss, self._network.slowness = 0.25, 0.05
        await self._last()
        self._network.loss, self._network.slowness = 0.0, 0.003

    async def reset(self, victim: Machine) -> None:
        """A server's connections break again and again, while its responses are slow."""
        for _ in range(4):
            async with self._severed(victim, self._links(victim, directions="out")):
                await self._last(seconds=self._dice.uniform(0.01, self._longest / 4))
                self._network.reset(victim.name)

    # Processes

    async def crash(self, victim: Machine) -> None:
        """A machine loses power."""
        victim.lose_power()
        await self._last(victim)
        await victim.start()

    async def crash_all(self, victim: ServerMachine) -> None:
        """All servers lose power, and come back one by one."""
        servers = [server for server in self._datacenter.servers if server is victim or not server.has_fault]
        for server in servers:
            server.has_fault = True
            server.lose_power()
        for server in self._dice.sample(servers, len(servers)):
            await self._last(seconds=self._dice.uniform(0.01, self._longest / 3))
            await server.start()
            server.has_fault = server is victim

    async def start_alone(self, victim: Machine) -> None:
        """A server restarts and reaches no other, to check the age that it reports for its state."""
        async with self._severed(victim, self._links(victim, self._datacenter.servers)):
            await self.crash(victim)
            await self._last(seconds=LEADER_WAIT + 0.7)

    async def _stand_still(self, victim: Machine, count: int, seconds: float = 0.0) -> None:
        processes, since = victim.processes[:count], self._datacenter.loop.now
        for process in processes:
            process.pause()
        await self._last(victim, seconds)
        self._send_burst()
        await asyncio.sleep(0.005)
        self._network.note_delay(since)
        for process in self._dice.sample(processes, len(processes)):
            process.resume()
        self._datacenter.join(victim)

    async def pause(self, victim: Machine) -> None:
        """A machine is paused."""
        await self._stand_still(victim, 2)

    async def hang(self, victim: Machine) -> None:
        """An agent hangs while its Raft engine keeps running, sometimes until the engine hands over leadership."""
        await self._stand_still(victim, 1, SERVER_TIMEOUT + 1.5 if self._dice.random() < 0.05 else 0.0)

    async def wake_alone(self, victim: Machine) -> None:
        """A server resumes after a pause, and cannot learn that there is another leader."""
        async with self._severed(victim, self._links(victim, self._datacenter.servers)):
            await self._dice.choice((self.pause, self.hang))(victim)
            await self._last(seconds=0.3)

    async def fail_client(self, victim: Machine) -> None:
        """A client agent hangs, or is restarted."""
        await self._dice.choice((self.hang, self.crash))(victim)

    async def jump_clock(self, victim: Machine) -> None:
        """A wall clock is set back or forth by seconds or by an hour, and later put right."""
        victim.wall_clock.skew = self._dice.choice((-3600.0, -2.0, 2.0, 3600.0))
        self.skew = max(self.skew, victim.wall_clock.skew)
        await self._last()
        victim.wall_clock.skew = 0.0

    # Disks

    async def fill_disk(self, victim: ServerMachine) -> None:
        """A disk has no space."""
        victim.folder.full = True
        await self._last()
        victim.folder.full = False

    async def lie(self, victim: ServerMachine) -> None:
        """A follower's disk reports flushes that it does not make, and then loses power."""
        if victim is self._datacenter.leader:
            victim = self._dice.choice([server for server in self._datacenter.servers if server is not victim])
        victim.folder.syncs = False
        await self._last()
        victim.lose_power()
        victim.folder.syncs = True
        await self._restart_or_replace(victim)

    async def fail_disk(self, victim: ServerMachine) -> None:
        """A disk reports errors when it is flushed: the server stops, and is started again."""
        victim.folder.error_at_sync = 1.0
        await self._last()
        victim.lose_power()
        victim.folder.error_at_sync = 0.0
        await victim.start()

    async def lose_disk(self, victim: ServerMachine) -> None:
        """A server comes back with an empty disk."""
        victim.lose_power()
        victim.replace_disk()
        await self._last(victim)
        await victim.start()

    async def _restart_or_replace(self, victim: ServerMachine) -> None:
        try:
            await victim.start()
        except CorruptLog:
            self._datacenter.note(f"{victim.name} refuses its log, and gets an empty disk")
            await self.lose_disk(victim)

    # Operators

    async def _operate(self, server: ServerMachine, work: Work) -> Any:
        with contextlib.suppress(RaftError, RpcError, ConnectionError):
            return await self._network.call(OUTSIDE, server.name, work, False)

    async def hand_over(self, victim: ServerMachine) -> None:
        """Leadership moves to another server."""
        await self._operate(victim, lambda: victim.server.raft.transfer_leadership())
        await self._last(seconds=0.2)

    async def restore(self, victim: ServerMachine) -> None:
        """The state is saved, and restored some time later."""
        archive = await self._snapshot(SAVE, io.BytesIO())
        await self._last()
        if archive is not None:
            await self._snapshot(RESTORE, archive)

    async def _snapshot(self, operation: int, archive: IO[bytes]) -> IO[bytes] | None:
        leader = self._datacenter.leader
        request = SnapshotRequest(op=operation, token=MANAGEMENT_TOKEN)
        result = leader and await self._operate(leader, lambda: handle_snapshot(leader.server, request, archive))
        return result[1] if result else None

    # Membership

    async def _add_servers(self, count: int) -> list[ServerMachine]:
        servers = [self._datacenter.add_server(f"{self._releases}.0.0") for _ in range(count)]
        for server in servers:
            await server.start()
        self._clients.favourites += servers
        return servers

    async def _wait_for_votes(self, voters: list[ServerMachine], others: list[ServerMachine]) -> None:
        def has_votes() -> bool:
            leader = self._datacenter.leader
            votes = {member.id for member in leader.server.raft.servers if member.voter} if leader else set()
            return all(server.id in votes for server in voters) and not any(server.id in votes for server in others)

        await self._datacenter.until(has_votes, f"votes of {[server.name for server in voters]}")

    def _retire(self, *servers: ServerMachine) -> None:
        for server in servers:
            self._datacenter.note(f"{server.name} leaves")
            self._datacenter.retire(server)

    async def grow(self, victim: ServerMachine) -> None:
        """A server joins and gets a vote; then another one leaves."""
        newcomers = await self._add_servers(1)
        await self._wait_for_votes(newcomers, [])
        self._clients.favourites.remove(newcomers[0])
        self._retire(victim)

    async def lose_zone(self, victim: ServerMachine) -> None:
        """A voter fails beside a standby in its redundancy zone, which gets its vote."""
        (standby,) = await self._add_servers(1)
        for server in (standby, victim):
            while not await self._clients.write(writes.set_zone(server.name, server.id, server.address, victim.name)):
                await asyncio.sleep(0.1)
        victim.lose_power()
        self._datacenter.estrange(victim)
        await self._wait_for_votes([standby], [victim])
        self._clients.favourites.remove(standby)
        self._retire(victim)

    async def upgrade(self, victim: ServerMachine) -> None:
        """Autopilot moves votes and leadership to servers of a newer version; then the old ones leave."""
        old = list(self._datacenter.servers)
        self._releases += 1
        new = await self._add_servers(len(old))
        await self._wait_for_votes(new, old)
        del self._clients.favourites[-len(new) :]
        self._retire(*old)
