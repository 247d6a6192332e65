"""Autopilot: collects the servers' statistics and tracks their health over time.

`rules` and `voters` decide, `Autopilot` stores observations, `server.leader.autopilot_loop` acts on them.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

from model.errors import RpcError
from model.go.time import GoTime
from model.structs.base import Empty
from model.structs.operator import (
    DEFAULT_AUTOPILOT,
    AutopilotConfig,
    AutopilotHealth,
    AutopilotHealthReply,
    AutopilotServer,
    AutopilotServerHealth,
    AutopilotServerState,
    AutopilotState,
    AutopilotStats,
    AutopilotUpgrade,
    RaftStats,
)
from server.autopilot.rules import Member, Observation, failure_tolerance, is_healthy
from server.autopilot.voters import Plan, plan_voters
from server.raft.node_config import Server

STATS_TIMEOUT = 1.5
SERF_STATUS = {"none": 0, "alive": 1, "leaving": 2, "left": 3, "failed": 4}


class Forwarder(Protocol):
    """The interface through which `Autopilot` calls the servers."""

    async def forward(self, method: str, args: Empty, address: str) -> RaftStats:
        """Call a method of the server at an address."""


class Autopilot:
    """The last observations of the servers; updated by `observe`."""

    def __init__(self, initial: AutopilotConfig = DEFAULT_AUTOPILOT) -> None:
        self.initial = initial
        """The settings for a cluster that has none stored."""
        self._observations: dict[str, Observation] = {}
        self.plan = Plan(frozenset())
        """Which servers should vote, according to the last observations."""

    def clear(self) -> None:
        """Discard all observations: a new leader acts only on its own."""
        self._observations.clear()
        self.plan = Plan(frozenset())

    def observe(
        self,
        servers: Iterable[Server],
        members: Mapping[str, Member],
        stats: Mapping[str, AutopilotStats],
        leader_id: str,
        config: AutopilotConfig,
        now: float,
        clock: float,
    ) -> None:
        """Update the observations; `stats` lacks the servers that did not respond, which keep their last ones.

        `now` is in Unix seconds, `clock` in seconds of a monotonic clock.
        """
        leader = stats.get(leader_id)
        previous, self._observations = self._observations, {}
        for server in servers:
            old = previous.get(server.id)
            member = members.get(server.id, Member("", "none", ""))
            server_stats = stats.get(server.id, old.stats if old is not None else AutopilotStats())
            healthy = server.id in stats and leader is not None and is_healthy(member, server_stats, leader, config)
            healthy_since, stable_since, absent_since = (
                now,
                clock,
                None if member.status in ("alive", "leaving") else clock,
            )
            if old is not None:
                if old.healthy == healthy:
                    healthy_since, stable_since = old.since, old.stable_since
                if absent_since is not None and old.absent_since is not None:
                    absent_since = old.absent_since
            self._observations[server.id] = Observation(
                server, member, server_stats, healthy, healthy_since, stable_since, absent_since
            )
        self.plan = plan_voters(self.observations, config, leader_id, clock)

    @property
    def observations(self) -> list[Observation]:
        """The last observation of each server."""
        return list(self._observations.values())

    @property
    def all_healthy(self) -> bool:
        """Whether the servers have been observed, and all were healthy."""
        return bool(self._observations) and all(row.healthy for row in self._observations.values())

    @property
    def unready_ids(self) -> set[str]:
        """The IDs of the unhealthy non-voters, such as new servers that are still catching up."""
        return {row.server.id for row in self._observations.values() if not (row.healthy or row.server.voter)}

    def health(self, leader_id: str) -> AutopilotHealthReply:
        """Return the reply of Operator.ServerHealth."""
        rows = [
            AutopilotServerHealth(
                id=observation.server.id,
                name=observation.member.name,
                address=observation.server.address,
                serf_status=SERF_STATUS.get(observation.member.status, 0),
                version=observation.member.version,
                leader=observation.server.id == leader_id,
                last_contact=observation.stats.last_contact,
                last_term=observation.stats.last_term,
                last_index=observation.stats.last_index,
                healthy=observation.healthy,
                voter=observation.server.voter,
                stable_since=GoTime.from_unix(int(observation.since)),
            )
            for observation in self._observations.values()
        ]
        return AutopilotHealthReply(
            healthy=self.all_healthy,
            failure_tolerance=failure_tolerance(self._observations.values()),
            servers=rows,
        )

    def state(self, leader_id: str, meta_of: Callable[[str], dict[str, str] | None]) -> AutopilotState:
        """Return the reply of Operator.AutopilotState; `meta_of` returns a node's metadata by its name."""
        node_types, plan = _node_types(self.observations), self.plan
        by_rank = sorted(self.observations, key=lambda row: (row.server.id != leader_id, not row.healthy))
        servers = {
            observation.server.id: AutopilotServerState(
                server=AutopilotServer(
                    id=observation.server.id,
                    name=observation.member.name,
                    address=observation.server.address,
                    node_status=observation.member.status,
                    version=observation.member.version,
                    raft_version=3,
                    meta=meta_of(observation.member.name),
                    is_leader=observation.server.id == leader_id,
                    node_type=node_types[observation.server.id],
                    redundancy_zone=observation.member.zone,
                    upgrade_version=observation.member.upgrade_version,
                ),
                state=_role(observation, leader_id),
                stats=observation.stats,
                health=AutopilotHealth(healthy=observation.healthy, stable_since=GoTime.from_unix(observation.since)),
            )
            for observation in self._observations.values()
        }
        return AutopilotState(
            healthy=self.all_healthy,
            failure_tolerance=failure_tolerance(self._observations.values()),
            leader=leader_id,
            voters=[row.server.id for row in by_rank if row.server.voter],
            servers=servers,
            upgrade=AutopilotUpgrade(
                servers=sorted(plan.upgraded), status=plan.upgrade_status, target_version=plan.target_version
            )
            if plan.upgraded
            else None,
        )


def _node_types(observations: Iterable[Observation]) -> dict[str, str]:
    """Return each server's role by ID; a zone's first voter represents it, and others stand in for lost zones."""
    types, zones = {}, set()
    for observation in observations:
        server, member = observation.server, observation.member
        if member.read_replica or not member.zone:
            types[server.id] = "read-replica" if member.read_replica else "voter"
        elif server.voter:
            types[server.id] = "zone-extra-voter" if member.zone in zones else "zone-voter"
            zones.add(member.zone)
        else:
            types[server.id] = "zone-standby"
    return types


def _role(observation: Observation, leader_id: str) -> str:
    if observation.server.id == leader_id:
        return "leader"
    return "voter" if observation.server.voter else "non-voter"


async def collect_stats(
    forwarder: Forwarder, servers: Iterable[Server], own_id: str, own_stats: RaftStats
) -> dict[str, RaftStats]:
    """Return the statistics of every server that responds in time; this server's own are given."""

    async def fetch(server: Server) -> tuple[str, RaftStats] | None:
        if server.id == own_id:
            return own_id, own_stats
        try:
            async with asyncio.timeout(STATS_TIMEOUT):
                return server.id, await forwarder.forward("Status.RaftStats", Empty(), server.address)
        except (RpcError, OSError, TimeoutError):
            return None

    results = await asyncio.gather(*(fetch(server) for server in servers))
    return dict(result for result in results if result is not None)
