"""ConfigEntry.GetManual: the part of an entry that no document in Kubernetes would bring back."""

from mesh.documents.rows import decode_rows, record_key
from mesh.documents.state import FILES, State, extract_manual_entries
from mesh.intentions import WILDCARD
from model.errors import RpcError
from model.kinds import EntryKind
from model.names import EntryKey
from model.store.watches import Watch
from model.structs.config_rpc import ConfigEntryQuery, ConfigEntryResponse
from server.endpoints.mesh.entry_rights import require_read
from server.query.authorizer import authorizer, scope
from server.query.context import Context
from server.query.registry import read


@read("ConfigEntry.GetManual")
def get_manual(context: Context, args: ConfigEntryQuery, watch: Watch | None) -> ConfigEntryResponse:
    """Return the manual part of an entry. One to which documents from files contribute is manual as a whole."""
    authorizer(context, args).require("acl", "write")  # As for a snapshot.
    namespace, authz = scope(context, args, args.namespace, may_be_any=True)
    require_read(authz, args.kind, args.name, namespace)
    store, key = context.fsm.store, EntryKey(args.kind, args.name, namespace)
    entry, index = store.config_entries.get(key.kind, key.name, watch, namespace)
    if entry is None or not (text := store.metadata.value(record_key(key))):
        return ConfigEntryResponse(entry=entry, index=index)
    try:
        (record,) = decode_rows([(record_key(key), text)])[1].values()
    except ValueError as error:
        raise RpcError(str(error)) from None
    if any(source == FILES for source, _ in record.documents):
        return ConfigEntryResponse(entry=entry, index=index)
    entries = {key: entry}
    wildcard = EntryKey(EntryKind.SERVICE_INTENTIONS, WILDCARD, namespace)  # It decides what a deletion has denied.
    if (common := store.config_entries.rows.get(wildcard)) is not None:
        entries[wildcard] = common
    state = State(
        {}, {key: record}, entries, context.acl.settings.allows_connections, has_namespaces=store.namespaces.enabled
    )
    return ConfigEntryResponse(entry=extract_manual_entries(state).get(key), index=index)
