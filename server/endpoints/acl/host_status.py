"""Cluster: tells a host that is set up whether it still belongs here, and what it needs to come back."""

import asyncio
import base64
import hmac

import msgspec

from gossip.attached_members import has_gossip
from gossip.core import Status
from model.errors import PermissionDenied, RpcError
from model.generations import PROMOTE
from model.invitations import agent_accessor, prove_secret
from model.structs.cluster import HostStatus, HostStatusRequest
from server.endpoints.acl.admission import can_connect, find_member
from server.endpoints.acl.invitations import authenticate, require_offer, require_usable
from server.endpoints.acl.removals import is_removed
from server.query.context import Context
from server.query.registry import write
from server.query.writes import confirm_leadership

PROBE_TIMEOUT = 1.0


@write("Cluster.HostStatus")
async def read_host_status(context: Context, args: HostStatusRequest) -> HostStatus:
    """Return whether a host that is set up still belongs to the cluster, and whether it is a copy of another."""
    require_offer(context)
    if context.generations.is_copy and not args.knows_generations:  # It would take this for its own cluster.
        raise RpcError(f"this cluster is a restored copy, which hosts before 0.9 can join only after `{PROMOTE}`")
    await confirm_leadership(context)  # A host that is not admitted sets its data aside.
    own = context.generations.own
    status = HostStatus(generation=own.format() if own is not None else "")
    token = context.fsm.store.acl.token_by_secret(args.agent_secret)
    if token is None or is_removed(context, args.node, args.node_id):
        return status
    if token.accessor_id != agent_accessor(args.node):
        raise RpcError("the agent has another token than the one that it was admitted with")
    if args.segment and args.segment not in context.segments.pools:
        problem = f"the servers lack the segment {args.segment}: add it to `segments` on all of them"
        return msgspec.structs.replace(status, is_admitted=True, problem=problem)
    has_stale_key, invitation_problem = _has_stale_key(context, args), _check_invitation(context, args)
    may_have_key = has_stale_key and (not invitation_problem or await _is_server(context, args))
    return msgspec.structs.replace(
        status,
        is_admitted=True,
        original=await _find_original(context, args),
        may_have_original=args.no_gossip and context.attachments.may_be_attached(args.node),
        servers=context.join_addresses(args.segment, args.no_gossip),
        is_in_raft=any(server.id == args.node_id for server in context.raft.servers),
        has_stale_key=has_stale_key,
        gossip_key=base64.b64encode(context.gossip_keys()[0]).decode() if may_have_key else "",
        invitation_problem=invitation_problem,
    )


async def _find_original(context: Context, args: HostStatusRequest) -> str:
    """Return the address of another running agent with the host's name; "" if there is none."""
    member = await find_member(context, args.node)
    if member is not None and not has_gossip(member):  # Behind NAT, a copy may have the same address.
        return member.address if context.attachments.is_held(member.name) else ""
    if member is None or member.status is not Status.ALIVE or member.address == args.address:
        return ""
    # A host that has just moved is still a member at its old address, where nothing responds.
    return member.address if await can_connect(member.address, member.port, PROBE_TIMEOUT) else ""


def _has_stale_key(context: Context, args: HostStatusRequest) -> bool:
    """Return whether the host or the pool cannot decrypt what the other sends."""
    if args.no_gossip or not args.key_proofs:
        return False
    ours = [prove_secret(key, args.agent_secret) for key in context.gossip_keys()]
    return args.key_proofs[0] not in ours or ours[0] not in args.key_proofs


def _check_invitation(context: Context, args: HostStatusRequest) -> str:
    """Return why the host's invitation is of no use; "" if it is. A member does not use it up."""
    try:
        invitation = authenticate(context, args.invitation_id, args.invitation_secret)
        require_usable(context, invitation)
    except PermissionDenied as error:
        return error.text.removeprefix(f"{PermissionDenied.TEXT}: ")
    if invitation.no_gossip and not args.no_gossip:
        return "the invitation is for hosts without gossip"
    return ""


async def _is_server(context: Context, args: HostStatusRequest) -> bool:
    """Return whether the host has the CA's key, with which it could get everything else, too."""
    if not args.authority_proof:
        return False
    key = await asyncio.to_thread(require_offer(context).read_key)
    expected = prove_secret(key.strip().encode(), args.agent_secret)
    return hmac.compare_digest(expected.encode(), args.authority_proof.encode(errors="replace"))
