"""The messages between a server and its Raft engine, and the two transports for them.

The engine (`server.raft.engine`) has the log, the disk's flushes, the clock and the peers. The server proposes, reads
and applies. Neither waits for the other: both only send. Messages arrive in the order in which they were sent.

Callers are identified by tickets, sequential numbers that the server assigns. An entry that was proposed here comes
back with its ticket.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeVar, cast

import msgspec

from rpc.serialized_rules import SerializedRules
from server.raft import errors
from server.raft.errors import RaftError
from server.raft.node_config import RaftConfig
from server.raft.protocol.confchange import MembershipChange
from server.raft.protocol.messages import Configuration, Entry, SnapshotMeta


class _Message(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Base of all messages."""


# Requests from the server


class Propose(_Message, frozen=True, tag=1):
    """Put an entry into the log."""

    ticket: int
    kind: int
    data: bytes


class ReadIndex(_Message, frozen=True, tag=2):
    """Prove leadership; answered by `ReadIndexConfirmed`."""

    ticket: int


class ChangeMembers(_Message, frozen=True, tag=3):
    """Change the members once earlier changes are done, waiting at most `seconds`."""

    ticket: int
    changes: list[MembershipChange]
    seconds: float


class Bootstrap(_Message, frozen=True, tag=4):
    """Begin an empty log with its first members; answered by `RequestDone`."""

    ticket: int
    configuration: Configuration


class Recover(_Message, frozen=True, tag=9):
    """Continue as the only member; answered by `RequestDone`."""

    ticket: int


class TakeOver(_Message, frozen=True, tag=10):
    """Stand for election against the Consul server that leads; `RequestDone` once this server is elected.

    `silent` are the members that are not lictor's, whose votes count as refused.
    """

    ticket: int
    silent: list[str]


class Announce(_Message, frozen=True, tag=11):
    """Notify a Consul server that this server leads, for as long as both keep running."""

    server_id: str
    address: str


class Transfer(_Message, frozen=True, tag=5):
    """Hand leadership to `target`, or to the voter with the longest log; answered by `RequestDone`."""

    ticket: int
    target: str
    seconds: float


class EntriesApplied(_Message, frozen=True, tag=6):
    """All entries up to `index` are applied. Also a sign that the server is responsive."""

    index: int


class SnapshotTaken(_Message, frozen=True, tag=7):
    """A snapshot up to `index` is on disk, with its size in bytes: the log may go, except for trailing entries."""

    index: int
    size: int
    trailing_logs: int


class PoolMembers(_Message, frozen=True, tag=8):
    """The servers known from gossip: addresses by ID, "" for an unreachable one."""

    addresses: dict[str, str]


# Messages from a server to an engine in a separate process


class StartEngine(_Message, frozen=True, tag=40):
    """The server's first message: its identity, its `raft` directory, and the address to dial from."""

    node_id: str
    disk: str
    folder: str
    config: RaftConfig
    source: str
    rules: SerializedRules


class UpdateTls(_Message, frozen=True, tag=41):
    """Replace the port's TLS rules."""

    rules: SerializedRules


class StopEngine(_Message, frozen=True, tag=42):
    """Finish writing to the disk, then exit."""


# Events from the engine


class LogOpened(_Message, frozen=True, tag=20):
    """The disk was read: this is the newest snapshot, to be loaded before anything else (index 0: there is none)."""

    snapshot: SnapshotMeta


class Status(_Message, frozen=True, tag=21):
    """Role, term, leader or members have changed.

    `configuration` is the latest in the log, committed or not. `is_new` while the log is empty.
    """

    role: str
    term: int
    leader_id: str
    configuration: Configuration
    configuration_index: int
    is_new: bool


class EngineStats(_Message, frozen=True, tag=22):
    """Frequently changing statistics; `heard` is the last contact with a leader, or on a leader with a majority."""

    heard: float
    commit: int
    last_index: int
    last_term: int
    flushes: int
    leader_commit: int
    leader_commit_at: float
    """See `leader_commit.LeaderCommit`."""


class EntriesCommitted(_Message, frozen=True, tag=23):
    """Entries to apply. `tickets` has one for each: that of the proposal that became the entry here, or 0."""

    entries: list[Entry]
    tickets: list[int]


class ReadIndexConfirmed(_Message, frozen=True, tag=24):
    """Confirmed reads, whose results must come from a state that has applied `index`."""

    tickets: list[int]
    index: int


class RequestDone(_Message, frozen=True, tag=25):
    """The request with `ticket` succeeded."""

    ticket: int


class RequestFailed(_Message, frozen=True, tag=26):
    """The request with `ticket` failed; see `decode_error`."""

    ticket: int
    error: str
    details: list[str | bool]


class SnapshotInstalled(_Message, frozen=True, tag=27):
    """A leader's snapshot is on disk and replaces the state; what is committed later follows it."""

    snapshot: SnapshotMeta


class EngineFailed(_Message, frozen=True, tag=28):
    """The engine has stopped permanently."""

    error: str
    details: list[str | bool]


class EngineRestarted(_Message, frozen=True, tag=30):
    """The engine was lost and another one starts: pending requests are lost with it."""


