"""Cluster: admits a host that has an invitation, and gives its sidecars their tokens."""

import asyncio
import base64
import ipaddress
import logging

import msgspec

from gossip.core import Member, Status
from model.acl.identities import GLOBAL_MANAGEMENT_ID
from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import HostUnreachable, PermissionDenied, RpcError
from model.go.errors import format_address
from model.invitations import (
    NODE_NAME,
    NODE_NAME_RULE,
    SERVER,
    agent_accessor,
    agent_token,
    group_by_host,
    is_management,
    replication_accessor,
    sidecar_token,
    user_accessor,
)
from model.structs.acl import ACLLink, ACLServiceIdentity, ACLToken
from model.structs.base import Empty
from model.structs.catalog_rpc import DeregisterRequest
from model.structs.cluster import (
    ClusterAuthority,
    Invitation,
    JoinRequest,
    JoinResponse,
    SidecarTokenRequest,
)
from server.compat.older_servers import require_current_servers
from server.endpoints.acl.host_tokens import create_host_token, delete_host_tokens
from server.endpoints.acl.invitations import HOST_POLICY, authenticate, require_offer, require_usable, store_invitation
from server.endpoints.acl.removals import delete_tombstones, is_removed
from server.endpoints.acl.validation import check_enabled, is_uuid
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import local, write
from server.query.writes import confirm_leadership, propose, serialize_writes

log = logging.getLogger("lictor.cluster")

MAX_PORTS = 3
DIAL_TIMEOUT = 3.0


@local("Cluster.Authority")
async def read_authority(context: Context, args: Empty) -> ClusterAuthority:
    """Return the agents' CA, which a new host compares with the fingerprint in its invitation."""
    offer = require_offer(context)
    return ClusterAuthority(
        certificate=offer.authority,
        datacenter=context.datacenter,
        domain=offer.domain,
        primary_datacenter=context.primary_datacenter,
    )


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
    reply = _choose_pool(context, args, invitation)
    if _needs_replication(context, args):
        _check_secondary(context, args)
        reply = msgspec.structs.replace(reply, primary_servers=_list_wan_addresses(context, context.primary_datacenter))
    if invitation.role == SERVER and not args.new_datacenter:
        reply = msgspec.structs.replace(reply, settings=await asyncio.to_thread(offer.read_settings))
    if args.dry_run:
        await confirm_leadership(context)
        await _check_admission(context, args)
        if not reply.no_gossip:
            await _check_ports(context, args)
        return reply
    key = await asyncio.to_thread(offer.read_key) if invitation.role == SERVER else ""
    await _admit(context, args)
    gossip_key = "" if reply.no_gossip else base64.b64encode(offer.gossip_key()).decode()
    services = _list_services(context, args.node)
    return msgspec.structs.replace(
        reply, services=services, gossip_key=gossip_key, authorities=offer.authorities, authority_key=key
    )


def _choose_pool(context: Context, args: JoinRequest, invitation: Invitation) -> JoinResponse:
    """Return the part of the reply that says where a host joins. Raises RpcError."""
    if (invitation.segment or invitation.no_gossip) and not args.knows_segments:
        raise RpcError("this invitation needs lictor 0.8 or later on the host")
    if no_gossip := args.no_gossip or invitation.no_gossip:
        if args.role == SERVER:
            raise RpcError("NoGossip: only for clients")
        require_current_servers(context, "agents without gossip", LogFormat.RELEASE_0_8)
    servers = context.join_addresses(invitation.segment, is_rpc=no_gossip)
    return JoinResponse(
        servers=servers,
        segment="" if no_gossip else invitation.segment,
        no_gossip=no_gossip,
        generations={name: generation.format() for name, generation in context.generations.by_datacenter.items()},
    )


def _needs_replication(context: Context, args: JoinRequest) -> bool:
    return bool(args.new_datacenter) or (args.role == SERVER and context.datacenter != context.primary_datacenter)


def _check_secondary(context: Context, args: JoinRequest) -> None:
    """Raise RpcError unless the host can be a server of a secondary datacenter."""
    if args.role != SERVER:
        raise PermissionDenied("a new datacenter needs an invitation for servers")
    if not is_uuid(args.replication_secret):
        raise RpcError("ReplicationSecret: must be a UUID; the host needs lictor 0.8 or later")
    if not (name := args.new_datacenter):
        return
    if not NODE_NAME.fullmatch(name):
        raise RpcError(f"NewDatacenter: must be {NODE_NAME_RULE}")
    if name in (context.datacenter, context.primary_datacenter) or _list_wan_addresses(context, name):
        raise RpcError(
            f"the datacenter {name} exists. Join it with an invitation from one of its servers. If they have just "
            "failed, wait until `lictor members -wan` shows that"
        )


def _list_wan_addresses(context: Context, datacenter: str) -> list[str]:
    alive = (member for member in context.wan_members() if member.status is Status.ALIVE)
    return sorted(format_address(item.address, item.port) for item in alive if item.tags.get("dc") == datacenter)


def _list_services(context: Context, node: str) -> list[str]:
    token, _ = context.fsm.store.acl.token(user_accessor(node))
    return [identity.service_name for identity in (token and token.service_identities) or ()]


