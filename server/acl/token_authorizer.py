"""The permissions of a token: which of its rules are asked in a namespace, and in which order.

First come the token's own rules, then the defaults of its namespace, then the default policy. Within the first two,
the block with the namespace's name comes first, then those with a prefix of it, from the longest. The first that has
a matching rule decides.
"""

import weakref
from collections.abc import Iterator
from typing import NamedTuple

from model.acl.authorizer import Access, Resource
from model.acl.decisions import ACCESSES, RuleEvaluator, create_evaluator
from model.acl.identities import ANONYMOUS_ID
from model.acl.namespace_rules import NAMESPACED_RESOURCES
from model.acl.rules import DEFAULT_BLOCK, NAMED_RESOURCES, Level, Rules, merge_rules
from model.errors import PermissionDenied, RpcError
from model.go.text import go_quote
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, Spelled, Stored, spelled, stored
from model.scrapes import METRICS_AGENT

_WHY_ANONYMOUS = "The anonymous token is used implicitly when a request does not specify a token."
_CLUSTER_RESOURCES: tuple[Resource, ...] = ("keyring", "operator", "mesh", "peering")
"""Cluster-wide resources that affect access to rows; permissions for "acl" are always checked."""
_CONTENTS: tuple[Resource, ...] = ("intention", "key", "service", "session")
_MAX_BOUND = 256
"""Maximum namespaces for which a token keeps an authorizer: any caller can make up names."""
_UNNAMED = "\0"
"""After a prefix, it stands for the namespaces that have no more specific block."""

Chain = tuple[RuleEvaluator, ...]


class _Chains(NamedTuple):
    """For each resource, the rules that are asked in turn in one namespace."""

    reading: dict[Resource, Chain]
    writing: dict[Resource, Chain]


class _Layer:
    """A token's own rules, or the defaults of its namespace, by block."""

    def __init__(self, rules: Rules) -> None:
        blocks = dict(rules.blocks)
        blocks[DEFAULT_BLOCK] = merge_rules((rules, blocks[DEFAULT_BLOCK])) if DEFAULT_BLOCK in blocks else rules
        self.exact = {block.label: create_evaluator(inner) for block, inner in blocks.items() if not block.is_prefix}
        prefixes = sorted((block for block in blocks if block.is_prefix), key=lambda block: -len(block.label))
        self.prefixes = {block.label: create_evaluator(blocks[block]) for block in prefixes}

    def chain(self, names: tuple[str, ...], prefixes_of: tuple[str, ...]) -> Chain:
        """Return the blocks with these spelled `names`, and then those with a prefix of any of `prefixes_of`."""
        exact = (self.exact[name] for name in names if name in self.exact)
        by_prefix = (rules for name in prefixes_of for label, rules in self.prefixes.items() if name.startswith(label))
        return tuple(dict.fromkeys((*exact, *by_prefix)))


class _TokenRules:
    """All rules of a token. Its authorizers for different namespaces share them."""

    def __init__(self, own: Rules, defaults: Rules | None, home: Stored) -> None:
        self._home = spelled(home)
        self._layers = [_Layer(rules) for rules in (own, defaults) if rules is not None]
        self._names = {self._home, *(name for layer in self._layers for name in layer.exact)}
        self._prefixes = sorted({"", *(label for layer in self._layers for label in layer.prefixes)}, key=len)[::-1]
        self._chains: dict[str, _Chains] = {}
        self.allows_all: bool | None = None
        """In every namespace; None until it is needed."""

    def representatives(self) -> list[str]:
        """Return one spelled name for each set of namespaces that have the same rules."""
        return [*self._names, *(prefix + _UNNAMED for prefix in self._prefixes)]

    def chains(self, namespace: Spelled) -> _Chains:
        """Return the rules for a namespace."""
        name: str = namespace
        if name not in self._names:
            name = next(prefix for prefix in self._prefixes if namespace.startswith(prefix)) + _UNNAMED
        chains = self._chains.get(name)
        if chains is None:
            chains = self._chains[name] = self._build_chains(name)
        return chains

    def _build_chains(self, namespace: str) -> _Chains:
        default, home, own = DEFAULT_NAMESPACE, self._home, self._layers[0]
        inside: Chain = ()
        shared: Chain = ()
        nodes: Chain = ()
        for layer in self._layers:
            inside += layer.chain((namespace,), (namespace,))
            shared += layer.chain((default,), (default,))
            nodes += layer.chain((namespace, home, default), (namespace, home, default))
        by_resource = {kind: inside if kind in NAMESPACED_RESOURCES else shared for kind in ACCESSES}
        by_resource["namespace"] = inside
        # A token's own rules outside `default` never allow writing a node, but may forbid it.
        node_writes = tuple(dict.fromkeys((*own.chain((home,), ()), *shared)))
        return _Chains({**by_resource, "node": nodes}, {**by_resource, "node": node_writes})


