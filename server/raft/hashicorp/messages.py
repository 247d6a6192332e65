"""Raft messages of Consul's servers: requests as structs, replies as bytes.

A request is one byte for its type and a msgpack map. The reply is a msgpack string, empty unless something went
wrong, and another map. Servers before Consul 1.13 identify themselves by their address alone (`Leader`, `Candidate`).

Source: the public protocol of hashicorp/raft's network transport, versions 2 and 3, as Consul 1.10 to 1.16 speak it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgpack
import msgspec

from server.raft.hashicorp.log_entries import LogEntry, to_log_entry

APPEND: Final = 0
VOTE: Final = 1
SNAPSHOT: Final = 2
TIMEOUT_NOW: Final = 3
PRE_VOTE: Final = 4
PROTOCOL: Final = 3
"""The protocol version in replies."""
MAX_ENTRIES: Final = 4096
"""Maximum entries in a request; Consul's servers send at most 64."""


class Malformed(ValueError):
    """The bytes are not a valid request; the message names the field."""


class _Request(msgspec.Struct, frozen=True):
    """Base of requests; `sender` is a server's ID, "" where only its `address` is known."""

    sender: str
    address: str
    term: int


class Append(_Request, frozen=True):
    """AppendEntries; without entries and `previous_index` it is a heartbeat."""

    previous_index: int
    previous_term: int
    entries: list[LogEntry]
    commit: int


class Vote(_Request, frozen=True):
    """RequestVote, or RequestPreVote (`pre`)."""

    last_index: int
    last_term: int
    transfer: bool
    pre: bool


class Snapshot(_Request, frozen=True):
    """InstallSnapshot; the state follows, `size` bytes of it."""

    last_index: int
    last_term: int
    configuration: bytes
    configuration_index: int
    size: int


class TimeoutNow(_Request, frozen=True):
    """The leader hands over."""


Request = Append | Vote | Snapshot | TimeoutNow


def decode_request(kind: int, fields: Mapping[Any, Any]) -> Request:
    """Decode a request from a map whose keys and strings are bytes. Raises Malformed, UnknownEntry."""
    identity = _string(fields, b"ID"), _string(fields, b"Addr")
    if kind == TIMEOUT_NOW:
        return TimeoutNow(*identity, 0)
    term = _number(fields, b"Term")
    if kind == APPEND:
        entries = fields.get(b"Entries") or []
        if not isinstance(entries, list) or len(entries) > MAX_ENTRIES:
            raise Malformed("Entries: not a list, or a longer one than allowed")
        if not all(isinstance(item, dict) for item in entries):
            raise Malformed("Entries: one of them is not a map")
        previous = _number(fields, b"PrevLogEntry"), _number(fields, b"PrevLogTerm")
        log_entries = [to_log_entry(item) for item in entries]
        _check_order(term, *previous, log_entries)
        sender, address = identity[0], identity[1] or _string(fields, b"Leader")
        return Append(sender, address, term, *previous, log_entries, _number(fields, b"LeaderCommitIndex"))
    if kind in (VOTE, PRE_VOTE):
        sender, address = identity[0], identity[1] or _string(fields, b"Candidate")
        last = _number(fields, b"LastLogIndex"), _number(fields, b"LastLogTerm")
        return Vote(sender, address, term, *last, bool(fields.get(b"LeadershipTransfer")), kind == PRE_VOTE)
    if kind == SNAPSHOT:
        if not _number(fields, b"SnapshotVersion"):
            raise Malformed("SnapshotVersion: 0 is too old")
        configuration = fields.get(b"Configuration")
        if not isinstance(configuration, bytes):
            raise Malformed("Configuration: not bytes")
        return Snapshot(
            identity[0],
            identity[1] or _string(fields, b"Leader"),
            term,
            _number(fields, b"LastLogIndex"),
            _number(fields, b"LastLogTerm"),
            configuration,
            _number(fields, b"ConfigurationIndex"),
            _number(fields, b"Size"),
        )
    raise Malformed(f"a request of the unknown type {kind}")


def _string(fields: Mapping[Any, Any], name: bytes) -> str:
    value = fields.get(name) or b""
    if not isinstance(value, bytes) or len(value) > 256:
        raise Malformed(f"{name.decode()}: not a string, or too long")
    return value.decode("utf-8", "replace")


def _number(fields: Mapping[Any, Any], name: bytes) -> int:
    value = fields.get(name) or 0
    if not isinstance(value, int) or not 0 <= value < 1 << 63:
        raise Malformed(f"{name.decode()}: {value!r:.40} is not a valid number")
    return value


def _check_order(term: int, index: int, entry_term: int, entries: list[LogEntry]) -> None:
    for entry in entries:
        if entry.index != index + 1 or not entry_term <= entry.term <= term:
            raise Malformed(f"Entries: entry {entry.index} of term {entry.term} does not follow {index}")
        index, entry_term = entry.index, entry.term


def encode_heartbeat(node_id: str, node_address: str, term: int) -> bytes:
    """Encode a leader's heartbeat."""
    address = node_address.encode()
    fields = {
        "ProtocolVersion": PROTOCOL,
        "ID": node_id.encode(),
        "Addr": address,
        "Term": term,
        "Leader": address,
        "PrevLogEntry": 0,
        "PrevLogTerm": 0,
        "Entries": None,
        "LeaderCommitIndex": 0,
    }
    return bytes((APPEND,)) + bytes(msgpack.packb(fields, use_bin_type=False))


def encode_reply(node_id: str, node_address: str, error: str, fields: Mapping[str, Any]) -> bytes:
    """Encode a reply; its `fields` depend on the request: see the functions below."""
    reply = {"ProtocolVersion": PROTOCOL, "ID": node_id.encode(), "Addr": node_address.encode(), **fields}
    return bytes(msgpack.packb(error, use_bin_type=False) + msgpack.packb(reply, use_bin_type=False))


def append_reply(term: int, last_index: int, success: bool) -> dict[str, Any]:
    """The reply to `Append`. If entries do not match, the leader retries after `last_index`, without a pause."""
    return {"Term": term, "LastLog": last_index, "Success": success, "NoRetryBackoff": not success}


def vote_reply(term: int, granted: bool) -> dict[str, Any]:
    """The reply to `Vote`."""
    return {"Term": term, "Peers": None, "Granted": granted}


def snapshot_reply(term: int, success: bool) -> dict[str, Any]:
    """The reply to `Snapshot`."""
    return {"Term": term, "Success": success}
