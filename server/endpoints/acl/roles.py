"""ACL: roles."""

import msgspec

from model.acl.hashes import role_hash
from model.acl.templates import templated_policies
from model.commands import CommandType
from model.errors import PermissionDenied, RpcError
from model.names import AclName
from model.store.watches import Watch
from model.structs.acl import (
    ACLRole,
    ACLRoleBatchDeleteRequest,
    ACLRoleBatchGetRequest,
    ACLRoleBatchResponse,
    ACLRoleBatchSetRequest,
    ACLRoleDeleteRequest,
    ACLRoleGetRequest,
    ACLRoleListRequest,
    ACLRoleListResponse,
    ACLRoleResponse,
    ACLRoleSetRequest,
)
from server.compat.newer_fields import require_known_fields
from server.endpoints.acl.validation import (
    assign_id,
    check_confined,
    check_role_name,
    has_link,
    normalize_links,
    normalize_node_identities,
    normalize_service_identities,
    readable_rows,
    require_acl,
    require_batch_read,
    require_writable,
    token_of_default,
)
from server.query.context import Context
from server.query.registry import read, write
from server.query.writes import propose, serialize_writes
from server.state.acl import check_uuid


@read("ACL.RoleRead")
def read_role(context: Context, args: ACLRoleGetRequest, watch: Watch | None) -> ACLRoleResponse:
    """Return one role, by ID or name."""
    namespace, _ = require_acl(context, args, "read", args.namespace)
    acl = context.fsm.store.acl
    if args.role_id:
        check_uuid(args.role_id, "role")
        role, index = acl.role(args.role_id, watch, namespace)
    else:
        role, index = acl.role_by_name(args.role_name, watch, namespace)
    return ACLRoleResponse(role=role, index=index)


@read("ACL.RoleList")
def list_roles(context: Context, args: ACLRoleListRequest, watch: Watch | None) -> ACLRoleListResponse:
    """Return all roles, or those with a policy, by name."""
    call = require_acl(context, args, "read", args.namespace, may_be_any=True)
    if args.policy:
        check_uuid(args.policy, "role")
    rows, index = context.fsm.store.acl.all_roles(watch, call.namespace)
    roles = sorted(readable_rows(call, rows), key=lambda role: (role.namespace, AclName(role.name)))
    is_filtered = len(roles) < len(rows)
    if args.policy:  # The stored rows also have the links to deleted policies.
        stored = context.fsm.store.acl.roles
        roles = [role for role in roles if has_link((stored.get(role.id) or role).policies, args.policy)]
    return ACLRoleListResponse(roles=roles or None, index=index, results_filtered_by_acls=is_filtered)


@read("ACL.RoleBatchRead")
def read_roles(context: Context, args: ACLRoleBatchGetRequest, watch: Watch | None) -> ACLRoleBatchResponse:
    """Return the roles with these IDs that exist."""
    call = require_batch_read(context, args)
    acl = context.fsm.store.acl
    roles = [acl.role(role_id, watch, call.namespace) for role_id in args.role_ids or ()]
    index = max((role_index for _, role_index in roles), default=0)
    return ACLRoleBatchResponse(roles=readable_rows(call, (role for role, _ in roles)), index=index)


@read("ACL.RoleResolve")
def resolve_roles(context: Context, args: ACLRoleBatchGetRequest, watch: Watch | None) -> ACLRoleBatchResponse:
    """Return the roles with these IDs that belong to the request's token. Others are refused, as with policies."""
    token = token_of_default(context, args)
    requested_ids = frozenset(args.role_ids or ())
    roles = [role for role in context.acl.roles(token) if role.id in requested_ids]
    if len(roles) < len(requested_ids):
        raise PermissionDenied()
    return ACLRoleBatchResponse(roles=roles, index=context.fsm.store.acl.roles.track("", watch))


@write("ACL.RoleSet")
@serialize_writes
async def set_role(context: Context, args: ACLRoleSetRequest) -> ACLRole:
    """Create or replace a role, and return it as it is stored."""
    namespace = require_writable(context, args, args.role.namespace or args.namespace)
    acl = context.fsm.store.acl
    role = msgspec.structs.replace(args.role, namespace=namespace)
    check_role_name(role.name)
    role = assign_id(context, role, acl.roles, acl.role_by_name(role.name, None, namespace)[0], "role")
    services = normalize_service_identities(role.service_identities, "role")
    nodes = normalize_node_identities(role.node_identities, "role")
    templated = templated_policies(role.templated_policies)
    check_confined(role)
    require_known_fields(context, role)
    role = msgspec.structs.replace(
        role,
        policies=normalize_links(role.policies, acl, "policy", namespace),
        service_identities=sorted(services, key=lambda identity: identity.service_name) if services else None,
        node_identities=nodes,
        templated_policies=templated,
    )
    role = msgspec.structs.replace(role, hash=role_hash(role))
    try:
        await propose(context, CommandType.ACL_ROLE, ACLRoleBatchSetRequest(roles=[role]), [role])
    except RpcError as error:
        raise error.prefixed("Failed to apply role upsert request: ") from None
    stored, _ = context.fsm.store.acl.role(role.id, namespace=namespace)
    return stored or role


@write("ACL.RoleDelete")
@serialize_writes
async def delete_role(context: Context, args: ACLRoleDeleteRequest) -> str:
    """Delete a role; returns its name, "" when it does not exist."""
    namespace, _ = require_acl(context, args, "write", args.namespace)
    check_uuid(args.role_id, "role")
    role, _ = context.fsm.store.acl.role(args.role_id, namespace=namespace)
    if role is None:
        return ""
    await propose(context, CommandType.ACL_ROLE_DELETE, ACLRoleBatchDeleteRequest(role_ids=[role.id]))
    return role.name
