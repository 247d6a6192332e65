"""Parses queries and packs responses in the DNS wire format, truncated to fit. Pure.

Names are tuples of labels, and labels are bytes: queried names need not be text.
"""

import ipaddress
import struct
from typing import NamedTuple

Labels = tuple[bytes, ...]

A, NS, CNAME, SOA, PTR, TXT, AAAA, SRV, DNAME, OPT, AXFR, ANY = 1, 2, 5, 6, 12, 16, 28, 33, 39, 41, 252, 255
"""Record and query types."""
NOERROR, FORMERR, SERVFAIL, NXDOMAIN, NOTIMP, REFUSED = 0, 1, 2, 3, 4, 5
"""Response codes."""
TRUNCATED, RECURSION_AVAILABLE = 0x200, 0x80
"""Flags in the header."""
CLIENT_SUBNET = 8
"""The EDNS option in which a resolver passes on its client's subnet."""
PLAIN_UDP = 512
MAX_UDP_ANSWERS = 8
MAX_UDP = 65507
"""The maximum payload of an IPv4 datagram, whatever size the client advertises."""
MAX_TCP = 65535
MAX_POINTER = 0x3FFF
"""The last offset to which a compressed name can point."""
_INTERNET = 1
_HEADER = struct.Struct("!HHHHHH")
_PAIR = struct.Struct("!HH")
_RECORD = struct.Struct("!HHIH")
"""Type, class, TTL and length of the data."""
_ONE_QUESTION = struct.pack("!4H", 1, 0, 0, 0)
_ONE_QUESTION_AND_RECORD = struct.pack("!4H", 1, 0, 0, 1)


class Malformed(ValueError):
    """The bytes are not a valid query."""


class ClientSubnet(NamedTuple):
    """The EDNS client subnet: address family (1: IPv4, 2: IPv6), length of the prefix in bits, and its bytes."""

    family: int
    bits: int
    address: bytes

    @property
    def ip(self) -> str:
        """The address, padded with zeros; "" when the family is unknown."""
        width = {1: 4, 2: 16}.get(self.family, 0)
        return str(ipaddress.ip_address(self.address[:width].ljust(width, b"\0"))) if width else ""


class Question(NamedTuple):
    """A question, with the fields that the response echoes. `size` is the EDNS UDP size, 0 without EDNS."""

    id: int
    opcode: int
    recursion_desired: bool
    checking_disabled: bool
    name: Labels
    kind: int
    klass: int
    size: int = 0
    subnet: ClientSubnet | None = None

    @property
    def text(self) -> str:
        """The name for logs, with a trailing dot."""
        return text_of(self.name)


class Record(NamedTuple):
    """A resource record. Its data is `data`, then `targets`, then `tail`."""

    name: Labels
    kind: int
    ttl: int
    data: bytes = b""
    targets: tuple[Labels, ...] = ()
    tail: bytes = b""


class Reply:
    """A response that is being built."""

    def __init__(self) -> None:
        self.rcode = 0
        self.authoritative = True
        self.recursion_available = False
        self.truncated = False
        self.answers: list[Record] = []
        self.authority: list[Record] = []
        self.additional: list[Record] = []
        self.edns = True
        """Whether the response includes EDNS; false for queries outside the agent's domain."""
        self.subnet_scope = False
        """Whether the answer holds only for the client's subnet."""


def text_of(labels: Labels) -> str:
    """Return labels as a string, with a dot at the end."""
    return ".".join(label.decode("utf-8", "replace") for label in labels) + "."


def labels_of(text: str) -> Labels:
    """Return the labels of a name in a string, without empty ones."""
    return tuple(filter(None, text.encode("utf-8", "surrogateescape").split(b".")))


def fits(labels: Labels) -> bool:
    """Return whether a name fits into a message."""
    size = name_size(labels)
    return size <= 65 or (size <= 255 and max(map(len, labels)) <= 63)


def name_size(name: Labels) -> int:
    """Return the uncompressed size of a name in bytes."""
    return len(b"".join(name)) + len(name) + 1


# Parsing


def parse(packet: bytes) -> Question:
    """Parse the question of a packet of at least 12 bytes. Raises Malformed, to which `echo_error` responds."""
    identifier, flags, questions, answers, authorities, additionals = _HEADER.unpack_from(packet)
    if questions != 1:
        raise Malformed("the query does not have exactly one question")
    try:
        name, offset = parse_name(packet, 12)
        kind, klass = _PAIR.unpack_from(packet, offset)
        size, subnet = 0, None
        offset += 4
        for number in range(answers + authorities + additionals):
            offset = parse_name(packet, offset)[1] + _RECORD.size
            record_kind, record_class, _, length = _RECORD.unpack_from(packet, offset - _RECORD.size)
            offset += length
            if offset > len(packet):
                raise Malformed("a record is truncated")
            if number >= answers + authorities and record_kind == OPT:
                size, subnet = max(record_class, 1), _find_subnet(packet[offset - length : offset])
    except (struct.error, IndexError) as error:
        raise Malformed(str(error)) from None
    return Question(
        identifier, flags >> 11 & 15, bool(flags & 0x100), bool(flags & 0x10), name, kind, klass, size, subnet
    )


