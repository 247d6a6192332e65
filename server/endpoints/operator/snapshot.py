"""Snapshots of the whole state: saved as an archive, and restored on every server.

A restore is a command of the log like any other, so all servers change to the new state at the same index; see
`docs/decisions/old-logs.md`. The archive is validated and decoded before anything is proposed: an invalid one changes
nothing.
"""

import asyncio
import base64
import io
import logging
from collections.abc import Callable
from functools import partial
from typing import IO, BinaryIO, cast

from gossip.attached_members import has_gossip
from gossip.consul import SERVER_ROLE
from gossip.core import Status
from model.codec.wire import pack
from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.feature_gates import GATES_AS_IN_CONSUL
from model.go.errors import format_address, go_text
from model.go.json import encode_json
from model.invitations import SECRETS_KEY
from model.load import USAGE, Usage
from model.structs.base import Query
from model.structs.cluster import ClusterSecrets
from model.structs.operator import SnapshotRequest, SnapshotResponse, SystemMetadataEntry
from rpc.snapshot_stream import RESTORE, SAVE, spool
from server.acl.agent_offers import JoinOffer
from server.compat.older_servers import find_older_servers
from server.endpoints.namespaces.default_archive import keep_default
from server.endpoints.namespaces.obstacles import find_older_agents, require_none
from server.endpoints.operator.restored_access import capture_membership, keep_access
from server.endpoints.operator.restored_keys import capture_keys, keep_keys
from server.endpoints.operator.restored_namespaces import add_missing, keep_ids, list_mirrored
from server.fsm import Fsm, restore_command
from server.query.authorizer import authorizer
from server.query.context import Context
from server.raft.errors import NewerData, RaftError
from server.raft.hashicorp.snapshot_records import translate_records
from server.snapshot_archive import ArchiveError, ArchiveMeta, ArchiveServer, read_archive, write_archive
from server.state import login_holds, stash
from server.state.feature_gates import compose_defaults
from server.state.store import Store

log = logging.getLogger("lictor.snapshot")

CHUNK_TIMEOUT = 60.0
"""Seconds for each chunk of a restore to be committed."""
MAX_CONTACTS = 6
"""Members of each gossip pool whose addresses a snapshot has. One that has survived leads to all others."""


async def require_snapshot_right(context: Context, token: str) -> None:
    """Raise RpcError unless a token may read and replace everything."""
    await context.acl.prepare(token)
    authorizer(context, Query(token=token)).require("acl", "write")


async def handle_snapshot(
    context: Context, request: SnapshotRequest, archive: IO[bytes]
) -> tuple[SnapshotResponse, IO[bytes]]:
    """Save or restore here: on the leader, or on any server for a save with `allow_stale`.

    Returns the response and the archive of a save, rewound. Raises RpcError.
    """
    await require_snapshot_right(context, request.token)
    if request.op == SAVE:
        usage, queue = USAGE.get() or Usage(""), context.request_limits.snapshots
        seat = await queue.enter(1, usage.flow, usage.is_gone)
        try:
            await require_snapshot_right(context, request.token)  # The token may have lost it during the wait.
            return await _save(context, request)
        finally:
            queue.leave(seat)
    if request.op != RESTORE:
        raise RpcError(f"unrecognized snapshot op {request.op}")
    if request.allow_stale:
        raise RpcError("stale not allowed for restore")
    await _restore(context, archive, request)
    return SnapshotResponse(known_leader=True), spool()


async def _save(context: Context, request: SnapshotRequest) -> tuple[SnapshotResponse, IO[bytes]]:
    raft = context.raft
    if not request.allow_stale:
        try:
            await raft.read_barrier()  # The archive must have every acknowledged write.
        except RaftError as error:
            raise RpcError(str(error)) from None
    secrets = await _describe_cluster(context, context.join_offer) if context.join_offer is not None else None
    # Index, servers and rows must be captured at the same moment: no await between these lines.
    index, term = raft.applied
    is_enabled = context.fsm.store.namespaces.enabled
    meta = ArchiveMeta(
        index + context.fsm.index_offset,
        term,
        0,
        servers=[ArchiveServer(server.id, server.address, server.voter) for server in raft.servers],
        configuration_index=raft.configuration_index,
        has_namespaces=is_enabled and not request.only_default,
    )
    write = context.fsm.export() if is_enabled else context.fsm.export_archive()  # The stash is only for Consul.
    if is_enabled and request.only_default:
        write = await asyncio.to_thread(_export_default, context, write)
    elif secrets is not None:
        write = partial(_write_with_secrets, secrets, write)
    saved = spool()
    try:
        await asyncio.to_thread(write_archive, cast(BinaryIO, saved), meta, write, context.now_nanoseconds() / 1e9)
    except OSError as error:
        saved.close()
        raise RpcError(f"failed to write snapshot: {go_text(error)}") from None
    saved.seek(0)
    last_contact = 0 if raft.is_leader else int(raft.last_contact * 1e9)
    response = SnapshotResponse(index=meta.index, known_leader=raft.leader is not None, last_contact=last_contact)
    return response, saved


