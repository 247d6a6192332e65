"""Keeps a repeated deletion of `Web` from deleting `web`, where both were stored as entries of their own."""

from model.commands import CommandType
from model.names import EntryKey
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.query.context import Context
from server.query.writes import propose
from server.state.store import Store


def _metadata_key(key: EntryKey) -> str:
    return f"deleted-spelling/{key.kind}/{key.namespace}/{key.name}"


async def record_deleted_spelling(context: Context, key: EntryKey) -> None:
    """Before an entry is deleted, record the other spellings beside it by the newest one's index. Raises RpcError."""
    entries = context.fsm.store.config_entries
    spellings = entries.list_spellings(key)
    if key in entries.rows and len(spellings) > 1:
        row = SystemMetadataEntry(key=_metadata_key(key), value=str(max(entry.create_index for entry in spellings)))
        await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=row))


def is_deleted_spelling(store: Store, key: EntryKey) -> bool:
    """Return whether a name was that of an entry beside one in another case, which is still stored."""
    index = int(store.metadata.value(_metadata_key(key)) or 0)
    return any(entry.create_index <= index for entry in store.config_entries.list_spellings(key))