def parse_usual(packet: bytes, name_length: int) -> tuple[int, int, bytes] | None:
    """Return the type of a UDP query, the maximum size of its response, and the OPT record for that, if any.

    Returns None unless it is a standard query for the records of one name, with nothing else but EDNS.
    """
    at = 16 + name_length
    if len(packet) < at or packet[2] & 0xF8:
        return None
    kind, counts = packet[at - 4] << 8 | packet[at - 3], packet[4:12]
    if kind in (SOA, NS, AXFR):
        return None
    if counts == _ONE_QUESTION:
        return kind, PLAIN_UDP, b""
    if counts != _ONE_QUESTION_AND_RECORD or len(packet) < at + 11 or packet[at]:
        return None
    record_kind, size, _, length = _RECORD.unpack_from(packet, at + 1)
    if record_kind != OPT or len(packet) != at + 11 + length:
        return None
    try:
        subnet = _find_subnet(packet[at + 11 :])
    except Malformed:
        return None
    return kind, min(max(PLAIN_UDP, size), MAX_UDP), _pack_opt(size or 1, subnet, False)


def parse_name(packet: bytes, at: int) -> tuple[Labels, int]:
    """Return the name at an offset, and the offset after it. Raises Malformed, or IndexError if the packet ends."""
    labels: list[bytes] = []
    end = 0
    jumps = 0
    while (length := packet[at]) != 0:
        if length >= 0xC0:
            target = (length & 0x3F) << 8 | packet[at + 1]
            end = end or at + 2
            jumps += 1
            if target >= at or jumps > 32:
                raise Malformed("a name points at itself")
            at = target
            continue
        if length > 63:
            raise Malformed("a label of an unknown kind")
        label = packet[at + 1 : at + 1 + length]
        if len(label) != length:
            raise Malformed("a label is truncated")
        labels.append(label)
        at += 1 + length
    name = tuple(labels)
    if not fits(name):
        raise Malformed("a name is too long")
    return name, end or at + 1


def _find_subnet(data: bytes) -> ClientSubnet | None:
    offset = 0
    while offset + 4 <= len(data):
        code, length = _PAIR.unpack_from(data, offset)
        option = data[offset + 4 : offset + 4 + length]
        if len(option) != length:
            raise Malformed("an option is truncated")
        if code == CLIENT_SUBNET:
            return _parse_subnet(option)
        offset += 4 + length
    return None


def _parse_subnet(option: bytes) -> ClientSubnet:
    if len(option) < 4:
        raise Malformed("a client subnet is truncated")
    family, bits, _ = struct.unpack_from("!HBB", option)
    limit = {0: 0, 1: 32, 2: 128}.get(family, 255)
    if bits > limit or len(option) - 4 > 16:
        raise Malformed("a client subnet is too long")
    return ClientSubnet(family, bits, option[4:])


# Packing


def echo_error(packet: bytes, rcode: int) -> bytes:
    """Return a header-only error response, for a malformed or unsupported query."""
    identifier, flags = _PAIR.unpack_from(packet)
    return _HEADER.pack(identifier, 0x8000 | flags & 0x7900 | rcode, 0, 0, 0, 0)


class _Packer:
    """A packet being written, with or without name compression."""

    __slots__ = ("_offsets", "data", "saved")

    def __init__(self, header: bytes, compress: bool) -> None:
        self.data = bytearray(header)
        self.saved = 0
        """Bytes saved by compression."""
        self._offsets: dict[Labels, tuple[bytes, int]] | None = {} if compress else None
        """For each name and suffix that was written: the pointer to it, and the bytes that this saves."""

    def add_name(self, name: Labels, may_point: bool = True) -> None:
        """Write a name. Later names may point into it, even if it is written uncompressed."""
        data, offsets = self.data, self._offsets
        size = 0
        while name:
            if offsets is not None:
                known = offsets.get(name)
                if known is not None and may_point:
                    data += known[0]
                    self.saved += known[1]
                    return
                size = size or name_size(name)
                if known is None and len(data) <= MAX_POINTER:
                    offsets[name] = (0xC000 | len(data)).to_bytes(2), size - 2
            label, name = name[0], name[1:]
            size -= len(label) + 1
            data.append(len(label))
            data += label
        data.append(0)

    def add_record(self, record: Record) -> None:
        """Write a record. The targets of SRV and DNAME must not be compressed (RFC 2782, RFC 6672)."""
        name, kind, ttl, content, targets, tail = record
        self.add_name(name)
        data = self.data
        data += _RECORD.pack(kind, _INTERNET, ttl, len(content)) + content
        if targets:
            start = len(data) - len(content)
            for target in targets:
                self.add_name(target, kind not in (SRV, DNAME))
            data += tail
            data[start - 2 : start] = (len(data) - start).to_bytes(2)


