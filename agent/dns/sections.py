"""Joins the responses for services from records that were encoded once for each instance. Pure.

The results are byte for byte those of `wire.pack` with compression, for the records that `answer.Resolver` selects.
Names are in wire form here, and without their zone, which every response spells as its query does.
"""

import struct
from typing import NamedTuple

from agent.config.settings import DnsConfig, Soa
from agent.dns import records, wire
from agent.dns.rotation import Endpoint, Rotation
from agent.dns.wire import SOA, SRV, A, Labels, Record
from model.structs.catalog import CheckServiceNode

_QUESTION_NAME = b"\xc0\x0c"
"""The pointer to the name in the question."""
_POINTER = 0xC000
_HEADER_SIZE = 12
_MIN_SRV_SIZE = 34
"""The bytes of an SRV record and of its target's address record, without the target."""
_NS, _HOSTMASTER = b"\2ns", b"\x0ahostmaster"
"""The first labels of the names in an SOA record."""
_RECORD = struct.Struct("!HHIH")


class Sections(NamedTuple):
    """The records of a response, the numbers of answers and additional records, and whether answers were dropped."""

    data: bytes
    answers: int
    additional: int
    is_cut: bool


class SrvForm(NamedTuple):
    """Everything besides the instance that its encoded records depend on. The zone is in lower case."""

    zone: Labels
    ttl: int
    has_meta: bool


class _Related(NamedTuple):
    """Additional records: their name, what follows it in each record, and the total size of that."""

    owner: bytes
    tails: tuple[bytes, ...]
    size: int


class _Srv(NamedTuple):
    """The records of one instance."""

    answer: bytes
    """Its SRV record, up to the zone of the target."""
    target: bytes
    address: _Related
    meta: _Related | None


