"""Preserves data that Consul 1.16 cannot store by stashing it in system metadata, which Consul keeps but ignores.

An archive has the entries of kinds that Consul lacks only in this stash. Entries, tokens, roles and binding rules from
which Consul drops fields are in both places, and get the fields back unless they have been changed in the meantime.
Applying the log never reads the stash: the leader turns it into ordinary records or commands, which mean the same to
every release (docs/decisions/replacing-consul.md).
"""

import base64
import itertools
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from model.codec.wire import WireError, from_wire, pack_builtins, to_wire, unpack_builtins
from model.commands import CommandType, Record
from model.compat.consul_support import ENTRY_KINDS, find_dropped, without_dropped
from model.store.tables import Table
from model.structs.acl import ACLBindingRule, ACLRole, ACLToken
from model.structs.config_rpc import ConfigEntryRequest, kind_of
from model.structs.operator import SystemMetadataEntry
from server.compat.bound_gateways import without_bound_services
from server.state.config_entries import entry_key, entry_name
from server.state.store import Store

PREFIX = "lictor/stash/"
"""The key prefix, followed by the row's kind and its name or ID. The value is the row's record in base64."""
_ACL_KINDS: dict[str, type[ACLToken | ACLRole | ACLBindingRule]] = {
    "token": ACLToken,
    "role": ACLRole,
    "binding-rule": ACLBindingRule,
}


class Recovery(NamedTuple):
    """The outcome for a stashed row: `row` is the row to write, if any.

    `lost_fields` stay dropped, because the row has been changed since.
    """

    row: Any = None
    lost_fields: tuple[str, ...] = ()


def archive_records(store: Store, records: dict[CommandType, Record]) -> dict[CommandType, Record]:
    """Return the records of a store in their archive form. Their rows are captured now, and read in a thread."""
    entries, metadata = store.config_entries.rows, store.metadata.rows
    captured = [table.snapshot() for table in (entries, store.acl.tokens, store.acl.roles, store.acl.rules)]
    stashed = (_encode(row) for rows in captured for row in rows if _needs_stash(row))
    restorable = (without_bound_services(entry) for entry in entries.snapshot() if kind_of(entry) in ENTRY_KINDS)
    replaced: dict[CommandType, Iterable[Any]] = {
        CommandType.CONFIG_ENTRY: restorable,
        CommandType.SYSTEM_METADATA: itertools.chain(metadata.snapshot(), stashed),
    }
    return records | {kind: records[kind]._replace(rows=rows.__iter__) for kind, rows in replaced.items()}


def _is_entry(row: Any) -> bool:
    return type(row) not in _ACL_KINDS.values()


def _needs_stash(row: Any) -> bool:
    if _is_entry(row) and (kind_of(row) not in ENTRY_KINDS or without_bound_services(row) is not row):
        return True
    return bool(find_dropped(row))


def _encode(row: Any) -> SystemMetadataEntry:
    if _is_entry(row):
        kind = f"{kind_of(row)}.{row.namespace}" if row.namespace else kind_of(row)
        name, row = f"{kind}/{entry_name(row)}", ConfigEntryRequest(entry=row)
    elif isinstance(row, ACLToken):  # The copy may outlive the token, so it has no secret.
        name, row = f"token/{row.accessor_id}", msgspec.structs.replace(row, secret_id="")
    else:
        name = f"{'role' if isinstance(row, ACLRole) else 'binding-rule'}/{row.id}"
    return SystemMetadataEntry(key=PREFIX + name, value=base64.b64encode(pack_builtins(to_wire(row))).decode())


def decode_stashed(stashed: SystemMetadataEntry) -> Any:
    """Return a row of the stash. Raises WireError."""
    try:
        value = unpack_builtins(base64.b64decode(stashed.value, validate=True))
    except ValueError as error:
        raise WireError(f"not a stashed row: {error}") from None
    cls = _ACL_KINDS.get(stashed.key.removeprefix(PREFIX).partition("/")[0])
    return from_wire(cls, value) if cls is not None else from_wire(ConfigEntryRequest, value).entry


def list_stashed(store: Store) -> list[SystemMetadataEntry]:
    """Return the rows of the stash."""
    return [row for row in store.metadata.rows.rows() if row.key.startswith(PREFIX)]


def _locate(store: Store, row: Any) -> tuple[Table[Any, Any], Any]:
    """Return the table of a row, and its key there."""
    if isinstance(row, ACLToken):
        return store.acl.tokens, row.accessor_id
    if isinstance(row, ACLRole | ACLBindingRule):
        return (store.acl.roles if isinstance(row, ACLRole) else store.acl.rules), row.id
    return store.config_entries.rows, entry_key(row)


def plan_recovery(store: Store, stashed: SystemMetadataEntry) -> Recovery:
    """Compare a stashed row with the current one. Raises WireError for one that this release cannot read."""
    row = decode_stashed(stashed)
    table, key = _locate(store, row)
    present = table.get(key)
    if present is None:
        return Recovery(row if _is_entry(row) and kind_of(row) not in ENTRY_KINDS else None)
    if isinstance(row, ACLToken):
        row = msgspec.structs.replace(row, secret_id=present.secret_id)
    if getattr(present, "status", None) != getattr(row, "status", None):
        # A new status of a gateway or a route comes from a leader, and is not a user's change.
        updated = msgspec.structs.replace(row, status=present.status, modify_index=present.modify_index, hash=0)
        if without_dropped(updated) == msgspec.structs.replace(present, hash=0):
            row = updated
    if present.modify_index != row.modify_index:
        return Recovery(lost_fields=tuple(path for path in find_dropped(row) if path not in find_dropped(present)))
    return Recovery(row if row != present else None)


def unstash(store: Store) -> Iterator[tuple[str, Recovery]]:
    """Empty the stash of a store that is not in use, into its tables; yield each key and the outcome for its row.

    Rows that this release cannot read stay in the stash.
    """
    for stashed in list_stashed(store):
        try:
            recovery = plan_recovery(store, stashed)
        except WireError:
            continue
        if recovery.row is not None:
            _locate(store, recovery.row)[0].put(recovery.row)
        store.metadata.rows.delete(stashed.key)
        store.journal.commit()
        yield stashed.key, recovery


def describe_loss(key: str, recovery: Recovery) -> str:
    """Return the warning for a row whose fields cannot be restored."""
    fields = ", ".join(recovery.lost_fields)
    return f"{key.removeprefix(PREFIX)} has been changed since Consul dropped {fields}, which is not restored"