def _pack(question: Question, reply: Reply, compress: bool) -> _Packer:
    flags = 0x8000 | question.opcode << 11 | reply.rcode
    flags |= reply.authoritative << 10 | reply.truncated << 9 | reply.recursion_available << 7
    if question.opcode == 0:
        flags |= question.recursion_desired << 8 | question.checking_disabled << 4
    has_edns = bool(question.size) and reply.edns
    counts = len(reply.answers), len(reply.authority), len(reply.additional) + has_edns
    packer = _Packer(_HEADER.pack(question.id, flags, 1, *counts), compress)
    packer.add_name(question.name)
    packer.data += _PAIR.pack(question.kind, question.klass)
    for record in (*reply.answers, *reply.authority, *reply.additional):
        packer.add_record(record)
    if has_edns:
        packer.data += _pack_opt(question.size, question.subnet, reply.subnet_scope and reply.rcode == NOERROR)
    return packer


def _pack_opt(size: int, subnet: ClientSubnet | None, has_scope: bool) -> bytes:
    options = b""
    if subnet is not None:
        family, bits, address = subnet
        scope = bits if has_scope else 0
        options = struct.pack("!HHHBB", CLIENT_SUBNET, 4 + len(address), family, bits, scope) + address
    return b"\0" + _RECORD.pack(OPT, size, 0, len(options)) + options


def pack_labels(labels: Labels) -> bytes:
    """Return labels in wire form, without the root's."""
    return b"".join([len(label).to_bytes() + label for label in labels])


def pack_name(name: Labels) -> bytes:
    """Return a whole name in wire form."""
    return pack_labels(name) + b"\0"


def pack_usual_header(packet: bytes, flags: int, answers: int, authorities: int, additional: int) -> bytes:
    """Return the header of an authoritative response to a query that `parse_usual` accepts.

    `flags` holds the response code, TRUNCATED and RECURSION_AVAILABLE.
    """
    identifier, asked = _PAIR.unpack_from(packet)
    return _HEADER.pack(identifier, 0x8400 | asked & 0x110 | flags, 1, answers, authorities, additional)


def pack_negative(packet: bytes, name_length: int, flags: int, soa: bytes, opt: bytes) -> bytes:
    """Return the response to such a query that has no answers, from its SOA and OPT records."""
    header = pack_usual_header(packet, flags, 0, 1, bool(opt))
    return b"".join((header, packet[12 : 16 + name_length], soa, opt))


def room(question: Question, udp: bool) -> int:
    """Return the maximum size of a response in bytes."""
    return min(max(PLAIN_UDP, question.size), MAX_UDP) if udp else MAX_TCP


def max_answers(size: int, udp_answer_limit: int) -> int:
    """Return the maximum number of answers for `size` bytes: a few over plain UDP, else as many as could fit."""
    return min(udp_answer_limit, MAX_UDP_ANSWERS) if size <= PLAIN_UDP else size // 16


def pack(
    question: Question, reply: Reply, size: int, udp_answer_limit: int, compress: bool = True, set_tc: bool = False
) -> bytes:
    """Return a response with as many answers as fit into `size` bytes, and their additional records.

    Nodes' metadata and a target's further addresses are dropped before any answer is. The TC flag is set if no answer
    fits, and with `set_tc` if any was dropped. A selection of answers for plain UDP fits even uncompressed, in case a
    resolver expands the names.
    """
    answers = reply.answers
    count = high = most = min(len(answers), max_answers(size, udp_answer_limit))
    if most == len(answers) and len(whole := _pack(question, reply, compress).data) <= size:
        return bytes(whole)
    additional = _essential_records(reply.additional)
    is_selection = size <= PLAIN_UDP and most < len(answers)
    low, best = 0, None  # The maximum that fits is in low…high; `best` has `low` answers.
    attempts = 0
    while True:
        is_cut = count < len(answers)
        reply.answers = answers[:count]
        reply.additional = _related_records(reply.answers, additional) if is_cut and additional else additional
        reply.truncated = is_cut and (set_tc or (most > 0 and count == 0))
        packer = _pack(question, reply, compress)
        used = len(packer.data) + (packer.saved if is_selection else 0)
        if used <= size or not count:
            low, best = count, packer
        else:
            high = count - 1
        if low == high and best is not None:
            return bytes(best.data)
        # Records usually have equal sizes, so a proportional estimate finds the count at once. Otherwise bisect.
        attempts += 1
        guess = count * size // used if attempts <= 3 else (low + high + 1) // 2
        count = min(max(guess, low + 1), high)


def _essential_records(additional: list[Record]) -> list[Record]:
    """Return the additional records without metadata, and with one address of each family for a name."""
    first = {(record.name, record.kind): record for record in reversed(additional)}
    return [record for record in additional if record.kind != TXT and record == first[record.name, record.kind]]


def _related_records(answers: list[Record], additional: list[Record]) -> list[Record]:
    """Return the additional records for the targets of these answers, and for the targets of their CNAMEs."""
    targets = {record.targets[0] for record in answers if record.kind == SRV}
    seen: set[Labels] = set()
    while targets - seen:
        seen |= targets
        targets = {record.targets[0] for record in additional if record.kind == CNAME and record.name in seen}
    return [record for record in additional if record.name in seen]
