"""Cluster: the settings of the hosts' backups. They are rows of the system metadata, so that a rebuild finds them."""

import msgspec

from model.commands import CommandType
from model.errors import RpcError
from model.go.json import decode_json, encode_json
from model.invitations import BACKUP_PREFIX, NODE_NAME, NODE_NAME_RULE
from model.store.watches import Watch
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.cluster import BackupRequest, BackupSettings, ClusterStatus, IndexedClusterStatus
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.endpoints.acl.validation import check_enabled
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import propose, serialize_writes
from server.state.generation import read_generation
from server.state.store import Store

MAX_ROW = 64 << 10


def _key(row: BackupSettings) -> str:
    return f"{BACKUP_PREFIX}{row.generation}/{row.node}"


def _list_backups(store: Store) -> list[BackupSettings]:
    rows = sorted(store.metadata.rows.with_prefix(BACKUP_PREFIX), key=lambda row: row.modify_index)
    return [decode_json(BackupSettings, row.value.encode(), unknown="ignore") for row in rows]


@read("Cluster.Status")
def read_status(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedClusterStatus:
    """Return the generation, and the backups of this one and of those that it has replaced, the newest last."""
    check_enabled(context)
    authorizer(context, args).require("operator", "read")
    store = context.fsm.store
    generation = read_generation(store, watch)
    former_segments = generation.former.segments if generation.former is not None else None
    status = ClusterStatus(
        datacenter=context.datacenter,
        trust_domain=context.ca.trust_domain,
        generation=generation.number,
        is_copy=generation.is_copy,
        missing_segments=sorted(set(former_segments or ()) - context.segments.pools.keys()),
        backups=_list_backups(store),
    )
    return IndexedClusterStatus(status=status, index=store.metadata.list_all(watch)[1])


@write("Cluster.SetBackup")
async def set_backup(context: Context, args: BackupRequest) -> bool:
    """Store or delete the settings of a host; returns whether any were deleted."""
    check_enabled(context)
    authorizer(context, args).require("acl", "write")
    if not NODE_NAME.fullmatch(args.node):
        raise RpcError(f"Node: must be {NODE_NAME_RULE}")
    if args.settings is not None and len(encode_json(args.settings)) > MAX_ROW:
        raise RpcError(f"the settings have more than {MAX_ROW} bytes")
    return await _change(context, args)


@serialize_writes
async def _change(context: Context, args: BackupRequest) -> bool:
    generation, rows = read_generation(context.fsm.store), _list_backups(context.fsm.store)
    if args.settings is None:
        own = [row for row in rows if row.node == args.node]
        outdated = [row for row in own if args.is_proven or row.generation == generation.number]
    else:
        new = msgspec.structs.replace(args.settings, node=args.node, generation=generation.number)
        if new not in rows:
            entry = SystemMetadataEntry(key=_key(new), value=encode_json(new).decode())
            await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))
        is_successor = args.is_proven and not generation.is_copy
        outdated = [row for row in rows if is_successor and row.generation != generation.number]
    for row in outdated:
        removal = SystemMetadataRequest(op="delete", entry=SystemMetadataEntry(key=_key(row)))
        await propose(context, CommandType.SYSTEM_METADATA, removal)
    return bool(outdated)
