"""Servers and client agents in one process, the network between them, and a record of their log."""

import asyncio
import random
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, TypeVar

from agent.config.settings import DnsConfig
from gossip.core import Member, Status
from model.commands import CommandType
from model.go.durations import SECOND
from model.structs.operator import AutopilotConfig
from server.raft.node_config import RaftConfig, Server
from tests.system.simulation.interfaces import Request, Response
from tests.system.simulation.machines import Machine, ServerMachine, SimulatedPool
from tests.system.simulation.network import CAUSE, OUTSIDE, Network
from tests.system.simulation.virtual_time import VirtualLoop

M = TypeVar("M", bound=Machine)

TIMEOUT = 45.0
"""Seconds within which a datacenter without faults must settle.

Longer than a leader waits for a lost snapshot chunk, shorter than an agent's cache waits for a change.
"""
_IN_NAMESPACE = bytes((CommandType.IN_NAMESPACE,))


class Wrong(AssertionError):
    """A guarantee was broken; `check` names it."""

    def __init__(self, check: str, text: str) -> None:
        super().__init__(f"{check}: {text}")
        self.check = check


@dataclass
class Entry:
    """A command in the log: when a server first applied it, for which write of a client, and the leader's clock."""

    index: int
    term: int
    command: bytes
    applied_at: float
    cause: Any
    time_of_day: float
    is_void: bool = False
    """Whether it was validated against a state that had changed, so that the leader had to validate it again."""
    has_result: bool = False
    """Whether applying it returned something; the last step of a namespace's deletion does not."""

    @property
    def kind(self) -> int:
        """The type of the command."""
        return self.command.removeprefix(_IN_NAMESPACE)[0]

    @property
    def arguments(self) -> bytes:
        """The rest of the command."""
        return self.command.removeprefix(_IN_NAMESPACE)[1:]


class Log:
    """The commands that servers have applied."""

    def __init__(self, loop: VirtualLoop) -> None:
        self.entries: list[Entry] = []
        self._proposals: dict[bytes, list[tuple[bytes, Any, float]]] = {}
        """Commands that were not applied yet, their causes (None: the leader itself), and the time of day."""
        self._by_index: dict[int, Entry] = {}
        self._loop = loop

    def note_proposal(self, command: bytes) -> None:
        """Note that the current server proposes a command."""
        self._proposals.setdefault(command, []).append((command, CAUSE.get(), time.time()))

    def record(self, index: int, term: int, command: bytes) -> Entry:
        """Note that a server applies a command. Raises Wrong unless all apply the same, in the same order."""
        entry = self._by_index.get(index)
        if entry is None and (not self.entries or self.entries[-1].index < index):
            equal = self._proposals[command]
            # It is the same object that was proposed, unless it has since been read from a disk.
            _, *origin = equal.pop(next((place for place, row in enumerate(equal) if row[0] is command), -1))
            entry = self._by_index[index] = Entry(index, term, command, self._loop.now, *origin)
            self.entries.append(entry)
        if entry is None or entry.command != command:
            error = Wrong("one log", f"servers apply different entries at index {index}")
            self._loop.abort(error)
            raise error
        return entry


