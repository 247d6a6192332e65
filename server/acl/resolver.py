"""Resolves the secret of a token to its permissions, on a server: reads only the replicated state."""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache, partial
from typing import TYPE_CHECKING, NamedTuple, Protocol

import msgspec

from eventloop.offload import Unanswered, run_or_offload
from model.acl.authorizer import ANONYMOUS_SECRET
from model.acl.identities import ANONYMOUS_ID, MANAGEMENT_RULES, node_policy, service_policy
from model.acl.namespace_rules import effective_rules, in_every_namespace
from model.acl.rules import Level, Rules, RulesError, merge_rules, parse_rules, parse_stored_rules
from model.acl.templates import templated_policy
from model.errors import ACLNotFound, RpcError
from model.go.durations import SECOND
from model.go.text import go_quote
from model.structs.acl import ACLPolicy, ACLReplicationStatus, ACLRole, ACLToken, ACLTokenResponse
from server.acl.settings import AclSettings
from server.acl.token_authorizer import TokenAuthorizer
from server.state.acl import Acl, is_expired
from server.state.login_holds import is_held

if TYPE_CHECKING:  # Client agents resolve tokens, too, and have no state.
    from server.state.store import Store

_MAX_CACHED_TOKENS = 4096
"""Maximum cached authorizers; the next change of a policy or role discards them."""
_MAX_CACHED_POLICIES = 512
"""Maximum cached policies."""

MANAGEMENT_SECRET_KEY = "server-management-token"
"""The system metadata key of the secret for the servers' own calls."""
FORMER_SECRET_KEY = "former-server-management-token"
"""The key of the secret before that one, followed by a space and its expiry in nanoseconds since the epoch."""
MANAGEMENT = in_every_namespace(parse_rules(MANAGEMENT_RULES), Level.WRITE)

_NOT_BOOTSTRAPPED = "ACL system must be bootstrapped before making any requests that require authorization: "

_parse = lru_cache(_MAX_CACHED_POLICIES)(parse_stored_rules)
_LONG_RULES = 16 << 10
"""Rules longer than this many characters are not parsed on the event loop."""
_MAX_CACHED_LONG_RULES = 64
_parsed_long_rules: dict[tuple[str, bool], Rules] = {}


def _cached_rules(text: str, default_allow: bool) -> Rules:
    """Return the parsed rules of a policy. Raises RulesError."""
    parsed = _parsed_long_rules.get((text, default_allow)) if len(text) > _LONG_RULES else None
    return parsed or _parse(text, default_allow)


class ConfiguredToken(NamedTuple):
    """A token from this agent's configuration, not stored in any table: its name in errors, and its rules."""

    accessor: str
    rules: Rules

    def authorizer(self) -> TokenAuthorizer:
        """Return the token's authorizer. It has only its rules, whatever the default policy allows."""
        return TokenAuthorizer(self.accessor, self.rules, default_allow=False, has_namespaces=True)


class RemoteTokenSource(Protocol):
    """The interface of `server.acl.remote.RemoteTokens`."""

    async def refresh(self, secret: str, replica: "Resolver") -> None:
        """Read a token's permissions."""

    def token(self, secret: str) -> ACLToken:
        """Return a token that `refresh` has read. Raises RpcError."""

    def authorizer(self, secret: str) -> TokenAuthorizer:
        """Return the authorizer of a token that `refresh` has read. Raises RpcError."""

    async def close(self) -> None:
        """Cancel the reads in flight."""


