"""/v1/acl: tokens, policies, roles, bootstrapping, and permission checks."""

from functools import partial
from typing import Any
from urllib.parse import unquote

import msgspec

from agent.http.api.acl.routes import (
    acl_route,
    deletion_result,
    not_found,
    read_options,
    read_response,
    require_acl_read,
    write_options,
)
from agent.http.descriptions import READ, WRITE, Operation, Param
from agent.http.routing import SMALL_BODY, ApiRequest, HttpError
from model.acl.rule_report import report_rules
from model.codec.wire import Wire
from model.errors import (
    TOKEN_NOT_FOUND,
    ACLNotFound,
    BootstrapNotAllowed,
    InvalidAccessLevel,
    InvalidACLResource,
    PermissionDenied,
)
from model.go.json import JsonError, from_json, json_type_name, parse_json, to_json
from model.namespaces import Stored
from model.structs.acl import (
    ACLAuthorizationRequest,
    ACLAuthorizationResponse,
    ACLInitialTokenBootstrapRequest,
    ACLPolicy,
    ACLPolicyDeleteRequest,
    ACLPolicyGetRequest,
    ACLPolicyListRequest,
    ACLPolicyListStub,
    ACLPolicySetRequest,
    ACLReplicationStatus,
    ACLRole,
    ACLRoleDeleteRequest,
    ACLRoleGetRequest,
    ACLRoleListRequest,
    ACLRoleSetRequest,
    ACLToken,
    ACLTokenDeleteRequest,
    ACLTokenGetRequest,
    ACLTokenListRequest,
    ACLTokenListStub,
    ACLTokenResponse,
    ACLTokenSetRequest,
    RemoteACLAuthorizationRequest,
)
from model.structs.catalog_rpc import DCSpecificRequest

MAX_AUTHORIZATIONS = 64
EXPANDED = Param("expanded", "Also return the policies and roles in full.", "flag")


class BootstrapRequest(Wire, frozen=True):
    """The body of a bootstrap request."""

    bootstrap_secret: str = ""


class FirstToken(ACLToken, frozen=True):
    """The first token; clients of Consul's first ACL system read its secret as `ID`."""

    id: str = ""


@acl_route(
    "PUT",
    "/v1/acl/bootstrap",
    Operation(body=BootstrapRequest, answer=FirstToken, statuses={403: "ACLs have already been bootstrapped."}),
)
async def bootstrap(request: ApiRequest) -> Any:
    """Create the first management token, with the given secret (a UUID) if there is one."""
    body = await request.body(BootstrapRequest, "Request decoding failed: ", may_be_empty=True)
    args = ACLInitialTokenBootstrapRequest(
        bootstrap_secret=body.bootstrap_secret, datacenter=request.agent.config.datacenter
    )
    try:
        token = await request.call("ACL.BootstrapTokens", args)
    except BootstrapNotAllowed as error:
        raise HttpError(403, f"{PermissionDenied.TEXT}: {error.text}") from None
    return FirstToken(**msgspec.structs.asdict(token), id=token.secret_id)


@acl_route("GET", "/v1/acl/replication", Operation(query=WRITE, answer=ACLReplicationStatus))
async def replication(request: ApiRequest) -> Any:
    """The progress of ACL replication from the primary datacenter."""
    return await request.call("ACL.ReplicationStatus", DCSpecificRequest(datacenter=request.datacenter))


# Policies


@acl_route("GET", "/v1/acl/policies", Operation(query=READ, answer=list[ACLPolicyListStub]))
async def policies(request: ApiRequest) -> Any:
    """All policies, without their rules."""
    return await request.answer(
        "ACL.PolicyList",
        ACLPolicyListRequest(**read_options(request)),
        lambda reply: read_response(request, reply.policies or [], reply),
    )


@acl_route("PUT", "/v1/acl/policy", Operation(query=WRITE, body=ACLPolicy, answer=ACLPolicy))
async def create_policy(request: ApiRequest) -> Any:
    """Create a policy."""
    policy = await request.body(ACLPolicy, "Policy decoding failed: ")
    if policy.id:
        raise HttpError(400, "Cannot specify the ID when creating a new policy")
    return await _set_policy(request, policy)


