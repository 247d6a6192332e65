"""Decides which calls a datacenter passes on to another, by `model.methods.ServedBy`."""

import functools
import logging
from typing import TypeVar

import msgspec

from mesh.exports import ONLY_IN_PRIMARY
from model.codec.wire import Wire
from model.errors import RpcError
from model.feature_gates import SHARED_EXPORTS
from model.methods import METHODS, ServedBy
from model.structs.acl import ACLTokenDeleteRequest, ACLTokenGetRequest, ACLTokenListRequest, ACLTokenSetRequest
from model.structs.config_entries import ExportedServicesConfigEntry
from model.structs.config_rpc import ConfigDocumentsRequest, ConfigEntryRequest
from server.query.context import Context
from server.state.feature_gates import is_enabled

log = logging.getLogger("lictor.acl")

W = TypeVar("W", bound=Wire)


def check_forwardable(context: Context, name: str, datacenter: str) -> None:
    """Raise RpcError if a call for another datacenter must not be passed on."""
    if name in METHODS and METHODS[name].served_by is ServedBy.RECEIVER:
        raise RpcError(f"mismatched datacenter: the agent is in {datacenter}, this server in {context.datacenter}")


def without_local_token(context: Context, args: W) -> W:
    """Return the arguments of a call for another datacenter, where a local token has the anonymous one's rights."""
    token = context.fsm.store.acl.token_by_secret(getattr(args, "token", ""))
    if token is None or not token.local:
        return args
    if context.acl.is_local("") and not context.acl.authorizer("").allowed_some("service", "read"):
        _warn_of_local_token(token.accessor_id)
    return msgspec.structs.replace(args, token="")


@functools.lru_cache(4096)
def _warn_of_local_token(accessor: str) -> None:
    """Say once why a token finds nothing in other datacenters; its caller only gets empty lists."""
    log.warning("a local token is anonymous in other datacenters, and sees no services there: accessorID=%s", accessor)


def is_for_primary(context: Context, name: str, args: Wire) -> bool:
    """Return whether the primary datacenter serves a call that has reached a secondary one."""
    method = METHODS.get(name)
    if method is None or method.served_by in (ServedBy.REQUESTED, ServedBy.RECEIVER):
        return False
    if method.service == "ACL" and not context.acl.is_secondary:
        return False  # ACLs are disabled here, which the endpoint reports.
    if method.served_by is ServedBy.TOKEN_OWNER:
        return _changes_global_token(context, name, args)
    if method.served_by is ServedBy.TOKEN_HOLDER:
        return not context.acl.settings.token_replication and not _reads_local_tokens(context, args)
    return True


def address_to_primary(context: Context, args: Wire) -> Wire:
    """Return the arguments with which a call is passed on.

    What belongs to the primary datacenter alone, its local tokens and its exports, stays out of reach. Raises RpcError
    for a change of the exports.
    """
    args = msgspec.structs.replace(args, datacenter=context.primary_datacenter)
    if isinstance(args, ACLTokenListRequest):
        return msgspec.structs.replace(args, include_local=False, include_global=True)
    if is_enabled(context.fsm.store, SHARED_EXPORTS):
        return args
    if isinstance(args, ConfigEntryRequest) and isinstance(args.entry, ExportedServicesConfigEntry):
        raise RpcError(ONLY_IN_PRIMARY)
    if isinstance(args, ConfigDocumentsRequest):  # Only the primary datacenter parses them.
        return msgspec.structs.replace(args, refuses_exports=True)
    return args


def _changes_global_token(context: Context, method: str, args: Wire) -> bool:
    """Return whether a write is about a global token; one that this datacenter lacks can only be global."""
    if isinstance(args, ACLTokenSetRequest) and method == "ACL.TokenSet":
        return not args.acl_token.local
    accessor = ""
    if isinstance(args, ACLTokenSetRequest):  # A clone is local if the original is.
        accessor = args.acl_token.accessor_id
    elif isinstance(args, ACLTokenDeleteRequest):
        accessor = args.token_id
    if not accessor:
        return False  # The leader passes a logout on itself: a follower may not have a new local token yet.
    tokens = context.fsm.store.acl.tokens
    token = tokens.get(tokens.stored_id(accessor))
    return token is None or not token.local


def _reads_local_tokens(context: Context, args: Wire) -> bool:
    """Return whether a datacenter without token replication answers a read itself; it may have local tokens."""
    tokens = context.fsm.store.acl.tokens
    if isinstance(args, ACLTokenListRequest):  # Each datacenter has its own auth methods.
        return any(token.local for token in tokens) or bool(args.auth_method)
    if not isinstance(args, ACLTokenGetRequest):
        return False
    if args.token_id_type == "secret":
        return context.acl.is_local(args.token_id)
    token = tokens.get(tokens.stored_id(args.token_id))
    return token is not None and token.local