class Datacenter:
    """The machines, and the settings of their agents."""

    autopilot = AutopilotConfig(
        cleanup_dead_servers=False,
        last_contact_threshold=SECOND,
        max_trailing_logs=250,
        server_stabilization_time=SECOND,
        redundancy_zone_tag="zone",
        upgrade_version_tag="lictor-version",
    )

    def __init__(
        self, loop: VirtualLoop, dice: random.Random, raft: RaftConfig, dns: DnsConfig, has_acls: bool
    ) -> None:
        self.loop = loop
        self.dice = dice
        self.raft = raft
        self.dns = dns
        self.has_acls = has_acls
        """Whether there are tokens; everything is allowed by default."""
        self.network = Network(loop, dice)
        self.create_pool: Callable[[Machine], Any] = SimulatedPool
        """Returns what carries the calls of a server."""
        self.log = Log(loop)
        self.machines: dict[str, Machine] = {}
        self.servers_by_id: dict[str, ServerMachine] = {}
        self.servers_by_address: dict[str, ServerMachine] = {}
        self.servers: list[ServerMachine] = []
        self.client: Machine
        self.agents: list[Machine] = []
        """Servers and client agents that have not left for good."""
        self.events: list[tuple[float, str]] = []
        self._members: dict[str, Member] = {}

    def note(self, text: str) -> None:
        """Add a line to the report that is shown if the story fails."""
        self.events.append((self.loop.now, text))

    def add_client(self) -> None:
        """Add the machine with the client agent, switched off."""
        self.client = self._add(Machine(f"c{len(self.machines) + 1}", self))

    def add_server(self, release: str = "1.0.0") -> ServerMachine:
        """Add a machine with a server, switched off."""
        machine = self._add(ServerMachine(f"s{len(self.machines) + 1}", self, release))
        self.servers_by_id[machine.id] = self.servers_by_address[f"{machine.address}:8300"] = machine
        self.servers.append(machine)
        return machine

    def _add(self, machine: M) -> M:
        self.machines[machine.name] = machine
        self.agents.append(machine)
        return machine

    def retire(self, machine: ServerMachine) -> None:
        """Switch a server off for good, and let the others know that it has left."""
        machine.lose_power()
        self.servers.remove(machine)
        self.agents.remove(machine)
        self.announce(machine, Status.LEFT)

    async def start(self) -> None:
        """Start all machines for the first time, and wait for a leader."""
        for machine in self.agents:
            await machine.start()
        first = self.servers[0]
        members = [Server(machine.id, f"{machine.address}:8300", disk=machine.disk) for machine in self.servers]
        await first.processes[0].spawn(first.server.raft.bootstrap(members))
        await self.until(lambda: self.leader is not None, "the first election", 0.02)

    async def until(self, condition: Callable[[], object], what: str, period: float = 0.1) -> None:
        """Wait for a condition. Raises Wrong."""
        deadline = self.loop.now + TIMEOUT
        while not condition():
            if self.loop.now > deadline:
                raise Wrong("recovery", f"no end of waiting for {what}")
            await asyncio.sleep(period)

    @property
    def leader(self) -> ServerMachine | None:
        """A machine that believes it is the leader."""
        return next(
            (machine for machine in self.servers if machine.is_up and machine.server.raft.ready_for_reads), None
        )

    def is_whole(self, index: int = 0) -> bool:
        """Return whether the members are the servers, vote as autopilot plans, and have all reached `index`."""
        leader = self.leader
        if leader is None or not all(machine.is_up for machine in self.servers):
            return False
        members = leader.server.raft.servers
        planned = leader.server.autopilot.plan.voters or {member.id for member in members}
        index = index or leader.server.raft.applied_index
        return (
            {(member.id, member.disk, member.voter) for member in members}
            == {(machine.id, machine.disk, machine.id in planned) for machine in self.servers}
            and sum(member.voter for member in members) >= 3
            and all(machine.server.raft.applied_index >= index for machine in self.servers)
        )

    # Gossip

    def join(self, machine: Machine) -> None:
        """Introduce an agent that has started, or is reachable again, to the others and vice versa."""
        self.announce(machine, Status.ALIVE)
        self._tell(machine, list(self._members.values()))

    def announce(self, machine: Machine, status: Status) -> None:
        """Tell the other agents the state of a member."""
        member = self._members[machine.name] = Member(machine.name, machine.address, 8301, machine.tags(), status)
        for other in self.agents:
            if other is not machine:
                self._tell(other, [member])

    def estrange(self, machine: Machine) -> None:
        """Make an agent and all others consider each other dead."""
        self.announce(machine, Status.FAILED)
        self.lose_sight(machine, [other for other in self.agents if other is not machine])

    def lose_sight(self, machine: Machine, others: Iterable[Machine]) -> None:
        """Make one agent consider some others dead."""
        self._tell(machine, [Member(other.name, other.address, 8301, other.tags(), Status.FAILED) for other in others])

    def _tell(self, machine: Machine, members: list[Member]) -> None:
        if machine.is_up:
            self.loop.call_soon(machine.gossip.update, members, context=machine.processes[0].context)

    # Clients

    async def request(self, machine: Machine, request: Request) -> Response:
        """Make a request from outside. Raises ConnectionError."""
        is_read = request.method in ("GET", "DNS")
        response: Response = await self.network.call(
            OUTSIDE, machine.name, lambda: machine.interfaces.respond(request), is_read
        )
        return response
