"""`Engine`: the core bound to a log, a clock and its peers. It never waits for the state machine, nor for its disk.

Everything happens in iterations of an event loop. While the log is being written, proposals and messages pile up in the
core and go into the next write: that is all there is to group commit. Heartbeats, votes and replication continue
meanwhile. Committed entries go to the server (`server.raft.link`) as fast as it applies them; the rest waits in the
log.

A server that sends nothing for `SERVER_TIMEOUT` cannot serve requests, so it does not stand for election and hands over
leadership.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

from eventloop.tasks import Tasks
from server.raft import link
from server.raft.errors import (
    CannotBootstrap,
    ChangeUnderWay,
    ConfigurationError,
    DiskFull,
    ForeignHistory,
    LeadershipLost,
    ProposalTimeout,
    RaftError,
)
from server.raft.hashicorp.connections import Connections
from server.raft.hashicorp.leader_announcer import Announcer
from server.raft.node_config import RaftConfig, clock
from server.raft.protocol import messages as m
from server.raft.protocol.core import Raft
from server.raft.protocol.messages import Message, SnapshotMeta
from server.raft.protocol.ready import Ready, Role, Settings
from server.raft.snapshot_exchange import SnapshotExchange
from server.raft.storage.initial_state import open_state
from server.raft.storage.log import Storage
from server.raft.storage.log_writer import LogWriter
from server.raft.storage.snapshot import Snapshots
from server.raft.transport import Transport

log = logging.getLogger("lictor.raft")

SERVER_TIMEOUT: Final = 5.0
"""Seconds without a message from the server after which it counts as hung."""
KEEPALIVE_INTERVAL: Final = 1.0
"""Seconds between the keep-alives that a leader's engine sends to its server."""
MAX_BYTES_IN_FLIGHT: Final = 4 << 20
"""Maximum bytes of committed entries in flight to the server, which may decode them in one loop iteration."""
BATCH_BYTES: Final = 1 << 20
BATCH_ENTRIES: Final = 2048
COMMIT_DELAY: Final = 0.005
"""Maximum seconds by which commit notifications are delayed, for followers and for their servers."""
ELECTION_POLL_INTERVAL: Final = 0.005
"""Seconds between checks whether an election is decided."""
CHANGE_POLL_INTERVAL: Final = 0.02
"""Seconds between checks whether an earlier membership change has finished."""
_FROM_LEADER: Final = (m.AppendEntries, m.Heartbeat)