class Resolver:
    """Resolves tokens against the state that `store` returns; `now` returns nanoseconds since the epoch."""

    def __init__(
        self,
        settings: AclSettings,
        datacenter: str,
        store: Callable[[], "Store"],
        now: Callable[[], int],
        replication_secret: Callable[[], str] = lambda: "",
        remote_tokens: RemoteTokenSource | None = None,
    ) -> None:
        self.settings = settings
        self._datacenter = datacenter
        self._store = store
        self._now = now
        self.configured_tokens: dict[str, ConfiguredToken] = {}
        """The tokens of this agent's configuration, by secret."""
        self.replication_secret = replication_secret
        """The secret with which this server replicates policies, roles and tokens from the primary datacenter."""
        self.replication = ACLReplicationStatus()
        """The progress of that replication while this server leads."""
        self.remote_tokens = remote_tokens
        """Resolves tokens that are not in the state, in a secondary datacenter."""
        self._management = ConfiguredToken("server-management", MANAGEMENT).authorizer()
        self._authorizers: dict[str, tuple[ACLToken | None, TokenAuthorizer]] = {}
        """By secret, with the stored row that each was made from; the anonymous token may have none yet."""
        self._authorizers_version: tuple[Acl | None, int] = (None, -1)
        self._long_rules_version: tuple[Acl | None, int] = (None, -1)
        self._has_long_rules = False

    @property
    def ready(self) -> bool:
        """True once the built-in tokens exist (or access control is off)."""
        return not self.settings.enabled or self.is_secondary or ANONYMOUS_ID in self._acl().tokens

    @property
    def min_expiration(self) -> int:
        """The minimum lifetime of a token with an expiration time, in nanoseconds."""
        return round(self.settings.min_expiration * SECOND)

    def _acl(self) -> Acl:
        return self._store().acl

    @property
    def enabled(self) -> bool:
        """True if access control is on."""
        return self.settings.enabled

    def token(self, secret: str) -> ACLToken:
        """Return the token with a secret, or the anonymous token for an empty one. Raises RpcError if there is none."""
        if self.remote_tokens is not None and self._is_remote(secret):
            return self.remote_tokens.token(secret)
        token = self._acl().token_by_secret(secret or ANONYMOUS_SECRET)
        if token is None and secret in ("", ANONYMOUS_SECRET):
            return ACLToken(accessor_id=ANONYMOUS_ID, secret_id=ANONYMOUS_SECRET)
        if token is None or not self.is_valid(token):
            is_bootstrapped = self.is_secondary or self._acl().bootstrap_index()
            raise ACLNotFound().prefixed("" if is_bootstrapped else _NOT_BOOTSTRAPPED)
        return token

    def is_valid(self, token: ACLToken) -> bool:
        """Return whether a stored token works: it is not expired or on hold, nor is its namespace being deleted."""
        if is_expired(token, self._now()) or is_held(self._store(), token):
            return False
        return self._acl().is_active(token.namespace)

    def authorizer(self, secret: str) -> TokenAuthorizer:
        """Return the authorizer of a secret. Raises RpcError when no token has it, or the token has expired."""
        configured = self.configured_tokens.get(secret)
        if configured is not None:
            return configured.authorizer()
        store = self._store()
        if secret and secret == store.metadata.value(MANAGEMENT_SECRET_KEY):
            return self._management
        acl = store.acl
        if self._authorizers_version != (acl, acl.version):
            self._authorizers.clear()
            self._authorizers_version = (acl, acl.version)
        if (cached := self._authorizers.get(secret)) is not None:
            row, authorizer = cached
            if acl.tokens.get(authorizer.accessor) is row and not (row and is_expired(row, self._now())):
                return authorizer
        if self._is_former_management_secret(secret):
            return self._management
        if self._is_remote(secret):
            assert self.remote_tokens is not None
            return self.remote_tokens.authorizer(secret)
        token = self.token(secret)
        authorizer = authorizer_of(self.expand(token), self._datacenter, self.settings.default_allow)
        if len(self._authorizers) >= _MAX_CACHED_TOKENS:
            self._authorizers.clear()
        self._authorizers[secret] = (acl.tokens.get(token.accessor_id), authorizer)
        return authorizer

    def _is_former_management_secret(self, secret: str) -> bool:
        former, _, expiry = self._store().metadata.value(FORMER_SECRET_KEY).partition(" ")
        return bool(former) and secret == former and self._now() < int(expiry)

    def expire(self) -> Iterator[None]:
        """Drop the authorizers of deleted tokens, one in each step."""
        for secret in list(self._authorizers):
            if (secret or ANONYMOUS_SECRET) not in self._acl().tokens_by_secret:
                self._authorizers.pop(secret, None)
            yield

    def find_accessor(self, secret: str) -> str:
        """Return the accessor ID of a token; "" for an unknown one, and without access control."""
        if not self.settings.enabled:
            return ""
        token = self._acl().token_by_secret(secret or ANONYMOUS_SECRET)
        if token is not None:
            return token.accessor_id  # Without parsing its rules, which may be long.
        try:
            return self.authorizer(secret).accessor
        except RpcError:
            return ""

    def _is_remote(self, secret: str) -> bool:
        """Return whether the primary datacenter has to resolve a token."""
        if self.remote_tokens is None or secret in self.configured_tokens:
            return False
        store = self._store()
        if secret and secret == store.metadata.value(MANAGEMENT_SECRET_KEY):
            return False
        if self._is_former_management_secret(secret):
            return False
        token = store.acl.tokens_by_secret.first(secret or ANONYMOUS_SECRET)
        # Once replication is turned off, its copies would outlive their originals.
        return token is None or not (token.local or self.settings.token_replication)

    @property
    def has_global_tokens(self) -> bool:
        """True if the tokens of the primary datacenter are replicated, and have arrived."""
        return self.settings.token_replication and ANONYMOUS_ID in self._acl().tokens

    @property
    def version(self) -> int:
        """A number that changes with every policy, role and namespace."""
        return self._acl().version

    def is_local(self, secret: str) -> bool:
        """Return whether the local state is enough to resolve a token."""
        return self.remote_tokens is None or not self._is_remote(secret)

    @property
    def has_long_rules(self) -> bool:
        """True if some policies are slow to parse, so that `parse_long_rules` has to be called first."""
        acl = self._store().acl
        if self._long_rules_version != (acl, acl.version):
            self._long_rules_version = (acl, acl.version)
            self._has_long_rules = any(len(policy.rules) > _LONG_RULES for policy in acl.policies)
        return self._has_long_rules

    async def parse_long_rules(self, secret: str) -> None:
        """Parse the long rules of a token without blocking the event loop; `authorizer` reports invalid ones."""
        token = self._acl().token_by_secret(secret or ANONYMOUS_SECRET)
        if token is None:
            return
        for policy in (*self.policies(token), *self.policies(self._acl().namespace_defaults(token.namespace))):
            key = policy.rules, self.settings.default_allow
            if len(policy.rules) > _LONG_RULES and key not in _parsed_long_rules:
                with contextlib.suppress(RulesError, Unanswered):
                    rules = await run_or_offload(partial(parse_stored_rules, *key))
                    if len(_parsed_long_rules) >= _MAX_CACHED_LONG_RULES:
                        _parsed_long_rules.clear()
                    _parsed_long_rules[key] = rules

    async def prepare(self, secret: str) -> None:
        """Fetch a token from the primary datacenter if it cannot be resolved locally; call before `authorizer`."""
        if self.remote_tokens is not None and self._is_remote(secret):
            await self.remote_tokens.refresh(secret, self)

    @property
    def is_secondary(self) -> bool:
        """True if another datacenter has authority over policies, roles and most tokens."""
        return self.settings.is_secondary(self._datacenter)

    def never_expires(self, secret: str) -> bool:
        """Return whether a token's permissions hold until a row changes, rather than until an expiration time."""
        if not self.settings.enabled:
            return True
        if self._is_remote(secret) or self._is_former_management_secret(secret):
            return False
        token = self._acl().token_by_secret(secret or ANONYMOUS_SECRET)
        return token is None or token.expiration_time is None

    def expand(self, token: ACLToken) -> ACLTokenResponse:
        """Return a token with all policies and roles that decide its permissions."""
        defaults = self._acl().namespace_defaults(token.namespace)
        return ACLTokenResponse(
            token=None if token.namespace else token,
            namespaced_token=token if token.namespace else None,
            expanded_policies=self.policies(token) or None,
            expanded_roles=self.roles(token) or None,
            default_policies=self.policies(defaults) or None,
            default_roles=self.roles(defaults) or None,
            namespace_default_policy_ids=[link.id for link in defaults.policies or ()] or None,
            namespace_default_role_ids=[link.id for link in defaults.roles or ()] or None,
            has_namespaces=self._store().namespaces.enabled,
        )

    def policies(self, token: ACLToken) -> list[ACLPolicy]:
        """Return the policies of a token, its roles and their identities, each once.

        Those that apply in other datacenters only are included.
        """
        acl, namespace, has_namespaces = self._acl(), token.namespace, self._store().namespaces.enabled
        roles = self.roles(token)
        holders: list[ACLToken | ACLRole] = [token, *roles]
        links = [link.id for holder in holders for link in holder.policies or ()]
        linked = [acl.policies.find(policy_id, namespace) for policy_id in dict.fromkeys(links)]
        policies = [policy for policy in linked if policy is not None]
        for holder in holders:
            policies += (service_policy(identity, namespace) for identity in holder.service_identities or ())
        for holder in () if namespace else holders:
            policies += (node_policy(identity, has_namespaces) for identity in holder.node_identities or ())
        given = (one for holder in holders for one in holder.templated_policies or ())
        templated = [templated_policy(one, namespace, has_namespaces) for one in given]
        # A template's rules may be those of an identity, or be given twice, for different datacenters.
        different = {(policy.id, *(policy.datacenters or ())): policy for policy in templated}
        return [*_merge_datacenters(policies), *different.values()]

    def roles(self, token: ACLToken) -> list[ACLRole]:
        """Return the roles of a token."""
        linked = (self._acl().role(link.id, namespace=token.namespace)[0] for link in token.roles or ())
        return [role for role in linked if role is not None]


