"""Answers UDP queries for services and nodes that were resolved before, without a task.

A name is known regardless of its letter case and of the rest of the query. It remembers only which read it stands for,
and takes the current reply to that from the agent's cache. Whatever needs another read, such as an alias or a failover,
is left to `answer.Resolver`, whose responses these equal byte for byte.
"""

import time

from agent.config.settings import Config
from agent.dns import records, sections, wire
from agent.dns.answer import NameRead
from agent.dns.rotation import find_rotation, value_of
from agent.dns.wire import AAAA, SRV, A, Reply
from model.go.durations import SECOND
from model.store.clock_cache import ClockCache
from model.structs.catalog import Node
from rpc.replies import CachedReply

MAX_BYTES = 16 << 20
"""Approximate maximum size of the known names, in bytes: some 10,000 names."""
_NAME_BYTES = 1024

Answer = tuple[bytes, CachedReply, int, int, int]
"""A response, the reply behind it, the time in its SOA record or 0, its turn, and the number of turns."""


class _KnownName:
    """The read behind a name, and its last reply."""

    __slots__ = ("form", "read", "reply", "size", "spelling", "used", "zone")

    def __init__(self, read: NameRead, spelling: bytes, has_meta: bool) -> None:
        self.read = read
        self.spelling = spelling
        """The name as queries must spell it; empty if its case does not matter."""
        self.zone = wire.pack_labels(read.zone)
        self.form = sections.SrvForm(read.zone, read.ttl, has_meta)
        self.reply: CachedReply | None = None
        self.size = 0
        self.used = False

    def close(self) -> None:
        """Do nothing: a dropped name holds no resources."""


class KnownNames:
    """The known names for one configuration, token and default namespace."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._flags = wire.RECURSION_AVAILABLE if config.recursors else 0
        self.names: ClockCache[_KnownName] = ClockCache(MAX_BYTES)

    def learn(self, packet: bytes, read: NameRead) -> None:
        """Remember the read behind the name of a valid query."""
        name = wire.pack_name(wire.parse_name(packet, 12)[0])
        if not self._config.dns.disable_compression and name.lower() not in self.names.entries:
            spelling = b"" if read.parsed.kind in ("service", "node") else name
            known = _KnownName(read, spelling, self._config.dns.enable_additional_node_meta_txt)
            self.names.put(name.lower(), known, _NAME_BYTES)

    def answer(self, packet: bytes, turn: int | None) -> Answer | None:
        """Return the response to a packet at this or the next position in the rotation; None if it needs a task."""
        name = packet[12 : packet.find(0, 12) + 1]
        known = self.names.entries.get(name.lower())
        if known is None or (known.spelling and known.spelling != name):
            return None
        reply = known.reply
        if reply is None or not reply.is_valid or reply.value is None:  # A server frees the value at eviction.
            reply = known.reply = self._find_reply(known.read)
            if reply is None:
                return None
        known.used = reply.used = True
        query = wire.parse_usual(packet, len(name))
        if query is None:
            return None
        config, read = self._config, known.read
        kind, size, opt = query
        if read.parsed.kind == "node":
            found = value_of(reply, config).node_services
            if found is None or found.node is None:
                if kind not in records.NODE_TYPES:
                    return None
                return self._answer_negatively(packet, name, opt, known, reply, wire.NXDOMAIN)
            return self._answer_node(packet, found.node, reply)
        rotation = find_rotation(reply, read.parsed.datacenter, config, kind, read.parsed.port).for_name(name)
        if not rotation.endpoints:
            if not rotation.exists and (read.parsed.fallback_tag or reply.value.has_default_group):
                return None
            rcode = wire.NOERROR if rotation.exists or read.parsed.is_parent else wire.NXDOMAIN
            return self._answer_negatively(packet, name, opt, known, reply, rcode)
        if turn is None:
            turn = rotation.next_turn
            rotation.next_turn += 1
        if kind == SRV:
            joined = sections.join_srv(rotation, turn, known.form, name, size, len(opt), config.dns)
        elif kind in (A, AAAA):
            joined = sections.join_addresses(rotation, turn, kind, read.ttl, name, size, len(opt), config.dns)
        else:
            return None
        if joined is None:
            return None
        data, answers, additional, is_cut = joined
        flags = self._flags | (wire.TRUNCATED if is_cut and config.dns.enable_truncate else 0)
        header = wire.pack_usual_header(packet, flags, answers, 0, additional + bool(opt))
        return b"".join((header, packet[12 : 16 + len(name)], data, opt)), reply, 0, turn, rotation.turns

    def _find_reply(self, read: NameRead) -> CachedReply | None:
        """Return the current reply of a read, unless it is too old or a refusal."""
        reply = read.source.find(read.method, read.args)
        if reply is None or getattr(reply.value, "refused", False):
            return None
        return reply if reply.value.last_contact <= self._config.dns.max_stale * SECOND else None

    def _answer_node(self, packet: bytes, node: Node, source: CachedReply) -> Answer | None:
        question, reply, dns = wire.parse(packet), Reply(), self._config.dns
        if records.add_node_records(reply, question.name, question.kind, node, dns):
            return None
        reply.recursion_available = bool(self._config.recursors)
        size = wire.room(question, True)
        return wire.pack(question, reply, size, dns.udp_answer_limit, True, dns.enable_truncate), source, 0, 0, 1

    def _answer_negatively(
        self, packet: bytes, name: bytes, opt: bytes, known: _KnownName, source: CachedReply, rcode: int
    ) -> Answer:
        second = int(time.time())
        soa = sections.join_soa(known.zone, name, second, self._config.dns.soa)
        return wire.pack_negative(packet, len(name), self._flags | rcode, soa, opt), source, second, 0, 1
