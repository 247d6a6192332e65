"""ACL: tokens and the bootstrap."""

import contextlib
import logging
from typing import Any

import msgspec

from model.acl.hashes import token_hash
from model.acl.identities import ANONYMOUS_ID, RESERVED_PREFIX, management_token
from model.acl.templates import templated_policies
from model.commands import CommandType
from model.errors import TOKEN_NOT_FOUND, ACLNotFound, BootstrapNotAllowed, PermissionDenied, RpcError
from model.go.durations import SECOND, format_duration
from model.go.time import GoTime
from model.names import AclName, ServiceName
from model.namespaces import ANY_NAMESPACE, check_name, resolve
from model.store import topics
from model.store.watches import Watch
from model.structs.acl import (
    ACLInitialTokenBootstrapRequest,
    ACLReplicationStatus,
    ACLToken,
    ACLTokenBatchDeleteRequest,
    ACLTokenBatchGetRequest,
    ACLTokenBatchResponse,
    ACLTokenBatchSetRequest,
    ACLTokenBootstrapRequest,
    ACLTokenDeleteRequest,
    ACLTokenGetRequest,
    ACLTokenListRequest,
    ACLTokenListResponse,
    ACLTokenListStub,
    ACLTokenResponse,
    ACLTokenSetRequest,
)
from model.structs.catalog_rpc import DCSpecificRequest
from model.uuids import uuid_problem
from server.compat.newer_fields import require_known_fields
from server.endpoints.acl.validation import (
    check_confined,
    check_enabled,
    check_links,
    generate_id,
    has_link,
    is_reserved,
    is_uuid,
    normalize_links,
    normalize_node_identities,
    normalize_service_identities,
    readable_rows,
    require_acl,
    require_batch_read,
    require_writable,
)
from server.query.authorizer import Authorizer, authorizer
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import confirm_leadership, propose
from server.state.acl import WRONG_RESET_INDEX, check_uuid, is_expired, method_key
from server.state.login_holds import is_held

log = logging.getLogger("lictor.acl")

HIDDEN_SECRET = "<hidden>"
_STUB_FIELDS = tuple(name for name in ACLTokenListStub.__struct_fields__ if name != "legacy")


@read("ACL.TokenRead")
def read_token(context: Context, args: ACLTokenGetRequest, watch: Watch | None) -> ACLTokenResponse:
    """Return one token: by its accessor, or by its secret, which needs no further permission."""
    check_enabled(context)
    acl = context.fsm.store.acl
    redacted = False
    if args.token_id_type == "secret":
        token = acl.token_by_secret(args.token_id)
        namespace = token.namespace if token else ""
        index = acl.token(token.accessor_id if token else "", watch, namespace)[1]
    else:
        namespace, authz = require_acl(context, args, "read", args.namespace)
        check_uuid(args.token_id, "token")
        token, index = acl.token(args.token_id, watch, namespace)
        redacted = not authz.allowed("acl", "write")
    if watch is not None:
        watch.track(topics.rights_in(namespace))
        if token is not None and is_held(context.fsm.store, token):
            watch.track(topics.METADATA)
    reply = ACLTokenResponse()
    if token is not None and context.acl.is_valid(token):
        token = _redact(token) if redacted else token
        reply = ACLTokenResponse(namespaced_token=token) if namespace else ACLTokenResponse(token=token)
        if args.expanded:
            reply = msgspec.structs.replace(
                context.acl.expand(token),
                agent_acl_default_policy=context.acl.settings.default_policy,
                agent_acl_down_policy=context.acl.settings.down_policy,
                resolved_by_agent=context.node_name,
            )
    return msgspec.structs.replace(reply, index=index, redacted=redacted, source_datacenter=context.datacenter)


def _redact(token: ACLToken) -> ACLToken:
    return msgspec.structs.replace(token, secret_id=HIDDEN_SECRET)


