"""The inputs and outputs of the gossip core: settings and timings in; packets, dials and events out."""

import enum
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from gossip import wire
from gossip.envelope import Envelope
from gossip.wire import GossipError

SERVER_ROLE = "consul"
"""The `role` tag of servers, which are looked up so often that the pool indexes them."""


class Status(enum.IntEnum):
    """A member's status according to serf."""

    NONE = 0
    ALIVE = 1
    LEAVING = 2
    LEFT = 3
    FAILED = 4


@dataclass(frozen=True)
class Timing:
    """Intervals in seconds and multipliers of a pool."""

    probe_interval: float = 1.0
    probe_timeout: float = 0.5
    indirect_checks: int = 3
    retransmit: int = 4
    suspicion: int = 4
    suspicion_most: int = 6
    push_pull_interval: float = 30.0
    gossip_interval: float = 0.2
    gossip_nodes: int = 3
    gossip_to_dead: float = 30.0
    stream_timeout: float = 10.0
    reclaim: float = 30.0
    reap_failed: float = 72 * 3600.0
    reap_left: float = 24 * 3600.0
    reconnect_interval: float = 30.0
    propagate_delay: float = 1.0


LAN = Timing()
WAN = Timing(
    probe_interval=5.0,
    probe_timeout=3.0,
    suspicion=6,
    push_pull_interval=60.0,
    gossip_interval=0.5,
    gossip_to_dead=60.0,
    stream_timeout=30.0,
)
LOCAL = Timing(
    probe_interval=0.1,
    probe_timeout=0.1,
    suspicion=3,
    gossip_interval=0.1,
    push_pull_interval=15.0,
    stream_timeout=5.0,
    reconnect_interval=3.0,
    propagate_delay=0.3,
)


@dataclass(frozen=True)
class Member:
    """A member as others see it."""

    name: str
    address: str
    port: int
    tags: dict[str, str]
    status: Status
    versions: bytes = wire.VERSIONS


class EventKind(enum.Enum):
    """The kinds of member events."""

    JOIN = "member-join"
    LEAVE = "member-leave"
    FAILED = "member-failed"
    UPDATE = "member-update"
    REAP = "member-reap"


@dataclass(frozen=True)
class MemberEvent:
    """An event of a member."""

    kind: EventKind
    member: Member
    is_forced: bool = False
    """Whether another member has declared that this one has left, as `force-leave` does."""


@dataclass(frozen=True)
class UserEvent:
    """A user event arrived for the first time."""

    name: str
    payload: bytes
    ltime: int
    coalesce: bool


@dataclass(frozen=True)
class QueryResponseReceived:
    """A response to a query of this member has arrived."""

    number: int


@dataclass(frozen=True)
class QueryReceived:
    """A query that is not Serf's own has arrived; `fields` are for `Core.respond`."""

    name: str
    payload: bytes
    fields: dict[str, Any]


@dataclass(frozen=True)
class Notice:
    """A message for the operator; `about` groups notices for deduplication."""

    text: str
    about: str


class MemberEndpoint(NamedTuple):
    """A member's address and name ("" if unknown); in another network the same address may be a different member."""

    address: tuple[str, int]
    node: str = ""


@dataclass(frozen=True)
class SendPacket:
    """Send a datagram to `(address, port)`, the address of the member `node`."""

    address: tuple[str, int]
    data: bytes
    node: str = ""


@dataclass(frozen=True)
class PushPull:
    """Exchange state with a member over TCP; `join` marks the first exchange."""

    address: tuple[str, int]
    join: bool
    node: str = ""


@dataclass(frozen=True)
class StreamPing:
    """Ping over TCP; call `on_stream_ack(sequence)` with the reply."""

    address: tuple[str, int]
    node: str
    sequence: int
    timeout: float


Output = SendPacket | PushPull | StreamPing | MemberEvent | UserEvent | QueryReceived | QueryResponseReceived | Notice


def encode_tags(tags: dict[str, str]) -> bytes:
    """Encode tags as a member's metadata. Raises GossipError beyond 512 bytes."""
    meta = b"\xff" + wire.pack(dict(tags))
    if len(meta) > 512:
        raise GossipError(f"tags take {len(meta)} bytes; the limit is 512")
    return meta


def decode_tags(meta: bytes) -> dict[str, str]:
    """Decode tags from a member's metadata; unreadable parts are omitted."""
    if meta[:1] != b"\xff":
        return {"role": meta.decode("utf-8", "replace")} if meta else {}
    try:
        body = wire.unpack(meta[1:])
    except GossipError:
        return {}
    return {str(key): value for key, value in body.items() if isinstance(value, str)}


@dataclass
class Counters:
    """Error counters, for metrics."""

    malformed: int = 0
    refused: int = 0
    undecipherable: int = 0


def _admit_all(member: Member) -> str:
    return ""


def _discard_keys(keys: list[bytes]) -> str:
    return ""


def _allow_all(address: str) -> bool:
    return True


@dataclass
class Settings:
    """This member's identity, and the behaviour of the pool.

    Args:
    admit: called for every member that is new or changed; returns a reason to keep it out, or "".
    find_outsider: called for live servers; returns why one belongs to another pool that has the same keys, or "".
        No state is exchanged with a member that lists such a server.
    allowed: called with the address of every member and of every sender of claims; False keeps it out.
    envelope: how packets and streams are encrypted, if they are.
    coordinates: compute this member's network coordinate, and publish it.
    save_keys: stores the keys after a change, the primary first; returns the error, or "".
    """

    name: str
    address: str
    port: int
    tags: dict[str, str]
    timing: Timing = LAN
    admit: Callable[[Member], str] = _admit_all
    allowed: Callable[[str], bool] = _allow_all
    envelope: Envelope = field(default_factory=Envelope)
    save_keys: Callable[[list[bytes]], str] = _discard_keys
    coordinates: bool = True
    find_outsider: Callable[[Member], str] = _admit_all
