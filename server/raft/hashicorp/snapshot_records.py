"""Translates the records of Consul's snapshot, whose references to other rows may spell an ID in another case.

lictor compares IDs exactly, so it would drop a token's denying policy, or never release a lock. The result is what
`server.state.consul_commands` makes of the same history. Virtual addresses from before Consul 1.13 get today's form.
All other records keep their bytes.
"""

import contextlib
import shutil
from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import IO, Any, NamedTuple

import msgpack

from model.codec.wire import pack_builtins
from model.commands import LED_BY_CONSUL, MAX_RECORD, CommandType
from model.names import NodeName, find_spelling

_BLOCK = 1 << 20
_GENERATED_IDS: dict[int, tuple[str, ...]] = {
    CommandType.KVS: ("Session",),
    CommandType.PREPARED_QUERY: ("ID", "Session"),
}
"""The fields with UUIDs that were generated in lower case."""


class _Patch(NamedTuple):
    start: int
    end: int
    record: bytes


def translate_records(source: IO[bytes], target: IO[bytes], is_led_by_consul: bool = False) -> None:
    """Copy a snapshot's state from the start of `source`. What cannot be read is left to the state machine.

    `is_led_by_consul` notes in the header that the snapshot stands for a part of Consul's log.
    """
    spellings = _Spellings()
    patches = list(_find_patches(source, spellings, is_led_by_consul))
    if spellings.acl_ids:  # Tokens precede the rows that they link to.
        patches = list(_find_patches(source, spellings, is_led_by_consul))
    source.seek(0)
    for patch in patches:
        while block := source.read(min(_BLOCK, patch.start - source.tell())):
            target.write(block)
        target.write(patch.record)
        source.seek(patch.end)
    shutil.copyfileobj(source, target)


def _find_patches(source: IO[bytes], spellings: "_Spellings", is_led_by_consul: bool) -> Iterator[_Patch]:
    source.seek(0)
    unpacker = msgpack.Unpacker(
        source, unicode_errors="surrogateescape", strict_map_key=False, max_buffer_size=MAX_RECORD
    )
    with contextlib.suppress(msgpack.exceptions.UnpackException, ValueError, TypeError, KeyError, AttributeError):
        header = unpacker.unpack()
        if is_led_by_consul:
            yield _Patch(0, unpacker.tell(), pack_builtins({**header, LED_BY_CONSUL: True}))
        for kind in unpacker:
            start = unpacker.tell()
            record = unpacker.unpack()
            if spellings.correct(kind, record):
                yield _Patch(start, unpacker.tell(), pack_builtins(record))


class _Spellings:
    """Corrects records in the order of a snapshot: a node's services precede its checks, and those its sessions."""

    def __init__(self) -> None:
        self.acl_ids: set[str] = set()
        """The IDs of policies and roles that have capitals; few have."""
        self._service_ids: defaultdict[tuple[str, NodeName], set[str]] = defaultdict(set)
        """By peer and node, as are the IDs of checks."""
        self._check_ids: defaultdict[tuple[str, NodeName], set[str]] = defaultdict(set)
        self._is_changed = False

    def correct(self, kind: int, record: Any) -> bool:
        """Correct a decoded record in place; return whether it has changed."""
        self._is_changed = False
        for field in _GENERATED_IDS.get(kind, ()):
            if record.get(field):
                self._set(record, field, record[field].lower())
        if kind in (CommandType.ACL_POLICY, CommandType.ACL_ROLE) and record["ID"] != record["ID"].lower():
            self.acl_ids.add(record["ID"])
        if kind in (CommandType.ACL_TOKEN, CommandType.ACL_ROLE):
            for link in (*(record.get("Policies") or ()), *(record.get("Roles") or ())):
                self._set(link, "ID", find_spelling(link["ID"].lower(), self.acl_ids))
        elif kind == CommandType.REGISTER:
            self._correct_registration(record)
        elif kind == CommandType.SESSION:
            self._correct_session(record)
        elif kind == CommandType.SERVICE_VIRTUAL_IP and "Name" in record["Service"]:
            self._set(record, "Service", {"Peer": "", "ServiceName": record["Service"]})
        return self._is_changed

    def _correct_registration(self, record: Any) -> None:
        node = _node_of(record)
        if service := record.get("Service"):
            self._service_ids[node].add(service.get("ID") or "")
        if check := record.get("Check"):
            self._check_ids[node].add(check.get("CheckID") or "")
            self._spell(check, "ServiceID", self._service_ids[node])

    def _correct_session(self, record: Any) -> None:
        check_ids = self._check_ids[_node_of(record)]
        for field in ("Checks", "NodeChecks"):
            if record.get(field):
                self._set(record, field, [find_spelling(check_id, check_ids) for check_id in record[field]])
        for check in record.get("ServiceChecks") or ():
            self._spell(check, "ID", check_ids)

    def _spell(self, row: Any, field: str, known: Collection[str]) -> None:
        if row.get(field):
            self._set(row, field, find_spelling(row[field], known))

    def _set(self, row: Any, field: str, value: object) -> None:
        if row[field] != value:
            row[field] = value
            self._is_changed = True


def _node_of(record: Any) -> tuple[str, NodeName]:
    return record.get("PeerName") or "", NodeName(record.get("Node") or "")
