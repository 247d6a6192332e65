"""Simulates thousands of client agents on real sockets: `python -m benchmarks.support.many_clients COUNT SERVER…`.

Each has its own source address and connection to a server. It runs the real anti-entropy for two services with checks,
a blocking health query, and coordinate updates. Per 600 agents, one check fails or recovers each second, and a tenth of
the agents are replaced each hour.

In the gossip pool, one member represents them all: it answers their pings, and sends each real member the traffic that
they would send. For each line on standard input, the process prints its state as JSON; the line `mark` resets the
`served` count.
"""

import asyncio
import json
import logging
import random
import resource
import sys
import time
import uuid
from typing import Any

import msgspec
import uvloop

from agent.cluster.client import Client, ClientConfig
from agent.cluster.coordinates import report_coordinates
from agent.services.local_state import LocalState
from eventloop.memory import freeze_startup_objects
from gossip import wire
from gossip.broadcasts import Broadcasts
from gossip.consul import client_tags, parse_server
from gossip.core import LAN, MemberEvent, PushPull, Settings, Status, encode_tags
from gossip.driver import Gossip
from gossip.members import AliveClaim
from model.structs.catalog import HealthCheck, Node, NodeService
from model.structs.catalog_rpc import ServiceSpecificRequest
from model.structs.coordinate import CoordinateVector
from rpc.long_poll import LongPoll

HOST = "127.0.0.1"
PREFIX = "many-"
INSTANCES = 20
"""Instances per service."""
FLAP_INTERVAL = 600.0
CHURN = 0.1 / 3600
STARTS_PER_SECOND = 250


class Echo(Broadcasts):
    """A broadcast queue that also records each new message."""

    def __init__(self, news: list[bytes], prefix: bytes = b"") -> None:
        super().__init__(LAN.retransmit)
        self._news, self._prefix = news, prefix

    def add(self, data: bytes, name: str = "") -> None:
        """Queue a message."""
        super().add(data, name)
        self._news.append(self._prefix + data)


class Speaker(Gossip):
    """The gossip member that represents all simulated agents."""

    def __init__(self, name: str = "speaker") -> None:
        super().__init__(Settings(name, HOST, 0, client_tags(str(uuid.uuid4()), "dc1", "1.16.4")), HOST)
        self.claims: dict[str, AliveClaim] = {}
        self.real: set[str] = set()
        self.accusations = {"suspected": 0, "called dead": 0}
        self._news: list[bytes] = []

    async def start(self) -> None:
        """Listen, also on behalf of the simulated agents."""
        await super().start()
        core = self.core
        core.pool.claims, core.pool.intents = Echo(self._news), Echo(self._news, bytes((wire.USER,)))
        on_ping, table = core.prober.on_ping, core.table
        core.prober.on_ping = lambda fields, sender: on_ping({**fields, "Node": ""}, sender)  # type: ignore[method-assign]
        table.on_suspect = self._refuting(table.on_suspect, "suspected")  # type: ignore[method-assign]
        table.on_dead = self._refuting(table.on_dead, "called dead")  # type: ignore[method-assign]
        self.on_event(self._note_real)

    def _refuting(self, handle: Any, kind: str) -> Any:
        def on_accusation(fields: dict[str, Any]) -> None:
            claim = self.claims.get(fields["Node"])
            if claim is None:
                handle(fields)
            elif fields["Incarnation"] >= claim.incarnation:
                self.accusations[kind] += 1
                self.announce(msgspec.structs.replace(claim, incarnation=fields["Incarnation"] + 1))

        return on_accusation

    def _note_real(self, event: object) -> None:
        if isinstance(event, MemberEvent) and not event.member.name.startswith(PREFIX):
            (self.real.add if event.member.status is Status.ALIVE else self.real.discard)(event.member.name)

    def announce(self, claim: AliveClaim, is_news: bool = True) -> None:
        """Announce a simulated agent as alive."""
        self.claims[claim.name] = claim
        self.core.table.on_alive(claim, is_news)

    def retire(self, name: str) -> None:
        """Make a simulated agent leave."""
        self.core.table.on_dead({"Node": name, "From": name, "Incarnation": self.claims.pop(name).incarnation})

    async def speak(self) -> None:
        """Ping the real members, gossip to them, and push/pull, at the rate of all simulated agents together."""
        core, pool = self.core, self.core.pool
        queue, rounds = Broadcasts(LAN.retransmit), round(LAN.probe_interval / LAN.gossip_interval)
        while True:
            for turn in range(rounds):
                await asyncio.sleep(LAN.gossip_interval)
                while self._news:
                    queue.add(self._news.pop())
                batches = [queue.get_broadcasts(pool.space, 2, self.size) for _ in range(LAN.gossip_nodes)]
                if not turn:
                    batches.append([wire.message(wire.PING, {"SeqNo": 0})])
                packets = [packet for batch in batches if batch for packet in wire.join_messages(batch)]
                for node in map(pool.nodes.__getitem__, self.real):
                    endpoint = pool.endpoint_of(node)
                    for packet in packets:
                        pool.send_packet(endpoint, packet)
                    if random.random() < LAN.gossip_interval / (LAN.push_pull_interval * core._push_pull_scale()):
                        pool.outbox.append(PushPull(endpoint.address, False, node.name))
                self._flush()


