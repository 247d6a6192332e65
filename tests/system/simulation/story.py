"""One seeded run of a simulated datacenter: `SEQUENCES` consecutive sequences, and a verdict.

In a sequence, clients write, read and wait while a fault or two are injected and healed; then the datacenter must
settle. Most stories have one workload and quick elections. Every `LONG_EVERY`th has all workloads and Raft's default
timing. Two of three stories use several namespaces, if their workload can.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Coroutine
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from agent.config.settings import DnsConfig
from model.commands import CommandType
from server.leader import namespace_deletion
from server.leader.loop import LEADER_TASKS
from server.raft.node_config import RaftConfig
from server.server_config import raft_timing
from tests.system.simulation import reads, writes
from tests.system.simulation.clients import MAX_STALE, Clients, Holder
from tests.system.simulation.datacenter import TIMEOUT, Datacenter, Wrong
from tests.system.simulation.faults import LONE_WEIGHTS, WEIGHTS, Faults
from tests.system.simulation.history import Observation
from tests.system.simulation.history_checker import HistoryChecker
from tests.system.simulation.model import Key
from tests.system.simulation.reads import Read
from tests.system.simulation.streams import small_views
from tests.system.simulation.virtual_time import EPOCH, VirtualLoop, virtual_clocks
from tests.system.simulation.workloads import IN_DEFAULT, WORKLOADS, Workload, Writer
from tests.system.simulation.writes import Write

SEQUENCES = 10
LONG_EVERY = 250
QUICK_RAFT = RaftConfig(heartbeat=0.2, election=0.4)
"""Few heartbeats per election timeout, because each costs CPU time."""
DNS_SETTINGS = (
    *(DnsConfig(), DnsConfig(), DnsConfig(use_cache=True, cache_max_age=1.0)),
    *(DnsConfig(allow_stale=False), DnsConfig(max_stale=MAX_STALE)),
)
CALM = "none"
_FIRST_FAULTS = {**WEIGHTS, **LONE_WEIGHTS, CALM: 2}


class SlowDeletion(namespace_deletion.NamespaceDeletion):
    """Deletes the few rows of a namespace as if they were many, so that requests and faults come between the steps."""

    async def _step(self, name: str) -> None:
        await asyncio.sleep(0.1 * random.random())
        await super()._step(name)


class Story:
    """The story of a seed; `workload` and `fault` take the place of those that it would choose."""

    def __init__(self, seed: int, workload: str = "", fault: str = "") -> None:
        self.dice = dice = random.Random(seed)
        self.is_long = seed % LONG_EVERY == 0
        chosen = dice.choice(list(IN_DEFAULT))
        names = list(IN_DEFAULT) if self.is_long else [chosen]
        if seed % 3:
            names = [moved if (moved := f"{name} in namespaces") in WORKLOADS else name for name in names]
        self.workload_names = [workload] if workload else names
        self._workloads = [WORKLOADS[name] for name in self.workload_names]
        self._fault = fault
        self._pace = 3.0 if self.is_long else 1.0
        """A factor for all pauses."""
        self._sequences = 0
        self._holders: list[asyncio.Task[None]] = []
        self.loop = VirtualLoop(lambda: 0.0002 + 0.008 * dice.random())
        raft = replace(
            raft_timing(5, fast=False) if self.is_long else QUICK_RAFT,
            snapshot_threshold=dice.choice((10, 30, 1000)),
            snapshot_interval=0,
            trailing_logs=dice.choice((0, 5)),
            trailing_bytes=0,
            lease_reads=dice.random() < 0.15,
        )
        has_namespaces = any(workload.has_namespaces for workload in self._workloads)
        self._namespaces_from = dice.choice((1, 1, 2, 4)) if has_namespaces else 0
        """The sequence from which clients create namespaces."""
        self.datacenter = Datacenter(self.loop, dice, raft, dice.choice(DNS_SETTINGS), has_acls=has_namespaces)
        self._clients = Clients(self.datacenter)
        self.history = self._clients.history
        self._writer = Writer(dice, self.history)
        self._faults = Faults(self._clients, 1.4 * self._pace, self._send_burst)

    @property
    def faults(self) -> Counter[str]:
        """The faults that were injected."""
        return self._faults.made

    def play(self) -> None:
        """Run the story, then check its history. Raises Wrong."""
        random.seed(self.dice.getrandbits(64))  # Seeds the agents' own random choices.
        with (
            virtual_clocks(self.loop),
            small_views(self.dice),
            patch.dict(LEADER_TASKS, {"deletion of namespaces": SlowDeletion}),
            patch.object(namespace_deletion, "STEP", 1),
        ):
            self.loop.run(self._play())

    def _spawn(self, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[None]:
        """Run a part of the story, whose failure ends it."""
        task = self.loop.create_task(coroutine)
        task.add_done_callback(lambda task: task.cancelled() or task.result())
        return task

    async def _play(self) -> None:
        floor = await self._set_up()
        for workload in self._workloads:
            self._holders += [
                self._spawn(Holder(self._clients, workload.limit, number == 0).run())
                for number in range(workload.holders)
            ]
        overdue = None
        try:
            for self._sequences in range(1, SEQUENCES + 1):
                await self._play_sequence()
        except Wrong as error:
            overdue = error  # An earlier wrong response would explain more.
        HistoryChecker(self.history, floor, self.datacenter.raft.heartbeat + 0.3, self._faults.skew).check_all()
        if overdue is not None:
            raise overdue

    async def _set_up(self) -> int:
        """Start the agents and make the first writes; return the position after the first of them."""
        datacenter, history = self.datacenter, self.history
        for _ in range(5 if self.dice.random() < (0.3 if self.is_long else 0.05) else 3):
            datacenter.add_server()
        datacenter.add_client()
        await datacenter.start()
        first_writes = dict.fromkeys(write for workload in self._workloads for write in workload.first_writes)
        # A server stores how far the log is committed only with its next entry.
        for write in (*first_writes, writes.put_key("a", Key("v0"))):
            assert await self._clients.write(write, datacenter.leader), write
        await datacenter.until(datacenter.is_whole, "the first writes", 0.01)
        history.catch_up()
        return history.operations[0].positions[0]

    async def _play_sequence(self) -> None:
        clients, dice = self._clients, self.dice
        self.datacenter.note(f"sequence {self._sequences}")
        self._writer.may_enable_namespaces = self._sequences >= self._namespaces_from
        workers, watchers = [], []
        for workload in self._workloads:
            if workload.write is not None:
                workers.append(self._spawn(self._work(workload)))
                blocking = [read for read in workload.reads if read.blocks]
                watchers += [self._spawn(clients.watch(dice.choice(blocking))) for _ in range(dice.choice((1, 2)))]
        await asyncio.sleep(dice.uniform(0.02, 0.3) * self._pace)
        kind = self._fault or dice.choices(list(_FIRST_FAULTS), list(_FIRST_FAULTS.values()))[0]
        await self._make_faults(kind)
        await asyncio.sleep(dice.uniform(0.02, 0.2) * self._pace)
        for task in workers:
            task.cancel()
        await self._settle(kind)
        for task in watchers:
            task.cancel()
        clients.last_seen = []
        if kind == CALM and self._sequences == 1:  # Later ones have the after-effects of faults.
            self.history.calm_until = self.loop.now

    # Clients

    async def _work(self, workload: Workload) -> None:
        while True:
            await asyncio.sleep(self.dice.expovariate(7.0 / self._pace))
            self._send_writes(workload) if self.dice.random() < 0.45 else self._send_read(workload)

    def _send_burst(self) -> None:
        """Send some requests at once, at a moment when something changes."""
        workload = self.dice.choice(self._workloads)
        if workload.write is not None:
            self._send_writes(workload)
            self._send_read(workload)
            self._send_read(workload)

    def _send_writes(self, workload: Workload) -> None:
        assert workload.write is not None
        for write in workload.write(self._writer):
            self._spawn(self._write(write, workload))

    async def _write(self, write: Write, workload: Workload) -> None:
        """Make a write; sometimes a lagging watcher then reads at once, before all followers have the write."""
        if await self._clients.write(write) and write.request.target == "/v1/namespace":
            for _ in range(4):  # Before new rows hide what is left of an earlier one.
                self._send_read(workload)
        if (choices := [read for read in workload.reads if read.blocks]) and self.dice.random() < 0.2:
            await self._clients.read(self.dice.choice(choices), "", index=1, wait=0.1)

    def _send_read(self, workload: Workload) -> None:
        dice, clients, history = self.dice, self._clients, self.history
        read = dice.choice(workload.reads)
        if read is reads.HISTORY and dice.random() < 0.5:
            index = history.latest.index - dice.randrange(8)
            self._spawn(clients.read(reads.keys_at(history.states[history.position_of(index)], index), "consistent"))
        else:
            self._spawn(self._repeat(read, clients.choose_mode(read), 3 if dice.random() < 0.15 else 1))

    async def _repeat(self, read: Read, mode: str, count: int) -> None:
        """Repeat a read at one agent, so that it caches the response."""
        agent = self._clients.choose_agent()
        for _ in range(count):
            await self._clients.read(read, mode, agent)

    # Faults, and what must follow them

    async def _make_faults(self, kind: str) -> None:
        dice = self.dice
        if kind == CALM:
            await asyncio.sleep(self._pace)
        elif kind in WEIGHTS and dice.random() < 0.35:
            second = dice.choices(list(WEIGHTS), list(WEIGHTS.values()))[0]
            await asyncio.gather(self._faults.make(kind), self._faults.make(second, 0.8 * self._pace * dice.random()))
        else:
            await self._faults.make(kind)

    async def _settle(self, fault: str) -> None:
        """Wait until every server and every client knows the last state; sometimes also until nothing is overdue."""
        datacenter, dice = self.datacenter, self.dice
        await datacenter.until(datacenter.is_whole, f"a whole cluster after {fault}", 0.05)
        deadline = self.loop.now + TIMEOUT
        while self._holders and self._sequences == SEQUENCES:
            self._holders.pop().cancel()
        checks_expiry = not self._holders and (self._sequences == SEQUENCES or dice.random() < 0.15)
        while problem := (checks_expiry and self._find_overdue()) or self._find_unaware():
            if self.loop.now > deadline:
                raise problem
            await asyncio.sleep(0.05)
        for agent in {dice.choice(datacenter.agents): None, datacenter.client: None}:
            if choices := dice.choice(self._workloads).reads:
                read = dice.choice(choices)
                mode = "dns" if read.request.method == "DNS" else "cached" if read.is_cacheable else "stale"
                while not self._is_latest(seen := await self._clients.read(read, mode, agent)):
                    if self.loop.now > deadline:
                        raise Wrong("catches up", f"{agent.name} stays behind with {read.request}: {seen}")
                    await asyncio.sleep(0.3)

    def _is_latest(self, seen: Observation | None) -> bool:
        self.history.catch_up()
        return seen is not None and self.history.was_so(seen, len(self.history.states) - 1)

    def _find_overdue(self) -> Wrong | None:
        state = self.history.latest
        for namespace, part in state.parts.items():
            if state.is_marked(namespace):
                return Wrong("deletion ends", f"the namespace {namespace} is marked as deleted, and stays")
            for name, session in part.sessions.items():
                if session.ttl:
                    return Wrong("session expires", f"{name} is not renewed, and stays")
            for name, key in part.keys.items():
                if 0 < key.expires < EPOCH + self.loop.now:
                    return Wrong("key expires", f"{name} stays after {key.expires - EPOCH}")
        return None

    def _find_unaware(self) -> Wrong | None:
        for seen in self._clients.last_seen:
            if not self._is_latest(seen):
                return Wrong("no change is missed", f"this client was never told of the last change: {seen}")
        return None

    # Reports

    def describe(self) -> list[str]:
        """Return all that happened, in order."""
        history = self.history
        history.catch_up()
        events = [*self.datacenter.events]
        events += [(row.began, f"    {row}") for row in history.operations]
        events += [(row.began, f"    {row}") for row in history.observations]
        for entry, outcome in zip(history.entries, history.outcomes[1:], strict=True):
            cause = entry.cause or CommandType(entry.kind & 127).name
            events.append((entry.applied_at, f"  entry {entry.index} of term {entry.term}: {cause} = {outcome}"))
        return [f"{time:8.3f} {text}" for time, text in sorted(events, key=lambda event: event[0])]

    def count(self) -> dict[str, float]:
        """Return counts of what happened."""
        history = self.history
        deletions = history.list_deletions()
        return {
            "stories": 1,
            "long ones": self.is_long,
            "sequences": self._sequences,
            "virtual seconds": self.loop.now,
            "reads": len(history.observations),
            "writes with a known outcome": sum(operation.outcome is not None for operation in history.operations),
            "writes without": sum(operation.outcome is None for operation in history.operations),
            "tenures of locks": len(history.tenures),
            "changes of leader": len({entry.term for entry in history.entries}) - 1,
            "deletions of namespaces": len(deletions),
            "of them under several leaders": sum(len(terms) > 1 for terms in deletions),
        }
