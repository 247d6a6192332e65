"""Operator: Raft's membership and autopilot's settings."""

import msgspec

from model.commands import CommandType
from model.errors import NotAMember, RpcError
from model.store.watches import Watch
from model.structs.base import Empty
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.operator import (
    AutopilotConfig,
    AutopilotHealthReply,
    AutopilotSetConfigRequest,
    AutopilotState,
    RaftConfigurationResponse,
    RaftRemovePeerRequest,
    RaftServer,
    TransferLeaderRequest,
    TransferLeaderResponse,
)
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import propose
from server.raft.errors import NotLeader, RaftError


@read("Operator.RaftGetConfiguration")
def raft_configuration(context: Context, args: DCSpecificRequest, watch: Watch | None) -> RaftConfigurationResponse:
    """Return the members of Raft."""
    authorizer(context, args).require("operator", "read")
    leader = context.raft.leader
    names = {member.id: member.name for member in context.server_members()}
    last_indexes = {
        observation.server.id: observation.stats.last_index for observation in context.autopilot.observations
    }
    if leader is not None and context.raft.is_leader:
        last_indexes[leader.id] = int(context.raft.stats()["last_log_index"])
    servers = [
        RaftServer(
            id=server.id,
            node=names.get(server.id) or "(unknown)",
            address=server.address,
            leader=leader is not None and leader.id == server.id,
            voter=server.voter,
            protocol_version="3" if server.id in names else "unknown",
            last_index=last_indexes.get(server.id, 0),
        )
        for server in context.raft.servers
    ]
    return RaftConfigurationResponse(servers=servers)


async def _remove_server(context: Context, args: RaftRemovePeerRequest, server_id: str, label: str) -> Empty:
    authorizer(context, args).require("operator", "write")
    if server_id not in {server.id for server in context.raft.servers}:
        raise NotAMember.with_text(f"{label} {NotAMember.TEXT}")
    if server_id == _leader_id(context) and sum(server.voter for server in context.raft.servers) > 1:
        await context.raft.transfer_leadership()
        raise NotLeader()  # The call goes to the next leader; this one would step down before it could reply.
    await context.raft.remove_server(server_id)
    return Empty()


@write("Operator.RaftRemovePeerByID")
async def remove_by_id(context: Context, args: RaftRemovePeerRequest) -> Empty:
    """Remove a server by its ID."""
    return await _remove_server(context, args, args.id, f'id "{args.id}"')


@write("Operator.RaftRemovePeerByAddress")
async def remove_by_address(context: Context, args: RaftRemovePeerRequest) -> Empty:
    """Remove a server by its address."""
    server_id = next((server.id for server in context.raft.servers if server.address == args.address), "")
    return await _remove_server(context, args, server_id, f'address "{args.address}"')


@write("Operator.TransferLeader")
async def transfer_leader(context: Context, args: TransferLeaderRequest) -> TransferLeaderResponse:
    """Transfer leadership to the server with an ID, or to the one with the longest log. Raises RpcError."""
    authorizer(context, args).require("operator", "write")
    if args.id:
        target = next((server for server in context.raft.servers if server.id == args.id), None)
        if target is None:
            raise RpcError(f"Could not find address for server id {args.id}")
        if not target.voter:
            raise RpcError(f'id "{args.id}" does not vote, so it cannot lead')
        if target.id == _leader_id(context):
            raise RpcError(f'id "{args.id}" is the leader already')
    try:
        await context.raft.transfer_leadership(args.id or None)
    except NotLeader:
        raise
    except RaftError as error:
        raise RpcError(f"leadership was not transferred: {error}") from None
    return TransferLeaderResponse(success=True)


@read("Operator.AutopilotGetConfiguration")
def autopilot_configuration(context: Context, args: DCSpecificRequest, watch: Watch | None) -> AutopilotConfig:
    """Return autopilot's settings. Raises RpcError until the first leader has written them."""
    authorizer(context, args).require("operator", "read")
    config = context.fsm.store.autopilot.config
    if config is None:  # The first leader has only just been elected.
        raise RpcError("autopilot config not initialized yet")
    return config


@write("Operator.AutopilotSetConfiguration")
async def set_autopilot_configuration(context: Context, args: AutopilotSetConfigRequest) -> bool:
    """Change autopilot's settings; False when a check-and-set did not match."""
    authorizer(context, args).require("operator", "write")
    return bool(await propose(context, CommandType.AUTOPILOT, msgspec.structs.replace(args, token="")))


@read("Operator.ServerHealth")
def server_health(context: Context, args: DCSpecificRequest, watch: Watch | None) -> AutopilotHealthReply:
    """Return the health of each server."""
    authorizer(context, args).require("operator", "read")
    return context.autopilot.health(_leader_id(context))


@read("Operator.AutopilotState")
def autopilot_state(context: Context, args: DCSpecificRequest, watch: Watch | None) -> AutopilotState:
    """Return autopilot's state."""
    authorizer(context, args).require("operator", "read")
    catalog = context.fsm.store.catalog

    def meta_of(name: str) -> dict[str, str] | None:
        node = catalog.node(name)
        return node.meta if node is not None else None

    return context.autopilot.state(_leader_id(context), meta_of)


def _leader_id(context: Context) -> str:
    leader = context.raft.leader
    return leader.id if leader is not None else ""
