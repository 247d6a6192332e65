"""`Client`: an agent that is not a server. It finds the servers by gossip, or attaches to one, and calls them."""

import asyncio
import logging
import math
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import IO, Any

from agent.cluster.attachment.driver import Attachment
from agent.cluster.attachment.pool import RelayingPool
from agent.cluster.attachment.targets import to_server_address
from agent.cluster.stale_reads import StaleReads
from agent.cluster.views.reads import ViewReads
from eventloop.backoff import pause_before_retry
from eventloop.offload import run_or_offload
from eventloop.tasks import Tasks
from gossip.attached_members import compose_member
from gossip.consul import (
    NAMESPACES_TAG,
    NEW_LEADER_EVENT,
    check_admission,
    check_generation,
    client_tags,
    find_log_format,
    list_older_addresses,
    parse_server,
    select_usable,
)
from gossip.core import LAN, LOCAL, EventKind, Member, MemberEvent, Status, UserEvent
from gossip.driver import Event, Gossip, JoinError
from gossip.options import PoolOptions
from model.codec.wire import Wire
from model.compat.log_formats import LogFormat
from model.compat.newer_fields import check_receiver
from model.errors import FORWARDED, NoLeader, NoServers, RateLimited, RpcError, ServerConnectionFailed, TooManyReads
from model.go.text import go_quote
from model.membership import ALL_SEGMENTS
from model.metrics import METRICS
from model.structs.base import Empty, Query
from model.structs.catalog_rpc import MissingNamesRequest, MissingNamesResponse
from model.structs.operator import SnapshotRequest, SnapshotResponse
from model.token_bucket import TokenBucket
from rpc import snapshot_stream
from rpc.caller import Finish
from rpc.dial import Dialer, choose_source
from rpc.long_poll import OnEnd, OnReply, SubscribingCaller
from rpc.pool import Pool
from rpc.replies import Waiter
from rpc.router import Router, is_retryable, reset_index
from rpc.security import Security

log = logging.getLogger("lictor.client")

_CATALOG_PREFIXES = ("Catalog.", "Txn.")
"""Calls that may change the catalog, if they are writes."""
_CALLS = METRICS.counter("client.rpc")
_EXCEEDED = METRICS.counter("client.rpc.exceeded")
_FAILED = METRICS.counter("client.rpc.failed")


def _to_rpc_error(error: RpcError | ConnectionError) -> RpcError:
    """Return the error for the caller when no server answered."""
    _FAILED.add()
    if isinstance(error, RpcError):
        return error.prefixed("" if isinstance(error, NoServers) else FORWARDED)
    return ServerConnectionFailed(f"{FORWARDED}{error}")


@dataclass
class ClientConfig:
    """A client agent's settings.

    If `data_dir` is None, nothing is stored on disk. With `remember`, stale reads are answered from the last replies
    while no server is reachable. Without `has_views`, every blocking query goes to a server. Without `has_gossip`, the
    agent attaches with its `token` to a server, by default at `server_port`.
    """

    node_name: str
    node_id: str
    datacenter: str = "dc1"
    build: str = "1.16.4"
    bind: str = "127.0.0.1"
    advertise: str = "127.0.0.1"
    gossip_port: int = 8301
    lan: PoolOptions | None = None
    segment: str = ""
    has_gossip: bool = True
    server_port: int = 8300
    token: Callable[[], str] = lambda: ""
    reconnect: str = ""
    data_dir: Path | None = None
    fast: bool = False
    hold_timeout: float = 7.0
    rate: float = 0.0
    burst: int = 1000
    remember: bool = True
    has_views: bool = True
    extra_tags: dict[str, str] = field(default_factory=dict)
    security: Security = field(default_factory=Security)


