"""Cluster: admits a host that has an invitation, and gives its sidecars their tokens."""

import asyncio
import base64
import ipaddress
import logging

import msgspec

from gossip.core import Status
from model.acl.identities import GLOBAL_MANAGEMENT_ID
from model.errors import PermissionDenied, RpcError
from model.go.errors import format_address
from model.invitations import (
    NODE_NAME,
    NODE_NAME_RULE,
    SERVER,
    agent_accessor,
    agent_token,
    sidecar_token,
    user_accessor,
)
from model.structs.acl import ACLLink, ACLServiceIdentity, ACLToken
from model.structs.base import Empty
from model.structs.cluster import ClusterAuthority, Invitation, JoinRequest, JoinResponse, SidecarTokenRequest
from server.endpoints.acl.invitations import HOST_POLICY, authenticate, require_offer, require_usable, store_invitation
from server.endpoints.acl.removals import delete_tombstones
from server.endpoints.acl.tokens import create_token
from server.endpoints.acl.validation import check_enabled, is_uuid
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import local, write
from server.query.writes import confirm_leadership, serialize_writes

log = logging.getLogger("lictor.cluster")

MAX_PORTS = 2
DIAL_TIMEOUT = 3.0


@local("Cluster.Authority")
async def read_authority(context: Context, args: Empty) -> ClusterAuthority:
    """Return the agents' CA, which a new host compares with the fingerprint in its invitation."""
    offer = require_offer(context)
    return ClusterAuthority(certificate=offer.authority, datacenter=context.datacenter, domain=offer.domain)


@write("Cluster.Join")
async def join(context: Context, args: JoinRequest) -> JoinResponse:
    """Check an invitation, create the tokens of its host, and return the cluster's secrets for its role."""
    invitation = authenticate(context, args.invitation_id, args.invitation_secret)  # Before any lock or wait.
    offer = require_offer(context)
    if args.role != invitation.role:
        raise PermissionDenied(f"the invitation is for a {invitation.role}")
    if not NODE_NAME.fullmatch(args.node):
        raise RpcError(f"Node: must be {NODE_NAME_RULE}")
    if not is_uuid(args.agent_secret) or not is_uuid(args.user_secret) or args.agent_secret == args.user_secret:
        raise RpcError("AgentSecret, UserSecret: must be two different UUIDs")
    reply = JoinResponse(servers=offer.join_addresses(), services=invitation.services)
    if args.dry_run:
        await confirm_leadership(context)
        await _check_admission(context, args)
        await _check_ports(context, args)
        return reply
    key = await asyncio.to_thread(offer.read_key) if invitation.role == SERVER else ""
    await _admit(context, args)
    gossip_key = base64.b64encode(offer.gossip_key()).decode()
    return msgspec.structs.replace(reply, gossip_key=gossip_key, authorities=offer.authorities, authority_key=key)


async def _check_admission(context: Context, args: JoinRequest) -> None:
    """Raise RpcError unless the invitation can be used, and nothing has the host's name."""
    invitation = authenticate(context, args.invitation_id, args.invitation_secret)
    require_usable(context, invitation)
    store, name = context.fsm.store, args.node
    if invitation.role != SERVER and store.acl.policy_by_name(HOST_POLICY)[0] is None:
        raise RpcError(f"the ACL policy {HOST_POLICY} was deleted: `lictor cluster invite` creates it again")
    members = await context.lan_members()
    if (
        any(member.name.lower() == name and member.status is not Status.LEFT for member in members)
        or store.catalog.node(name) is not None
        or any(store.acl.token(accessor)[0] is not None for accessor in (agent_accessor(name), user_accessor(name)))
    ):
        raise RpcError(
            f"the name {name} is taken. Choose another with -node, or, if that host is gone, run "
            f"`lictor cluster remove {name}` on a server"
        )


async def _check_ports(context: Context, args: JoinRequest) -> None:
    """Raise RpcError unless this server can connect to the host's ports."""
    try:
        address = str(ipaddress.ip_address(args.address))
    except ValueError:
        raise RpcError("Address: must be an IP address") from None
    if len(args.ports or ()) > MAX_PORTS or not all(0 < port < 65536 for port in args.ports or ()):
        raise RpcError(f"Ports: must be at most {MAX_PORTS}, from 1 to 65535")
    for port in args.ports or ():
        try:
            async with asyncio.timeout(DIAL_TIMEOUT):
                _, writer = await asyncio.open_connection(address, port)
            writer.close()
        except OSError:
            raise RpcError(
                f"server {context.node_name} cannot connect to this host at {format_address(address, port)}. Open "
                f"port {port} in the firewall, or choose another address with -bind"
            ) from None


@serialize_writes
async def _admit(context: Context, args: JoinRequest) -> None:
    """Count the use, then create the tokens. A repeated call, known by its secret, completes an earlier one."""
    acl = context.fsm.store.acl
    invitation = authenticate(context, args.invitation_id, args.invitation_secret)
    origin = f" (invitation {invitation.id})"
    token = agent_token(args.node, context.datacenter, args.agent_secret)
    token = msgspec.structs.replace(token, description=token.description + origin)
    earlier = acl.token_by_secret(args.agent_secret)
    if earlier is None or (earlier.accessor_id, earlier.description) != (token.accessor_id, token.description):
        await _check_admission(context, args)
        await store_invitation(context, msgspec.structs.replace(invitation, uses=invitation.uses + 1))
        await create_token(context, token)
    else:
        require_usable(context, msgspec.structs.replace(invitation, max_uses=0))  # This use is already counted.
        if acl.token(user_accessor(args.node))[0] is not None:
            return
    if invitation.role == SERVER:
        await delete_tombstones(context, args.node, args.node_id)
    await create_token(context, _user_token(invitation, args, origin))
    log.info("admitted a host: node=%s role=%s invitation=%s", args.node, invitation.role, invitation.id)


def _user_token(invitation: Invitation, args: JoinRequest, origin: str) -> ACLToken:
    return ACLToken(
        accessor_id=user_accessor(args.node),
        secret_id=args.user_secret,
        description=f"Commands on {args.node}{origin}",
        policies=[ACLLink(id=GLOBAL_MANAGEMENT_ID) if invitation.role == SERVER else ACLLink(name=HOST_POLICY)],
        service_identities=[ACLServiceIdentity(service_name=name) for name in invitation.services or ()],
    )


@write("Cluster.SidecarToken")
async def find_sidecar_token(context: Context, args: SidecarTokenRequest) -> str:
    """Return the secret of a host's token for one service, which is created on first use.

    The caller needs `acl:write`, or the token for that host's commands with the identity of the service.
    """
    check_enabled(context)
    _require_service(context, args)
    return await _find_or_create_sidecar_token(context, args)


def _require_service(context: Context, args: SidecarTokenRequest) -> None:
    authz, caller = authorizer(context, args), context.acl.token(args.token)
    has_identity = any(identity.service_name == args.service for identity in caller.service_identities or ())
    if not has_identity or caller.accessor_id != user_accessor(args.node):
        authz.require("acl", "write")


@serialize_writes
async def _find_or_create_sidecar_token(context: Context, args: SidecarTokenRequest) -> str:
    _require_service(context, args)  # Again: the service may have been taken from the host meanwhile.
    require_offer(context)
    if context.fsm.store.acl.token(agent_accessor(args.node))[0] is None:
        raise RpcError("the node was not set up by `lictor cluster`")
    token = sidecar_token(args.node, args.service)
    existing, _ = context.fsm.store.acl.token(token.accessor_id)
    return (existing or await create_token(context, token)).secret_id
