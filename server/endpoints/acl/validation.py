"""Validation of names, IDs and links for access control. Pure; the errors are Consul's."""

import re
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from model.acl.authorizer import Access
from model.acl.identities import RESERVED_PREFIX
from model.acl.templates import TEMPLATES, check_namespace
from model.budget import charge
from model.errors import ACLDisabled, ACLNotFound, LoginsDisabled, RpcError
from model.go.text import go_quote
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, Stored
from model.store.tables import SecondaryIndex, Table
from model.structs.acl import (
    ACLLink,
    ACLNodeIdentity,
    ACLRole,
    ACLServiceIdentity,
    ACLToken,
)
from model.structs.base import Query
from model.uuids import UUID
from server.query.authorizer import CallArgs, Scope, scope
from server.query.context import Context
from server.state.acl import Acl, Named, check_uuid
from server.state.acl_table import AclTable, Row

_POLICY_NAME = re.compile(r"[A-Za-z0-9\-_]+(/[A-Za-z0-9\-_]*)?", re.ASCII)
_MAX_POLICY_NAME = 128
_RESERVED_POLICY_NAMES = ("/", "builtin/")
_ROLE_NAME = re.compile(r"[A-Za-z0-9\-_]{1,256}", re.ASCII)
_IDENTITY_NAME = re.compile(r"[a-z0-9]([a-z0-9\-_]*[a-z0-9])?", re.ASCII)
MAX_IDENTITY_NAME = 256


def check_enabled(context: Context) -> None:
    """Raise RpcError while access control is disabled."""
    if not context.acl.enabled:
        raise ACLDisabled()


def require_acl(context: Context, args: CallArgs, access: Access, named: str, may_be_any: bool = False) -> Scope:
    """Return the scope of a call that has `named` a namespace.

    Raises RpcError unless access control is enabled and the call has `access` there; for "*", in any namespace.
    """
    check_enabled(context)
    result = scope(context, args, named, may_be_any)
    if result.namespace != ANY_NAMESPACE or not result.authz.allowed_anywhere("acl", access):
        result.authz.require("acl", access)
    return result


def require_writable(context: Context, args: CallArgs, named: str) -> Stored:
    """Return the namespace in which a call writes a row. Raises RpcError unless it may, and the namespace exists."""
    namespace, _ = require_acl(context, args, "write", named)
    context.fsm.store.namespaces.require_writable(namespace)
    return namespace


def readable_rows(call: Scope, rows: Iterable[Row | None]) -> list[Row]:
    """Return the rows that exist and that a call may read; `require_acl` has checked all but those of "*"."""
    present = [row for row in rows if row is not None]
    if call.namespace != ANY_NAMESPACE:
        return present
    charge(len(present))
    return [row for row in present if call.authz.within(row.namespace).allowed("acl", "read")]


def require_batch_read(context: Context, args: Query) -> Scope:
    """Return the scope of a read for replication. Raises RpcError.

    It is never taken from the token: a datacenter that does not know namespaces would store the rows in `default`.
    """
    return require_acl(context, args, "read", args.namespace or DEFAULT_NAMESPACE, may_be_any=True)


def token_of_default(context: Context, args: CallArgs) -> ACLToken:
    """Return the token of a call that only agents without namespaces make. Raises RpcError for one in a namespace."""
    check_enabled(context)
    token = context.acl.token(args.token)
    if token.namespace:
        raise ACLNotFound()
    return token


def check_logins_enabled(context: Context) -> None:
    """Raise RpcError while access control or logins are disabled: the tokens of logins link to replicated roles."""
    check_enabled(context)
    if context.acl.is_secondary and not context.acl.settings.token_replication:
        raise LoginsDisabled()


def check_policy_name(name: str) -> None:
    """Validate the name of a policy, which may contain one slash. Raises RpcError."""
    if not name:
        raise RpcError("Invalid Policy: no Name is set")
    invalid = "Invalid Policy: invalid Name."
    if len(name) > _MAX_POLICY_NAME:
        raise RpcError(f"{invalid} Length must be greater than 0 and less than {_MAX_POLICY_NAME}")
    if name.startswith(_RESERVED_POLICY_NAMES):
        raise RpcError(f"{invalid} Names cannot be prefixed with '/' or 'builtin/'")
    if not _POLICY_NAME.fullmatch(name):
        raise RpcError(f"{invalid} Only alphanumeric characters, a single '/', '-' and '_' are allowed")


def check_role_name(name: str) -> None:
    """Validate the name of a role. Raises RpcError."""
    if not name:
        raise RpcError("Invalid Role: no Name is set")
    if not _ROLE_NAME.fullmatch(name):
        raise RpcError("Invalid Role: invalid Name. Only alphanumeric characters, '-' and '_' are allowed")


def is_uuid(text: str) -> bool:
    """Return whether a string is a UUID."""
    return UUID.fullmatch(text) is not None


def is_reserved(text: str) -> bool:
    """Return whether a UUID is reserved for the cluster."""
    return text.startswith(RESERVED_PREFIX)


def generate_id(context: Context, existing: Table[str, Any] | SecondaryIndex[str, Any]) -> str:
    """Generate a UUID that is neither in `existing` nor reserved."""
    while True:
        candidate = context.uuid()
        if candidate not in existing and not is_reserved(candidate):
            return candidate


