"""Configuration entries that a secondary datacenter wrote itself, with servers of the first release.

Those servers stored them locally; later releases forward them to the primary datacenter, and replicate its entries.
Replication must not delete entries that exist only here, such as an intention that denies a call. So while a server of
the first release is registered, the entries are recorded as the datacenter's own. They stay in force until the same
entry is written again, which then happens in the primary datacenter.
"""

import json
from collections.abc import Iterable
from typing import Any

from model.commands import CommandType
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.query.context import Context
from server.query.writes import propose
from server.state.config_entries import content_hash, entry_key

MARKER = "own-config-entries"
"""The system metadata key that lists the entries, each with the index of the primary's entry of that name.

The index is 0 if the primary datacenter had none, and `UNSEEN` until it has been queried.
"""
UNSEEN = -1

Owned = dict[str, int]


def key_of(entry: Any) -> str:
    """Return the key under which an entry is recorded."""
    return str(entry_key(entry))


def load_owned(context: Context) -> Owned:
    """Return the entries that are this datacenter's own."""
    entries: Owned = json.loads(context.fsm.store.metadata.value(MARKER) or "{}")
    return entries


async def record_existing(context: Context) -> None:
    """Record the current entries while a server of the first release may have written them. Raises RaftError."""
    store = context.fsm.store
    if context.primary_datacenter == context.datacenter or not store.catalog.has_first_release:
        return
    before = load_owned(context)
    await save_owned(context, {**{key_of(entry): UNSEEN for entry in store.config_entries.list_kind()[0]}, **before})


async def save_owned(context: Context, owned_entries: Owned) -> None:
    """Save which entries are this datacenter's own. Raises RaftError."""
    if owned_entries != load_owned(context):
        entry = SystemMetadataEntry(key=MARKER, value=json.dumps(owned_entries, sort_keys=True))
        await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))


def still_owned(owned_entries: Owned, local: Iterable[Any], remote: Iterable[Any]) -> Owned:
    """Return the recorded entries that are still the datacenter's own, given those of the primary one. Pure."""
    local_by_key = {key_of(entry): entry for entry in local}
    remote_by_key = {key_of(entry): entry for entry in remote}
    result: Owned = {}
    for key, index in owned_entries.items():
        entry = remote_by_key.get(key)
        remote_index = entry.modify_index if entry is not None else 0
        if (
            key in local_by_key
            and index in (UNSEEN, remote_index)
            and (entry is None or content_hash(entry) != content_hash(local_by_key[key]))
        ):
            result[key] = remote_index
    return result
