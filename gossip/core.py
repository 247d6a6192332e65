"""The gossip protocol as one sans-IO machine: packets, streams and time in; packets, dials and events out.

The caller passes the time (seconds of any monotonic clock) and a random source, and empties `outbox` after each call.

    table        accepts or refuses claims about members
    probing      failure detection by pings
    serf         members that leave, fail or are forgotten
    user_events  small messages to all members
    queries      queries to all members, including key queries
    exchange     the full state, with one other member
    pool         the shared state: the nodes, the queues, the outbox

Source: memberlist and serf as published; timings are theirs.
"""

import math
from collections.abc import Collection, Iterator
from random import Random
from typing import Any

from gossip import wire
from gossip.coordinates import Coordinate
from gossip.envelope import UndecipherableError
from gossip.exchange import Exchange
from gossip.failure_detector import Prober
from gossip.interface import LAN as LAN
from gossip.interface import LOCAL as LOCAL
from gossip.interface import WAN as WAN
from gossip.interface import Counters, Notice, Output
from gossip.interface import EventKind as EventKind
from gossip.interface import Member as Member
from gossip.interface import MemberEvent as MemberEvent
from gossip.interface import PushPull as PushPull
from gossip.interface import QueryReceived as QueryReceived
from gossip.interface import SendPacket as SendPacket
from gossip.interface import Settings as Settings
from gossip.interface import Status as Status
from gossip.interface import StreamPing as StreamPing
from gossip.interface import Timing as Timing
from gossip.interface import UserEvent as UserEvent
from gossip.interface import decode_tags as decode_tags
from gossip.interface import encode_tags as encode_tags
from gossip.members import AliveClaim, State
from gossip.pool import Pool
from gossip.rate_limiter import PacketRateLimiter
from gossip.serf.intents import Serf
from gossip.serf.queries import Queries, Query
from gossip.serf.user_events import UserEvents
from gossip.table import MemberTable
from gossip.wire import GossipError

JOIN_SYNC_INTERVALS = 5
"""Gossip intervals before a new member repeats its state exchange; the actual delay is up to twice as long."""
REAP_INTERVAL = 15.0
MAX_COMPRESSED_PER_SENDER, MAX_COMPRESSED_TOTAL = 100_000, 400_000
"""Maximum bytes of compressed packets per second, which keeps the cost below a tenth of a CPU core."""


