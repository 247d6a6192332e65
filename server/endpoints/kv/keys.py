"""KVS: reads and writes keys."""

import contextlib
from collections.abc import Sequence

import msgspec

from kv.keys import KvTable, tombstone_size
from model.budget import charge
from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import RpcError, StaleCommand
from model.go.durations import SECOND
from model.go.time import GoTime
from model.load import USAGE
from model.namespaces import ANY_NAMESPACE
from model.store import topics
from model.store.tables import NAMESPACE_EXTINCTION
from model.store.watches import Watch
from model.structs.kv import Author, DirEntry, IndexedDirEntries, IndexedKeyList, KeyListRequest, KeyRequest, KVSRequest
from server.compat.older_servers import find_older_servers, require_current_servers
from server.query.authorizer import Authorizer, scope
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import propose

LOCK_ATTEMPTS = 5
"""Maximum attempts to lock a key that keeps being released while the command is in flight."""


@write("KVS.Apply")
@write("KVS.ApplyExpiring")
async def apply(context: Context, args: KVSRequest) -> bool:
    """Apply one operation; True only for a conditional one that took effect."""
    namespace, authz = scope(context, args, args.dir_ent.namespace)
    key = args.dir_ent.key
    if not key and args.op != "delete-tree":
        raise RpcError("Must provide key")
    authz.require("key", "write-prefix" if args.op == "delete-tree" else "write", key)
    if namespace or args.dir_ent.namespace:
        context.fsm.store.namespaces.require_writable(namespace)
        args = msgspec.structs.replace(args, dir_ent=msgspec.structs.replace(args.dir_ent, namespace=namespace))
    if args.ttl or args.dir_ent.expiration_time is not None:
        args = _with_expiration(context, args)
    author = find_author(context, args.token)
    if args.token or args.author is not author:
        args = msgspec.structs.replace(args, token="", author=author)
    try:
        if args.op == "lock":
            return await _lock(context, args)
        return bool(await propose(context, CommandType.KVS, args, long_keys(args.op, args.dir_ent)))
    except RpcError as error:
        raise error.prefixed("raft apply failed: ") from None


def long_keys(op: str, entry: DirEntry) -> Sequence[DirEntry]:
    """Return the key that an operation may create, if its tombstone would count against a quota."""
    return (entry,) if entry.namespace and op in ("set", "cas", "lock") and tombstone_size(entry) else ()


async def _lock(context: Context, args: KVSRequest) -> bool:
    """Lock a key, unless it has a lock delay, including one that begins while the command is in flight."""
    for _ in range(LOCK_ATTEMPTS):
        store = context.fsm.store
        if not store.kv.within(args.dir_ent.namespace).may_lock(args.dir_ent.key, store.clock()):
            break
        with contextlib.suppress(StaleCommand):
            request = msgspec.structs.replace(args, judged_at=judged_at(context))
            return bool(await propose(context, CommandType.KVS, request, long_keys(args.op, args.dir_ent)))
    return False


def judged_at(context: Context) -> int:
    """Return the `judged_at` value for a command that locks keys; 0 while any server would ignore it."""
    if find_older_servers(context, LogFormat.RELEASE_0_5):
        return 0
    return context.raft.applied_index + context.fsm.index_offset + 1


