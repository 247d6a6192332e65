"""Selects the instances of a reply for a query type, and orders them. Pure, except for the shuffling.

What DNS needs of an instance is derived once, and is used again for as long as later replies have the same row.
"""

import random
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from agent.cluster.cache import LASTING
from agent.cluster.wan_addresses import translate_addresses
from agent.config.settings import Config
from agent.dns.records import at_port, instance_address, pack_ip, service_address
from agent.dns.wire import AAAA, ANY, SRV, TXT, A, fits, labels_of, pack_name
from model.kinds import CRITICAL, PASSING
from model.structs.catalog import CheckServiceNode
from rpc.replies import CachedReply

MIN_TURNS = 32
"""Minimum number of responses before the order of a small set of instances repeats."""


class Endpoint:
    """An instance, with what is derived from it."""

    __slots__ = (
        "host",
        "identity",
        "instance",
        "ip_for_a",
        "ip_for_aaaa",
        "is_critical",
        "is_passing",
        "srv",
        "srv_form",
    )

    def __init__(self, instance: CheckServiceNode) -> None:
        node, service = instance.node, instance.service
        assert node is not None
        assert service is not None
        self.instance = instance
        self.identity = node.node, service_address(instance, SRV), service.port
        """Instances with the same identity share an SRV record."""
        self.is_passing, self.is_critical = True, False
        for check in instance.checks or ():
            if check.status != PASSING:
                self.is_passing = False
                self.is_critical |= check.status == CRITICAL
        self.ip_for_a = self.ip_for_aaaa = pack_ip(instance_address(instance, A))
        """The address that a query type selects, which may be of the other family; empty for a host name."""
        if node.tagged_addresses or service.tagged_addresses:
            self.ip_for_aaaa = pack_ip(instance_address(instance, AAAA))
        host = () if self.ip_for_a else labels_of(service.address.lower())
        self.host = pack_name(host) if host and fits(host) else b""
        """The service's address in wire form, if that is a host name."""
        self.srv: Any = None
        self.srv_form: object = None
        """Its encoded SRV records, and the settings for which `agent.dns.sections` made them."""

    def at_node(self) -> "Endpoint":
        """Return the instance without an address of its own."""
        assert self.instance.service is not None
        service = msgspec.structs.replace(self.instance.service, address="")
        return Endpoint(msgspec.structs.replace(self.instance, service=service))