@read("ACL.TokenList")
def list_tokens(context: Context, args: ACLTokenListRequest, watch: Watch | None) -> ACLTokenListResponse:
    """Return all tokens, or those of a policy, a role or an auth method; secrets need write permission."""
    call = require_acl(context, args, "read", args.namespace, may_be_any=True)
    if sum(1 for criterion in (args.policy, args.role, args.service_name, args.auth_method) if criterion) > 1:
        raise RpcError("can only filter by one of policy, role, serviceName, or methodName at a time")
    for identifier in (args.policy, args.role):
        if identifier:
            check_uuid(identifier, "token")
    check_name(args.auth_method_namespace)
    acl = context.fsm.store.acl
    rows, index = acl.all_tokens(watch, call.namespace)
    tokens = readable_rows(call, rows)
    now = context.now_nanoseconds()
    matches = [  # The stored rows also have the links to deleted policies and roles.
        token
        for token in tokens
        if not is_expired(token, now)
        and (args.include_local if token.local else args.include_global)
        and (not args.policy or has_link((acl.tokens.get(token.accessor_id) or token).policies, args.policy))
        and (not args.role or has_link((acl.tokens.get(token.accessor_id) or token).roles, args.role))
        and (not args.service_name or _has_service_identity(token, args.service_name))
        and (not args.auth_method or _is_of_method(token, args))
    ]
    stubs = [_to_stub(token, call.authz) for token in matches]
    return ACLTokenListResponse(tokens=stubs, index=index, results_filtered_by_acls=len(tokens) < len(rows))


def _is_of_method(token: ACLToken, args: ACLTokenListRequest) -> bool:
    """Return whether the requested auth method issued a token; unless its namespace is named, any with that name."""
    namespace, name = method_key(token)
    return name == AclName(args.auth_method) and namespace == resolve(args.auth_method_namespace, namespace)


def _shows_secret(token: ACLToken, authz: Authorizer) -> bool:
    return authz.within(token.namespace).allowed("acl", "write")


def _has_service_identity(token: ACLToken, service: str) -> bool:
    return any(identity.service_name == ServiceName(service) for identity in token.service_identities or ())


def _to_stub(token: ACLToken, authz: Authorizer) -> ACLTokenListStub:
    fields: dict[str, Any] = {name: getattr(token, name) for name in _STUB_FIELDS}
    if not _shows_secret(token, authz):
        fields["secret_id"] = HIDDEN_SECRET
    return ACLTokenListStub(**fields)


@read("ACL.TokenBatchRead")
def read_tokens(context: Context, args: ACLTokenBatchGetRequest, watch: Watch | None) -> ACLTokenBatchResponse:
    """Return the tokens with these accessors that exist."""
    call = require_batch_read(context, args)
    acl = context.fsm.store.acl
    rows = [acl.token(accessor, watch, call.namespace) for accessor in args.accessor_ids or ()]
    now = context.now_nanoseconds()
    present = [token for token in readable_rows(call, (token for token, _ in rows)) if not is_expired(token, now)]
    tokens = [token if _shows_secret(token, call.authz) else _redact(token) for token in present]
    redacted = tokens != present if call.namespace == ANY_NAMESPACE else not call.authz.allowed("acl", "write")
    index = max((token_index for _, token_index in rows), default=0)
    return ACLTokenBatchResponse(tokens=tokens, redacted=redacted, index=index)


@write("ACL.TokenSet")
async def set_token(context: Context, args: ACLTokenSetRequest) -> ACLToken:
    """Create a token, or replace its permissions; returns it as it is stored."""
    namespace = require_writable(context, args, args.acl_token.namespace or args.namespace)
    token = msgspec.structs.replace(args.acl_token, namespace=namespace)
    for name, legacy in (("Rules", token.rules), ("Type", token.type)):
        if legacy:  # Only older agents send them. Dropping them would change the token's permissions.
            raise RpcError(f"Invalid Token: {name} is a field of legacy tokens, link Policies instead")
    if token.accessor_id and not args.create:
        return await _update(context, token)
    if namespace and (token.accessor_id or token.secret_id) and not authorizer(context, args).allowed("acl", "write"):
        # All namespaces share these IDs: the caller could probe for those of others, or take them first.
        raise PermissionDenied(
            "choosing an AccessorID or a SecretID needs permission 'acl:write' in namespace \"default\""
        )
    return await create_token(context, token)