class TokenAuthorizer:
    """The permissions of one token in one namespace; implements `model.acl.authorizer.Authorizer`.

    `rules` and `defaults`, which are those of its namespace `home`, are the merged results of `effective_rules`.
    """

    __slots__ = (
        *("__weakref__", "_allow", "_bound", "_namespace", "_origin", "_reading", "_rules", "_writing"),
        *("accessor", "account", "allows_all", "home"),
    )

    def __init__(
        self,
        accessor: str,
        rules: Rules,
        default_allow: bool,
        home: Stored = "",
        defaults: Rules | None = None,
        has_namespaces: bool = False,
        account: str = "",
    ) -> None:
        self.accessor = accessor
        self.account = account
        self.home = home
        self._allow = default_allow
        self._rules = _TokenRules(rules, defaults, home)
        self._bound: dict[str, TokenAuthorizer] = {}
        self._origin = weakref.ref(self)
        """The authorizer whose `_bound` has those for other namespaces; weak, so that they form no cycle."""
        self._namespace: Stored = ""
        self._reading, self._writing = self._rules.chains(DEFAULT_NAMESPACE)
        self.allows_all: bool = self._allows_all_everywhere() if has_namespaces else self._allows_all_here()

    def within(self, namespace: Stored) -> "TokenAuthorizer":
        """Return the permissions in a namespace; for "*" those that hold in every namespace."""
        if namespace == self._namespace:
            return self
        origin = self._origin() or self
        bound = origin if namespace == origin._namespace else origin._bound.get(namespace)
        if bound is None:
            bound = self._bind(namespace)
            bound.allows_all = self._allows_all_everywhere()
            if len(origin._bound) < _MAX_BOUND:
                origin._bound[namespace] = bound
        return bound

    def _bind(self, namespace: Stored) -> "TokenAuthorizer":
        bound = object.__new__(_EveryNamespace if namespace == ANY_NAMESPACE else TokenAuthorizer)
        bound.accessor, bound.home, bound._allow, bound.allows_all = self.accessor, self.home, self._allow, False
        bound._rules, bound._bound, bound._namespace = self._rules, {}, namespace
        bound.account, bound._origin = self.account, self._origin
        bound._reading, bound._writing = self._rules.chains(spelled(namespace))
        if isinstance(bound, _EveryNamespace):
            bound.members = tuple(self._in_each_namespace())
        return bound

    def _in_each_namespace(self) -> Iterator["TokenAuthorizer"]:
        return (self._bind(stored(name)) for name in self._rules.representatives())

    def _allows_all_here(self) -> bool:
        all_named = all(self.allowed_every(kind, "write") for kind in (*NAMED_RESOURCES, "intention"))
        all_nodes = all_named and self.allowed_every("node", "read")
        return all_nodes and all(self.allowed(kind, "write") for kind in _CLUSTER_RESOURCES)

    def _allows_all_everywhere(self) -> bool:
        if self._rules.allows_all is None:
            self._rules.allows_all = all(bound._allows_all_here() for bound in self._in_each_namespace())
        return self._rules.allows_all

    def allowed(self, resource: Resource, access: Access, name: str = "") -> bool:
        """Return whether access is allowed; without a matching rule the default applies, except for "acl"."""
        if resource == "namespace":
            return self.within(stored(name))._allows_definition(access)
        for rules in (self._reading if access == "read" else self._writing)[resource]:
            decided = rules.decide(resource, access, name)
            if decided is not None:
                return decided
        return self._allow and resource != "acl"

    @property
    def reads_metrics(self) -> bool:
        """Whether the token has the rule for metrics. `agent_prefix ""` must not reveal the traffic of services."""
        has_rule = any(rules.has_exact_rule("agent", METRICS_AGENT) for rules in self._reading["agent"])
        return has_rule and self.allowed("agent", "read", METRICS_AGENT)

    def _allows_definition(self, access: Access) -> bool:
        """Return whether this namespace's own definition may be read or written."""
        if access == "read" and self._has_access_inside():
            return True
        decisions = (self._decide("operator", access), self._decide("namespace", access))
        return True in decisions or (self._allow and False not in decisions)

    def _has_access_inside(self) -> bool:
        if self.home and self._namespace == self.home:
            return True
        return self.allowed("acl", "read") or any(self.allowed_some(kind, "read") for kind in _CONTENTS)

    def _decide(self, resource: Resource, access: Access) -> bool | None:
        decisions = (rules.decide(resource, access) for rules in self._reading[resource])
        return next((decided for decided in decisions if decided is not None), None)

    def allowed_anywhere(self, resource: Resource, access: Access, name: str = "") -> bool:
        """Return whether access is allowed in any namespace, existing or not."""
        return any(bound.allowed(resource, access, name) for bound in self._in_each_namespace())

    def allowed_every(self, resource: Resource, access: Access) -> bool:
        """Return whether access to all resources of a kind is allowed."""
        for rules in (self._reading if access == "read" else self._writing)[resource]:
            decided = rules.decide_all(resource, access)
            if decided is not None:
                return decided
        return self._allow

    def allowed_some(self, resource: Resource, access: Access) -> bool:
        """Return whether access to any resource of a kind is allowed."""
        return self._decide_some(resource, access, self._allow)

    def has_rule_for_some(self, resource: Resource, access: Access) -> bool:
        """Like `allowed_some`, but the default policy does not count."""
        return self._decide_some(resource, access, default=False)

    def _decide_some(self, resource: Resource, access: Access, default: bool) -> bool:
        for rules in (self._reading if access == "read" else self._writing)[resource]:
            decided = rules.decide_any(resource, access)
            if decided is not None:
                return decided
        return default

    def allowed_some_anywhere(self, resource: Resource, access: Access) -> bool:
        """Return whether access to any resource of a kind is allowed in any namespace."""
        return any(bound.allowed_some(resource, access) for bound in self._in_each_namespace())

    def has_rule_for_some_anywhere(self, resource: Resource, access: Access) -> bool:
        """Like `allowed_some_anywhere`, but the default policy does not count."""
        return any(bound.has_rule_for_some(resource, access) for bound in self._in_each_namespace())

    def key_read(self, key: str) -> bool:
        """Return whether a key may be read."""
        return self.allowed("key", "read", key)

    def key_read_below(self, prefix: str) -> bool:
        """Return whether every key with a prefix may be read."""
        for rules in self._reading["key"]:
            decided = rules.decide_prefix(prefix, Level.READ)
            if decided is not None:
                return decided
        return self._allow

    def node_read(self, node: str) -> bool:
        """Return whether a node may be read."""
        return self.allowed("node", "read", node)

    def service_read(self, service: str) -> bool:
        """Return whether a service may be read."""
        return self.allowed("service", "read", service)

    def session_read(self, node: str) -> bool:
        """Return whether the sessions of a node may be read."""
        return self.allowed("session", "read", node)

    def require(self, resource: Resource, access: Access, name: str = "") -> None:
        """Raise RpcError with Consul's text unless access is allowed."""
        if not self.allowed(resource, access, name):
            raise self.permission_error(resource, access, spelled(name) if resource == "namespace" else name)

    def require_every(self, resource: Resource, access: Access) -> None:
        """Raise RpcError unless access to all resources of a kind is allowed."""
        if not self.allowed_every(resource, access):
            raise self.permission_error(resource, access, f"all {resource}s")

    def permission_error(self, resource: Resource, access: Access, name: str) -> RpcError:
        """Return the error that names the missing permission."""
        permission = f"{resource}:{access.removesuffix('-prefix')}"
        target = f" on {go_quote(name)}" if name else ""
        if resource in NAMESPACED_RESOURCES and (self._namespace or self.home):
            target += f" in namespace {go_quote(spelled(self._namespace))}"
        lacks = f"lacks permission '{permission}'{target}"
        if self.accessor == ANONYMOUS_ID:
            return PermissionDenied(f"anonymous token {lacks}. {_WHY_ANONYMOUS}")
        return PermissionDenied(f"token with AccessorID '{self.accessor}' {lacks}")


class _EveryNamespace(TokenAuthorizer):
    """The permissions that hold in every namespace; `members` has an authorizer for each set of equal ones."""

    __slots__ = ("members",)

    members: tuple[TokenAuthorizer, ...]

    def allowed(self, resource: Resource, access: Access, name: str = "") -> bool:
        return all(member.allowed(resource, access, name) for member in self.members)

    def _allows_definition(self, access: Access) -> bool:
        return all(member._allows_definition(access) for member in self.members)

    def allowed_every(self, resource: Resource, access: Access) -> bool:
        return all(member.allowed_every(resource, access) for member in self.members)

    def _decide_some(self, resource: Resource, access: Access, default: bool) -> bool:
        return all(member._decide_some(resource, access, default) for member in self.members)

    def key_read_below(self, prefix: str) -> bool:
        return all(member.key_read_below(prefix) for member in self.members)
