"""`Server`: combines consensus, state, RPC and gossip. It handles calls itself or forwards them to the leader."""

import asyncio
import contextlib
import functools
import importlib
import logging
import random
import socket
import time
import uuid
from collections.abc import Awaitable, Callable, Collection, Coroutine
from dataclasses import replace
from typing import IO, TYPE_CHECKING, Any

import msgspec

from eventloop.tasks import Tasks
from gossip.consul import (
    SEGMENTS_TAG,
    SERVER_ROLE,
    ServerInfo,
    check_admission,
    check_generation,
    drop_former_names,
    find_log_format,
    list_older_addresses,
    parse_server,
    server_tags,
    summarize_segments,
)
from gossip.core import LAN, LOCAL, WAN, EventKind, Member, MemberEvent, Status, UserEvent
from gossip.driver import Event, Gossip
from gossip.options import PoolOptions
from kv.session_ttl import SessionTimers
from model.codec.wire import Wire
from model.commands import CommandType, encode_command
from model.compat.log_formats import LogFormat
from model.compat.newer_fields import check_receiver
from model.durable_files import sync_directory
from model.errors import FORWARDED, NoLeader, NoPathToDatacenter, RpcError
from model.go.errors import format_address
from model.load import USAGE
from model.metrics import METRICS
from model.store import topics
from model.store.row_keys import (
    CoordinateKey,
)
from model.structs.base import Empty
from model.structs.coordinate import Coordinate
from model.structs.operator import SnapshotRequest, SnapshotResponse
from model.structs.peering import StreamStatus
from rpc import snapshot_stream
from rpc.caller import Finish
from rpc.dial import Dialer, choose_source
from rpc.grpc.server import GrpcServer
from rpc.listener import MAX_REQUEST, Listener
from rpc.messages import NOT_FORWARDED, ForwardingInfo
from rpc.pool import Pool
from server.acl.agent_offers import AutoConfigOffer, AutoEncryptOffer, JoinOffer
from server.acl.remote import RemoteTokens
from server.acl.resolver import MANAGEMENT_SECRET_KEY, Resolver
from server.autopilot.health import Autopilot
from server.bootstrap import Bootstrap
from server.certificate_authority.authority import CertificateAuthority
from server.changes.history import ChangeHistory
from server.compat.bound_gateways import hide_bound_services
from server.compat.older_servers import find_older_servers
from server.endpoints.acl.removals import REMOVED, query_removal
from server.endpoints.grpc.operator import operator_calls
from server.endpoints.grpc.peering import peering_calls
from server.endpoints.grpc.subscribe import MAX_CALLS, subscription_methods
from server.endpoints.loader import load_endpoints
from server.endpoints.membership.calls import query_servers
from server.endpoints.membership.streams import AgentStreams
from server.endpoints.operator import snapshot
from server.endpoints.operator.rate_limits import EntryWatch
from server.endpoints.operator.recovery import log_outages
from server.endpoints.peering.peer_port import serve_peers
from server.endpoints.views.streams import Read, ViewStreams, Write
from server.failed_commands import FailedCommands
from server.fsm import Fsm
from server.leader.loop import LeaderLoop
from server.membership.advertiser import TagAdvertiser
from server.membership.attachment_table import AttachmentTable
from server.membership.pools import GossipPools
from server.membership.segments import SegmentPools
from server.peering_port import PeerPort
from server.proxy_statuses import PROXY_KEY, ProxyStatusTable
from server.query.context import ServerMember
from server.query.dispatch import MAX_DATACENTERS, dispatch
from server.query.reader import Reader
from server.raft.driver import RaftNode
from server.raft.engine_host import EmbeddedEngine, SubprocessEngine
from server.raft.errors import CannotBootstrap, ConfigurationError, RaftError
from server.raft.hashicorp.state_import import prepare_directory
from server.raft.node_config import Server as RaftServer
from server.raft.storage import recovery
from server.raft.storage.directory import raft_directory
from server.request_limits import RequestLimits
from server.server_config import ServerConfig, SnapshotTiming, raft_timing
from server.traffic import TrafficKeeper
from server.wan import WanConfig, WanPool
from server.wan_gateways import MeshGatewayTransport, gossip_handlers

load_endpoints()

if TYPE_CHECKING:
    from mesh.documents.mirror import StoredMirror
    from server.acl.login.verifier import Verifier

log = logging.getLogger("lictor.server")

