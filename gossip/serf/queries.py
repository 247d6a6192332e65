"""Serf's queries: a request to all members, or to those matching its filters, and their responses.

Responses come directly, by UDP; with a relay factor some other members forward a copy. Queries whose name begins with
`_serf_` are serf's own and handled here (`gossip.serf.key_queries` for those about keys); the others are events.
"""

import ipaddress
import math
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

from gossip import wire
from gossip.interface import Member, MemberEndpoint, QueryReceived, QueryResponseReceived, Status
from gossip.members import State
from gossip.pool import Pool, format_address
from gossip.serf import key_queries
from gossip.wire import GossipError
from model.go.durations import SECOND
from model.go.regexp import RegexpError, compile_regexp

QUERY_BUFFER = 512
MAX_QUERY = 1024
MAX_RESPONSE = 1024
TIMEOUT_ROUNDS = 16
"""Query timeout, in gossip intervals per round needed to reach all members."""
MAX_RELAYS = 5
_OWN_PREFIX = "_serf_"
ACK = 1
NO_BROADCAST = 2
_FILTER_NODES, _FILTER_TAG = 0, 1


@dataclass
class Query:
    """An in-flight query sent by this member."""

    number: int
    ltime: int
    deadline: float
    acks: set[str] = field(default_factory=set)
    responses: dict[str, bytes] = field(default_factory=dict)


class Queries:
    """Sends, handles and relays queries."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self.clock = 1
        self.minimum = 0
        """Queries before this time are ignored."""
        self._seen: dict[int, set[int]] = {}
        self._pending: dict[int, Query] = {}

    def witness(self, ltime: int) -> None:
        """Advance the clock to another member's."""
        self.clock = wire.witness(self.clock, ltime)

    @property
    def deadline(self) -> float:
        """When this member's next query times out."""
        return min(query.deadline for query in self._pending.values()) if self._pending else math.inf

    def tick(self) -> None:
        """Remove the queries that have timed out."""
        for number, query in list(self._pending.items()):
            if self._pool.now >= query.deadline:
                del self._pending[number]

    # Sending

    def default_timeout(self) -> float:
        """Return the seconds that a query needs to reach all members and return."""
        rounds = math.ceil(math.log10(len(self._pool.serf) + 1))
        return self._pool.timing.gossip_interval * TIMEOUT_ROUNDS * rounds

    def start(
        self,
        name: str,
        payload: bytes,
        relay_factor: int = 0,
        ack: bool = False,
        members: Collection[str] | None = None,
    ) -> Query:
        """Send a query to all members, including this one, or directly to `members`.

        Raises GossipError if it is too large.
        """
        pool = self._pool
        me, timeout = pool.own_claim, self.default_timeout()
        query = Query(pool.random.getrandbits(31), self.clock, pool.now + timeout)
        fields = {
            "Addr": me.address,
            "Filters": None,
            "Flags": (ACK if ack else 0) | (0 if members is None else NO_BROADCAST),
            "ID": query.number,
            "LTime": query.ltime,
            "Name": name,
            "Payload": payload,
            "Port": me.port,
            "RelayFactor": min(MAX_RELAYS, max(0, relay_factor)),
            "SourceNode": pool.name,
            "Timeout": round(timeout * SECOND),
        }
        body = wire.message(wire.QUERY, fields)
        if len(body) > MAX_QUERY:
            raise GossipError(f"query exceeds limit of {MAX_QUERY} bytes")
        self._pending[query.number] = query
        if members is None or pool.name in members:
            self.on_query(body)
        else:
            self.witness(query.ltime)
        for node in filter(None, map(pool.nodes.get, sorted(set(members or ()) - {pool.name}))):
            pool.send_packet(pool.endpoint_of(node), bytes((wire.USER,)) + body)
        return query

    def on_response(self, fields: dict[str, Any]) -> None:
        """Handle a response to a query. Raises GossipError when it is malformed."""
        query = self._pending.get(wire.int_field(fields, "ID", 1 << 32))
        if query is None or wire.ltime_field(fields) != query.ltime:
            return
        sender = wire.string_field(fields, "From")
        if wire.int_field(fields, "Flags", 1 << 32) & ACK:
            query.acks.add(sender)
        else:
            query.responses.setdefault(sender, wire.bytes_field(fields, "Payload"))
        self._pool.outbox.append(QueryResponseReceived(query.number))

    # Handling

    def on_query(self, body: bytes) -> bool:
        """Handle a query; return whether it was for this member. Raises GossipError when it is malformed."""
        pool, fields = self._pool, wire.unpack(body[1:])
        ltime, number = wire.ltime_field(fields), wire.int_field(fields, "ID", 1 << 32)
        flags = wire.int_field(fields, "Flags", 1 << 32)
        filters = fields.get("Filters") or []
        if not isinstance(filters, list):
            raise GossipError("Filters is not a list")
        self.witness(ltime)
        if ltime < self.minimum or (self.clock > QUERY_BUFFER and ltime < self.clock - QUERY_BUFFER):
            return False
        seen = self._seen.setdefault(ltime, set())
        if number in seen or len(seen) >= QUERY_BUFFER:
            return False
        seen.add(number)
        if len(self._seen) > QUERY_BUFFER:
            del self._seen[min(self._seen)]
        if not flags & NO_BROADCAST:
            pool.queries.add(body)
        tags = pool.settings.tags
        if not all(
            matches_filter(wire.bytes_field({"filter": query_filter}, "filter"), pool.name, tags)
            for query_filter in filters
        ):
            return False
        if flags & ACK:
            self._respond(fields, ACK, None)
        name, payload = wire.string_field(fields, "Name"), wire.bytes_field(fields, "Payload")
        if not name.startswith(_OWN_PREFIX):
            pool.outbox.append(QueryReceived(name, payload, fields))
        elif (result := self._execute(name, payload)) is not None:
            self._respond(fields, 0, result)
        return True

    def respond(self, fields: dict[str, Any], payload: bytes) -> None:
        """Respond to a query that is not Serf's own, if it came from a member.

        A response too large for a packet is dropped.
        """
        pool = self._pool
        source = pool.nodes.get(wire.string_field(fields, "SourceNode"))
        if source is not None:  # Use the member's address, so that a sender cannot redirect responses.
            self._respond({**fields, "Addr": source.address, "Port": source.port or pool.settings.port}, 0, payload)

    def _execute(self, name: str, payload: bytes) -> bytes | None:
        settings = self._pool.settings
        if name in key_queries.OPERATIONS:
            return key_queries.handle_query(
                name, payload, settings.envelope.keyring, settings.save_keys, MAX_RESPONSE - 256
            )
        if name == "_serf_conflict":
            return self._find_claimant(payload.decode("utf-8", "surrogateescape"))
        return None

    def _find_claimant(self, name: str) -> bytes | None:
        """Return the local record of a member whose name is in conflict; the claimants themselves do not respond."""
        if name == self._pool.name:
            return None
        node = self._pool.nodes.get(name)
        if node is None or name not in self._pool.serf:
            return bytes((wire.CONFLICT_RESPONSE, 0xC0))
        return encode_conflict_response(self._pool.member(node), node.address)

    def _respond(self, query: dict[str, Any], flags: int, payload: bytes | None) -> None:
        pool = self._pool
        fields = {
            "Flags": flags,
            "From": pool.name,
            "ID": wire.int_field(query, "ID", 1 << 32),
            "LTime": wire.ltime_field(query),
            "Payload": payload,
        }
        if wire.string_field(query, "SourceNode") == pool.name:
            self.on_response(fields)
            return
        address, port = wire.bytes_field(query, "Addr"), wire.int_field(query, "Port", 65536)
        body = wire.message(wire.QUERY_RESPONSE, fields)
        if len(address) not in (4, 16) or len(body) > MAX_RESPONSE:
            return
        source = wire.string_field(query, "SourceNode")
        pool.send_packet(MemberEndpoint((format_address(address), port), source), bytes((wire.USER,)) + body)
        relays = min(MAX_RELAYS, wire.int_field(query, "RelayFactor", 256))
        if relays and len(pool.serf) >= relays + 1:
            self._relay_response(relays, address, port, source, body)

    def _relay_response(self, count: int, address: bytes, port: int, name: str, body: bytes) -> None:
        pool = self._pool
        target = {"IP": address, "Port": port, "Zone": ""}
        message = wire.message(wire.RELAY, {"DestAddr": target, "DestName": name}) + body
        if len(message) > MAX_RESPONSE:
            return
        for node in pool.random_nodes(
            count, lambda node: node.state is State.ALIVE and node.versions[1] >= 5 and node.name != name
        ):
            pool.send_packet(pool.endpoint_of(node), bytes((wire.USER,)) + message)

    def on_relay(self, body: bytes) -> None:
        """Forward a response. Raises GossipError when it is malformed."""
        fields, response = wire.unpack_from(body[1:])
        target = fields.get("DestAddr")
        if not isinstance(target, dict):
            raise GossipError("DestAddr is not an address")
        address, port = wire.bytes_field(target, "IP"), wire.int_field(target, "Port", 65536)
        if len(address) not in (4, 16) or not port:
            raise GossipError("DestAddr is not an address")
        if response[:1] != bytes((wire.QUERY_RESPONSE,)):
            raise GossipError("only query responses are relayed")
        # Packets go to members only, so that no sender can direct them elsewhere.
        nodes = self._pool.nodes
        node = nodes.get(wire.string_field(fields, "DestName"))
        if node is None or (node.address, node.port) != (address, port):
            node = next((node for node in nodes.values() if node.address == address and node.port == port), None)
        if node is not None:
            self._pool.send_packet(self._pool.endpoint_of(node), bytes((wire.USER,)) + response)