async def _set_policy(request: ApiRequest, policy: ACLPolicy) -> Any:
    return await request.call("ACL.PolicySet", ACLPolicySetRequest(policy=policy, **write_options(request)))


@acl_route("GET", "/v1/acl/policy/name/", Operation("{name}", READ, answer=ACLPolicy), prefix=True)
async def policy_by_name(request: ApiRequest) -> Any:
    """A policy by its name."""
    name = unquote(request.require_rest("policy Name"))  # The Go client escapes a slash twice.
    return await _read_policy(request, policy_name=name)


async def _read_policy(request: ApiRequest, **which: Any) -> Any:
    reply = await request.call("ACL.PolicyRead", ACLPolicyGetRequest(**which, **read_options(request)))
    if reply.policy is None:
        raise not_found("policy")
    return read_response(request, reply.policy, reply)


@acl_route(
    "GET PUT DELETE",
    "/v1/acl/policy/",
    Operation("{id}", READ, body=ACLPolicy, answer=ACLPolicy, summary="Read, replace or delete a policy."),
    prefix=True,
)
async def policy(request: ApiRequest) -> Any:
    """Read, replace or delete a policy."""
    if request.method == "PUT":
        body = await request.body(ACLPolicy, "Policy decoding failed: ")
        if body.id not in ("", request.rest):
            raise HttpError(400, "Policy ID in URL and payload do not match")
        return await _set_policy(request, msgspec.structs.replace(body, id=request.rest))
    request.require_rest("policy ID")
    if request.method == "DELETE":
        args = ACLPolicyDeleteRequest(policy_id=request.rest, **write_options(request))
        return deletion_result("policy", await request.call("ACL.PolicyDelete", args))
    return await _read_policy(request, policy_id=request.rest)


# Roles


@acl_route(
    "GET",
    "/v1/acl/roles",
    Operation(query=(*READ, Param("policy", "Only roles with the policy that has this ID.")), answer=list[ACLRole]),
)
async def roles(request: ApiRequest) -> Any:
    """All roles."""
    args = ACLRoleListRequest(policy=request.param("policy"), **read_options(request))
    return await request.answer("ACL.RoleList", args, lambda reply: read_response(request, reply.roles or [], reply))


@acl_route("PUT", "/v1/acl/role", Operation(query=WRITE, body=ACLRole, answer=ACLRole))
async def create_role(request: ApiRequest) -> Any:
    """Create a role."""
    return await _set_role(request)


async def _set_role(request: ApiRequest) -> Any:
    body = await request.body(ACLRole, "Role decoding failed: ")
    if body.id not in ("", request.rest):
        raise HttpError(400, "Role ID in URL and payload do not match")
    role = msgspec.structs.replace(body, id=request.rest)
    return await request.call("ACL.RoleSet", ACLRoleSetRequest(role=role, **write_options(request)))


@acl_route(
    "GET",
    "/v1/acl/role/name/",
    Operation("{name}", READ, answer=ACLRole, statuses={404: "There is no such role."}),
    prefix=True,
)
async def role_by_name(request: ApiRequest) -> Any:
    """A role by its name."""
    return await _read_role(request, role_name=request.require_rest("role Name"))


async def _read_role(request: ApiRequest, **which: Any) -> Any:
    reply = await request.call("ACL.RoleRead", ACLRoleGetRequest(**which, **read_options(request)))
    if reply.role is None:
        raise not_found("role")
    return read_response(request, reply.role, reply)