async def create_token(context: Context, token: ACLToken, from_login: bool = False) -> ACLToken:
    """Create a token, with generated IDs unless it has some; returns it as it is stored. Raises RpcError.

    `from_login`: an auth method has verified it.
    """
    acl = context.fsm.store.acl
    accessor, secret = token.accessor_id, token.secret_id
    for name, custom_id in (("AccessorID", accessor), ("SecretID", secret)):
        if custom_id:
            _check_custom_id(context, name, custom_id)
    if (token.auth_method or token.auth_method_namespace) and not from_login:
        raise RpcError("AuthMethod field is disallowed outside of login")
    if token.service_account and not from_login:
        raise RpcError("ServiceAccount field is disallowed outside of login")
    now = context.now_nanoseconds()
    token = msgspec.structs.replace(
        token,
        accessor_id=accessor or generate_id(context, acl.tokens),
        secret_id=secret or generate_id(context, acl.tokens_by_secret),
        create_time=GoTime.from_unix_nanoseconds(now),
    )
    stored = await _store(context, msgspec.structs.replace(_with_expiration(context, token, now), modify_index=0))
    if stored is None:  # Another request was quicker.
        raise RpcError("Invalid Token: AccessorID is already in use")
    return stored


def _check_custom_id(context: Context, name: str, custom_id: str) -> None:
    """Raise RpcError unless a custom ID is valid for a new token."""
    acl = context.fsm.store.acl
    if not is_uuid(custom_id):
        raise RpcError(f"Invalid Token: {name} - not a valid UUID")
    if is_reserved(custom_id):
        raise RpcError(f'Invalid Token: {name} - UUIDs with the prefix "{RESERVED_PREFIX}" are reserved')
    if acl.tokens.stored_id(custom_id) in acl.tokens or acl.token_by_secret(custom_id) is not None:
        raise RpcError(f"Invalid Token: {name} is already in use")


def _with_expiration(context: Context, token: ACLToken, now: int) -> ACLToken:
    """Return the token with its TTL converted to an expiration time. Raises RpcError."""
    ttl, end = token.expiration_ttl, token.expiration_time
    if end is not None and end.is_zero:
        end = None
    if ttl < 0:
        raise RpcError(f"Token Expiration TTL '{format_duration(ttl)}' should be > 0")
    if ttl and end is not None:
        raise RpcError("Token Expiration TTL and Expiration Time cannot both be set")
    if ttl:
        end = GoTime.from_unix_nanoseconds(now + ttl)
    if end is not None:
        remaining = end.seconds * SECOND + end.nanoseconds - now
        minimum = context.acl.min_expiration
        if remaining < 0:
            raise RpcError("ExpirationTime cannot be before CreateTime")
        if remaining < minimum:
            duration = format_duration(remaining)
            raise RpcError(
                f"ExpirationTime cannot be less than {format_duration(minimum)} in the future (was {duration})"
            )
    return msgspec.structs.replace(token, expiration_ttl=0, expiration_time=end)


async def _update(context: Context, token: ACLToken) -> ACLToken:
    """Replace the permissions of a token; validates again whenever the token was changed concurrently."""
    while True:
        stored = await _store(context, _apply_update(context, token))
        if stored is not None:
            return stored


