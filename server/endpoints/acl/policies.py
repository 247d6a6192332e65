"""ACL: policies, and the authorization of individual access requests."""

from functools import partial
from typing import cast

import msgspec

from eventloop.offload import run_or_offload
from model.acl.authorizer import Access, Resource
from model.acl.decisions import ACCESSES
from model.acl.hashes import policy_hash
from model.acl.identities import BUILTIN_POLICIES
from model.acl.namespace_rules import check_policy_rules
from model.acl.rules import RulesError, parse_rules
from model.commands import CommandType
from model.errors import InvalidAccessLevel, InvalidACLResource, PermissionDenied, RpcError
from model.go.text import go_quote
from model.names import AclName
from model.store.watches import Watch
from model.structs.acl import (
    ACLAuthorizationResponse,
    ACLPolicy,
    ACLPolicyBatchDeleteRequest,
    ACLPolicyBatchGetRequest,
    ACLPolicyBatchResponse,
    ACLPolicyBatchSetRequest,
    ACLPolicyDeleteRequest,
    ACLPolicyGetRequest,
    ACLPolicyListRequest,
    ACLPolicyListResponse,
    ACLPolicyListStub,
    ACLPolicyResponse,
    ACLPolicySetRequest,
    RemoteACLAuthorizationRequest,
)
from server.endpoints.acl.validation import (
    assign_id,
    check_enabled,
    check_policy_name,
    readable_rows,
    require_acl,
    require_batch_read,
    require_writable,
    token_of_default,
)
from server.query.authorizer import authorizer, scope
from server.query.context import Context
from server.query.registry import local, read, write
from server.query.writes import propose, serialize_writes
from server.state.acl import check_uuid

_STUB_FIELDS = ACLPolicyListStub.__struct_fields__
_NAMESPACE_ACCESSES: dict[Resource, tuple[Access, ...]] = {"namespace": ("read", "write")}


@read("ACL.PolicyRead")
def read_policy(context: Context, args: ACLPolicyGetRequest, watch: Watch | None) -> ACLPolicyResponse:
    """Return one policy, by ID or name."""
    namespace, _ = require_acl(context, args, "read", args.namespace)
    acl = context.fsm.store.acl
    if args.policy_id:
        check_uuid(args.policy_id, "policy")
        policy, index = acl.policy(args.policy_id, watch, namespace)
    else:
        policy, index = acl.policy_by_name(args.policy_name, watch, namespace)
    return ACLPolicyResponse(policy=policy, index=index)


@read("ACL.PolicyList")
def list_policies(context: Context, args: ACLPolicyListRequest, watch: Watch | None) -> ACLPolicyListResponse:
    """Return all policies, without their rules, by name."""
    call = require_acl(context, args, "read", args.namespace, may_be_any=True)
    rows, index = context.fsm.store.acl.all_policies(watch, call.namespace)
    policies = sorted(readable_rows(call, rows), key=lambda policy: (policy.namespace, AclName(policy.name)))
    stubs = [ACLPolicyListStub(**{name: getattr(policy, name) for name in _STUB_FIELDS}) for policy in policies]
    return ACLPolicyListResponse(policies=stubs or None, index=index, results_filtered_by_acls=len(stubs) < len(rows))


@read("ACL.PolicyBatchRead")
def read_policies(context: Context, args: ACLPolicyBatchGetRequest, watch: Watch | None) -> ACLPolicyBatchResponse:
    """Return the policies with these IDs that exist."""
    call = require_batch_read(context, args)
    acl = context.fsm.store.acl
    policies = [acl.policy(policy_id, watch, call.namespace) for policy_id in args.policy_ids or ()]
    index = max((policy_index for _, policy_index in policies), default=0)
    return ACLPolicyBatchResponse(policies=readable_rows(call, (policy for policy, _ in policies)), index=index)


