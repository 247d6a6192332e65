"""A leader's view of one follower: how far its log reaches, and how much may be sent to it now.

A follower is *probed* until the leader knows where the logs match (one message in flight at a time), then
*replicated* to (messages are pipelined; `next` runs ahead of the replies within a window), or receives a *snapshot*
(nothing else is sent).
"""

from __future__ import annotations

import enum
from collections import deque

MAX_STALLED_ECHOES = 4
"""Heartbeat replies without an acknowledgement after which replication restarts; slow disks cause one resend."""


class ProgressState(enum.Enum):
    """The replication mode of a follower; see the module docstring."""

    PROBE = "StateProbe"
    REPLICATE = "StateReplicate"
    SNAPSHOT = "StateSnapshot"


class Progress:
    """The leader's view of one peer.

    Attributes:
        match: the highest index known to be durable there.
        next: the index of the next entry to send.
        active: it has sent something since the leader last checked its quorum.
        waiting: a probe is in flight; nothing is sent until its reply, or a heartbeat's, arrives.
        stalled: how many heartbeats were echoed since sent entries were last acknowledged.
        sent_commit: the last commit index that was sent to it.
        acked_round: the latest heartbeat that it echoed.
    """

    __slots__ = (
        "_inflight",
        "acked_round",
        "active",
        "inflight_bytes",
        "is_learner",
        "match",
        "next",
        "pending_snapshot",
        "sent_commit",
        "stalled",
        "state",
        "waiting",
    )

    def __init__(self, next_index: int, match: int = 0, is_learner: bool = False) -> None:
        self.match = match
        self.next = next_index
        self.state = ProgressState.PROBE
        self.is_learner = is_learner
        self.active = False
        self.waiting = False
        self.stalled = 0
        self.pending_snapshot = 0
        self.sent_commit = 0
        self.acked_round = 0
        self.inflight_bytes = 0
        self._inflight: deque[tuple[int, int]] = deque()

    def _enter_state(self, state: ProgressState) -> None:
        self.state = state
        self.waiting = False
        self.stalled = 0
        self.pending_snapshot = 0
        self._inflight.clear()
        self.inflight_bytes = 0

    def become_probe(self) -> None:
        """Probe again for where the logs match; a snapshot that was sent counts as received."""
        arrived = self.pending_snapshot if self.state is ProgressState.SNAPSHOT else 0
        self._enter_state(ProgressState.PROBE)
        self.next = max(self.match, arrived) + 1

    def forget_match(self, last_index: int) -> None:
        """Probe again from the end of the leader's log: the peer has lost entries."""
        self._enter_state(ProgressState.PROBE)
        self.match, self.next = 0, last_index + 1

    def become_replicate(self) -> None:
        """The logs match at `match`; stream from there."""
        self._enter_state(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Send nothing until the snapshot at `index` has arrived or failed."""
        self._enter_state(ProgressState.SNAPSHOT)
        self.pending_snapshot = index

    def mark_snapshot_failed(self) -> None:
        """Probe again from what is known: the snapshot did not arrive."""
        self.pending_snapshot = 0
        self.become_probe()

    def record_sent(self, last_index: int, size: int) -> None:
        """Record that entries up to `last_index`, `size` bytes of them, were sent."""
        if self.state is ProgressState.REPLICATE:
            self.next = last_index + 1
            self._inflight.append((last_index, size))
            self.inflight_bytes += size

    def is_window_full(self, max_messages: int, max_bytes: int) -> bool:
        """Return whether no more entries may be sent before a reply arrives."""
        return len(self._inflight) >= max_messages or self.inflight_bytes >= max_bytes

    def acknowledge(self, index: int) -> bool:
        """Note that the peer has everything up to `index`. Return whether that is new."""
        while self._inflight and self._inflight[0][0] <= index:
            self.inflight_bytes -= self._inflight.popleft()[1]
        self.next = max(self.next, index + 1)
        if index <= self.match:
            return False
        self.match = index
        self.waiting = False
        self.stalled = 0
        return True

    def on_heartbeat_reply(self, behind: bool) -> None:
        """Handle a heartbeat's reply; if the peer is `behind`, unacknowledged entries may be lost."""
        self.waiting = False
        if self.state is not ProgressState.REPLICATE or not behind:
            self.stalled = 0
            return
        self.stalled += 1
        if not self._inflight or self.stalled >= MAX_STALLED_ECHOES:
            self.become_probe()

    def reject(self, rejected: int, retry_from: int) -> bool:
        """Go back: the peer's log does not match at `rejected`; `retry_from` is the last index that may match.

        Returns False for a reply that is out of date.
        """
        if rejected <= self.match:
            return False  # Stale; or its disk is gone, and then it must rejoin as a new member.
        if self.state is ProgressState.REPLICATE:
            self.become_probe()
            return True
        if self.state is ProgressState.SNAPSHOT or self.next - 1 != rejected:
            return False
        self.next = max(min(rejected, retry_from + 1), self.match + 1)
        self.waiting = False
        return True

    def __str__(self) -> str:
        text = f"{self.state.value} match={self.match} next={self.next}"
        return text + " learner" if self.is_learner else text
