"""Recovery from quorum loss: logs the reason and, on an operator's request, lets a survivor continue alone."""

import asyncio
import logging

import msgspec

from model.errors import NoLeader, RpcError
from model.structs.operator import RaftRecoverRequest, RaftRecoverResponse, RaftVoter
from server.autopilot.health import collect_stats
from server.endpoints.operator.status import local_raft_stats
from server.outage import LiveServer, VoterStatus, assess_voters, find_most_recent, has_quorum, summarize
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.reads import can_serve_reads
from server.query.registry import local
from server.raft.errors import ConfigurationError
from server.raft.node_config import Server

log = logging.getLogger("lictor.server")

CHECK_INTERVAL = 10.0
"""Seconds without a leader after which the reason is logged."""
ADVICE = (
    "Start the missing servers with their data. If it is lost for good, `lictor operator raft recover` continues "
    "without it"
)
AFTER_CONSUL = (
    "A Consul server has led so far, and the remaining servers do not elect a leader on their own: start a Consul "
    "server again, or let lictor's servers continue with `lictor operator takeover`"
)
LEADERSHIP_TIMEOUT = 30.0
"""Seconds for the survivor to become the leader."""


@local("Operator.RaftRecover")
async def recover(context: Context, args: RaftRecoverRequest) -> RaftRecoverResponse:
    """Report the status of each voter; with `confirm`, let the survivor with the longest log continue alone.

    Any server accepts the call: a new one forwards it to a survivor. Raises RpcError when no recovery is needed.
    """
    if not context.raft.applied_index:
        return await _forward_recovery(context, args, context.survivors())
    authorizer(context, args).require("operator", "write")
    if context.raft.leader is not None:
        raise RpcError(f"nothing needs to be recovered: {context.raft.leader.address} leads the cluster")
    voters = await assess_servers(context)
    if has_quorum(voters) and context.raft.follows_consul:
        raise RpcError(f"nothing needs to be recovered: {summarize(voters)}. {AFTER_CONSUL}")
    if has_quorum(voters):
        raise RpcError(f"nothing needs to be recovered: {summarize(voters)}; they are about to elect a leader")
    survivor = find_most_recent(voters)
    if survivor is None:
        raise NoLeader.with_text(f"{NoLeader.TEXT}, and no voting server with data is known to this one")
    if args.confirm and survivor.name != context.node_name:
        if args.passed_on:
            raise RpcError("the servers do not agree on whose log is the most complete: try again")
        return await _forward_recovery(
            context, msgspec.structs.replace(args, passed_on=True), [survivor.server.address]
        )
    if args.confirm:
        await _recover_alone(context)
    return RaftRecoverResponse(
        recovered=args.confirm,
        summary=summarize(voters),
        survivor=survivor.name,
        voters=[_to_voter(fate) for fate in voters],
    )


def _to_voter(fate: VoterStatus) -> RaftVoter:
    server = fate.server
    return RaftVoter(server.address, server.id, fate.last_index, fate.last_term, fate.name, fate.state.value)


async def _forward_recovery(context: Context, args: RaftRecoverRequest, addresses: list[str]) -> RaftRecoverResponse:
    """Forward the call to a server with state; survivors forward only to the best one, so calls cannot loop."""
    for address in addresses:
        try:
            reply = await context.forward("Operator.RaftRecover", args, address)
        except ConnectionError:
            continue
        assert isinstance(reply, RaftRecoverResponse)
        return reply
    raise RpcError("this server has no state to continue from, and knows no other server that has")


async def _recover_alone(context: Context) -> None:
    try:
        await context.raft.recover()
    except ConfigurationError as error:
        raise RpcError(f"cannot recover: {error}") from None
    try:
        async with asyncio.timeout(LEADERSHIP_TIMEOUT):
            while not can_serve_reads(context):
                await asyncio.sleep(0.02)
    except TimeoutError:
        raise RpcError("the survivor did not become leader in time; its log says why") from None


async def assess_servers(context: Context) -> list[VoterStatus]:
    """Query all live servers for their state, and determine the status of each voter."""
    members = context.server_members()
    names = {member.id: member.name for member in members}
    alive = [member for member in members if member.status == "alive"]
    own_id = next((member.id for member in alive if member.name == context.node_name), "")
    servers = [Server(member.id, member.address) for member in alive]
    stats = await collect_stats(context, servers, own_id, local_raft_stats(context))
    probes = [LiveServer(member.id, member.name, member.address, stats.get(member.id)) for member in alive]
    voters = assess_voters((server for server in context.raft.servers if server.voter), probes)
    return [voter._replace(name=voter.name or names.get(voter.server.id, "")) for voter in voters]


async def log_outages(context: Context) -> None:
    """Log the reason whenever there has been no leader for a while. Runs until cancelled."""
    last_summary = ""
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        if (
            context.raft.leader is not None
            or not context.raft.applied_index
            or context.raft.last_contact < CHECK_INTERVAL
        ):
            last_summary = ""
            continue
        text = summarize(await assess_servers(context))
        if text != last_summary and context.raft.leader is None:
            last_summary = text
            advice = AFTER_CONSUL if context.raft.follows_consul else ADVICE
            log.error("no cluster leader: %s. Stale reads and DNS are answered meanwhile. %s", text, advice)
