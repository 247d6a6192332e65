"""A DNS packet is Malformed, or its question is what dnslib reads, and dnslib can read the response to it.

The packet also serves as a recursor's response: the records that are taken from it survive being passed on.
"""

from dnslib import AAAA, CNAME, EDNS0, QTYPE, RD, RR, SRV, A, DNSError, DNSRecord, EDNSOption

from agent.dns import wire
from agent.dns.lookups import parse_addresses


def _seed(name: str, kind: str, *answers: RR, options: list[EDNSOption] | None = None) -> bytes:
    message = DNSRecord.question(name, kind)
    message.header.id = 7
    message.add_answer(*answers)
    if options is not None:
        message.add_ar(EDNS0(udp_len=1232, opts=options))
    return bytes(message.pack())


SEEDS = [
    _seed("web.service.consul", "A"),
    _seed("_web._tcp.service.dc1.consul", "SRV", options=[]),
    _seed("a.query.consul", "ANY", options=[EDNSOption(10, b"12345678"), EDNSOption(8, b"\0\1\x18\0\xc0\0\2")]),
    _seed(
        "www.example.com",
        "A",
        RR("example.com", QTYPE.DNAME, rdata=RD(b"\3web\xc0\x10")),
        RR("www.example.com", QTYPE.CNAME, ttl=5, rdata=CNAME("web.example.com")),
        RR("web.example.com", QTYPE.SRV, rdata=SRV(1, 1, 80, "example.com")),
        RR("web.example.com", QTYPE.A, ttl=7, rdata=A("192.0.2.1")),
        RR("web.example.com", QTYPE.AAAA, rdata=AAAA("2001:db8::1")),
    ),
]


def read_with_dnslib(packet: bytes) -> DNSRecord | None:
    try:
        return DNSRecord.parse(packet)
    except (DNSError, ValueError, RecursionError):
        return None


def compare(question: wire.Question, message: DNSRecord) -> None:
    assert (question.id, question.opcode) == (message.header.id, message.header.opcode)
    assert (question.name, question.kind, question.klass) == (message.q.qname.label, message.q.qtype, message.q.qclass)


def check(data: bytes) -> bool:
    try:
        answers = parse_addresses(data)
    except wire.Malformed:
        answers = []
    if len(data) < 12:
        return False
    try:
        question = wire.parse(data)
    except wire.Malformed:
        return False
    if (query := read_with_dnslib(data)) is not None:
        compare(question, query)
        assert (question.recursion_desired, question.checking_disabled) == (query.header.rd, query.header.cd)
        if not query.rr + query.auth and all(record.rtype == QTYPE.OPT for record in query.ar):
            assert question.size == (max(query.ar[-1].rclass, 1) if query.ar else 0)
    assert question.subnet is None or isinstance(question.subnet.ip, str)

    reply = wire.Reply()
    reply.answers = list(answers)
    size = wire.room(question, udp=True)
    packet = wire.pack(question, reply, size, udp_answer_limit=8)
    assert len(packet) <= size
    passed_on = parse_addresses(packet)
    assert passed_on == answers[: len(passed_on)]
    names = [question.name, *(name for record in passed_on for name in (record.name, *record.targets))]
    if all(label.isascii() for name in names for label in name):  # dnslib rejects labels that are no text.
        response = DNSRecord.parse(packet)
        compare(question, response)
        assert [record.rname.label for record in response.rr] == [record.name for record in passed_on]
    return True