async def _describe_cluster(context: Context, offer: JoinOffer) -> ClusterSecrets | None:
    """Return what `lictor cluster init -restore` needs besides the state; None if the CA's key cannot be read."""
    try:
        authority_key = await asyncio.to_thread(offer.read_key)
    except RpcError as error:
        log.warning("saving a snapshot without the agents' CA: error=%s", error)
        return None
    clients: dict[str, list[str]] = {}
    for member in await context.lan_members():
        if member.status is Status.ALIVE and member.tags.get("role") != SERVER_ROLE and has_gossip(member):
            addresses = clients.setdefault(member.tags.get("segment", ""), [])
            if len(addresses) < MAX_CONTACTS:
                addresses.append(format_address(member.address, member.port))
    remote = (item for item in context.wan_members() if item.tags.get("dc") != context.datacenter)
    wan_servers = [format_address(item.address, item.port) for item in remote if item.status is Status.ALIVE]
    return ClusterSecrets(
        datacenter=context.datacenter,
        primary_datacenter=context.primary_datacenter,
        domain=offer.domain,
        gossip_key=base64.b64encode(offer.gossip_key()).decode(),
        authorities=offer.authorities,
        authority_key=authority_key,
        settings=await asyncio.to_thread(offer.read_settings),
        clients=clients,
        wan_servers=wan_servers[:MAX_CONTACTS],
    )


def _write_with_secrets(secrets: ClusterSecrets, write: Callable[[BinaryIO], None], target: BinaryIO) -> None:
    """Write the records, and one more with the secrets."""
    write(target)
    row = SystemMetadataEntry(key=SECRETS_KEY, value=encode_json(secrets).decode())
    target.write(bytes((CommandType.SYSTEM_METADATA,)) + pack(row))


def _export_default(context: Context, write: Callable[[BinaryIO], None]) -> Callable[[BinaryIO], None]:
    """Return the writer of an ordinary archive with what `write` has in `default`. Raises RpcError."""
    state, settings = io.BytesIO(), context.acl.settings
    write(state)
    state.seek(0)
    store, _ = context.fsm.decode(keep_default(state, settings.enabled and settings.default_allow))
    return Fsm(store).export_archive()


def _read_archive(
    context: Context, archive: IO[bytes], can_unstash: bool, adapt: Callable[[Store, ArchiveMeta], bool]
) -> tuple[int, bytes, bool]:
    """Return the archive's index, its records with the stash in the tables, and whether it has namespaces.

    All of it is validated. `adapt` returns whether it has changed the state. Raises RpcError.
    """
    try:
        meta, state = read_archive(cast(BinaryIO, archive))
    except ArchiveError as error:
        raise RpcError(str(error)) from None
    with state, io.BytesIO() as translated:
        translate_records(state, translated)  # Consul may have written it.
        records = translated.getvalue()
    try:
        store, _ = context.fsm.decode(io.BytesIO(records))
    except NewerData as error:
        raise RpcError(f"failed to restore snapshot: {error}") from None
    if any(kind == CommandType.INTENTION for kind, _ in store.unknown_records):
        raise RpcError(
            "the snapshot has intentions in the format of Consul 1.8 or earlier, which would be lost: "
            "restore it in Consul 1.16, restart the servers, and save a new one"
        )
    recoveries = list(stash.unstash(store)) if can_unstash else []
    if meta.is_from_consul:  # Its entries and exports keep the meaning that they had there.
        store.metadata.rows.put(compose_defaults(store, GATES_AS_IN_CONSUL))
    if not adapt(store, meta) and not recoveries and not meta.is_from_consul:
        return meta.index, records, store.namespaces.enabled
    for key, recovery in recoveries:
        if recovery.lost_fields:
            log.warning("%s", stash.describe_loss(key, recovery))
    changed = io.BytesIO()
    Fsm(store).export()(changed)
    return meta.index, changed.getvalue(), store.namespaces.enabled


async def _restore(context: Context, archive: IO[bytes], request: SnapshotRequest) -> None:
    # Older servers may not read what the stash holds: then `server.leader.stash_recovery` waits for their upgrade.
    can_unstash = not find_older_servers(context, LogFormat.RELEASE_0_8)
    membership = capture_membership(context)
    caller = context.fsm.store.acl.token_by_secret(request.token) if request.keep_token or membership else None
    is_secondary = context.primary_datacenter != context.datacenter
    keys, management_secret = capture_keys(context.fsm.store, is_secondary), context.management_secret
    hold_keys, hold_id = login_holds.list_keys(context.fsm.store), context.uuid()
    mirrored = list_mirrored(context.fsm.store)

    def adapt(store: Store, meta: ArchiveMeta) -> bool:
        changes = (
            keep_keys(store, keys),
            login_holds.hold_all(store, hold_keys, hold_id),
            keep_ids(store, mirrored),
            add_missing(store, mirrored, meta.index, context.uuid),
            keep_access(store, meta, caller, membership, management_secret),
        )
        return any(changes)

    index, records, has_namespaces = await asyncio.to_thread(_read_archive, context, archive, can_unstash, adapt)
    if has_namespaces and not context.fsm.store.namespaces.enabled:
        try:
            require_none(await find_older_agents(context, request.token))
        except RpcError as error:
            raise error.prefixed("The snapshot has namespaces. ") from None
    try:
        async with context.edits:  # What was validated against the old state must not be applied to the new one.
            await context.raft.propose(restore_command(index, records), CHUNK_TIMEOUT)
    except RaftError as error:
        raise RpcError(f"failed to restore snapshot: {error}") from None
    await context.restart_leadership()
