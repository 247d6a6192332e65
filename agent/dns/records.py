"""Builds the resource records of instances and nodes. Pure."""

import socket
import struct
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from agent.cluster.wan_addresses import TRANSLATED_TAG
from agent.config.settings import DnsConfig, Soa
from agent.dns.wire import AAAA, ANY, CNAME, SOA, SRV, TXT, A, Labels, Record, Reply, fits, labels_of
from mesh.services.ports import find_port_number
from model.go.ip import parse_ip
from model.kinds import CHECK_STATUSES, CRITICAL, WARNING
from model.structs.catalog import CheckServiceNode, Node

NODE_TYPES = (A, AAAA, TXT, ANY)
"""The query types for which a node has records. Others get an empty answer, whether or not it exists."""
MAX_TTL = (1 << 31) - 1
_MAX_TXT = 60_000
"""Maximum bytes of a TXT record that fit into a TCP response."""
_SRV_DATA = struct.Struct("!HHH")
_SOA_TIMES = struct.Struct("!5I")


def valid_ttl(seconds: float) -> int:
    """Return the nearest TTL that a record can have."""
    return max(0, min(int(seconds), MAX_TTL))


def pack_ip(address: str) -> bytes:
    """Return the 4 or 16 bytes of an IP address; empty for a host name."""
    try:
        return socket.inet_pton(socket.AF_INET, address)  # Ten times as fast as `ipaddress`.
    except (OSError, ValueError):
        ip = parse_ip(address)
        return ip.packed if ip is not None else b""


def address_record(name: Labels, address: str, ttl: int) -> Record | None:
    """Return an A or AAAA record for an address, a CNAME for a host name; None when that is not a valid name."""
    if ip := pack_ip(address):
        return ip_record(name, ip, ttl)
    host = labels_of(address)
    return Record(name, CNAME, ttl, targets=(host,)) if host and fits(host) else None


def ip_record(name: Labels, ip: bytes, ttl: int) -> Record:
    """Return an A or AAAA record, by the length of the address."""
    return Record(name, A if len(ip) == 4 else AAAA, ttl, ip)


def soa_record(zone: Labels, serial: int, soa: Soa) -> Record:
    """Return the SOA record of a zone."""
    names = (b"ns", *zone), (b"hostmaster", *zone)
    return Record(zone, SOA, valid_ttl(soa.min_ttl), b"", names, pack_soa_times(serial, soa))


def pack_soa_times(serial: int, soa: Soa) -> bytes:
    """Return the data of an SOA record after its names."""
    return _SOA_TIMES.pack(serial, soa.refresh, soa.retry, soa.expire, soa.min_ttl)


def find_soa_serial(section: Iterable[Record]) -> int:
    """Return the serial number of the SOA record in a section; 0 if it has none."""
    for record in section:
        if record.kind == SOA:
            return int.from_bytes(record.tail[:4])
    return 0


def node_name(node: Node, zone: Labels) -> Labels:
    """Return the full DNS name of a node; empty when it does not fit into a message."""
    scope = f"{node.peer_name}.peer" if node.peer_name else node.datacenter
    name = labels_of(f"{node.node}.node.{scope}") + zone
    return name if fits(name) else ()


def meta_records(name: Labels, node: Node, ttl: int) -> list[Record]:
    """Return a TXT record for each pair of a node's meta; `rfc1035-` keys give the value alone.

    An empty name gets no records.
    """
    if not name or not node.meta:
        return []
    texts = (
        _pack_text(
            value if key.lower().startswith("rfc1035-") else f"{_quote_attribute(key)}={value.replace('`', '``')}"
        )
        for key, value in sorted(node.meta.items())
    )
    return [Record(name, TXT, ttl, text) for text in texts if len(text) <= _MAX_TXT]


def add_node_records(reply: Reply, name: Labels, kind: int, node: Node, dns: DnsConfig) -> Labels:
    """Add the records of a node for a query type. If the first is an alias, return its target."""
    ttl, alias = valid_ttl(dns.node_ttl), Labels()
    record = address_record(name, node_address(node, kind), ttl)
    if record is not None and kind in (A, AAAA, ANY):
        if record.kind == CNAME:
            alias = record.targets[0]
        if alias or kind in (ANY, record.kind):
            reply.answers.append(record)
    if kind in (ANY, TXT):
        reply.answers.extend(meta_records(name, node, ttl))
    elif kind in (A, AAAA) and dns.enable_additional_node_meta_txt:
        reply.additional.extend(meta_records(name, node, ttl))
    return alias