class Rotation:
    """The instances for a query type, in a different order for each response.

    They form a shuffled ring, and each response starts one position further. So over `turns` responses each instance
    appears at each position equally often, and the cost of a response does not depend on the number of instances. Small
    sets have several rings.
    """

    __slots__ = ("_all", "_by_host", "_kind", "_rings", "endpoints", "exists", "next_turn", "turns")

    def __init__(self, endpoints: Sequence[Endpoint], kind: int) -> None:
        self.exists = bool(endpoints)
        """Whether there are any instances, even if only for other query types."""
        self.endpoints = _distinct_identities(endpoints) if kind == SRV else _distinct_addresses(endpoints, kind)
        """The instances to answer with, in the given order."""
        count = len(self.endpoints)
        self.turns = count * -(-MIN_TURNS // count) if count > 1 else 1
        self.next_turn = 0
        """The position for the next query that has none of its own."""
        self._rings: dict[int, list[Endpoint]] = {}
        self._all, self._kind = endpoints, kind
        self._by_host: dict[bytes, Rotation | None] = {one.host: None for one in endpoints if one.host}

    def for_name(self, name: bytes) -> "Rotation":
        """Return the rotation for a name in wire form. Instances that have it as their address get their node's."""
        if not self._by_host or (name := name.lower()) not in self._by_host:
            return self
        rotation = self._by_host[name]
        if rotation is None:
            endpoints = [one.at_node() if one.host == name else one for one in self._all]
            rotation = self._by_host[name] = Rotation(endpoints, self._kind)
        return rotation

    def order(self, turn: int, limit: int) -> list[Endpoint]:
        """Return the first `limit` instances in the order for a position in the rotation."""
        count = len(self.endpoints)
        lap, start = divmod(turn % self.turns, count or 1)
        ring = self._rings.get(lap)
        if ring is None:
            ring = self._rings[lap] = _shuffled(self.endpoints)
        end = start + min(limit, count)
        return ring[start:end] if end <= count else ring[start:] + ring[: end - count]


def _shuffled(endpoints: list[Endpoint]) -> list[Endpoint]:
    draw = random.random
    return sorted(endpoints, key=lambda _: draw())  # Faster than `random.shuffle`.


def _distinct_identities(endpoints: Iterable[Endpoint]) -> list[Endpoint]:
    """Return one instance for each node, address and port."""
    by_identity: dict[tuple[str, str, int], Endpoint] = {}
    for endpoint in endpoints:
        by_identity.setdefault(endpoint.identity, endpoint)
    return list(by_identity.values())


def _distinct_addresses(endpoints: Iterable[Endpoint], kind: int) -> list[Endpoint]:
    """Return one instance for each address of a type; those with host names only if none has such an address."""
    lengths = (4, 16) if kind in (ANY, TXT) else (4,) if kind == A else (16,) if kind == AAAA else ()
    by_ip: dict[bytes, Endpoint] = {}
    by_host: dict[str, Endpoint] = {}
    for endpoint in endpoints:
        if kind == A:
            ip = endpoint.ip_for_a
        elif kind == AAAA:
            ip = endpoint.ip_for_aaaa
        else:
            ip = pack_ip(instance_address(endpoint.instance, kind))
        if ip:
            by_ip.setdefault(ip, endpoint)
        else:
            by_host.setdefault(instance_address(endpoint.instance, kind), endpoint)
    return [endpoint for ip, endpoint in by_ip.items() if len(ip) in lengths] or list(by_host.values())


def value_of(reply: CachedReply, config: Config) -> Any:
    """Return the value of a reply, with WAN addresses if they are to be translated."""
    if config.translate_wan_addrs:
        return translate_addresses(reply.value, config.datacenter, for_dns=True)
    return reply.value


def in_datacenter(row: CheckServiceNode, datacenter: str) -> CheckServiceNode:
    """Return an instance with the datacenter that has it, where its name resolves. A restored node may name another."""
    if row.node is None or row.node.datacenter == datacenter or row.node.peer_name:
        return row
    return msgspec.structs.replace(row, node=msgspec.structs.replace(row.node, datacenter=datacenter))


def find_healthy(service: CachedReply, datacenter: str, config: Config) -> list[Endpoint]:
    """Return the instances without a critical check; with `only_passing`, those whose checks all pass."""
    only_passing = config.dns.only_passing
    key = Endpoint, only_passing, config.translate_wan_addrs
    healthy: list[Endpoint] | None = service.encoded.get(key)
    if healthy is None:
        lasting = service.encoded.setdefault(LASTING, {})
        # An endpoint keeps its row alive, so no other row can have that `id`.
        earlier: dict[int, Endpoint] = lasting.get(Endpoint, {})
        rows = [in_datacenter(row, datacenter) for row in value_of(service, config).nodes or ()]
        endpoints = [earlier.get(id(row)) or Endpoint(row) for row in rows]
        lasting[Endpoint] = dict(zip(map(id, rows), endpoints, strict=True))
        healthy = service.encoded[key] = [
            one for one in endpoints if one.is_passing or not (only_passing or one.is_critical)
        ]
    return healthy


def find_rotation(service: CachedReply, datacenter: str, config: Config, kind: int, port: str = "") -> Rotation:
    """Return the healthy instances for a query type and a named port. They are selected once per reply."""
    kind = kind if kind in (A, AAAA, SRV, ANY, TXT) else 0
    key = kind, port, config.dns.only_passing, config.translate_wan_addrs
    rotation: Rotation | None = service.encoded.get(key)
    if rotation is None:
        endpoints = find_healthy(service, datacenter, config)
        if port:
            endpoints = list(map(Endpoint, at_port((endpoint.instance for endpoint in endpoints), port)))
        rotation = Rotation(endpoints, kind)
        if rotation.exists or not port:  # Clients can make up port names.
            service.encoded[key] = rotation
    return rotation
