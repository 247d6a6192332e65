"""The membership table: handles claims that members are alive, suspected, dead or gone."""

import math
from dataclasses import replace
from typing import Any

import msgspec

from gossip import wire
from gossip.interface import SERVER_ROLE, EventKind, Member, MemberEvent, Notice, Status, decode_tags, encode_tags
from gossip.members import AliveClaim, Node, State, Suspicion, make_suspicion
from gossip.pool import Pool, format_address
from gossip.serf.intents import Serf
from gossip.versions import MemberVersions, find_incompatibility

MAX_HEALTH_SCORE = 7
"""The worst health score of a member."""
_SERVER_ROLE = SERVER_ROLE.encode()


class MemberTable:
    """Accepts or refuses claims about members, this one included."""

    def __init__(self, pool: Pool, serf: Serf) -> None:
        self._pool = pool
        self._serf = serf
        self._suspicions: dict[str, Suspicion] = {}
        self.deadline = math.inf
        """No suspicion ends before this time."""
        self.probe_ring: list[str] = []
        """Names in the order in which they are probed, the last one next; new members enter at random positions."""
        me = pool.own_claim
        pool.put(Node(me.name, me.address, me.port, me.meta, me.versions, 1, State.ALIVE, pool.now))

    def tick(self) -> None:
        """Declare members dead whose suspicion was not refuted in time."""
        pool = self._pool
        if pool.now < self.deadline:
            return
        for name, suspicion in list(self._suspicions.items()):
            node = pool.nodes.get(name)
            if node is None:
                del self._suspicions[name]  # Removed meanwhile.
            elif pool.now >= suspicion.deadline():
                self.on_dead({"Node": name, "From": pool.name, "Incarnation": node.incarnation})
        self.deadline = min((running.deadline() for running in self._suspicions.values()), default=math.inf)

    def check_admission(self, claim: AliveClaim) -> str:
        """Return why a member is kept out of the pool; "" to admit it."""
        settings = self._pool.settings
        address = format_address(claim.address)
        if not settings.allowed(address):
            return f"Member '{claim.name}' has address {address}, which is not in the allowed CIDRs"
        # A member with an incompatible version would make every later state exchange fail.
        us = MemberVersions(self._pool.name, wire.VERSIONS, True)
        problem = find_incompatibility([us, MemberVersions(claim.name, claim.versions, True)])
        if problem:
            return problem
        return settings.admit(Member(claim.name, address, claim.port, decode_tags(claim.meta), Status.ALIVE))

    def find_outsider(self, claim: AliveClaim) -> str:
        """Return why a live member is a server of another pool; "" if it is not."""
        if _SERVER_ROLE not in claim.meta:
            return ""
        member = Member(claim.name, format_address(claim.address), claim.port, decode_tags(claim.meta), Status.ALIVE)
        return self._pool.settings.find_outsider(member)

    def suspect_message(self, node: Node) -> bytes:
        """Return the message that this member suspects another."""
        body = {"From": self._pool.name, "Incarnation": node.incarnation, "Node": node.name}
        return wire.message(wire.SUSPECT, body)

    # Alive

    def is_known(self, claim: AliveClaim) -> bool:
        """Return whether a claim adds nothing new about a member that is not gone, as is true of nearly all claims."""
        node = self._pool.nodes.get(claim.name)
        return (
            node is not None
            and claim.incarnation <= node.incarnation
            and (node.address, node.port) == (claim.address, claim.port)
            and node.state < State.DEAD
            and claim.name != self._pool.name
        )

    def on_alive(self, claim: AliveClaim, is_news: bool = True) -> None:
        """Handle a claim that a member is alive; it is rebroadcast only if `is_news`."""
        pool = self._pool
        if self.is_known(claim):
            return
        reason = self.find_outsider(claim)
        if claim.name == pool.name and not reason:
            self._on_alive_about_self(claim)
            return
        reason = reason or self.check_admission(claim)
        if reason:
            pool.counters.refused += 1
            pool.outbox.append(Notice(f"ignoring alive message for '{claim.name}': {reason}", claim.name))
            return
        node = pool.nodes.get(claim.name)
        if node is None:
            if len(pool.nodes) >= wire.MAX_NODES and not self._serf.remove_oldest():
                pool.counters.refused += 1
                return
            self.probe_ring.insert(pool.random.randrange(len(self.probe_ring) + 1), claim.name)
        elif (node.address, node.port) != (claim.address, claim.port):
            is_free = pool.now - node.changed_at > pool.timing.reclaim or _is_moved(node, claim)
            if node.state is not State.LEFT and not (node.state is State.DEAD and is_free):
                self._report_conflict(node, claim)
                return
        elif claim.incarnation <= node.incarnation:
            # It may have restarted without the incarnation at which it was declared dead; send that so it can refute.
            pool.send(pool.endpoint_of(node), self.suspect_message(node))
            return
        if is_news:
            pool.claims.add(claim.encode(), claim.name)
        self._update_node(node, claim)

    def _update_node(self, old: Node | None, claim: AliveClaim) -> None:
        pool = self._pool
        since = old.changed_at if old is not None and old.state is State.ALIVE else pool.now
        versions = wire.VERSIONS if claim.versions == wire.VERSIONS else claim.versions  # Share one object.
        name = old.name if old is not None else claim.name
        node = Node(name, claim.address, claim.port, claim.meta, versions, claim.incarnation, State.ALIVE, since)
        pool.put(node)
        self._suspicions.pop(name, None)
        if old is None or old.is_gone:
            self._serf.on_node_joined(node)
        elif node.meta != old.meta and decode_tags(node.meta) != decode_tags(old.meta):
            pool.outbox.append(MemberEvent(EventKind.UPDATE, pool.member(node)))

    def _report_conflict(self, node: Node, claim: AliveClaim) -> None:
        mine, theirs = f"{format_address(node.address)}:{node.port}", f"{format_address(claim.address)}:{claim.port}"
        text = (
            f"Conflicting address for {claim.name}. Mine: {mine} Theirs: {theirs}. Each agent needs a name of its own: "
            "-node=NAME"
        )
        self._pool.outbox.append(Notice(text, claim.name))

    def _on_alive_about_self(self, claim: AliveClaim) -> None:
        pool = self._pool
        if pool.leaving:
            return
        me = pool.own_claim
        same = (claim.meta, claim.versions) == (me.meta, me.versions)
        if (claim.address, claim.port) != (me.address, me.port):
            pool.name_conflict = f"{format_address(claim.address)}:{claim.port}", pool.now
            self._report_conflict(pool.nodes[pool.name], claim)
            return
        if claim.incarnation > pool.incarnation or (claim.incarnation == pool.incarnation and not same):
            self._refute(claim.incarnation)

    def supersede(self, claim: AliveClaim) -> bool:
        """Return whether a claim is of this member's predecessor, with its name and address; if so, outrank it."""
        pool, me = self._pool, self._pool.own_claim
        if (claim.name, claim.address, claim.port) != (me.name, me.address, me.port) or pool.leaving:
            return False
        if not self.find_outsider(claim):
            return False
        if claim.incarnation >= pool.incarnation:
            self._refute(claim.incarnation)
        return True

    def _refute(self, accused: int) -> None:
        pool = self._pool
        pool.incarnation = max(pool.incarnation + 1, accused + 1)
        pool.health = min(MAX_HEALTH_SCORE, pool.health + 1)
        self._announce()

    def _rebroadcast_alive(self, accused: str) -> None:
        """Rebroadcast our claim after an outdated one about us: its sender never got our refutation."""
        if accused == self._pool.name and not self._pool.leaving:
            self._announce()

    def _announce(self) -> None:
        pool = self._pool
        me = pool.own_claim
        pool.put(msgspec.structs.replace(pool.nodes[pool.name], incarnation=me.incarnation, meta=me.meta))
        pool.claims.add(me.encode(), pool.name)

    def set_tags(self, tags: dict[str, str]) -> None:
        """Change this member's tags and broadcast them. Raises GossipError when they are too large."""
        pool = self._pool
        encode_tags(tags)
        pool.settings = replace(pool.settings, tags=dict(tags))
        pool.incarnation += 1
        self._announce()
        pool.outbox.append(MemberEvent(EventKind.UPDATE, pool.member(pool.nodes[pool.name])))

    # Suspected and dead

    def on_suspect(self, fields: dict[str, Any]) -> None:
        """Handle a claim that a member does not respond. Raises GossipError for malformed fields."""
        pool = self._pool
        name, accuser = wire.string_field(fields, "Node"), wire.string_field(fields, "From")
        incarnation = wire.int_field(fields, "Incarnation", 1 << 32)
        node = pool.nodes.get(name)
        if node is None or incarnation < node.incarnation:
            self._rebroadcast_alive(name)
            return
        running = self._suspicions.get(name)
        if not (node.state is State.ALIVE if running is None else running.confirm(accuser)):
            return
        if name == pool.name:
            self._refute(incarnation)
            return
        pool.claims.add(wire.message(wire.SUSPECT, {"From": accuser, "Incarnation": incarnation, "Node": name}), name)
        if running is None:
            pool.put(msgspec.structs.replace(node, incarnation=incarnation, state=State.SUSPECT, changed_at=pool.now))
            timing = pool.timing
            running = self._suspicions[name] = make_suspicion(
                pool.now, accuser, pool.live_nodes, timing.suspicion, timing.suspicion_most, timing.probe_interval
            )
        self.deadline = min(self.deadline, running.deadline())

    def on_dead(self, fields: dict[str, Any]) -> None:
        """Handle a claim that a member is dead, or its own notice that it is leaving.

        Raises GossipError for malformed fields.
        """
        pool = self._pool
        name, accuser = wire.string_field(fields, "Node"), wire.string_field(fields, "From")
        incarnation = wire.int_field(fields, "Incarnation", 1 << 32)
        node = pool.nodes.get(name)
        if node is None or incarnation < node.incarnation:
            self._rebroadcast_alive(name)
            return
        self._suspicions.pop(name, None)
        if node.is_gone:
            return
        if name == pool.name and not pool.leaving:
            self._refute(incarnation)
            return
        pool.claims.add(wire.message(wire.DEAD, {"From": accuser, "Incarnation": incarnation, "Node": name}), name)
        state = State.LEFT if accuser == name else State.DEAD
        node = msgspec.structs.replace(node, incarnation=incarnation, state=state, changed_at=pool.now)
        pool.put(node)
        self._serf.on_node_gone(node)


def _is_moved(node: Node, claim: AliveClaim) -> bool:
    """Return whether a claim is from the same agent at a new address, as identified by its ID."""
    before = decode_tags(node.meta).get("id")
    return bool(before) and before == decode_tags(claim.meta).get("id")
