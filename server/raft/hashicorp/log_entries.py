"""Translates an entry of Consul's Raft log into one of ours, at the same index and term.

Commands keep their contents, and their types are marked `FROM_CONSUL`. Members are re-encoded, in the same way on every
server, and marked `of_consul`. An entry that this version cannot apply as Consul does is rejected by name: a server
that skipped it would diverge from the others.

Source: the public formats of hashicorp/raft (log entries, configurations) and go-raftchunking (`Extensions`).
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Any, Final

import msgpack
import msgspec

from model.codec.protobuf import UINT64, Message, ProtobufError
from model.commands import FROM_CONSUL, IGNORE_IF_UNKNOWN, CommandType, encode_command
from model.structs.peering import ConsulPeering
from server.raft.chunking import MAX_CHUNKS, encode_chunk
from server.raft.errors import UnknownEntry
from server.raft.protocol import messages as m
from server.raft.protocol.messages import Configuration, Entry

# Types of log entries.
COMMAND: Final = 0
NOOP: Final = 1
BARRIER: Final = 4
CONFIGURATION: Final = 5

_VERIFIER_CHECKPOINT: Final = 41
"""A marker that Consul's servers use to compare their logs; it changes no state."""
_VERIFIER_EXTENSION: Final = struct.pack("<Q", 0xAFD1F9D60392A503)
"""The first bytes of that marker's extension, which distinguish it from a chunk of a command."""
_VOTER, _NONVOTER, _STAGING = range(3)

COMMANDS: Final = frozenset(
    (
        *(CommandType.REGISTER, CommandType.DEREGISTER, CommandType.KVS, CommandType.SESSION, CommandType.TOMBSTONE),
        *(CommandType.COORDINATES, CommandType.PREPARED_QUERY, CommandType.TXN, CommandType.AUTOPILOT),
        *(CommandType.ACL_BOOTSTRAP, CommandType.INTENTION, CommandType.CONNECT_CA, CommandType.CA_LEAF),
        *(CommandType.ACL_TOKEN, CommandType.ACL_TOKEN_DELETE, CommandType.ACL_POLICY, CommandType.ACL_POLICY_DELETE),
        *(CommandType.ACL_ROLE, CommandType.ACL_ROLE_DELETE, CommandType.ACL_BINDING_RULE),
        *(CommandType.ACL_BINDING_RULE_DELETE, CommandType.ACL_AUTH_METHOD, CommandType.ACL_AUTH_METHOD_DELETE),
        *(CommandType.CONFIG_ENTRY, CommandType.FEDERATION_STATE, CommandType.SYSTEM_METADATA),
        CommandType.MANUAL_VIRTUAL_IPS,
    )
)
"""Consul's commands that lictor applies from the same bytes."""
_PEERINGS: Final = range(35, 41)
"""Peering commands, whose contents differ from ours: they are wrapped in a command type of their own."""
_UNSUPPORTED: Final = {
    10: "a network area of Consul Enterprise",
    42: "a resource of Consul's experimental resource API",
}


class LogEntry(msgspec.Struct, frozen=True, gc=False):
    """An entry in the form of HashiCorp's Raft."""

    index: int
    term: int
    kind: int
    data: bytes
    extensions: bytes = b""


class _ChunkInfo(msgspec.Struct, frozen=True):
    """The extension of an entry that holds a part of a command."""

    operation: int = 0
    position: int = 0
    total: int = 0
    next_extensions: bytes = b""


_CHUNK_INFO = Message(_ChunkInfo, operation=(1, UINT64), position=(2, UINT64), total=(3, UINT64), next_extensions=4)


def to_log_entry(record: Mapping[Any, Any]) -> LogEntry:
    """Return the entry in a decoded msgpack map, whose keys and strings are bytes. Raises UnknownEntry."""
    index, term, kind = (record.get(name) for name in (b"Index", b"Term", b"Type"))
    data, extensions = record.get(b"Data") or b"", record.get(b"Extensions") or b""
    for name, number in (("Index", index), ("Term", term), ("Type", kind)):
        if not isinstance(number, int) or not 0 <= number < 1 << 63:
            raise UnknownEntry(f"an entry of Consul's log has the {name} {number!r:.40}")
    if not isinstance(data, bytes) or not isinstance(extensions, bytes):
        raise UnknownEntry(f"entry {index} of Consul's log has data that are not bytes")
    return LogEntry(index, term, kind, data, extensions)  # type: ignore[arg-type]


