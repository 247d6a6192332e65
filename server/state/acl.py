"""The tables of the ACL system: tokens, policies, roles, auth methods and binding rules.

Links are stored by ID; readers get them with current names, and without links to deleted rows. Every change of a
token's permissions touches `token_topic(secret)` or, when it can concern many tokens, `RIGHTS_TOPIC`.
"""

from typing import Any, TypeVar

import msgspec

from model.acl.topics import RIGHTS_TOPIC, token_topic
from model.commands import Command, CommandType, Record
from model.errors import BOOTSTRAP_NOT_ALLOWED, RpcError
from model.go.durations import SECOND
from model.go.text import go_quote
from model.store.tables import Indexes, Journal, Table
from model.store.watches import Watch
from model.structs.acl import (
    ACLAuthMethod,
    ACLAuthMethodBatchDeleteRequest,
    ACLAuthMethodBatchSetRequest,
    ACLBindingRule,
    ACLBindingRuleBatchDeleteRequest,
    ACLBindingRuleBatchSetRequest,
    ACLBootstrapRecord,
    ACLLink,
    ACLPolicy,
    ACLPolicyBatchDeleteRequest,
    ACLPolicyBatchSetRequest,
    ACLRole,
    ACLRoleBatchDeleteRequest,
    ACLRoleBatchSetRequest,
    ACLToken,
    ACLTokenBatchDeleteRequest,
    ACLTokenBatchSetRequest,
    ACLTokenBootstrapRequest,
)
from model.uuids import UUID, UUID_LENGTH

TOKENS = "acl-tokens"
POLICIES = "acl-policies"
ROLES = "acl-roles"
METHODS = "acl-auth-methods"
RULES = "acl-binding-rules"
BOOTSTRAP = "acl-token-bootstrap"
"""Names of the parts' indexes, as Consul's snapshots have them."""

WRONG_RESET_INDEX = "Invalid bootstrap reset index"

Named = TypeVar("Named", ACLPolicy, ACLRole)


