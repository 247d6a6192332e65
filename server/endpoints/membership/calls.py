"""Membership: the servers' reports of attached agents, and what those agents cannot do by gossip. Also segments."""

import asyncio
import contextlib
from collections.abc import Collection

from eventloop.fairness import Slices
from gossip.attached_members import compose_member, to_row
from gossip.consul import SERVER_ROLE, summarize_segments
from gossip.core import Member, Status
from model.codec.wire import WireError, pack, unpack
from model.compat.log_formats import LogFormat
from model.errors import NoLeader, RpcError
from model.kinds import CRITICAL, SERF_HEALTH
from model.membership import (
    NEEDS_NEWER_SERVERS,
    RELAYED_METHODS,
    AttachmentClaim,
    AttachmentReport,
    AttachmentVerdicts,
    LeaveRequest,
    MemberList,
    MemberQuery,
    MemberResponses,
    MembersRequest,
    RelayRequest,
    RelayResponse,
    SegmentAddresses,
)
from model.methods import METHODS
from model.names import NodeName
from model.structs.base import Empty
from model.structs.catalog_rpc import DCSpecificRequest
from server.compat.older_servers import find_older_servers
from server.endpoints.discovery.catalog_rights import stored_node_name
from server.membership.attachment_table import AttachmentTable
from server.membership.stored_agents import find_stored_agent, iter_stored_agents
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import local, write

MAX_CHANGES = 200
"""The most claims, and the most detachments, in one report."""
QUERY_TIMEOUT = 3.0


def require_table(context: Context) -> AttachmentTable:
    """Return the leader's table. Raises NoLeader, which callers retry, until it is loaded."""
    if not context.attachments.is_loaded:
        raise NoLeader()
    return context.attachments


@write("Membership.Report")
async def report(context: Context, args: AttachmentReport) -> AttachmentVerdicts:
    """Take the changes to a server's streams. That server has checked the agents' permissions."""
    authorizer(context, args).require("acl", "write")
    if max(len(args.claims or ()), len(args.detachments or ())) > MAX_CHANGES:
        raise RpcError(f"Claims, Detachments: at most {MAX_CHANGES}")
    table, reporter = require_table(context), (args.server, args.generation)
    if not table.begin_report(reporter, args.is_first):
        return AttachmentVerdicts()
    for detachment in args.detachments or ():
        table.detach(detachment)
    errors, joined = [], []
    older = sorted(find_older_servers(context, LogFormat.RELEASE_0_8)) if args.claims else []
    for claim in args.claims or ():
        try:
            if older and table.find(claim.node) is None:  # As a leader, it would remove the node.
                raise RpcError(f"{NEEDS_NEWER_SERVERS}: upgrade {', '.join(older)} first")
            _check_conflicts(context, claim)
            member = compose_member(claim.node, claim.id, claim.address, context.datacenter, claim.tags or {})
            if table.attach(reporter, claim, member):
                joined.append(claim.node)
            errors.append("")
        except RpcError as error:
            errors.append(error.text)
    return AttachmentVerdicts(True, errors, joined)


def _check_conflicts(context: Context, claim: AttachmentClaim) -> None:
    """Raise RpcError if a gossip pool or the catalog stands in the way of an agent that is not alive yet."""
    known, catalog = context.attachments.find(claim.node), context.fsm.store.catalog
    if known is not None and known.status is Status.ALIVE:
        return
    for member in context.find_in_pools(stored_node_name(context.fsm.store, claim.node)):
        is_server = member.tags.get("role") == SERVER_ROLE and member.status is not Status.LEFT
        if member.status is Status.ALIVE or is_server:
            raise RpcError(f"the name {claim.node} belongs to the gossip member at {member.address}")
    for node in filter(None, (catalog.node(claim.node), *catalog.nodes_with_id(claim.id))):
        check = catalog.check(node.node, SERF_HEALTH)
        if check is not None and check.status == CRITICAL:
            continue
        if NodeName(node.node) != NodeName(claim.node):
            raise RpcError(f"another live node has the ID {claim.id}: delete node-id in the data directory of the copy")
        if node.id.lower() not in ("", claim.id):
            raise RpcError(f"the name {claim.node} belongs to the live node at {node.address}")
        if known is not None and check is not None:  # Its sessions must end first, or they would after a renewal.
            raise RpcError("the leader is still recording that this agent was gone")


