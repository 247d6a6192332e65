"""Parses the operations in the body of /v1/txn, whose form differs from that of the stored rows."""

import logging
from functools import cache
from typing import Any

from agent.http.routing import HttpError
from model.codec.wire import Wire, fields_of
from model.go.json import JsonError, from_json, json_type_name, match_fields, parse_json
from model.namespaces import DEFAULT_NAMESPACE, NAMESPACES_IN_JSON, partition_problem, stored, unresolved
from model.structs.catalog import HealthCheckDefinition
from model.structs.kv import DirEntry
from model.structs.txn import (
    TxnCheckOp,
    TxnKVOp,
    TxnNodeOp,
    TxnOp,
    TxnServiceOp,
)

log = logging.getLogger("lictor.agent.http")

MAX_TXN_OPS = 128


class KVTxnOp(Wire, frozen=True):
    """An operation on a key, as clients write it."""

    verb: str = ""
    key: str = ""
    value: bytes | None = None
    flags: int = 0
    index: int = 0
    session: str = ""
    namespace: str = ""
    partition: str = ""


TXN_OP = {"KV": KVTxnOp, "Node": TxnNodeOp, "Service": TxnServiceOp, "Check": TxnCheckOp}
_OPERATIONS: dict[str, tuple[str, type[TxnNodeOp] | type[TxnServiceOp] | type[TxnCheckOp]]] = {
    "node": ("Node", TxnNodeOp),
    "service": ("Service", TxnServiceOp),
    "check": ("Check", TxnCheckOp),
}
_NOT_STORED = ("ContentHash", "Datacenter")
"""Fields of a service in the agent's responses, which clients send back."""
_DURATIONS = ("Interval", "Timeout", "DeregisterCriticalServiceAfter")
"""Fields of a check's definition that may also be written with the suffix "Duration", which takes precedence."""


def parse_operations(raw: bytes, limit: int) -> list[TxnOp]:
    """Parse the operations of a body. Raises JsonError, HttpError 413 for too many, or for a value above `limit`."""
    items = parse_json(raw)
    if items is None:
        return []
    if not isinstance(items, list):
        raise JsonError(f"json: cannot unmarshal {json_type_name(items)} into Go value of type api.TxnOps")
    if len(items) > MAX_TXN_OPS:
        message = f"Transaction contains too many operations ({len(items)} > {MAX_TXN_OPS})"
        raise HttpError(413, message)
    return [_one_op(item, limit) for item in items]


def _one_op(raw: Any, limit: int) -> TxnOp:
    """Parse one operation as clients write it: `{"KV": {"Verb", "Key", "Value", "Flags", "Index", "Session"}}` …

    Of several members, the first in `TXN_OP` wins. Raises JsonError, HttpError 413 for a long value.
    """
    if raw is None:
        return TxnOp()
    if not isinstance(raw, dict):
        raise JsonError(f"json: cannot unmarshal {json_type_name(raw)} into Go value of type api.TxnOp")
    ops: dict[str, Any] = {}
    for key, value in raw.items():
        kind = key.lower()
        if kind != "kv" and kind not in _OPERATIONS:
            raise JsonError(f'json: unknown field "{key}"')
        if value is None:
            continue
        if kind == "kv" and len(raw) == 1:
            return TxnOp(kv=_parse_kv_op(value, limit))
        if kind == "kv":
            ops["kv"] = _parse_kv_op(value, limit)
        else:
            ops[kind] = _parse_catalog_op(kind, value)
    for kind in map(str.lower, TXN_OP):
        if kind in ops:
            return TxnOp(**{kind: ops[kind]})
    return TxnOp()


def _parse_catalog_op(kind: str, raw: Any) -> TxnNodeOp | TxnServiceOp | TxnCheckOp:
    """Parse an operation on a node, a service or a check. Raises JsonError.

    A write replaces or deletes a whole row, so a misspelled field would lose data, and is an error.
    """
    name, cls = _OPERATIONS[kind]
    fields = match_fields(raw, "Verb", name) if isinstance(raw, dict) else {}
    if not fields or fields.get("Verb") == "get":
        return from_json(cls, raw, unknown="ignore", path=name)
    if isinstance(fields.get(name), dict):
        fields[name] = _to_stored_form(kind, fields[name])
    return from_json(cls, fields, path=name)


def _to_stored_form(kind: str, raw: dict[str, Any]) -> dict[str, Any]:
    """Return a row without the fields that only clients have."""
    row = match_fields(raw, "Definition", "Namespace", "Partition", *_NOT_STORED)
    if kind != "node" and NAMESPACES_IN_JSON.get() is False:
        row.pop("Partition", None)
        if row.get("Namespace") in ("", DEFAULT_NAMESPACE):
            del row["Namespace"]
    if kind == "service":
        for name in _NOT_STORED:
            row.pop(name, None)
    if kind == "check" and isinstance(row.get("Definition"), dict):
        row["Definition"] = _to_stored_definition(row["Definition"])
    return row


def _to_stored_definition(raw: dict[str, Any]) -> dict[str, Any]:
    """Return a check's definition with the stored names of its durations. Consul ignores unknown fields only here."""
    known = [field.name for field in fields_of(HealthCheckDefinition)]
    definition = match_fields(raw, *known, *(f"{name}Duration" for name in _DURATIONS))
    for name in _DURATIONS:
        if duration := definition.get(f"{name}Duration"):
            definition[name] = duration
    return {name: definition[name] for name in known if name in definition}


def _parse_kv_op(raw: Any, limit: int) -> TxnKVOp:
    if isinstance(raw, dict):
        for key, value in raw.items():
            if key.lower() in ("flags", "index") and value is not None:
                _check_unsigned(key.capitalize(), value)
    op = from_json(KVTxnOp, raw, path="KV")
    size = len(op.value or b"")
    if size > limit:
        raise HttpError(413, f'Value for key "{op.key}" is too large ({size} > {limit} bytes)')
    namespace = op.namespace
    if NAMESPACES_IN_JSON.get() is False:
        if stored(namespace):
            _warn_of_ignored_namespace()
        namespace = ""  # Ignored, as in Consul and in earlier releases. The leader has confirmed that there are none.
    elif problem := partition_problem(op.partition):
        raise JsonError(problem)
    named = unresolved(namespace)
    entry = DirEntry(
        key=op.key, value=op.value, flags=op.flags, session=op.session.lower(), modify_index=op.index, namespace=named
    )
    return TxnKVOp(verb=op.verb, dir_ent=entry)


@cache
def _warn_of_ignored_namespace() -> None:
    """Log once, since any caller can cause it."""
    log.warning("A transaction names a namespace, but they are not enabled: its keys are those of default")


def _check_unsigned(field: str, value: Any) -> None:
    if value.__class__ is int and 0 <= value < 1 << 64:
        return
    kind = json_type_name(value)
    if kind == "number":
        kind = f"number {value}"
    raise JsonError(f"json: cannot unmarshal {kind} into Go struct field KVTxnOp.KV.{field} of type uint64")
