"""Consul's commands for configuration entries and intentions. An entry has the name that it was last written with."""

from typing import Any

from msgspec.structs import replace

from mesh.entries.intentions import apply_change
from model.errors import RpcError
from model.kinds import EntryKind
from model.names import SERVERS_SERVICE, EntryKey, find_spelling
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ProxyConfigEntry
from model.structs.config_rpc import ConfigEntryRequest, with_kind
from model.structs.intentions import IntentionRequest
from server.compat import earlier_rules
from server.compat.releases import VERSION
from server.state.config_entries import ConfigEntries, entry_key, entry_name
from server.state.consul_commands.entry_rules import check_change
from server.state.store import Store

_STATUS_UPDATE = "upsert-with-status-cas"
"""The operation with which Consul's leader reports on API gateways and their routes."""


def change_entry(store: Store, index: int, request: ConfigEntryRequest) -> bool:
    """Write or delete an entry; return whether that took effect. Raises RpcError."""
    entries, entry = store.config_entries, with_kind(request.entry)
    old = _find_entry(entries, entry_key(entry))
    if request.op.endswith("-cas") and entry.modify_index != (old.modify_index if old is not None else 0):
        return False
    if request.op in ("delete", "delete-cas"):
        _delete(entries, index, old)
    elif request.op in ("upsert", "upsert-cas", _STATUS_UPDATE):
        if old is not None and hasattr(old, "status") and request.op != _STATUS_UPDATE:
            entry = replace(entry, status=old.status)
        _write(store, index, old, entry)
    else:
        raise RpcError(f"invalid config entry operation type: {request.op}")
    return True


def change_intention(store: Store, index: int, request: IntentionRequest) -> None:
    """Create, update, upsert or delete one intention. Raises RpcError."""
    entries, mutation = store.config_entries, request.mutation
    if mutation is None:  # It is about the table that held intentions before Consul 1.9.
        entries.change_intention(index, request)
        return
    if (old := _find_entry(entries, EntryKey(EntryKind.SERVICE_INTENTIONS, mutation.destination.name, ""))) is not None:
        if request.op == "create" and not all(source.legacy_id for source in old.sources or ()):
            raise RpcError("an intention with an ID cannot be added to those that were written by name")
        mutation = replace(mutation, destination=ServiceRef(old.name))
    entry = apply_change(entries.changed_by(mutation), request.op, mutation, earlier_rules.check_intention)
    if entry is None:
        return
    if entry.sources:
        _write(store, index, entries.rows.get(entry_key(entry)), replace(entry, hash=0))
    else:
        _delete(entries, index, entry)


def _find_entry(entries: ConfigEntries, key: EntryKey) -> Any:
    """Return the entry with a name in any case, or None."""
    names = [entry_name(entry) for entry in entries.rows_of_kind(key.kind, None)]
    return entries.get(key.kind, find_spelling(key.name, names))[0]


def _delete(entries: ConfigEntries, index: int, old: Any) -> None:
    if old is not None:
        check_change(entries.rows.by_key().items(), entry_key(old), None)
        entries.delete(index, entry_key(old))


def _write(store: Store, index: int, old: Any, entry: Any) -> None:
    """Write an entry in the place of `old`, if there is one. Raises RpcError."""
    entries, key = store.config_entries, entry_key(entry)
    check_change(entries.rows.by_key().items(), key, _as_validated(store, entry))
    if old is not None and entry_key(old) != key:
        entries.delete(index, entry_key(old))
    entries.put(index, entry)
    written, _ = entries.get(key.kind, key.name)
    if old is not None:  # Even the same content is a change: a later check-and-set has Consul's index.
        written = replace(written, create_index=old.create_index, modify_index=index)
    if getattr(entry, "hash", 0):  # Consul's secondary datacenters would take another hash for a change.
        written = replace(written, hash=entry.hash)
    entries.rows.put(written)


def _as_validated(store: Store, entry: Any) -> Any:
    """Return a new entry as Consul's checks see it: version 1.16.4 overlooks the protocol in `proxy-defaults`."""
    if not isinstance(entry, ProxyConfigEntry):
        return entry
    servers = store.catalog.named_instances("", SERVERS_SERVICE)
    versions = {(row.service.meta or {}).get(VERSION) for row in servers}
    return replace(entry, config=None) if versions == {"1.16.4"} else entry
