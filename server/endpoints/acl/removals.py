"""Cluster: keeps removed servers out of Raft, by tombstones in the system metadata.

One tombstone has the server's node ID. Another has its name, until a new host is admitted with that: the gossip pool
may have forgotten the ID, and a server that has lost only its data directory returns with a new one.
"""

import asyncio
import contextlib
from collections.abc import Iterable

from gossip.consul import parse_server
from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.invitations import NODE_NAME, NODE_NAME_RULE, agent_accessor
from model.names import NodeName
from model.structs.base import Empty
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.cluster import RemovalRequest
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.compat.older_servers import find_older_servers
from server.endpoints.acl.validation import check_enabled
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import local, write
from server.query.writes import confirm_leadership, propose, serialize_writes
from server.raft.errors import RaftError

PREFIX = "lictor-removed/"
CALL_TIMEOUT = 1.5
POLL_INTERVAL = 2.0
REMOVED = (
    "this server was removed with `lictor cluster remove`, or by a restore. To use the host again, run "
    "`lictor cluster join -server` with a new invitation"
)


def _name_key(node: str) -> str:
    return f"{PREFIX}name/{NodeName(node)}"


def id_key(node_id: str) -> str:
    """Return the key of the tombstone of a node ID."""
    return f"{PREFIX}id/{node_id.lower()}"


def _is_invited(context: Context, node: str) -> bool:
    return context.fsm.store.acl.token(agent_accessor(node))[0] is not None


def is_removed(context: Context, node: str, node_id: str) -> bool:
    """Return whether a server must stay out of Raft. A tombstone evicts no member, which could cost the quorum."""
    if any(server.id == node_id for server in context.raft.servers):
        return False
    metadata = context.fsm.store.metadata
    # A leader before 0.8 admits a host without deleting the tombstone of its name.
    return bool(metadata.value(id_key(node_id)) or (metadata.value(_name_key(node)) and not _is_invited(context, node)))


@write("Cluster.RecordRemoval")
async def record_removal(context: Context, args: RemovalRequest) -> list[str]:
    """Write the tombstones of a server that still has its tokens; returns the other servers that would ignore them."""
    check_enabled(context)
    authorizer(context, args).require("acl", "write")
    if not NODE_NAME.fullmatch(args.node):
        raise RpcError(f"Node: must be {NODE_NAME_RULE}")
    await _write_tombstones(context, args.node)
    return sorted(set(find_older_servers(context, LogFormat.RELEASE_0_8)) - {args.node})


@serialize_writes
async def _write_tombstones(context: Context, node: str) -> None:
    keys = [id_key(server.id) for server in map(parse_server, context.find_in_pools(node)) if server is not None]
    forgotten = _find_forgotten_member(context, node)
    keys += map(id_key, forgotten)
    if _is_invited(context, node):
        keys.append(_name_key(node))
    for key in keys:
        entry = SystemMetadataEntry(key=key, value=node)
        await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))
    for server_id in forgotten:  # One that the pool knows is removed when it is forced to leave.
        try:
            await context.raft.remove_server(server_id)
        except RaftError as error:
            raise RpcError(f"cannot remove {node} from Raft: {error}") from None


def _find_forgotten_member(context: Context, node: str) -> list[str]:
    """Return the ID of a node if Raft has it, although the pool does not: all servers have restarted without it."""
    if context.find_in_pools(node):
        return []
    row, in_pool = context.fsm.store.catalog.node(node), {member.id for member in context.server_members()}
    return [server.id for server in context.raft.servers if row and server.id == row.id and server.id not in in_pool]


async def delete_tombstones(context: Context, node: str, node_id: str) -> None:
    """Let a newly invited server use a name and an ID; the caller is serialized by `serialize_writes`."""
    for key in filter(context.fsm.store.metadata.value, (_name_key(node), id_key(node_id))):
        entry = SystemMetadataEntry(key=key)
        await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="delete", entry=entry))


@local("Cluster.IsRemoved")
async def check_removal(context: Context, args: RemovalRequest) -> bool:
    """Return whether this server leads, and keeps another one out. That has no token any more, so none is needed."""
    if context.generations.is_copy and not args.knows_generations:  # It may be a server of the original.
        return False
    if not (context.raft.is_leader and is_removed(context, args.node, args.node_id)):
        return False
    await confirm_leadership(context)
    return is_removed(context, args.node, args.node_id)


async def query_removal(context: Context, node_id: str, addresses: Iterable[str], trusts_all: bool = False) -> bool:
    """Return whether the leader of one of the servers at `addresses` confirms that this one was removed.

    Unless this server `trusts_all`, the word of an outsider does not count.
    """
    args = RemovalRequest(
        datacenter=context.datacenter, node=context.node_name, node_id=node_id, knows_generations=True
    )

    async def query(address: str) -> bool:
        with contextlib.suppress(OSError, RpcError):
            async with asyncio.timeout(CALL_TIMEOUT):
                if not trusts_all and not await _is_of_own_cluster(context, address):
                    return False
                # The pool hides a restored cluster's leader from the server whose name it has.
                leader = await context.forward("Status.Leader", DCSpecificRequest(datacenter=args.datacenter), address)
                return bool(leader and await context.forward("Cluster.IsRemoved", args, leader))
        return False

    return any(await asyncio.gather(*map(query, addresses)))


async def _is_of_own_cluster(context: Context, address: str) -> bool:
    """Return whether a server is of this one's cluster. A copy that a release before 0.9 has made has no generation."""
    if not context.raft.servers:  # This server has no data to lose.
        return True
    if any(member.address == address and member.generation is not None for member in context.server_members()):
        return True
    stats = await context.forward("Status.RaftStats", Empty(), address)
    return any(server.disk and server.disk == stats.disk for server in context.raft.servers)


async def wait_for_removal(context: Context, node_id: str) -> None:
    """Return once this server turns out to be removed. One that has a leader is not."""
    while True:
        await asyncio.sleep(POLL_INTERVAL)
        if context.raft.leader is not None and context.raft.last_contact < POLL_INTERVAL:
            continue
        others = (member for member in context.server_members() if member.status == "alive" and member.id != node_id)
        addresses = [member.address for member in others if member.log_format >= LogFormat.RELEASE_0_8]
        if await query_removal(context, node_id, addresses):
            return
