"""A gossip pool of thousands of real cores in virtual time, of which some are replaced, and whose servers all die.

    python -m tests.gossip.large_pool MEMBERS SECONDS [SEED]

Each member's table would have all others, which no machine holds 20,000 times. So the members of the first moment
share one table, and each core has only what differs from that. State exchanges carry that part.
"""

import json
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from random import Random
from typing import Any

from gossip import wire
from gossip.consul import client_tags, server_tags
from gossip.core import Core, EventKind, MemberEvent, PushPull, SendPacket, Settings, Status, StreamPing, encode_tags
from gossip.members import Node
from gossip.pool import SerfMember
from gossip.streams import StreamReader

STEP = 0.05
"""Seconds between clock ticks, as on a real agent; a packet takes as long."""
LOSS = 0.01
CHURN = 0.1 / 3600
"""The share of the members that is replaced each second; half of them leave, and half crash."""
SERVERS = 3
PORT = 8301


class _Overlay(dict[str, Any]):
    """A table that falls back on a shared one, and lists only its own rows."""

    __slots__ = ("shared",)

    def __init__(self, shared: dict[str, Node], own: dict[str, Any]) -> None:
        super().__init__(own)
        self.shared = shared

    def __missing__(self, name: str) -> Any:
        return self.shared[name]

    def __contains__(self, name: Any) -> bool:
        return name in self.shared or super().__contains__(name)

    def get(self, name: str, default: Any = None) -> Any:
        return dict.get(self, name) or self.shared.get(name)


class _Nodes(_Overlay):
    __slots__ = ("size",)

    def __len__(self) -> int:
        return self.size

    def __setitem__(self, name: str, node: Node) -> None:
        self.size += name not in self
        super().__setitem__(name, node)


class _Statuses(_Overlay):
    """Serf's rows are changed in place, so each is copied when it is first used."""

    __slots__ = ()

    def __missing__(self, name: str) -> SerfMember:
        self[name] = row = SerfMember(Status.ALIVE, 0, 0.0)
        return row

    def get(self, name: str, default: Any = None) -> Any:
        return dict.get(self, name) or (self[name] if name in self.shared else None)


class _Candidates:
    __slots__ = ("_own", "_shared")

    def __init__(self, shared: list[str], own: list[str]) -> None:
        self._shared, self._own = shared, own

    def __len__(self) -> int:
        return len(self._shared) + len(self._own)

    def __getitem__(self, position: int) -> str:
        shared = len(self._shared)
        return self._shared[position] if position < shared else self._own[position - shared]

    def append(self, name: str) -> None:
        self._own.append(name)


class _Ring(list[str]):
    """The part of a probe round that the run reaches; new members enter it with their real probability."""

    share: float
    random: Random

    def insert(self, position: Any, name: str) -> None:
        if self.random.random() < self.share:
            super().insert(position, name)


@dataclass
class _Change:
    """Something that happened to a member, and when each of the others learned of it."""

    at: float
    delays: list[float] = field(default_factory=list)


