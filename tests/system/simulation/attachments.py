"""Agents without gossip in virtual time: `python -m tests.system.simulation.attachments FIRST_SEED COUNT`.

They contend for a semaphore with one slot, which has no lock delay, and each holder takes as long to stop as
`lictor lock` allows. Single faults must go unnoticed; under any mixture of faults there is at most one holder.
"""

import asyncio
import contextlib
import gc
import logging
import random
import sys
from types import SimpleNamespace
from urllib.parse import urlencode

from agent.cli.async_kv import HttpKv
from agent.cli.commands.kv.lock import KILL_AFTER_LEASE
from agent.cluster.client import Client, ClientConfig
from agent.config.gossip_settings import GossipConfig
from agent.config.settings import Config, DnsConfig
from gossip.core import UserEvent
from http_client.api.protocol import ApiResponse
from kv.client import LockError, Semaphore
from model.kinds import SERF_HEALTH
from rpc.pool import Pool
from server.server_config import raft_timing
from tests.system.simulation.__main__ import AgentLog, play
from tests.system.simulation.connections import BALANCER, SimulatedDialer
from tests.system.simulation.datacenter import Datacenter
from tests.system.simulation.interfaces import Interfaces, Request
from tests.system.simulation.machines import Machine
from tests.system.simulation.virtual_time import VirtualLoop, virtual_clocks


class AttachedMachine(Machine):
    """A host with an agent without gossip."""

    async def start(self):
        await self._add_process(self.name).spawn(self._start_agent())

    async def _start_agent(self):
        datacenter, self.events = self.datacenter, []
        self.client = client = Client(ClientConfig(self.name, self.id, advertise=self.address, has_gossip=False))
        client.pool.dialer = SimulatedDialer(self)
        client.gossip.on_event(lambda event: isinstance(event, UserEvent) and self.events.append(event.ltime))
        self.interfaces = Interfaces(client, Config(self.name, gossip=GossipConfig(is_enabled=False)))
        async with asyncio.timeout(60):
            await client.join([datacenter.dice.choice((BALANCER, next(iter(datacenter.servers_by_address))))])


class LocalKv(HttpKv):
    """The API of `lictor lock`, without sockets."""

    async def _request(self, method, path, params, body=None, allow_missing=False):
        query = urlencode({name: "" if value is True else value for name, value in params.items() if value})
        response = await self._api.respond(Request(method, f"{path}?{query}", body or b""))
        if response.status != 200 and not (response.status == 404 and allow_missing):
            raise OSError(repr(response))
        head = SimpleNamespace(get=lambda name: response.header(name.encode()).decode())
        return ApiResponse(response.status, response.body, head)


