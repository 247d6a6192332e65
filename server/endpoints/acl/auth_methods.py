"""ACL: auth methods and binding rules."""

import re

import msgspec

from model.commands import CommandType
from model.errors import RpcError
from model.go.durations import format_duration
from model.go.text import go_quote
from model.store.watches import Watch
from model.structs.acl import (
    ACLAuthMethod,
    ACLAuthMethodBatchDeleteRequest,
    ACLAuthMethodBatchSetRequest,
    ACLAuthMethodDeleteRequest,
    ACLAuthMethodGetRequest,
    ACLAuthMethodListRequest,
    ACLAuthMethodListResponse,
    ACLAuthMethodListStub,
    ACLAuthMethodResponse,
    ACLAuthMethodSetRequest,
    ACLBindingRule,
    ACLBindingRuleBatchDeleteRequest,
    ACLBindingRuleBatchSetRequest,
    ACLBindingRuleDeleteRequest,
    ACLBindingRuleGetRequest,
    ACLBindingRuleListRequest,
    ACLBindingRuleListResponse,
    ACLBindingRuleResponse,
    ACLBindingRuleSetRequest,
)
from server.acl.login.binding import check_rule
from server.acl.login.errors import InvalidRule, InvalidSettings
from server.acl.login.oidc_settings import OIDC, hide_private_key
from server.compat.newer_fields import require_known_fields
from server.endpoints.acl.tokens import HIDDEN_SECRET
from server.endpoints.acl.validation import (
    check_logins_enabled,
    generate_id,
    is_uuid,
    readable_rows,
    require_acl,
    require_writable,
)
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import propose, serialize_writes, write_metadata
from server.state.acl import check_uuid
from server.state.login_holds import hold_key

_METHOD_NAME = re.compile(r"[A-Za-z0-9\-_]{1,128}", re.ASCII)
_STUB_FIELDS = ACLAuthMethodListStub.__struct_fields__


@read("ACL.AuthMethodRead")
def read_method(context: Context, args: ACLAuthMethodGetRequest, watch: Watch | None) -> ACLAuthMethodResponse:
    """Return one auth method by its name. Its private key is hidden whenever token secrets are."""
    check_logins_enabled(context)
    namespace, authz = require_acl(context, args, "read", args.namespace)
    method, index = context.fsm.store.acl.method(args.auth_method_name, watch, namespace)
    if method is not None and method.type == OIDC and not authz.allowed("acl", "write"):
        method = msgspec.structs.replace(method, config=hide_private_key(method.config, HIDDEN_SECRET))
    return ACLAuthMethodResponse(auth_method=method, index=index)


@read("ACL.AuthMethodList")
def list_methods(context: Context, args: ACLAuthMethodListRequest, watch: Watch | None) -> ACLAuthMethodListResponse:
    """Return all auth methods by name, without their settings."""
    check_logins_enabled(context)
    call = require_acl(context, args, "read", args.namespace, may_be_any=True)
    rows, index = context.fsm.store.acl.all_methods(watch, call.namespace)
    methods = readable_rows(call, rows)
    stubs = [ACLAuthMethodListStub(**{name: getattr(method, name) for name in _STUB_FIELDS}) for method in methods]
    return ACLAuthMethodListResponse(auth_methods=stubs, index=index, results_filtered_by_acls=len(stubs) < len(rows))


@write("ACL.AuthMethodSet")
async def set_method(context: Context, args: ACLAuthMethodSetRequest) -> ACLAuthMethod:
    """Create or replace an auth method, and return it as it is stored. The provider of its keys is queried once."""
    check_logins_enabled(context)
    namespace = require_writable(context, args, args.auth_method.namespace or args.namespace)
    method = _validate_method(context, msgspec.structs.replace(args.auth_method, namespace=namespace))
    try:
        await context.credentials.check_reachable(method.type, method.config)
    except InvalidSettings as error:
        raise RpcError(f"Invalid Auth Method: {error}") from None
    async with context.edits:
        _validate_method(context, method)  # It may have been created or deleted meanwhile.
        try:
            await propose(
                context, CommandType.ACL_AUTH_METHOD, ACLAuthMethodBatchSetRequest(auth_methods=[method]), [method]
            )
        except RpcError as error:
            raise error.prefixed("Failed to apply auth method upsert request: ") from None
    return context.fsm.store.acl.method(method.name, namespace=namespace)[0] or method


def _validate_method(context: Context, method: ACLAuthMethod) -> ACLAuthMethod:
    """Validate an auth method, and return it with the type of the one that it replaces. Raises RpcError."""
    if not method.name:
        raise RpcError("Invalid Auth Method: no Name is set")
    if not _METHOD_NAME.fullmatch(method.name):
        raise RpcError("Invalid Auth Method: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")
    existing, _ = context.fsm.store.acl.method(method.name, namespace=method.namespace)
    if existing is not None:
        if method.type not in ("", existing.type):
            raise RpcError("the Type field of an Auth Method is immutable")
        method = msgspec.structs.replace(method, type=existing.type)
    if method.max_token_ttl:
        minimum, max_ttl = context.acl.min_expiration, format_duration(method.max_token_ttl)
        if method.max_token_ttl < minimum:
            raise RpcError(f"MaxTokenTTL {max_ttl} cannot be less than {format_duration(minimum)}")
    if method.token_locality not in ("", "local", "global"):
        raise RpcError("Invalid Auth Method: TokenLocality should be one of 'local' or 'global'")
    if method.token_locality == "global" and context.acl.is_secondary:
        raise RpcError("Invalid Auth Method: TokenLocality 'global' can only be used in the primary datacenter")
    from server.acl.login.namespace_binding import check_namespace_binding
    from server.acl.login.verifier import check_settings

    has_namespaces = context.fsm.store.namespaces.enabled
    try:
        check_namespace_binding(method, check_settings(method.type, method.config, has_namespaces), has_namespaces)
    except InvalidSettings as error:
        raise RpcError(f"Invalid Auth Method: {error}") from None
    require_known_fields(context, method)
    return method