class Core:
    """One member of a pool."""

    def __init__(self, settings: Settings, random: Random, now: float) -> None:
        self.pool = Pool(settings, random, now)
        self.serf = Serf(self.pool)
        self.table = MemberTable(self.pool, self.serf)
        self.prober = Prober(self.pool, self.table)
        self.events = UserEvents(self.pool)
        self.queries = Queries(self.pool)
        self.exchange = Exchange(self.pool, self.table, self.serf, self.events, self.queries)
        self.name = settings.name
        self._compressed_limiter = PacketRateLimiter(MAX_COMPRESSED_PER_SENDER, MAX_COMPRESSED_TOTAL)
        self.timing = settings.timing
        self._next_gossip = now + self.timing.gossip_interval
        self._next_push_pull = now + self.timing.push_pull_interval * (1 + random.random())
        self._next_reconnect = now + self.timing.reconnect_interval
        self._next_reap = now + REAP_INTERVAL

    @property
    def outbox(self) -> list[Output]:
        """The outputs to process, in order; the caller empties it."""
        return self.pool.outbox

    @outbox.setter
    def outbox(self, outputs: list[Output]) -> None:
        self.pool.outbox = outputs

    # State

    @property
    def settings(self) -> Settings:
        """This member's current settings."""
        return self.pool.settings

    @property
    def counters(self) -> Counters:
        """The error counters."""
        return self.pool.counters

    def members(self) -> list[Member]:
        """Return all known members, sorted by name. This is slow in a large pool: see `iter_members`."""
        return list(self.iter_members())

    def iter_members(self) -> Iterator[Member]:
        """Yield all known members, sorted by name; the pool may change during iteration."""
        return filter(None, map(self.member, sorted(self.pool.nodes)))

    def servers(self) -> list[Member]:
        """Return the members with the server role, sorted by name."""
        return [self.pool.member(self.pool.nodes[name]) for name in sorted(self.pool.servers)]

    def member(self, name: str) -> Member | None:
        """Return one member."""
        node = self.pool.nodes.get(name)
        return self.pool.member(node) if node is not None and name in self.pool.serf else None

    @property
    def health_score(self) -> int:
        """0 for a healthy member, up to 7 when this member itself seems to be in trouble."""
        return self.pool.health

    def stats(self) -> dict[str, str]:
        """Return statistics in the format of `consul info`'s serf section."""
        pool = self.pool
        count = [pool.serf[name].status for name in pool.gone].count
        return {
            "coordinate_resets": str(pool.vivaldi.resets if pool.vivaldi is not None else 0),
            "encrypted": "true" if pool.settings.envelope.keyring is not None else "false",
            "event_queue": str(len(pool.events)),
            "event_time": str(self.events.clock),
            "failed": str(count(Status.FAILED)),
            "health_score": str(pool.health),
            "intent_queue": str(len(pool.intents)),
            "left": str(count(Status.LEFT)),
            "member_time": str(self.serf.clock),
            "members": str(len(pool.serf)),
            "query_queue": str(len(pool.queries)),
            "query_time": str(self.queries.clock),
        }

    @property
    def clocks(self) -> tuple[int, int, int]:
        """The last Lamport times of intents, events and queries."""
        return self.serf.clock - 1, self.events.clock - 1, self.queries.clock - 1

    def restore_clocks(self, intent: int, event: int, query: int) -> None:
        """Continue from the clocks of an earlier run; older events and queries are ignored."""
        self.serf.witness(intent)
        self.queries.witness(query)
        self.events.clock = wire.witness(self.events.clock, event)
        self.events.minimum = max(self.events.minimum, event + 1 if event else 0)
        self.queries.minimum = max(self.queries.minimum, query + 1 if query else 0)

    @property
    def pending_broadcasts(self) -> int:
        """The number of messages waiting to be broadcast."""
        return self.pool.pending_broadcasts

    @property
    def live_members(self) -> int:
        """The number of live members, this one included."""
        return self.pool.live_nodes

    @property
    def has_live_peers(self) -> bool:
        """True if there is any other live member."""
        return self.pool.live_nodes > (self.name not in self.pool.gone)

    def coordinate(self, name: str = "") -> Coordinate | None:
        """Return a member's coordinate (by default this member's), or None if it is unknown."""
        pool = self.pool
        if pool.vivaldi is None or name not in ("", self.name):
            return pool.coordinates.get(name)
        return pool.vivaldi.coordinate

    # Time

    @property
    def deadline(self) -> float:
        """When `tick` must next be called; incoming packets and other calls may move this earlier."""
        parts = min(self.prober.deadline, self.table.deadline, self.queries.deadline)
        gossip = self._next_gossip if self.pool.pending_broadcasts else math.inf
        return min(parts, gossip, self._next_push_pull, self._next_reconnect, self._next_reap)

    def tick(self, now: float) -> None:
        """Run the timers that are due. Call it at `deadline`, or at most a quarter of a gossip interval later."""
        self.pool.now = now
        self.prober.tick()
        self.table.tick()
        self.queries.tick()
        if now >= self._next_gossip:
            self._next_gossip = now + self.timing.gossip_interval
            self.pool.gossip()
        if now >= self._next_push_pull:
            self._next_push_pull = now + self.timing.push_pull_interval * self._push_pull_scale()
            for node in self.pool.random_nodes(1, lambda node: node.state is State.ALIVE):
                self.outbox.append(PushPull(self.pool.endpoint_of(node).address, False, node.name))
        if now >= self._next_reconnect:
            self._next_reconnect = now + self.timing.reconnect_interval
            self._reconnect()
        if now >= self._next_reap:
            self._next_reap = now + REAP_INTERVAL
            self.serf.reap()

    def _push_pull_scale(self) -> int:
        nodes = self.pool.live_nodes
        return 1 if nodes <= 32 else math.ceil(math.log2(nodes) - 5) + 1

    def _reconnect(self) -> None:
        pool = self.pool
        failed = [name for name in pool.gone if pool.serf[name].status is Status.FAILED]
        if failed and pool.random.random() < len(failed) / max(1, pool.live_nodes):
            name = pool.random.choice(failed)
            self.outbox.append(PushPull(pool.endpoint_of(pool.nodes[name]).address, True, name))

    # Packets

    def receive_packet(self, data: bytes, sender: tuple[str, int], now: float) -> None:
        """Handle a datagram. Malformed ones are counted and otherwise ignored."""
        pool = self.pool
        pool.now = now
        first_output = len(pool.outbox)
        try:
            for kind, body in self._split_messages(data, sender[0]):
                self._handle(kind, body, sender)
        except UndecipherableError as error:
            pool.counters.undecipherable += 1
            self.outbox.append(Notice(f"Decrypt packet failed: {error} from={sender[0]}:{sender[1]}", sender[0]))
        except GossipError:
            pool.counters.malformed += 1
        if len(pool.outbox) > first_output + 1:
            self.events.sort_outbox(first_output)

    def _split_messages(self, data: bytes, sender: str) -> list[tuple[int, bytes]]:
        packet = self.pool.settings.envelope.unwrap_packet(data)
        return wire.split_packet(packet, lambda size: self._compressed_limiter.allow(sender, size, self.pool.now))

    def _handle(self, kind: int, body: bytes, sender: tuple[str, int]) -> None:
        if kind == wire.USER:
            self._on_user_message(body)
            return
        fields = wire.unpack(body)
        if kind == wire.PING:
            self.prober.on_ping(fields, sender)
        elif kind == wire.INDIRECT_PING:
            self.prober.on_indirect_ping(fields, sender)
        elif kind == wire.ACK:
            self.prober.on_ack(wire.int_field(fields, "SeqNo", 1 << 32), wire.bytes_field(fields, "Payload"))
        elif kind == wire.NACK:
            self.prober.on_nack(wire.int_field(fields, "SeqNo", 1 << 32))
        elif kind == wire.ALIVE:
            self._on_alive(fields, sender)
        elif kind == wire.SUSPECT:
            self.table.on_suspect(fields)
        elif kind == wire.DEAD:
            self.table.on_dead(fields)

    def _on_alive(self, fields: dict[str, Any], sender: tuple[str, int]) -> None:
        if not self.settings.allowed(sender[0]):
            self.pool.counters.refused += 1
            text = f"Blocked alive message from {sender[0]}:{sender[1]}: it is not in the allowed CIDRs"
            self.outbox.append(Notice(text, sender[0]))
            return
        self.table.on_alive(AliveClaim.decode(fields))

    def _on_user_message(self, body: bytes) -> None:
        if not body:
            raise GossipError("an empty user message")
        kind = body[0]
        if kind in (wire.LEAVE_INTENT, wire.JOIN_INTENT):
            fields = wire.unpack(body[1:])
            name, ltime = wire.string_field(fields, "Node"), wire.ltime_field(fields)
            if self.serf.handle_intent(kind, name, ltime, bool(fields.get("Prune"))):
                self.pool.intents.add(body)
        elif kind == wire.USER_EVENT:
            self.events.on_event(body)
        elif kind == wire.QUERY:
            self.queries.on_query(body)
        elif kind == wire.QUERY_RESPONSE:
            self.queries.on_response(wire.unpack(body[1:]))
        elif kind == wire.RELAY:
            self.queries.on_relay(body)

    def on_stream_ack(self, sequence: int) -> None:
        """Handle the reply to a TCP ping."""
        self.prober.on_stream_ack(sequence)

    # Joining and leaving

    def on_joined(self) -> None:
        """Broadcast that this member has joined, after at least one exchange."""
        # Two members that join simultaneously through different members may miss each other's broadcasts, which are
        # sent only a few times. An early second exchange avoids waiting for the periodic one.
        random = self.pool.random.random()
        sync_time = self.pool.now + JOIN_SYNC_INTERVALS * self.timing.gossip_interval * (1 + random)
        self._next_push_pull = min(self._next_push_pull, sync_time)
        self.serf.broadcast_intent(wire.JOIN_INTENT, self.name)

    def broadcast_leave(self) -> None:
        """First half of leaving: broadcast the intent, so that others do not mistake it for a failure."""
        self.pool.leaving = True
        self.serf.broadcast_intent(wire.LEAVE_INTENT, self.name)

    def leave(self) -> None:
        """Second half of leaving: declare this member gone."""
        self.table.on_dead({"Node": self.name, "From": self.name, "Incarnation": self.pool.incarnation})

    def force_leave(self, name: str, prune: bool, now: float) -> bool:
        """Declare that a failed member has left; return False for an unknown name."""
        self.pool.now = now
        if name not in self.pool.serf or name == self.name:
            return False
        self.serf.broadcast_intent(wire.LEAVE_INTENT, name, prune)
        return True

    def set_tags(self, tags: dict[str, str]) -> None:
        """Change this member's tags and broadcast them. Raises GossipError when they are too large."""
        self.table.set_tags(tags)

    # Events, queries, exchanges

    def fire(self, name: str, payload: bytes, coalesce: bool) -> None:
        """Send a user event to all members, this one included. Raises GossipError when it is too large."""
        self.events.fire(name, payload, coalesce)

    def start_query(
        self,
        name: str,
        payload: bytes,
        relay_factor: int,
        now: float,
        ack: bool = False,
        members: Collection[str] | None = None,
    ) -> Query:
        """Send a query to all members, including this one, or directly to `members`.

        Raises GossipError if it is too large.
        """
        self.pool.now = now
        return self.queries.start(name, payload, relay_factor, ack, members)

    def respond(self, query: QueryReceived, payload: bytes) -> None:
        """Respond to a query; a response too large for a packet is dropped."""
        self.queries.respond(query.fields, payload)

    def local_state(self, join: bool) -> bytes:
        """Return this member's full state as a push/pull message."""
        return b"".join(self.exchange.encode_steps(join))

    def merge(self, nodes: list[dict[str, Any]], user: bytes, join: bool, now: float, ignore_old: bool = True) -> None:
        """Merge another member's state. Raises GossipError when it is malformed or from another pool."""
        for _ in self.merge_steps(nodes, user, join, now, ignore_old):
            pass

    def merge_steps(
        self, nodes: list[dict[str, Any]], user: bytes, join: bool, now: float, ignore_old: bool = True
    ) -> Iterator[None]:
        """Merge as `merge` does, in steps between which other work may run. Raises GossipError."""
        self.pool.now = now
        yield from self.exchange.merge_steps(nodes, user, join, ignore_old)