def _apply_update(context: Context, token: ACLToken) -> ACLToken:
    """Return the stored token with the update applied. Raises RpcError."""
    acl = context.fsm.store.acl
    if not is_uuid(token.accessor_id):
        raise RpcError("AccessorID is not a valid UUID")
    stored, _ = acl.token(token.accessor_id, namespace=token.namespace)
    if stored is None or is_expired(stored, context.now_nanoseconds()):
        raise RpcError(f'Cannot find token "{token.accessor_id}"')
    if token.secret_id not in ("", stored.secret_id):
        raise RpcError("Changing a token's SecretID is not permitted")
    if token.local != stored.local:
        raise RpcError(f"Cannot toggle local mode of {token.accessor_id}")
    method_namespace, _ = method_key(stored)
    is_same_namespace = resolve(token.auth_method_namespace, method_namespace) == method_namespace
    if token.auth_method not in ("", stored.auth_method) or not is_same_namespace:
        raise RpcError(f"Cannot change AuthMethod of {token.accessor_id}")
    if token.service_account not in ("", stored.service_account):
        raise RpcError(f"Cannot change ServiceAccount of {token.accessor_id}")
    if token.expiration_ttl or _expiration_instant(token) not in (None, _expiration_instant(stored)):
        raise RpcError(f"Cannot change expiration time of {token.accessor_id}")
    return msgspec.structs.replace(token, **{name: getattr(stored, name) for name in _IMMUTABLE_FIELDS})


def _expiration_instant(token: ACLToken) -> tuple[int, int] | None:
    """Return when a token expires, regardless of the time zone; None if it does not say."""
    end = token.expiration_time
    return None if end is None or end.is_zero else (end.seconds, end.nanoseconds)


_IMMUTABLE_FIELDS = (
    "accessor_id",
    "secret_id",
    "auth_method",
    "auth_method_namespace",
    "service_account",
    "create_time",
    "expiration_time",
    "modify_index",
)
"""The fields that an update preserves; the index ensures that it applies to the same state of the token."""


async def _store(context: Context, token: ACLToken) -> ACLToken | None:
    """Validate the links of a token, and write it; None when its modify index is no longer that of the stored
    one.

    Raises RpcError.
    """
    acl = context.fsm.store.acl
    services = normalize_service_identities(token.service_identities, "token")
    for identity in services or ():
        if token.local and identity.datacenters:
            name = identity.service_name
            raise RpcError(f'Service identity "{name}" cannot specify a list of datacenters on a local token')
    templated = templated_policies(token.templated_policies)
    check_confined(token)
    require_known_fields(context, token)
    for policy in templated or ():
        if token.local and policy.datacenters:
            raise RpcError(f"Templated policy {policy.template_name} cannot have Datacenters on a local token")
    check_links(token.policies, acl, "policy", token.namespace)
    check_links(token.roles, acl, "role", token.namespace)
    token = msgspec.structs.replace(
        token,
        policies=normalize_links(token.policies, acl, "policy", token.namespace),
        roles=normalize_links(token.roles, acl, "role", token.namespace),
        service_identities=services,
        node_identities=normalize_node_identities(token.node_identities, "token"),
        templated_policies=templated,
        rules="",
        type="",
    )
    token = msgspec.structs.replace(token, hash=token_hash(token))
    try:
        written = await propose(
            context, CommandType.ACL_TOKEN, ACLTokenBatchSetRequest(tokens=[token], cas=True), [token]
        )
    except RpcError as error:
        raise error.prefixed("Failed to apply token write request: ") from None
    if not written:
        return None
    stored, _ = context.fsm.store.acl.token(token.accessor_id, namespace=token.namespace)
    return stored or token


