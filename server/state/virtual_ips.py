"""Virtual addresses: one for each service in the mesh, assigned in order from 240.0.0.0/4, released ones first."""

import ipaddress
import itertools
import socket
from collections.abc import Callable, Sequence

import msgspec

from model.commands import Command, CommandType, Record
from model.namespaces import ANY_NAMESPACE, Stored, stored
from model.store import topics
from model.store.row_keys import (
    FreeIpKey,
    VirtualIpKey,
    free_ip_key,
    virtual_ip_key,
)
from model.store.tables import NAMESPACE_EXTINCTION, Indexes, Journal, Table, namespace_prefix
from model.store.watches import Watch
from model.structs.catalog import PeeredServiceName, ServiceRef
from model.structs.operator import AssignVirtualIPsRequest, AssignVirtualIPsResponse, FreeVirtualIP, ServiceVirtualIP

_BASE = int(ipaddress.IPv4Address("240.0.0.0"))
_TABLE = "service-virtual-ips"
_MAX_OFFSET = 0x0FFFFFFE
"""The offset of the last address."""
_MAPPED = b"\0" * 10 + b"\xff\xff"
_FIRST_PEER_KEY = virtual_ip_key("\0", "")
"""The first key of peers' rows: this cluster's own have no peer."""


class VirtualIps:
    """The virtual address of each service. Rows hold the offset from 240.0.0.0, as an IPv4-mapped address.

    Services imported from a `peer` have separate addresses, even where their names are the same as here.
    """

    def __init__(self, journal: Journal, indexes: Indexes) -> None:
        self._journal = journal
        self._indexes = indexes
        self.assigned: Table[VirtualIpKey, ServiceVirtualIP] = Table(journal, lambda row: _key_of(row.service))
        self._with_manual_ips = self.assigned.add_index(lambda row: (True,) if row.manual_ips else ())
        self.on_manual_change: Callable[[int, Stored], None] = lambda index, namespace: None
        """Called when a service of a namespace gets its first manual address, or loses its last."""
        self.free: Table[FreeIpKey, FreeVirtualIP] = Table(journal, lambda row: free_ip_key(row.is_counter, row.ip))

    def commands(self) -> list[Command]:
        """The command that assigns manual addresses; automatic ones come and go with registrations."""
        return [Command(CommandType.MANUAL_VIRTUAL_IPS, AssignVirtualIPsRequest, self._assign_manually)]

    def _assign_manually(self, index: int, request: AssignVirtualIPsRequest) -> AssignVirtualIPsResponse:
        """Assign manual addresses; each belongs to one service, the last to get it."""
        row = self.assigned.get(virtual_ip_key("", request.service, stored(request.namespace)))
        if row is None:
            return AssignVirtualIPsResponse()
        new_ips, unassigned = list(request.manual_vips or ()), []
        for other in list(self.assigned):
            remaining = [ip for ip in other.manual_ips or () if ip not in new_ips]
            if other is not row and len(remaining) < len(other.manual_ips or ()):
                unassigned.append(other.service)
                self._set_manual_ips(index, other, remaining)
        if new_ips != list(row.manual_ips or ()):
            self._set_manual_ips(index, row, new_ips)
        return AssignVirtualIPsResponse(True, unassigned or None)

    def _set_manual_ips(self, index: int, row: ServiceVirtualIP, new_ips: list[str]) -> None:
        self.assigned.put(msgspec.structs.replace(row, manual_ips=new_ips or None, modify_index=index))
        if bool(new_ips) != bool(row.manual_ips):
            self.on_manual_change(index, row.service.service_name.namespace)
        self._mark_changed(index, _key_of(row.service))

    def records(self) -> list[Record]:
        """The records of assigned and free addresses, and of the counter."""
        return [
            Record(CommandType.SERVICE_VIRTUAL_IP, ServiceVirtualIP, self.assigned.snapshot, self._load),
            Record(CommandType.FREE_VIRTUAL_IP, FreeVirtualIP, self.free.snapshot, self.free.put),
        ]

    def _load(self, row: ServiceVirtualIP) -> None:
        self.assigned.put(row)
        self._indexes.raise_to(row.modify_index, *_indexes_of(_key_of(row.service)))

    def address(self, service: str, watch: Watch | None = None, peer: str = "", namespace: Stored = "") -> str:
        """Return the address of a service, or "" when it has none."""
        key = virtual_ip_key(peer, service, namespace)
        if watch is not None:
            watch.track(topics.virtual_ip(key))
        row = self.assigned.get(key)
        return _format_ip(row.ip) if row else ""

    def manual_ips(self, service: str, namespace: Stored = "") -> list[str]:
        """Return the manual addresses of a service."""
        row = self.assigned.get(virtual_ip_key("", service, namespace))
        return list(row.manual_ips or ()) if row is not None else []

    def services_with_manual_ips(self) -> list[ServiceRef]:
        """Return the services with manual addresses."""
        return [row.service.service_name for row in self._with_manual_ips.find(True)]

    def services_of_peers(self, watch: Watch | None) -> tuple[list[PeeredServiceName], int]:
        """Return the services of peers that have addresses, and the index at which addresses last changed."""
        if watch is not None:
            watch.track(topics.PEER_VIRTUAL_IPS)
        return [row.service for row in self.assigned.iter_range(_FIRST_PEER_KEY)], self.index_in("")

    def index_in(self, namespace: Stored) -> int:
        """Return the index at which addresses last changed in a namespace, or in all. Peers count as `default`."""
        if not namespace:
            return self._indexes.get(_TABLE)
        own = self._indexes.get(namespace_prefix(namespace) + _TABLE)
        if namespace == ANY_NAMESPACE:
            return max(own, self._indexes.get(_TABLE))
        return own or self._indexes.get(NAMESPACE_EXTINCTION)

    def assign(self, index: int, service: str, peer: str = "", namespace: Stored = "") -> str:
        """Return the address of a service, assigning one if it has none; "" when none is left."""
        return self.assign_all(index, (ServiceRef(service, namespace),), peer)[0]

    def assign_all(self, index: int, services: Sequence[ServiceRef], peer: str = "") -> list[str]:
        """Return the addresses of many services, as `assign` does for one."""
        keys = [virtual_ip_key(peer, service.name, service.namespace) for service in services]
        new: dict[VirtualIpKey, ServiceRef] = {}
        for key, service in zip(keys, services, strict=True):
            if key not in self.assigned:
                new.setdefault(key, service)
        for (key, service), ip in zip(new.items(), self._allocate(len(new)), strict=False):
            name = PeeredServiceName(peer, service)
            self.assigned.put(ServiceVirtualIP(service=name, ip=ip, create_index=index, modify_index=index))
            self._mark_changed(index, key)
        rows = [self.assigned.get(key) for key in keys]
        return [_format_ip(row.ip) if row is not None else "" for row in rows]

    def release(self, index: int, service: str, peer: str = "", namespace: Stored = "") -> None:
        """Release a service's address, if it has one."""
        row = self.assigned.delete(key := virtual_ip_key(peer, service, namespace))
        if row is not None:
            self.free.put(FreeVirtualIP(ip=row.ip))
            if row.manual_ips:
                self.on_manual_change(index, namespace)
            self._mark_changed(index, key)

    def _allocate(self, count: int) -> list[bytes]:
        """Allocate `count` addresses, or as many as there are."""
        freed = list(itertools.islice((row.ip or b"" for row in self.free if not row.is_counter), count))
        for ip in freed:
            self.free.delete(free_ip_key(False, ip))
        if len(freed) == count:
            return freed
        counter = next((row for row in self.free.iter_range(free_ip_key(True, None))), None)
        start = _offset(counter.ip) + 1 if counter else 1
        end = min(start + count - len(freed), _MAX_OFFSET + 1)
        if end > start:
            if counter is not None:
                self.free.delete(free_ip_key(True, counter.ip))
            self.free.put(FreeVirtualIP(ip=_encode_ip(end - 1), is_counter=True))
        return freed + [_encode_ip(offset) for offset in range(start, end)]

    def _mark_changed(self, index: int, key: VirtualIpKey) -> None:
        self._indexes.set(index, *_indexes_of(key))
        self._journal.touch(topics.virtual_ip(key))
        if key >= _FIRST_PEER_KEY:
            self._journal.touch(topics.PEER_VIRTUAL_IPS)


def _indexes_of(key: VirtualIpKey) -> tuple[str, ...]:
    peer, _, namespace = key
    if peer or not namespace:
        return (_TABLE,)
    return namespace_prefix(namespace) + _TABLE, namespace_prefix(ANY_NAMESPACE) + _TABLE


def _key_of(service: PeeredServiceName) -> VirtualIpKey:
    return virtual_ip_key(service.peer, service.service_name.name, service.service_name.namespace)


def _encode_ip(offset: int) -> bytes:
    return _MAPPED + offset.to_bytes(4, "big")


def _offset(ip: bytes | None) -> int:
    return int.from_bytes((ip or b"")[-4:], "big")


def _format_ip(ip: bytes | None) -> str:
    return socket.inet_ntoa((_BASE + _offset(ip)).to_bytes(4, "big"))
