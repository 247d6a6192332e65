"""HTTP requests in a snapshot: conditions, routes, and authorization.

All parts are frozen and hashable: results computed from one (an encoded resource, say) may be cached under the part
itself, and every proxy whose snapshot has an equal part shares them.
"""

from collections.abc import Iterator
from typing import Protocol

import msgspec

from mesh.policies.conditions import PATH, PATH_REGEX
from model.namespaces import DEFAULT_NAMESPACE


class Part(msgspec.Struct, frozen=True, cache_hash=True, omit_defaults=True):
    """Base of all parts: a value, equal to others with the same fields. Collections in it are tuples."""


class HeaderMatch(Part, frozen=True):
    """A condition on a header: present, or one of the strings. `invert` also matches an absent header.

    `ignores_case` is for all strings but `regex`. With a `provider` it is on a `claim` of that provider's verified
    token instead, or on one of its items if it `is_list`.
    """

    name: str
    present: bool = False
    exact: str = ""
    prefix: str = ""
    suffix: str = ""
    regex: str = ""
    invert: bool = False
    contains: str = ""
    ignores_case: bool = False
    claim: tuple[str, ...] = ()
    provider: str = ""
    is_list: bool = False


class HeaderCondition(Protocol):
    """A header's condition in a configuration entry."""

    @property
    def name(self) -> str: ...
    @property
    def present(self) -> bool: ...
    @property
    def exact(self) -> str: ...
    @property
    def prefix(self) -> str: ...
    @property
    def suffix(self) -> str: ...
    @property
    def regex(self) -> str: ...
    @property
    def invert(self) -> bool: ...


def header_match(condition: HeaderCondition) -> HeaderMatch:
    """Convert the condition of an entry."""
    return HeaderMatch(
        condition.name,
        condition.present,
        condition.exact,
        condition.prefix,
        condition.suffix,
        condition.regex,
        condition.invert,
    )


class QueryMatch(Part, frozen=True):
    """A condition on a query parameter."""

    name: str
    present: bool = False
    exact: str = ""
    regex: str = ""


class RequestMatch(Part, frozen=True):
    """Conditions that a request must all meet; with no conditions, every request matches.

    At most one of the paths is set. `path_below` matches that path and everything below it, but not other paths with
    the same string prefix. Regular expressions are RE2's and match the whole path without its query. `ignores_case`
    applies to the other paths.
    """

    path_exact: str = ""
    path_prefix: str = ""
    path_below: str = ""
    path_regex: str = ""
    ignores_case: bool = False
    methods: tuple[str, ...] = ()
    headers: tuple[HeaderMatch, ...] = ()
    query: tuple[QueryMatch, ...] = ()


class HeaderChanges(Part, frozen=True):
    """Headers to append, to set, and to remove. `host` replaces that of a request."""

    add: tuple[tuple[str, str], ...] = ()
    set: tuple[tuple[str, str], ...] = ()
    remove: tuple[str, ...] = ()
    host: str = ""


class WeightedCluster(Part, frozen=True):
    """A cluster with its share of the traffic in hundredths of a percent."""

    cluster: str
    weight: int = 10_000
    request_headers: HeaderChanges = HeaderChanges()
    response_headers: HeaderChanges = HeaderChanges()


class RetryPolicy(Part, frozen=True):
    """The conditions of retries. `conditions` are Envoy's names, `attempts` come after the first.

    Each attempt may take `timeout` seconds; None: as long as the whole request. A request is also retried if the
    proxy of one of the services in `undelivered` (their labels) reports that it has not reached that service.
    The first retry comes after up to `backoff` seconds, later ones after longer delays.
    """

    attempts: int = 1
    conditions: tuple[str, ...] = ()
    status_codes: tuple[int, ...] = ()
    timeout: float | None = None
    undelivered: tuple[str, ...] = ()
    backoff: float | None = None


class HashPolicy(Part, frozen=True):
    """The part of a request that selects its endpoint, such as a header or the caller's address.

    `field` is "header", "cookie", "query_parameter" or "source_ip". A cookie with a `cookie_ttl` (seconds; 0 for a
    session cookie) is created when there is none; None leaves that to the service.
    """

    field: str
    name: str = ""
    cookie_path: str = ""
    cookie_ttl: float | None = None
    terminal: bool = False


class Redirect(Part, frozen=True):
    """The target of a redirect; empty fields stay as requested. `prefix` replaces the prefix that matched."""

    status: int = 302
    scheme: str = ""
    host: str = ""
    port: int = 0
    path: str = ""
    prefix: str = ""


class DirectResponse(Part, frozen=True):
    """A response from the proxy itself."""

    status: int
    body: str = ""


class Mirror(Part, frozen=True):
    """A cluster that gets copies of requests, in hundredths of a percent."""

    cluster: str
    share: int = 10_000


class CorsPolicy(Part, frozen=True):
    """The sites whose pages may call a service. `origins` are regular expressions, `max_age` is in seconds."""

    origins: tuple[str, ...]
    methods: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()
    exposed_headers: tuple[str, ...] = ()
    credentials: bool = False
    max_age: int = 0
    forwards_preflights: bool = False
    """Whether the preflight requests of other sites reach the service."""


class Fault(Part, frozen=True):
    """A delay in seconds for a percentage of the requests, and a status in place of a response; 0 for none."""

    delay: float = 0.0
    delay_percent: float = 100.0
    status: int = 0
    status_percent: float = 100.0
    grpc_status: int = 0


class Persistence(Part, frozen=True):
    """The cookie or the header that names a client's endpoint; a cookie lasts `lifetime` seconds, or the session."""

    cookie: str = ""
    header: str = ""
    lifetime: float = 0.0