class LargePool:
    """The members by their addresses. `seconds` is how long the whole run may take."""

    def __init__(self, size: int, seconds: float, seed: int) -> None:
        self.random, self.now, self._seconds = Random(seed), 0.0, seconds
        self.cores: dict[str, Core] = {}
        self.wrongly_dead: set[str] = set()
        self.packets = self.bytes = 0
        self.changes: dict[tuple[EventKind, str], _Change] = {}
        self._due = 0.5
        self._deadlines: dict[str, float] = {}
        self._was_down: set[str] = set()
        self._arriving: list[tuple[str, SendPacket]] = []
        self._later: list[tuple[float, Callable[[], object]]] = []
        self._settings = [self._describe(number) for number in range(size)]
        self._shared = {
            row.name: Node(row.name, _pack(row.address), PORT, encode_tags(row.tags), wire.VERSIONS, 1)
            for row in self._settings
        }
        self._names = list(self._shared)
        for settings in self._settings:
            # As if they had started at different times.
            core = self._create(settings, -30.0 * self.random.random())
            interval = core.timing.push_pull_interval * core._push_pull_scale()
            core._next_push_pull = interval * self.random.random()
            core._next_gossip = core.timing.gossip_interval * self.random.random()
            core.prober._next = self.random.random()

    def _describe(self, number: int) -> Settings:
        node_id = f"00000000-0000-0000-0000-{number:012}"
        tags = client_tags(node_id, "dc1", "1.16.4:lictor")
        if number < SERVERS:
            tags = server_tags(node_id, "dc1", "1.16.4:lictor", 8300, 8302, False, SERVERS)
        address = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        return Settings(f"node-{number:05}", address, PORT, tags, coordinates=False)

    def _create(self, settings: Settings, now: float) -> Core:
        core = self.cores[settings.address] = Core(settings, Random(self.random.random()), now)
        pool: Any = core.pool
        pool.nodes, pool.serf = _Nodes(self._shared, pool.nodes), _Statuses(self._shared, pool.serf)
        pool.nodes.size = len(self._shared) + (settings.name not in self._shared)
        pool.candidates = _Candidates(self._names, [])
        pool.servers.update(self._names[:SERVERS])
        ring = core.table.probe_ring = _Ring()
        ring.share, ring.random = min(1.0, self._seconds / len(self._names)), self.random
        while len(ring) < self._seconds:
            ring += self.random.sample(self._names, min(len(self._names), int(self._seconds) + 1))
        return core

    # What happens to members

    def start(self, settings: Settings) -> None:
        """Let a member join through any other."""
        seed = self.random.choice(list(self.cores.values()))
        core = self._create(settings, self.now)
        for name in seed.pool.gone.keys() - {core.name}:  # Otherwise it would not have them.
            core.pool.put(seed.pool.nodes[name])
            core.pool.serf[name] = SerfMember(Status.LEFT, seed.pool.serf[name].ltime, self.now)
        self._exchange(core, seed, True)
        core.pool.claims.prune(0)  # What it learned is not news, but the partial state cannot show that.
        core.outbox.clear()
        core.on_joined()
        self.changes[EventKind.JOIN, settings.name] = _Change(self.now)

    def crash(self, core: Core) -> None:
        """Let a member vanish."""
        self._was_down.add(core.name)
        self.changes[EventKind.FAILED, core.name] = _Change(self.now)
        del self.cores[core.settings.address]

    def leave(self, core: Core) -> None:
        """Let a member leave, with the pauses of a real one."""
        self.changes[EventKind.LEAVE, core.name] = _Change(self.now + 2)
        core.broadcast_leave()
        self._deadlines.pop(core.settings.address, None)
        self._later += [(self.now + 2, core.leave), (self.now + 5, lambda: self.cores.pop(core.settings.address))]

    def _replace_one(self) -> None:
        clients = [core for core in list(self.cores.values())[SERVERS:] if not core.pool.leaving]
        core = self.random.choice([core for core in clients if core.name not in self._names[:SERVERS]])
        (self.crash if len(self._settings) % 2 else self.leave)(core)
        self._settings.append(self._describe(len(self._settings)))
        self.start(self._settings[-1])

    # Time

    def run(self, seconds: float, churn: float, until: Callable[[], bool] = lambda: False) -> float:
        """Advance time until a condition holds at a whole second; return the elapsed time."""
        began = self.now
        for step in range(round(seconds / STEP)):
            if not step % round(1 / STEP) and until():
                break
            self.now += STEP
            self._due += churn * len(self._names) * STEP
            if self._due >= 1:
                self._due -= 1
                self._replace_one()
            later, self._later = self._later, []
            for when, action in later:
                action() if when <= self.now else self._later.append((when, action))
            self._step()
        return self.now - began

    def _step(self) -> None:
        now, cores, draw, deadlines = self.now, self.cores, self.random.random, self._deadlines
        arriving, self._arriving = self._arriving, []
        for sender, packet in arriving:
            if (core := cores.get(packet.address[0])) is not None and draw() >= LOSS:
                core.receive_packet(packet.data, (sender, PORT), now)
                deadlines[packet.address[0]] = 0.0
        for address, core in cores.items():
            if deadlines.get(address, 0.0) <= now:
                if core.deadline <= now:
                    core.tick(now)
                outputs, core.pool.outbox = core.pool.outbox, []
                for output in outputs:
                    self._process(address, core, output)
                deadlines[address] = core.deadline

    def _process(self, address: str, core: Core, output: Any) -> None:
        if output.__class__ is SendPacket:
            self._arriving.append((address, output))
            self.packets += 1
            self.bytes += len(output.data)
        elif output.__class__ is MemberEvent:
            name = output.member.name
            if (change := self.changes.get((output.kind, name))) is not None:
                change.delays.append(self.now - change.at)
            if output.kind is EventKind.FAILED and name not in self._was_down:
                self.wrongly_dead.add(name)
        elif isinstance(output, PushPull | StreamPing) and (other := self.cores.get(output.address[0])) is not None:
            if isinstance(output, PushPull):
                self._exchange(core, other, output.join)
            else:
                core.on_stream_ack(output.sequence)

    def _exchange(self, dialer: Core, other: Core, join: bool) -> None:
        states = [core.local_state(join) for core in (dialer, other)]
        for core, state in zip((other, dialer), states, strict=True):
            message = StreamReader(core.settings.envelope, True).feed(state)
            assert message is not None
            core.merge(message.nodes, message.user, join, self.now)
            self._deadlines.pop(core.settings.address, None)

    # What members know

    def count_served(self) -> int:
        """Return how many members know of a live server."""
        return sum(any(row.status is Status.ALIVE for row in core.servers()) for core in self.cores.values())

    def spread(self, kind: EventKind, before: float) -> Iterator[float]:
        """For each client change before `before`, yield how long it took to reach the last member."""
        for (change_kind, name), change in self.changes.items():
            if change_kind is kind and change.at < before and name not in self._names[:SERVERS]:
                yield max(change.delays, default=float("inf"))

    def count_mistaken(self, before: float) -> int:
        """Return how often a member does not know of a client's change before a time."""
        latest = {name: (kind, change.at) for (kind, name), change in self.changes.items()}
        mistaken = 0
        for core in self.cores.values():
            for name, (kind, at) in latest.items():
                node = core.pool.nodes.get(name)
                mistaken += at < before and (node is None or node.is_gone) == (kind is EventKind.JOIN)
        return mistaken


