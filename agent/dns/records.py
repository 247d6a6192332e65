"""Choose instances, and build the resource records of instances and nodes. Pure, but for the shuffling."""

import random
import socket
import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec

from agent.dns.wire import AAAA, ANY, CNAME, SOA, SRV, TXT, A, Labels, Record, fits, labels_of
from mesh.services.ports import find_port_number
from model.go.ip import parse_ip
from model.structs.catalog import CheckServiceNode, Node

MAX_TTL = (1 << 31) - 1
MIN_TURNS = 32
"""Responses after which the order of a few instances repeats itself, at least."""
_MAX_TXT = 60_000
"""Bytes of a TXT record that a response over TCP has room for."""
_SRV_DATA = struct.Struct("!HHH")
_SOA_TIMES = struct.Struct("!5I")


def valid_ttl(seconds: float) -> int:
    """Return the nearest TTL that a record can have."""
    return max(0, min(int(seconds), MAX_TTL))


def _pack_ip(address: str) -> bytes:
    """Return the 4 or 16 bytes of an IP address; none for a host name."""
    try:
        return socket.inet_pton(socket.AF_INET, address)  # Ten times as fast as `ipaddress`.
    except (OSError, ValueError):
        ip = parse_ip(address)
        return ip.packed if ip is not None else b""


def address_record(name: Labels, address: str, ttl: int) -> Record | None:
    """Return an A or AAAA record for an address, a CNAME for a host name; None when that is not a valid name."""
    if ip := _pack_ip(address):
        return ip_record(name, ip, ttl)
    host = labels_of(address)
    return Record(name, CNAME, ttl, targets=(host,)) if host and fits(host) else None


def ip_record(name: Labels, ip: bytes, ttl: int) -> Record:
    """Return an A or AAAA record, by the length of the address."""
    return Record(name, A if len(ip) == 4 else AAAA, ttl, ip)


def soa_record(zone: Labels, serial: int, refresh: int, retry: int, expire: int, minimum: int) -> Record:
    """Return the SOA record of a zone."""
    names = (b"ns", *zone), (b"hostmaster", *zone)
    return Record(zone, SOA, valid_ttl(minimum), b"", names, _SOA_TIMES.pack(serial, refresh, retry, expire, minimum))


def node_name(node: Node, zone: Labels) -> Labels:
    """Return the full DNS name of a node; empty when it does not fit into a message."""
    name = labels_of(f"{node.node}.node.{node.datacenter}") + zone
    return name if fits(name) else ()


def meta_records(name: Labels, node: Node, ttl: int) -> list[Record]:
    """Return a TXT record for each pair of a node's meta; `rfc1035-` keys give the value alone.

    None under an empty name.
    """
    if not name or not node.meta:
        return []
    texts = (
        _pack_text(value if key.lower().startswith("rfc1035-") else f"{_quote_attribute(key)}={value}")
        for key, value in sorted(node.meta.items())
    )
    return [Record(name, TXT, ttl, text) for text in texts if len(text) <= _MAX_TXT]


def _quote_attribute(name: str) -> str:
    """Quote an attribute name for TXT (RFC 1464): a grave accent goes before what would end it or be cut off."""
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
        for tag in _address_tags(kind):
            if tagged.get(tag):
                return tagged[tag]
    return node.address


def _service_address(instance: CheckServiceNode, kind: int) -> str:
    """Return the address for a record type that is registered for the service itself; "": it has its node's."""
    assert instance.service is not None
    if tagged := instance.service.tagged_addresses:
        for tag in _address_tags(kind):
            if tag in tagged and tagged[tag].address:
                return tagged[tag].address
    return instance.service.address


def instance_address(instance: CheckServiceNode, kind: int) -> str:
    """Return the address of an instance for a record type."""
    assert instance.node is not None
    return _service_address(instance, kind) or node_address(instance.node, kind)


def weight_of(instance: CheckServiceNode) -> int:
    """Return the SRV weight: that for warnings while a check warns, 0 while one is critical, as a query may let that
    pass; 1 for what fits into no SRV record.
    """
    assert instance.service is not None
    weights = instance.service.weights
    statuses = [check.status for check in instance.checks or ()]
    if "critical" in statuses:
        return 0
    if weights is None:
        return 1
    weight, minimum = (weights.warning, 0) if "warning" in statuses else (weights.passing, 1)
    return weight if minimum <= weight <= 65535 else 1