class JwtRequirement(Part, frozen=True):
    """A token that must come with a request: from a provider, with claims (path into the token, expected value)."""

    provider: str
    claims: tuple[tuple[tuple[str, ...], str], ...] = ()


class UpstreamExtension(Part, frozen=True):
    """An extension of a called service, for a cluster or a route that leads there; the fields are `Extension`'s."""

    name: str
    arguments: str = "{}"
    required: bool = False
    envoy_version: str = ""
    cluster: str = ""


class Route(Part, frozen=True):
    """The clusters for matching requests, and other settings.

    Times are in seconds, None is the proxy's default, 0 no limit. With a `redirect` or a `direct_response` the proxy
    responds itself, and there are no clusters.
    """

    clusters: tuple[WeightedCluster, ...]
    match: RequestMatch = RequestMatch()
    redirect: Redirect | None = None
    direct_response: DirectResponse | None = None
    prefix_rewrite: str = ""
    path_rewrite: str = ""
    """Replaces the whole path."""
    regex_rewrite: tuple[str, str] | None = None
    """An expression, and what replaces its matches in the path."""
    host: str = ""
    """Replaces the host of the request."""
    copies: tuple[Mirror, ...] = ()
    host_rewrite: bool = False
    """Whether the host becomes the name of the endpoint, as services outside the mesh expect."""
    timeout: float | None = None
    idle_timeout: float | None = None
    retry: RetryPolicy | None = None
    request_headers: HeaderChanges = HeaderChanges()
    response_headers: HeaderChanges = HeaderChanges()
    hash_on: tuple[HashPolicy, ...] = ()
    cors: CorsPolicy | None = None
    fault: Fault | None = None
    persistence: Persistence | None = None
    tokens: tuple[JwtRequirement, ...] = ()
    """Requests need one of these: without a valid token they get 401, with other claims 403."""
    extensions: tuple[UpstreamExtension, ...] = ()
    name: str = ""
    """That of a gateway's route, for statistics."""


class VirtualHost(Part, frozen=True):
    """The routes for some hosts (`*`, `web.example`, `*.example`); the first that matches is used."""

    name: str
    domains: tuple[str, ...]
    routes: tuple[Route, ...]
    request_headers: HeaderChanges = HeaderChanges()
    response_headers: HeaderChanges = HeaderChanges()


class Permission(Part, frozen=True):
    """The action for requests that meet a condition: "allow" or "deny"."""

    action: str
    match: RequestMatch = RequestMatch()
    jwt: tuple[JwtRequirement, ...] = ()


class Rule(Part, frozen=True):
    """An intention as its destination sees it: an `action` for everything, or permissions for requests.

    `source_name` is a service or `*`; `source_peer` is the peer that it was imported from. The names are those of
    `model.structs.intentions.Intention`, and `mesh.intentions.decide` accepts both.
    """

    source_name: str
    destination_name: str = "*"
    source_peer: str = ""
    action: str = ""
    permissions: tuple[Permission, ...] = ()
    jwt: tuple[JwtRequirement, ...] = ()
    source_ns: str = DEFAULT_NAMESPACE
    destination_ns: str = DEFAULT_NAMESPACE


class JwtProvider(Part, frozen=True):
    """A configured issuer of tokens. `definition` is its jwt-provider entry as JSON, as the API shows it."""

    name: str
    definition: str


class Condition(Part, frozen=True):
    """A condition of a policy, with the parts of its key; see `model.structs.workload_policy.PolicyCondition`."""

    attribute: str
    names: tuple[str, ...] = ()
    values: tuple[str, ...] = ()
    not_values: tuple[str, ...] = ()


class PolicyMatch(Part, frozen=True):
    """A rule of a policy: in each of the `groups`, a call must meet all conditions of one alternative."""

    groups: tuple[tuple[tuple[Condition, ...], ...], ...] = ()

    @property
    def conditions(self) -> Iterator[Condition]:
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
    `has_namespaces` is whether the cluster has them enabled (see `mesh.intentions.caller_of`).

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
    namespace: str = ""
    has_namespaces: bool = False
    policies: tuple[Policy, ...] = ()
    port: int = 0
    policy_providers: tuple[str, ...] = ()
    space_delimited_claims: tuple[str, ...] = ()
    default_action: str = ""
    foreign: bool = False
    audit_rules: tuple[Rule, ...] | None = None
    """What the `rules` would be if the intentions in audit mode were enforced; None without such intentions."""

    def enforce_audited(self) -> "Authorization":
        """Return the authorization as it would be if the intentions in audit mode were enforced."""
        if self.audit_rules is None:
            return self
        return msgspec.structs.replace(self, rules=self.audit_rules, audit_rules=None)

    @property
    def trust_domains(self) -> tuple[str, ...]:
        """This cluster's, and those of the peers."""
        return self.trust_domain, *(domain for _, domain in self.peers)

    @property
    def has_policies(self) -> bool:
        """Whether workload policies may refuse calls, or need to see them."""
        return bool(self.policies or self.policy_providers or self.default_action == "deny")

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


class Normalization(Part, frozen=True):
    """What happens to a request before its path and headers are matched. The actions are Envoy's, "" its default."""

    paths: bool = False
    merge_slashes: bool = False
    escaped_slashes: str = ""
    underscores: str = ""


class RouteTable(Part, frozen=True):
    """The routes of a listener. `authorization` is None where every caller is allowed.

    `any_port`: whether hosts also match with any port in the request, which need not be the listener's.
    `validates_clusters`: whether the table is rejected if it leads to a cluster that does not exist. `providers` are
    those of the `tokens` of its routes.
    """

    name: str
    hosts: tuple[VirtualHost, ...]
    authorization: Authorization | None = None
    any_port: bool = False
    validates_clusters: bool = False
    providers: tuple[JwtProvider, ...] = ()