class Engine:
    """One server's part in consensus, without the state machine. `emit` passes an event to the server.

    With `server_timeout` (seconds) the server is watched; see the module docstring.
    """

    def __init__(
        self,
        node_id: str,
        disk: str,
        storage: Storage,
        snapshots: Snapshots,
        transport: Transport,
        config: RaftConfig,
        random: Callable[[int], int],
        emit: Callable[[link.EngineEvent], None],
        server_timeout: float = float("inf"),
    ) -> None:
        self.id = node_id
        self._loop = asyncio.get_running_loop()
        self._disk = disk
        self.config = config
        self.core: Raft
        self._snapshots = snapshots
        self._transport = transport
        self._random = random
        self._emit = emit
        self._server_timeout = server_timeout
        self._writer = LogWriter(storage, self._on_disk_full, self._fail)
        self._exchange = SnapshotExchange(self, snapshots, transport.send)
        self._consul = Connections(self, snapshots, self._exchange.store)
        self._announcer = Announcer(self, transport.dialer)
        self._replaced_consul_leader = ""
        """The Consul server that led before; it gets the address of the new leader."""
        self._pool: dict[str, str] = {}
        self._turn_scheduled = False
        self._writing = False
        self._unwritten: Ready | None = None
        self._stopped = False
        self._timer: asyncio.TimerHandle | None = None
        self._tasks = Tasks(log)
        self._next_pulse = 0.0
        self._commit_timer: asyncio.TimerHandle | None = None
        self._foreign_servers: set[str] = set()
        """Servers whose data does not belong to this cluster, each logged once."""
        self._leader_contact = 0.0
        self._server_active_at = clock()
        """When the server sent its last message, as of the last tick; `_server_active`: it has sent one since."""
        self._server_active = False
        self._tickets: dict[int, tuple[int, int]] = {}
        """By index: ticket and term of what was proposed here and is not committed."""
        self._reads: list[int] = []
        self._pending_reads: set[int] = set()
        """Tickets of reads that the core is confirming; `_reads` are yet to be submitted."""
        self._last_status: tuple[object, ...] = ()
        self._leader_term = 0
        self._sent_index = 0
        """The last index that was sent to the server."""
        self._in_flight: deque[tuple[int, int]] = deque()
        self._bytes_in_flight = 0

    # Lifecycle

    async def start(self) -> None:
        """Read the disk and start.

        Raises:
            CorruptLog: the log or the newest snapshot is damaged.
        """
        state = await self._writer.run(open_state, self._writer.storage, self._snapshots)
        for remark in state.remarks:
            log.warning("raft log: %s", remark)
        snapshot = state.snapshot
        self._sent_index = snapshot.index
        self.core = Raft(
            self.id,
            state.log,
            state.hard_state,
            state.configuration,
            state.configuration_index,
            snapshot.index,
            self._random,
            Settings(
                election_ticks=self.config.election_ticks,
                heartbeat_ticks=2,
                lease=self.config.lease,
                eager_commit=False,
            ),
            (snapshot.configuration, snapshot.configuration_index),
            self._disk,
        )
        # Any commit index that a leader reports from now on is at least this recent, even if it was queued during a
        # pause.
        self.core.now = self.core.leader_commit.reported_at = clock()
        self._transport.find_address = self.find_address
        self._transport.accepts_peer = self.accepts_peer
        self._transport.on_message = self._on_peer_message
        self._transport.on_received = self.turn
        self._transport.on_unreachable = self.core.report_unreachable
        self._transport.serve_consul = self._consul.serve
        self.note_leader_contact()
        self._emit(link.LogOpened(snapshot))
        self._server_active_at = clock()
        self._schedule_tick()
        if state.configuration.voters == {self.id}:
            self.core.campaign()  # No other server could win, so there is nothing to wait for.
        self.wake()

    async def stop(self) -> None:
        """Stop without leaving the cluster; pending disk writes are completed."""
        self._halt()
        await self._tasks.close()
        await self._transport.close()
        await self._writer.close()
        await self._exchange.close()

    def _halt(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _fail(self, error: BaseException) -> None:
        """Stop participating after a broken invariant: continuing could lose data."""
        if self._stopped:
            return
        self._halt()
        log.critical("Raft stopped: error=%s", error, exc_info=error)
        self._emit(link.EngineFailed(*link.encode_error(error)))

    def accepts_peer(self, peer: str) -> bool:
        """Return whether to accept a server's messages.

        This includes a server that is in the pool but not in the configuration: its removal may never be committed, or
        it may have been added again, and then no other server may be left to report that.
        """
        members = self.core.configuration.addresses
        return peer in members or not members or peer in self._pool

    def find_address(self, peer: str) -> str:
        """Return a server's address: gossip's if it has one, otherwise the configuration's."""
        return self._pool.get(peer) or self.core.configuration.addresses.get(peer, "")

    def find_server_id(self, address: str) -> str:
        """Return the ID of the server at `ip:port`; "" if none is known there."""
        addresses = {**self.core.configuration.addresses, **self._pool}
        return next((server_id for server_id, member_address in addresses.items() if member_address == address), "")

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine until it is done or the engine stops."""
        self._tasks.run("a task of the Raft engine", coroutine)

    # Requests from the server

    def handle_request(self, request: link.EngineRequest) -> None:
        """Handle a request from the server."""
        if self._stopped:
            return
        self._server_active = True
        match request:
            case link.Propose():
                self.propose(request)
            case link.EntriesApplied():
                self._on_applied(request.index)
            case link.ReadIndex():
                self._reads.append(request.ticket)
            case link.ChangeMembers():
                self.spawn(self._change_members(request))
            case link.Transfer():
                self.spawn(self._transfer(request))
            case link.Bootstrap():
                self._bootstrap(request)
            case link.Recover():
                self._recover(request)
            case link.TakeOver():
                self.spawn(self._take_over(request))
            case link.Announce():
                self.spawn(self._announcer.announce(request.server_id, request.address))
            case link.SnapshotTaken():
                self._compact(request)
            case link.PoolMembers():
                self._pool = request.addresses

    def _fail_request(self, ticket: int, error: RaftError) -> None:
        self._emit(link.RequestFailed(ticket, *link.encode_error(error)))

    def _fail_requests(self, tickets: Iterable[int], error: RaftError) -> None:
        for ticket in tickets:
            self._fail_request(ticket, error)

    def propose(self, request: link.Propose) -> None:
        """Put an entry into the log, or refuse it."""
        if self._stopped:
            return
        self._server_active = True
        try:
            if self._writer.full_path is not None:
                raise DiskFull(self._writer.full_path)
            index = self.core.propose(request.data, request.kind)
        except RaftError as error:
            self._fail_request(request.ticket, error)
        else:
            self._tickets[index] = request.ticket, self.core.term

    def _bootstrap(self, request: link.Bootstrap) -> None:
        if not self._is_new:
            self._fail_request(request.ticket, CannotBootstrap("bootstrap only works on new clusters"))
            return
        self.core.bootstrap(request.configuration)
        self.core.campaign()
        self._emit(link.RequestDone(request.ticket))

    def _recover(self, request: link.Recover) -> None:
        try:
            self.core.recover()
        except RaftError as error:
            self._fail_request(request.ticket, error)
        else:
            self._emit(link.RequestDone(request.ticket))

    async def _take_over(self, request: link.TakeOver) -> None:
        core = self.core
        try:
            core.take_over(request.silent)
            term = core.term
            self.wake()
            while core.role is Role.CANDIDATE:
                await asyncio.sleep(ELECTION_POLL_INTERVAL)
            if core.role is not Role.LEADER or core.term != term:
                raise ConfigurationError("this server was not elected")
        except RaftError as error:
            self._fail_request(request.ticket, error)
        else:
            self._emit(link.RequestDone(request.ticket))

    async def _change_members(self, request: link.ChangeMembers) -> None:
        deadline = clock() + request.seconds
        try:
            while True:
                try:
                    index = self.core.propose_change(request.changes)
                    break
                except ChangeUnderWay:
                    if clock() >= deadline:
                        raise
                    await asyncio.sleep(CHANGE_POLL_INTERVAL)
        except RaftError as error:
            self._fail_request(request.ticket, error)
            return
        self._tickets[index] = request.ticket, self.core.term
        self.wake()

    async def _transfer(self, request: link.Transfer) -> None:
        core = self.core
        deadline = clock() + request.seconds
        try:
            core.transfer(request.target or self._find_successor())
            self.wake()
            while core.is_leader:
                if clock() > deadline or not core.transferee:
                    raise ProposalTimeout("the other server to take over")
                await asyncio.sleep(0.01)
        except RaftError as error:
            self._fail_request(request.ticket, error)
        else:
            self._emit(link.RequestDone(request.ticket))

    def _find_successor(self) -> str:
        """Return the other voter with the longest log. Raises ConfigurationError."""
        core = self.core
        others = [name for name in core.progress if name != self.id and core.configuration.is_voter(name)]
        if core.is_leader and not others:
            raise ConfigurationError("there is no other voter to transfer leadership to")
        return max(others, key=lambda name: (core.progress[name].active, core.progress[name].match), default="")

    # The clock

    def _schedule_tick(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        # A leader without followers needs no heartbeats.
        pause = KEEPALIVE_INTERVAL if self._is_alone else self.config.heartbeat / 2
        self._timer = self._loop.call_later(pause, self._tick)

    def _tick(self) -> None:
        self._schedule_tick()
        core = self.core
        core.now = clock()
        self._check_server(core.now)
        core.tick()
        # A follower's server needs the time since the last leader contact.
        if core.now >= self._next_pulse:
            self._next_pulse = core.now + (0.9 * KEEPALIVE_INTERVAL if core.is_leader else 0.9 * self.config.heartbeat)
            if core.is_leader:
                self._leader_contact = max(
                    self._leader_contact, core.now if self._is_alone else core.leadership_confirmed_at
                )
            last, flushes = core.log.last_index, self._writer.storage.flushes
            self._emit(
                link.EngineStats(
                    self._leader_contact,
                    core.commit,
                    last,
                    core.log.last_term,
                    flushes,
                    core.leader_commit.index,
                    core.leader_commit.reported_at,
                )
            )
        self.wake()

    def _check_server(self, now: float) -> None:
        """Hand over leadership when the server hangs, trying a different voter after each failed attempt."""
        core = self.core
        if self._server_active:
            self._server_active = False
            self._server_active_at = now
            core.may_lead = True
        if now - self._server_active_at < self._server_timeout:
            return
        core.may_lead = False
        if core.is_leader and not core.transferee:
            with contextlib.suppress(RaftError):
                others = [name for name in core.progress if name != self.id and core.configuration.is_voter(name)]
                if others:
                    log.warning(
                        "this server did not respond for %.0f s, transferring leadership", now - self._server_active_at
                    )
                    core.transfer(sorted(others)[self._random(len(others))])

    def note_leader_contact(self) -> None:
        """Record contact with a leader."""
        self._leader_contact = clock()

    # The peers

    def _on_peer_message(self, message: Message) -> None:
        if not isinstance(message, m.InstallSnapshot):  # Only its bytes (chunks) matter.
            self._step(message)

    def receive(self, message: Message) -> None:
        """Handle a message from another server; a snapshot is on disk by then."""
        self._step(message)
        self.wake()

    def _step(self, message: Message) -> None:
        if self._stopped:
            return
        try:
            if isinstance(message, m.SnapshotChunk):
                self._exchange.receive(message)
                return
            if isinstance(message, m.SnapshotAck):
                self._exchange.on_ack(message)
                return
            self.core.now = clock()
            if isinstance(message, _FROM_LEADER) and message.term >= self.core.term:
                self._leader_contact = self.core.now
            self.core.step(message)
        except ForeignHistory as error:
            if error.server_id not in self._foreign_servers:
                self._foreign_servers.add(error.server_id)
                log.error("%s", error)
        except Exception as error:
            self._fail(error)

    def _send(self, message: m.CoreMessage) -> None:
        if self._consul.adapter.consume(message):
            return
        if isinstance(message, m.InstallSnapshot):
            self._exchange.offer(message.to, message.term)
        else:
            self._transport.enqueue(message)

    # Turns

    def wake(self) -> None:
        """Schedule a call of `turn`."""
        if not self._turn_scheduled and not self._stopped:
            self._turn_scheduled = True
            self._loop.call_soon(self.turn)

    def turn(self) -> None:
        """Process the core's pending work."""
        self._turn_scheduled = False
        if self._stopped:
            return
        try:
            if self._reads:
                self._submit_reads()
            while self.core.has_ready(self._writing) and (ready := self.core.ready(self._writing)):
                self._process_ready(ready)
            self._publish_status()
            if self.core.commit > self._sent_index:
                self._forward_committed()
            self._transport.flush()
            if self._unwritten is not None:
                self._write(self._unwritten)
        except Exception as error:
            self._fail(error)

    def _submit_reads(self) -> None:
        tickets, self._reads = self._reads, []
        self.core.now = clock()
        try:
            self.core.read_index(tickets)
            self._pending_reads.update(tickets)
        except RaftError as error:
            self._fail_requests(tickets, error)

    def _process_ready(self, ready: Ready) -> None:
        if ready.snapshot is not None:
            self._emit(link.SnapshotInstalled(ready.snapshot))
            self._sent_index = ready.snapshot.index
            self._in_flight.clear()
            self._bytes_in_flight = 0
        for message in ready.messages:
            self._send(message)
        for context, index in ready.reads:
            assert isinstance(context, list)
            self._pending_reads.difference_update(context)
            self._emit(link.ReadIndexConfirmed(context, index))
        if ready.snapshot is not None or ready.must_persist:
            if self._is_alone and self._writer.write_inline(ready.hard_state, ready.entries):
                self.core.report_persisted(ready)
                self._send_deferred(ready)
                return
            self._writing = True
            self._unwritten = ready
        elif ready.messages_after:
            self._send_deferred(ready)

    @property
    def _is_alone(self) -> bool:
        return len(self.core.progress) == 1 and self.core.is_leader

    def _log_reset(self, snapshot: SnapshotMeta | None) -> tuple[m.HardState, int, int] | None:
        if snapshot is None:
            return None
        core = self.core
        return m.HardState(core.term, core.vote, core.commit), snapshot.index, snapshot.term

    def _write(self, ready: Ready) -> None:
        """Start writing. This comes last in `turn`: the disk thread would otherwise wait for the GIL."""
        self._unwritten = None
        self._writer.write(self._log_reset(ready.snapshot), ready.hard_state, ready.entries, self._on_written, ready)

    def _on_written(self, ready: Ready) -> None:
        self._writing = False
        if self._stopped:
            return
        if ready.snapshot is not None:
            self._exchange.on_installed()
        self.core.report_persisted(ready)
        self._send_deferred(ready)
        self.turn()

    def _send_deferred(self, ready: Ready) -> None:
        for message in ready.messages_after:
            self._send(message)

    def _on_disk_full(self, error: DiskFull, again: bool) -> None:
        """Hand over leadership if there is another voter, or else fail the callers. `again`: it was already full."""
        if self.core.is_leader and not again:
            with contextlib.suppress(RaftError):
                self.core.transfer(self._find_successor())
                self.wake()
                return
        self._abandon_requests(DiskFull(error.path, outcome_unknown=True))

    @property
    def _is_new(self) -> bool:
        return not (self.core.log.last_index or self.core.configuration.members())

    def _publish_status(self) -> None:
        """Publish role, leader and members to the server when they have changed."""
        core = self.core
        is_new = self._is_new
        status = (core.role, core.term, core.leader_id, core.configuration, core.configuration_index, is_new)
        if status == self._last_status:
            return
        self._last_status = status
        self._schedule_tick()
        leader_term = core.term if core.is_leader else 0
        if core.configuration.of_consul and core.leader_id:
            self._replaced_consul_leader = core.leader_id
        if leader_term and self._replaced_consul_leader:
            replaced, self._replaced_consul_leader = self._replaced_consul_leader, ""
            self.spawn(self._announcer.announce(replaced, self.find_address(replaced)))
        if leader_term != self._leader_term:
            self.note_leader_contact()  # Until now a leader that steps down had a quorum.
            self._leader_term = leader_term
            self._abandon_requests(LeadershipLost())
        role = "Candidate" if core.role is Role.PRE_CANDIDATE else core.role.value
        self._emit(link.Status(role, core.term, core.leader_id, core.configuration, core.configuration_index, is_new))

    def _abandon_requests(self, error: RaftError) -> None:
        """Fail the callers of pending entries and reads: their outcome will not be known here."""
        tickets = [ticket for ticket, _ in self._tickets.values()]
        self._tickets.clear()
        if isinstance(error, LeadershipLost):
            tickets += self._pending_reads
            self._pending_reads.clear()
        self._fail_requests(tickets, error)

    def _forward_committed(self) -> None:
        """Forward committed entries to the server: at once on the leader, on followers when no more are in flight."""
        core = self.core
        if core.is_leader or core.commit == core.log.last_index:
            self._send_committed()
        if self._commit_timer is None and not self._is_alone and (core.is_leader or core.commit > self._sent_index):
            self._forward_later()

    def _forward_later(self) -> None:
        delay = COMMIT_DELAY / 2 if self.core.is_leader else COMMIT_DELAY
        self._commit_timer = self._loop.call_later(delay, self._forward_delayed, self.core.commit)

    def _forward_delayed(self, commit: int) -> None:
        """Notify followers and the server that `commit` is committed; ongoing writes already notify followers."""
        self._commit_timer = None
        if self._stopped:
            return
        try:
            self.core.announce_commit(commit)
            self._send_committed()
        except Exception as error:  # It would recur forever, and nothing more would be applied here.
            self._fail(error)
        if self.core.is_leader and self.core.commit > commit:
            self._forward_later()
        if self.core.has_ready(self._writing):
            self.turn()

    def _send_committed(self) -> None:
        """Send committed entries to the server, as fast as it can keep up."""
        core = self.core
        if core.has_pending_snapshot:
            return  # It waits for the disk, and the log already begins after it.
        while self._sent_index < core.commit and self._bytes_in_flight < MAX_BYTES_IN_FLIGHT:
            entries, size = core.log.batch(self._sent_index + 1, BATCH_BYTES, BATCH_ENTRIES)
            del entries[core.commit - self._sent_index :]
            tickets = [0] * len(entries)
            if self._tickets:
                self._match_tickets(entries, tickets)
            self._sent_index = entries[-1].index
            self._in_flight.append((self._sent_index, size))
            self._bytes_in_flight += size
            self._emit(link.EntriesCommitted(entries, tickets))

    def _match_tickets(self, entries: list[m.Entry], tickets: list[int]) -> None:
        for position, entry in enumerate(entries):
            ticket, term = self._tickets.pop(entry.index, (0, 0))
            if ticket and term == entry.term:
                tickets[position] = ticket
            elif ticket:
                self._fail_request(ticket, LeadershipLost())

    def _on_applied(self, index: int) -> None:
        while self._in_flight and self._in_flight[0][0] <= index:
            self._bytes_in_flight -= self._in_flight.popleft()[1]

    def _compact(self, request: link.SnapshotTaken) -> None:
        """Drop what a snapshot covers, except for entries that followers may still lack."""
        log_ = self.core.log
        keep = log_.trailing(request.index, request.trailing_logs, max(self.config.trailing_bytes, request.size // 4))
        before = log_.base_index
        if log_.compact(keep) > before:
            self._writer.compact(log_.base_index)
