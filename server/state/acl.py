"""The tables of the ACL system: tokens, policies, roles, auth methods and binding rules.

Links are stored by ID; readers get them with current names, and without links to deleted rows. Every change of a
token's permissions touches `topics.token_rights` or, when it can concern many tokens, `topics.rights_in`. Links never
leave their namespace.
"""

from typing import TYPE_CHECKING, Any, TypeVar

import msgspec

from model.acl.authorizer import ANONYMOUS_SECRET
from model.commands import Command, CommandType, Record
from model.errors import BootstrapNotAllowed, MalformedId, RpcError
from model.go.durations import SECOND
from model.go.text import go_quote
from model.names import AclName
from model.namespaces import ANY_NAMESPACE, Stored, resolve, spelled, stored
from model.store import topics
from model.store.row_keys import AclNameKey, acl_name_key
from model.store.tables import Indexes, Journal, SecondaryIndex
from model.store.topics import Topic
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
from model.structs.namespace import Namespace
from model.uuids import UUID, UUID_LENGTH
from server.state.acl_table import AclRow, AclTable, Key, Row

if TYPE_CHECKING:  # Client agents import this module, too.
    from server.state.namespaces import Namespaces

BOOTSTRAP = "acl-token-bootstrap"
"""The name of the bootstrap's index row, as Consul's snapshots have it."""

WRONG_RESET_INDEX = "Invalid bootstrap reset index"

Named = TypeVar("Named", ACLPolicy, ACLRole)
_NO_DEFAULTS = ACLToken()


