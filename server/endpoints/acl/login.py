"""ACL: login, which exchanges an external credential for a token, and logout, which deletes such a token."""

import asyncio
import logging
from collections.abc import Callable
from typing import Any

import msgspec

from model.commands import CommandType
from model.errors import ACLNotFound, AuthMethodNotFound, InvalidLogin, PermissionDenied, RpcError
from model.go.json import encode_json
from model.go.text import go_quote
from model.namespaces import Stored, check_name, spelled, stored
from model.store.watches import Watch
from model.structs.acl import (
    ACLAuthMethod,
    ACLAuthMethodListRequest,
    ACLAuthMethodListResponse,
    ACLAuthMethodListStub,
    ACLBindingRule,
    ACLLink,
    ACLLoginRequest,
    ACLLogoutRequest,
    ACLNodeIdentity,
    ACLOIDCAuthURLRequest,
    ACLOIDCAuthURLResponse,
    ACLOIDCCallbackRequest,
    ACLOIDCToken,
    ACLServiceIdentity,
    ACLTemplatedPolicy,
    ACLTemplatedPolicyVariables,
    ACLToken,
    ACLTokenBatchDeleteRequest,
)
from server.acl.login.binding import NODE, POLICY, ROLE, SERVICE, TEMPLATED_POLICY, Binding, compute_bindings
from server.acl.login.errors import InvalidSettings, LoginRefused
from server.acl.login.identity import Identity
from server.acl.login.oidc import LoginAttempt
from server.acl.login.oidc_settings import OIDC
from server.endpoints.acl.tokens import create_token
from server.endpoints.acl.validation import check_logins_enabled
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import propose
from server.state.acl import Acl
from server.state.login_holds import find_hold

log = logging.getLogger("lictor.acl")

_LOGIN_DESCRIPTION = "token created via login"
MAX_META = 64 << 10
"""Maximum size of a login's metadata, in bytes."""
MAX_QUICK_RULES, MAX_QUICK_TEXT = 16, 2048
"""Up to this many binding rules, with this many characters in them and in the claims, need no thread."""


@write("ACL.Login")
async def login(context: Context, args: ACLLoginRequest) -> ACLToken:
    """Create a token for a credential of an auth method, with the permissions that the binding rules grant."""
    check_logins_enabled(context)
    auth = args.auth
    if auth is None:
        raise InvalidLogin("Missing auth parameters")
    if args.token:
        raise RpcError("do not provide a token when logging in")
    method = _find_method(context, auth.auth_method, auth.namespace or args.namespace)
    description = _token_description(auth.meta)
    try:
        identity = await context.credentials.verify(method, auth.bearer_token)
    except (LoginRefused, InvalidSettings) as error:
        raise RpcError(str(error)) from None
    return await _create_login_token(context, method, identity, description)


async def _create_login_token(
    context: Context, method: ACLAuthMethod, identity: Identity, description: str
) -> ACLToken:
    """Create the token for a verified identity; its roles and policies are those of the token's namespace."""
    from server.acl.login.namespace_binding import token_namespace

    try:
        # The method and its rules may have changed during the verification.
        method = _current_method(context, method)
        rules, _ = context.fsm.store.acl.binding_rules(method.name, namespace=method.namespace)

        def bind() -> tuple[list[Binding], Stored]:
            return compute_bindings(rules, identity), token_namespace(method, identity)

        # The Kubernetes controller writes one for each service: parsing thousands of selectors takes a while.
        bindings, namespace = bind() if _is_quick_to_bind(method, rules, identity) else await asyncio.to_thread(bind)
    except (LoginRefused, InvalidSettings) as error:
        raise RpcError(str(error)) from None
    if bindings:
        context.fsm.store.namespaces.require_writable(namespace)
    granted_bindings = _existing_bindings(context.fsm.store.acl, bindings, namespace)
    if not granted_bindings:
        raise PermissionDenied()
    token = ACLToken(
        description=description,
        local=method.token_locality != "global",
        namespace=namespace,
        auth_method=method.name,
        auth_method_namespace=spelled(method.namespace) if method.namespace != namespace else "",
        service_account="" if method.namespace else identity.account,
        expiration_ttl=method.max_token_ttl,
        policies=[ACLLink(name=binding.name) for binding in granted_bindings if binding.kind == POLICY] or None,
        roles=[ACLLink(name=binding.name) for binding in granted_bindings if binding.kind == ROLE] or None,
        service_identities=[
            ACLServiceIdentity(service_name=binding.name) for binding in granted_bindings if binding.kind == SERVICE
        ]
        or None,
        node_identities=[
            ACLNodeIdentity(node_name=binding.name, datacenter=context.datacenter)
            for binding in granted_bindings
            if binding.kind == NODE
        ]
        or None,
        templated_policies=[
            ACLTemplatedPolicy(
                template_name=binding.name, template_variables=ACLTemplatedPolicyVariables(name=binding.variable)
            )
            for binding in granted_bindings
            if binding.kind == TEMPLATED_POLICY
        ]
        or None,
    )
    created = await create_token(context, token, from_login=True)
    log.info("created a token for a login: accessor=%s auth_method=%s", created.accessor_id, method.name)
    return created


def _is_quick_to_bind(method: ACLAuthMethod, rules: list[ACLBindingRule], identity: Identity) -> bool:
    """Return whether there are so few rules and claims that handing them to a thread would cost more."""
    if len(rules) > MAX_QUICK_RULES or method.namespace_rules:
        return False
    selectors = "".join(rule.selector for rule in rules)
    if "matches" in selectors:  # Even a short pattern may be slow to compile.
        return False
    templates = [rule.bind_name + (rule.bind_vars.name if rule.bind_vars else "") for rule in rules]
    return len(selectors) + sum(map(len, templates)) + len(repr(identity.fields)) <= MAX_QUICK_TEXT