def assign_id(context: Context, row: Named, table: AclTable[str, Named], same_name: Named | None, kind: str) -> Named:
    """Return a new policy or role with a generated ID, and one that replaces another with its stored ID.

    Raises RpcError if its ID is unknown, or if `same_name`, the stored row with its name, is another one.
    """
    title, name = kind.title(), go_quote(row.name)
    if not row.id:
        if same_name is not None:
            raise RpcError(f"Invalid {title}: A {title} with Name {name} already exists")
        return msgspec.structs.replace(row, id=generate_id(context, table))
    if not is_uuid(row.id):
        raise RpcError(f"{title} ID invalid UUID")
    row = msgspec.structs.replace(row, id=table.stored_id(row.id))
    if table.find(row.id, row.namespace) is None:
        raise RpcError(f"cannot find {kind} {row.id}")
    if same_name is not None and same_name.id != row.id:
        raise RpcError(f"Invalid {title}: A {kind} with name {name} already exists")
    return row


def normalize_service_identities(
    identities: Sequence[ACLServiceIdentity] | None, holder: str
) -> list[ACLServiceIdentity] | None:
    """Validate the identities of a "token" or "role", and merge those of one service. Raises RpcError."""
    merged: dict[str, ACLServiceIdentity] = {}
    for identity in identities or ():
        name = identity.service_name
        if not name:
            raise RpcError(f"Service identity is missing the service name field on this {holder}")
        if not _is_valid_name(name):
            raise RpcError(
                f"Service identity {go_quote(name)} has an invalid name. "
                "Only lowercase alphanumeric characters, '-' and '_' are allowed"
            )
        datacenters = {*(merged.get(name, identity).datacenters or ()), *(identity.datacenters or ())}
        merged[name] = msgspec.structs.replace(identity, datacenters=sorted(datacenters) or None)
    return list(merged.values()) or None


def normalize_node_identities(
    identities: Sequence[ACLNodeIdentity] | None, holder: str
) -> list[ACLNodeIdentity] | None:
    """Validate the identities of a "token" or "role", and remove duplicates. Raises RpcError."""
    merged: dict[tuple[str, str], ACLNodeIdentity] = {}
    for identity in identities or ():
        if not identity.node_name:
            raise RpcError(f"Node identity is missing the node name field on this {holder}")
        if not identity.datacenter:
            raise RpcError(f"Node identity is missing the datacenter field on this {holder}")
        if not _is_valid_name(identity.node_name):
            raise RpcError(
                "Node identity has an invalid name. Only lowercase alphanumeric characters, '-' and '_' are allowed"
            )
        merged[identity.node_name, identity.datacenter] = identity
    return list(merged.values()) or None


def check_confined(holder: ACLToken | ACLRole) -> None:
    """Raise RpcError if the identities or valid templated policies of a token or role would leave its namespace."""
    if not holder.namespace:
        return
    if holder.node_identities:
        raise RpcError(f'Node identities are not allowed in the namespace "{holder.namespace}": only in "default"')
    for given in holder.templated_policies or ():
        check_namespace(TEMPLATES[given.template_name], holder.namespace, "Templated policy")


def _is_valid_name(name: str) -> bool:
    return len(name) <= MAX_IDENTITY_NAME and _IDENTITY_NAME.fullmatch(name) is not None


def has_link(links: Sequence[ACLLink] | None, linked_id: str) -> bool:
    """Return whether one of the links has an ID, ignoring case."""
    return any(link.id.lower() == linked_id.lower() for link in links or ())


def check_links(links: Sequence[ACLLink] | None, acl: Acl, kind: str, namespace: Stored = "") -> None:
    """Raise RpcError when a link by ID refers to no "policy" or "role" in a namespace."""
    for link in links or ():
        if not link.id:
            continue
        try:
            check_uuid(link.id, kind)
        except RpcError as error:
            raise error.prefixed(f"Error looking up {kind} for ID: {go_quote(link.id)}: ") from None
        if (acl.policy if kind == "policy" else acl.role)(link.id, namespace=namespace)[0] is None:
            raise RpcError(f"No such ACL {kind} with ID {go_quote(link.id)}")


def normalize_links(
    raw_links: Sequence[ACLLink] | None, acl: Acl, kind: str, namespace: Stored = ""
) -> list[ACLLink] | None:
    """Return links to a "policy" or "role" by ID, without duplicates; names are resolved. Raises RpcError.

    Whether an ID exists is checked when the command is applied.
    """
    normalized: dict[str, ACLLink] = {}
    for link in raw_links or ():
        if not link.id:
            row = (acl.policy_by_name if kind == "policy" else acl.role_by_name)(link.name, namespace=namespace)[0]
            if row is None:
                raise RpcError(f"No such ACL {kind} with name {go_quote(link.name)}")
            link = msgspec.structs.replace(link, id=row.id)
        linked_id = (acl.policies if kind == "policy" else acl.roles).stored_id(link.id)
        # Names are filled in when the links are read: they may change.
        normalized.setdefault(linked_id, ACLLink(id=linked_id))
    return list(normalized.values()) or None
