"""Autopilot's loop: every server polls the others every few seconds, and the leader applies the rules' decisions.

It is a task of its own, because a dead server makes it wait, and sessions must not.
"""

import asyncio
import logging

from model.errors import RpcError
from model.metrics import METRICS
from model.store import topics
from model.structs.operator import AutopilotConfig
from server.autopilot import health
from server.autopilot.rules import NEVER, Member, find_removable, find_replaced_disks, parse_stats
from server.autopilot.voters import order_changes
from server.endpoints.operator import status
from server.query.context import Context, ServerMember
from server.raft.errors import RaftError
from server.raft.node_config import Server

log = logging.getLogger("lictor.leader")

INITIAL_DELAY = 0.5
"""Seconds after the election: by then the members and their nodes are known, and a new leader's urgent work is done."""
PERIOD = 2.0
FOLLOWER_PERIOD = 5.0
"""Seconds between a follower's polls while all servers are healthy."""
CHANGE_TIMEOUT = 10.0
RELEASE_TAG = "lictor-version"
"""As `UpgradeVersionTag`, this selects the version that a server runs, without needing node metadata."""
_LAST_CONTACT = METRICS.sample("raft.leader.lastContact")


class AutopilotLoop:
    """Runs autopilot during one leadership, or only its observations on a follower."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._disks: dict[str, str] = {}
        """The disks of the servers that responded, by their IDs."""
        self._announced_ids: tuple[set[str], set[str]] | None = None
        """The members of Raft, and the unready ones, when watches were last woken."""

    @property
    def _config(self) -> AutopilotConfig:
        return self._context.fsm.store.autopilot.config or self._context.autopilot.initial

    async def run(self) -> None:
        """Observe and act until cancelled. Run it as a task while this server leads."""
        self._context.autopilot.clear()
        await asyncio.sleep(INITIAL_DELAY)
        while True:
            try:
                await self.observe()
                await self.apply_decisions()
            except (RaftError, RpcError) as error:
                log.warning("autopilot failed, will retry: error=%s", error)
            await asyncio.sleep(PERIOD)

    async def observe_as_follower(self, own_id: str) -> None:
        """Observe whenever this server does not lead, for stale reads and gauges, until cancelled."""
        while True:
            await asyncio.sleep(FOLLOWER_PERIOD if self._context.autopilot.all_healthy else PERIOD)
            if not self._context.raft.is_leader:
                await self.observe(own_id)

    async def observe(self, own_id: str = "") -> None:
        """Poll every server for its health; a follower passes its own ID."""
        context, raft = self._context, self._context.raft
        is_leader, leader_id = raft.is_leader, raft.leader.id if raft.leader is not None else ""
        members = {row.id: self._describe(row) for row in context.server_members()}
        replies = await health.collect_stats(
            context, raft.servers, own_id or leader_id, status.local_raft_stats(context)
        )
        if raft.is_leader != is_leader:
            return  # A leader must not act on what it saw as a follower.
        self._disks = {name: reply.disk for name, reply in replies.items()}
        stats = {name: parse_stats(reply) for name, reply in replies.items()}
        for server_id, row in stats.items():
            if is_leader and server_id != leader_id and row.last_contact < NEVER:
                _LAST_CONTACT.add(row.last_contact / 1e6)
        now, clock = context.now_nanoseconds() / 1e9, asyncio.get_running_loop().time()
        context.autopilot.observe(raft.servers, members, stats, leader_id, self._config, now, clock)
        ids = {server.id for server in raft.servers}, context.autopilot.unready_ids
        if ids != self._announced_ids:
            self._announced_ids = ids
            context.fsm.store.watches.fire([topics.READY_SERVERS])

    def _describe(self, row: ServerMember) -> Member:
        node = self._context.fsm.store.catalog.node(row.name)
        meta = {RELEASE_TAG: row.release, **((node and node.meta) or {})}
        config = self._config
        zone, version = (meta.get(tag, "") for tag in (config.redundancy_zone_tag, config.upgrade_version_tag))
        return Member(row.name, row.status, row.version, row.read_replica, zone, version)

    async def apply_decisions(self) -> None:
        """Restart servers that lost their disks as non-voters, promote and demote voters, and remove dead servers.

        Raises RaftError, RpcError.
        """
        context, raft, config = self._context, self._context.raft, self._config
        if not raft.is_leader or raft.leader is None:
            return
        had_disks = {server.id for server in raft.servers if server.disk}
        for server in find_replaced_disks(raft.servers, self._disks):
            if server.id in had_disks:
                log.warning(
                    "a server has returned without its data, and loses its vote until it has caught up: id=%s",
                    server.id,
                )
            await raft.add_server(server, timeout=CHANGE_TIMEOUT)
        if await self._change_voters(raft.leader.id):
            return  # Removals depend on the set of voters.
        clock = asyncio.get_running_loop().time()
        for dead in find_removable(context.autopilot.observations, config, raft.leader.id, clock):
            alive = {member.id for member in context.server_members() if member.status == "alive"}
            if dead.server.id in alive or dead.server.id not in {raft_server.id for raft_server in raft.servers}:
                continue
            log.info("removing dead server from Raft: id=%s name=%s", dead.server.id, dead.member.name)
            await raft.remove_server(dead.server.id, timeout=CHANGE_TIMEOUT)
            if dead.member.name:
                context.force_leave(dead.member.name)

    async def _change_voters(self, leader_id: str) -> bool:
        """Follow the plan; return whether it had changes."""
        raft, autopilot = self._context.raft, self._context.autopilot
        planned = autopilot.plan.voters
        observations = autopilot.observations
        if {(server.id, server.voter) for server in raft.servers} != {
            (observation.server.id, observation.server.voter) for observation in observations
        }:
            return True  # The plan was made for a different membership.
        changes = [row.server for row in order_changes(observations, planned, leader_id)]
        for server in changes:
            if server.id == leader_id:
                # The next leader demotes this one.
                successors = [row for row in observations if row.server.id in planned]
                successor = max(successors, key=lambda row: (row.healthy, row.stats.last_index))
                log.info("transferring leadership: id=%s name=%s", successor.server.id, successor.member.name)
                await raft.transfer_leadership(successor.server.id)
            elif any(member.id == server.id for member in raft.servers):  # It may have left meanwhile.
                action = "demoting server to non-voter" if server.voter else "promoting server to voter"
                log.info("%s: id=%s address=%s", action, server.id, server.address)
                await raft.add_server(Server(server.id, server.address, not server.voter), timeout=CHANGE_TIMEOUT)
        return bool(changes)
