"""HTTP requests in a snapshot: conditions and routes.

All parts are frozen and hashable: results computed from one (an encoded resource, say) may be cached under the part
itself, and every proxy whose snapshot has an equal part shares them.
"""

from collections.abc import Iterable
from typing import Protocol

import msgspec


class Part(msgspec.Struct, frozen=True, cache_hash=True, omit_defaults=True, gc=False):
    """Base of all parts: a value, equal to others with the same fields. Collections in it are tuples.

    A value is in no cycle, so the garbage collector need not visit it.
    """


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


def require_presence(headers: Iterable[HeaderMatch]) -> tuple[HeaderMatch, ...]:
    """Return conditions whose inverted comparisons are met only by requests that have the header, as in Consul."""
    result = []
    for header in headers:
        if header.invert and not header.present and not header.name.startswith(":"):  # Pseudo-headers always exist.
            result.append(HeaderMatch(header.name, present=True))
        result.append(header)
    return tuple(result)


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
    """A token that must come with a request: from a provider, with claims (path into the token, expected value).

    If it `is_exact`, a list that contains the value does not count, nor does a provider without an issuer,
    nor a token that is more than a minute early or late.
    """

    provider: str
    claims: tuple[tuple[tuple[str, ...], str], ...] = ()
    is_exact: bool = False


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
    has_splitter: bool = False
    """Whether the route changes headers after its cluster even if it has only one, as it does with several."""


class VirtualHost(Part, frozen=True):
    """The routes for some hosts (`*`, `web.example`, `*.example`); the first that matches is used."""

    name: str
    domains: tuple[str, ...]
    routes: tuple[Route, ...]
    request_headers: HeaderChanges = HeaderChanges()
    response_headers: HeaderChanges = HeaderChanges()


class Normalization(Part, frozen=True):
    """What happens to a request before its path and headers are matched. The actions are Envoy's, "" its default."""

    paths: bool = False
    merge_slashes: bool = False
    escaped_slashes: str = ""
    underscores: str = ""
