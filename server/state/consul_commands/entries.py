"""Consul's commands for configuration entries and intentions. An entry has the name that it was last written with."""

from typing import Any

from msgspec.structs import replace

from model.errors import RpcError
from model.kinds import EntryKind
from model.names import EntryKey, find_spelling
from model.structs.catalog import ServiceRef
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.intentions import IntentionRequest
from server.state.config_entries import ConfigEntries, entry_key, entry_name
from server.state.store import Store

_STATUS_UPDATE = "upsert-with-status-cas"
"""The operation with which Consul's leader reports on API gateways and their routes."""


def change_entry(store: Store, index: int, request: ConfigEntryRequest) -> bool:
    """Write or delete an entry; return whether that took effect. Raises RpcError."""
    entries, entry = store.config_entries, request.entry
    key = entry_key(entry)
    old = _find_entry(entries, key)
    if request.op.endswith("-cas") and entry.modify_index != (old.modify_index if old is not None else 0):
        return False
    operation = "upsert" if request.op == _STATUS_UPDATE else request.op.removesuffix("-cas")
    if operation == "delete":
        return entries.apply(index, replace(request, op=operation, entry=old or entry))
    if old is not None and hasattr(old, "status") and request.op != _STATUS_UPDATE:
        entry = replace(entry, status=old.status)
    if old is not None and entry_key(old) != key:
        entries.delete(index, entry_key(old))
    entries.apply(index, replace(request, op=operation, entry=entry))
    _set_indexes(entries, index, key, old)
    return True


def change_intention(store: Store, index: int, request: IntentionRequest) -> None:
    """Create, update, upsert or delete one intention. Raises RpcError."""
    entries, mutation, old = store.config_entries, request.mutation, None
    if mutation is not None and not mutation.id:
        old = _find_entry(entries, EntryKey(EntryKind.SERVICE_INTENTIONS, mutation.destination.name, ""))
        if old is not None:
            request = replace(request, mutation=replace(mutation, destination=ServiceRef(old.name)))
    if old is not None and request.op == "create" and not all(source.legacy_id for source in old.sources or ()):
        raise RpcError("an intention with an ID cannot be added to those that were written by name")
    entries.change_intention(index, request)
    if old is not None and request.op == "upsert":
        _set_indexes(entries, index, entry_key(old), old)


def _find_entry(entries: ConfigEntries, key: EntryKey) -> Any:
    """Return the entry with a name in any case, or None."""
    names = [entry_name(entry) for entry in entries.rows_of_kind(key.kind, None)]
    return entries.get(key.kind, find_spelling(key.name, names))[0]


def _set_indexes(entries: ConfigEntries, index: int, key: EntryKey, old: Any) -> None:
    """Count a write as a change of `old` even if the content is the same: a later check-and-set has Consul's index."""
    if old is not None:
        written, _ = entries.get(key.kind, key.name)
        entries.rows.put(replace(written, create_index=old.create_index, modify_index=index))