def _login_namespace(context: Context, named: str) -> Stored:
    """Return the stored form of the namespace that a login names; there is no token to take it from."""
    namespace = stored(named)
    check_name(namespace)
    if namespace:
        context.fsm.store.namespaces.require_enabled("log in without a namespace")
    return namespace


def _find_method(context: Context, name: str, named_namespace: str) -> ACLAuthMethod:
    method, _ = context.fsm.store.acl.method(name, namespace=_login_namespace(context, named_namespace))
    if method is None:
        raise AuthMethodNotFound.with_text(f"{AuthMethodNotFound.TEXT} {go_quote(name)} not found")
    if not method.namespace and find_hold(context.fsm.store, method.name):
        raise RpcError(f"the auth method {go_quote(name)} is on hold until its controller has repaired the state")
    return method


def _current_method(context: Context, method: ACLAuthMethod) -> ACLAuthMethod:
    """Return the current auth method, if its type and settings are those that verified the credential."""
    current = _find_method(context, method.name, method.namespace)
    if (current.type, current.config, current.create_index) != (method.type, method.config, method.create_index):
        raise RpcError(f"the auth method {go_quote(method.name)} has changed during the login: log in again")
    return current


def _existing_bindings(acl: Acl, granted_bindings: list[Binding], namespace: Stored) -> list[Binding]:
    """Return the bindings without roles that do not exist."""
    look_up: dict[str, Callable[..., tuple[Any, int]]] = {ROLE: acl.role_by_name, POLICY: acl.policy_by_name}
    return [
        binding
        for binding in granted_bindings
        if binding.kind not in look_up or look_up[binding.kind](binding.name, namespace=namespace)[0] is not None
    ]


def _token_description(meta: dict[str, str] | None, prefix: str = _LOGIN_DESCRIPTION) -> str:
    if not meta:
        return prefix
    text = encode_json(dict(sorted(meta.items()))).decode()
    if len(text) > MAX_META:
        raise InvalidLogin(f"Meta is longer than {MAX_META} bytes")
    return f"{prefix}: {text}"


@read("ACL.OIDCAuthMethods")
def oidc_methods(context: Context, args: ACLAuthMethodListRequest, watch: Watch | None) -> ACLAuthMethodListResponse:
    """Return the auth methods for interactive logins, for a page that has no token yet: only their names."""
    check_logins_enabled(context)
    methods, index = context.fsm.store.acl.all_methods(watch, _login_namespace(context, args.namespace))
    names = [
        ACLAuthMethodListStub(name=method.name, display_name=method.display_name, type=OIDC, namespace=method.namespace)
        for method in methods
        if method.type == OIDC
    ]
    return ACLAuthMethodListResponse(auth_methods=names, index=index)


@write("ACL.OIDCAuthURL")
async def oidc_auth_url(context: Context, args: ACLOIDCAuthURLRequest) -> ACLOIDCAuthURLResponse:
    """Return the URL at which a user logs in with an auth method's OpenID provider."""
    check_logins_enabled(context)
    auth = args.auth
    if auth is None:
        raise RpcError("Invalid OIDC request: Missing auth parameters")
    for name, value in (("RedirectURI", auth.redirect_uri), ("ClientNonce", auth.client_nonce)):
        if not value:
            raise RpcError(f"Invalid OIDC request: Missing {name}")
    started_login = LoginAttempt(auth.auth_method, auth.redirect_uri, auth.client_nonce, auth.meta)
    method = _find_method(context, auth.auth_method, auth.namespace or args.namespace)
    try:
        url = await context.credentials.authorization_url(method, started_login)
    except (LoginRefused, InvalidSettings) as error:
        raise RpcError(str(error)) from None
    return ACLOIDCAuthURLResponse(auth_url=url)


@write("ACL.OIDCCallback")
async def oidc_callback(context: Context, args: ACLOIDCCallbackRequest) -> ACLOIDCToken:
    """Create a token for a user who logged in at an OpenID provider, with the permissions that the binding rules
    grant.
    """
    check_logins_enabled(context)
    auth = args.auth
    if auth is None:
        raise RpcError("Invalid OIDC request: Missing auth parameters")
    method = _find_method(context, auth.auth_method, auth.namespace or args.namespace)
    try:
        identity, meta, logout_url = await context.credentials.verify_code(
            method, auth.state, auth.code, auth.client_nonce
        )
    except (LoginRefused, InvalidSettings) as error:
        raise RpcError(str(error)) from None
    description = _token_description(meta, "token created via OIDC login")
    token = await _create_login_token(context, method, identity, description)
    return ACLOIDCToken(**msgspec.structs.asdict(token), idp_logout_url=logout_url)


@write("ACL.Logout")
async def logout(context: Context, args: ACLLogoutRequest) -> bool:
    """Delete the token of this request, which a login has created; a global one in the primary datacenter."""
    check_logins_enabled(context)
    if not args.token:
        raise ACLNotFound()
    if args.token in context.acl.configured_tokens:
        raise PermissionDenied("token wasn't created via login")
    known = context.fsm.store.acl.token_by_secret(args.token)
    if context.acl.is_secondary and (known is None or not known.local):
        # Only the leader can decide this: a follower may not have a new local token yet.
        for_primary = msgspec.structs.replace(args, datacenter=context.acl.settings.primary_datacenter)
        return bool(await context.call("ACL.Logout", for_primary))
    token = context.acl.token(args.token)
    if not token.auth_method:
        raise PermissionDenied("token wasn't created via login")
    await propose(context, CommandType.ACL_TOKEN_DELETE, ACLTokenBatchDeleteRequest(token_ids=[token.accessor_id]))
    return True
