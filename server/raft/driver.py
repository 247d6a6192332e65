"""`RaftNode`, the server's interface to consensus: it proposes, confirms reads and applies what is committed.

The log, its flushes, the clock and the peers belong to the engine (`server.raft.engine`), which runs beside this event
loop: see `server.raft.engine_host`. Heartbeats and votes thus continue even if this loop is blocked; role, leader and
members are as of the engine's last message.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import socket
import time
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

import msgspec

from model.metrics import METRICS
from server.raft import link
from server.raft.applier import Applier
from server.raft.chunking import split
from server.raft.engine_host import EngineHost
from server.raft.errors import ConfigurationError, LeadershipLost, NotLeader, ProposalTimeout, Stopped
from server.raft.node_config import RaftConfig, Server, StateMachine, clock
from server.raft.pending_proposals import PendingProposals
from server.raft.proposal_batcher import ProposalBatcher
from server.raft.protocol import messages as m
from server.raft.protocol.confchange import MembershipChange
from server.raft.protocol.messages import Configuration
from server.raft.snapshot_scheduler import SnapshotScheduler
from server.raft.storage.initial_state import recover

log = logging.getLogger("lictor.raft")

_PROPOSED = METRICS.counter("raft.apply")
_BARRIERS = METRICS.counter("raft.barrier")
_COMMIT_TIMES = METRICS.sample("raft.commitTime")
_VERIFIED = METRICS.counter("raft.verify_leader")
_BECAME_LEADER = METRICS.counter("raft.state.leader")
_BECAME_FOLLOWER = METRICS.counter("raft.state.follower")
_BECAME_CANDIDATE = METRICS.counter("raft.state.candidate")

MAX_ENTRY_BYTES = 4 << 20
"""Maximum size in bytes of a single-entry command; a larger one is split into chunks."""
LEADER_WAIT = 4.0
"""Seconds that a server waits for a leader after starting: on a busy machine, finding one takes a while."""
REPORT_BYTES = 512 << 10
"""Progress is reported to the engine at the latest after this many bytes of applied commands."""
MAX_UNCONFIRMED = 2.0
"""Seconds without an echo from a majority, normally reported every second, after which a leader stops serving reads.

This machine may have been paused, and the others may have elected a new leader.
"""
UNKNOWN_AGE = 365 * 86400.0
"""The staleness of a server that has not been up to date since it started.

