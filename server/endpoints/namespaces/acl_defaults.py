"""The links of a namespace to its default policies and roles, all of which are in `default`."""

from collections.abc import Callable, Sequence

import msgspec

from model.errors import InvalidNamespace, RpcError
from model.store.watches import Watch
from model.structs.acl import ACLLink, ACLPolicy, ACLRole
from model.structs.namespace import Namespace, NamespaceACLConfig
from server.endpoints.acl.validation import check_links, normalize_links
from server.query.authorizer import Authorizer
from server.state.acl import Acl

MAX_LINKS = 64


def normalize_defaults(
    wanted: NamespaceACLConfig | None, current: NamespaceACLConfig | None, acl: Acl, authz: Authorizer
) -> NamespaceACLConfig | None:
    """Return the defaults to store: by ID, and None if none were ever written. Raises RpcError.

    Changing them needs `acl:write` in `default`; that is checked before any name is looked up.
    """
    if wanted is None and current is None:
        return None
    wanted, current = wanted or NamespaceACLConfig(), current or NamespaceACLConfig()
    shown = _with_names(current, acl)
    if _are_same(wanted.policy_defaults, shown.policy_defaults) and _are_same(
        wanted.role_defaults, shown.role_defaults
    ):
        return current
    authz.require("acl", "write")
    policies = _normalize(wanted.policy_defaults or [], acl, "policy")
    roles = _normalize(wanted.role_defaults or [], acl, "role")
    return NamespaceACLConfig(policies, roles)


def _are_same(wanted: Sequence[ACLLink] | None, shown: Sequence[ACLLink] | None) -> bool:
    ids = {link.name: link.id for link in shown or ()}
    return {link.id or ids.get(link.name) for link in wanted or ()} == set(ids.values())


def _normalize(links: Sequence[ACLLink], acl: Acl, kind: str) -> list[ACLLink] | None:
    field = f"ACLs.{kind.title()}Defaults"
    if len(links) > MAX_LINKS:
        raise InvalidNamespace(f"{field} must have at most {MAX_LINKS} links")
    try:
        check_links(links, acl, kind)
        return normalize_links(links, acl, kind)
    except RpcError as error:
        raise InvalidNamespace(f'{field}: {error.text} in the namespace "default"') from None


def with_link_names(rows: list[Namespace], acl: Acl, watch: Watch | None = None) -> tuple[list[Namespace], int]:
    """Return namespaces with the current names in their links, and the index at which those can have last changed."""
    shown = [msgspec.structs.replace(row, acls=_with_names(row.acls, acl)) if row.acls else row for row in rows]
    if not any(row.acls and row.acls.has_links for row in rows):
        return shown, 0
    return shown, max(acl.policy("", watch)[1], acl.role("", watch)[1])


def _with_names(defaults: NamespaceACLConfig, acl: Acl) -> NamespaceACLConfig:
    """Return defaults with names, and without the links to deleted rows."""

    def resolve(links: list[ACLLink] | None, find: Callable[[str], ACLPolicy | ACLRole | None]) -> list[ACLLink]:
        return [ACLLink(row.id, row.name) for link in links or () if (row := find(link.id)) is not None]

    return NamespaceACLConfig(
        resolve(defaults.policy_defaults, acl.policies.get), resolve(defaults.role_defaults, acl.roles.get)
    )
