"""Keeps the catalog, and Raft's membership, in step with the gossip pool; a task of the leader.

What a member's state means for the catalog is decided in pure functions; `Reconciler` proposes the differences.
"""

import asyncio
import contextlib
import logging
import math
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from operator import attrgetter

import msgspec

from eventloop.fairness import Slices
from gossip.attached_members import has_gossip, select_own_tags
from gossip.consul import SERVER_ROLE, ServerInfo, parse_server
from gossip.core import Member, Status
from mesh.services import stopped_agents
from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.kinds import CRITICAL, PASSING, SERF_HEALTH
from model.membership import SEGMENT_KEY, format_notes
from model.names import NodeName
from model.structs.base import Empty
from model.structs.catalog import HealthCheck, NodeService, Weights
from model.structs.catalog_rpc import DCSpecificRequest, DeregisterRequest, RegisterRequest
from model.structs.operator import RaftStats
from server.endpoints.acl.removals import id_key, is_removed, query_removal
from server.endpoints.membership.calls import find_servers_with_other_segments
from server.query.context import Context
from server.query.writes import propose
from server.raft.driver import RaftNode
from server.raft.errors import ConfigurationError
from server.raft.node_config import Server
from server.state.store import Store

log = logging.getLogger("lictor.leader")

ALIVE_OUTPUT = "Agent alive and reachable"
FAILED_OUTPUT = "Agent not live or unreachable"
VERSION_KEY = "consul-version"
"""The node metadata with the version of Consul that the agent is compatible with."""
_CHECK_STATE = attrgetter("status", "output", "notes")
STATS_TIMEOUT = 2.0
ADD_RETRY = 5.0
ADD_ATTEMPTS = 8
ADD_PAUSE = 0.25
BATCH_SIZE = 64
"""Members that are reconciled together, so that their commands share flushes of the log."""
ABSENCE_TIMEOUT = 45.0
"""Seconds for which a node must be unknown to the gossip pool before it is removed from the catalog.

A server that has just restarted has not seen all members yet.
"""


def serf_check(node: str, alive: bool, notes: str = "") -> HealthCheck:
    """Return the check by which the catalog shows whether a member is alive."""
    return HealthCheck(
        node=node,
        check_id=SERF_HEALTH,
        name="Serf Health Status",
        status=PASSING if alive else CRITICAL,
        output=ALIVE_OUTPUT if alive else FAILED_OUTPUT,
        notes=notes,
        service_tags=None,
    )


def _compose_notes(member: Member) -> str:
    return "" if has_gossip(member) else format_notes(select_own_tags(member.tags))


def consul_service(member: Member, server: ServerInfo) -> NodeService:
    """Return the `consul` service of a server."""
    tags = member.tags
    meta = {
        "non_voter": "false" if server.voter else "true",
        "raft_version": str(server.raft_version),
        "read_replica": "false" if server.voter else "true",
        "serf_protocol_current": str(member.versions[2]),
        "serf_protocol_max": str(member.versions[1]),
        "serf_protocol_min": str(member.versions[0]),
        "version": server.build,
    }
    for key in ("grpc_port", "grpc_tls_port"):
        if key in tags:
            meta[key] = tags[key]
    return NodeService(
        id="consul",
        service="consul",
        port=int(server.address.rpartition(":")[2]),
        tags=None,
        meta=meta,
        weights=Weights(passing=1, warning=1),
    )


def missing_registration(store: Store, member: Member, datacenter: str) -> RegisterRequest | None:
    """Return the registration for a member that is alive or failed; None when the catalog has it already."""
    alive = member.status is Status.ALIVE
    node = store.catalog.node(member.name)
    check = store.catalog.check(member.name, SERF_HEALTH)
    server = parse_server(member)
    service = consul_service(member, server) if server is not None and alive else None
    instance = store.catalog.instance(member.name, "consul") if service is not None else None
    same_service = service is None or (
        instance is not None and (instance.service.port, instance.service.meta) == (service.port, service.meta)
    )
    same_node = node is not None and node.address == member.address and node.id == member.tags.get("id", "")
    new_check = serf_check(member.name, alive, _compose_notes(member))
    same_check = check is not None and _CHECK_STATE(check) == _CHECK_STATE(new_check)
    if same_node and same_check and same_service:
        return None
    if not alive and node is None:
        return None
    return RegisterRequest(
        datacenter=datacenter,
        node=member.name,
        id=member.tags.get("id", ""),
        address=member.address,
        tagged_addresses=node.tagged_addresses if node is not None else None,
        service=service,
        check=new_check,
        # A node that is missing now may register itself, with its metadata, before this is applied: do not undo that.
        skip_node_update=node is None or same_node or not alive,
        node_meta={
            **((node.meta if node is not None else None) or {}),
            VERSION_KEY: member.tags.get("build", "").partition(":")[0],
        },
    )


