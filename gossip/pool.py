"""The shared state of the core's parts: this member, the known nodes, the time, and the queues."""

import ipaddress
import socket
from collections.abc import Callable, Iterable
from random import Random

import msgspec

from gossip import wire
from gossip.broadcasts import Broadcasts
from gossip.coordinates import Coordinate, Vivaldi, decode_coordinate
from gossip.interface import (
    SERVER_ROLE,
    Counters,
    Member,
    MemberEndpoint,
    Output,
    SendPacket,
    Settings,
    Status,
    decode_tags,
    encode_tags,
)
from gossip.members import AliveClaim, Node, State
from gossip.wire import GossipError

MAX_PACKET = 1400
"""Maximum bytes of a packet, to avoid fragmentation."""
SMALL_POOL = 64
"""Pool size up to which scanning all nodes is cheap."""
MAX_DRAWS = 200
"""Maximum attempts to draw random nodes from a larger pool."""
_USER = bytes((wire.USER,))


class SerfMember(msgspec.Struct, gc=False):
    """A member according to serf: its status, the time of the last intent about it, and when the status changed.

    `reconnect_timeout` is the number of seconds after which it is reaped once gone; 0 if it advertises none.
    """

    status: Status
    ltime: int
    since: float
    reconnect_timeout: float = 0.0


def format_address(address: bytes) -> str:
    """Format an address of 4 or 16 bytes."""
    return socket.inet_ntoa(address) if len(address) == 4 else str(ipaddress.ip_address(address))