class LogRecord(_Message, frozen=True, tag=29):
    """A record for the server's log."""

    logger: str
    level: int
    text: str


EngineRequest = (
    Propose
    | ReadIndex
    | ChangeMembers
    | Bootstrap
    | Transfer
    | EntriesApplied
    | SnapshotTaken
    | PoolMembers
    | Recover
    | TakeOver
    | Announce
)
EngineEvent = (
    LogOpened
    | Status
    | EngineStats
    | EntriesCommitted
    | ReadIndexConfirmed
    | RequestDone
    | RequestFailed
    | SnapshotInstalled
    | EngineFailed
    | EngineRestarted
    | LogRecord
)


def encode_error(error: BaseException) -> tuple[str, list[str | bool]]:
    """Encode an error as its name and details, from which `decode_error` rebuilds it."""
    match error:
        case errors.NotLeader():
            return "NotLeader", [error.leader_id, error.leader_address]
        case errors.DiskFull():
            return "DiskFull", [error.path, error.outcome_unknown]
        case errors.LeadershipTransferInProgress() | errors.LeadershipLost() | errors.Stopped():
            return type(error).__name__, []
        case errors.ProposalTimeout():
            return "ProposalTimeout", [error.waiting_for]
        case errors.InvariantBroken():
            return "InvariantBroken", [str(error)]
        case RaftError():
            return type(error).__name__, [str(error)]
    return "StorageFailed", [f"{type(error).__name__}: {error}" if not isinstance(error, OSError) else str(error)]


def decode_error(name: str, details: list[str | bool]) -> Exception:
    """Decode the error that `encode_error` encoded."""
    return cast(Exception, getattr(errors, name)(*details))


# Transports

Receive = Callable[[Any], None]
Received = Callable[[], None]
"""Called once all messages that came together have been received."""
_LENGTH: Final = 4
_HIGH_WATER: Final = 64 << 20


class LocalPipe:
    """One end of a pipe within an event loop; messages arrive in a later iteration."""

    def __init__(self) -> None:
        self.receive: Receive = lambda message: None
        self.received: Received = lambda: None
        self.peer: LocalPipe
        self._received: list[Any] = []

    @classmethod
    def pair(cls) -> tuple[LocalPipe, LocalPipe]:
        """Create both ends."""
        left, right = cls(), cls()
        left.peer, right.peer = right, left
        return left, right

    def send(self, message: Any) -> None:
        """Queue a message for the other end."""
        received = self.peer._received
        if not received:
            asyncio.get_running_loop().call_soon(self.peer._deliver)
        received.append(message)

    def _deliver(self) -> None:
        received, self._received = self._received, []
        for message in received:
            self.receive(message)
        self.received()


T = TypeVar("T")


class SocketPipe(asyncio.Protocol):
    """One end of a pipe between processes: a socket. The messages of one loop iteration travel as one frame.

    A frame is its length (u32, big-endian) and a msgpack array of messages of the type `incoming`.
    """

    def __init__(self, incoming: Any, on_close: Callable[[], None]) -> None:
        self.receive: Receive = lambda message: None
        self.received: Received = lambda: None
        self._receiving = False
        self._decode = msgspec.msgpack.Decoder(list[incoming]).decode
        self._encode = msgspec.msgpack.Encoder().encode_into
        self._on_close = on_close
        self._unsent: list[Any] = []
        self._partial_frame = b""
        self._transport: asyncio.WriteTransport | None = None
        self._loop = asyncio.get_running_loop()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send what is queued: the socket is open."""
        self._transport = cast(asyncio.WriteTransport, transport)
        self._transport.set_write_buffer_limits(_HIGH_WATER)
        self._flush()

    def connection_lost(self, exc: Exception | None) -> None:
        """Call `on_close`: the other end has gone."""
        self._transport = None
        self._on_close()

    def send(self, message: Any) -> None:
        """Queue a message; it is sent at the end of this loop iteration, or with the replies to the current batch."""
        if not self._unsent and not self._receiving:
            self._loop.call_soon(self._flush)
        self._unsent.append(message)

    def _flush(self) -> None:
        if not self._unsent or self._transport is None:
            return
        messages, self._unsent = self._unsent, []
        buffer = bytearray(_LENGTH)
        self._encode(messages, buffer, _LENGTH)
        buffer[:_LENGTH] = (len(buffer) - _LENGTH).to_bytes(_LENGTH, "big")
        self._transport.write(buffer)

    def data_received(self, data: bytes) -> None:
        """Handle every message that is complete."""
        if self._partial_frame:
            data = self._partial_frame + data
        self._receiving = True
        try:
            self._partial_frame = self._receive_all(data)
            self.received()
        finally:
            self._receiving = False
            self._flush()

    def _receive_all(self, data: bytes) -> bytes:
        """Receive the messages of all complete frames; returns what is left."""
        start, available = 0, len(data)
        while available - start >= _LENGTH:
            end = start + _LENGTH + int.from_bytes(data[start : start + _LENGTH], "big")
            if end > available:
                break
            for message in self._decode(memoryview(data)[start + _LENGTH : end]):
                self.receive(message)
            start = end
        return data[start:]

    def close(self) -> None:
        """Send what is queued, then close."""
        self._flush()
        if self._transport is not None:
            self._transport.close()