def _quote_attribute(name: str) -> str:
    """Quote a TXT attribute name (RFC 1464): a backtick escapes characters that would end it or be stripped."""
    quoted = name.replace("`", "``").replace("=", "`=")
    inner = quoted.strip(" ")
    leading = len(quoted) - len(quoted.lstrip(" "))
    return "` " * leading + inner + "` " * (len(quoted) - leading - len(inner))


def _pack_text(text: str) -> bytes:
    raw = text.encode("utf-8", "replace")
    chunks = (raw[start : start + 255] for start in range(0, len(raw) or 1, 255))
    return b"".join(bytes((len(chunk),)) + chunk for chunk in chunks)


def _address_tags(kind: int) -> tuple[str, ...]:
    """Return the tagged addresses that a record type prefers to the plain one, best first."""
    return ("lan_ipv4",) if kind == A else ("lan_ipv6",) if kind == AAAA else ("lan_ipv6", "lan_ipv4")


def node_address(node: Node, kind: int) -> str:
    """Return the address of a node for a record type."""
    if tagged := node.tagged_addresses:
        for tag in (*_address_tags(kind), TRANSLATED_TAG):
            if tagged.get(tag):
                return tagged[tag]
    return node.address


def service_address(instance: CheckServiceNode, kind: int) -> str:
    """Return the service's own address for a record type; "" if it uses its node's address."""
    assert instance.service is not None
    if tagged := instance.service.tagged_addresses:
        for tag in _address_tags(kind):
            if tag in tagged and tagged[tag].address:
                return tagged[tag].address
    return instance.service.address


def instance_address(instance: CheckServiceNode, kind: int) -> str:
    """Return the address of an instance for a record type."""
    assert instance.node is not None
    return service_address(instance, kind) or node_address(instance.node, kind)


def weight_of(instance: CheckServiceNode) -> int:
    """Return the SRV weight of an instance.

    The warning weight applies while a check warns. The weight is 0 while a check is critical, which a query may allow,
    and 1 if a status is unknown or the weight does not fit into an SRV record.
    """
    assert instance.service is not None
    weights = instance.service.weights
    statuses = {check.status for check in instance.checks or ()}
    if CRITICAL in statuses:
        return 0
    if weights is None or not statuses.issubset(CHECK_STATUSES):
        return 1
    weight, minimum = (weights.warning, 0) if WARNING in statuses else (weights.passing, 1)
    return weight if minimum <= weight <= 65535 else 1


def at_port(found: Iterable[CheckServiceNode], name: str) -> list[CheckServiceNode]:
    """Return the instances that have a port with this name, each with that port as its main port."""
    return [
        msgspec.structs.replace(instance, service=msgspec.structs.replace(instance.service, port=port))
        for instance in found
        if instance.service is not None and (port := find_port_number(instance.service.ports, name))
    ]


class Srv(NamedTuple):
    """An SRV record, and its target's address; None when that is a host name, which has to be looked up."""

    record: Record
    address: Record | None


def srv_record(name: Labels, instance: CheckServiceNode, ttl: int, zone: Labels) -> Srv | None:
    """Return the SRV record of an instance; None if its target is not a valid name."""
    assert instance.service is not None
    assert instance.node is not None
    own_address = service_address(instance, SRV)
    address = own_address or node_address(instance.node, SRV)
    ip = pack_ip(address)
    if not ip:
        target = labels_of(address)
    elif own_address or address != instance.node.address:
        scope = () if instance.node.peer_name else labels_of(instance.node.datacenter)
        target = (ip.hex().encode(), b"addr", *scope, *zone)
    else:
        target = node_name(instance.node, zone)
    if not target or not fits(target):
        return None
    data = _SRV_DATA.pack(1, weight_of(instance), max(0, min(65535, instance.service.port)))
    return Srv(Record(name, SRV, ttl, data, (target,)), ip_record(target, ip, ttl) if ip else None)