@acl_route(
    "GET PUT DELETE",
    "/v1/acl/role/",
    Operation(
        "{id}",
        READ,
        body=ACLRole,
        answer=ACLRole,
        statuses={404: "There is no such role."},
        summary="Read, replace or delete a role.",
    ),
    prefix=True,
)
async def role(request: ApiRequest) -> Any:
    """Read, replace or delete a role."""
    if request.method == "PUT":
        return await _set_role(request)
    request.require_rest("role ID")
    if request.method == "DELETE":
        args = ACLRoleDeleteRequest(role_id=request.rest, **write_options(request))
        return deletion_result("role", await request.call("ACL.RoleDelete", args))
    return await _read_role(request, role_id=request.rest)


# Tokens


@acl_route(
    "GET",
    "/v1/acl/tokens",
    Operation(
        query=(
            *READ,
            Param("policy", "Only tokens with the policy that has this ID."),
            Param("role", "Only tokens with the role that has this ID."),
            Param("servicename", "Only tokens with the identity of this service."),
            Param("authmethod", "Only tokens of this auth method."),
            Param("authmethod-ns", "The namespace of that auth method; by default, any."),
        ),
        answer=list[ACLTokenListStub],
    ),
)
async def tokens(request: ApiRequest) -> Any:
    """All tokens."""
    args = ACLTokenListRequest(
        include_local=True,
        include_global=True,
        policy=request.param("policy"),
        role=request.param("role"),
        service_name=request.param("servicename"),
        auth_method=request.param("authmethod"),
        auth_method_namespace=request.param("authmethod-ns") if request.agent.namespaces.enabled else "",
        **read_options(request),
    )
    return await request.answer("ACL.TokenList", args, lambda reply: read_response(request, reply.tokens or [], reply))


@acl_route("PUT", "/v1/acl/token", Operation(query=WRITE, body=ACLToken, answer=ACLToken))
async def create_token(request: ApiRequest) -> Any:
    """Create a token."""
    return await _set_token(request, await _decode_token(request), create=True)


async def _decode_token(request: ApiRequest) -> ACLToken:
    return await request.body(ACLToken, "Token decoding failed: ")


async def _set_token(request: ApiRequest, token: ACLToken, create: bool) -> Any:
    args = ACLTokenSetRequest(acl_token=token, create=create, **write_options(request))
    return await request.call("ACL.TokenSet", args)


@acl_route("GET", "/v1/acl/token/self", Operation(query=READ, answer=ACLToken))
async def own_token(request: ApiRequest) -> Any:
    """The token of this request."""
    return await _read_token(request, request.token, "secret")


async def _read_token(request: ApiRequest, identifier: str, kind: str) -> Any:
    expanded = request.has("expanded") and kind == "accessor"
    args = ACLTokenGetRequest(token_id=identifier, token_id_type=kind, expanded=expanded, **read_options(request))
    reply = await request.call("ACL.TokenRead", args)
    if reply.found_token is None:
        raise ACLNotFound.with_text(TOKEN_NOT_FOUND)
    return read_response(request, _expand_token(reply) if args.expanded else reply.found_token, reply)


def _with_defaults(own: list[Any] | None, defaults: list[Any] | None) -> list[Any] | None:
    """Return a token's policies or roles, followed by the others that it has from its namespace."""
    if not defaults:
        return own
    own_keys = {(row.namespace, row.id) for row in own or ()}
    return [*(own or ()), *(row for row in defaults if (row.namespace, row.id) not in own_keys)]


def _expand_token(reply: ACLTokenResponse) -> dict[str, Any]:
    body: dict[str, Any] = to_json(reply.found_token)
    return {
        **body,
        "ExpandedPolicies": to_json(_with_defaults(reply.expanded_policies, reply.default_policies)),
        "ExpandedRoles": to_json(_with_defaults(reply.expanded_roles, reply.default_roles)),
        "NamespaceDefaultPolicyIDs": reply.namespace_default_policy_ids,
        "NamespaceDefaultRoleIDs": reply.namespace_default_role_ids,
        "AgentACLDefaultPolicy": reply.agent_acl_default_policy,
        "AgentACLDownPolicy": reply.agent_acl_down_policy,
        "ResolvedByAgent": reply.resolved_by_agent,
    }