@write("ACL.AuthMethodDelete")
@serialize_writes
async def delete_method(context: Context, args: ACLAuthMethodDeleteRequest) -> bool:
    """Delete an auth method, its binding rules and the tokens of its logins; False when it does not exist."""
    check_logins_enabled(context)
    namespace, _ = require_acl(context, args, "write", args.namespace)
    existing, _ = context.fsm.store.acl.method(args.auth_method_name, namespace=namespace)
    if existing is None:
        return False
    request = ACLAuthMethodBatchDeleteRequest(auth_method_names=[existing.name], namespace=namespace)
    await propose(context, CommandType.ACL_AUTH_METHOD_DELETE, request)
    if not namespace:  # No controller may be left to end a hold on a later method of this name.
        await write_metadata(context, hold_key(existing.name), "")
    return True


@read("ACL.BindingRuleRead")
def read_rule(context: Context, args: ACLBindingRuleGetRequest, watch: Watch | None) -> ACLBindingRuleResponse:
    """Return one binding rule by its ID."""
    check_logins_enabled(context)
    namespace, _ = require_acl(context, args, "read", args.namespace)
    check_uuid(args.binding_rule_id, "binding rule")
    rule, index = context.fsm.store.acl.binding_rule(args.binding_rule_id, watch, namespace)
    return ACLBindingRuleResponse(binding_rule=rule, index=index)


@read("ACL.BindingRuleList")
def list_rules(context: Context, args: ACLBindingRuleListRequest, watch: Watch | None) -> ACLBindingRuleListResponse:
    """Return all binding rules, or those of an auth method."""
    check_logins_enabled(context)
    call = require_acl(context, args, "read", args.namespace, may_be_any=True)
    rows, index = context.fsm.store.acl.binding_rules(args.auth_method, watch, call.namespace)
    rules = readable_rows(call, rows)
    is_filtered = len(rules) < len(rows) and not args.auth_method  # It must not confirm a guessed name.
    return ACLBindingRuleListResponse(binding_rules=rules, index=index, results_filtered_by_acls=is_filtered)


@write("ACL.BindingRuleSet")
@serialize_writes
async def set_rule(context: Context, args: ACLBindingRuleSetRequest) -> ACLBindingRule:
    """Create or replace a binding rule, and return it as it is stored."""
    check_logins_enabled(context)
    namespace = require_writable(context, args, args.binding_rule.namespace or args.namespace)
    acl = context.fsm.store.acl
    rule = msgspec.structs.replace(args.binding_rule, namespace=namespace)
    if rule.id:
        if not is_uuid(rule.id):
            raise RpcError("Binding Rule ID invalid UUID")
        existing, _ = acl.binding_rule(rule.id, namespace=namespace)
        if existing is None:
            raise RpcError(f"cannot find binding rule {rule.id}")
        if rule.auth_method not in ("", existing.auth_method):
            raise RpcError("the AuthMethod field of an Binding Rule is immutable")
        rule = msgspec.structs.replace(rule, id=existing.id, auth_method=existing.auth_method)
    else:
        rule = msgspec.structs.replace(rule, id=generate_id(context, acl.rules))
    if not rule.auth_method:
        raise RpcError("Invalid Binding Rule: no AuthMethod is set")
    method, _ = acl.method(rule.auth_method, namespace=namespace)
    if method is None:
        raise RpcError(f"cannot find auth method with name {go_quote(rule.auth_method)}")
    from server.acl.login.verifier import check_settings

    try:
        check_rule(rule, check_settings(method.type, method.config))
    except InvalidSettings as error:
        raise RpcError(f"Invalid Auth Method: {error}") from None
    except InvalidRule as error:
        raise RpcError(str(error)) from None
    require_known_fields(context, rule)
    try:
        await propose(
            context, CommandType.ACL_BINDING_RULE, ACLBindingRuleBatchSetRequest(binding_rules=[rule]), [rule]
        )
    except RpcError as error:
        raise error.prefixed("Failed to apply binding rule upsert request: ") from None
    return acl.binding_rule(rule.id, namespace=namespace)[0] or rule


@write("ACL.BindingRuleDelete")
@serialize_writes
async def delete_rule(context: Context, args: ACLBindingRuleDeleteRequest) -> bool:
    """Delete a binding rule; False when it does not exist."""
    check_logins_enabled(context)
    namespace, _ = require_acl(context, args, "write", args.namespace)
    check_uuid(args.binding_rule_id, "binding rule")
    existing, _ = context.fsm.store.acl.binding_rule(args.binding_rule_id, namespace=namespace)
    if existing is None:
        return False
    request = ACLBindingRuleBatchDeleteRequest(binding_rule_ids=[existing.id])
    await propose(context, CommandType.ACL_BINDING_RULE_DELETE, request)
    return True
