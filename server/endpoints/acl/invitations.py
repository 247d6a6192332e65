"""Cluster: creating, listing and revoking invitations. They are rows of the system metadata."""

import hashlib
import hmac
import secrets
import ssl

import msgspec

from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import PermissionDenied, RpcError
from model.go.durations import SECOND
from model.go.json import decode_json, encode_json
from model.go.time import GoTime
from model.invitations import CLIENT, MAX_ADDRESSES, SERVER, InvitationText, fingerprint
from model.store.watches import Watch
from model.structs.acl import ACLPolicy, ACLPolicySetRequest, ACLServiceIdentity
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.cluster import (
    CreatedInvitation,
    IndexedInvitations,
    Invitation,
    InvitationRequest,
    RevokeInvitationRequest,
)
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.acl.agent_offers import JoinOffer
from server.compat.older_servers import require_current_servers
from server.endpoints.acl.validation import check_enabled, normalize_service_identities
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import propose, serialize_writes

PREFIX = "lictor-invitation/"
MAX_INVITATIONS = 1000
MAX_SERVICES = 100
MAX_TTL = 365 * 24 * 3600 * SECOND
HOST_POLICY = "cluster-host"
"""The policy of the token for the commands on a client."""
_HOST_RULES = """\
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service_prefix "" { policy = "read" }
operator = "read"
"""
_ASK_AGAIN = "Create a new one with `lictor cluster invite` on a server"


class StoredInvitation(Invitation, frozen=True):
    """An invitation with the SHA-256 of its secret, and the state's index at its creation."""

    secret_hash: str = ""
    index: int = 0


def require_offer(context: Context) -> JoinOffer:
    """Return what this server gives to new hosts. Raises RpcError if it admits none."""
    if context.join_offer is None:
        raise RpcError(
            f"server {context.node_name} admits no hosts by invitation: that needs the settings that `lictor cluster "
            "init` writes (ACLs, encrypt, auto_encrypt.allow_tls and tls.internal_rpc.ca_key_file)"
        )
    if context.datacenter != context.primary_datacenter and not context.acl.settings.token_replication:
        raise RpcError(f"server {context.node_name} admits no hosts by invitation without acl.enable_token_replication")
    return context.join_offer


@write("Cluster.Invite")
async def invite(context: Context, args: InvitationRequest) -> CreatedInvitation:
    """Create an invitation. One for a server is worth a management token, so all of them need `acl:write`."""
    check_enabled(context)
    authorizer(context, args).require("acl", "write")
    require_offer(context)
    if args.role not in (SERVER, CLIENT):
        raise RpcError(f"Role: must be {SERVER} or {CLIENT}")
    if not 0 < args.ttl <= MAX_TTL:
        raise RpcError("TTL: must be positive, and at most a year (8760h)")
    if args.max_uses < 0:
        raise RpcError("MaxUses: must not be negative")
    if args.services and args.role == SERVER:
        raise RpcError("Services: only for clients; the token on a server may run all services")
    if args.segment or args.no_gossip:
        if args.role == SERVER or (args.segment and args.no_gossip):
            raise RpcError("Segment, NoGossip: only for clients, and only one of them")
        require_current_servers(context, "invitations with Segment or NoGossip", LogFormat.RELEASE_0_8)
    if len(args.services or ()) > MAX_SERVICES:
        raise RpcError(f"Services: at most {MAX_SERVICES}")
    normalize_service_identities([ACLServiceIdentity(service_name=name) for name in args.services or ()], "invitation")
    if args.role == CLIENT and context.fsm.store.acl.policy_by_name(HOST_POLICY)[0] is None:
        policy = ACLPolicy(name=HOST_POLICY, description="For the commands on invited clients", rules=_HOST_RULES)
        try:
            await context.call(
                "ACL.PolicySet",
                ACLPolicySetRequest(policy=policy, datacenter=context.primary_datacenter, token=args.token),
            )
        except RpcError:
            if context.fsm.store.acl.policy_by_name(HOST_POLICY)[0] is None:  # Otherwise another call was quicker.
                raise
    return await _create(context, args)


