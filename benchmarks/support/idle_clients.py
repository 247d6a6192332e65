"""Simulates client agents without services on real sockets; `benchmarks.support.membership` starts it.

Each has its own source address and connection, and runs the real `Client` and anti-entropy. With gossip, a
`Speaker` represents them in the pool. For each line on standard input, the process prints its state as JSON.
"""

import asyncio
import gc
import json
import logging
import math
import sys
import uuid

import msgspec
import uvloop

from agent.cluster.attachment.driver import Attachment
from agent.cluster.client import Client, ClientConfig
from agent.cluster.coordinates import report_coordinates
from agent.config.load import load_config
from agent.config.settings import Config
from agent.security.tls_contexts import rpc_rules
from agent.security.tokens import AgentTokens, TokenCaller
from agent.services.local_state import LocalState
from benchmarks.support.many_clients import HOST, PREFIX, Speaker
from eventloop import fairness
from eventloop.open_files import raise_file_limit
from eventloop.tasks import Tasks
from gossip.consul import client_tags, parse_server
from gossip.core import EventKind, MemberEvent, encode_tags
from model.structs.catalog import Node
from model.structs.coordinate import CoordinateVector
from rpc.security import Security

STARTING_AT_ONCE = 150
_COORDINATES = {"": CoordinateVector(0.0, 1.5, 1e-5, [0.0] * 8)}


def _compose_id(number: int) -> str:
    return str(uuid.UUID(int=number + 1))


class IdleFleet:
    """Some of `total` agents, all with one configuration."""

    def __init__(self, config: Config, numbers: range, total: int) -> None:
        self._config, self._numbers, self._total = config, numbers, total
        self._security, self._tokens = Security(rpc_rules(config)), AgentTokens(config.acl, None)
        self._agents: list[tuple[Client, LocalState]] = []
        self.tasks = Tasks()

    async def start(self) -> None:
        """Start the agents one by one."""
        servers = await self._join_pool() if self._config.gossip.is_enabled else []
        for number in self._numbers:
            self._start_agent(number, servers)
            while len(self._agents) > STARTING_AT_ONCE and not self._agents[-STARTING_AT_ONCE][1].synced.is_set():
                await asyncio.sleep(0.02)

    async def _join_pool(self) -> list[str]:
        speaker = Speaker(f"{PREFIX}speaker-{self._numbers.start}")
        await speaker.start()
        for number in self._numbers:
            tags = encode_tags(client_tags(_compose_id(number), "dc1", "1.16.4"))
            claim = msgspec.structs.replace(speaker.core.pool.own_claim, name=f"{PREFIX}{number}", meta=tags)
            speaker.announce(claim, is_news=False)
        speaker.core.outbox.clear()
        await speaker.join(self._config.retry_join)
        if not self._numbers.start:  # It sends the traffic of the whole pool.
            self.tasks.run("speaking", speaker.speak())
        return [info.address for info in map(parse_server, speaker.servers()) if info is not None]

    def _start_agent(self, number: int, servers: list[str]) -> None:
        name, node_id, tokens = f"{PREFIX}{number}", _compose_id(number), self._tokens
        config = ClientConfig(name, node_id, bind=f"127.100.{number >> 8}.{number & 255}", security=self._security)
        config.has_gossip, config.token = bool(servers), lambda: tokens.agent
        client, node = Client(config), Node(id=node_id, node=name, address=HOST, datacenter="dc1")
        local = LocalState(client, node, False, tokens=tokens, count_agents=lambda: self._total)
        self._agents.append((client, local))
        if isinstance(client.gossip, Attachment):
            joined = MemberEvent(EventKind.JOIN, client.gossip.local)
            client.gossip.on_event(lambda event: local.request_full_sync() if event == joined else None)
            self.tasks.run("joining", self._attach(client, local))
        else:
            client.router.update(servers)
            caller = TokenCaller(client, config.token)
            self.tasks.run("reporting", report_coordinates(caller, "dc1", name, _COORDINATES.copy, lambda: self._total))
            local.start()

    async def _attach(self, client: Client, local: LocalState) -> None:
        try:
            await client.join(self._config.retry_join)
        finally:
            local.start()

    def report(self) -> dict[str, int]:
        """Count the agents that have synced, and those that are attached."""
        memberships = (client.gossip for client, _ in self._agents)
        return {
            "synced": sum(local.synced.is_set() for _, local in self._agents),
            "attached": sum(isinstance(item, Attachment) and item.is_attached for item in memberships),
        }


async def main(file: str, first: int, end: int, total: int) -> None:
    """Run until standard input ends."""
    logging.disable(logging.ERROR)
    raise_file_limit()
    fairness.TIME_SLICE = math.inf  # Real agents do not wait for each other.
    gc.disable()  # A collection would pause thousands of agents at once.
    fleet, lines = IdleFleet(load_config([f"-config-file={file}"])[0], range(first, end), total), asyncio.StreamReader()
    starting = fleet.tasks.start(fleet.start())
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while await lines.readline():
        if starting.done():
            starting.result()
        print(json.dumps(fleet.report()), flush=True)


if __name__ == "__main__":
    uvloop.run(main(sys.argv[1], *map(int, sys.argv[2:])))