class ClientAgent:
    """Simulates a client agent's traffic to its servers."""

    def __init__(self, number: int, count: int, speaker: Speaker) -> None:
        self.name, node_id = f"{PREFIX}{number}", str(uuid.uuid4())
        source = f"127.100.{number >> 8}.{number & 255}"
        self.client = Client(ClientConfig(self.name, node_id, bind=source, remember=False))
        tags = encode_tags(client_tags(node_id, "dc1", "1.16.4"))
        self.claim = msgspec.structs.replace(speaker.core.pool.own_claim, name=self.name, meta=tags)
        node = Node(id=node_id, node=self.name, address=HOST, datacenter="dc1")
        self.local = LocalState(self.client, node, False, count_agents=lambda: speaker.size)
        services = max(1, 2 * count // INSTANCES)
        for slot in (0, 1):
            name = f"service-{(2 * number + slot) % services}"
            self.local.put_service(NodeService(id=f"s{slot}", service=name, port=8000 + slot))
            check = HealthCheck(node=self.name, check_id=f"c{slot}", name="http", status="passing")
            self.local.put_check(msgspec.structs.replace(check, service_id=f"s{slot}", service_name=name), None)
        query = ServiceSpecificRequest(datacenter="dc1", service_name=f"service-{random.randrange(services)}")
        self.served_at = 0.0
        self._long_poll = LongPoll(self.client, "Health.ServiceNodes", lambda: query, self._note_reply, "a service")
        self._count = count

    def _note_reply(self, reply: object) -> None:
        self.served_at = time.monotonic()

    def start(self) -> None:
        """Start calling the servers."""
        self.local.start()
        self._long_poll.start()
        vector = CoordinateVector(0.0, 1.5, 1e-5, [0.0] * 8)
        self._reports = asyncio.create_task(
            report_coordinates(self.client, "dc1", self.name, lambda: {"": vector}, lambda: self._count)
        )

    async def stop(self) -> None:
        """Stop calling the servers."""
        self._long_poll.close()
        self._reports.cancel()
        await self.local.stop()
        await self.client.pool.close()


class Fleet:
    """All simulated agents."""

    def __init__(self, count: int) -> None:
        self.speaker, self.count = Speaker(), count
        self.agents: list[ClientAgent] = []
        self._servers: list[str] = []
        self._mark = 0.0

    async def run(self, seeds: list[str]) -> None:
        """Join, start all agents, and keep them changing."""
        speaker = self.speaker
        await speaker.start()
        agents = [ClientAgent(number, self.count, speaker) for number in range(self.count)]
        for agent in agents:
            speaker.announce(agent.claim, is_news=False)
        speaker.core.outbox.clear()
        self.agents = agents
        speaker.on_event(self._update_servers)
        await speaker.join(seeds)
        self._speaking = asyncio.create_task(speaker.speak())
        for number, agent in enumerate(agents):
            agent.start()
            if not number % (STARTS_PER_SECOND // 10):
                await asyncio.sleep(0.1)
        number = self.count
        while True:
            await asyncio.sleep(FLAP_INTERVAL / self.count)
            local = random.choice(agents).local
            check_id = next(iter(local.checks))
            local.update_check(check_id, "passing" if local.checks[check_id].status == "critical" else "critical", "")
            if random.random() < CHURN * FLAP_INTERVAL:
                old = agents.pop(random.randrange(len(agents)))
                await old.stop()
                speaker.retire(old.name)
                agents.append(new := ClientAgent(number := number + 1, self.count, speaker))
                new.client.router.update(self._servers)
                speaker.announce(new.claim)
                new.start()

    def _update_servers(self, event: object) -> None:
        if isinstance(event, MemberEvent) and parse_server(event.member) is not None:
            alive = (member for member in self.speaker.servers() if member.status is Status.ALIVE)
            self._servers = [info.address for info in map(parse_server, alive) if info is not None]
            for agent in self.agents:
                agent.client.router.update(self._servers)

    def report(self, line: bytes) -> dict[str, int]:
        """Count the agents that are synced and that have had a reply, and the suspect and dead messages about them."""
        if line.strip() == b"mark":
            self._mark = time.monotonic()
        return {
            "synced": sum(agent.local.synced.is_set() for agent in self.agents),
            "served": sum(agent.served_at > self._mark for agent in self.agents),
            **self.speaker.accusations,
        }


async def main(count: int, seeds: list[str]) -> None:
    """Run until standard input ends."""
    logging.disable(logging.WARNING)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    freeze_startup_objects()
    fleet, lines = Fleet(count), asyncio.StreamReader()
    running = asyncio.create_task(fleet.run(seeds))
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while line := await lines.readline():
        if running.done():
            running.result()
        print(json.dumps(fleet.report(line)), flush=True)


if __name__ == "__main__":
    uvloop.run(main(int(sys.argv[1]), sys.argv[2:]))