@serialize_writes
async def _create(context: Context, args: InvitationRequest) -> CreatedInvitation:
    addresses = sorted(context.join_addresses(args.segment, is_rpc=True))
    existing = _list_stored(context)
    ended = [item for item in existing if _find_end(context, item)]
    if len(existing) - len(ended) >= MAX_INVITATIONS:
        raise RpcError(f"there are already {MAX_INVITATIONS} invitations: revoke some first")
    for item in ended:
        await _delete(context, item.id)
    while _find_stored(context, invitation_id := secrets.token_hex(4)) is not None:
        pass
    secret = secrets.token_hex(16)
    stored = StoredInvitation(
        id=invitation_id,
        role=args.role,
        services=sorted(set(args.services or ())),
        expiration_time=GoTime.from_unix_nanoseconds(context.now_nanoseconds() + args.ttl),
        max_uses=args.max_uses,
        replace=args.replace,
        segment=args.segment,
        no_gossip=args.no_gossip,
        secret_hash=_hash(secret),
        index=context.fsm.store.indexes.highest(),
    )
    await store_invitation(context, stored)
    authority = fingerprint(ssl.PEM_cert_to_DER_cert(require_offer(context).authority))
    text = InvitationText(args.role, tuple(addresses[:MAX_ADDRESSES]), authority, invitation_id, secret)
    return CreatedInvitation(**msgspec.structs.asdict(_without_hash(stored)), text=text.format())


@read("Cluster.ListInvitations")
def list_invitations(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedInvitations:
    """Return the invitations that can still be used."""
    check_enabled(context)
    authorizer(context, args).require("acl", "read")
    _, index = context.fsm.store.metadata.list_all(watch)
    usable = [_without_hash(item) for item in _list_stored(context) if not _find_end(context, item)]
    return IndexedInvitations(invitations=sorted(usable, key=lambda item: item.expiration_time), index=index)


@write("Cluster.Revoke")
async def revoke(context: Context, args: RevokeInvitationRequest) -> bool:
    """Delete an invitation; returns whether it existed. Hosts that have used it stay."""
    check_enabled(context)
    authorizer(context, args).require("acl", "write")
    return await _revoke(context, args.id)


@serialize_writes
async def _revoke(context: Context, invitation_id: str) -> bool:
    if _find_stored(context, invitation_id) is None:
        return False
    await _delete(context, invitation_id)
    return True


def authenticate(context: Context, invitation_id: str, secret: str) -> StoredInvitation:
    """Return the invitation with this secret, even if it has ended. Raises PermissionDenied."""
    stored = _find_stored(context, invitation_id)
    if stored is None or not hmac.compare_digest(stored.secret_hash, _hash(secret)):
        raise PermissionDenied(f"the invitation is unknown: it was revoked or has ended. {_ASK_AGAIN}")
    return stored


def require_usable(context: Context, invitation: Invitation) -> None:
    """Raise PermissionDenied if an invitation has expired or is used up."""
    if end := _find_end(context, invitation):
        raise PermissionDenied(f"the invitation {end}. {_ASK_AGAIN}")


async def store_invitation(context: Context, invitation: StoredInvitation) -> None:
    """Write an invitation; the caller is serialized by `serialize_writes`."""
    entry = SystemMetadataEntry(key=PREFIX + invitation.id, value=encode_json(invitation).decode())
    await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="upsert", entry=entry))


def _find_end(context: Context, invitation: Invitation) -> str:
    """Return why an invitation cannot be used any more; "" if it can."""
    if invitation.expiration_time.unix <= context.now_nanoseconds() / SECOND:
        return f"expired at {GoTime(invitation.expiration_time.seconds).rfc3339()}"
    return "is used up" if 0 < invitation.max_uses <= invitation.uses else ""


def _find_stored(context: Context, invitation_id: str) -> StoredInvitation | None:
    value = context.fsm.store.metadata.value(PREFIX + invitation_id)
    return _decode(value) if value else None


def _list_stored(context: Context) -> list[StoredInvitation]:
    return [_decode(row.value) for row in context.fsm.store.metadata.list_all()[0] if row.key.startswith(PREFIX)]


def _decode(value: str) -> StoredInvitation:
    return decode_json(StoredInvitation, value.encode(), unknown="ignore")


async def _delete(context: Context, invitation_id: str) -> None:
    entry = SystemMetadataEntry(key=PREFIX + invitation_id)
    await propose(context, CommandType.SYSTEM_METADATA, SystemMetadataRequest(op="delete", entry=entry))


def _without_hash(stored: StoredInvitation) -> Invitation:
    return Invitation(**{name: getattr(stored, name) for name in Invitation.__struct_fields__})


def _hash(secret: str) -> str:
    return hashlib.sha256(secret.encode(errors="replace")).hexdigest()