class Client(SubscribingCaller):
    """A client agent. Implements `agent.cluster.delegate.Delegate`, like `server.server.Server`."""

    is_server = False

    def __init__(self, config: ClientConfig) -> None:
        self.config = config
        self.datacenter = config.datacenter
        self.node_name = config.node_name
        self.router = Router(random.Random(), self._start_probe)
        is_only_address = config.has_gossip and (config.lan is None or config.lan.bind in ("", config.bind))
        self.dialer = Dialer(choose_source(config.bind, is_only_address), config.security)
        self.pool = Pool(self.dialer) if config.has_gossip else RelayingPool(self.dialer, self.router)
        self._snapshot_client = snapshot_stream.SnapshotClient(self.dialer)
        self._stale = StaleReads(self.router, self.pool.call, config.hold_timeout, config.remember, self.pool.is_busy)
        self.store_reply = self._stale.store_reply
        self.record_reply = self._stale.record_reply
        self.views = ViewReads(self)
        self.gossip = self._create_membership()
        self.lan_pools = {} if isinstance(self.gossip, Attachment) else {config.segment: self.gossip}
        self.gossip.on_event(self._on_gossip)
        self.limit_calls(config.rate, config.burst)
        self.last_write = -math.inf
        """The `time.monotonic` time of the last catalog write through this agent."""
        self.has_namespaces = False
        self._log_formats: dict[str, int] = {}
        """By server address, as of the last event of gossip; `_find_log_format` parses the present tags."""
        self._started = False
        self._stopped = False
        self._tasks = Tasks(log)

    def _create_membership(self) -> Gossip | Attachment:
        config = self.config
        tags = client_tags(config.node_id, config.datacenter, config.build, config.reconnect)
        tags |= {"segment": config.segment, **config.extra_tags}
        if not config.has_gossip:
            member = compose_member(config.node_name, config.node_id.lower(), config.advertise, config.datacenter, tags)
            return Attachment(member, self.pool, self.router, config.token)
        options = config.lan or PoolOptions(timing=LOCAL if config.fast else LAN)
        find_outsider = partial(check_generation, config.security.generations)
        settings = options.settings(
            config.node_name, config.advertise, config.gossip_port, tags, self._admit, find_outsider
        )
        snapshot = config.data_dir / "serf" / "local.snapshot" if config.data_dir else None
        return Gossip(settings, options.bind or config.bind, snapshot, options.rejoin_after_leave)

    def _admit(self, member: Member) -> str:
        config = self.config
        return check_admission(
            self.node_name,
            config.node_id,
            self.datacenter,
            member,
            config.advertise,
            config.gossip_port,
            config.segment,
        )

    async def start(self) -> None:
        """Start gossip and rejoin the pool. Raises OSError when the port is in use."""
        for pool in self.lan_pools.values():
            await pool.start()
            self._tasks.run("rejoining the cluster", pool.rejoin())
        self._started = True

    async def stop(self) -> None:
        """Stop without leaving."""
        if self._stopped or not self._started:
            return
        self._stopped = True
        await self._tasks.close()
        await self.views.close()
        await self._stale.close()
        await self.gossip.stop()
        await self.pool.close()

    async def leave(self) -> None:
        """Leave the datacenter."""
        if isinstance(self.gossip, Attachment):
            await self.gossip.leave(self.call_servers)
        else:
            await self.gossip.leave()

    def assume_namespaces(self) -> None:
        """Take namespaces as enabled until the first server's tags are known."""
        self.has_namespaces |= not any(member.status is Status.ALIVE for member in self.gossip.servers())

    def _on_gossip(self, event: Event) -> None:
        if isinstance(event, UserEvent) and event.name == NEW_LEADER_EVENT:
            log.info("New leader elected: payload=%s", event.payload.decode(errors="replace"))
        if isinstance(event, MemberEvent):
            log.info("serf: %s: %s %s", event.kind.value, event.member.name, event.member.address)
            server = parse_server(event.member)
            if server is None and event.kind is not EventKind.UPDATE:
                return
            if server is not None and event.kind is EventKind.FAILED:
                self.pool.check_liveness(server.address)
            generations = self.config.security.generations
            if server is not None and server.status is Status.ALIVE:
                generations.follow(server.datacenter, server.generation)
            if alive := [member for member in self.gossip.servers() if member.status is Status.ALIVE]:
                self.has_namespaces = any(NAMESPACES_TAG in member.tags for member in alive)
            if not self.config.has_gossip:
                return  # Its only server is the one that it is attached to.
            self.pool.older_servers = list_older_addresses(self.gossip.servers())
            if isinstance(self.gossip, Gossip):
                self.gossip.forget_outsiders()
            servers = select_usable(generations, filter(None, map(parse_server, self.gossip.servers())))
            self._log_formats = {
                info.address: info.log_format
                for info in servers
                if info.status in (Status.ALIVE, Status.LEAVING) and info.datacenter == self.datacenter
            }
            self.router.update(self._log_formats)

    def _start_probe(self, address: str) -> None:
        self._tasks.run("testing a server", self._probe(address))

    async def _probe(self, address: str) -> None:
        """Change to a server if it responds: gossip may work while its RPC port does not."""
        try:
            await self.pool.call(address, "Status.Ping", Empty())
        except (RpcError, ConnectionError) as error:
            log.debug("not changing to a server: address=%s error=%s", address, error)
            self.router.mark_failed(address)
        else:
            self.router.prefer(address)

    def limit_calls(self, rate: float, burst: int) -> None:
        """Allow `rate` calls per second (0: unlimited), and bursts of `burst`."""
        self._bucket = TokenBucket(rate, burst, time.monotonic()) if rate > 0 else None

    async def call(self, method: str, args: Wire, finish: Finish | None = None) -> Any:
        """Call a server; retry for a while when there is no leader or a server is gone. Raises RpcError.

        If `finish` is given, its result is returned instead of the reply; it must have no side effects.
        """
        _CALLS.add()
        if self._bucket is not None and not self._bucket.try_acquire(time.monotonic()):
            _EXCEEDED.add()
            raise RateLimited()
        if isinstance(self.gossip, Attachment):
            args = await self.gossip.prepare_call(method, args, self.config.hold_timeout)
        if isinstance(args, Query):
            return await self.views.call(method, args, finish)
        return await self.call_servers(method, args, finish)

    def subscribe(self, method: str, args: Query, least: float, on_reply: OnReply, on_end: OnEnd) -> Waiter | None:
        """Follow a read at its view; None if it has none, or if a rate limit has to count each query."""
        query = None if self.is_limited else self.views.query(method, args)
        return query.follow(least, on_reply, on_end) if query is not None else None

    @property
    def is_limited(self) -> bool:
        """Whether calls have a rate limit."""
        return self._bucket is not None

    def has_views(self, address: str) -> bool:
        """Return whether blocking queries may use views of the server at `ip:port`."""
        return self.config.has_views and (self._find_log_format(address) or 0) >= LogFormat.RELEASE_0_7

    async def call_servers(self, method: str, args: Wire, finish: Finish | None, is_retry: bool = False) -> Any:
        """Make a call without a view or a rate limit. `is_retry`: the read has lost its connection before."""
        if isinstance(args, Query) and args.allow_stale and not args.require_consistent:
            return await self._stale_call(method, args, finish, is_retry)
        if is_retry:
            args = reset_index(args, ConnectionResetError())
        loop = asyncio.get_running_loop()
        hold = self.config.hold_timeout
        deadline = loop.time() + hold
        is_read = isinstance(args, Query)
        while True:
            if isinstance(self.gossip, Attachment):
                await self.gossip.wait_for_connection(deadline - loop.time())
            address = self.router.pick(loop.time())
            if address is not None and not is_read:
                check_receiver(args, partial(self._find_log_format, address))
            try:
                if address is None:
                    raise NoServers()
                reply = await self.pool.call(address, method, args, finish)
                if finish is None and isinstance(args, Query):
                    self._stale.record_reply(method, args, reply)
                if not is_read and method.startswith(_CATALOG_PREFIXES):
                    self.last_write = time.monotonic()
                return reply
            except (RpcError, ConnectionError) as error:
                if address is not None and not isinstance(error, RpcError):
                    self.router.mark_failed(address)
                elif address is not None and isinstance(error, (TooManyReads, NoLeader)) and is_retryable(error, True):
                    self.router.mark_failed(address)  # Each server has its own limit, and may be cut off alone.
                retry = reset_index(args, error)
                if retry is not args:
                    deadline = loop.time() + hold  # It may have blocked for minutes. Its retry has no index.
                if loop.time() >= deadline or not is_retryable(error, is_read):
                    raise _to_rpc_error(error) from None
                args = retry
            await pause_before_retry(hold / 16 * random.random(), deadline - loop.time())

    async def find_missing_names(self, args: MissingNamesRequest) -> MissingNamesResponse:
        """Ask one server, once. Decline if it lacks the method, or if a rate limit has to count each name.

        Raises RpcError, ConnectionError.
        """
        address = self.router.pick(asyncio.get_running_loop().time())
        if address is None or self.is_limited:
            return MissingNamesResponse()
        log_format = self.gossip.log_format if isinstance(self.gossip, Attachment) else self._log_formats.get(address)
        if (log_format or 0) < LogFormat.RELEASE_0_9:
            return MissingNamesResponse()
        _CALLS.add()
        reply: MissingNamesResponse = await self.pool.call(address, "Internal.MissingNames", args)
        return reply

    def _find_log_format(self, address: str) -> int | None:
        if isinstance(self.gossip, Attachment):
            return self.gossip.log_format
        return find_log_format(self.gossip.servers(), address)

    async def _stale_call(self, method: str, args: Query, finish: Finish | None, is_retry: bool) -> Any:
        """Make a read that any server may answer, or return the last reply when none can. Raises RpcError."""
        try:
            reply = await self._stale.read(method, args, is_retry)
        except (RpcError, ConnectionError) as error:
            raise _to_rpc_error(error) from None
        return reply if finish is None else await run_or_offload(lambda: finish(reply))

    async def snapshot(self, request: SnapshotRequest, archive: IO[bytes]) -> tuple[SnapshotResponse, IO[bytes]]:
        """Ask a server to save or restore the whole state. Raises RpcError."""
        address = self.router.pick(asyncio.get_running_loop().time())
        if address is None:
            raise NoServers()
        try:
            return await self._snapshot_client.send(address, request, archive)
        except ConnectionError as error:
            self.router.mark_failed(address)
            raise ServerConnectionFailed(f"{FORWARDED}{error}") from None

    def set_limits(self, connections: int, call_timeout: float, largest_write: int = 0) -> None:
        """Set the call timeout in seconds. `connections` is ignored: a client has no RPC port."""
        self.pool.call_timeout = call_timeout

    async def join(self, addresses: list[str]) -> int:
        """Join the pool, or attach to a server, at these addresses. Raises JoinError."""
        if not (config := self.config).has_gossip:
            addresses = [to_server_address(item, config.server_port, config.gossip_port) for item in addresses]
        return await self.gossip.join(addresses)

    async def lan_members(self, segment: str = ALL_SEGMENTS) -> list[Member]:
        """Return the members of this agent's segment; without gossip, itself and the servers. Raises RpcError."""
        if segment not in ("", ALL_SEGMENTS, self.config.segment):
            raise RpcError(f"segment {go_quote(segment)} not found: a client knows only its own")
        return await self.gossip.list_members()

    def wan_members(self) -> list[Member]:
        """Return an empty list: a client is not in the WAN pool."""
        return []

    async def join_wan(self, addresses: list[str]) -> int:
        """Raise JoinError: only servers are in the WAN pool."""
        raise JoinError("Must be a server to join WAN cluster")

    def force_leave(self, name: str, prune: bool = False, wan: bool = False) -> bool:
        """Mark a failed member as left; False when no member has that name."""
        return not wan and any(pool.force_leave(name, prune) for pool in self.lan_pools.values())

    async def save_members(self) -> None:
        """Write the snapshots of the gossip pools now, from which the next start joins."""
        for pool in self.lan_pools.values():
            await pool.write_snapshot()

    def stats(self) -> dict[str, dict[str, str]]:
        """Return statistics in the form of `consul info`."""
        return {
            "consul": {"known_servers": str(len(self.router.servers)), "server": "false"},
            "serf_lan" if self.config.has_gossip else "attachment": self.gossip.stats(),
        }