class Acl:
    """The tables of the ACL system. `version` grows with every change, for caches derived from these rows."""

    def __init__(self, journal: Journal, indexes: Indexes) -> None:
        self._journal = journal
        self._indexes = indexes
        self.version = 0
        self.tokens: Table[ACLToken] = Table(
            journal,
            lambda row: row.accessor_id,
            secret=lambda row: (row.secret_id,),
            method=lambda row: (row.auth_method.lower(),) if row.auth_method else (),
            policy=lambda row: {link.id for link in row.policies or ()},
            role=lambda row: {link.id for link in row.roles or ()},
            expiring=lambda row: ("",) if row.expiration_time is not None else (),
        )
        self.policies: Table[ACLPolicy] = Table(journal, lambda row: row.id, name=lambda row: (row.name.lower(),))
        self.roles: Table[ACLRole] = Table(
            journal,
            lambda row: row.id,
            name=lambda row: (row.name.lower(),),
            policy=lambda row: {link.id for link in row.policies or ()},
        )
        self.methods: Table[ACLAuthMethod] = Table(journal, lambda row: row.name.lower())
        self.rules: Table[ACLBindingRule] = Table(
            journal, lambda row: row.id, method=lambda row: (row.auth_method.lower(),)
        )

    def commands(self) -> list[Command]:
        """The commands that write and delete each table's rows, and the bootstrap."""
        return [
            Command(CommandType.ACL_TOKEN, ACLTokenBatchSetRequest, self.put_tokens),
            Command(CommandType.ACL_TOKEN_DELETE, ACLTokenBatchDeleteRequest, self.delete_tokens),
            Command(CommandType.ACL_BOOTSTRAP, ACLTokenBootstrapRequest, self.bootstrap),
            Command(CommandType.ACL_POLICY, ACLPolicyBatchSetRequest, self.put_policies),
            Command(CommandType.ACL_POLICY_DELETE, ACLPolicyBatchDeleteRequest, self.delete_policies),
            Command(CommandType.ACL_ROLE, ACLRoleBatchSetRequest, self.put_roles),
            Command(CommandType.ACL_ROLE_DELETE, ACLRoleBatchDeleteRequest, self.delete_roles),
            Command(CommandType.ACL_AUTH_METHOD, ACLAuthMethodBatchSetRequest, self.put_methods),
            Command(CommandType.ACL_AUTH_METHOD_DELETE, ACLAuthMethodBatchDeleteRequest, self.delete_methods),
            Command(CommandType.ACL_BINDING_RULE, ACLBindingRuleBatchSetRequest, self.put_rules),
            Command(CommandType.ACL_BINDING_RULE_DELETE, ACLBindingRuleBatchDeleteRequest, self.delete_rules),
        ]

    def records(self) -> list[Record]:
        """The records of each table's rows."""

        def record(kind: CommandType, cls: Any, table: Table[Any], name: str) -> Record:
            def load(row: Any) -> None:
                table.put(row)
                self.version += 1
                self._indexes.raise_to(row.modify_index, name)

            return Record(kind, cls, table.snapshot, load)

        def load_bootstrap(row: ACLBootstrapRecord) -> None:
            self._indexes.raise_to(row.modify_index, BOOTSTRAP)

        return [
            Record(CommandType.ACL_BOOTSTRAP, ACLBootstrapRecord, list, load_bootstrap),
            record(CommandType.ACL_TOKEN, ACLToken, self.tokens, TOKENS),
            record(CommandType.ACL_POLICY, ACLPolicy, self.policies, POLICIES),
            record(CommandType.ACL_ROLE, ACLRole, self.roles, ROLES),
            record(CommandType.ACL_AUTH_METHOD, ACLAuthMethod, self.methods, METHODS),
            record(CommandType.ACL_BINDING_RULE, ACLBindingRule, self.rules, RULES),
        ]

    def _mark_changed(self, index: int, *names: str) -> None:
        self.version += 1
        self._indexes.set(index, *names)
        self._journal.touch(*((name,) for name in names))

    # Tokens

    def put_tokens(self, index: int, request: ACLTokenBatchSetRequest) -> bool:
        """Write tokens, with `cas` only those whose modify index is unchanged; return whether all were written.

        Raises RpcError.
        """
        all_written = True
        for token in request.tokens or ():
            old = self.tokens.get(token.accessor_id)
            if request.cas and (old.modify_index if old else 0) != token.modify_index:
                all_written = False
                continue
            if request.prohibit_unprivileged and not _has_privileges(token):
                raise RpcError("failed to apply token: the token has no policies, roles or identities")
            self._put_token(index, token, request.allow_missing_links, request.from_replication)
        return all_written

    def _put_token(
        self, index: int, token: ACLToken, allow_missing_links: bool, from_replication: bool = False
    ) -> None:
        if not token.secret_id:
            raise RpcError("missing value for field SecretID")
        if not token.accessor_id:
            raise RpcError("missing value for field AccessorID")
        if any(row.accessor_id != token.accessor_id for row in self.tokens.find_by("secret", token.secret_id)):
            raise RpcError("the token's SecretID is in use by another one")
        if token.auth_method and not from_replication and token.auth_method.lower() not in self.methods:
            raise RpcError(f"No such ACL auth method with name {go_quote(token.auth_method)}")
        old = self.tokens.get(token.accessor_id)
        policies = _validate_links(token.policies, self.policies, "policy", allow_missing_links)
        roles = _validate_links(token.roles, self.roles, "role", allow_missing_links)
        if old is not None:
            self._journal.touch(token_topic(old.secret_id))
        self.tokens.put(
            msgspec.structs.replace(
                token,
                policies=policies,
                roles=roles,
                create_index=old.create_index if old else index,
                modify_index=index,
            )
        )
        self._journal.touch(token_topic(token.secret_id), ("acl-token", token.accessor_id))
        self._mark_changed(index, TOKENS)

    def delete_tokens(self, index: int, request: ACLTokenBatchDeleteRequest) -> None:
        """Delete tokens, ignoring those that do not exist."""
        for accessor in request.token_ids or ():
            self._delete_token(index, accessor)

    def _delete_token(self, index: int, accessor: str) -> None:
        old = self.tokens.delete(accessor)
        if old is not None:
            self._journal.touch(token_topic(old.secret_id), ("acl-token", accessor))
            self._mark_changed(index, TOKENS)

    def bootstrap(self, index: int, request: ACLTokenBootstrapRequest) -> ACLToken:
        """Write the first management token, once; again only with the index of the last bootstrap. Raises RpcError."""
        last = self.bootstrap_index()
        if last and not request.reset_index:
            raise RpcError(BOOTSTRAP_NOT_ALLOWED)
        if last and request.reset_index != last:
            raise RpcError(WRONG_RESET_INDEX)
        self._put_token(index, request.token, False)
        self._indexes.set(index, BOOTSTRAP)
        token = self.tokens.get(request.token.accessor_id)
        assert token is not None
        return token

    def bootstrap_index(self) -> int:
        """Return the index of the last bootstrap; 0 if there was none."""
        return self._indexes.get(BOOTSTRAP)

    def token_by_secret(self, secret: str) -> ACLToken | None:
        """Return the token with a secret, with current links."""
        matches = self.tokens.find_by("secret", secret)
        return self._resolve_links(matches[0]) if matches else None

    def token(self, accessor: str, watch: Watch | None = None) -> tuple[ACLToken | None, int]:
        """Return a token by its accessor, and the index to wait from."""
        if watch is not None:
            watch.track(("acl-token", accessor), (POLICIES,), (ROLES,))
        row = self.tokens.get(accessor)
        return (self._resolve_links(row) if row else None), self._indexes.get(TOKENS)

    def all_tokens(self, watch: Watch | None = None) -> tuple[list[ACLToken], int]:
        """Return all tokens, sorted by accessor, and the index to wait from."""
        if watch is not None:
            watch.track((TOKENS,), (POLICIES,), (ROLES,))
        return [self._resolve_links(row) for row in self.tokens], self._indexes.get(TOKENS)

    def expired_tokens(self, now: int) -> list[ACLToken]:
        """Return the tokens that have expired at `now` (nanoseconds since the epoch)."""
        return [row for row in self.tokens.find_by("expiring", "") if is_expired(row, now)]

    def _resolve_links(self, token: ACLToken) -> ACLToken:
        policies = _current_links(token.policies, self.policies)
        roles = _current_links(token.roles, self.roles)
        if policies is token.policies and roles is token.roles:
            return token
        return msgspec.structs.replace(token, policies=policies, roles=roles)

    # Policies

    def put_policies(self, index: int, request: ACLPolicyBatchSetRequest) -> None:
        """Write policies. Raises RpcError."""
        for policy in request.policies or ():
            _require_free_name(policy, self.policies, "policy")
            old = self.policies.get(policy.id)
            created = old.create_index if old else index
            self.policies.put(msgspec.structs.replace(policy, create_index=created, modify_index=index))
            self._journal.touch(RIGHTS_TOPIC)
            self._mark_changed(index, POLICIES)

    def delete_policies(self, index: int, request: ACLPolicyBatchDeleteRequest) -> None:
        """Delete policies, ignoring those that do not exist."""
        for policy_id in request.policy_ids or ():
            if self.policies.delete(policy_id) is not None:
                self._journal.touch(RIGHTS_TOPIC)
                self._mark_changed(index, POLICIES)

    def policy(self, policy_id: str, watch: Watch | None = None) -> tuple[ACLPolicy | None, int]:
        """Return a policy by its ID, and the index to wait from."""
        if watch is not None:
            watch.track((POLICIES,))
        return self.policies.get(policy_id), self._indexes.get(POLICIES)

    def policy_by_name(self, name: str, watch: Watch | None = None) -> tuple[ACLPolicy | None, int]:
        """Return a policy by its name, ignoring case, and the index to wait from."""
        if watch is not None:
            watch.track((POLICIES,))
        matches = self.policies.find_by("name", name.lower())
        return (matches[0] if matches else None), self._indexes.get(POLICIES)

    def all_policies(self, watch: Watch | None = None) -> tuple[list[ACLPolicy], int]:
        """Return all policies, sorted by ID, and the index to wait from."""
        if watch is not None:
            watch.track((POLICIES,))
        return self.policies.rows(), self._indexes.get(POLICIES)

    # Roles

    def put_roles(self, index: int, request: ACLRoleBatchSetRequest) -> None:
        """Write roles. Raises RpcError."""
        for role in request.roles or ():
            _require_free_name(role, self.roles, "role")
            old = self.roles.get(role.id)
            policies = _validate_links(role.policies, self.policies, "policy", request.allow_missing_links)
            created = old.create_index if old else index
            self.roles.put(msgspec.structs.replace(role, policies=policies, create_index=created, modify_index=index))
            self._journal.touch(RIGHTS_TOPIC)
            self._mark_changed(index, ROLES)

    def delete_roles(self, index: int, request: ACLRoleBatchDeleteRequest) -> None:
        """Delete roles, ignoring those that do not exist."""
        for role_id in request.role_ids or ():
            if self.roles.delete(role_id) is not None:
                self._journal.touch(RIGHTS_TOPIC)
                self._mark_changed(index, ROLES)

    def role(self, role_id: str, watch: Watch | None = None) -> tuple[ACLRole | None, int]:
        """Return a role by its ID, and the index to wait from."""
        if watch is not None:
            watch.track((ROLES,), (POLICIES,))
        row = self.roles.get(role_id)
        return (self._resolve_role_links(row) if row else None), self._indexes.get(ROLES)

    def role_by_name(self, name: str, watch: Watch | None = None) -> tuple[ACLRole | None, int]:
        """Return a role by its name, ignoring case, and the index to wait from."""
        if watch is not None:
            watch.track((ROLES,), (POLICIES,))
        matches = self.roles.find_by("name", name.lower())
        return (self._resolve_role_links(matches[0]) if matches else None), self._indexes.get(ROLES)

    def all_roles(self, watch: Watch | None = None) -> tuple[list[ACLRole], int]:
        """Return all roles, sorted by ID, and the index to wait from."""
        if watch is not None:
            watch.track((ROLES,), (POLICIES,))
        return [self._resolve_role_links(row) for row in self.roles], self._indexes.get(ROLES)

    def _resolve_role_links(self, role: ACLRole) -> ACLRole:
        policies = _current_links(role.policies, self.policies)
        return role if policies is role.policies else msgspec.structs.replace(role, policies=policies)

    # Auth methods and binding rules

    def put_methods(self, index: int, request: ACLAuthMethodBatchSetRequest) -> None:
        """Write auth methods."""
        for method in request.auth_methods or ():
            old = self.methods.get(method.name.lower())
            created = old.create_index if old else index
            self.methods.put(msgspec.structs.replace(method, create_index=created, modify_index=index))
            self._mark_changed(index, METHODS)

    def delete_methods(self, index: int, request: ACLAuthMethodBatchDeleteRequest) -> None:
        """Delete auth methods, and with each its binding rules and the tokens that it issued."""
        for name in request.auth_method_names or ():
            if self.methods.delete(name.lower()) is None:
                continue
            for token in self.tokens.find_by("method", name.lower()):
                self._delete_token(index, token.accessor_id)
            for rule in self.rules.find_by("method", name.lower()):
                self._delete_rule(index, rule.id)
            self._mark_changed(index, METHODS)

    def method(self, name: str, watch: Watch | None = None) -> tuple[ACLAuthMethod | None, int]:
        """Return an auth method by its name, ignoring case, and the index to wait from."""
        if watch is not None:
            watch.track((METHODS,))
        return self.methods.get(name.lower()), self._indexes.get(METHODS)

    def all_methods(self, watch: Watch | None = None) -> tuple[list[ACLAuthMethod], int]:
        """Return all auth methods, sorted by name, and the index to wait from."""
        if watch is not None:
            watch.track((METHODS,))
        return self.methods.rows(), self._indexes.get(METHODS)

    def put_rules(self, index: int, request: ACLBindingRuleBatchSetRequest) -> None:
        """Write binding rules. Raises RpcError when a rule's auth method does not exist."""
        for rule in request.binding_rules or ():
            if rule.auth_method.lower() not in self.methods:
                missing = go_quote(rule.auth_method)
                raise RpcError(f"failed inserting acl binding rule: auth method {missing} not found")
            old = self.rules.get(rule.id)
            created = old.create_index if old else index
            self.rules.put(msgspec.structs.replace(rule, create_index=created, modify_index=index))
            self._mark_changed(index, RULES)

    def delete_rules(self, index: int, request: ACLBindingRuleBatchDeleteRequest) -> None:
        """Delete binding rules, ignoring those that do not exist."""
        for rule_id in request.binding_rule_ids or ():
            self._delete_rule(index, rule_id)

    def _delete_rule(self, index: int, rule_id: str) -> None:
        if self.rules.delete(rule_id) is not None:
            self._mark_changed(index, RULES)

    def binding_rule(self, rule_id: str, watch: Watch | None = None) -> tuple[ACLBindingRule | None, int]:
        """Return a binding rule by its ID, and the index to wait from."""
        if watch is not None:
            watch.track((RULES,))
        return self.rules.get(rule_id), self._indexes.get(RULES)

    def binding_rules(self, method: str = "", watch: Watch | None = None) -> tuple[list[ACLBindingRule], int]:
        """Return the binding rules of an auth method, or all, sorted by ID, and the index to wait from."""
        if watch is not None:
            watch.track((RULES,))
        rules = self.rules.find_by("method", method.lower()) if method else self.rules.rows()
        return rules, self._indexes.get(RULES)


