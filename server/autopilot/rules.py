"""Autopilot's decisions, as pure functions: health, removal, and the failure tolerance of the cluster.

All times but `Observation.since` are seconds of a monotonic clock.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from model.go.durations import SECOND, DurationError, parse_duration
from model.structs.operator import AutopilotConfig, AutopilotStats, RaftStats
from server.raft.node_config import Server

NEVER = 3600 * SECOND
"""The value of `last_contact` without any contact."""
ABSENT_GRACE = 300.0
"""Seconds for which a server may be unknown to the gossip pool before it counts as dead: after the whole cluster was
down, the first servers elect a leader while others are still starting.
"""


FAILURE_PERIODS = 3
"""A failed server is removed after this many stabilization periods.

One that restarts or is briefly cut off keeps its vote: as a new server it would have to wait to regain it, and another
failure in the meantime could cost the quorum.
"""


class Member(NamedTuple):
    """The gossip pool's view of a server; `status` is "none" when it is unknown there.

    `zone` and `upgrade_version` are the values of autopilot's tags in the metadata of its node.
    """

    name: str
    status: str
    version: str
    read_replica: bool = False
    zone: str = ""
    upgrade_version: str = ""


class Observation(NamedTuple):
    """The last observation of a server.

    `since` is when (Unix seconds) it became healthy, or ceased to be; `stable_since` is the same on the monotonic
    clock; `absent_since` is when it was first seen not to be alive, None while it is.
    """

    server: Server
    member: Member
    stats: AutopilotStats
    healthy: bool
    since: float
    stable_since: float
    absent_since: float | None


def is_healthy(member: Member, stats: AutopilotStats, leader: AutopilotStats, config: AutopilotConfig) -> bool:
    """Return whether a server is alive, had recent contact with the leader, and is not far behind in the same term."""
    return (
        member.status == "alive"
        and stats.last_contact <= config.last_contact_threshold
        and stats.last_term == leader.last_term
        and stats.last_index + config.max_trailing_logs >= leader.last_index
    )


def failure_tolerance(observations: Iterable[Observation]) -> int:
    """Return how many healthy voters may fail before the cluster loses its quorum."""
    voters = [observation for observation in observations if observation.server.voter]
    healthy = sum(observation.healthy for observation in voters)
    return max(0, healthy - quorum(len(voters)))


def quorum(voters: int) -> int:
    """Return the size of a majority of `voters`."""
    return voters // 2 + 1


def parse_stats(stats: RaftStats) -> AutopilotStats:
    """Parse a server's own statistics; a contact of "never" counts as very long ago."""
    try:
        contact = NEVER if stats.last_contact == "never" else parse_duration(stats.last_contact)
    except DurationError:
        contact = NEVER
    return AutopilotStats(last_contact=contact, last_index=stats.last_index, last_term=stats.last_term)


def is_dead(observation: Observation, config: AutopilotConfig, now: float) -> bool:
    """Return whether a server has left, or has been failed or unknown to the pool for long enough."""
    if observation.absent_since is None:
        return False
    if observation.member.status == "failed":
        return now - observation.absent_since >= FAILURE_PERIODS * config.server_stabilization_time / SECOND
    return observation.member.status == "left" or now - observation.absent_since >= ABSENT_GRACE


def find_replaced_disks(servers: Iterable[Server], disks: Mapping[str, str]) -> list[Server]:
    """Return the members whose disk differs from the recorded one, with their new entries in the configuration.

    `disks` has the disks that they reported. A server that lost its disk has lost its vote, and receives the state as a
    new server. If no disk is recorded for a member, the first one that it reports is accepted.
    """
    return [
        Server(server.id, server.address, server.voter and not server.disk, disk)
        for server in servers
        if (disk := disks.get(server.id, "")) and disk != server.disk
    ]


def find_removable(
    observations: Iterable[Observation], config: AutopilotConfig, leader_id: str, now: float
) -> list[Observation]:
    """Return the dead servers that may be removed, the longest absent first.

    A quorum of the existing voters always remains, and so do `min_quorum` of them. While fewer than a quorum are alive,
    nothing can be committed, and no voter is removed. Nor is a failed voter removed if an even number would remain:
    that tolerates no more failures than the odd number before, and fewer once the server is back. It is removed when
    another server has replaced it, or has failed as well.
    """
    if not config.cleanup_dead_servers:
        return []
    all_observations = list(observations)
    dead = [
        observation
        for observation in all_observations
        if observation.server.id != leader_id and is_dead(observation, config, now)
    ]
    voters = sum(observation.server.voter for observation in all_observations)
    alive = voters - sum(observation.server.voter for observation in dead)
    spare = voters - max(quorum(voters), config.min_quorum) if alive >= quorum(voters) else 0
    removable = []
    for observation in sorted(dead, key=lambda candidate: (candidate.absent_since or 0.0, candidate.server.id)):
        if observation.server.voter:
            if spare <= 0:
                continue
            spare -= 1
        removable.append(observation)
    failed = [
        observation for observation in removable if observation.server.voter and observation.member.status != "left"
    ]
    if failed and (voters - sum(observation.server.voter for observation in removable)) % 2 == 0:
        removable.remove(failed[-1])
    return removable
