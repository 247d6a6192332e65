"""Consul's commands for ACLs. A policy or role has the ID that it was last written with, and links to it follow."""

from msgspec.structs import replace

from model.errors import RpcError
from model.names import AclName
from model.structs.acl import (
    ACLBindingRuleBatchDeleteRequest,
    ACLBindingRuleBatchSetRequest,
    ACLLink,
    ACLPolicyBatchDeleteRequest,
    ACLPolicyBatchSetRequest,
    ACLRole,
    ACLRoleBatchDeleteRequest,
    ACLRoleBatchSetRequest,
    ACLToken,
    ACLTokenBatchDeleteRequest,
    ACLTokenBatchSetRequest,
)
from server.state.acl import Acl, Named
from server.state.acl_table import AclTable, Row
from server.state.store import Store


def put_tokens(store: Store, index: int, request: ACLTokenBatchSetRequest) -> bool:
    """Write tokens. Raises RpcError."""
    acl = store.acl
    for token in request.tokens or ():
        if _find_other_spelling(acl.tokens, token.accessor_id) is not None:
            raise RpcError("the token's AccessorID cannot be changed")
    tokens = [_relink_token(acl, token) for token in request.tokens or ()]
    return acl.put_tokens(index, replace(request, tokens=tokens))


def delete_tokens(store: Store, index: int, request: ACLTokenBatchDeleteRequest) -> None:
    """Delete tokens."""
    store.acl.delete_tokens(index, replace(request, token_ids=_stored_ids(store.acl.tokens, request.token_ids)))


def put_policies(store: Store, index: int, request: ACLPolicyBatchSetRequest) -> None:
    """Write policies. Raises RpcError."""
    for policy in request.policies or ():
        _change_spelling(store.acl, store.acl.policies, policy)
    store.acl.put_policies(index, request)


def delete_policies(store: Store, index: int, request: ACLPolicyBatchDeleteRequest) -> None:
    """Delete policies."""
    store.acl.delete_policies(index, replace(request, policy_ids=_stored_ids(store.acl.policies, request.policy_ids)))


def put_roles(store: Store, index: int, request: ACLRoleBatchSetRequest) -> None:
    """Write roles. Raises RpcError."""
    acl = store.acl
    for role in request.roles or ():
        _change_spelling(acl, acl.roles, role)
    acl.put_roles(index, replace(request, roles=[_relink_role(acl, role) for role in request.roles or ()]))


def delete_roles(store: Store, index: int, request: ACLRoleBatchDeleteRequest) -> None:
    """Delete roles."""
    store.acl.delete_roles(index, replace(request, role_ids=_stored_ids(store.acl.roles, request.role_ids)))


def put_rules(store: Store, index: int, request: ACLBindingRuleBatchSetRequest) -> None:
    """Write binding rules. Raises RpcError."""
    for rule in request.binding_rules or ():
        if (old := _find_other_spelling(store.acl.rules, rule.id)) is not None:
            store.acl.rules.delete(old.id)
    store.acl.put_rules(index, request)


def delete_rules(store: Store, index: int, request: ACLBindingRuleBatchDeleteRequest) -> None:
    """Delete binding rules."""
    rule_ids = _stored_ids(store.acl.rules, request.binding_rule_ids)
    store.acl.delete_rules(index, replace(request, binding_rule_ids=rule_ids))


def _stored_ids(table: AclTable[str, Row], ids: list[str] | None) -> list[str]:
    return [table.stored_id(given) for given in ids or ()]


def _find_other_spelling(table: AclTable[str, Row], given: str) -> Row | None:
    """Return the row that has an ID in another case."""
    return None if given in table else table.get(table.stored_id(given))


def _change_spelling(acl: Acl, table: AclTable[str, Named], row: Named) -> None:
    """Give a row's ID to the one that has it in another case. Raises RpcError unless its name changes, too."""
    old = _find_other_spelling(table, row.id)
    if old is None:
        return
    if AclName(old.name) == AclName(row.name):
        raise RpcError(f"the name {row.name} is in use")
    table.delete(old.id)
    table.put(replace(old, id=row.id))
    for token in list(acl.tokens):
        acl.tokens.put(_relink_token(acl, token))
    for role in list(acl.roles):
        acl.roles.put(_relink_role(acl, role))


def _relink_token(acl: Acl, token: ACLToken) -> ACLToken:
    return replace(token, policies=_relink(acl.policies, token.policies), roles=_relink(acl.roles, token.roles))


def _relink_role(acl: Acl, role: ACLRole) -> ACLRole:
    return replace(role, policies=_relink(acl.policies, role.policies))


def _relink(table: AclTable[str, Named], links: list[ACLLink] | None) -> list[ACLLink] | None:
    """Return links with the IDs as their rows spell them."""
    return links and [replace(link, id=table.stored_id(link.id)) for link in links]
