"""Serf's user events: small messages to all members, each delivered once."""

from gossip import wire
from gossip.interface import UserEvent
from gossip.pool import Pool
from gossip.wire import GossipError

EVENT_BUFFER = 512
MAX_USER_EVENT = 512


class UserEvents:
    """Received events, so that none is delivered twice, and the Lamport clock of events."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self.clock = 1
        self.minimum = 0
        """Events before this time are ignored."""
        self.seen: dict[int, set[tuple[str, bytes]]] = {}

    def fire(self, name: str, payload: bytes, coalesce: bool) -> None:
        """Send an event to all members, this one included. Raises GossipError when it is too large."""
        if len(name.encode()) + len(payload) > MAX_USER_EVENT:
            raise GossipError(f"user event exceeds configured limit of {MAX_USER_EVENT} bytes before encoding")
        event = UserEvent(name, payload, self.clock, coalesce)
        body = wire.message(wire.USER_EVENT, {"CC": coalesce, "LTime": event.ltime, "Name": name, "Payload": payload})
        if len(body) > MAX_USER_EVENT:
            raise GossipError(f"user event exceeds sane limit of {MAX_USER_EVENT} bytes after encoding")
        self.clock += 1
        self.record(event)
        self._pool.events.add(body)

    def on_event(self, body: bytes) -> None:
        """Handle another member's event. Raises GossipError when it is malformed."""
        fields = wire.unpack(body[1:])
        event = UserEvent(
            wire.string_field(fields, "Name"),
            wire.bytes_field(fields, "Payload"),
            wire.ltime_field(fields),
            bool(fields.get("CC")),
        )
        if self.record(event):
            self._pool.events.add(body)

    def sort_outbox(self, start: int) -> None:
        """Put the events from a position on into the order of their times. A packet has the newest first."""
        outbox = self._pool.outbox
        outbox[start:] = sorted(outbox[start:], key=lambda output: output.ltime if isinstance(output, UserEvent) else 0)

    def record(self, event: UserEvent) -> bool:
        """Record an event; return whether it is new and should be broadcast."""
        ltime = event.ltime
        self.clock = wire.witness(self.clock, ltime)
        is_expired = self.clock > EVENT_BUFFER and ltime < self.clock - EVENT_BUFFER
        if ltime < self.minimum or is_expired:
            return False
        seen = self.seen.setdefault(ltime, set())
        key = (event.name, event.payload)
        if key in seen or len(seen) >= EVENT_BUFFER:
            return False
        seen.add(key)
        if len(self.seen) > EVENT_BUFFER:
            del self.seen[min(self.seen)]
        self._pool.outbox.append(event)
        return True