def matches_filter(query_filter: bytes, name: str, tags: dict[str, str]) -> bool:
    """Return whether a query's filter selects a member; unknown and malformed ones select none."""
    kind, body = query_filter[:1], query_filter[1:]
    try:
        if kind == bytes((_FILTER_NODES,)):
            names = wire.unpack_list(body)
            return name in names
        if kind == bytes((_FILTER_TAG,)):
            fields = wire.unpack(body)
            return compile_regexp(wire.string_field(fields, "Expr")).matches(
                tags.get(wire.string_field(fields, "Tag"), "")
            )
    except (GossipError, RegexpError):
        return False
    return False


def encode_conflict_response(member: Member, address: bytes) -> bytes:
    """Encode a member as the response to `_serf_conflict`."""
    low, high, current, delegate_low, delegate_high, delegate_current = member.versions
    return wire.message(
        wire.CONFLICT_RESPONSE,
        {
            "Addr": address,
            "DelegateCur": delegate_current,
            "DelegateMax": delegate_high,
            "DelegateMin": delegate_low,
            "Name": member.name,
            "Port": member.port,
            "ProtocolCur": current,
            "ProtocolMax": high,
            "ProtocolMin": low,
            "Status": int(member.status if member.status is not Status.NONE else Status.ALIVE),
            "Tags": member.tags,
        },
    )


def format_host_port(address: str, port: int) -> str:
    """Format an address and a port; IPv6 in brackets."""
    return f"[{address}]:{port}" if ipaddress.ip_address(address).version == 6 else f"{address}:{port}"