class Acl:
    """The tables of the ACL system. `version` grows with every change of a policy, a role or a namespace, for caches.

    IDs and secrets are unique in the cluster, names in their namespace. A read's `namespace` may be "*".
    """

    def __init__(self, journal: Journal, indexes: Indexes, namespaces: "Namespaces") -> None:
        self._journal = journal
        self._indexes = indexes
        self._namespaces = namespaces
        self.version = 0
        self.tokens: AclTable[str, ACLToken] = AclTable(
            journal, indexes, lambda row: row.accessor_id, "acl-tokens", [topics.TOKENS, topics.POLICIES, topics.ROLES]
        )
        self.policies: AclTable[str, ACLPolicy] = AclTable(
            journal, indexes, lambda row: row.id, "acl-policies", [topics.POLICIES]
        )
        self.roles: AclTable[str, ACLRole] = AclTable(
            journal, indexes, lambda row: row.id, "acl-roles", [topics.ROLES, topics.POLICIES]
        )
        self.methods: AclTable[AclNameKey, ACLAuthMethod] = AclTable(
            journal, indexes, _name_key, "acl-auth-methods", [topics.AUTH_METHODS]
        )
        self.rules: AclTable[str, ACLBindingRule] = AclTable(
            journal, indexes, lambda row: row.id, "acl-binding-rules", [topics.BINDING_RULES]
        )
        self.tokens_by_secret = self.tokens.add_index(lambda row: (row.secret_id,))
        self._tokens_by_method = self.tokens.add_index(lambda row: (method_key(row),) if row.auth_method else ())
        self._expiring_tokens = self.tokens.add_index(lambda row: (True,) if row.expiration_time is not None else ())
        self._policies_by_name = self.policies.add_index(lambda row: (_name_key(row),))
        self._roles_by_name = self.roles.add_index(lambda row: (_name_key(row),))
        self._roles_by_policy = self.roles.add_index(lambda row: {link.id for link in row.policies or ()})
        self._rules_by_method = self.rules.add_index(lambda row: (method_key(row),))
        self._namespaces_by_default = namespaces.rows.add_index(_default_ids)
        namespaces.on_change.append(self._namespace_changed)
        namespaces.purges.insert(0, self.purge)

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

        def record(kind: CommandType, cls: Any, table: AclTable[Any, Any]) -> Record:
            def load(row: Any) -> None:
                table.put(row)
                self.version += 1
                self._indexes.raise_to(row.modify_index, *table.parts(row.namespace))

            return Record(kind, cls, table.snapshot, load)

        def load_bootstrap(row: ACLBootstrapRecord) -> None:
            self._indexes.raise_to(row.modify_index, BOOTSTRAP)

        return [
            Record(CommandType.ACL_BOOTSTRAP, ACLBootstrapRecord, list, load_bootstrap),
            record(CommandType.ACL_TOKEN, ACLToken, self.tokens),
            record(CommandType.ACL_POLICY, ACLPolicy, self.policies),
            record(CommandType.ACL_ROLE, ACLRole, self.roles),
            record(CommandType.ACL_AUTH_METHOD, ACLAuthMethod, self.methods),
            record(CommandType.ACL_BINDING_RULE, ACLBindingRule, self.rules),
        ]

    def _put(self, index: int, table: AclTable[Any, Row], row: Row) -> None:
        self._namespaces.require_writable(row.namespace)
        table.write(index, row)
        self._mark_changed(row)

    def _delete(self, index: int, table: AclTable[Key, Row], key: Key) -> Row | None:
        old = table.remove(index, key)
        if old is not None:
            self._mark_changed(old)
        return old

    def _mark_changed(self, row: AclRow) -> None:
        """Touch the topics of all tokens whose permissions depend on a row."""
        if isinstance(row, ACLToken):
            self._journal.touch(topics.token_rights(row.secret_id))
            self._journal.touch(*topics.touched_in(row.namespace, topics.token(row.accessor_id)))
        elif isinstance(row, ACLPolicy | ACLRole):
            self.version += 1
            self._journal.touch(topics.rights_in(row.namespace))
            for linked_id in (row.id, *self._roles_by_policy.keys.get(row.id, ())):
                names = self._namespaces_by_default.keys.get(linked_id, ())
                self._journal.touch(*(topics.rights_in(stored(name)) for name in names))

    def rights_topics(self, secret: str) -> tuple[Topic, Topic]:
        """Return the topics that are touched when the permissions of a token change."""
        token = self.tokens_by_secret.first(secret)
        return topics.rights_in(token.namespace if token else ""), topics.token_rights(secret)

    def rights_index(self, secret: str) -> int:
        """Return the index of the last change of a row that the permissions of a token depend on."""
        token = self.tokens_by_secret.first(secret or ANONYMOUS_SECRET)
        if token is None:
            return 0
        home, index = self._namespaces.get(token.namespace)
        if home is not None and home.acls is not None:
            index = max(index, self._links_index("", home.acls.policy_defaults, home.acls.role_defaults))
        return max(index, token.modify_index, self._links_index(token.namespace, token.policies, token.roles))

    def _links_index(self, namespace: Stored, policies: list[ACLLink] | None, roles: list[ACLLink] | None) -> int:
        """Return the highest index of the linked rows; for one that was deleted, that of its table."""
        index, policies = 0, list(policies or ())
        for link in roles or ():
            role = self.roles.find(link.id, namespace)
            index = max(index, role.modify_index if role else self.roles.track(namespace, None))
            policies += (role and role.policies) or ()
        for link in policies:
            policy = self.policies.find(link.id, namespace)
            index = max(index, policy.modify_index if policy else self.policies.track(namespace, None))
        return index

    # Namespaces

    def _namespace_changed(self, name: str) -> None:
        self.version += 1
        self._journal.touch(topics.rights_in(stored(name)))

    def is_active(self, namespace: Stored) -> bool:
        """Return whether the tokens of a namespace work: it exists, and is not being deleted."""
        return not namespace or ((row := self._namespaces.rows.get(namespace)) is not None and row.deleted_at is None)

    def namespace_defaults(self, namespace: Stored) -> ACLToken:
        """Return the default policies and roles of a namespace, as the links of a token in `default`."""
        row = self._namespaces.rows.get(spelled(namespace))
        if row is None or row.acls is None or not row.acls.has_links:
            return _NO_DEFAULTS
        return self._resolve_links(ACLToken(policies=row.acls.policy_defaults, roles=row.acls.role_defaults))

    def purge(self, index: int, namespace: Stored, limit: int) -> int:
        """Delete at most `limit` rows of a namespace, tokens first, and return how many."""
        tables: tuple[AclTable[Any, Any], ...] = (self.tokens, self.rules, self.methods, self.roles, self.policies)
        deleted = 0
        for table in tables:
            for key in table.first_keys(namespace, limit - deleted):
                self._delete(index, table, key)
                deleted += 1
        return deleted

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
        if any(row.accessor_id != token.accessor_id for row in self.tokens_by_secret.find(token.secret_id)):
            raise RpcError("the token's SecretID is in use by another one")
        self._namespaces.require_writable(token.namespace)
        if token.auth_method and not from_replication and method_key(token) not in self.methods:
            raise RpcError(f"No such ACL auth method with name {go_quote(token.auth_method)}")
        old = self.tokens.get(token.accessor_id)
        policies = _validate_links(token.policies, self.policies, token.namespace, "policy", allow_missing_links)
        roles = _validate_links(token.roles, self.roles, token.namespace, "role", allow_missing_links)
        if old is not None:
            self._journal.touch(topics.token_rights(old.secret_id))
            if from_replication and old.namespace != token.namespace:  # Deleted there, and its accessor used again.
                self._delete(index, self.tokens, old.accessor_id)
        self._put(index, self.tokens, msgspec.structs.replace(token, policies=policies, roles=roles))

    def delete_tokens(self, index: int, request: ACLTokenBatchDeleteRequest) -> None:
        """Delete tokens, ignoring those that do not exist."""
        for accessor in request.token_ids or ():
            self._delete(index, self.tokens, accessor)

    def bootstrap(self, index: int, request: ACLTokenBootstrapRequest) -> ACLToken:
        """Write the first management token, once; again only with the index of the last bootstrap. Raises RpcError."""
        last = self.bootstrap_index()
        if last and not request.reset_index:
            raise BootstrapNotAllowed()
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
        matches = self.tokens_by_secret.find(secret)
        return self._resolve_links(matches[0]) if matches else None

    def token(self, accessor: str, watch: Watch | None = None, namespace: Stored = "") -> tuple[ACLToken | None, int]:
        """Return a token by its accessor, and the index to wait from."""
        accessor = self.tokens.stored_id(accessor)
        if watch is not None:
            watch.track(*topics.tracked_in(namespace, topics.token(accessor), topics.POLICIES, topics.ROLES))
        row = self.tokens.find(accessor, namespace)
        return (self._resolve_links(row) if row else None), self.tokens.track(namespace, None)

    def all_tokens(self, watch: Watch | None = None, namespace: Stored = "") -> tuple[list[ACLToken], int]:
        """Return all tokens, sorted by accessor, and the index to wait from."""
        return [self._resolve_links(row) for row in self.tokens.rows_in(namespace)], self.tokens.track(namespace, watch)

    def expired_tokens(self, now: int) -> list[ACLToken]:
        """Return the tokens that have expired at `now` (nanoseconds since the epoch)."""
        return [row for row in self._expiring_tokens.find(True) if is_expired(row, now)]

    def _resolve_links(self, token: ACLToken) -> ACLToken:
        policies = _current_links(token.policies, self.policies, token.namespace)
        roles = _current_links(token.roles, self.roles, token.namespace)
        if policies is token.policies and roles is token.roles:
            return token
        return msgspec.structs.replace(token, policies=policies, roles=roles)

    # Policies

    def put_policies(self, index: int, request: ACLPolicyBatchSetRequest) -> None:
        """Write policies. Raises RpcError."""
        for policy in request.policies or ():
            _require_free_name(policy, self._policies_by_name, "policy")
            self._put(index, self.policies, policy)

    def delete_policies(self, index: int, request: ACLPolicyBatchDeleteRequest) -> None:
        """Delete policies, ignoring those that do not exist."""
        for policy_id in request.policy_ids or ():
            self._delete(index, self.policies, policy_id)

    def policy(
        self, policy_id: str, watch: Watch | None = None, namespace: Stored = ""
    ) -> tuple[ACLPolicy | None, int]:
        """Return a policy by its ID, and the index to wait from."""
        return self.policies.find(self.policies.stored_id(policy_id), namespace), self.policies.track(namespace, watch)

    def policy_by_name(
        self, name: str, watch: Watch | None = None, namespace: Stored = ""
    ) -> tuple[ACLPolicy | None, int]:
        """Return a policy by its name, ignoring case, and the index to wait from."""
        matches = self._policies_by_name.find(acl_name_key(namespace, name))
        return (matches[0] if matches else None), self.policies.track(namespace, watch)

    def all_policies(self, watch: Watch | None = None, namespace: Stored = "") -> tuple[list[ACLPolicy], int]:
        """Return all policies, sorted by ID, and the index to wait from."""
        return self.policies.rows_in(namespace), self.policies.track(namespace, watch)

    # Roles

    def put_roles(self, index: int, request: ACLRoleBatchSetRequest) -> None:
        """Write roles. Raises RpcError."""
        for role in request.roles or ():
            _require_free_name(role, self._roles_by_name, "role")
            policies = _validate_links(
                role.policies, self.policies, role.namespace, "policy", request.allow_missing_links
            )
            self._put(index, self.roles, msgspec.structs.replace(role, policies=policies))

    def delete_roles(self, index: int, request: ACLRoleBatchDeleteRequest) -> None:
        """Delete roles, ignoring those that do not exist."""
        for role_id in request.role_ids or ():
            self._delete(index, self.roles, role_id)

    def role(self, role_id: str, watch: Watch | None = None, namespace: Stored = "") -> tuple[ACLRole | None, int]:
        """Return a role by its ID, and the index to wait from."""
        row = self.roles.find(self.roles.stored_id(role_id), namespace)
        return (self._resolve_role_links(row) if row else None), self.roles.track(namespace, watch)

    def role_by_name(self, name: str, watch: Watch | None = None, namespace: Stored = "") -> tuple[ACLRole | None, int]:
        """Return a role by its name, ignoring case, and the index to wait from."""
        matches = self._roles_by_name.find(acl_name_key(namespace, name))
        return (self._resolve_role_links(matches[0]) if matches else None), self.roles.track(namespace, watch)

    def all_roles(self, watch: Watch | None = None, namespace: Stored = "") -> tuple[list[ACLRole], int]:
        """Return all roles, sorted by ID, and the index to wait from."""
        return [self._resolve_role_links(row) for row in self.roles.rows_in(namespace)], self.roles.track(
            namespace, watch
        )

    def _resolve_role_links(self, role: ACLRole) -> ACLRole:
        policies = _current_links(role.policies, self.policies, role.namespace)
        return role if policies is role.policies else msgspec.structs.replace(role, policies=policies)

    # Auth methods and binding rules

    def put_methods(self, index: int, request: ACLAuthMethodBatchSetRequest) -> None:
        """Write auth methods."""
        for method in request.auth_methods or ():
            self._put(index, self.methods, method)

    def delete_methods(self, index: int, request: ACLAuthMethodBatchDeleteRequest) -> None:
        """Delete auth methods, and with each its binding rules and the tokens that it issued."""
        for key in (acl_name_key(stored(request.namespace), name) for name in request.auth_method_names or ()):
            if self._delete(index, self.methods, key) is not None:
                for token in self._tokens_by_method.find(key):
                    self._delete(index, self.tokens, token.accessor_id)
                for rule in self._rules_by_method.find(key):
                    self._delete(index, self.rules, rule.id)

    def method(self, name: str, watch: Watch | None = None, namespace: Stored = "") -> tuple[ACLAuthMethod | None, int]:
        """Return an auth method by its name, ignoring case, and the index to wait from."""
        return self.methods.get(acl_name_key(namespace, name)), self.methods.track(namespace, watch)

    def all_methods(self, watch: Watch | None = None, namespace: Stored = "") -> tuple[list[ACLAuthMethod], int]:
        """Return all auth methods, sorted by name, and the index to wait from."""
        return self.methods.rows_in(namespace), self.methods.track(namespace, watch)

    def put_rules(self, index: int, request: ACLBindingRuleBatchSetRequest) -> None:
        """Write binding rules. Raises RpcError when a rule's auth method does not exist."""
        for rule in request.binding_rules or ():
            if method_key(rule) not in self.methods:
                missing = go_quote(rule.auth_method)
                raise RpcError(f"failed inserting acl binding rule: auth method {missing} not found")
            self._put(index, self.rules, rule)

    def delete_rules(self, index: int, request: ACLBindingRuleBatchDeleteRequest) -> None:
        """Delete binding rules, ignoring those that do not exist."""
        for rule_id in request.binding_rule_ids or ():
            self._delete(index, self.rules, rule_id)

    def binding_rule(
        self, rule_id: str, watch: Watch | None = None, namespace: Stored = ""
    ) -> tuple[ACLBindingRule | None, int]:
        """Return a binding rule by its ID, and the index to wait from."""
        return self.rules.find(self.rules.stored_id(rule_id), namespace), self.rules.track(namespace, watch)

    def binding_rules(
        self, method: str = "", watch: Watch | None = None, namespace: Stored = ""
    ) -> tuple[list[ACLBindingRule], int]:
        """Return the binding rules of an auth method, or all, sorted by ID, and the index to wait from."""
        if method and namespace != ANY_NAMESPACE:
            rules = self._rules_by_method.find(acl_name_key(namespace, method))
        else:
            rules = self.rules.rows_in(namespace)
            rules = [rule for rule in rules if AclName(rule.auth_method) == AclName(method)] if method else rules
        return rules, self.rules.track(namespace, watch)