def _independent_batches(members: Iterable[Member]) -> Iterator[list[Member]]:
    """Yield members in groups without two of one name, or two servers: Raft changes one member at a time."""
    batch: dict[str | None, Member] = {}
    for member in members:
        key = None if member.tags.get("role") == SERVER_ROLE else NodeName(member.name)
        if key in batch or len(batch) >= BATCH_SIZE:
            yield list(batch.values())
            batch = {}
        batch[key] = member
    if batch:
        yield list(batch.values())


class Reconciler:
    """Proposes missing registrations and removals. Runs on the leader only."""

    def __init__(self, context: Context, raft: RaftNode, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._absent: dict[str, float] = {}
        """The catalog's nodes that are missing from gossip, and since when."""
        self._context = context
        self._raft = raft
        self._ids: dict[str, str] = {}
        """The last known IDs of live members, by their names."""
        self._spellings: dict[str, str] = {}
        """How live members spell their names. The catalog ignores case, and gossip does not."""
        self._live_by_id: dict[str, dict[str, Member]] = {}
        """Live members by ID and name. A renamed agent has two names until gossip finds the former one failed."""
        self._last_attempts: dict[str, float] = {}
        self._excluded: set[str] = set()
        self._removals: dict[str, tuple[float, Member]] = {}
        """When the grace periods of stopped agents end, the earliest first."""
        self._overdue: set[str] = set()
        """The failed members whose grace periods have ended, until the catalog shows that."""

    @property
    def seconds_until_removal(self) -> float:
        """The time after which `pop_removals` has a member."""
        return next((due for due, _ in self._removals.values()), math.inf) - self._clock()

    def pop_removals(self) -> list[Member]:
        """Return the members whose nodes have stayed for long enough, to be reconciled."""
        now = self._clock()
        due = [member for time_to_remove, member in self._removals.values() if time_to_remove <= now]
        for member in due:
            del self._removals[member.name]
        self._overdue.update(member.name for member in due if member.status is Status.FAILED)
        return [member if member.status is Status.FAILED else replace(member, status=Status.NONE) for member in due]

    async def reconcile_member(self, member: Member) -> None:
        """Reconcile the catalog and Raft with one member (without a status if reaped). Raises RaftError, RpcError."""
        name = NodeName(member.name)
        if (successor := self._track_identity(member)) is not None and member.status is Status.FAILED:
            await self.reconcile_member(successor)  # Registering the failure would give the node its former name.
            return
        if member.status is Status.ALIVE:
            self._spellings[name] = member.name
        elif self._spellings.get(name, member.name) != member.name:
            return  # Its node belongs to a live member now.
        else:
            self._spellings.pop(name, None)
        if member.status in (Status.ALIVE, Status.FAILED):
            if self._keep_out(member) or (member.status is Status.FAILED and await self._keep_for_proxies(member)):
                return
            self._removals.pop(member.name, None)
            if member.status is Status.ALIVE:
                await self._remove_replaced_server(member)
                await self._add_to_raft(member)
                await self._replace_predecessor(member)
            request = missing_registration(self._context.fsm.store, member, self._context.datacenter)
            if request is not None:
                log.info("member %s: %s", "joined" if member.status is Status.ALIVE else "failed", member.name)
                await propose(self._context, CommandType.REGISTER, request)
            self._overdue.discard(member.name)
        elif member.status in (Status.LEFT, Status.NONE):
            await self.remove_member(member, is_reaped=member.status is Status.NONE)

    async def reconcile(self, members: Iterable[Member]) -> bool:
        """Reconcile these members, in order where it matters; return whether none was refused. Raises RaftError.

        A member that the catalog refuses (another node has its name, say) does not keep the others waiting.
        """
        is_complete = True
        for batch in _independent_batches(members):
            results = await asyncio.gather(*map(self.reconcile_member, batch), return_exceptions=True)
            for member, result in zip(batch, results, strict=True):
                if isinstance(result, RpcError):
                    log.warning("failed to reconcile member %s: %s", member.name, result)
                    is_complete = False
                elif result is not None:
                    raise result
        return is_complete

    def _track_identity(self, member: Member) -> Member | None:
        """Note a member's status; return the live member that has the ID of one that is gone, if any."""
        node_id = member.tags.get("id", "").lower()
        if not node_id:
            return None
        if member.status is Status.ALIVE:
            self._live_by_id.setdefault(node_id, {})[member.name] = member
            return None
        live = self._live_by_id.get(node_id, {})
        live.pop(member.name, None)
        return next(iter(live.values()), None)

    def _keep_out(self, member: Member) -> bool:
        """Return whether a member is a removed server. It stops by itself, and is then pruned from the pool."""
        server = parse_server(member)
        if server is None or not is_removed(self._context, server.name, server.id):
            return False
        if member.status is Status.FAILED:
            self._context.force_leave(member.name, prune=True)
        else:
            log.warning("a removed server is running and cannot take part in Raft, stop it: name=%s", server.name)
        return True

    async def _remove_replaced_server(self, member: Member) -> None:
        """Remove the server whose name a member with another ID has taken, while the catalog still tells its ID.

        The pool has forgotten it, so autopilot would count it as a voter for minutes.
        """
        node, node_id = self._context.fsm.store.catalog.node(member.name), member.tags.get("id", "").lower()
        if node is None or not node_id or node.id.lower() == node_id:
            return
        former = next((server.id for server in self._raft.servers if server.id.lower() == node.id.lower()), None)
        if former is None or any(server.id == former for server in self._context.server_members()):
            return
        log.info("removing a server that was replaced from Raft: id=%s name=%s", former, member.name)
        try:
            await self._raft.remove_server(former, timeout=10.0)
        except ConfigurationError as error:
            raise RpcError(f"cannot remove its predecessor from Raft yet: {error}") from None

    async def _add_to_raft(self, member: Member) -> None:
        server = parse_server(member)
        if server is None or not server.id:
            return
        raft_servers = {item.id: item for item in self._raft.servers}
        current = raft_servers.get(server.id)
        if (current is None or not current.disk) and await self._is_consul(server):
            await self._exclude(server, current is not None)
            return
        if current is None and (feature := self._find_missing_feature(server)):
            if server.id not in self._excluded:
                self._excluded.add(server.id)
                log.warning("a server lacks %s and cannot take part in Raft, upgrade it: name=%s", feature, server.name)
            return
        if current is None and server.bootstrap and (rival := await self._find_other_bootstrapped(server)):
            log.error(
                "Two nodes are in bootstrap mode. Only one node should be in bootstrap mode, not adding Raft peer: "
                "node_to_add=%s other=%s",
                server.name,
                rival,
            )
            return
        if current is None and len(raft_servers) == 1 and await self._is_leader(server):  # As with `-dev` on both.
            log.error("a server leads a cluster of its own, not adding Raft peer: name=%s", server.name)
            return
        is_invited = current is None and self._context.join_offer is not None
        if is_invited and await query_removal(self._context, self._raft.id, [server.address], trusts_all=True):
            log.error("a server belongs to a cluster that was restored from this one: name=%s", server.name)
            return
        # A new server starts as a non-voter; autopilot promotes it once it has been stable.
        is_voter = current is not None and current.voter and server.voter
        if current is not None and current.address == server.address and current.voter == is_voter:
            return
        now = time.monotonic()
        if now - self._last_attempts.get(server.id, -ADD_RETRY) < ADD_RETRY:
            return
        self._last_attempts[server.id] = now
        for other in raft_servers.values():
            if other.address == server.address and other.id != server.id:
                log.info("removing server with duplicate address from Raft: %s", other.id)
                await self._raft.remove_server(other.id)
        try:
            log.info("adding server to Raft: id=%s address=%s", server.id, server.address)
            await self._add(Server(server.id, server.address, is_voter))
        except ConfigurationError as error:
            log.info("cannot add a server to Raft yet: name=%s error=%s", server.name, error)

    async def _find_other_bootstrapped(self, server: ServerInfo) -> str:
        """Return the name of another live server in bootstrap mode, or "". Each has begun a log of its own."""
        for member in await self._context.lan_members():
            other = parse_server(member)
            if other is not None and other.bootstrap and other.status is Status.ALIVE and other.name != server.name:
                return other.name
        return ""

    async def _is_leader(self, server: ServerInfo) -> bool:
        """Return whether a server reports itself as the leader."""
        try:
            async with asyncio.timeout(STATS_TIMEOUT):
                leader = await self._context.forward("Status.Leader", DCSpecificRequest(), server.address)
        except (RpcError, OSError, TimeoutError):
            return False
        return bool(leader == server.address)

    def _find_missing_feature(self, server: ServerInfo) -> str:
        """Return a feature in use that a server's release lacks, or ""."""
        if server.log_format < LogFormat.RELEASE_0_7 and self._context.fsm.store.namespaces.enabled:
            return "namespaces"
        if server.log_format < LogFormat.RELEASE_0_8 and (self._context.attachments or self._context.segments.pools):
            return "network segments and agents without gossip"
        return ""

    async def _replace_predecessor(self, member: Member) -> None:
        """Remove the node of an agent that came back without its data, and so with a new ID.

        A pool has one live member per name, so the agent with the old ID is gone, and with it what it had
        registered. Where only the state has an old ID, it was restored, and what belongs to the node is still needed.
        That ID reserves the name, as in Consul; if hosts join by invitation, their tokens do that, and it is dropped.
        So it is for a member of Raft, as when all servers have lost their disks before the restore.
        """
        key, node_id = NodeName(member.name), member.tags.get("id", "").lower()
        before, self._ids[key] = self._ids.get(key, node_id), node_id
        catalog = self._context.fsm.store.catalog
        node = catalog.node(member.name)
        if node is None or not node_id or node.id.lower() in ("", node_id):
            return
        if node.id.lower() == before:
            log.info("deregistering member: member=%s reason=lost its data", member.name)
            request = DeregisterRequest(datacenter=self._context.datacenter, node=member.name)
            await propose(self._context, CommandType.DEREGISTER, request)
            return
        is_trusted = self._context.join_offer is not None or any(
            item.id.lower() == node_id for item in self._raft.servers
        )
        if is_trusted and catalog.check(member.name, SERF_HEALTH) is not None:
            release = RegisterRequest(
                datacenter=self._context.datacenter,
                node=member.name,
                address=member.address,
                tagged_addresses=node.tagged_addresses if node.address == member.address else None,
                node_meta=node.meta,
            )
            await propose(self._context, CommandType.REGISTER, release)

    async def _is_consul(self, server: ServerInfo) -> bool:
        """Return whether a server is one of Consul's, which report no disk. One that does not respond counts as
        ours.
        """
        if server.id == self._raft.id:
            return False
        try:
            async with asyncio.timeout(STATS_TIMEOUT):
                stats = await self._context.forward("Status.RaftStats", Empty(), server.address)
        except (RpcError, OSError, TimeoutError):
            return False
        return isinstance(stats, RaftStats) and not stats.disk

    async def _exclude(self, server: ServerInfo, is_member: bool) -> None:
        """Exclude a Consul server, which cannot follow this one.

        The former leader can forward its clients' requests until it is stopped; any other may belong to a cluster of
        its own, and is left alone.
        """
        if server.id not in self._excluded:
            self._excluded.add(server.id)
            log.warning(
                "a Consul server is still running and cannot take part in Raft, stop it: name=%s address=%s",
                server.name,
                server.address,
            )
        if is_member:
            self._raft.announce(server.id, server.address)
            await self._raft.remove_server(server.id, timeout=10.0)

    async def _add(self, server: Server) -> None:
        """Add a server; waits briefly for another membership change to finish. Raises ConfigurationError, …"""
        for _ in range(ADD_ATTEMPTS):
            with contextlib.suppress(ConfigurationError):
                await self._raft.add_server(server, timeout=10.0)
                return
            await asyncio.sleep(ADD_PAUSE)
        await self._raft.add_server(server, timeout=10.0)

    async def remove_member(self, member: Member, is_reaped: bool = False) -> None:
        """Remove a member that left or was reaped."""
        store = self._context.fsm.store
        if member.name == self._context.node_name:
            return  # A leader that leaves is removed by the next one.
        server = parse_server(member)
        raft_ids = {raft_server.id for raft_server in self._raft.servers}
        if server is not None and server.id in raft_ids and not self._is_renamed(server):
            try:
                log.info("removing server from Raft: id=%s", server.id)
                await self._raft.remove_server(server.id, timeout=10.0)
            except ConfigurationError as error:
                log.warning("cannot remove a server from Raft: name=%s error=%s", server.name, error)
        if not is_reaped and await self._keep_for_proxies(member):
            return
        self._removals.pop(member.name, None)
        if store.catalog.has_node(member.name):
            log.info("deregistering member: member=%s reason=left", member.name)
            request = DeregisterRequest(datacenter=self._context.datacenter, node=member.name)
            await propose(self._context, CommandType.DEREGISTER, request)

    def _is_renamed(self, server: ServerInfo) -> bool:
        """Return whether a server runs under another name. One that was removed under its former name does not stay."""
        if self._context.fsm.store.metadata.value(id_key(server.id)):
            return False
        members = self._context.server_members()
        return any(other.id == server.id and other.name != server.name and other.status == "alive" for other in members)

    async def _keep_for_proxies(self, member: Member) -> bool:
        """Return whether an agent that has left or failed is in its grace period; see `mesh.services.stopped_agents`.

        Its check fails at once, which ends its sessions and frees its name.
        """
        catalog, node, now = self._context.fsm.store.catalog, member.name, self._clock()
        row, current = catalog.node(node), catalog.check(node, SERF_HEALTH)
        if row is None or catalog.check(node, stopped_agents.CHECK_ID) is None:
            return False
        if node in self._overdue or (current is not None and current.output == FAILED_OUTPUT):
            return False
        due = self._removals[node][0] if node in self._removals else now + stopped_agents.GRACE_PERIOD
        self._removals[node] = due, member  # A failed member may have been forced to leave since.
        if due <= now:
            return False
        if current is None or not stopped_agents.is_stopping(current):
            log.info("member stopped, keeping it for its proxies: member=%s", node)
            check = msgspec.structs.replace(
                serf_check(node, False, _compose_notes(member)), output=stopped_agents.STOPPED_OUTPUT
            )
            request = RegisterRequest(
                datacenter=self._context.datacenter,
                node=node,
                id=row.id,
                address=row.address,
                check=check,
                skip_node_update=True,
            )
            await propose(self._context, CommandType.REGISTER, request)
        return True

    async def reconcile_all(self, members: list[Member]) -> None:
        """Reconcile all members, and remove nodes that are no longer in the pool. Raises RaftError, RpcError."""
        self._spellings = {NodeName(member.name): member.name for member in members if member.status is Status.ALIVE}
        self._live_by_id = {}
        await self.reconcile(members)
        catalog, now, slices = self._context.fsm.store.catalog, self._clock(), Slices()
        member_names, absent = {NodeName(member.name) for member in members}, {}
        self._ids = {name: node_id for name, node_id in self._ids.items() if name in member_names}
        for row in list(catalog.nodes):
            if NodeName(row.node) not in member_names and catalog.check(row.node, SERF_HEALTH):
                absent[row.node] = (row.meta or {}).get(SEGMENT_KEY, "")
            if slices.is_over:
                await slices.pause()
        unknown = set(absent.values()) - {"", *self._context.segments.pools}
        if unknown and find_servers_with_other_segments(self._context):
            log.warning("this leader cannot watch the nodes of segments that it lacks: segments=%s", sorted(unknown))
            absent = {node: segment for node, segment in absent.items() if segment not in unknown}
        self._absent = {node: self._absent.get(node, now) for node in absent}
        for node, since in self._absent.items():
            if now - since >= ABSENCE_TIMEOUT:
                log.info("deregistering member: member=%s reason=unknown", node)
                request = DeregisterRequest(datacenter=self._context.datacenter, node=node)
                await propose(self._context, CommandType.DEREGISTER, request)