def check_uuid(identifier: str, kind: str) -> None:
    """Raise RpcError, with the message of Consul's state store, unless a string is a valid ID."""
    if len(identifier) != UUID_LENGTH:
        raise RpcError(f"failed acl {kind} lookup: index error: UUID must be {UUID_LENGTH} characters")
    if not UUID.fullmatch(identifier):
        raise RpcError(f"failed acl {kind} lookup: index error: invalid UUID {go_quote(identifier)}")


def is_expired(token: ACLToken, now: int) -> bool:
    """Return whether a token has expired at `now` (nanoseconds since the epoch)."""
    end = token.expiration_time
    return end is not None and not end.is_zero and (end.seconds, end.nanoseconds) <= divmod(now, SECOND)


def _has_privileges(token: ACLToken) -> bool:
    identities = token.service_identities, token.node_identities
    return any((token.policies, token.roles, *identities, token.templated_policies))


def _validate_links(
    links: list[ACLLink] | None, table: Table[Named], kind: str, allow_missing: bool
) -> list[ACLLink] | None:
    """Return links as they are stored: without duplicates, each to an existing row. Raises RpcError."""
    links_by_id: dict[str, ACLLink] = {}
    for link in links or ():
        row = table.get(link.id)
        if row is not None:
            links_by_id[link.id] = msgspec.structs.replace(link, name=row.name)
        elif allow_missing:
            links_by_id[link.id] = link
        else:
            check_uuid(link.id, kind)
            raise RpcError(f"No such {kind} with ID: {link.id}")
    return list(links_by_id.values()) or None


def _current_links(links: list[ACLLink] | None, table: Table[Named]) -> list[ACLLink] | None:
    """Return links with current names, without those to deleted rows; the same list when nothing differs."""
    if not links:
        return links
    rows = [(link, table.get(link.id)) for link in links]
    if all(row is not None and row.name == link.name for link, row in rows):
        return links
    current = [msgspec.structs.replace(link, name=row.name) for link, row in rows if row is not None]
    return current or None


def _require_free_name(row: Named, table: Table[Named], kind: str) -> None:
    if any(other.id != row.id for other in table.find_by("name", row.name.lower())):
        raise RpcError(f"Invalid {kind.title()}: A {kind} with name {go_quote(row.name)} already exists")