def healthy(instances: Iterable[CheckServiceNode], only_passing: bool) -> list[CheckServiceNode]:
    """Return the instances without a critical check; with `only_passing`, those whose checks all pass."""
    selected = []
    for instance in instances:
        for check in instance.checks or ():
            if check.status == "critical" or (only_passing and check.status != "passing"):
                break
        else:
            selected.append(instance)
    return selected


def at_port(found: Iterable[CheckServiceNode], name: str) -> list[CheckServiceNode]:
    """Return the instances that have a port of that name, each with that port as its own."""
    return [
        msgspec.structs.replace(instance, service=msgspec.structs.replace(instance.service, port=port))
        for instance in found
        if instance.service is not None and (port := find_port_number(instance.service.ports, name))
    ]


class Rotation:
    """The instances that answer a type of question, in another order at each turn.

    They stand in a shuffled ring, and each turn begins one further. So in `turns` responses each instance is at each
    position equally often, and a response costs the same however many there are. A few instances have several rings.
    """

    __slots__ = ("_rings", "exists", "instances", "turns")

    def __init__(self, instances: Sequence[CheckServiceNode], kind: int) -> None:
        self.exists = bool(instances)
        """Whether there are any instances, if only for other types of questions."""
        self.instances = _distinct_endpoints(instances) if kind == SRV else _distinct_addresses(instances, kind)
        """Those that answer, in the given order."""
        count = len(self.instances)
        self.turns = count * -(-MIN_TURNS // count) if count > 1 else 1
        self._rings: dict[int, list[CheckServiceNode]] = {}

    def order(self, turn: int) -> Iterator[CheckServiceNode]:
        """Return the instances in the order of a turn."""
        count = len(self.instances)
        lap, start = divmod(turn % self.turns, count or 1)
        ring = self._rings.get(lap)
        if ring is None:
            ring = self._rings[lap] = self.instances.copy()
            random.shuffle(ring)
        return map(ring.__getitem__, range(start - count, start))


def _distinct_endpoints(instances: Iterable[CheckServiceNode]) -> list[CheckServiceNode]:
    """Return one instance for each node, address and port."""
    by_endpoint: dict[tuple[str, str, int], CheckServiceNode] = {}
    for instance in instances:
        assert instance.service is not None
        assert instance.node is not None
        by_endpoint.setdefault((instance.node.node, instance.service.address, instance.service.port), instance)
    return list(by_endpoint.values())


def _distinct_addresses(instances: Iterable[CheckServiceNode], kind: int) -> list[CheckServiceNode]:
    """Return one instance for each address of a type; those with host names only if none has an IP address."""
    lengths = (4, 16) if kind in (ANY, TXT) else (4,) if kind == A else (16,) if kind == AAAA else ()
    by_ip: dict[bytes, CheckServiceNode] = {}
    by_host: dict[str, CheckServiceNode] = {}
    for instance in instances:
        address = instance_address(instance, kind)
        if ip := _pack_ip(address):
            by_ip.setdefault(ip, instance)
        else:
            by_host.setdefault(address, instance)
    return [instance for ip, instance in by_ip.items() if len(ip) in lengths] if by_ip else list(by_host.values())


class Srv(NamedTuple):
    """An SRV record, and its target's address; None when that is a host name, which has to be looked up."""

    record: Record
    address: Record | None


def srv_record(name: Labels, instance: CheckServiceNode, ttl: int, zone: Labels) -> Srv | None:
    """Return the SRV record of an instance; None if its target is not a valid name."""
    assert instance.service is not None
    assert instance.node is not None
    own_address = _service_address(instance, SRV)
    address = own_address or node_address(instance.node, SRV)
    ip = _pack_ip(address)
    if not ip:
        target = labels_of(address)
    elif own_address:
        target = (ip.hex().encode(), b"addr", *labels_of(instance.node.datacenter), *zone)
    else:
        target = node_name(instance.node, zone)
    if not target or not fits(target):
        return None
    data = _SRV_DATA.pack(1, weight_of(instance), max(0, min(65535, instance.service.port)))
    return Srv(Record(name, SRV, ttl, data, (target,)), ip_record(target, ip, ttl) if ip else None)