class Pool:
    """The pool as this member sees it, and its outbox."""

    def __init__(self, settings: Settings, random: Random, now: float) -> None:
        self.settings = settings
        self.timing = settings.timing
        self.name = settings.name
        self.random = random
        self.now = now
        self.outbox: list[Output] = []
        self.counters = Counters()
        self.incarnation = 1
        self.health = 0
        self.leaving = False
        self.nodes: dict[str, Node] = {}
        """Changed by `put` and `remove` only, which keep the indexes below."""
        self.gone: dict[str, None] = {}
        """The names of the nodes that are gone, in order of departure."""
        self.servers: set[str] = set()
        self.candidates: list[str] = []
        """Names to draw random nodes from: all nodes that are not gone, plus some that are."""
        self.serf: dict[str, SerfMember] = {}
        self.claims = Broadcasts(self.timing.retransmit)
        self.intents = Broadcasts(self.timing.retransmit)
        self.queries = Broadcasts(self.timing.retransmit)
        self.events = Broadcasts(self.timing.retransmit)
        self.vivaldi = Vivaldi(random) if settings.coordinates else None
        self.coordinates: dict[str, Coordinate] = {}
        """The coordinates of other members, by name."""
        self.name_conflict = "", 0.0
        """`ip:port` of another member that last claimed this one's name, and when."""
        self._sequence = 0
        self.own_address = ipaddress.ip_address(settings.address).packed

    def put(self, node: Node) -> None:
        """Add a node, or replace the one with its name."""
        name = node.name
        old = self.nodes.get(name)
        self.nodes[name] = node
        if node.is_gone:
            self.gone[name] = None
        elif old is None or old.is_gone:
            self.gone.pop(name, None)
            self.candidates.append(name)
        if old is None or old.meta != node.meta:
            is_server = SERVER_ROLE.encode() in node.meta and decode_tags(node.meta).get("role") == SERVER_ROLE
            (self.servers.add if is_server else self.servers.discard)(name)

    def remove(self, name: str) -> None:
        """Forget a member."""
        for table in (self.nodes, self.gone, self.serf, self.coordinates):
            table.pop(name, None)
        self.servers.discard(name)
        if self.vivaldi is not None:
            self.vivaldi.remove(name)

    @property
    def live_nodes(self) -> int:
        """The number of nodes that are not gone, this one included."""
        return len(self.nodes) - len(self.gone)

    def is_reachable(self, node: Node) -> bool:
        """Return whether a node receives gossip; one that was recently declared dead may still refute that."""
        is_lately_dead = node.state is State.DEAD and self.now - node.changed_at < self.timing.gossip_to_dead
        return node.state < State.DEAD or is_lately_dead

    def prune_candidates(self) -> None:
        """Drop the candidates that no longer receive gossip, once there are many of them."""
        if len(self.candidates) > 2 * self.live_nodes + SMALL_POOL:
            nodes = filter(None, map(self.nodes.get, dict.fromkeys(self.candidates)))
            self.candidates = [node.name for node in nodes if self.is_reachable(node)]

    def next_sequence(self) -> int:
        """Return a new sequence number for a ping."""
        self._sequence = (self._sequence + 1) % (1 << 32)
        return self._sequence

    @property
    def own_claim(self) -> AliveClaim:
        """This member's claim about itself."""
        settings = self.settings
        meta = encode_tags(settings.tags)
        return AliveClaim(self.name, self.own_address, settings.port, meta, wire.VERSIONS, self.incarnation)

    def member(self, node: Node) -> Member:
        """Return a node as others see it."""
        entry = self.serf.get(node.name)
        status = entry.status if entry else Status.NONE
        return Member(node.name, format_address(node.address), node.port, decode_tags(node.meta), status, node.versions)

    def random_nodes(self, count: int, predicate: Callable[[Node], bool]) -> list[Node]:
        """Return up to `count` random other nodes that match `predicate`."""
        candidates = self.candidates
        names: Iterable[str]
        if len(candidates) <= SMALL_POOL:
            names = list(dict.fromkeys(candidates))
            self.random.shuffle(names)
        else:
            size, draw = len(candidates), self.random.random
            names = (candidates[int(size * draw())] for _ in range(MAX_DRAWS))
        chosen: dict[str, Node] = {}
        for name in names:
            if len(chosen) >= count:
                break
            node = self.nodes.get(name)
            if node is not None and name != self.name and predicate(node):
                chosen[name] = node
        return list(chosen.values())

    def endpoint_of(self, node: Node) -> MemberEndpoint:
        """Return the endpoint of a node."""
        return MemberEndpoint((format_address(node.address), node.port or self.settings.port), node.name)

    @property
    def pending_broadcasts(self) -> int:
        """The number of messages waiting to be broadcast."""
        return self.claims.size + self.intents.size + self.queries.size + self.events.size

    # Coordinates

    @property
    def coordinate_payload(self) -> bytes:
        """The payload of this member's acknowledgements: its coordinate."""
        return self.vivaldi.coordinate.encode() if self.vivaldi is not None else b""

    def update_coordinate(self, name: str, payload: bytes, rtt: float) -> None:
        """Update coordinates after a ping that took `rtt` seconds; invalid values are ignored."""
        if self.vivaldi is None or name not in self.nodes:
            return
        try:
            coordinate = decode_coordinate(payload)
            if coordinate is not None:
                self.vivaldi.update(name, coordinate, rtt)
                self.coordinates[name] = coordinate
        except GossipError:
            self.counters.malformed += 1

    # Sending

    def send(self, endpoint: MemberEndpoint, *messages: bytes) -> None:
        """Send messages, and fill the packet with broadcasts."""
        space = self.space - sum(len(item) + 2 for item in messages)
        for packet in wire.join_messages([*messages, *self.piggyback(space)]):
            self.send_packet(endpoint, packet)

    def send_packet(self, endpoint: MemberEndpoint, packet: bytes) -> None:
        """Send a packet unchanged, except for its envelope."""
        self.outbox.append(SendPacket(endpoint.address, self.settings.envelope.wrap_packet(packet), endpoint.node))

    @property
    def space(self) -> int:
        """Bytes for the messages of a packet."""
        return MAX_PACKET - 2 - self.settings.envelope.overhead

    def piggyback(self, space: int) -> list[bytes]:
        """Return broadcasts that fit into `space` bytes; they count as sent."""
        members = self.live_nodes
        messages = self.claims.get_broadcasts(space, 2, members)
        space -= sum(map(len, messages)) + 2 * len(messages)
        for queue in (self.intents, self.queries, self.events):
            if queue.size:
                for message in queue.get_broadcasts(space, 3, members):
                    space -= len(message) + 3
                    messages.append(_USER + message)
        return messages

    def gossip(self) -> None:
        """Send broadcasts to a few members."""
        if not self.pending_broadcasts:
            return
        for node in self.random_nodes(self.timing.gossip_nodes, self.is_reachable):
            messages = self.piggyback(self.space)
            if not messages:
                return
            for packet in wire.join_messages(messages):
                self.send_packet(self.endpoint_of(node), wire.with_crc(packet) if node.versions[1] >= 5 else packet)
