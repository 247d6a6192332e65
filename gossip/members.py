"""The member table: the rules by which claims about members are accepted.

A claim carries the incarnation of the member that it is about; only the member itself increments it. So a suspicion can
be refuted, and old claims are recognized.
"""

import enum
import math
from dataclasses import dataclass, field

import msgspec

from gossip import wire
from gossip.wire import GossipError


class State(enum.IntEnum):
    """A member's state according to memberlist."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


class Node(msgspec.Struct, frozen=True, gc=False):
    """A member according to memberlist. `changed_at` is when its state changed, in seconds of the core's clock."""

    name: str
    address: bytes
    port: int
    meta: bytes
    versions: bytes
    incarnation: int
    state: State = State.ALIVE
    changed_at: float = 0.0

    @property
    def is_gone(self) -> bool:
        """True if no more messages are sent to it."""
        return self.state >= State.DEAD


@dataclass
class Suspicion:
    """An active suspicion: which members have confirmed it, and when the suspect is declared dead."""

    started: float
    min_timeout: float
    max_timeout: float
    max_confirmations: int
    accuser: str
    confirmations: set[str] = field(default_factory=set)

    def deadline(self) -> float:
        """Return when the suspect counts as dead unless it refutes; earlier with more confirmations."""
        if self.max_confirmations < 1:
            return self.started + self.min_timeout
        share = math.log(len(self.confirmations) + 1) / math.log(self.max_confirmations + 1)
        return self.started + max(self.min_timeout, self.max_timeout - share * (self.max_timeout - self.min_timeout))

    def confirm(self, accuser: str) -> bool:
        """Add another member's suspicion; return whether that is new."""
        if (
            len(self.confirmations) >= self.max_confirmations
            or accuser in self.confirmations
            or accuser == self.accuser
        ):
            return False
        self.confirmations.add(accuser)
        return True


def make_suspicion(
    now: float, accuser: str, nodes: int, multiplier: int, max_multiplier: int, interval: float
) -> Suspicion:
    """Create a suspicion for a pool of size `nodes`."""
    max_confirmations = multiplier - 2
    if nodes - 2 < max_confirmations:
        max_confirmations = 0
    min_timeout = multiplier * max(1.0, math.log10(max(1.0, nodes))) * interval
    return Suspicion(now, min_timeout, max_multiplier * min_timeout, max_confirmations, accuser)


class AliveClaim(msgspec.Struct, frozen=True, gc=False):
    """A claim that a member is alive."""

    name: str
    address: bytes
    port: int
    meta: bytes
    versions: bytes
    incarnation: int

    def encode(self) -> bytes:
        """Encode the message."""
        return wire.message(
            wire.ALIVE,
            {
                "Addr": self.address,
                "Incarnation": self.incarnation,
                "Meta": self.meta,
                "Node": self.name,
                "Port": self.port,
                "Vsn": self.versions,
            },
        )

    @classmethod
    def decode(cls, body: dict[str, object], name_key: str = "Node") -> "AliveClaim":
        """Decode and check a claim. Raises GossipError that names the field."""
        address = wire.bytes_field(body, "Addr")
        if len(address) == 16 and address[:12] == b"\0" * 10 + b"\xff\xff":
            address = address[12:]
        name = wire.string_field(body, name_key)
        meta = wire.bytes_field(body, "Meta")
        versions = wire.bytes_field(body, "Vsn")
        if len(address) not in (4, 16):
            raise GossipError(f"Addr has {len(address)} bytes")
        if not name or len(name) > 512:
            raise GossipError(f"{name_key} is missing or too long")
        if len(meta) > 512:
            raise GossipError("Meta is larger than 512 bytes")
        if len(versions) != 6 or versions[0] == 0 or versions[1] == 0 or versions[0] > versions[1]:
            raise GossipError("Vsn is malformed")
        return cls(
            name,
            address,
            wire.int_field(body, "Port", 65536),
            meta,
            versions,
            wire.int_field(body, "Incarnation", 1 << 32),
        )