@read("ACL.PolicyResolve")
def resolve_policies(context: Context, args: ACLPolicyBatchGetRequest, watch: Watch | None) -> ACLPolicyBatchResponse:
    """Return the policies with these IDs that belong to the request's token.

    Any other ID is refused: Consul's agents would cache that the policy is missing, for all tokens.
    """
    token = token_of_default(context, args)
    requested_ids = frozenset(args.policy_ids or ())
    policies = [policy for policy in context.acl.policies(token) if policy.id in requested_ids]
    if len(policies) < len(requested_ids):
        raise PermissionDenied()
    return ACLPolicyBatchResponse(policies=policies, index=context.fsm.store.acl.policies.track("", watch))


@write("ACL.PolicySet")
@serialize_writes
async def set_policy(context: Context, args: ACLPolicySetRequest) -> ACLPolicy:
    """Create or replace a policy, and return it as it is stored."""
    namespace = require_writable(context, args, args.policy.namespace or args.namespace)
    acl = context.fsm.store.acl
    policy = msgspec.structs.replace(args.policy, namespace=namespace)
    check_policy_name(policy.name)
    policy = assign_id(context, policy, acl.policies, acl.policy_by_name(policy.name, None, namespace)[0], "policy")
    if policy.id in BUILTIN_POLICIES and (existing := acl.policies.get(policy.id)) is not None:
        if policy.datacenters:
            raise RpcError(f"Changing the Datacenters of the {existing.name} policy is not permitted")
        if policy.rules != existing.rules:
            raise RpcError(f"Changing the Rules for the builtin {existing.name} policy is not permitted")
    try:
        if context.fsm.store.namespaces.enabled:
            await run_or_offload(partial(check_policy_rules, policy.rules, namespace))
        else:
            await run_or_offload(partial(parse_rules, policy.rules))
    except RulesError as error:
        raise RpcError(str(error)) from None
    policy = msgspec.structs.replace(policy, hash=policy_hash(policy))
    await propose(context, CommandType.ACL_POLICY, ACLPolicyBatchSetRequest(policies=[policy]), [policy])
    stored, _ = context.fsm.store.acl.policy(policy.id, namespace=namespace)
    return stored or policy


@write("ACL.PolicyDelete")
@serialize_writes
async def delete_policy(context: Context, args: ACLPolicyDeleteRequest) -> str:
    """Delete a policy; returns its name, "" when it does not exist."""
    namespace, _ = require_acl(context, args, "write", args.namespace)
    check_uuid(args.policy_id, "policy")
    policy, _ = context.fsm.store.acl.policy(args.policy_id, namespace=namespace)
    if policy is None:
        return ""
    if policy.id in BUILTIN_POLICIES:
        raise RpcError(f"Delete operation not permitted on the builtin {policy.name} policy")
    await propose(context, CommandType.ACL_POLICY_DELETE, ACLPolicyBatchDeleteRequest(policy_ids=[policy.id]))
    return policy.name


@local("ACL.Authorize")
async def authorize(context: Context, args: RemoteACLAuthorizationRequest) -> list[ACLAuthorizationResponse]:
    """Return for each access whether the token allows it. Raises RpcError for an invalid access."""
    check_enabled(context)
    authorizer(context, args)  # Also without requests, an unknown token is refused.
    accesses = {**ACCESSES, **_NAMESPACE_ACCESSES} if context.fsm.store.namespaces.enabled else ACCESSES
    decisions = []
    for request in args.requests or ():
        resource, access = cast(Resource, request.resource), cast(Access, request.access.lower())
        if resource not in accesses:
            raise InvalidACLResource(go_quote(resource))
        if access not in accesses[resource]:
            raise InvalidAccessLevel.with_text(f"{InvalidAccessLevel.TEXT} {resource} resource: {request.access}")
        _, authz = scope(context, args, request.namespace or args.namespace, may_be_any=True)
        allow = authz.allowed(resource, access, request.segment)
        decisions.append(ACLAuthorizationResponse(**msgspec.structs.asdict(request), allow=allow))
    return decisions
