"""A leader's linearizable reads: each waits until a heartbeat is echoed, unless a lease holds.

A read may be answered from the state at the commit index of the moment it was requested, once a majority has echoed a
heartbeat that was sent after that moment: no other server can have led before. With a lease, a majority's echo of a
heartbeat also proves leadership for the time that follows its sending. The core decides when a lease may be used at
all.

Source: Ongaro's dissertation, 6.4.
"""

from __future__ import annotations

from collections import deque


class PendingReads:
    """The pending reads of a leader in its term. Times are in seconds on the caller's clock."""

    def __init__(self) -> None:
        self.round = 0
        """The latest heartbeat's number; it only ever grows, over all terms."""
        self._sent: deque[tuple[int, float]] = deque()
        self._waiting: deque[tuple[object, int, int]] = deque()
        self._deferred: list[object] = []
        self.confirmed_at = float("-inf")
        """The send time of the latest heartbeat that a majority has echoed."""

    def begin_term(self) -> None:
        """Discard all reads and heartbeats: leadership begins or ends."""
        self._sent.clear()
        self._waiting.clear()
        self._deferred.clear()
        self.confirmed_at = float("-inf")

    def start_round(self, now: float) -> int:
        """Start a round of heartbeats; return its number."""
        self.round += 1
        self._sent.append((self.round, now))
        return self.round

    def has_lease(self, now: float, seconds: float) -> bool:
        """Return whether a majority echoed a heartbeat that was sent less than `seconds` ago."""
        return now < self.confirmed_at + seconds

    def defer(self, context: object) -> None:
        """Defer a read that arrived before the leader had established its commit index."""
        self._deferred.append(context)

    def pop_deferred(self) -> list[object]:
        """Return the deferred reads, once."""
        contexts, self._deferred = self._deferred, []
        return contexts

    def add(self, context: object, index: int) -> None:
        """Add a read of the state at `index`, which waits for the latest heartbeat."""
        self._waiting.append((context, index, self.round))

    def confirm(self, confirmed: int) -> list[tuple[object, int]]:
        """Confirm the reads up to a round that a majority has echoed, and return them."""
        while self._sent and self._sent[0][0] <= confirmed:
            self.confirmed_at = self._sent.popleft()[1]
        done = []
        while self._waiting and self._waiting[0][2] <= confirmed:
            context, index, _ = self._waiting.popleft()
            done.append((context, index))
        return done

    @property
    def is_idle(self) -> bool:
        """True while no heartbeat waits for an echo (and so no read does)."""
        return not self._sent