async def _check_admission(context: Context, args: JoinRequest) -> bool:
    """Return whether the host replaces another. Raises RpcError for an unusable invitation or a taken name."""
    invitation = authenticate(context, args.invitation_id, args.invitation_secret)
    require_usable(context, invitation)
    store, name = context.fsm.store, args.node
    if invitation.role != SERVER and store.acl.policy_by_name(HOST_POLICY)[0] is None:
        raise RpcError(f"the ACL policy {HOST_POLICY} was deleted: `lictor cluster invite` creates it again")
    member, hint = await find_member(context, name), ""
    if member is None or (invitation.replace and is_removed(context, name, member.tags.get("id", ""))):
        agent, user = (store.acl.token(accessor(name))[0] for accessor in (agent_accessor, user_accessor))
        if agent is None and user is None and (args.new_datacenter or store.catalog.node(name) is None):
            return False
        if (
            invitation.replace
            and agent is not None
            and agent.create_index <= invitation.index  # A name is replaced once.
            and [item.datacenter for item in agent.node_identities or ()] == [context.datacenter]
            and (invitation.role == SERVER or (user is not None and not is_management(user)))
        ):
            return True
        if agent is not None and not invitation.replace:
            hint = ". To take its place with its services, as after a restore, use `lictor cluster invite -replace`"
    raise RpcError(
        f"the name {name} is taken. Choose another with -node, or, if that host is gone, run "
        f"`lictor cluster remove {name}` on a server{hint}"
    )


async def find_member(context: Context, name: str) -> Member | None:
    """Return the member with a name in lower case, unless it has left."""
    members = (member for member in await context.lan_members() if member.status is not Status.LEFT)
    return next((member for member in members if member.name.lower() == name), None)


async def _check_ports(context: Context, args: JoinRequest) -> None:
    """Raise RpcError unless this server can connect to the host's ports."""
    try:
        address = str(ipaddress.ip_address(args.address))
    except ValueError:
        raise RpcError("Address: must be an IP address") from None
    if len(args.ports or ()) > MAX_PORTS or not all(0 < port < 65536 for port in args.ports or ()):
        raise RpcError(f"Ports: must be at most {MAX_PORTS}, from 1 to 65535")
    for port in args.ports or ():
        if not await can_connect(address, port, DIAL_TIMEOUT):
            raise HostUnreachable.with_text(
                f"server {context.node_name} {HostUnreachable.TEXT} {format_address(address, port)}. Open "
                f"port {port} in the firewall, or choose another address with -bind, or behind NAT with -advertise"
            )


async def can_connect(address: str, port: int, seconds: float) -> bool:
    """Return whether this server can open a TCP connection in time."""
    try:
        async with asyncio.timeout(seconds):
            _, writer = await asyncio.open_connection(address, port)
    except OSError:
        return False
    writer.close()
    return True


@serialize_writes
async def _admit(context: Context, args: JoinRequest) -> None:
    """Count the use, then create the tokens. A repeated call, known by its secret, completes an earlier one."""
    acl = context.fsm.store.acl
    invitation = authenticate(context, args.invitation_id, args.invitation_secret)
    origin = f" (invitation {invitation.id})"
    token = agent_token(args.node, args.new_datacenter or context.datacenter, args.agent_secret)
    token = msgspec.structs.replace(token, description=token.description + origin)
    earlier, services = acl.token_by_secret(args.agent_secret), set(invitation.services or ())
    if earlier is None or (earlier.accessor_id, earlier.description) != (token.accessor_id, token.description):
        if await _check_admission(context, args):
            services.update(_list_services(context, args.node))
            tokens = await asyncio.to_thread(group_by_host, acl.tokens.snapshot())
            await delete_host_tokens(context, [item.accessor_id for item in tokens[args.node]])
            await propose(context, CommandType.DEREGISTER, DeregisterRequest(node=args.node))
        await store_invitation(context, msgspec.structs.replace(invitation, uses=invitation.uses + 1))
        await create_host_token(context, token)
    else:
        require_usable(context, msgspec.structs.replace(invitation, max_uses=0))  # This use is already counted.
        if acl.token(user_accessor(args.node))[0] is not None:
            return
    if invitation.role == SERVER:
        await delete_tombstones(context, args.node, args.node_id)
    if _needs_replication(context, args) and acl.token_by_secret(args.replication_secret) is None:
        await create_host_token(context, _replication_token(args))
    for sidecar in (sidecar_token(args.node, service) for service in sorted(services)):
        if sidecar.accessor_id not in acl.tokens:  # Not on first use: a snapshot from before that would lack it.
            await create_host_token(context, sidecar)
    await create_host_token(context, _user_token(args, sorted(services), origin))
    log.info("admitted a host: node=%s role=%s invitation=%s", args.node, invitation.role, invitation.id)


def _replication_token(args: JoinRequest) -> ACLToken:
    return ACLToken(
        accessor_id=replication_accessor(args.node),
        secret_id=args.replication_secret,
        description=f"Replication by {args.node}",
        policies=[ACLLink(id=GLOBAL_MANAGEMENT_ID)],
    )


def _user_token(args: JoinRequest, services: list[str], origin: str) -> ACLToken:
    return ACLToken(
        accessor_id=user_accessor(args.node),
        secret_id=args.user_secret,
        description=f"Commands on {args.node}{origin}",
        policies=[ACLLink(id=GLOBAL_MANAGEMENT_ID) if args.role == SERVER else ACLLink(name=HOST_POLICY)],
        service_identities=[ACLServiceIdentity(service_name=name) for name in services],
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
    return (existing or await create_host_token(context, token)).secret_id
