"""Cluster bootstrap: `bootstrap_expect` servers have found each other, and none of them is in a cluster.

No server begins before every other server that the pool shows alive has confirmed that: two new servers beside an old
one would otherwise elect a leader with an empty log, and accept writes. Of those with that setting, the one with the
lowest ID writes the first configuration and requests the others' votes; those get everything else from it.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, Protocol

from eventloop.backoff import Backoff
from eventloop.tasks import Tasks
from gossip.consul import ServerInfo
from gossip.core import Status
from model.codec.wire import Wire
from model.errors import RpcError
from model.structs.base import Empty
from model.structs.catalog_rpc import DCSpecificRequest
from server.raft.driver import RaftNode
from server.raft.errors import CannotBootstrap
from server.raft.node_config import Server

log = logging.getLogger("lictor.server")

CALL_TIMEOUT = 3.0
MIN_RETRY_DELAY, MAX_RETRY_DELAY = 0.25, 5.0
"""Seconds between rounds of calls; doubled while nothing changes."""


class PeerReport(NamedTuple):
    """A server's report: the members of its cluster (none while it is new), and its disk's name ("" for Consul)."""

    peers: Sequence[str]
    disk: str


def find_mismatch(servers: Iterable[ServerInfo], expect: int) -> str:
    """Return why these servers cannot form a cluster; "" when they can, once there are enough."""
    for info in servers:
        if info.bootstrap and expect > 1:
            return f"member {info.name} has bootstrap mode, disabling our expect mode"
        if info.expect not in (0, expect) and not (expect == 1 and info.bootstrap):
            return f"member {info.name} expects {info.expect} servers, this server expects {expect}"
    return ""


def find_obstacle(servers: Iterable[ServerInfo], reports: dict[str, PeerReport | Exception]) -> str:
    """Return why bootstrapping is not possible, given the servers' reports by ID; "" when nothing prevents it."""
    for info in servers:
        peer_report = reports[info.id]
        if isinstance(peer_report, Exception):
            return f"cannot ask {info.name} at {info.address} whether a cluster already exists: {peer_report}"
        if peer_report.peers and not peer_report.disk:
            return (
                f"{info.name} at {info.address} is a Consul server and belongs to a cluster: this server follows "
                "its leader as soon as that adds it, and does not bootstrap its own cluster"
            )
        if peer_report.peers:
            return (
                f"existing Raft peers reported by {info.name} at {info.address} ({', '.join(peer_report.peers)}): "
                "this server waits for their leader to add it"
            )
        if not peer_report.disk:
            return f"{info.name} at {info.address} is a Consul server, and cannot start a cluster with this one"
    return ""


def _is_clustered(peer_report: PeerReport | Exception) -> bool:
    return isinstance(peer_report, PeerReport) and bool(peer_report.peers and peer_report.disk)


class Forwarder(Protocol):
    """The interface for calling other servers."""

    async def forward(self, method: str, args: Wire, address: str) -> object:
        """Call a method of the server at an address."""


class Bootstrap:
    """Bootstraps a cluster when it is time; `check` starts an attempt. `servers` lists the servers in the gossip pool.

    With an `expect` of 0 this server only joins: it looks for a cluster and creates none.
    """

    def __init__(
        self, raft: RaftNode, expect: int, forwarder: Forwarder, servers: Callable[[], list[ServerInfo]]
    ) -> None:
        self._raft = raft
        self._expect = expect
        self._forwarder = forwarder
        self._servers = servers
        self._tasks = Tasks(log)
        self._task: asyncio.Task[None] | None = None
        self._last_warning = ""
        self._pool_changed = False
        """True if the pool has changed since the servers were last listed."""
        self.survivors: list[str] = []
        """`ip:port` of the servers that last reported being in a cluster."""

    def check(self) -> None:
        """Start an attempt, unless one is in progress."""
        self._pool_changed = True
        if self._raft.is_new and (self._task is None or self._task.done()):
            self._task = self._tasks.keep("the bootstrap", self._run)

    async def stop(self) -> None:
        """Cancel the attempt in progress."""
        await self._tasks.close()

    def _warn_once(self, text: str) -> None:
        """Log a warning, unless it repeats the previous one."""
        if text != self._last_warning:
            self._last_warning = text
            log.warning("%s", text)

    async def _run(self) -> None:
        backoff = Backoff(MIN_RETRY_DELAY, MAX_RETRY_DELAY)
        while self._raft.is_new:
            self._pool_changed = False
            voters = [info for info in self._servers() if info.status is Status.ALIVE and info.voter]
            reports = dict(zip((info.id for info in voters), await self._collect_reports(voters), strict=True))
            self.survivors = [info.address for info in voters if _is_clustered(reports[info.id])]
            if self._pool_changed:
                continue
            if not self.survivors:
                if not self._expect or len(voters) < self._expect:
                    return  # The next event of the pool starts another attempt.
                if reason := find_mismatch(voters, self._expect):
                    self._warn_once(reason)
                    return
            founders = [info.id for info in voters if info.expect or info.bootstrap]
            if reason := find_obstacle(voters, reports):
                self._warn_once(reason)
            elif min(founders, default="") == self._raft.id and self._raft.is_new:
                await self._bootstrap(voters, reports)
                return
            await asyncio.sleep(backoff.next_delay())

    async def _collect_reports(self, servers: list[ServerInfo]) -> list[PeerReport | Exception]:
        async def fetch(info: ServerInfo) -> PeerReport | Exception:
            if info.id == self._raft.id:
                return PeerReport((), self._raft.disk)
            try:
                async with asyncio.timeout(CALL_TIMEOUT):
                    peers = await self._forwarder.forward("Status.Peers", DCSpecificRequest(), info.address)
                    stats = await self._forwarder.forward("Status.RaftStats", Empty(), info.address)
            except (RpcError, OSError, TimeoutError) as error:
                return error
            return PeerReport(peers or (), getattr(stats, "disk", ""))  # type: ignore[arg-type]

        return await asyncio.gather(*(fetch(info) for info in servers))

    async def _bootstrap(self, servers: list[ServerInfo], reports: dict[str, PeerReport | Exception]) -> None:
        addresses = ",".join(info.address for info in servers)
        log.info("found expected number of peers, attempting bootstrap: peers=%s", addresses)
        disks = {name: peer_report.disk for name, peer_report in reports.items() if isinstance(peer_report, PeerReport)}
        try:
            await self._raft.bootstrap([Server(info.id, info.address, disk=disks[info.id]) for info in servers])
        except CannotBootstrap:
            pass  # Another server was faster.