def method_key(row: ACLToken | ACLBindingRule) -> AclNameKey:
    """Return the key of the auth method that issued a token, or that a binding rule belongs to."""
    named = row.auth_method_namespace if isinstance(row, ACLToken) else ""
    return acl_name_key(resolve(named, row.namespace), row.auth_method)


def _name_key(row: ACLPolicy | ACLRole | ACLAuthMethod) -> AclNameKey:
    return acl_name_key(row.namespace, row.name)


def _default_ids(row: Namespace) -> set[str]:
    links = (*(row.acls.policy_defaults or ()), *(row.acls.role_defaults or ())) if row.acls else ()
    return {link.id for link in links}


def check_uuid(identifier: str, kind: str) -> None:
    """Raise RpcError, with the message of Consul's state store, unless a string is a valid ID."""
    if len(identifier) != UUID_LENGTH:
        raise MalformedId().prefixed(f"failed acl {kind} lookup: index error: ")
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
    links: list[ACLLink] | None, table: AclTable[str, Named], namespace: Stored, kind: str, allow_missing: bool
) -> list[ACLLink] | None:
    """Return links as they are stored: without duplicates, each to an existing row. Raises RpcError."""
    links_by_id: dict[str, ACLLink] = {}
    for link in links or ():
        row = table.find(link.id, namespace)
        if row is not None:
            links_by_id[link.id] = msgspec.structs.replace(link, name=row.name)
        elif allow_missing:
            links_by_id[link.id] = link
        else:
            check_uuid(link.id, kind)
            raise RpcError(f"No such {kind} with ID: {link.id}")
    return list(links_by_id.values()) or None


def _current_links(links: list[ACLLink] | None, table: AclTable[str, Named], namespace: Stored) -> list[ACLLink] | None:
    """Return links with current names, without those to deleted rows; the same list when nothing differs."""
    if not links:
        return links
    rows = [(link, table.find(link.id, namespace)) for link in links]
    if all(row is not None and row.name == link.name for link, row in rows):
        return links
    current = [msgspec.structs.replace(link, name=row.name) for link, row in rows if row is not None]
    return current or None


def _require_free_name(row: Named, by_name: SecondaryIndex[AclNameKey, Named], kind: str) -> None:
    if any(other.id != row.id for other in by_name.find(_name_key(row))):
        raise RpcError(f"Invalid {kind.title()}: A {kind} with name {go_quote(row.name)} already exists")
