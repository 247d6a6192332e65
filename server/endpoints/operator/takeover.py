"""Migration from Consul's servers to lictor's: on an operator's request, the followers of a Consul leader elect
one of their own.
"""

import asyncio
import logging

from model.errors import NoLeader, NotAMember, RpcError
from model.structs.operator import (
    RaftRemovePeerRequest,
    TakeOverRequest,
    TakeOverResponse,
    TakeOverServer,
)
from server.autopilot.health import collect_stats
from server.endpoints.operator.status import local_raft_stats
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import local
from server.raft.errors import ConfigurationError
from server.takeover import Member, MemberKind, describe_members, find_candidates, find_obstacles

log = logging.getLogger("lictor.server")

MAX_ATTEMPTS = 10
PAUSE = 0.15
"""Seconds to wait after an election without a winner, while the servers learn how far their logs reach.

Nothing is appended to the logs any more.
"""
LEADER_TIMEOUT = 10.0
"""Seconds to wait for the result of an election."""


@local("Operator.TakeOver")
async def take_over(context: Context, args: TakeOverRequest) -> TakeOverResponse:
    """Report the obstacles to a takeover; with `confirm`, elect a server of lictor and remove Consul's.

    Any server of lictor accepts the call. Raises RpcError when no Consul server leads, or there are obstacles.
    """
    authorizer(context, args).require("operator", "write")
    if args.stand:
        try:
            await context.raft.take_over(args.silent or ())
        except ConfigurationError as error:
            raise RpcError(str(error)) from None
        return TakeOverResponse(taken_over=True)
    if not context.raft.follows_consul:
        raise RpcError("there is nothing to take over: no Consul server leads this cluster")
    raft_members = await probe_members(context)
    problems = find_obstacles(raft_members)
    leader = next((member.display_name for member in raft_members if member.is_leader), "")
    if args.confirm:
        if problems:
            raise RpcError(f"cannot take over: {'; '.join(problems)}")
        leader = await _elect_lictor_server(context, args, raft_members)
        await _remove_consul_servers(context, args, raft_members)
    return TakeOverResponse(
        leader=leader,
        obstacles=problems,
        servers=[_to_response(member) for member in raft_members],
        taken_over=args.confirm,
    )


def _to_response(member: Member) -> TakeOverServer:
    server = member.server
    return TakeOverServer(
        server.address, server.id, member.kind.value, member.last_index, member.is_leader, member.name, server.voter
    )


async def probe_members(context: Context) -> list[Member]:
    """Query all members of Raft for their state."""
    raft = context.raft
    names = {member.id: member.name for member in context.server_members()}
    own_id = next((server_id for server_id, name in names.items() if name == context.node_name), "")
    stats = await collect_stats(context, raft.servers, own_id, local_raft_stats(context))
    replicas = {member.id for member in context.server_members() if member.read_replica}
    members = describe_members(raft.servers, names, stats, raft.leader.id if raft.leader is not None else "")
    return [member._replace(is_read_replica=member.server.id in replicas) for member in members]


async def _elect_lictor_server(context: Context, args: TakeOverRequest, raft_members: list[Member]) -> str:
    """Have the server with the longest log elected; returns its name. Raises RpcError.

    The first election makes Consul's leader step down, even if the candidate lacked the latest entries.
    """
    silent = [member.server.id for member in raft_members if member.kind is not MemberKind.LICTOR]
    election_request = TakeOverRequest(stand=True, silent=silent, token=args.token)
    for _ in range(MAX_ATTEMPTS):
        if not context.raft.follows_consul:
            return await _wait_for_leader(context)  # An earlier election was won, but the result came late.
        candidate = find_candidates(raft_members)[0]
        log.warning("taking over from Consul, starting an election: server=%s", candidate.display_name)
        try:
            if candidate.name == context.node_name:
                await take_over(context, election_request)
            else:
                await context.forward("Operator.TakeOver", election_request, candidate.server.address)
        except (RpcError, ConnectionError) as error:
            log.warning("a server did not become leader: server=%s error=%s", candidate.display_name, error)
            await asyncio.sleep(PAUSE)
            raft_members = await probe_members(context) or raft_members
            continue
        return candidate.display_name
    raise RpcError("no lictor server was elected; their logs say why, and Consul's servers may lead again")


async def _wait_for_leader(context: Context) -> str:
    """Wait for a leader, and return its name. Raises RpcError."""
    for _ in range(round(LEADER_TIMEOUT / PAUSE)):
        if (leader := context.raft.leader) is not None:
            names = {member.id: member.name for member in context.server_members()}
            return names.get(leader.id, leader.address)
        await asyncio.sleep(PAUSE)
    raise NoLeader()


async def _remove_consul_servers(context: Context, args: TakeOverRequest, raft_members: list[Member]) -> None:
    """Wait until the new leader has removed Consul's servers, and remove those that are gone."""
    consul_ids = {member.server.id for member in raft_members if member.kind is MemberKind.CONSUL}
    deadline = asyncio.get_running_loop().time() + LEADER_TIMEOUT
    while asyncio.get_running_loop().time() < deadline:
        if not context.raft.follows_consul and not consul_ids & {server.id for server in context.raft.servers}:
            break
        await asyncio.sleep(0.02)
    for member in raft_members:
        if member.kind is MemberKind.LICTOR or member.server.id not in {server.id for server in context.raft.servers}:
            continue
        try:
            await context.call(
                "Operator.RaftRemovePeerByID", RaftRemovePeerRequest(id=member.server.id, token=args.token)
            )
        except NotAMember:  # The leader was quicker.
            pass