@acl_route(
    "GET PUT DELETE",
    "/v1/acl/token/",
    Operation(
        "{accessor}",
        (*READ, EXPANDED),
        body=ACLToken,
        answer=ACLToken,
        summary="Read, replace or delete a token; PUT …/clone creates another one with the same permissions.",
    ),
    prefix=True,
)
async def token(request: ApiRequest) -> Any:
    """Read, replace, remove or clone a token."""
    accessor, _, clone = request.rest.partition("/")
    if request.method == "PUT" and clone == "clone":
        body = msgspec.structs.replace(await _decode_token(request), accessor_id=accessor)
        args = ACLTokenSetRequest(acl_token=body, **write_options(request))
        return await request.call("ACL.TokenClone", args)
    if request.method == "PUT":
        body = await _decode_token(request)
        if body.accessor_id not in ("", request.rest):
            raise HttpError(400, "Token Accessor ID in URL and payload do not match")
        return await _set_token(request, msgspec.structs.replace(body, accessor_id=request.rest), create=False)
    request.require_rest("token AccessorID")
    if request.method == "DELETE":
        delete_args = ACLTokenDeleteRequest(token_id=request.rest, **write_options(request))
        return deletion_result("token", await request.call("ACL.TokenDelete", delete_args))
    return await _read_token(request, request.rest, "accessor")


@acl_route(
    "POST",
    "/v1/internal/acl/authorize",
    Operation(query=WRITE, body=list[ACLAuthorizationRequest], answer=list[ACLAuthorizationResponse]),
)
async def authorize(request: ApiRequest) -> Any:
    """Which of the given permissions the token has."""
    authorizations = await request.parse_body(_decode_authorizations, SMALL_BODY)
    if len(authorizations) > MAX_AUTHORIZATIONS:
        raise HttpError(400, f"Refusing to process more than {MAX_AUTHORIZATIONS} authorizations at once")
    if not authorizations:
        return []
    args = RemoteACLAuthorizationRequest(requests=authorizations, **read_options(request))
    try:
        return await request.call("ACL.Authorize", args)
    except (InvalidACLResource, InvalidAccessLevel) as error:
        raise HttpError(400, error.text) from None


def _decode_authorizations(raw: bytes) -> list[ACLAuthorizationRequest]:
    prefix = "Failed to decode request body: "
    try:
        body = parse_json(raw)
        if body is None:
            return []
        if not isinstance(body, list):
            kind = json_type_name(body)
            raise JsonError(f"json: cannot unmarshal {kind} into Go value of type []structs.ACLAuthorizationRequest")
        return [from_json(ACLAuthorizationRequest, item) for item in body]
    except JsonError as error:
        raise HttpError(400, f"{prefix}{error}") from None


class PolicyText(Wire, frozen=True):
    """ACL rules that are being edited."""

    rules: str = ""


JUDGED = {
    "Error": str,
    "Line": int,
    "Ignored": [str],
    "Grants": [{"Kind": str, "Name": str, "Prefix": bool, "Level": str, "Namespace": str, "NamespacePrefix": bool}],
}


@acl_route("POST", "/v1/internal/ui/policy-check", Operation(body=PolicyText, answer=JUDGED))
async def check_policy(request: ApiRequest) -> Any:
    """Check ACL rules: the permissions that they grant, or the error and its line."""
    namespace = await require_acl_read(request)
    text = await request.body(PolicyText, "Policy decoding failed: ", limit=SMALL_BODY)
    return partial(_report_rules, text.rules, namespace if request.agent.namespaces.enabled else None)


def _report_rules(rules: str, namespace: Stored | None) -> dict[str, Any]:
    report = report_rules(rules, namespace)
    grants = [
        {"Kind": grant.kind, "Name": grant.name, "Prefix": grant.is_prefix, "Level": grant.level}
        | ({"Namespace": grant.block.label, "NamespacePrefix": grant.block.is_prefix} if grant.block else {})
        for grant in report.grants
    ]
    return {"Error": report.error, "Line": report.line, "Ignored": list(report.ignored), "Grants": grants}
