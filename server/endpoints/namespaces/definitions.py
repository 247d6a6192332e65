"""Namespace: writing, deleting and reading the definitions of namespaces."""

import msgspec

from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import InvalidNamespace
from model.go.time import GoTime
from model.namespaces import DEFAULT_NAMESPACE, check_name, partition_problem
from model.store.watches import Watch
from model.structs.namespace import IndexedNamespaces, Namespace, NamespaceACLConfig, NamespaceQuery, NamespaceRequest
from server.compat.older_servers import require_current_servers
from server.endpoints.acl.validation import check_links, normalize_links
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read, write
from server.query.selection import Selection
from server.query.writes import propose, serialize_writes


@read("Namespace.Read")
def read_namespace(context: Context, args: NamespaceQuery, watch: Watch | None) -> IndexedNamespaces:
    """Return one namespace, or none."""
    authorizer(context, args).require("operator", "read")
    row, index = context.fsm.store.namespaces.get(args.name, watch)
    return IndexedNamespaces(namespaces=[row] if row else None, index=index)


@read("Namespace.List")
def list_namespaces(context: Context, args: NamespaceQuery, watch: Watch | None) -> Selection:
    """Return the namespaces that the token may read, by name."""
    authz = authorizer(context, args)
    rows, index = context.fsm.store.namespaces.list_all(watch)
    return Selection(
        authz,
        rows,
        lambda row: authz.allowed("operator", "read"),
        lambda found, hidden: IndexedNamespaces(namespaces=found, index=index, results_filtered_by_acls=hidden),
        kind=Namespace,
        expression=args.filter,
    )


@write("Namespace.Write")
@serialize_writes
async def write_namespace(context: Context, args: NamespaceRequest) -> Namespace:
    """Create or replace a namespace, and return it as it is stored. The first write enables namespaces."""
    authz, row, acl = authorizer(context, args), args.row, context.fsm.store.acl
    authz.require("operator", "write")
    _check_name(row)
    acls = None
    if row.acls is not None and (row.acls.policy_defaults or row.acls.role_defaults):
        authz.require("acl", "write")
        check_links(row.acls.policy_defaults, acl, "policy")
        check_links(row.acls.role_defaults, acl, "role")
        acls = NamespaceACLConfig(
            normalize_links(row.acls.policy_defaults, acl, "policy"),
            normalize_links(row.acls.role_defaults, acl, "role"),
        )
    require_current_servers(context, "namespaces", LogFormat.RELEASE_0_7)
    row = msgspec.structs.replace(row, acls=acls, deleted_at=None, partition="")
    written: Namespace = await propose(context, CommandType.NAMESPACE, NamespaceRequest(op="upsert", row=row))
    return written


@write("Namespace.Delete")
@serialize_writes
async def delete_namespace(context: Context, args: NamespaceRequest) -> bool:
    """Mark a namespace as deleted, and return whether it existed; a leader task then deletes its contents."""
    authorizer(context, args).require("operator", "write")
    _check_name(args.row)
    if args.row.name == DEFAULT_NAMESPACE:
        raise InvalidNamespace(f'"{DEFAULT_NAMESPACE}" cannot be deleted')
    if args.row.name not in context.fsm.store.namespaces.rows:
        return False
    row = Namespace(name=args.row.name, deleted_at=GoTime.from_unix_nanoseconds(context.now_nanoseconds()))
    await propose(context, CommandType.NAMESPACE, NamespaceRequest(op="mark-deleted", row=row))
    return True


def _check_name(row: Namespace) -> None:
    if not row.name:
        raise InvalidNamespace("no Name is set")
    check_name(row.name)
    if problem := partition_problem(row.partition):
        raise InvalidNamespace(problem)
