"""External host names are resolved with the requested type, and over TCP if the UDP response is truncated."""

import asyncio
import ipaddress
from collections.abc import AsyncIterator

import pytest
from dnslib import AAAA, QTYPE, RR, A, DNSHeader, DNSQuestion, DNSRecord

from agent.config.settings import Config
from agent.dns.recursors import addresses


def answers(data: bytes, tcp: bool) -> list[bytes]:
    """A fake resolver.

    `big` does not fit into UDP, `six` has no IPv4 address, and for `late` a stray answer comes first.
    """
    question = DNSRecord.parse(data)
    name, kind = str(question.q.qname), QTYPE.get(question.q.qtype)
    reply = question.reply()
    if name == "big.example." and not tcp:
        reply.header.tc = 1
        return [reply.pack()]
    if kind == "AAAA":
        reply.add_answer(RR(name, QTYPE.AAAA, rdata=AAAA("2001:db8::9")))
    elif name != "six.example.":
        reply.add_answer(*[RR(name, rdata=A("10.0.0.9"))] * (300 if name == "big.example." else 1))
    stray = DNSRecord(DNSHeader(id=question.header.id, qr=1), q=DNSQuestion("other.example"))
    stray.add_answer(RR("other.example", rdata=A("10.6.6.6")))
    return [stray.pack(), reply.pack()] if name == "late.example." else [reply.pack()]


class _Datagrams(asyncio.DatagramProtocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport: asyncio.DatagramTransport = transport  # type: ignore[assignment]

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        for answer in answers(data, tcp=False):
            self.transport.sendto(answer, addr)


async def _stream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    data = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
    for answer in answers(data, tcp=True):
        writer.write(len(answer).to_bytes(2, "big") + answer)
    writer.close()


@pytest.fixture
async def config() -> AsyncIterator[Config]:
    server = await asyncio.start_server(_stream, "127.0.0.1", 0)
    place = server.sockets[0].getsockname()
    transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(_Datagrams, local_addr=place)
    yield Config(node_name="n", recursors=[f"127.0.0.1:{place[1]}"])
    transport.close()
    server.close()


@pytest.mark.parametrize(
    ("host", "kind", "found"),
    [
        ("web", "A", ["10.0.0.9"]),
        ("web", "AAAA", ["2001:db8::9"]),
        ("web", "SRV", ["10.0.0.9"]),
        ("six", "SRV", ["2001:db8::9"]),
        ("six", "A", []),
        ("big", "A", ["10.0.0.9"] * 300),
        ("late", "A", ["10.0.0.9"]),
    ],
)
async def test_host_names_are_looked_up(config: Config, host: str, kind: str, found: list[str]) -> None:
    records = await addresses((host.encode(), b"example"), QTYPE.reverse[kind], config)
    assert [str(ipaddress.ip_address(record.data)) for record in records] == found