def _with_expiration(context: Context, args: KVSRequest) -> KVSRequest:
    """Return a write with the time at which its key expires, by this server's clock and in whole seconds."""
    if args.ttl <= 0:
        raise RpcError("a key that expires needs a TTL above 0")
    require_current_servers(context, "keys with a TTL", LogFormat.RELEASE_0_5)
    expiration = GoTime(-(-(context.now_nanoseconds() + args.ttl) // SECOND))
    entry = msgspec.structs.replace(args.dir_ent, expiration_time=expiration)
    return msgspec.structs.replace(args, dir_ent=entry, ttl=0)


def find_author(context: Context, token: str) -> Author | None:
    """Return the author of the current call; None while the key history is disabled."""
    if not context.fsm.store.kv.history.max_bytes:
        return None
    usage, now = USAGE.get(), GoTime.from_unix_nanoseconds(context.now_nanoseconds())
    return Author(accessor_id=context.acl.find_accessor(token), address=usage.address if usage else "", time=now)


@read("KVS.Get")
def get(context: Context, args: KeyRequest, watch: Watch | None) -> IndexedDirEntries:
    """Return one key."""
    namespace, authz = scope(context, args, args.namespace)
    authz.require("key", "read", args.key)
    entry, index = context.fsm.store.kv.within(namespace).get(args.key, watch)
    return IndexedDirEntries(entries=[entry] if entry is not None else None, index=index)


def check_list_policy(context: Context, authz: Authorizer, prefix: str) -> None:
    """Raise RpcError if `acl.enable_key_list_policy` requires list permission, and the token lacks it."""
    if context.acl.settings.key_list_policy:
        authz.require("key", "list", prefix)


def _list_prefix(
    keys: KvTable, authz: Authorizer, prefix: str, watch: Watch | None
) -> tuple[list[DirEntry], int, bool]:
    """Return the entries below a prefix that a token may read, the index, and whether others may be hidden.

    The latter depends on the token alone: if it depended on keys, a hidden one could be guessed prefix by prefix.
    """
    if authz.key_read_below(prefix):
        entries, index = keys.with_prefix(prefix, watch)
        if not entries and watch is not None:
            # The index is then that of all keys, and Consul returns it when the nearest of them change. Clients that
            # wait for one prefix after the other, as Spring's do, would otherwise see no change until their wait is
            # over.
            common_prefix = keys.entries.longest_common_prefix(prefix) if authz.key_read_below("") else ""
            watch.track(topics.within(keys.namespace, topics.prefix(common_prefix)))
        return entries, index, False
    return *keys.with_prefix(prefix, watch, authz.key_read), True


def _list_everywhere(context: Context, authz: Authorizer, prefix: str, watch: Watch | None) -> IndexedDirEntries:
    """Return the entries below a prefix in all namespaces; `authz` has what the token may do in each."""
    store = context.fsm.store
    if watch is not None:
        watch.track(*topics.tracked_in(ANY_NAMESPACE, topics.prefix("")))
    entries: list[DirEntry] = []
    index = store.indexes.get(NAMESPACE_EXTINCTION)
    for keys in store.kv.tables():
        charge(1)
        own = authz.within(keys.namespace)
        if not context.acl.settings.key_list_policy or own.allowed("key", "list", prefix):
            found, changed, _ = _list_prefix(keys, own, prefix, None)
            entries += found
            index = max(index, changed)
    hidden = not authz.key_read_below(prefix)
    return IndexedDirEntries(entries=entries or None, index=index, results_filtered_by_acls=hidden)


@read("KVS.List")
def list_entries(context: Context, args: KeyRequest, watch: Watch | None) -> IndexedDirEntries:
    """Return all keys that begin with a prefix, with their values."""
    namespace, authz = scope(context, args, args.namespace, may_be_any=True)
    if namespace == ANY_NAMESPACE:
        return _list_everywhere(context, authz, args.key, watch)
    check_list_policy(context, authz, args.key)
    entries, index, hidden = _list_prefix(context.fsm.store.kv.within(namespace), authz, args.key, watch)
    return IndexedDirEntries(entries=entries or None, index=index, results_filtered_by_acls=hidden)


@read("KVS.ListKeys")
def list_keys(context: Context, args: KeyListRequest, watch: Watch | None) -> IndexedKeyList:
    """Return the keys that begin with a prefix, truncated after the separator."""
    namespace, authz = scope(context, args, args.namespace)
    check_list_policy(context, authz, args.prefix)
    entries, index, hidden = _list_prefix(context.fsm.store.kv.within(namespace), authz, args.prefix, watch)
    keys = [entry.key for entry in entries]
    if args.seperator:
        start = len(args.prefix)
        truncated: dict[str, None] = {}
        for key in keys:
            separator_index = key.find(args.seperator, start)
            truncated[key if separator_index < 0 else key[: separator_index + len(args.seperator)]] = None
        keys = list(truncated)
    return IndexedKeyList(keys=keys, index=index, results_filtered_by_acls=hidden)