@write("Membership.Leave")
async def leave(context: Context, args: LeaveRequest) -> bool:
    """Deregister an agent without gossip at its own request."""
    table = require_table(context)
    member = table.find(args.node)
    authorizer(context, args).require("node", "write", member.name if member is not None else args.node)
    return table.leave(args.node, args.process)


@write("Membership.ForceLeave")
async def force_leave(context: Context, args: LeaveRequest) -> bool:
    """Mark a failed member of any segment, or without gossip, as left; False if there is none with that name."""
    authorizer(context, args).require("operator", "write")
    require_table(context)
    return context.force_leave(args.node, args.prune) or args.node == context.node_name


@local("Membership.List")
async def list_members(context: Context, args: MembersRequest) -> MemberList:
    """Return the members that the caller may read."""
    authz = authorizer(context, args)
    members = await (context.lan_members(args.segment) if args.nodes is None else _find_members(context, args.nodes))
    rows, slices = [], Slices()
    for member in members:
        if authz.node_read(member.name):
            rows.append(to_row(member))
        if slices.is_over:
            await slices.pause()
    return MemberList(rows, len(rows) < len(members))


async def _find_members(context: Context, names: Collection[str]) -> list[Member]:
    """Return the members with some names. A name occurs twice while its agent moves to another segment."""
    members, slices = [], Slices()
    for name in dict.fromkeys(names):
        members += context.find_in_pools(name)
        if (attached := find_stored_agent(context.fsm.store, name, context.datacenter)) is not None:
            members.append(attached)
        if slices.is_over:
            await slices.pause()
    return members


@local("Membership.Query")
async def query(context: Context, args: MemberQuery) -> MemberResponses:
    """Query the agents that are attached to this server, for another one."""
    authorizer(context, args).require("acl", "write")
    return MemberResponses(await context.query_attached(args.name, args.payload or b"", args.nodes))


async def query_servers(context: Context, name: str, payload: bytes, nodes: Collection[str] | None) -> dict[str, bytes]:
    """Send a query to all agents without gossip or to some, wherever they are attached; returns the responses."""
    store, datacenter, responses = context.fsm.store, context.datacenter, dict[str, bytes]()
    if nodes is None:
        names = [member.name async for member in iter_stored_agents(store, datacenter)]
    else:
        names = [node for node in nodes if find_stored_agent(store, node, datacenter)]
    args = MemberQuery(name, payload, None if nodes is None else names, context.management_secret)

    async def ask(address: str) -> None:
        with contextlib.suppress(RpcError, OSError):  # Like members that do not respond to gossip.
            async with asyncio.timeout(2 * QUERY_TIMEOUT):
                responses.update((await context.forward("Membership.Query", args, address)).by_node or {})

    if names:
        await asyncio.gather(*(ask(server.address) for server in context.server_members() if server.status == "alive"))
    return responses


@local("Membership.Relay")
async def relay(context: Context, args: RelayRequest) -> RelayResponse:
    """Call a server for an agent that can reach only this one. That server checks the permissions."""
    if args.method not in RELAYED_METHODS:
        raise RpcError(f"Method: must be one of {', '.join(sorted(RELAYED_METHODS))}")
    if all(member.address != args.server for member in context.server_members()):
        raise RpcError("Server: must be the address of a server of this datacenter")
    try:
        inner = unpack(METHODS[args.method].args, args.args or b"")
        return RelayResponse(pack(await context.forward(args.method, inner, args.server)))
    except (WireError, ConnectionError) as error:
        raise RpcError(f"cannot relay {args.method}: {error}") from None


def find_servers_with_other_segments(context: Context) -> list[str]:
    """Return the servers that may have a segment which this one lacks, as while it is added to one after the other."""
    own, servers = summarize_segments(context.segments.pools), context.server_members()
    return [server.name for server in servers if server.status != "left" and server.segments not in ("", own)]


@local("Operator.SegmentList")
async def list_segments(context: Context, args: DCSpecificRequest) -> list[str]:
    """Return the names of the network segments; that of the default one is ""."""
    authorizer(context, args).require("operator", "read")
    return ["", *sorted(context.segments.pools)]


@local("Status.Segments")
async def list_segment_addresses(context: Context, args: Empty) -> SegmentAddresses:
    """Return where the other servers join this one. They need that before there is a leader, or any token."""
    return context.segments.list_addresses()