class AttachmentStory:
    """Three servers and four such agents."""

    def __init__(self, seed):
        self.dice = random.Random(seed)
        self.loop = VirtualLoop(lambda: 0.002)
        self.datacenter = Datacenter(self.loop, self.dice, raft_timing(5, fast=False), DnsConfig(), seed % 2 == 0)
        self.datacenter.create_pool = lambda machine: Pool(SimulatedDialer(machine), separates_writes=True)
        self.agents, self.holders, self.tenures, self.fired = [], [], 0, []

    def play(self):
        random.seed(self.dice.getrandbits(64))
        with virtual_clocks(self.loop):
            self.loop.run(self._play())

    async def _play(self):
        datacenter, dice = self.datacenter, self.dice
        for _ in range(3):
            datacenter.add_server()
        await datacenter.start()
        for number in range(4):
            agent = datacenter.machines[f"a{number}"] = AttachedMachine(f"a{number}", datacenter)
            self.agents.append(agent)
            await agent.start()
            agent.processes[0].spawn(self._contend(agent)).add_done_callback(lambda task: task.result())
        await self._settle()
        datacenter.network.slowness = dice.choice((0.003, 0.05))
        written = len(datacenter.log.entries)
        await asyncio.sleep(20)
        assert len(datacenter.log.entries) == written, "agents at rest write to the log"

        faults = [self._kill, self._isolate, self._isolate_from_servers, self._pause, self._forget_connections]
        for fault in dice.sample(faults, len(faults)):
            before = self._read_health(), self.tenures, list(self.holders)
            server = dice.choice((datacenter.leader, datacenter.machines[self.holders[0].client.gossip.server]))
            datacenter.note(f"{fault.__name__} of {server.name}")
            await asyncio.gather(fault(server, 20), self._fire_events())
            await self._settle()
            assert self._read_health() == before[0], "a single fault has failed an agent"
            assert (self.tenures, self.holders) == before[1:], "a single fault has released the lock"
            assert all(sorted(agent.events) == self.fired for agent in self.agents), "an event did not arrive once"

        (holder,) = self.holders
        with self._cut([holder], datacenter.servers):
            await asyncio.sleep(15)
            assert self._read_health()[holder.name][0] == "critical", "an agent that is cut off stays healthy"
        for _ in range(4):
            await self._settle()
            mixture = [(dice.choice(faults), server) for server in dice.sample(datacenter.servers, dice.randint(1, 3))]
            mixture.append((self._cut_some_links, self.holders[0]))
            datacenter.note(", ".join(f"{fault.__name__} of {machine.name}" for fault, machine in mixture))
            await asyncio.gather(*(self._inject_later(*item) for item in mixture))
        await self._settle()

    async def _contend(self, agent):
        while True:
            lock = Semaphore(LocalKv(agent.interfaces, 3), "job", 1)
            with contextlib.suppress(OSError, LockError):
                if await lock.acquire():
                    assert not self.holders, "a lock has two holders"
                    self.holders.append(agent)
                    self.tenures += 1
                    self.datacenter.note(f"{agent.name} holds the lock")
                    await lock.lost.wait()
                    self.datacenter.note(f"{agent.name} has lost the lock")
                    await asyncio.sleep(KILL_AFTER_LEASE)
                    self.holders.remove(agent)
                    await lock.release()
            await asyncio.sleep(1)

    def _read_health(self):
        catalog = self.datacenter.leader.server.fsm.store.catalog
        checks = (catalog.check(agent.name, SERF_HEALTH) for agent in self.agents)
        return {check.node: (check.status, check.modify_index) for check in checks}

    async def _settle(self):
        def is_settled():
            is_attached = self.datacenter.is_whole() and all(agent.client.gossip.is_attached for agent in self.agents)
            return is_attached and self.holders and {row[0] for row in self._read_health().values()} == {"passing"}

        await asyncio.sleep(self.dice.uniform(5, 15))
        await self.datacenter.until(is_settled, "all agents and a holder")

    async def _fire_events(self):
        for _ in range(8):
            await asyncio.sleep(1)
            self.fired.append(len(self.fired))
            for machine in self.datacenter.servers:
                if machine.is_up:
                    event, context = UserEvent("deploy", b"", self.fired[-1], False), machine.processes[0].context
                    self.loop.call_soon(machine.server._on_gossip_event, event, context=context)

    # Faults

    async def _inject_later(self, fault, machine):
        await asyncio.sleep(self.dice.uniform(0, 10))
        await fault(machine, self.dice.uniform(3, 25))

    @contextlib.contextmanager
    def _cut(self, some, others, share=1.0):
        pairs = [(one.name, other.name) for one in some for other in others if one is not other]
        links = [link for pair in pairs for link in (pair, pair[::-1]) if self.dice.random() < share]
        self.datacenter.network.cut(links)
        yield
        self.datacenter.network.heal(links)

    async def _kill(self, server, seconds):
        server.lose_power()
        await asyncio.sleep(seconds)
        await server.start()

    async def _isolate(self, server, seconds):
        with self._cut([server], self.datacenter.machines.values()):
            await asyncio.sleep(seconds)

    async def _isolate_from_servers(self, server, seconds):
        with self._cut([server], self.datacenter.servers):
            await asyncio.sleep(seconds)

    async def _cut_some_links(self, agent, seconds):
        with self._cut([agent], self.datacenter.servers, 0.6):
            await asyncio.sleep(seconds)

    async def _pause(self, server, seconds):
        for process in server.processes:
            process.pause()
        await asyncio.sleep(seconds)
        for process in server.processes:
            process.resume()

    async def _forget_connections(self, server, seconds):
        for agent in self.agents:
            agent.client.pool.dialer.forget_connections()
        await asyncio.sleep(seconds)


def main(first, count):
    """Play stories; a single one with its log. Returns the number that failed."""
    gc.disable()
    sys.unraisablehook = lambda error: None  # From the coroutines of killed processes.
    log, failures = AgentLog(), 0
    logging.basicConfig(level=logging.INFO if count == 1 else logging.ERROR, handlers=[log])
    for seed in range(first, first + count):
        story = AttachmentStory(seed)
        if (error := play(story, log)) is not None:
            failures += 1
            notes = story.datacenter.events[0 if count == 1 else -3 :]
            print(*(f"{when:.2f} {text}" for when, text in notes), f"story {seed}: {str(error)[-500:]}", sep="\n")
    print(f"{count - failures} stories passed")
    return failures


if __name__ == "__main__":
    sys.exit(bool(main(*map(int, sys.argv[1:]))))