def _pack(address: str) -> bytes:
    return bytes(map(int, address.split(".")))


def play(size: int, seconds: float, seed: int = 1, churn: float = CHURN) -> dict[str, Any]:
    """Replace members for `seconds` seconds, then kill and restart all servers during the churn; return figures."""
    began = time.process_time()
    pool = LargePool(size, seconds + 300, seed)
    pool.run(seconds, churn)
    traffic = {"packets": pool.packets / size / seconds, "bytes": pool.bytes / size / seconds}
    servers = [pool.cores[settings.address] for settings in pool._settings[:SERVERS]]
    for core in servers:
        pool.crash(core)
    noticed = pool.run(180, churn, lambda: not pool.count_served())
    for core in servers:
        pool.start(core.settings)
    served = pool.run(60, churn, lambda: pool.count_served() == len(pool.cores))
    spread = {kind: list(pool.spread(kind, seconds)) for kind in (EventKind.JOIN, EventKind.LEAVE, EventKind.FAILED)}
    return {
        "members": size,
        "seconds": round(pool.now),
        "replaced": len(pool._settings) - size,
        "living members called dead": len(pool.wrongly_dead),
        "changes that a member missed": pool.count_mistaken(seconds - 30),
        "sent by each member and second": {name: round(value, 1) for name, value in traffic.items()},
        "seconds until all know, median and longest": {
            kind.value: (round(statistics.median(delays), 1), round(max(delays), 1))
            for kind, delays in spread.items()
            if delays
        },
        "seconds until all miss the servers": round(noticed),
        "seconds until all have a server again": round(served),
        "members without a server": len(pool.cores) - pool.count_served(),
        "CPU seconds": round(time.process_time() - began),
    }


if __name__ == "__main__":
    print(json.dumps(play(*map(int, sys.argv[1:])), indent=2))