@write("ACL.TokenClone")
async def clone_token(context: Context, args: ACLTokenSetRequest) -> ACLToken:
    """Create another token with the same permissions."""
    namespace = require_writable(context, args, args.acl_token.namespace or args.namespace)
    check_uuid(args.acl_token.accessor_id, "token")
    original, _ = context.fsm.store.acl.token(args.acl_token.accessor_id, namespace=namespace)
    if original is None or is_expired(original, context.now_nanoseconds()):
        raise ACLNotFound.with_text(TOKEN_NOT_FOUND)
    if original.auth_method:
        raise RpcError("Cannot clone a token created from an auth method")
    clone = msgspec.structs.replace(
        original,
        accessor_id="",
        secret_id="",
        description=args.acl_token.description or original.description,
        hash=None,
        create_index=0,
        modify_index=0,
    )
    return await create_token(context, clone)


@write("ACL.TokenDelete")
async def delete_token(context: Context, args: ACLTokenDeleteRequest) -> str:
    """Delete a token; returns its accessor, "" when it does not exist."""
    namespace, _ = require_acl(context, args, "write", args.namespace)
    if args.token_id == ANONYMOUS_ID:
        raise RpcError("Delete operation not permitted on the anonymous token")
    if not is_uuid(args.token_id):
        raise RpcError("Accessor ID is missing or an invalid UUID")
    await confirm_leadership(context)
    token, _ = context.fsm.store.acl.token(args.token_id, namespace=namespace)
    if token is None:
        return ""
    if args.token == token.secret_id:
        raise RpcError("Deletion of the request's authorization token is not permitted")
    request = ACLTokenBatchDeleteRequest(token_ids=[token.accessor_id])
    await propose(context, CommandType.ACL_TOKEN_DELETE, request)
    return token.accessor_id


@write("ACL.BootstrapTokens")
async def bootstrap(context: Context, args: ACLInitialTokenBootstrapRequest) -> ACLToken:
    """Create the first management token: once, and again only when an operator has written the index to the
    reset file.
    """
    check_enabled(context)
    acl = context.fsm.store.acl
    last_index = acl.bootstrap_index()
    reset_index = _read_reset_index(context) if last_index else 0
    if last_index and not reset_index:
        raise BootstrapNotAllowed.with_text(f"{BootstrapNotAllowed.TEXT} (reset index: {last_index})")
    if reset_index != last_index:
        raise RpcError(f"{WRONG_RESET_INDEX} (specified {reset_index}, reset index: {last_index})")
    custom_secret = args.bootstrap_secret
    if custom_secret:
        if problem := uuid_problem(custom_secret):
            raise RpcError(problem)
        _check_custom_id(context, "SecretID", custom_secret)  # Before the reset file is used up.
    if reset_index and (reset_file := context.acl.settings.reset_file) is not None:
        with contextlib.suppress(OSError):
            reset_file.unlink()
    secret = custom_secret or generate_id(context, acl.tokens_by_secret)
    token = management_token(context.uuid(), secret, _BOOTSTRAP_TOKEN, context.now_nanoseconds())
    created = await propose(
        context, CommandType.ACL_BOOTSTRAP, ACLTokenBootstrapRequest(token=token, reset_index=reset_index)
    )
    assert isinstance(created, ACLToken)
    stored, _ = context.fsm.store.acl.token(created.accessor_id)
    log.info("ACL bootstrap completed")
    return stored or created


_BOOTSTRAP_TOKEN = "Bootstrap Token (Global Management)"


def _read_reset_index(context: Context) -> int:
    """Read the reset file; returns 0 when there is none, or its first word is no number."""
    path = context.acl.settings.reset_file
    if path is None:
        return 0
    try:
        with open(path, "rb") as file:
            words = file.read(64).split()
    except FileNotFoundError:
        return 0
    except OSError as error:
        log.error("failed to read bootstrap reset file: %s", error.strerror)
        return 0
    if not words or not words[0].isdigit():
        log.error("failed to parse the bootstrap reset index in %s", path.name)
        return 0
    return int(words[0])


@write("ACL.ReplicationStatus")
async def replication_status(context: Context, args: DCSpecificRequest) -> ACLReplicationStatus:
    """Return the progress of the replication from the primary datacenter."""
    check_enabled(context)
    return context.acl.replication
