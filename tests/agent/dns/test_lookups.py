"""The agent's own queries, and what it reads in the responses of recursors."""

import subprocess
import sys

import pytest
from dnslib import CNAME, MX, QTYPE, RD, RR, A, DNSRecord

from agent.dns import wire
from agent.dns.lookups import pack_query, parse_addresses
from agent.dns.wire import Malformed, Record, labels_of

WWW, WEB = labels_of("www.example.com"), labels_of("web.example.com")


def response(*answers: RR) -> bytes:
    message = DNSRecord.question("www.example.com").reply()
    message.add_answer(*answers)
    return bytes(message.pack())


def test_a_query_asks_for_recursion_and_keeps_the_bytes_of_its_labels() -> None:
    assert pack_query((b"a.\xff", b"Com"), wire.AAAA)[2:] == b"\1\0\0\1" + bytes(6) + b"\3a.\xff\3Com\0\0\x1c\0\1"


def test_addresses_and_aliases_are_read_and_other_records_skipped() -> None:
    packet = response(
        RR("example.com", QTYPE.DNAME, ttl=3, rdata=RD(b"\3web\xc0\x10")),
        RR("www.example.com", QTYPE.CNAME, ttl=5, rdata=CNAME("web.example.com")),
        RR("web.example.com", QTYPE.MX, rdata=MX("mail.example.com")),
        RR("web.example.com", QTYPE.A, ttl=7, rdata=A("192.0.2.1")),
    )
    assert parse_addresses(packet) == [
        Record(WWW[1:], wire.DNAME, 3, targets=(WEB,)),
        Record(WWW, wire.CNAME, 5, targets=(WEB,)),
        Record(WEB, wire.A, 7, bytes((192, 0, 2, 1))),
    ]


def test_labels_need_not_be_text() -> None:
    packet = response(RR("www.example.com", QTYPE.CNAME, rdata=RD(b"\1\xff\0")))
    assert parse_addresses(packet) == [Record(WWW, wire.CNAME, 0, targets=((b"\xff",),))]


@pytest.mark.parametrize(
    "target",
    [b"\xc0\x2f\xc0\x2d", b"\1a\xc0\x2d", b"\1a" * 200 + b"\0", b"\x40" + bytes(65), b"\5ab"],
    ids=["forward pointer", "cycle", "long name", "long label", "cut"],
)
def test_invalid_names_are_rejected(target: bytes) -> None:
    with pytest.raises(Malformed):
        parse_addresses(response(RR("www.example.com", QTYPE.CNAME, rdata=RD(target))))


@pytest.mark.parametrize("length", [0, 3, 16])
def test_an_address_of_the_wrong_length_is_rejected(length: int) -> None:
    with pytest.raises(Malformed):
        parse_addresses(response(RR("www.example.com", QTYPE.A, rdata=RD(bytes(length)))) + bytes(4))


def test_the_server_starts_without_dnslib() -> None:
    code = "import sys, agent.dns.server; sys.exit('dnslib' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code]).returncode == 0