_CALLS = METRICS.counter("client.rpc")


TOKEN_REPLICATION_DELAY = 1.0
"""Seconds within which a follower is assumed to have received a new token."""
MAX_CHANGE_DELAY = 10.0
"""Seconds by which this server may lag and still record the times of changes."""
RECONCILE_TIMEOUT = 5.0
"""Maximum seconds that registrations wait while a new leader starts its tasks."""


class Server(GossipPools):
    """A server. Implements `agent.cluster.delegate.Delegate`, like `agent.cluster.client.Client`."""

    is_server = True

    def __init__(self, config: ServerConfig) -> None:
        self.config = config
        self.datacenter = config.datacenter
        self.primary_datacenter = config.acl.primary_datacenter or config.datacenter
        self.domain = config.domain
        self.generations = config.security.generations
        self.node_name = config.node_name
        self.limits = config.limits
        self.connect_enabled = config.connect_enabled
        self.peering_enabled = config.peering_enabled and config.connect_enabled
        self.ended_peer_streams: dict[str, StreamStatus] = {}
        self.peer_streams: dict[str, StreamStatus] = {}
        self.peer_port = PeerPort()
        self.traffic = TrafficKeeper(self, config.traffic_bytes) if config.traffic_bytes else None
        self.request_limits = RequestLimits()
        self.fsm = Fsm()
        self._limit_entries = EntryWatch(self.fsm, self.request_limits)
        self.acl = self._create_resolver()
        self.reader = Reader(self)
        self.views = ViewStreams(self)
        lan = config.lan or PoolOptions()
        self.segments = SegmentPools()
        self.attachments = AttachmentTable(time.monotonic, lan.timing.reap_failed)
        self.proxy_statuses = ProxyStatusTable(time.monotonic)
        self.agent_streams = AgentStreams(self, self.lan_servers, lan.is_allowed)
        self.edits = asyncio.Lock()
        self.document_edits = asyncio.Lock()
        self.document_mirror: StoredMirror | None = None
        self.entry_edits = asyncio.Lock()
        self.session_timers = SessionTimers(time.monotonic)
        self.autopilot = Autopilot(config.autopilot)
        self.coordinate_updates: dict[CoordinateKey, Coordinate] = {}
        self.ca = CertificateAuthority(
            config.datacenter,
            lambda: self.fsm.store,
            self._apply,
            self.uuid,
            config.domain,
            self.primary_datacenter,
            config.ca_provider,
            config.ca_config,
            config.alt_domain,
            config.initial_trust,
        )
        self.ca.is_copy = lambda: self.generations.is_copy
        self.auto_encrypt: AutoEncryptOffer | None = None
        self.auto_config: AutoConfigOffer | None = None
        self.join_offer: JoinOffer | None = None
        self.gateway_transport: MeshGatewayTransport | None = None
        if config.wan_by_gateways:
            self.gateway_transport = MeshGatewayTransport(
                config.datacenter, self.primary_datacenter, config.security, lambda: self.fsm.store
            )
        pools = (config.lan, config.wan, *config.segments)
        is_only_address = all(pool is None or pool.bind in ("", config.bind) for pool in pools)
        self.dialer = Dialer(
            choose_source(config.bind, is_only_address),
            config.security,
            self.find_remote_datacenter,
            self.gateway_transport.connect if self.gateway_transport is not None else None,
        )
        self._snapshot_client = snapshot_stream.SnapshotClient(self.dialer)
        self.pool = Pool(self.dialer, separates_writes=True)
        self.listener = Listener(
            self._handle_remote_call,
            self._on_raft_connection,
            self.snapshot,
            config.security,
            self._require_snapshot_right,
            GrpcServer(
                subscription_methods(self, self.views.sources) | peering_calls(self) | operator_calls(self),
                MAX_CALLS,
                keepalive=config.grpc_keepalive,
            ),
        )
        self.listener.serve_views = self._serve_views
        self.listener.serve_attachment = self.agent_streams.serve
        self.rpc_port = config.rpc_port
        self._gossip: Gossip | None = None
        self.wan: WanPool | None = None
        self._raft: RaftNode | None = None
        self._leader_loop: LeaderLoop | None = None
        self.on_leadership_start: Callable[[], None] = lambda: None
        """Called when this server is elected, and when it resumes leading after a restore."""
        self._bootstrap: Bootstrap | None = None
        self._advertiser: TagAdvertiser
        self._stopped = False
        self._serving = asyncio.Event()
        self._tasks = Tasks(log)

    def _create_resolver(self) -> Resolver:
        acl, datacenter = self.config.acl, self.datacenter
        remote = RemoteTokens(acl, datacenter, acl.primary_datacenter, lambda args: self.call("ACL.TokenRead", args))
        return Resolver(
            acl,
            datacenter,
            lambda: self.fsm.store,
            self.now_nanoseconds,
            self.config.replication_secret,
            remote if acl.is_secondary(datacenter) else None,
        )

    # Lifecycle

    async def start(self) -> None:
        """Open the ports, read the disk, and join the cluster.

        Raises:
            OSError: a port is in use. CorruptLog: the disk's state is damaged. ConfigurationError: it was removed.
        """
        config = self.config
        if config.acl.enabled:  # At the first login it would hold the event loop.
            importlib.import_module("server.acl.login.verifier")
        advertise_wan = config.wan.advertise if config.wan is not None else ""
        self.rpc_port = await self.listener.start(config.bind, config.rpc_port, config.advertise, advertise_wan)
        try:
            for bind in {segment.bind for segment in config.segments if segment.rpc_listener}:
                await self.listener.start(bind, self.rpc_port)
            await self._start_raft()
            self._advertiser = TagAdvertiser(
                self.fsm, self.raft, self.generations if config.is_invited else None, self.servers
            )
            self._advertiser.follow_state()
            self._serving.set()
            if config.is_invited and await query_removal(self, config.node_id, self.other_servers()):
                raise ConfigurationError(REMOVED)  # Before clients find it in the pool, and read its old state.
            await self._start_pools()
        except BaseException:
            await self.stop()
            raise
        if config.bootstrap:
            with contextlib.suppress(CannotBootstrap):  # It is already in a cluster.
                await self.raft.bootstrap([RaftServer(config.node_id, self._rpc_address(), disk=self.raft.disk)])
        self._bootstrap = Bootstrap(self.raft, config.bootstrap_expect, self, self.servers)
        self._bootstrap.check()
        self.spawn("watching for a lost quorum", lambda: log_outages(self))
        self.agent_streams.start(self.spawn)
        if self.peering_enabled:
            self.spawn("serving peers", lambda: serve_peers(self))

    def _rpc_address(self) -> str:
        return format_address(self.config.advertise, self.rpc_port)

    async def _start_raft(self) -> None:
        config = self.config
        directory = None
        if config.data_dir is not None:
            directory = await asyncio.to_thread(
                prepare_directory, config.data_dir, config.node_id, config.datacenter, config.use_consul_data
            )
        disk = recovery.claim_directory(directory, config.node_id) if directory is not None else self.uuid()
        if directory is not None:
            self.fsm.failed_commands = FailedCommands(directory / "failed-commands.json")
        self._raft = RaftNode(
            node_id=config.node_id,
            engine_host=SubprocessEngine(directory, self.dialer)
            if directory is not None
            else EmbeddedEngine(None, self.dialer),
            fsm=self.fsm,
            config=raft_timing(config.raft_multiplier, config.fast, config.lease_reads),
            disk=disk,
        )
        if self.traffic is not None:
            self.fsm.keep_history(ChangeHistory(time.time, lambda: self.raft.staleness < MAX_CHANGE_DELAY))
        self.set_snapshot_timing(config.snapshots)
        self._leader_loop = LeaderLoop(self, self._raft, self.resolve_member)
        self._raft.on_leadership(self._leader_loop.on_leadership_change)
        self._raft.on_leader_change(self._on_leader_change)
        await self._recover_or_start(self._raft)

    async def _recover_or_start(self, raft: RaftNode) -> None:
        """Start Raft, with the members of `peers.json` if an operator has put one there; it is then renamed."""
        path = raft_directory(self.config.data_dir) / "peers.json" if self.config.data_dir is not None else None
        members = recovery.read_peers(path) if path is not None else None
        if members is not None and self.config.node_id not in members.members():
            raise ConfigurationError(f"{path}: this server ({self.config.node_id}) is not among the servers listed")
        await raft.start(members)
        if path is not None and members is not None:
            path.rename(path.with_name("peers.json.used"))
            sync_directory(path.parent)

    def _update_raft_pool(self) -> None:
        if self._raft is not None and not self._stopped:
            pool = {info.id: info.address if info.status is Status.ALIVE else "" for info in self.servers()}
            self._raft.update_pool(pool)

    def _gossip_tags(self, wan_port: int) -> dict[str, str]:
        config = self.config
        tags = server_tags(
            config.node_id,
            config.datacenter,
            config.build,
            self.rpc_port,
            wan_port,
            config.bootstrap and not config.fast,  # As in Consul: a server in development mode has no such tag.
            config.bootstrap_expect,
        )
        if config.segments:
            tags[SEGMENTS_TAG] = summarize_segments(segment.name for segment in config.segments)
        return {**tags, **config.extra_tags, **self._advertiser.compose_generation_tags()}

    async def _start_pools(self) -> None:
        config = self.config
        directory = config.data_dir / "serf" if config.data_dir else None
        wan_port = -1
        if config.wan_port >= 0:
            wan = WanConfig(
                config.node_name,
                config.datacenter,
                config.advertise,
                config.bind,
                config.wan_port,
                self._gossip_tags(-1),
                config.wan or PoolOptions(timing=LOCAL if config.fast else WAN),
                directory / "remote.snapshot" if directory else None,
                self.gateway_transport,
                self.generations,
                self._find_outsider,
            )
            self.wan = WanPool(wan, self.lan_servers)
            self.wan.gossip.on_event(self._update_older_servers)
            self.listener.gossip = gossip_handlers(self.wan.gossip)
            wan_port = await self.wan.start()
        options = config.lan or PoolOptions(timing=LOCAL if config.fast else LAN)
        tags, admit = self._gossip_tags(wan_port), functools.partial(self._check_admission, "")
        settings = options.settings(
            config.node_name, config.advertise, config.gossip_port, tags, admit, self._find_outsider
        )
        self.segments.create(config.segments, settings, self._check_admission, directory, options.rejoin_after_leave)
        for pool in self.segments.pools.values():  # First, as other servers ask for them once they see this one.
            pool.on_event(self._on_segment_event)
            await pool.start()
        snapshot_path = directory / "local.snapshot" if directory else None
        self._gossip = Gossip(settings, options.bind or config.bind, snapshot_path, options.rejoin_after_leave)
        self._gossip.on_event(self._on_gossip_event)
        await self._gossip.start()
        if self._leader_loop is not None:  # A single server may lead already, and have a new address.
            self._leader_loop.on_member_event(MemberEvent(EventKind.JOIN, self._gossip.local))
        self.spawn("rejoining the pool", self._rejoin)
        pools = list(self.lan_pools.values()), self.wan.gossip if self.wan is not None else None
        self.spawn("advertising the state in tags", lambda: self._advertiser.run(*pools))
        if config.segments:
            ask = functools.partial(self.forward, "Status.Segments", Empty())
            self.spawn("joining the segments", lambda: self.segments.join_servers_forever(self.servers, ask))

    @property
    def has_namespaces(self) -> bool:
        """Whether namespaces are enabled in this server's state."""
        return self.fsm.store.namespaces.enabled

    def _find_outsider(self, member: Member) -> str:
        """A member of this server's Raft is none: it may not have applied a new generation yet."""
        is_in_raft = any(server.id == member.tags.get("id") for server in self.raft.servers)
        return "" if is_in_raft else check_generation(self.generations, member)

    def _check_admission(self, segment: str, member: Member) -> str:
        config = self.config
        is_new = segment and not self.fsm.store.catalog.has_node(member.name) and parse_server(member) is None
        if is_new and (older := find_older_servers(self, LogFormat.RELEASE_0_8)):  # Their leader would remove it.
            advice = f"upgrade {', '.join(older)} first"
            return f"Member '{member.name}' is in a segment, which needs newer servers: {advice}"
        port = next((item.port for item in config.segments if item.name == segment), config.gossip_port)
        return check_admission(self.node_name, config.node_id, self.datacenter, member, config.advertise, port, segment)

    async def _rejoin(self) -> None:
        await asyncio.gather(*(pool.rejoin() for pool in self.lan_pools.values()))

    def spawn(self, name: str, run: Callable[[], Awaitable[None]]) -> None:
        """Run `run()` until it is done or this server stops; restart it when it fails."""
        self._tasks.keep(name, run)

    async def stop(self) -> None:
        """Stop without leaving the cluster."""
        if self._stopped:
            return
        self._stopped = True
        await self.listener.finish_writes()
        if self._bootstrap is not None:
            await self._bootstrap.stop()
        if self._leader_loop is not None:
            await self._leader_loop.close()
        await self._tasks.close()
        if self.acl.remote_tokens is not None:
            await self.acl.remote_tokens.close()
        if self.wan is not None:
            await self.wan.stop()
        for pool in (self.lan_pools or self.segments.started).values():
            await pool.stop()
        if "credentials" in vars(self):
            await self.credentials.close()
        await self.listener.stop()
        if self._raft is not None:
            await self._raft.stop()
        await self.reader.cache.tasks.close()
        await self.pool.close()
        if self.gateway_transport is not None:
            await self.gateway_transport.close()

    def set_snapshot_timing(self, timing: SnapshotTiming) -> None:
        """Set when to take snapshots and how much of the log they leave."""
        raft = self.raft
        raft.config = replace(
            raft.config,
            snapshot_interval=timing.interval,
            snapshot_threshold=timing.threshold,
            trailing_logs=timing.trailing_logs,
        )

    async def leave(self) -> None:
        """Leave the cluster: hand over leadership and wait until this server is removed; then call `stop`."""
        raft = self.raft
        others = [server for server in raft.servers if server.id != self.config.node_id]
        if raft.is_leader and others:
            try:
                await raft.transfer_leadership(timeout=5.0)
            except (RaftError, ConfigurationError) as error:
                log.warning("failed to transfer leadership: %s", error)
        pools = [self.wan.leave()] if self.wan is not None else []
        await asyncio.gather(*pools, *(pool.leave() for pool in self.lan_pools.values()))
        deadline = time.monotonic() + 5.0
        while others and time.monotonic() < deadline:
            if self.config.node_id not in {server.id for server in raft.servers}:
                break
            await asyncio.sleep(0.05)

    # Components

    @functools.cached_property
    def credentials(self) -> "Verifier":
        """Verifies logins; loaded only with ACLs, as the token parsers take 2 MB."""
        from server.acl.login.verifier import Verifier

        return Verifier()

    @functools.cached_property
    def raft(self) -> RaftNode:
        """This server's Raft node."""
        assert self._raft is not None
        return self._raft

    def servers(self) -> list[ServerInfo]:
        """Return the servers of this datacenter in the pool."""
        infos = filter(None, map(parse_server, self.lan_servers()))
        return drop_former_names([info for info in infos if info.datacenter == self.datacenter])

    def _on_leader_change(self, leader: RaftServer | None) -> None:
        if leader is not None and self.fsm.history is not None:
            self.fsm.history.record_leader(self.fsm.store, leader.id, self._find_name(leader.id))
        if leader is None:
            return
        is_leader = leader.id == self.config.node_id
        log.info("New leader elected: payload=%s", self.node_name if is_leader else self._find_name(leader.id))
        if is_leader:
            self.announce_leader(self.node_name)
            self.on_leadership_start()

    def _find_name(self, server_id: str) -> str:
        return next((info.name for info in self.servers() if info.id == server_id), server_id)

    # Gossip

    def _on_segment_event(self, event: Event) -> None:
        if isinstance(event, MemberEvent):
            member, segment = event.member, event.member.tags.get("segment")
            log.info("serf: %s: %s %s segment=%s", event.kind.value, member.name, member.address, segment)
            if self._leader_loop is not None and member.tags.get("role") != SERVER_ROLE:
                self._leader_loop.on_member_event(event)

    def _on_gossip_event(self, event: Event) -> None:
        if isinstance(event, UserEvent):
            self.agent_streams.on_user_event(event)
        if not isinstance(event, MemberEvent):
            return
        log.info("serf: %s: %s %s", event.kind.value, event.member.name, event.member.address)
        if self._leader_loop is not None:
            self._leader_loop.on_member_event(event)
        server = parse_server(event.member)
        if server is None and event.kind is not EventKind.UPDATE:
            return
        if server is not None and event.kind is EventKind.FAILED:
            self.pool.check_liveness(server.address)
        if server is not None:
            self.segments.on_server_event()
            self.agent_streams.on_server_event()
            self.fsm.store.watches.fire([topics.READY_SERVERS])
        if self.wan is not None:
            self.wan.on_lan_event(event)
        self._update_older_servers(event)
        self._update_raft_pool()
        if self._bootstrap is not None:
            self._bootstrap.check()

    def _update_older_servers(self, event: Event) -> None:
        if isinstance(event, MemberEvent):
            self.pool.older_servers = list_older_addresses((*self.lan_servers(), *self.wan_members()))

    # Calls

    def call(self, method: str, args: Wire, finish: Finish | None = None) -> Coroutine[Any, Any, Any]:
        """Handle a call or forward it to the leader; see `dispatch`. Raises RpcError."""
        _CALLS.add()
        return dispatch(self, method, args, finish=finish)

    async def _handle_remote_call(
        self, method: str, args: Any, finish: Finish | None = None, passed: ForwardingInfo = NOT_FORWARDED
    ) -> Any:
        if not self._serving.is_set():
            await self._wait_until_serving()
        return await dispatch(self, method, args, passed=passed, finish=finish)

    async def _serve_views(self, read: Read, write: Write, client: str) -> None:
        await self._serving.wait()
        await self.views.serve(read, write, client)

    async def _wait_until_serving(self) -> None:
        """Hold calls that arrive between opening the port and reading the disk. Raises RpcError."""
        if not self._serving.is_set():
            try:
                async with asyncio.timeout(self.limits.hold_timeout):
                    await self._serving.wait()
            except TimeoutError:
                raise NoLeader() from None

    async def forward(self, method: str, args: Wire, address: str, passed: ForwardingInfo = NOT_FORWARDED) -> Any:
        """Call a method of another server, unless that is too old to understand all of the call."""
        check_receiver(args, lambda: self._find_log_format(address))
        usage = USAGE.get()
        if usage is not None:
            passed = ForwardingInfo(passed.final, passed.datacenters, usage.address, passed.is_own)
        try:
            return hide_bound_services(args, await self.pool.call(address, method, args, passed=passed))
        except (NoLeader, ConnectionError):
            if self.wan is not None:
                self.wan.mark_failed(address)
            raise

    def _find_log_format(self, address: str) -> int | None:
        members = [*self.lan_servers(), *(self.wan.gossip.members() if self.wan is not None else ())]
        return find_log_format(members, address.rpartition("/")[2])  # Without the name prefix of a gateway route.

    async def _require_snapshot_right(self, request: SnapshotRequest) -> None:
        """Check the permission to save or restore, before an archive fills the disk. Raises RpcError."""
        if request.datacenter.lower() != self.datacenter.lower():
            return  # Only the servers there have all of their tokens.
        await self._wait_until_serving()
        if not self.acl.ready:
            return  # This server has no tokens yet; the leader will check.
        try:
            await snapshot.require_snapshot_right(self, request.token)
        except RpcError:
            if self.raft.is_leader:
                raise
            await asyncio.sleep(TOKEN_REPLICATION_DELAY)
            await snapshot.require_snapshot_right(self, request.token)

    async def snapshot(self, request: SnapshotRequest, archive: IO[bytes]) -> tuple[SnapshotResponse, IO[bytes]]:
        """Save or restore the whole state, here or on the leader. Raises RpcError."""
        if request.datacenter.lower() != self.datacenter.lower():
            return await self._forward_snapshot(request, archive)
        await self._wait_until_serving()
        stale = request.allow_stale and request.op == snapshot_stream.SAVE
        deadline = time.monotonic() + self.limits.hold_timeout
        while True:
            leader = self.raft.leader
            if (stale and self.raft.has_caught_up) or (self.raft.is_leader and self.raft.ready_for_reads):
                return await snapshot.handle_snapshot(self, request, archive)
            if leader is not None and leader.address and not self.raft.is_leader and not request.final:
                forwarded = msgspec.structs.replace(request, final=True)
                try:
                    return await self._snapshot_client.send(leader.address, forwarded, archive)
                except ConnectionError as error:
                    raise RpcError(f"{FORWARDED}{error}") from None
            if time.monotonic() >= deadline:
                raise NoLeader()
            await asyncio.sleep(self.limits.hold_timeout / 64)

    async def wait_until_reconciled(self) -> None:
        """Wait briefly until the members are in the catalog."""
        if self._leader_loop is not None:
            await self._leader_loop.wait_until_reconciled(RECONCILE_TIMEOUT)

    async def _forward_snapshot(
        self, request: SnapshotRequest, archive: IO[bytes]
    ) -> tuple[SnapshotResponse, IO[bytes]]:
        if request.final or request.datacenters >= MAX_DATACENTERS:
            raise NoPathToDatacenter()
        forwarded = msgspec.structs.replace(request, datacenters=request.datacenters + 1)
        for address in self.route(request.datacenter):
            try:
                return await self._snapshot_client.send(address, forwarded, archive)
            except ConnectionRefusedError:
                continue  # Nothing was sent: another server may be tried.
            except ConnectionError as error:
                raise RpcError(f"{FORWARDED}{error}") from None
        raise NoPathToDatacenter()

    async def restart_leadership(self) -> None:
        """Restart the leader's tasks on a state that was replaced."""
        if self._leader_loop is not None:
            try:
                await self._leader_loop.restart()
            except TimeoutError:
                raise RpcError("the snapshot is restored, but the leader did not resume its tasks in time") from None
            self.on_leadership_start()

    def _on_raft_connection(self, connection: socket.socket, data: bytes) -> None:
        if self._raft is not None and self._serving.is_set():
            self._raft.accept(connection, data)
        else:
            connection.close()  # The other side dials again.

    async def _apply(self, kind: int, request: Any) -> Any:
        return await self.raft.propose(encode_command(CommandType(kind), request))

    # For endpoints

    def uuid(self) -> str:
        """Return a new random UUID."""
        return str(uuid.uuid4())

    def random(self) -> float:
        """Return a random number in [0, 1)."""
        return random.random()

    def now_nanoseconds(self) -> int:
        """Return the wall-clock time."""
        return time.time_ns()

    def server_members(self) -> list[ServerMember]:
        """Return the servers of this datacenter in the pool."""
        return [
            ServerMember(
                info.id,
                info.name,
                info.address,
                info.status.name.lower(),
                info.build,
                info.raft_version,
                read_replica=not info.voter,
                grpc_tls=info.grpc_tls,
                log_format=info.log_format,
                release=info.release,
                segments=info.segments,
                generation=info.generation,
            )
            for info in self.servers()
        ]

    def other_servers(self) -> set[str]:
        """Return `ip:port` of the other servers; after a restart, Raft knows them before the gossip pool does."""
        members = {member.address for member in self.server_members() if member.status == "alive"}
        return members.union(server.address for server in self.raft.servers) - {self._rpc_address()}

    def survivors(self) -> list[str]:
        """Return `ip:port` of servers with the state of a cluster, while this one is new and not yet a member."""
        return self._bootstrap.survivors if self._bootstrap is not None else []

    # For the agent

    @property
    def management_secret(self) -> str:
        """The secret of a management token that servers share through the state; "" without ACLs."""
        return self.fsm.store.metadata.value(MANAGEMENT_SECRET_KEY) if self.acl.enabled else ""

    @property
    def proxy_key(self) -> bytes | None:
        """The key with which all servers sign what proxies present; None until a leader has created it."""
        return self.fsm.store.metadata.value(PROXY_KEY).encode() or None if self.acl.enabled else b""

    def set_limits(self, connections: int, call_timeout: float, largest_write: int = 0) -> None:
        """Set limits: connections per address, seconds for calls to other servers, and bytes of a client's write."""
        self.listener.max_request = max(MAX_REQUEST, 2 * largest_write)
        self.listener.max_per_client = connections
        self.pool.call_timeout = call_timeout

    async def query(self, name: str, payload: bytes, members: Collection[str] | None = None) -> dict[str, bytes]:
        """Send a query to all members of the datacenter or to some; return the responses by member."""
        by_gossip, attached = await asyncio.gather(
            self.query_pools(name, payload, members), query_servers(self, name, payload, members)
        )
        return attached | by_gossip

    async def query_attached(self, name: str, payload: bytes, members: Collection[str] | None) -> dict[str, bytes]:
        """The same for the agents that are attached to this server."""
        return await self.agent_streams.query(name, payload, members)

    def stats(self) -> dict[str, dict[str, str]]:
        """Return statistics in the format of `consul info`."""
        leader = self.raft.leader
        return {
            "consul": {
                "acl": "enabled" if self.acl.enabled else "disabled",
                "bootstrap": str(self.config.bootstrap and not self.config.fast).lower(),
                "known_datacenters": str(len(self.datacenters())),
                "leader": str(self.raft.is_leader).lower(),
                "leader_addr": leader.address if leader else "",
                "server": "true",
            },
            "raft": self.raft.stats(),
            "serf_lan": self.gossip.stats(),
            **({"serf_wan": self.wan.gossip.stats()} if self.wan is not None else {}),
        }