It exceeds any bound that a client sets, but not DNS's default, so that DNS keeps working without a quorum.
"""
_LEADER = "Leader"


class RaftNode:
    """A server's part in consensus; every method is called from the event loop."""

    def __init__(
        self, *, node_id: str, engine_host: EngineHost, fsm: StateMachine, config: RaftConfig, disk: str = ""
    ) -> None:
        self.id = node_id
        self.disk = disk
        self.config = config
        self._engine_host = engine_host
        self._fsm = fsm
        self._send: Callable[[link.EngineRequest], None]
        self._pending = PendingProposals(asyncio.get_running_loop())
        self._batcher = ProposalBatcher(lambda request: self._send(request))
        self._applier = Applier(fsm, engine_host.snapshots, self._on_progress, self._fail)
        self._snapshotter = SnapshotScheduler(engine_host.snapshots, fsm, self._applier, self._on_snapshot)
        self._chunked_proposal_lock = asyncio.Lock()
        self._status = link.Status("Follower", 0, "", Configuration(), 0, True)
        self._engine_stats = link.EngineStats(0.0, 0, 0, 0, 0, 0, 0.0)
        self._stats_received_at = 0.0
        """When the last statistics arrived."""
        self._started_at = clock()
        self._current_at = 0.0
        """When the state here was last known to be as new as the leader's; 0 if never since the start."""
        self._leading_since = 0.0
        self._reported_bytes = 0
        self._is_open = False
        self._stopped = False
        self._closed = False
        self._on_leadership: list[Callable[[bool], None]] = []
        self._on_leader_change: list[Callable[[Server | None], None]] = []
        self.failed: asyncio.Future[BaseException] | None = None

    # Lifecycle

    async def start(self, recover_with: Configuration | None = None) -> None:
        """Read the disk and start; `recover_with`, if given, replaces the members on disk.

        Raises:
            CorruptLog: the log or the newest snapshot is damaged.
            ConfigurationError: there is no state to recover.
        """
        loop = asyncio.get_running_loop()
        self.failed = loop.create_future()
        if recover_with is not None:
            with contextlib.closing(self._engine_host.storage()) as storage:
                await loop.run_in_executor(None, recover, storage, self._engine_host.snapshots, self._fsm, recover_with)
        self._ready: asyncio.Future[None] = loop.create_future()
        self._send = await self._engine_host.start(self.id, self.disk, self.config, self._on_event)
        await self._ready

    async def stop(self) -> None:
        """Stop without leaving the cluster."""
        if self._closed:
            return
        self._stopped = self._closed = True
        self._batcher.clear()
        await self._applier.close()
        self._pending.fail_all(Stopped())
        await self._engine_host.stop()
        await self._snapshotter.close()

    def _fail(self, error: BaseException) -> None:
        """Stop participating after a broken invariant: continuing could lose data."""
        if self._stopped:
            return
        if not self._is_open:
            if not self._ready.done():
                self._ready.set_exception(error)
            return
        log.critical("Raft stopped: error=%s", error)
        self._stopped = True
        if self.failed is not None and not self.failed.done():
            self.failed.set_result(error)
        self._batcher.clear()
        self._pending.fail_all(Stopped())

    def accept(self, connection: socket.socket, data: bytes) -> None:
        """Take over a connection for Raft from the server's port, with the bytes that were already read from it."""
        self._engine_host.accept(connection, data)

    def update_pool(self, addresses: dict[str, str]) -> None:
        """Update the servers known from gossip: addresses by ID, "" for one that is unreachable."""
        if not self._stopped:
            self._send(link.PoolMembers(addresses))

    # Requests

    async def bootstrap(self, servers: list[Server]) -> None:
        """Write the first configuration and stand for election; the other initial servers get the rest from this one.

        Raises CannotBootstrap when this server already has state.
        """
        configuration = Configuration(
            voters=frozenset(server.id for server in servers if server.voter),
            learners=frozenset(server.id for server in servers if not server.voter),
            addresses={server.id: server.address for server in sorted(servers, key=lambda s: s.id)},
            disks={server.id: server.disk for server in sorted(servers, key=lambda s: s.id) if server.disk},
        )
        ticket, done = self._pending.add(30.0)
        self._send(link.Bootstrap(ticket, configuration))
        await done

    async def recover(self) -> None:
        """Continue as the only member after permanent quorum loss. Raises ConfigurationError; see `Raft.recover`."""
        ticket, done = self._pending.add(30.0)
        self._send(link.Recover(ticket))
        await done

    async def take_over(self, silent: Iterable[str] = ()) -> None:
        """Stand for election against the Consul server that leads; `silent` are the Consul servers among the members.

        Raises ConfigurationError when this server was not elected.
        """
        ticket, done = self._pending.add(30.0)
        self._send(link.TakeOver(ticket, list(silent)))
        await done

    def announce(self, server_id: str, address: str) -> None:
        """Notify a Consul server that this server leads, so that it forwards its clients' requests."""
        self._send(link.Announce(server_id, address))

    def propose(self, command: bytes, timeout: float = 30.0) -> Coroutine[Any, Any, Any]:
        """Replicate a command; returns what `apply` returned here once a quorum has it on disk.

        Raises:
            NotLeader, ProposalRejected, DiskFull: nothing was done.
            LeadershipLost, ProposalTimeout: it may or may not take effect.
            Exception: what `apply` raised.
        """
        if len(command) > MAX_ENTRY_BYTES:
            return self._propose_in_chunks(command, timeout)
        return self._propose(command, m.COMMAND, timeout)

    async def _propose_in_chunks(self, command: bytes, timeout: float) -> Any:
        """Commit chunk by chunk, interleaved with other entries and heartbeats; `timeout` is per chunk."""
        async with self._chunked_proposal_lock:
            result: Any = None
            try:
                for chunk in split(command, random.randrange(1 << 62)):
                    result = await self._propose(chunk, m.CHUNK, timeout)
            except BaseException:
                if self.is_leader:  # Have every server drop its part of the command; no need to wait for that.
                    self._batcher.send(link.Propose(0, m.NOOP, b""))
                raise
            return result

    async def _propose(self, data: bytes, kind: int, timeout: float) -> Any:
        self._require_leadership()
        (_BARRIERS if kind == m.BARRIER else _PROPOSED).add()
        began = time.perf_counter()
        ticket, outcome = self._pending.add(timeout)
        self._batcher.propose(link.Propose(ticket, kind, data))
        try:
            return await outcome
        finally:
            _COMMIT_TIMES.add((time.perf_counter() - began) * 1000.0)

    async def barrier(self, timeout: float = 30.0) -> None:
        """Return once everything that is in the log now is applied here. Raises as `propose`."""
        await self._propose(b"", m.BARRIER, timeout)

    async def read_barrier(self, timeout: float = 10.0) -> int:
        """Prove leadership and wait until all that is committed is applied; returns that index.

        Raises NotLeader, LeadershipLost, ProposalTimeout.
        """
        self._require_leadership()
        _VERIFIED.add()
        ticket, confirmed = self._pending.add(timeout)
        self._send(link.ReadIndex(ticket))
        try:
            async with asyncio.timeout(timeout):
                index: int = await confirmed
                return index
        except (TimeoutError, ProposalTimeout):
            raise ProposalTimeout("leadership to be confirmed") from None

    async def wait_until_applied(self, index: int) -> None:
        """Return once a committed entry is applied here. Raises Stopped."""
        applied: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._pending.add_reader(index, self._applier.index, applied)
        await applied

    def _require_leadership(self) -> None:
        if self._stopped:
            raise Stopped
        if self._status.role != _LEADER:
            leader = self.leader
            raise NotLeader(leader.id, leader.address) if leader else NotLeader()

    async def change_members(self, changes: list[MembershipChange], timeout: float = 30.0) -> None:
        """Add, promote, demote or remove servers once earlier changes are done. Raises ConfigurationError, …"""
        self._require_leadership()
        ticket, done = self._pending.add(timeout)
        self._batcher.send(link.ChangeMembers(ticket, changes, timeout))
        await done

    async def add_server(self, server: Server, timeout: float = 30.0) -> None:
        """Add a server, or change its address or its right to vote."""
        op = "voter" if server.voter else "learner"
        await self.change_members([MembershipChange(op, server.id, server.address, server.disk)], timeout)

    async def remove_server(self, server_id: str, timeout: float = 30.0) -> None:
        """Remove a server. Raises ConfigurationError when it is not a member."""
        if server_id not in self._status.configuration.members():
            raise ConfigurationError(f"{server_id} is not a member")
        await self.change_members([MembershipChange("remove", server_id)], timeout)

    async def transfer_leadership(self, target: str | None = None, timeout: float = 10.0) -> None:
        """Hand leadership to `target`, or the voter with the longest log. Raises NotLeader, ConfigurationError."""
        self._require_leadership()
        ticket, done = self._pending.add(timeout + 1.0)
        self._batcher.send(link.Transfer(ticket, target or "", timeout))
        await done

    def on_leadership(self, callback: Callable[[bool], None]) -> None:
        """Register a callback: called with True when this server becomes leader, with False when it no longer is."""
        self._on_leadership.append(callback)

    def on_leader_change(self, callback: Callable[[Server | None], None]) -> None:
        """Register a callback: called with the leader whenever it changes or is lost."""
        self._on_leader_change.append(callback)

    async def snapshot(self) -> None:
        """Take a snapshot now and drop the log that it covers, except for the trailing entries."""
        await self._snapshotter.take_snapshot()

    # State

    @property
    def is_new(self) -> bool:
        """True if this server is not in a cluster yet: its log is empty."""
        return self._status.is_new

    @property
    def follows_consul(self) -> bool:
        """True while the members are those of a Consul leader, so that no server of ours stands for election."""
        return self._status.configuration.of_consul

    @property
    def is_leader(self) -> bool:
        """True if this server leads, as far as it knows."""
        return self._status.role == _LEADER and not self._stopped

    @property
    def ready_for_reads(self) -> bool:
        """True if this leader has applied all that earlier leaders committed, and recently confirmed leadership."""
        return self._has_applied_own_term and self._unconfirmed < MAX_UNCONFIRMED

    @property
    def _has_applied_own_term(self) -> bool:
        return self._status.role == _LEADER and self._applier.term == self._status.term

    @property
    def _unconfirmed(self) -> float:
        """Seconds since this server's leadership was last confirmed."""
        return clock() - max(self._leading_since, self._engine_stats.heard)

    @property
    def has_caught_up(self) -> bool:
        """True if the state here is at least as new as the cluster's was when this server started.

        Also true if no leader is found for a while, as no server is then known to be more current.
        """
        has_no_leader = not self._status.leader_id and clock() - self._started_at > LEADER_WAIT
        return self._current_at > 0 or (has_no_leader and self._applier.index > 0)

    @property
    def leader(self) -> Server | None:
        """The leader, if one is known."""
        status = self._status
        if not status.leader_id:
            return None
        return Server(status.leader_id, status.configuration.addresses.get(status.leader_id, ""))

    @property
    def servers(self) -> list[Server]:
        """The members in order of their IDs."""
        configuration = self._status.configuration
        addresses, disks = configuration.addresses, configuration.disks
        return [
            Server(name, addresses.get(name, ""), configuration.is_voter(name), disks.get(name, ""))
            for name in sorted(configuration.members())
        ]

    @property
    def last_contact(self) -> float:
        """Seconds since the last contact with a leader, as of the engine's last message; 0 on the leader.

        The time since that message is added only if the next one is overdue: the leader derives this server's health
        from this value, and would otherwise consider it unhealthy between messages.
        """
        return 0.0 if self.is_leader else self._age_of(self._engine_stats.heard)

    @property
    def staleness(self) -> float:
        """Seconds by which the state may be older than the leader's; 0 on a leader with recently confirmed leadership.

        That is more than `last_contact` while this server catches up, as after a pause.
        """
        if self._has_applied_own_term:
            return self._unconfirmed if self._unconfirmed >= MAX_UNCONFIRMED else 0.0
        return max(0.0, self._age_of(self._current_at)) if self._current_at else UNKNOWN_AGE

    def _age_of(self, moment: float) -> float:
        overdue = clock() - self._stats_received_at - self.config.heartbeat
        return self._stats_received_at - moment + max(0.0, overdue)

    @property
    def configuration_index(self) -> int:
        """The log index of the last membership change."""
        return self._status.configuration_index

    @property
    def applied(self) -> tuple[int, int]:
        """Index and term of the last entry that the state machine has seen."""
        return self._applier.index, self._applier.term

    @property
    def last_restore_seconds(self) -> float:
        """How long it took to load the last snapshot; 0 if none was loaded."""
        return self._applier.last_restore_seconds

    @property
    def applied_index(self) -> int:
        """The last index that the state machine has seen."""
        return self._applier.index

    @property
    def last_index(self) -> int:
        """The log's last index, as of a moment ago."""
        return max(self._engine_stats.last_index, self._applier.index)

    def stats(self) -> dict[str, str]:
        """Return statistics in the format of `consul info`'s raft section."""
        status, engine, applied = self._status, self._engine_stats, self._applier
        contact = "0" if self.is_leader else f"{self.last_contact * 1000:.6f}ms"
        if not self.is_leader and not status.leader_id:
            contact = "never"
        commit = max(engine.commit, applied.index)
        configuration = status.configuration
        servers = " ".join(
            f"{{Suffrage:{'Voter' if server in configuration.voters else 'Nonvoter'} ID:{server} Address:{address}}}"
            for server, address in configuration.addresses.items()
        )
        return {
            "applied_index": str(applied.index),
            "commit_index": str(commit),
            "fsm_pending": str(commit - applied.index),
            "last_contact": contact,
            "last_log_index": str(self.last_index),
            "last_log_term": str(max(engine.last_term, applied.term)),
            "last_snapshot_index": str(self._snapshotter.index),
            "last_snapshot_term": str(self._snapshotter.term),
            "latest_configuration": f"[{servers}]",
            "latest_configuration_index": str(status.configuration_index),
            "log_flushes": str(engine.flushes),
            "num_peers": str(max(0, len(status.configuration.voters) - 1)),
            "protocol_version": "3",  # As in the gossip tag `raft_vsn`.
            "state": status.role,
            "term": str(status.term),
        }

    # Events from the engine

    def _on_event(self, event: link.EngineEvent) -> None:
        if self._closed:
            return
        match event:
            case link.EntriesCommitted():
                self._batcher.finish(event.tickets)
                self._applier.extend(zip(event.entries, map(self._pending.pop, event.tickets), strict=True))
                self._applier.apply_pending()
            case link.ReadIndexConfirmed():
                for ticket in event.tickets:
                    if (read := self._pending.pop(ticket)) is not None:
                        self._pending.add_reader(event.index, self._applier.index, read.future)
            case link.EngineStats():
                self._engine_stats, self._stats_received_at = event, clock()
                self._pending.expire()
                self._report_applied()
                self._update_caught_up()
            case link.Status():
                self._update_status(event)
            case link.RequestDone():
                self._complete(event.ticket, None)
            case link.RequestFailed():
                self._batcher.finish([event.ticket])
                self._complete(event.ticket, link.decode_error(event.error, event.details))
            case link.SnapshotInstalled():
                self._applier.enqueue(event.snapshot)
                self._applier.apply_pending()
            case link.LogOpened():
                self._applier.enqueue(event.snapshot)
                self._applier.apply_pending()
            case link.EngineFailed():
                self._fail(link.decode_error(event.error, event.details))
            case link.EngineRestarted():
                self._batcher.clear()
                self._pending.fail_callers(LeadershipLost())
                self._update_status(msgspec.structs.replace(self._status, role="Follower", leader_id=""))
            case link.LogRecord():
                logging.getLogger(event.logger).log(event.level, "%s", event.text)

    def _complete(self, ticket: int, error: Exception | None) -> None:
        if (caller := self._pending.pop(ticket)) is not None:
            caller.complete(None, error)

    def _on_progress(self) -> None:
        """Handle progress of the applier."""
        if not self._is_open:
            self._is_open, self._started_at = True, clock()
            self._snapshotter.set_latest(*self.applied)
            self._ready.set_result(None)
        self._pending.complete_readers(self._applier.index)
        self._update_caught_up()
        self._snapshotter.snapshot_if_due(self.config)
        if self._applier.applied_bytes - self._reported_bytes > REPORT_BYTES:
            self._report_applied()

    def _update_caught_up(self) -> None:
        stats = self._engine_stats
        if self._has_applied_own_term:
            self._current_at = max(self._leading_since, stats.heard)
        elif 0 < stats.leader_commit <= self._applier.index:
            # Leaders of earlier releases do not report when the commit index was current.
            self._current_at = max(self._current_at, stats.leader_commit_at or stats.heard)

    def _report_applied(self) -> None:
        """Report the applied index to the engine; it also shows that this side is responsive."""
        self._reported_bytes = self._applier.applied_bytes
        self._send(link.EntriesApplied(self._applier.index))

    def _on_snapshot(self, index: int, size: int) -> None:
        if not self._stopped:
            self._send(link.SnapshotTaken(index, size, self.config.trailing_logs))

    def _update_status(self, status: link.Status) -> None:
        before, self._status = self._status, status
        was_leader, is_leader = before.role == _LEADER, status.role == _LEADER
        if status.role != before.role and status.role == "Candidate":
            _BECAME_CANDIDATE.add()
        if was_leader != is_leader or (is_leader and status.term != before.term):
            (_BECAME_LEADER if is_leader else _BECAME_FOLLOWER).add()
            self._leading_since = clock()
            log.info("entering %s state: term=%d", status.role.lower(), status.term)
            for callback in self._on_leadership:
                callback(is_leader)
        if status.leader_id != before.leader_id:
            for leader_callback in self._on_leader_change:
                leader_callback(self.leader)
