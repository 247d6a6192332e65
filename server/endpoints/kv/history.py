"""KVS: the history of keys."""

from itertools import islice

from kv.history import HISTORY_START, KvHistory
from kv.keys import KvTable
from model.errors import HistoryUnavailable
from model.store import topics
from model.store.watches import Watch
from model.structs.kv import Author, DirEntry, IndexedDirEntries, IndexedKeyChanges, KeyChange, KeyHistoryRequest
from server.endpoints.kv.keys import check_list_policy
from server.query.authorizer import Authorizer, scope
from server.query.context import Context
from server.query.registry import read


def _open_history(context: Context, args: KeyHistoryRequest, watch: Watch | None) -> tuple[KvTable, Authorizer]:
    """Return the keys whose history is wanted, and the caller's permissions. Raises RpcError."""
    namespace, authz = scope(context, args, args.namespace)
    keys = context.fsm.store.kv.within(namespace)
    if args.recurse:
        check_list_policy(context, authz, args.key)
    else:
        authz.require("key", "read", args.key)
    if watch is not None:
        watch.track(topics.KEY_HISTORY_SETTINGS, topics.within(namespace, topics.KEY_HISTORY))
    context.fsm.store.indexes.get(HISTORY_START)  # A cached reply is valid only while this stays the same.
    if not keys.history.max_bytes:
        raise HistoryUnavailable("enable it with `lictor operator retention set -key-history=16MB`")
    return keys, authz


def _require_coverage(history: KvHistory, key: str) -> None:
    if not history.covers(key):
        raise HistoryUnavailable(f'"{key}" is not below one of KeyHistoryPrefixes')


@read("KVS.History")
def list_changes(context: Context, args: KeyHistoryRequest, watch: Watch | None) -> IndexedKeyChanges:
    """Return the changes of a key or a prefix, the newest first. Only operators see who made them."""
    keys, authz = _open_history(context, args, watch)
    history = keys.history
    recorded_parts = []
    if args.recurse and not history.covers(args.key):
        # A prefix that the token may not read is shown only as far as the requested part.
        below = (prefix for prefix in history.prefixes if prefix.startswith(args.key))
        recorded_parts = sorted({prefix if authz.key_read(prefix) else f"{args.key}…" for prefix in below})
    if not recorded_parts:
        _require_coverage(history, args.key)
    shows_callers = authz.allowed("operator", "read")
    changes = (
        _describe(record.index, before, after, record.author or Author(), shows_callers)
        for record, before, after in history.changes(
            args.key, args.recurse, args.since, keys.entries.get, keys.namespace
        )
        if authz.key_read(before.key)
    )
    return IndexedKeyChanges(
        changes=list(islice(changes, max(0, args.limit) or None)),
        oldest_index=history.oldest_index,
        only_prefixes=recorded_parts or None,
        index=max(keys.index, history.oldest_index),  # It may be emptied while no key changes.
        results_filtered_by_acls=args.recurse and not authz.key_read_below(args.key),
    )


def _describe(index: int, before: DirEntry, after: DirEntry | None, author: Author, shows_caller: bool) -> KeyChange:
    entry = after or DirEntry()
    return KeyChange(
        index=index,
        key=before.key,
        namespace=before.namespace,
        operation="set" if after is not None else "expire" if author.is_expiry else "delete",
        value=entry.value,
        flags=entry.flags,
        session=entry.session,
        time=author.time,
        accessor_id=author.accessor_id if shows_caller else "",
        address=author.address if shows_caller else "",
    )


@read("KVS.ListAt")
def list_at(context: Context, args: KeyHistoryRequest, watch: Watch | None) -> IndexedDirEntries:
    """Return a key, or those with a prefix, as they were right after the index `since`."""
    keys, authz = _open_history(context, args, watch)
    history, store = keys.history, context.fsm.store
    _require_coverage(history, args.key)
    if args.since < history.oldest_index:
        raise HistoryUnavailable(f"index {args.since} is before {history.oldest_index}, where it begins")
    latest = max(context.raft.applied_index + context.fsm.index_offset, store.indexes.highest())
    if args.since > latest:
        raise HistoryUnavailable(f"index {args.since} is in the future")
    present = keys.with_prefix(args.key)[0] if args.recurse else [keys.get(args.key)[0] or DirEntry()]
    entries = {entry.key: entry for entry in present}
    for _, before, _ in history.changes(args.key, args.recurse, args.since, keys.entries.get, keys.namespace):
        entries[before.key] = before
    return IndexedDirEntries(
        entries=[entry for key, entry in sorted(entries.items()) if entry.create_index and authz.key_read(key)] or None,
        index=keys.index,
        results_filtered_by_acls=args.recurse and not authz.key_read_below(args.key),
    )
