"""The health of the servers as a follower sees it, for its gauges. Only the leader's autopilot acts on health."""

import asyncio
import math

from server.autopilot.health import collect_stats
from server.autopilot.rules import Member, is_healthy, parse_stats, quorum
from server.endpoints.operator.status import local_raft_stats
from server.server import Server

PERIOD = 5.0
"""Seconds between two polls of the servers."""


class FollowerHealth:
    """The values of the autopilot gauges; NaN until this server has polled the others as a follower."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.healthy = self.failure_tolerance = math.nan

    async def run(self) -> None:
        """Poll the servers until cancelled."""
        while True:
            await asyncio.sleep(PERIOD)
            is_leader = self._server.raft.is_leader
            self.healthy, self.failure_tolerance = (math.nan, math.nan) if is_leader else await self._poll()

    async def _poll(self) -> tuple[bool, int]:
        server = self._server
        peers, leader = server.raft.servers, server.raft.leader
        if leader is None:
            return False, 0
        replies = await collect_stats(server, peers, server.config.node_id, local_raft_stats(server))
        stats = {server_id: parse_stats(reply) for server_id, reply in replies.items()}
        if leader.id not in stats:
            return False, 0
        config = server.fsm.store.autopilot.config or server.autopilot.initial
        members = {row.id: Member(row.name, row.status, row.version) for row in server.server_members()}
        healthy = {
            key for key in stats.keys() & members if is_healthy(members[key], stats[key], stats[leader.id], config)
        }
        voters = {peer.id for peer in peers if peer.voter}
        return len(healthy) == len(peers), max(0, len(healthy & voters) - quorum(len(voters)))
