"""The kernel's table for one service. Pure.

    (IPV4, MAPPED or IPV6; dialed port)  ->  range of slots
    (list, position)                     ->  slot: (threshold, choice, other choice)

A program picks a random slot of a range, and its first choice if another random number is below the threshold. This is
the alias method: the time is constant, whatever the weights and the number of instances.

It does so twice: the first choice is the range of all endpoints of one weight, and the second is one of these. So a
changed instance alters two slots of its weight, and one for each different weight. In the tables that release 0.7
leaves pinned, the first choice is already an endpoint; unlike a range, that has a port.
"""

import itertools
import struct
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

IPV4, MAPPED, IPV6, _FIRST_LIST = range(1, 5)
"""The first word of a key. MAPPED is an IPv4 address that was dialed with an IPv6 socket."""
MAPPED_PREFIX = bytes(10) + b"\xff\xff"
ENDPOINT = struct.Struct(">16sH2x")
"""An IPv6 or mapped address and a port, as in struct bpf_sock_addr."""
RANGE = struct.Struct("<III8x")
"""The first position, the count of slots, and their list."""
SLOT_KEY = struct.Struct("<II")
KEY_SIZE = 8
VALUE_SIZE = 4 + 2 * ENDPOINT.size


class Backend(NamedTuple):
    """An instance at one port. Its addresses have 16 bytes, or are empty; its weight is positive."""

    ipv4: bytes
    ipv6: bytes
    port: int
    weight: int


@dataclass(slots=True)
class _Group:
    """A list of endpoints with the same weight. Several instances may have the same endpoint."""

    number: int
    endpoints: list[bytes] = field(default_factory=list)
    positions: dict[bytes, set[int]] = field(default_factory=dict)


@dataclass(slots=True)
class _Pool:
    """The list of groups for one dialed port and address family, by weight."""

    number: int
    groups: dict[int, _Group] = field(default_factory=dict)


class Table:
    """The rows for a service. Without any, it refuses all connections."""

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.changed: set[bytes] = set()
        """The keys of the rows that were set or removed since the kernel last got the table."""
        self._numbers = itertools.count(_FIRST_LIST)
        self._pools: dict[int, tuple[_Pool, _Pool]] = {}

    def update(self, dialed: int, added: Sequence[Backend], removed: Sequence[Backend] = ()) -> None:
        """Change the backends of a dialed port."""
        if dialed not in self._pools:
            self._pools[dialed] = _Pool(next(self._numbers)), _Pool(next(self._numbers))
        ipv4, ipv6 = (
            self._update_pool(pool, _list_endpoints(added, family), _list_endpoints(removed, family))
            for family, pool in enumerate(self._pools[dialed])
        )
        # An IPv6 socket reaches both families, but the host may have routes only for the one that was dialed.
        for kind, slots in ((IPV4, ipv4), (MAPPED, ipv4 or ipv6), (IPV6, ipv6 or ipv4)):
            self._set(struct.pack("<I", kind) + struct.pack(">H2x", dialed), slots)

    def _update_pool(
        self, pool: _Pool, added: Iterable[tuple[bytes, int]], removed: Iterable[tuple[bytes, int]]
    ) -> bytes:
        """Return the value with the pool's range; b"" if it is empty."""
        groups, before = pool.groups, len(pool.groups)
        for endpoint, weight in added:
            if weight not in groups:
                groups[weight] = _Group(next(self._numbers))
            groups[weight].endpoints.append(endpoint)
            self._place(groups[weight], len(groups[weight].endpoints) - 1)
        for endpoint, weight in removed:
            self._remove(groups[weight], endpoint)
            if not groups[weight].endpoints:
                del groups[weight]
        sizes = ((weight, len(group.endpoints), group.number) for weight, group in groups.items())
        slots = _compose_slots([(RANGE.pack(0, size, number), weight * size) for weight, size, number in sizes])
        for position in range(max(before, len(groups))):
            self._set(SLOT_KEY.pack(pool.number, position), next(slots, b""))
        return RANGE.pack(0, len(groups), pool.number).ljust(VALUE_SIZE, b"\0") if groups else b""

    def _place(self, group: _Group, position: int) -> None:
        endpoint = group.endpoints[position]
        group.positions.setdefault(endpoint, set()).add(position)
        self._set(SLOT_KEY.pack(group.number, position), bytes(4) + endpoint + endpoint)

    def _remove(self, group: _Group, endpoint: bytes) -> None:
        """Remove an endpoint, and fill the gap with the last one."""
        position, last = group.positions[endpoint].pop(), group.endpoints.pop()
        if position != (end := len(group.endpoints)):
            group.positions[last].remove(end)
            group.endpoints[position] = last
            self._place(group, position)
        if not group.positions[endpoint]:
            del group.positions[endpoint]
        self._set(SLOT_KEY.pack(group.number, end), b"")

    def _set(self, key: bytes, value: bytes) -> None:
        if value != self.rows.get(key, b""):
            self.changed.add(key)
            self.rows[key] = value
            if not value:
                del self.rows[key]


def _list_endpoints(backends: Iterable[Backend], family: int) -> list[tuple[bytes, int]]:
    addresses = ((backend.ipv6 if family else backend.ipv4, backend) for backend in backends)
    return [(ENDPOINT.pack(address, backend.port), backend.weight) for address, backend in addresses if address]


def _compose_slots(choices: Sequence[tuple[bytes, int]]) -> Iterator[bytes]:
    """Yield as many slots as there are weighted choices, by Vose's algorithm in integers."""
    capacity = sum(weight for _, weight in choices)
    shares = [(choice, weight * len(choices)) for choice, weight in choices]
    small = [item for item in shares if item[1] < capacity]
    large = [item for item in shares if item[1] >= capacity]
    while small:
        (choice, share), (other, rest) = small.pop(), large.pop()
        yield struct.pack("<I", (share << 32) // capacity) + choice + other
        rest -= capacity - share
        (small if rest < capacity else large).append((other, rest))
    for choice, _ in large:
        yield bytes(4) + choice + choice
