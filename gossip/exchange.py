"""Push/pull: two members exchange their full state over a stream."""

from collections.abc import Iterator
from itertools import islice
from typing import Any

import msgpack

from gossip import wire
from gossip.interface import SERVER_ROLE, MemberEndpoint, Status, UserEvent
from gossip.members import AliveClaim, Node, State
from gossip.pool import SMALL_POOL, Pool, format_address
from gossip.serf.intents import Serf
from gossip.serf.queries import Queries
from gossip.serf.user_events import UserEvents
from gossip.table import MemberTable
from gossip.versions import MemberVersions, find_incompatibility
from gossip.wire import GossipError
from model.codec.wire import decoded_size

BATCH_SIZE = 200
"""Number of nodes to merge before yielding."""
MAX_GONE = 1024
"""Maximum number of gone nodes to send to other members; the most recent ones are sent."""
NEWCOMER_RATIO = 8
MAX_ON_HOST = 8
"""The most members at one address that are told of a server's successor."""
MAX_SERF_STATE = 32 << 20
"""Maximum memory, in bytes, for serf's part of a state."""


class Exchange:
    """Encodes this member's state, and merges that of another one."""

    def __init__(self, pool: Pool, table: MemberTable, serf: Serf, events: UserEvents, queries: Queries) -> None:
        self._pool = pool
        self._table = table
        self._serf = serf
        self._events = events
        self._queries = queries

    def encode_steps(self, join: bool) -> Iterator[bytes]:
        """Yield this member's state as the parts of a push/pull message, so that other work can run in between."""
        pool = self._pool
        # A death notice never introduces a node, and members that still list a long-gone node find out by probing.
        recent = map(pool.nodes.__getitem__, islice(reversed(pool.gone), MAX_GONE))
        nodes = [*(node for node in pool.nodes.values() if node.state < State.DEAD), *recent]
        yield b""
        user = self._serf_state(nodes)
        yield bytes((wire.PUSH_PULL,)) + wire.pack({"Join": join, "Nodes": len(nodes), "UserStateLen": len(user)})
        pack = msgpack.Packer(use_bin_type=False, unicode_errors="surrogateescape").pack
        for start in range(0, len(nodes), 5 * BATCH_SIZE):
            yield b"".join([pack(_node_fields(node)) for node in nodes[start : start + 5 * BATCH_SIZE]])
        yield user

    def _serf_state(self, nodes: list[Node]) -> bytes:
        serf = self._pool.serf
        members = {node.name: entry for node in nodes if (entry := serf.get(node.name)) is not None}
        events = [
            {"Events": [{"Name": name, "Payload": payload} for name, payload in sorted(received)], "LTime": ltime}
            for ltime, received in sorted(self._events.seen.items())
        ]
        return wire.message(
            wire.STATE,
            {
                "EventLTime": self._events.clock,
                "Events": events,
                "LTime": self._serf.clock,
                "LeftMembers": [name for name, entry in members.items() if entry.status is Status.LEFT],
                "QueryLTime": self._queries.clock,
                "StatusLTimes": {name: entry.ltime for name, entry in members.items()},
            },
        )

    def find_outsider(self, nodes: list[dict[str, Any]]) -> str:
        """Return why another member's state is that of another pool; "" if it is not. Raises GossipError."""
        role = SERVER_ROLE.encode()
        for fields in nodes:
            if not fields.get("State") and role in wire.bytes_field(fields, "Meta"):  # It may be a live server.
                claim = AliveClaim.decode(fields, "Name")
                if reason := self._table.find_outsider(claim):
                    return reason
        return ""

    def correct_predecessor(self, nodes: list[dict[str, Any]], sender: str) -> None:
        """Introduce this server to the sender of a refused state, if that has its predecessor. Raises GossipError.

        A server that was rebuilt with its former name and address responds to the probes for its predecessor. So the
        sender would never find that one dead, and all of its states would be refused.
        """
        pool, alive = self._pool, [fields for fields in nodes if not fields.get("State")]
        own = (AliveClaim.decode(fields, "Name") for fields in alive if wire.string_field(fields, "Name") == pool.name)
        if not any(map(self._table.supersede, own)):
            return
        # Packets go only to the sender's own address, so that it cannot direct them elsewhere.
        claims = (AliveClaim.decode(fields, "Name") for fields in alive)
        on_host = (claim for claim in claims if format_address(claim.address) == sender and claim.name != pool.name)
        for claim in islice(on_host, MAX_ON_HOST):
            pool.send_packet(MemberEndpoint((sender, claim.port), claim.name), pool.own_claim.encode())

    def merge_steps(self, nodes: list[dict[str, Any]], user: bytes, join: bool, ignore_old: bool) -> Iterator[None]:
        """Merge another member's state, in batches.

        Raises GossipError when it is malformed or from another pool; in that case nothing is changed.
        """
        pool, table = self._pool, self._table
        claims: list[tuple[AliveClaim, int]] = []
        refusal = ""
        # One member represents all those with the same versions.
        versions = {(node.versions, node.state is State.ALIVE): node.name for node in pool.nodes.values()}
        for number, fields in enumerate(nodes):
            if not number % BATCH_SIZE:
                yield
            claim, state = AliveClaim.decode(fields, "Name"), wire.int_field(fields, "State", 4)
            versions.setdefault((claim.versions, state == State.ALIVE), claim.name)
            if state == State.ALIVE and table.is_known(claim):
                continue
            is_exempt = not join or state == State.LEFT or claim.name == pool.name
            claims.append((claim, state))
            refusal = refusal or ("" if is_exempt else table.check_admission(claim))
        members = [MemberVersions(name, vector, is_alive) for (vector, is_alive), name in versions.items()]
        if problem := find_incompatibility(members) or (refusal and f"merge refused: {refusal}"):
            raise GossipError(problem)
        # A large pool already has the state that a newcomer receives, and rebroadcasting it would take an hour.
        is_news = len(claims) <= max(SMALL_POOL, NEWCOMER_RATIO * pool.live_nodes)
        for number, (claim, state) in enumerate(claims):
            if number and not number % BATCH_SIZE:
                yield
            claim_fields = {"Node": claim.name, "Incarnation": claim.incarnation}
            if state == State.ALIVE:
                table.on_alive(claim, is_news)
            elif state == State.LEFT:
                table.on_dead({**claim_fields, "From": claim.name})
            else:
                table.on_suspect({**claim_fields, "From": pool.name})
        if user:
            yield from self._merge_serf(user, join and ignore_old)

    def _merge_serf(self, user: bytes, ignore_old: bool) -> Iterator[None]:
        if user[0] != wire.STATE:
            raise GossipError("the user state of a push/pull is not serf's")
        if decoded_size(user) > MAX_SERF_STATE:
            raise GossipError("the user state of a push/pull is too large")
        fields = wire.unpack(user[1:])
        left = fields.get("LeftMembers") or []
        times = fields.get("StatusLTimes") or {}
        groups = fields.get("Events") or []
        if not isinstance(left, list) or not isinstance(times, dict) or not isinstance(groups, list):
            raise GossipError("the user state of a push/pull is malformed")
        self._serf.witness(max(0, wire.ltime_field(fields) - 1))
        self._queries.witness(max(0, wire.ltime_field(fields, "QueryLTime") - 1))
        event_time = wire.ltime_field(fields, "EventLTime")
        left_names = {name for name in left if isinstance(name, str)}
        for number, (name, ltime) in enumerate(times.items()):
            if number and not number % (10 * BATCH_SIZE):
                yield
            if isinstance(name, str) and isinstance(ltime, int) and 0 <= ltime < wire.MAX_LTIME:
                if name in left_names:
                    self._serf.handle_intent(wire.LEAVE_INTENT, name, ltime + 1)
                else:
                    self._serf.handle_intent(wire.JOIN_INTENT, name, ltime)
        events = self._events
        if ignore_old and events.minimum < event_time < wire.MAX_WITNESSED:
            events.minimum = event_time
        events.clock = wire.witness(events.clock, event_time - 1)
        self._merge_events(groups)

    def _merge_events(self, groups: list[Any]) -> None:
        for group in groups:
            entries = group.get("Events") if isinstance(group, dict) else None
            for event in entries if isinstance(entries, list) else ():
                if isinstance(event, dict):
                    name, payload = wire.string_field(event, "Name"), wire.bytes_field(event, "Payload")
                    self._events.record(UserEvent(name, payload, wire.ltime_field(group), False))


def _node_fields(node: Node) -> dict[str, Any]:
    return {
        "Addr": node.address,
        "Incarnation": node.incarnation,
        "Meta": node.meta,
        "Name": node.name,
        "Port": node.port,
        "State": int(node.state),
        "Vsn": node.versions,
    }
