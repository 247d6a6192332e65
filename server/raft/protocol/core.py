"""The Raft protocol as one type: messages and ticks in, `Ready` out. No socket, disk, clock or randomness of its own.

The caller feeds `step(message)`, `tick()`, `propose(...)` and `read_index(...)`, then processes `ready()` in this
order:

1. a `snapshot` comes first: it replaces the state machine's state, and the log on disk restarts after it;
2. send `messages` at once (the leader replicates while its own disk is still writing);
3. apply the log up to `commit`, unless `has_pending_snapshot`; complete `reads` once that index is applied;
4. write `hard_state` and `entries` to disk; then call `report_persisted(ready)` and send `messages_after`.

While the disk is busy, `ready(disk_busy=True)` returns whatever need not wait for it. So a slow disk delays neither
heartbeats nor their echoes, and a leader commits what a majority of the others has, not counting its own copy.

Roles and transitions:

    follower --silence--> pre-candidate --majority would vote--> candidate --majority voted--> leader
    any --higher term--> follower;  leader --no quorum contact for an election timeout--> follower

With `Settings.lease` above 0 a leader answers linearizable reads without a round trip if a majority echoed a heartbeat
that it sent less than that many seconds ago. That is safe as long as a server that echoed grants no vote for one
election timeout (counted in ticks, which are never shorter than the driver specifies): see `_lease_ticks`, which
outlives changes of term and starts over on a restart. A leader that has ordered a transfer stops using its lease,
because that election does not wait for a timeout.

Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014): elections (3), membership (4), read index and leases
(6.4), pre-vote and check-quorum (9.6), leadership transfer (3.10).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from server.raft.errors import (
    ChangeUnderWay,
    ConfigurationError,
    Diverged,
    ForeignHistory,
    InvariantBroken,
    LeadershipTransferInProgress,
    NotLeader,
    ProposalRejected,
)
from server.raft.protocol import messages as m
from server.raft.protocol.confchange import MembershipChange, leave_joint, plan, update_progress
from server.raft.protocol.entries import EntryLog, total_size
from server.raft.protocol.leader_commit import LeaderCommit
from server.raft.protocol.messages import Configuration, CoreMessage, Entry, HardState, SnapshotMeta
from server.raft.protocol.progress import Progress, ProgressState
from server.raft.protocol.quorum import UNLIMITED, Outcome, joint_value, joint_vote
from server.raft.protocol.reads import PendingReads
from server.raft.protocol.ready import Ready, Role, Settings

TAKEOVER_TIMEOUTS = 4
"""Election timeouts for which a server that takes over from Consul waits for votes."""
RECOVERY_TERM_JUMP = 1000
"""Terms that a recovery skips, to get ahead of any election that lost servers have held or may still hold."""


class Raft:
    """One server's part of the protocol.

    Args:
        node_id: this server's ID.
        log: the durable log, as read from disk.
        hard_state: as read from disk.
        configuration: the members according to snapshot and log.
        applied: the index up to which the state machine has applied (a snapshot's index at start).
        random: `random(n)` returns an integer in 0..n-1; spreads the elections.
        base: the members according to the snapshot alone, and that configuration's index.
        disk: identifies the disk that stores this server's votes; changes if that disk is lost.
    """

    def __init__(
        self,
        node_id: str,
        log: EntryLog,
        hard_state: HardState,
        configuration: Configuration,
        configuration_index: int,
        applied: int,
        random: Callable[[int], int],
        settings: Settings | None = None,
        base: tuple[Configuration, int] = (Configuration(), 0),
        disk: str = "",
    ) -> None:
        self.id = node_id
        self.disk = disk
        self.log = log
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.commit = max(min(hard_state.commit, log.last_index), log.base_index, applied)
        self.role = Role.FOLLOWER
        self.leader_id = ""
        self.configuration = configuration
        self.configuration_index = configuration_index
        self.progress: dict[str, Progress] = {}
        self.transferee = ""
        self.settings = settings or Settings()
        self._random = random
        self._saved_state = HardState(self.term, self.vote, self.commit)
        self._durable_vote = (self.term, self.vote)
        self._votes: dict[str, bool] = {}
        self._elapsed = 0
        self._heartbeat_elapsed = 0
        self._timeout = 0
        self.now = 0.0
        """Seconds on a strictly monotonic clock; the caller sets it before each call."""
        self.may_lead = True
        """False while this server cannot serve requests, and must not stand for election; set by the caller."""
        self._transfer_sent = False
        # A server that has just started may have echoed a heartbeat before it stopped.
        self._lease_ticks = self.settings.election_ticks if hard_state.term else 0
        self._reads = PendingReads()
        self._read_states: list[tuple[object, int]] = []
        self._messages: list[CoreMessage] = []
        self._messages_after: list[CoreMessage] = []
        self._snapshot: SnapshotMeta | None = None
        self.leader_commit = LeaderCommit()
        self._uncommitted = 0
        self._campaign_by_transfer = False
        self._has_unsent_entries = False
        self._previous_configuration = self._configuration_before(configuration_index, base)
        self._restart_election_timer()

    def _configuration_before(self, index: int, base: tuple[Configuration, int]) -> tuple[Configuration, int]:
        for entry in reversed(self.log.slice(self.log.first_index, min(index - 1, self.log.last_index))):
            if entry.kind == m.CONFIGURATION:
                return m.decode_configuration(entry.data), entry.index
        return base

    # Interface

    @property
    def is_leader(self) -> bool:
        """True if this server is the leader."""
        return self.role is Role.LEADER

    @property
    def leadership_confirmed_at(self) -> float:
        """The latest time at which this leader is known to have been the only leader."""
        return self._reads.confirmed_at

    def tick(self) -> None:
        """Advance the clock by one unit."""
        if self.role is Role.LEADER:
            self._tick_leader()
            return
        self._elapsed += 1
        self._lease_ticks -= self._lease_ticks > 0
        if self._elapsed >= self._timeout:
            if self._can_campaign():
                self._campaign(pre=True)
            elif self.configuration.of_consul:
                self._become_follower(self.term, "")  # Consul's servers elect the next leader.

    def campaign(self) -> None:
        """Start an election now (at the bootstrap of a single server, and in tests)."""
        if self.role is not Role.LEADER and self._can_campaign():
            self._campaign(pre=True)

    def bootstrap(self, configuration: Configuration) -> None:
        """Begin an empty log with the first configuration, as entry 1 of term 1.

        One server does it and gets the votes of the others, which have no state yet. Several may do so, with equal
        bytes.
        """
        if self.log.last_index:
            raise InvariantBroken("bootstrap of a log that is not empty")
        self.term = max(self.term, 1)
        self.log.append(Entry(1, 1, m.CONFIGURATION, m.encode_configuration(configuration)))
        self._use_configuration(configuration, 1)

    def recover(self) -> None:
        """Continue as the only member, because the others are lost for good: this server leads at once.

        Its whole log then counts as committed. The term jumps, so that a lost server that does return has to follow
        this leader, and not the other way round.

        Raises ConfigurationError if there is no state to continue from, or a leader is known.
        """
        if self.leader_id:
            raise ConfigurationError(f"the cluster has a leader: {self.leader_id}")
        if not self.configuration.members():
            raise ConfigurationError("this server has no state to continue from")
        self._become_follower(self.term + RECOVERY_TERM_JUMP, "")
        configuration = Configuration(
            voters=frozenset((self.id,)),
            addresses={self.id: self.configuration.addresses.get(self.id, "")},
            disks={self.id: self.disk} if self.disk else {},
        )
        self.log.append(
            Entry(self.log.last_index + 1, self.term, m.CONFIGURATION, m.encode_configuration(configuration))
        )
        self._previous_configuration = (self.configuration, self.configuration_index)
        self._use_configuration(configuration, self.log.last_index)
        self._campaign(pre=True)

    def take_over(self, silent: Iterable[str] = ()) -> None:
        """Stand for election now, although the members are Consul's, to replace Consul's leader.

        The election counts as ordered by a leader, so it does not wait for Consul's leader to time out. The winner
        begins its term by writing the same members as a configuration of ours; from then on the others may stand too. A
        server with a longer log stands itself as soon as it gets the request, as the log no longer grows. `silent` are
        Consul's servers, which get no request.

        Raises ConfigurationError when Consul does not lead, or this server has no vote.
        """
        if not self.configuration.of_consul:
            raise ConfigurationError("no Consul server leads this cluster")
        if not self.configuration.is_voter(self.id):
            raise ConfigurationError("this server has no vote yet")
        self._campaign_by_transfer = True
        self._campaign(pre=False)
        if self.role is Role.CANDIDATE:
            self._timeout *= TAKEOVER_TIMEOUTS  # No other server stands meanwhile.
            self._votes |= dict.fromkeys(set(silent) - {self.id}, False)
            self._count_votes()

    def propose(self, data: bytes, kind: int = m.COMMAND) -> int:
        """Append an entry to the log and return its index.

        Raises:
            NotLeader, LeadershipTransferInProgress, ProposalRejected: nothing was done.
        """
        self._require_leadership()
        if self._uncommitted and self._uncommitted + len(data) > self.settings.max_uncommitted_bytes:
            raise ProposalRejected("too many proposals are not committed yet")
        index = self._append(kind, data)
        self._has_unsent_entries = True
        return index

    def propose_change(self, changes: Iterable[MembershipChange]) -> int:
        """Change the membership; returns the index of the entry.

        Raises:
            NotLeader, ConfigurationError: another change is not committed yet, or the change is not allowed.
        """
        self._require_leadership()
        if self.configuration_index > self.commit or self.configuration.joint:
            raise ChangeUnderWay("a membership change is already in progress")
        if self.log.term(self.commit) != self.term:
            raise ChangeUnderWay("the leader has not committed an entry of its term yet")
        return self._append_configuration(plan(self.configuration, changes))

    def announce_commit(self, index: int) -> None:
        """Send the commit index to the followers that have not yet learned that `index` is committed."""
        for peer_id, peer in self.progress.items():
            if peer_id != self.id and peer.sent_commit < index:
                self._replicate(peer_id)

    def read_index(self, context: object) -> None:
        """Request a linearizable read: `Ready.reads` will name the index that must be applied first.

        Raises NotLeader. A read in progress when leadership ends never completes.
        """
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader_id, self.configuration.addresses.get(self.leader_id, ""))
        if self.log.term(self.commit) != self.term:
            self._reads.defer(context)
            return
        if self._reads.has_lease(self.now, self.settings.lease) and not self._transfer_sent:
            self._read_states.append((context, self.commit))
            return
        self._begin_reads([context])

    def transfer(self, target: str) -> None:
        """Hand leadership to a voter. Raises NotLeader, ConfigurationError."""
        self._require_leadership()
        peer = self.progress.get(target)
        if peer is None or not self.configuration.is_voter(target) or target == self.id:
            raise ConfigurationError(f"{target} is not another voter of this cluster")
        self.transferee = target
        self._elapsed = 0
        if peer.match < self.log.last_index:
            self._replicate(target)
        self._hand_over()

    def _hand_over(self) -> None:
        """Order the election once the successor has the log, and all of it is committed: no outcome stays unknown."""
        peer = self.progress.get(self.transferee)
        if peer is not None and peer.match == self.commit == self.log.last_index:
            self._transfer_sent = True
            self._send(m.TimeoutNow(self.transferee, self.id, self.term))

    def step(self, message: CoreMessage) -> None:
        """Handle a message from another server.

        Raises:
            ForeignHistory: the sender is at fault; nothing was done. InvariantBroken: this server cannot continue.
        """
        if message.to != self.id or message.sender == self.id:
            return
        if message.term > self.term and not self._handle_higher_term(message):
            return
        if message.term < self.term:
            self._reply_to_stale(message)
            return
        match message:
            case m.RequestVote():
                self._on_request_vote(message)
            case m.VoteReply():
                self._on_vote_reply(message)
            case m.AppendEntries():
                self._on_leader_message(message.sender)
                self.leader_commit.on_append(message.commit)
                self._on_append(message)
            case m.Heartbeat():
                self._on_leader_message(message.sender)
                self._on_heartbeat(message)
            case m.InstallSnapshot():
                self._on_leader_message(message.sender)
                self._on_snapshot(message)
            case m.AppendReply():
                self._on_append_reply(message)
            case m.HeartbeatReply():
                self._on_heartbeat_reply(message)
            case m.TimeoutNow():
                if self._can_campaign():
                    self._campaign_by_transfer = True
                    self._campaign(pre=False)

    def has_ready(self, disk_busy: bool = False) -> bool:
        """Return False if `ready` would be empty; cheaper than calling it."""
        if self._has_unsent_entries or self._messages or self._read_states:
            return True
        return not disk_busy and (
            bool(self._messages_after)
            or self.log.submitted < self.log.last_index
            or self._snapshot is not None
            or (self.term, self.vote) != (self._saved_state.term, self._saved_state.vote)
        )

    def ready(self, disk_busy: bool = False) -> Ready:
        """Return everything that is to be done now; empty (falsy) when there is nothing.

        `disk_busy`: an earlier `Ready` is still being written, so this one has nothing to write.
        """
        if self._has_unsent_entries:
            self._has_unsent_entries = False
            if self.role is Role.LEADER:
                self._replicate_all()
        ready = Ready()
        if not disk_busy:
            self._collect_writes(ready)
        elif (self.term, self.vote) == self._durable_vote:
            ready.messages, self._messages = self._messages, []
        ready.reads, self._read_states = self._read_states, []
        return ready

    def _collect_writes(self, ready: Ready) -> None:
        state = HardState(self.term, self.vote, self.commit)
        entries = self.log.slice(self.log.submitted + 1, self.log.last_index)
        # The commit index alone is not worth a disk flush: it travels along with the next write.
        old = self._saved_state
        if (state.term, state.vote) != (old.term, old.vote) or (entries and state != old):
            ready.hard_state = state
            self._saved_state = state
        if entries:
            ready.entries = entries
            self.log.submitted = self.log.last_index
        ready.snapshot, self._snapshot = self._snapshot, None
        if (state.term, state.vote) != (old.term, old.vote):
            ready.messages_after = (
                self._messages + self._messages_after
            )  # Never announce a term that is not durable yet.
        else:
            ready.messages = self._messages
            ready.messages_after = self._messages_after
        self._messages, self._messages_after = [], []

    def report_persisted(self, ready: Ready) -> None:
        """Record that everything `ready` had to write is on disk."""
        if ready.hard_state is not None:
            self._durable_vote = (ready.hard_state.term, ready.hard_state.vote)
        if not ready.entries:
            return
        last = ready.entries[-1]
        # A newer leader may have replaced the end of the log while the disk was busy.
        for entry in reversed(ready.entries):
            if self.log.matches(entry.index, entry.term):
                last = entry
                break
        else:
            return
        if last.index > self.log.durable:
            self.log.durable = last.index
        if self.role is Role.LEADER:
            self._advance_commit()
            if self.transferee:
                self._hand_over()

    @property
    def has_pending_snapshot(self) -> bool:
        """True while a snapshot was accepted that `ready` has not handed out yet."""
        return self._snapshot is not None

    def report_snapshot(self, peer_id: str, arrived: bool) -> None:
        """Report that the transport finished sending a snapshot to a peer, or gave up."""
        peer = self.progress.get(peer_id)
        if self.role is not Role.LEADER or peer is None or peer.state is not ProgressState.SNAPSHOT:
            return
        if arrived:
            peer.become_probe()
        else:
            peer.mark_snapshot_failed()
        peer.waiting = not arrived

    def report_unreachable(self, peer_id: str) -> None:
        """Report that messages to a peer were lost: stop streaming to it until it replies."""
        peer = self.progress.get(peer_id)
        if self.role is Role.LEADER and peer is not None and peer.state is ProgressState.REPLICATE:
            peer.become_probe()

    # Terms and roles

    def _require_leadership(self) -> None:
        if self.role is not Role.LEADER:
            raise NotLeader(self.leader_id, self.configuration.addresses.get(self.leader_id, ""))
        if self.transferee:
            raise LeadershipTransferInProgress

    def _can_campaign(self) -> bool:
        """Return whether this server is a voter of either half, or one that an uncommitted change may remove.

        Without the latter, no server with a complete log might be able to win and end the change (dissertation 4.2.2).
        """
        if not self.may_lead or self.configuration.of_consul:
            return False
        if self._has_vote_in(self.configuration):
            return True
        return self.configuration_index > self.commit and self._has_vote_in(self._previous_configuration[0])

    def _has_vote_in(self, configuration: Configuration) -> bool:
        """Return whether this server's vote in a configuration is tied to its current disk."""
        return configuration.is_voter(self.id) and configuration.disks.get(self.id, self.disk) == self.disk

    def _restart_election_timer(self) -> None:
        self._elapsed = 0
        self._timeout = self.settings.election_ticks + self._random(self.settings.election_ticks)

    def _become_follower(self, term: int, leader_id: str) -> None:
        if term > self.term:
            self.term = term
            self.vote = ""
        self.role = Role.FOLLOWER
        self.leader_id = leader_id
        self.progress = {}
        self._votes = {}
        self._reads.begin_term()
        self.transferee = ""
        self._restart_election_timer()

    @property
    def trusts_leader(self) -> bool:
        """True while recent leader contact makes it refuse votes, except in an election that the leader ordered."""
        leader_is_fresh = bool(self.leader_id) and self._elapsed < self.settings.election_ticks
        return leader_is_fresh or (self.settings.lease > 0 and self._lease_ticks > 0)

    def _handle_higher_term(self, message: CoreMessage) -> bool:
        """Handle the term of a message that is ahead of ours; return whether to handle the message, too."""
        if isinstance(message, m.RequestVote):
            if self.trusts_leader and not message.transfer:
                return False  # The leader is alive: the candidate is cut off or slow (check-quorum's other half).
            if message.pre:
                return True  # A pre-vote changes no term.
        if isinstance(message, m.VoteReply) and message.pre and message.granted:
            return True
        from_leader = isinstance(message, m.AppendEntries | m.Heartbeat | m.InstallSnapshot)
        self._become_follower(message.term, message.sender if from_leader else "")
        return True

    def _reply_to_stale(self, message: CoreMessage) -> None:
        """Reply to a message of an earlier term, so that an old leader steps down."""
        if isinstance(message, m.AppendEntries | m.Heartbeat | m.InstallSnapshot):
            self._send_after(m.AppendReply(message.sender, self.id, self.term, 0, rejected=True))
        elif isinstance(message, m.RequestVote):
            self._send_after(m.VoteReply(message.sender, self.id, self.term, granted=False, pre=message.pre))

    def _on_leader_message(self, leader_id: str) -> None:
        if self.role is Role.LEADER:
            raise InvariantBroken(f"two leaders in term {self.term}: {self.id} and {leader_id}")
        if self.role is not Role.FOLLOWER:
            self._become_follower(self.term, leader_id)
        self.leader_id = leader_id
        self._elapsed = 0
        self._lease_ticks = self.settings.election_ticks

    def _campaign(self, pre: bool) -> None:
        self._restart_election_timer()
        self.leader_id = ""
        self._votes = {self.id: True}
        term = self.term + 1
        if pre:
            self.role = Role.PRE_CANDIDATE
        else:
            self.role = Role.CANDIDATE
            self.term = term
            self.vote = self.id
        transfer, self._campaign_by_transfer = self._campaign_by_transfer, False
        last_index, last_term = self.log.last_index, self.log.last_term
        for peer in sorted((self.configuration.voters | self.configuration.outgoing) - {self.id}):
            disk = self.configuration.disks.get(peer, "")
            take_over = self.configuration.of_consul
            self._send_after(m.RequestVote(peer, self.id, term, last_index, last_term, pre, transfer, disk, take_over))
        self._count_votes()

    def _count_votes(self) -> None:
        outcome = joint_vote(self.configuration.voters, self.configuration.outgoing, self._votes)
        if outcome is Outcome.LOST:
            self._become_follower(self.term, "")
        elif outcome is Outcome.WON:
            if self.role is Role.PRE_CANDIDATE:
                self._campaign(pre=False)
            else:
                self._become_leader()

    def _become_leader(self) -> None:
        self.role = Role.LEADER
        self.leader_id = self.id
        self.transferee = ""
        self._elapsed = 0
        self._heartbeat_elapsed = 0
        self._reads.begin_term()
        self._transfer_sent = False
        self._uncommitted = total_size(self.log.slice(self.commit + 1, self.log.last_index))
        self.progress = update_progress({}, self.configuration, self.log.last_index + 1)
        self._append(m.NOOP, b"")
        if self.configuration.of_consul:
            self._append_configuration(msgspec.structs.replace(self.configuration, of_consul=False))
        self._replicate_all()

    def _tick_leader(self) -> None:
        self._elapsed += 1
        self._heartbeat_elapsed += 1
        if self._elapsed >= self.settings.election_ticks:
            self._elapsed = 0
            self.transferee = ""  # It did not take over in time; keep leading.
            active = {name: name == self.id or peer.active for name, peer in self.progress.items()}
            if joint_vote(self.configuration.voters, self.configuration.outgoing, active) is not Outcome.WON:
                self._become_follower(self.term, "")
                return
            for peer in self.progress.values():
                peer.active = False
        if self._heartbeat_elapsed >= self.settings.heartbeat_ticks:
            self._heartbeat_elapsed = 0
            self._broadcast_heartbeat()
            self._release_reads()  # The only voter needs no echo, and its learners may all be down.

    # Voting

    def _on_request_vote(self, message: m.RequestVote) -> None:
        # A server that lost its disk may have given a vote and acknowledged entries without remembering it.
        remembers = message.disk in ("", self.disk)
        last = (self.log.last_term, self.log.last_index)
        up_to_date = remembers and (message.last_term, message.last_index) >= last
        if message.pre:
            granted = up_to_date and message.term > self.term
            term = message.term if granted else self.term
            self._send_after(m.VoteReply(message.sender, self.id, term, granted, pre=True))
            return
        free = self.vote in ("", message.sender) and not (self.leader_id and self.leader_id != message.sender)
        granted = free and up_to_date and self.role in (Role.FOLLOWER, Role.PRE_CANDIDATE)
        if granted:
            self.vote = message.sender
            self._elapsed = 0
        self._send_after(m.VoteReply(message.sender, self.id, self.term, granted))
        if message.take_over and self.configuration.of_consul and self._has_vote_in(self.configuration):
            has_same = self.role is Role.CANDIDATE and (message.last_term, message.last_index) == last
            if not up_to_date or (has_same and self.id > message.sender):  # With equal logs, only one continues.
                self.take_over()

    def _on_vote_reply(self, message: m.VoteReply) -> None:
        expected = Role.PRE_CANDIDATE if message.pre else Role.CANDIDATE
        if self.role is not expected:
            return
        if message.pre and message.granted and message.term != self.term + 1:
            return  # Granted for an earlier election.
        self._votes.setdefault(message.sender, message.granted)
        self._count_votes()

    # Following

    def _on_append(self, message: m.AppendEntries) -> None:
        reply_to = message.sender
        if message.previous_index < self.commit:
            # Committed entries are the same everywhere; reply with this log's position.
            last = message.previous_index + len(message.entries)
            if last <= self.commit:
                if message.entries and self.log.term(last) not in (None, message.entries[-1].term):
                    raise Diverged(last)
                self._send_after(m.AppendReply(reply_to, self.id, self.term, self.commit))
                return
            new_entries = [entry for entry in message.entries if entry.index > self.commit]
            previous_index, previous_term = self.commit, self.log.term(self.commit) or 0
        else:
            new_entries = message.entries
            previous_index, previous_term = message.previous_index, message.previous_term
        if not self.log.matches(previous_index, previous_term):
            hint, hint_term = self.log.find_conflict_by_term(min(previous_index, self.log.last_index), previous_term)
            self._send_after(m.AppendReply(reply_to, self.id, self.term, previous_index, True, hint, hint_term))
            return
        last = previous_index + len(new_entries)
        for offset, entry in enumerate(new_entries):
            if entry.index != previous_index + 1 + offset:
                raise InvariantBroken(f"entry {entry.index} where {previous_index + 1 + offset} belongs")
            if not self.log.matches(entry.index, entry.term):
                self._replace_from(new_entries[offset:])
                break
        self._commit_to(min(message.commit, last))
        self._send_after(m.AppendReply(reply_to, self.id, self.term, last))

    def _on_heartbeat(self, message: m.Heartbeat) -> None:
        # The leader relies on what this server has acknowledged, which a disk that lies about its flushes may have
        # lost.
        if self.log.last_term == message.term:  # Otherwise entries that were replaced may be back.
            self._commit_to(min(message.commit, self.log.last_index))
        has_lost_entries = message.commit > self.log.last_index and self.configuration.disks.get(self.id) == self.disk
        self.leader_commit.on_heartbeat(message, self.now)
        self._send(m.HeartbeatReply(message.sender, self.id, self.term, message.round, has_lost_entries))

    def _replace_from(self, entries: list[Entry]) -> None:
        first = entries[0].index
        if first <= self.commit:
            raise Diverged(first)
        if first <= self.log.last_index:
            self.log.truncate_from(first)
            if self.configuration_index >= first:
                self._revert_configuration()
        self.log.extend(entries)
        for entry in entries:
            if entry.kind == m.CONFIGURATION:
                self._previous_configuration = (self.configuration, self.configuration_index)
                self._use_configuration(m.decode_configuration(entry.data), entry.index)

    def _revert_configuration(self) -> None:
        """Restore the configuration before a truncated one: only one can be uncommitted."""
        configuration, index = self._previous_configuration
        for entry in reversed(self.log.slice(self.log.first_index, self.log.last_index)):
            if entry.kind == m.CONFIGURATION:
                configuration, index = m.decode_configuration(entry.data), entry.index
                break
        self._use_configuration(configuration, index)

    def _on_snapshot(self, message: m.InstallSnapshot) -> None:
        snapshot = message.snapshot
        if snapshot.index <= self.commit:
            self._send_after(m.AppendReply(message.sender, self.id, self.term, self.commit))
            return
        self.log.reset(snapshot.index, snapshot.term)
        self.commit = snapshot.index
        self._previous_configuration = (snapshot.configuration, snapshot.configuration_index)
        self._use_configuration(snapshot.configuration, snapshot.configuration_index)
        self._snapshot = snapshot
        self._send_after(m.AppendReply(message.sender, self.id, self.term, snapshot.index))

    def _commit_to(self, index: int) -> None:
        if index > self.commit:
            if index > self.log.last_index:
                raise InvariantBroken(f"commit {index} lies beyond the log's end {self.log.last_index}")
            self.commit = index

    # Leading

    def _append(self, kind: int, data: bytes) -> int:
        log = self.log
        size, index = log.size, log.last_index + 1
        log.append(Entry(index, self.term, kind, data))
        self._uncommitted += log.size - size
        return index

    def _append_configuration(self, configuration: Configuration) -> int:
        index = self._append(m.CONFIGURATION, m.encode_configuration(configuration))
        self._previous_configuration = (self.configuration, self.configuration_index)
        self._use_configuration(configuration, index)
        self._replicate_all()
        return index

    def _use_configuration(self, configuration: Configuration, index: int) -> None:
        disks, self.configuration = self.configuration.disks, configuration
        self.configuration_index = index
        if self.role is Role.LEADER:
            # What a lost disk had acknowledged is not on the new one.
            changed = {name for name in self.progress if disks.get(name) != configuration.disks.get(name)}
            unchanged = {name: peer for name, peer in self.progress.items() if name not in changed}
            self.progress = update_progress(unchanged, configuration, self.log.last_index)

    def _replicate_all(self) -> None:
        for peer in self.progress:
            if peer != self.id:
                self._replicate(peer)

    def _replicate(self, peer_id: str) -> None:
        """Send a peer the entries that it lacks, as far as its window allows, or else a newer commit index."""
        peer = self.progress[peer_id]
        while True:
            if peer.state is ProgressState.SNAPSHOT or (peer.state is ProgressState.PROBE and peer.waiting):
                return
            if peer.is_window_full(self.settings.max_inflight, self.settings.max_inflight_bytes):
                return
            previous = peer.next - 1
            previous_term = self.log.term(previous)
            if previous_term is None:
                self._send_snapshot(peer_id, peer)
                return
            entries, size = self.log.batch(peer.next, self.settings.max_append_bytes, self.settings.max_append_entries)
            if not entries and peer.sent_commit >= self.commit and peer.state is ProgressState.REPLICATE:
                return
            self._send(m.AppendEntries(peer_id, self.id, self.term, previous, previous_term, entries, self.commit))
            peer.sent_commit = self.commit
            if peer.state is ProgressState.PROBE:
                peer.waiting = True
                return
            if not entries:
                return
            peer.record_sent(entries[-1].index, size)
            if peer.next > self.log.last_index:
                return

    def _send_snapshot(self, peer_id: str, peer: Progress) -> None:
        if not peer.active:
            return
        peer.become_snapshot(self.log.base_index)
        meta = SnapshotMeta(self.log.base_index, self.log.base_term)
        self._send(m.InstallSnapshot(peer_id, self.id, self.term, meta))

    def _broadcast_heartbeat(self) -> None:
        number = self._reads.start_round(self.now)
        # Until an entry of this term is committed, earlier leaders may have committed more than is known here.
        known = self.commit if self.log.term(self.commit) == self.term else 0
        for peer_id, peer in self.progress.items():
            if peer_id != self.id:
                # A follower must not learn of a commit beyond what it is known to have.
                commit = min(peer.match, self.commit)
                self._send(m.Heartbeat(peer_id, self.id, self.term, commit, number, known))

    def _on_append_reply(self, message: m.AppendReply) -> None:
        peer = self.progress.get(message.sender)
        if self.role is not Role.LEADER or peer is None:
            return
        peer.active = True
        if message.rejected:
            index, term = message.hint_index, message.hint_term
            retry, _ = self.log.find_conflict_by_term(index, term) if term else (index, 0)
            if peer.reject(message.index, retry):
                self._replicate(message.sender)
            return
        if message.index > self.log.last_index:
            raise ForeignHistory(message.sender, message.index)
        advanced, was_streaming = peer.acknowledge(message.index), peer.state is ProgressState.REPLICATE
        if peer.state is ProgressState.PROBE:
            peer.become_replicate()
        elif peer.state is ProgressState.SNAPSHOT and peer.match >= peer.pending_snapshot:
            peer.become_probe()
            peer.become_replicate()
        if advanced and message.index > self.commit:
            self._advance_commit()
            if message.sender not in self.progress:
                return  # The commit removed the sender, or ended this server's leadership.
        if self.settings.eager_commit or peer.next <= self.log.last_index or not was_streaming:
            self._replicate(message.sender)
        if self.transferee:
            self._hand_over()

    def _on_heartbeat_reply(self, message: m.HeartbeatReply) -> None:
        peer = self.progress.get(message.sender)
        if self.role is not Role.LEADER or peer is None:
            return
        peer.active = True
        peer.acked_round = max(peer.acked_round, message.round)
        if message.has_lost_entries:
            peer.forget_match(self.log.last_index)
        behind = peer.match < self.log.last_index
        peer.on_heartbeat_reply(behind)
        if behind:
            self._replicate(message.sender)
        self._release_reads()

    def _match_index(self, server_id: str) -> int:
        if server_id == self.id:
            return self.log.durable
        peer = self.progress.get(server_id)
        return peer.match if peer else 0

    def _advance_commit(self) -> None:
        index = joint_value(self.configuration.voters, self.configuration.outgoing, self._match_index, UNLIMITED)
        # Only entries of the current term are committed by counting; earlier ones come with them (dissertation 3.6.2).
        if index <= self.commit or index == UNLIMITED or self.log.term(index) != self.term:
            return
        self._uncommitted -= total_size(self.log.slice(self.commit + 1, index))
        self.commit = index
        if early := self._reads.pop_deferred():
            self._begin_reads(early)
        if self.configuration_index <= self.commit:
            if self.configuration.joint and self.configuration.auto_leave:
                self._append_configuration(leave_joint(self.configuration))
            elif self.id not in self.configuration.voters and not self.configuration.joint:
                self._replicate_all()
                self._become_follower(self.term, "")  # Removed: the change is committed, the others elect a new leader.
                return
        if self.settings.eager_commit:
            self._replicate_all()

    # Linearizable reads

    def _begin_reads(self, contexts: list[object]) -> None:
        self._broadcast_heartbeat()
        for context in contexts:
            self._reads.add(context, self.commit)
        self._release_reads()

    def _acked_round(self, server_id: str) -> int:
        if server_id == self.id:
            return self._reads.round
        peer = self.progress.get(server_id)
        return peer.acked_round if peer else 0

    def _release_reads(self) -> None:
        if self._reads.is_idle:
            return
        configuration = self.configuration
        echoed = joint_value(configuration.voters, configuration.outgoing, self._acked_round, UNLIMITED)
        self._read_states.extend(self._reads.confirm(echoed))

    # Sending

    def _send(self, message: CoreMessage) -> None:
        self._messages.append(message)

    def _send_after(self, message: CoreMessage) -> None:
        self._messages_after.append(message)