def decode_record(record: bytes) -> LogEntry:
    """Decode a record of Consul's log on disk. Raises UnknownEntry."""
    try:
        fields_map = msgpack.unpackb(record, raw=True, strict_map_key=False)
    except (msgpack.exceptions.UnpackException, ValueError, TypeError) as error:
        raise UnknownEntry(f"a record of Consul's log is not msgpack: {error}") from None
    if not isinstance(fields_map, dict):
        raise UnknownEntry("a record of Consul's log is not a map")
    return to_log_entry(fields_map)


def translate_entry(consul_entry: LogEntry) -> Entry:
    """Translate one of Consul's entries. Raises UnknownEntry, which names what is not supported."""
    index, term, kind, data, extensions = (
        consul_entry.index,
        consul_entry.term,
        consul_entry.kind,
        consul_entry.data,
        consul_entry.extensions,
    )
    if kind == COMMAND:
        if extensions and not extensions.startswith(_VERIFIER_EXTENSION):
            return Entry(index, term, m.CHUNK, _encode_chunk(index, term, data, extensions))
        return _translate_command(index, term, data)
    if kind == NOOP:
        return Entry(index, term, m.NOOP, b"")
    if kind == BARRIER:
        return Entry(index, term, m.BARRIER, b"")
    if kind == CONFIGURATION:
        return Entry(index, term, m.CONFIGURATION, m.encode_configuration(decode_configuration(data)))
    raise UnknownEntry(f"entry {index} of Consul's log has type {kind}, which lictor does not know")


def _translate_command(index: int, term: int, data: bytes) -> Entry:
    if not data:
        raise UnknownEntry(f"entry {index} of Consul's log is a command without a type")
    kind = data[0] & ~IGNORE_IF_UNKNOWN
    if kind in COMMANDS:
        return Entry(index, term, m.COMMAND, bytes((kind | FROM_CONSUL,)) + data[1:])
    if kind in _PEERINGS:
        change = ConsulPeering(kind=kind, message=data[1:])
        return Entry(index, term, m.COMMAND, encode_command(CommandType.CONSUL_PEERING, change))
    if kind == CommandType.LEGACY_ACL or kind == _VERIFIER_CHECKPOINT or data[0] & IGNORE_IF_UNKNOWN:
        return Entry(index, term, m.BARRIER, b"")  # It changes no state in Consul either.
    reason = _UNSUPPORTED.get(kind, "which this version of lictor does not know")
    raise UnknownEntry(f"entry {index} of Consul's log is a command of type {kind}: {reason}")


def _encode_chunk(index: int, term: int, data: bytes, extensions: bytes) -> bytes:
    """Encode a part of a command that was too large for one entry."""
    try:
        number, position, total, next_extensions = msgspec.structs.astuple(_CHUNK_INFO.decode(extensions))
    except ProtobufError as error:
        raise UnknownEntry(f"entry {index} of Consul's log has an extension that cannot be read: {error}") from None
    if next_extensions:
        raise UnknownEntry(f"entry {index} of Consul's log has an extension that lictor does not know")
    if not position < total <= MAX_CHUNKS:
        raise UnknownEntry(f"entry {index} of Consul's log is part {position} of {total} of a command")
    if position == 0:  # Only the first part has the command's type.
        translated = _translate_command(index, term, data)
        if data[0] & ~IGNORE_IF_UNKNOWN not in COMMANDS:
            raise UnknownEntry(f"entry {index} of Consul's log is part of a command of type {data[0]} that is too long")
        data = translated.data
    return encode_chunk(number, position, total, data)


def decode_configuration(data: bytes) -> Configuration:
    """Return the members that a configuration of HashiCorp's Raft lists. Raises UnknownEntry."""
    try:
        raw = msgpack.unpackb(data, raw=False, strict_map_key=False)
        servers = [
            (str(server["ID"]), str(server["Address"]), int(server.get("Suffrage") or _VOTER))
            for server in raw["Servers"] or ()
        ]
    except (msgpack.exceptions.UnpackException, ValueError, TypeError, KeyError, AttributeError) as error:
        problem = str(error) or type(error).__name__
        raise UnknownEntry(f"the members in Consul's log cannot be read: {problem}") from None
    if any(suffrage not in (_VOTER, _NONVOTER, _STAGING) for _, _, suffrage in servers):
        raise UnknownEntry("the members in Consul's log have a suffrage that lictor does not know")
    return Configuration(
        voters=frozenset(name for name, _, suffrage in servers if suffrage == _VOTER),
        learners=frozenset(name for name, _, suffrage in servers if suffrage != _VOTER),
        addresses={name: address for name, address, _ in sorted(servers)},
        of_consul=True,
    )
