"""The agent's own queries for the addresses of a host, and the responses of recursors to them, with dnslib. Pure."""

from dnslib import RR, DNSBuffer, DNSError, DNSHeader, DNSLabel, DNSQuestion, DNSRecord

from agent.dns.wire import AAAA, CNAME, DNAME, A, Labels, Malformed, Record, parse_name


class _Buffer(DNSBuffer):  # type: ignore[misc]
    """Reads names within DNS's limits: dnslib follows pointers without a bound, and rejects labels that are no text."""

    offset: int

    def __init__(self, packet: bytes) -> None:
        super().__init__(packet)
        self._packet = packet

    def decode_name(self) -> DNSLabel:
        """Read the name at the current offset."""
        name, self.offset = parse_name(self._packet, self.offset)
        return DNSLabel(name)


def pack_query(name: Labels, kind: int) -> bytes:
    """Return a recursive query with a random ID."""
    return bytes(DNSRecord(q=DNSQuestion(name, kind)).pack())


def parse_addresses(packet: bytes) -> list[Record]:
    """Return the addresses and aliases among the answers of a response. Raises Malformed."""
    buffer, records = _Buffer(packet), []
    try:
        header = DNSHeader.parse(buffer)
        for _ in range(header.q):
            DNSQuestion.parse(buffer)
        for _ in range(header.a):
            data_start = parse_name(packet, buffer.offset)[1] + 10
            answer = RR.parse(buffer)
            if buffer.offset - data_start != int.from_bytes(packet[data_start - 2 : data_start]):
                raise Malformed("a record has the wrong length")  # dnslib reads by the type alone.
            record = Record(answer.rname.label, answer.rtype, answer.ttl)
            if record.kind in (A, AAAA):
                records.append(record._replace(data=bytes(answer.rdata.data)))
            elif record.kind == CNAME:
                records.append(record._replace(targets=(answer.rdata.label.label,)))
            elif record.kind == DNAME:  # dnslib leaves its data as bytes.
                records.append(record._replace(targets=(parse_name(packet, data_start)[0],)))
    except (DNSError, IndexError, ValueError) as error:
        raise Malformed(str(error)) from None
    return records