def join_addresses(
    rotation: Rotation, turn: int, kind: int, ttl: int, name: bytes, size: int, opt_size: int, dns: DnsConfig
) -> Sections | None:
    """Return the A or AAAA records of a name for a response of `size` bytes; None if the instances have host names."""
    first = rotation.endpoints[0]
    length = len(first.ip_for_a if kind == A else first.ip_for_aaaa)
    if not length:
        return None
    wanted = min(len(rotation.endpoints), dns.a_record_limit or size)
    most = wire.max_answers(size, dns.udp_answer_limit)
    record_size = (len(name) if size <= wire.PLAIN_UDP and wanted > most else 2) + _RECORD.size + length
    room = size - _HEADER_SIZE - len(name) - 4 - opt_size
    count = min(wanted, most, room // record_size)
    if count <= 0:
        return None
    chosen = rotation.order(turn, count)
    addresses = [one.ip_for_a for one in chosen] if kind == A else [one.ip_for_aaaa for one in chosen]
    head = _QUESTION_NAME + _RECORD.pack(kind, 1, ttl, length)
    return Sections(head + head.join(addresses), count, 0, count < wanted)


def join_srv(
    rotation: Rotation, turn: int, form: SrvForm, name: bytes, size: int, opt_size: int, dns: DnsConfig
) -> Sections | None:
    """Return the SRV records of a name for a response of `size` bytes; None if a target is not an IP address's name."""
    most = wire.max_answers(size, dns.udp_answer_limit)
    if size > wire.MAX_POINTER or most <= 0:
        return None
    zone_size = wire.name_size(form.zone)
    candidates: list[_Srv] = []
    left = size
    for endpoint in rotation.order(turn, min(most + 1, size // _MIN_SRV_SIZE + 1)):
        srv = endpoint.srv if endpoint.srv_form == form else _encode_once(endpoint, form)
        if srv is None:
            return None
        candidates.append(srv)
        left -= _MIN_SRV_SIZE + len(srv.target) + zone_size
        if left < 0:
            break
    room = size - _HEADER_SIZE - len(name) - 4 - opt_size
    if left >= 0 and len(candidates) <= most:
        whole = _write_srv(candidates, len(candidates), name, zone_size, has_meta=True)
        if len(whole.data) <= room:
            return whole
    is_selection = size <= wire.PLAIN_UDP and len(candidates) > most  # Then the uncompressed size counts.
    address_sizes: dict[bytes, int] = {}
    for srv in candidates:
        owner_size = len(srv.target) + zone_size if is_selection else 2
        address_sizes[srv.target] = address_sizes.get(srv.target, 0) + owner_size + srv.address.size
    count = 0
    answer_extra = zone_size + (len(name) - 2 if is_selection else 0)
    for srv in candidates[:most]:
        room -= len(srv.answer) + answer_extra + address_sizes.pop(srv.target, 0)
        if room < 0:
            break
        count += 1
    return _write_srv(candidates, count, name, zone_size, has_meta=False) if count else None


def _write_srv(candidates: list[_Srv], count: int, name: bytes, zone_size: int, has_meta: bool) -> Sections:
    """Write the first `count` answers, with the addresses of their targets."""
    zone = name[-zone_size:]
    pointers = {b"": _POINTER + _HEADER_SIZE + len(name) - zone_size}
    _note_name(pointers, name[:-zone_size], _POINTER + _HEADER_SIZE)
    at = _POINTER + _HEADER_SIZE + len(name) + 4
    parts: list[bytes] = []
    targets = set()
    for answer, target, _, _ in candidates[:count]:
        parts += answer, zone
        targets.add(target)
        at += len(answer)
        _note_name(pointers, target, at - len(target))
        at += zone_size
    is_cut, additional = count < len(candidates), 0
    for srv in candidates:
        if srv.target not in targets:
            continue
        for owner, tails, tails_size in (srv.address, srv.meta) if has_meta and srv.meta else (srv.address,):
            if owner in pointers:
                first = pointer = pointers[owner].to_bytes(2)
            else:
                first, pointer = _write_name(pointers, owner, at), (at & 0xFFFF).to_bytes(2)
            parts += first, pointer.join(tails)
            additional += len(tails)
            at += len(first) + 2 * len(tails) - 2 + tails_size
    return Sections(b"".join(parts), count, additional, is_cut)


def join_soa(zone: bytes, name: bytes, second: int, soa: Soa) -> bytes:
    """Return the SOA record that follows the question in a negative response. The zone is in lower case."""
    labels = name[:-1]
    if labels.endswith(zone) and not labels.endswith((_NS, _HOSTMASTER), 0, -len(zone)):
        owner = (_POINTER + _HEADER_SIZE + len(labels) - len(zone)).to_bytes(2)  # All three names point to the zone.
        data = _NS + owner + _HOSTMASTER + owner
    else:
        pointers = {b"": 0}
        _note_name(pointers, labels, _POINTER + _HEADER_SIZE)
        at = _POINTER + _HEADER_SIZE + len(name) + 4
        owner = _write_name(pointers, zone, at)
        at += len(owner) + _RECORD.size
        data = _write_name(pointers, _NS + zone, at)
        data += _write_name(pointers, _HOSTMASTER + zone, at + len(data))
    data += records.pack_soa_times(second, soa)
    return owner + _RECORD.pack(SOA, 1, records.valid_ttl(soa.min_ttl), len(data)) + data


def _write_name(pointers: dict[bytes, int], name: bytes, pointer: int) -> bytes:
    """Return a name, compressed, for the place of `pointer`. A pointer of 0 stands for the root."""
    known = _note_name(pointers, name, pointer)
    return name[: len(name) - len(known)] + (pointers[known].to_bytes(2) if pointers[known] else b"\0")


def _note_name(pointers: dict[bytes, int], name: bytes, pointer: int) -> bytes:
    """Note the pointers to a name and its suffixes; return the longest suffix that was written before."""
    while name not in pointers:
        pointers[name] = pointer & 0xFFFF  # What lies beyond the reach of pointers is too large to be sent.
        step = name[0] + 1
        name = name[step:]
        pointer += step
    return name


def _encode_once(endpoint: Endpoint, form: SrvForm) -> _Srv | None:
    endpoint.srv_form = form
    srv = endpoint.srv = _encode_srv(endpoint.instance, form)
    return srv


def _encode_srv(instance: CheckServiceNode, form: SrvForm) -> _Srv | None:
    zone, ttl, has_meta = form
    srv = records.srv_record((), instance, ttl, zone)
    if srv is None or srv.address is None:
        return None
    assert instance.node is not None
    target, data = srv.address.name, srv.record.data
    address, meta = _encode_related([srv.address], zone), None
    if has_meta and (texts := records.meta_records(records.node_name(instance.node, zone), instance.node, ttl)):
        meta = _encode_related(texts, zone)
    head = _QUESTION_NAME + _RECORD.pack(SRV, 1, ttl, len(data) + wire.name_size(target))
    return _Srv(head + data + address.owner, address.owner, address, meta)


def _encode_related(found: list[Record], zone: Labels) -> _Related:
    tails = tuple([_RECORD.pack(record.kind, 1, record.ttl, len(record.data)) + record.data for record in found])
    return _Related(wire.pack_labels(found[0].name[: -len(zone)]), tails, sum(map(len, tails)))
