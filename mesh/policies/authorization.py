"""The rules for the callers of a service, as a part of its proxy's snapshot; `decision` says what they mean."""

from collections.abc import Iterator

from msgspec.structs import replace

from mesh.naming import federated_peer
from mesh.policies.conditions import PATH, PATH_REGEX
from mesh.requests import JwtRequirement, Part, RequestMatch
from model.namespaces import DEFAULT_NAMESPACE, Spelled, Stored


class Permission(Part, frozen=True):
    """The action for requests that meet a condition: "allow" or "deny".

    If it `is_final` and the default denies, no later permission allows a request that only lacks the token.
    """

    action: str
    match: RequestMatch = RequestMatch()
    jwt: tuple[JwtRequirement, ...] = ()
    is_final: bool = False


class Rule(Part, frozen=True):
    """An intention as its destination sees it: an `action` for everything, or permissions for requests.

    `source_name` is a service or `*`; `source_peer` is the peer that it was imported from. The names are those of
    `model.structs.intentions.Intention`, and `mesh.intentions.find_intention` accepts both.
    """

    source_name: str
    destination_name: str = "*"
    source_peer: str = ""
    action: str = ""
    permissions: tuple[Permission, ...] = ()
    jwt: tuple[JwtRequirement, ...] = ()
    source_ns: Spelled = DEFAULT_NAMESPACE
    destination_ns: Spelled = DEFAULT_NAMESPACE


class JwtProvider(Part, frozen=True):
    """A configured issuer of tokens. `definition` is its jwt-provider entry as JSON, as the API shows it."""

    name: str
    definition: str


class AttributeMatch(Part, frozen=True):
    """A condition of a policy, with the parts of its key; see `model.structs.workload_policy.PolicyCondition`."""

    attribute: str
    names: tuple[str, ...] = ()
    values: tuple[str, ...] = ()
    not_values: tuple[str, ...] = ()


class PolicyMatch(Part, frozen=True):
    """A rule of a policy: in each of the `groups`, a call must meet all conditions of one alternative."""

    groups: tuple[tuple[tuple[AttributeMatch, ...], ...], ...] = ()

    @property
    def conditions(self) -> Iterator[AttributeMatch]:
        """Those of all alternatives."""
        return (condition for group in self.groups for alternative in group for condition in alternative)


class Authorizer(Part, frozen=True):
    """An authorization service: the arguments of `builtin/ext-authz` as JSON, and its cluster."""

    arguments: str
    cluster: str


class Policy(Part, frozen=True):
    """The authorization of a workload policy, for some port numbers or for all (None).

    A custom one without an `authorizer` denies the calls that it matches.
    """

    name: str
    action: str
    rules: tuple[PolicyMatch, ...] = ()
    ports: tuple[int, ...] | None = None
    dry_run: bool = False
    is_fallback: bool = False
    authorizer: Authorizer | None = None


class Authorization(Part, frozen=True):
    """The rules for callers of a service: the first for a source decides, without one the default.

    Callers are identified by the names in their certificates: those of `trust_domain`, and of the domain that each of
    the `peers` (name, domain) has. For `plain` callers, which have none, there is one rule at most. With `validates`, a
    request with a token that none of the `providers` accepts gets 401. `namespace` is the service's, in stored form;
    `has_namespaces` is whether the cluster has them enabled.

    `policies` come before the rules (`mesh.policies.decision`). They see the `port` of the service, 0 if it is unknown,
    and the tokens of the `policy_providers`. Their `default_action` is part of `default_allow`. `foreign` callers have
    verified certificates from outside the mesh.
    """

    service: str
    trust_domain: str
    rules: tuple[Rule, ...] = ()
    default_allow: bool = True
    peers: tuple[tuple[str, str], ...] = ()
    providers: tuple[JwtProvider, ...] = ()
    plain: bool = False
    validates: bool = False
    namespace: Stored = ""
    has_namespaces: bool = False
    policies: tuple[Policy, ...] = ()
    port: int = 0
    policy_providers: tuple[str, ...] = ()
    space_delimited_claims: tuple[str, ...] = ()
    default_action: str = ""
    foreign: bool = False
    provider_order: tuple[str, ...] = ()
    """The providers that see a token before the others. The first one that accepts it may remove it."""
    audit_rules: tuple[Rule, ...] | None = None
    """What the `rules` would be if the intentions in audit mode were enforced; None without such intentions."""
    federated: tuple[str, ...] = ()
    """Further trust domains whose callers may connect; see `mesh.policies.federation`."""
    relayed: tuple[tuple[str, str], ...] = ()
    """The peers (name, domain) for whose services a mesh gateway may make requests; see `mesh.snapshot.relay`."""
    further_ports_only: tuple[str, ...] = ()
    """The names of the `peers` that would bypass the service's routes if they connected to its default port."""
    consumers: tuple[tuple[str, str], ...] = ()
    """The peers to which the service is exported. Their open connections may stay when routes lead new ones away."""
    relayable: tuple[tuple[str, str], ...] = ()
    """The peers whose streams an earlier route may have relayed here. The gateway ends those with their export."""

    def at_default_port(self) -> "Authorization":
        """Return the authorization without the peers that may connect only to further ports."""
        if not self.further_ports_only:
            return self
        return replace(self, peers=tuple(peer for peer in self.peers if peer[0] not in self.further_ports_only))

    def enforce_audited(self) -> "Authorization":
        """Return the authorization as it would be if the intentions in audit mode were enforced."""
        if self.audit_rules is None:
            return self
        return replace(self, rules=self.audit_rules, audit_rules=None)

    def enforce_dry_runs(self) -> "Authorization":
        """Return only the policies in a dry run, enforced: as in Istio, they are evaluated by themselves."""
        enforced = (replace(item, dry_run=False, is_fallback=False) for item in self.policies if item.dry_run)
        return replace(self, rules=(), default_allow=True, policies=tuple(enforced), audit_rules=None, federated=())

    @property
    def remotes(self) -> tuple[tuple[str, str], ...]:
        """The peers, and the federated trust domains in the same form."""
        return *self.peers, *((federated_peer(domain), domain) for domain in self.federated)

    @property
    def trust_domains(self) -> tuple[str, ...]:
        """This cluster's, and those of the `remotes`."""
        return self.trust_domain, *(domain for _, domain in self.remotes)

    @property
    def has_policies(self) -> bool:
        """Whether workload policies may refuse calls, or need to see them."""
        return bool(self.policies or self.policy_providers or self.default_action == "deny")

    @property
    def exact_providers(self) -> set[str]:
        """The providers whose tokens an intention allows only where Consul does; see `JwtRequirement`."""
        tokens = [token for rule in self.rules for token in rule.jwt]
        tokens += (token for rule in self.rules for permission in rule.permissions for token in permission.jwt)
        return {token.provider for token in tokens if token.is_exact}

    def has_condition(self, *attributes: str) -> bool:
        """Return whether a policy has a condition on one of some attributes."""
        rules = (rule for policy in self.policies for rule in policy.rules)
        return any(condition.attribute in attributes for rule in rules for condition in rule.conditions)

    @property
    def matches_paths(self) -> bool:
        """Whether a permission or a policy depends on the path of a request."""
        return self.has_condition(PATH, PATH_REGEX) or any(
            permission.match.path_exact or permission.match.path_prefix or permission.match.path_regex
            for rule in self.rules
            for permission in rule.permissions
        )
