"""The core's limits (`Settings`) and its output (`Ready`); `core.py` says in which order to process it."""

from __future__ import annotations

import enum
from dataclasses import dataclass

import msgspec

from server.raft.protocol.messages import CoreMessage, Entry, HardState, SnapshotMeta


class Role(enum.Enum):
    """A server's role."""

    FOLLOWER = "Follower"
    PRE_CANDIDATE = "PreCandidate"
    CANDIDATE = "Candidate"
    LEADER = "Leader"


@dataclass(frozen=True)
class Settings:
    """Limits and times of the core; times are in ticks, sizes in bytes; `lease` in seconds, 0 for none.

    With `eager_commit` a leader sends followers the commit index at once; otherwise it goes with whatever it sends
    them next, or when `Raft.announce_commit` is called.
    """

    election_ticks: int = 10
    heartbeat_ticks: int = 2
    max_append_bytes: int = 1 << 20
    max_append_entries: int = 4096
    max_inflight: int = 128
    max_inflight_bytes: int = 16 << 20
    max_uncommitted_bytes: int = 64 << 20
    lease: float = 0.0
    eager_commit: bool = True


class Ready(msgspec.Struct):
    """The work to be done now; see `server.raft.protocol.core`."""

    hard_state: HardState | None = None
    entries: list[Entry] = msgspec.field(default_factory=list)
    messages: list[CoreMessage] = msgspec.field(default_factory=list)
    messages_after: list[CoreMessage] = msgspec.field(default_factory=list)
    snapshot: SnapshotMeta | None = None
    reads: list[tuple[object, int]] = msgspec.field(default_factory=list)

    @property
    def must_persist(self) -> bool:
        """True if there is something to write to the disk."""
        return self.hard_state is not None or bool(self.entries)

    def __bool__(self) -> bool:
        return bool(
            self.hard_state or self.entries or self.messages or self.messages_after or self.snapshot or self.reads
        )