def authorizer_of(token: ACLTokenResponse, datacenter: str, default_allow: bool) -> TokenAuthorizer:
    """Return the permissions of an expanded token in a datacenter. Raises RpcError."""
    row, has_namespaces = token.found_token, token.has_namespaces
    assert row is not None
    rules = merge_rules(_applicable_rules(token.expanded_policies or (), datacenter, has_namespaces, default_allow))
    defaults = None
    if token.default_policies:
        defaults = merge_rules(_applicable_rules(token.default_policies, datacenter, has_namespaces, default_allow))
    return TokenAuthorizer(
        row.accessor_id, rules, default_allow, row.namespace, defaults, has_namespaces, row.service_account
    )


def _merge_datacenters(policies: list[ACLPolicy]) -> Iterable[ACLPolicy]:
    """Return each policy once. That of a repeated identity applies in all datacenters that are named for it."""
    merged: dict[str, ACLPolicy] = {}
    for policy in policies:
        if earlier := merged.get(policy.id):
            datacenters = {*(earlier.datacenters or ()), *(policy.datacenters or ())}
            policy = msgspec.structs.replace(policy, datacenters=sorted(datacenters) or None)
        merged[policy.id] = policy
    return merged.values()


def _applicable_rules(
    policies: Iterable[ACLPolicy], datacenter: str, has_namespaces: bool, default_allow: bool
) -> Iterator[Rules]:
    for policy in policies:
        if policy.datacenters and datacenter not in policy.datacenters:
            continue
        try:
            yield effective_rules(policy, _cached_rules(policy.rules, default_allow), has_namespaces)
        except RulesError as error:  # Written by a version that accepted it.
            raise RpcError(f"failed to parse the rules of policy {go_quote(policy.name)}: {error}") from None
