"""Validates service-router, service-splitter and service-resolver entries in isolation.

Consistency between entries is checked in `chains.py`. Functions named `normalize_…` return the entry in its stored form
and raise RpcError for the first problem.

Source: error texts as recorded from Consul 1.16, lists of allowed values from its documentation.
"""

import functools
import re
from collections.abc import Sequence

import msgspec

from mesh.entries.direct_responses import (
    HOST,
    TOKEN,
    authority_problem,
    fault_problem,
    mirrors_problem,
    persistence_problem,
    response_problem,
)
from mesh.headers import MAX_PARAMETER_BYTES, headers_problem, line_problem
from mesh.load_balancers import check_balancer
from mesh.localities import BY_LOCALITY, check_localities
from mesh.ranges import count_problem
from mesh.services.ports import port_problem
from mesh.weights import to_hundredths
from model.errors import NamespacesDisabled, RpcError
from model.filter import FilterError
from model.filter.grammar import parse as parse_filter
from model.go.durations import MILLISECOND, format_duration
from model.go.regexp import RegexpError, compile_regexp
from model.kinds import EntryKind
from model.namespaces import resolve, stored
from model.structs import routing
from model.structs.config_entries import IngressService

_SUBSET_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", re.ASCII)
_ORIGIN = re.compile(r"\*|https?://(\*|(\*\.)?([a-zA-Z0-9-]+\.)*[a-zA-Z0-9-]+)(:[0-9]{1,5})?")
_METHODS = frozenset(("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE"))
_RETRY_ON = frozenset(
    (
        *("5xx", "gateway-error", "reset", "connect-failure", "envoy-ratelimited", "retriable-4xx", "refused-stream"),
        *("cancelled", "deadline-exceeded", "internal", "resource-exhausted", "unavailable", "reset-before-request"),
    )
)


def require_name(name: str) -> None:
    """Raise RpcError unless an entry has a name."""
    if not name:
        raise RpcError("Name is required")


# Resolvers


def normalize_resolver(
    entry: routing.ServiceResolverConfigEntry, has_namespaces: bool = False
) -> routing.ServiceResolverConfigEntry:
    """Return the stored form of a service-resolver."""
    require_name(entry.name)
    for subset, definition in (entry.subsets or {}).items():
        _check_subset(subset, definition.filter)
        try:
            _check_connection_settings(definition)
        except RpcError as error:
            raise error.prefixed(f'Subset "{subset}": ') from None
    if not _has_subset(entry, entry.default_subset):
        raise RpcError(f'DefaultSubset "{entry.default_subset}" is not a valid subset')
    if entry.redirect is not None:
        _check_redirect(entry, entry.redirect, has_namespaces)
    for subset, failover in (entry.failover or {}).items():
        _check_failover(entry, subset, failover, has_namespaces)
    _check_connection_settings(entry)
    check_localities(entry.prioritize_by_locality, None)
    for number, route in enumerate(entry.tcp_routes or ()):
        try:
            _check_tcp_route(entry, route, has_namespaces)
        except RpcError as error:
            raise error.prefixed(f"TCPRoutes[{number}]: ") from None
    return msgspec.structs.replace(entry, kind=EntryKind.SERVICE_RESOLVER)


def _check_tcp_route(entry: routing.ServiceResolverConfigEntry, route: routing.TCPRoute, has_namespaces: bool) -> None:
    normalize_splitter(routing.ServiceSplitterConfigEntry(name=entry.name, splits=route.splits))
    for split in route.splits or ():
        if split.request_headers is not None or split.response_headers is not None:
            raise RpcError("connections have no headers to change")
        if (stored(split.namespace) or stored(split.partition)) and not has_namespaces:
            raise NamespacesDisabled("Splits names one")
    for port in route.ports or ():
        if problem := port_problem(port):
            raise RpcError(problem)
    for name in route.server_names or ():
        if not HOST.fullmatch(name.removeprefix("*.")):
            raise RpcError(f'ServerNames, "{name[:256]}" must be a DNS hostname in lower case')
    if route.dialed_port and not (route.server_names and 0 < route.dialed_port <= 65535):
        raise RpcError("DialedPort must be from 1 to 65535, and needs ServerNames")


@functools.lru_cache(4096)
def _check_filter(expression: str) -> None:
    """Raise FilterError for an invalid expression. Cached, as entries are checked often and seldom change."""
    parse_filter(expression)


def _check_subset(name: str, expression: str) -> None:
    if not name:
        raise RpcError("Subset defined with empty name")
    if not _SUBSET_NAME.fullmatch(name):
        raise RpcError(
            f'Subset "{name}" is invalid: must be 63 characters or fewer, begin or end with lower case alphanumeric '
            "characters, and contain lower case alphanumeric characters or '-' in between"
        )
    if expression:
        try:
            _check_filter(expression)
        except FilterError as error:
            raise RpcError(f'Filter for subset "{name}" is not a valid expression: {error}') from None


def _has_subset(entry: routing.ServiceResolverConfigEntry, name: str) -> bool:
    return not name or name in (entry.subsets or {})


def _lacks_subset(
    entry: routing.ServiceResolverConfigEntry,
    to: routing.ServiceResolverRedirect | routing.ServiceResolverFailover | routing.ServiceResolverFailoverTarget,
) -> bool:
    """Return whether a resolver refers to a subset of its own service that it does not define."""
    is_own = to.service in ("", entry.name) and resolve(to.namespace, entry.namespace) == entry.namespace
    return is_own and not _has_subset(entry, to.service_subset)


def _check_redirect(
    entry: routing.ServiceResolverConfigEntry, redirect: routing.ServiceResolverRedirect, has_namespaces: bool
) -> None:
    if redirect == routing.ServiceResolverRedirect():
        raise RpcError("Redirect is empty")
    for field, value in (("Namespace", redirect.namespace), ("Partition", redirect.partition)):
        if stored(value) and not has_namespaces:
            raise RpcError(f"Redirect: Setting {field} requires Consul Enterprise")
    if redirect.sameness_group and redirect.peer:
        raise RpcError("Redirect.SamenessGroup cannot be set with Redirect.Peer")
    if redirect.peer or redirect.sameness_group:
        remote = "Peer" if redirect.peer else "SamenessGroup"
        conflicting = {"ServiceSubset": redirect.service_subset, "Datacenter": redirect.datacenter}
        for field, value in conflicting.items():
            if value:
                raise RpcError(f"Redirect.{remote} cannot be set with Redirect.{field}")
    if not redirect.service:
        for field, value in (
            ("ServiceSubset", redirect.service_subset),
            ("Namespace", redirect.namespace),
            ("Partition", redirect.partition),
            ("Peer", redirect.peer),
        ):
            if value:
                raise RpcError(f"Redirect.{field} defined without Redirect.Service")
    elif _lacks_subset(entry, redirect):
        raise RpcError(
            f'Redirect.ServiceSubset "{redirect.service_subset}" is not a valid subset of "{redirect.service}"'
        )
    if entry.failover:
        raise RpcError("Redirect and Failover cannot both be set")


def _check_failover(
    entry: routing.ServiceResolverConfigEntry,
    subset: str,
    failover: routing.ServiceResolverFailover,
    has_namespaces: bool,
) -> None:
    bad = f'Bad Failover["{subset}"]'
    if subset != "*" and subset not in (entry.subsets or {}):
        raise RpcError(f"{bad}: not a valid subset subset")
    if failover == routing.ServiceResolverFailover(policy=failover.policy):
        required = "one of Service, ServiceSubset, Namespace, Targets, SamenessGroup, or Datacenters is required"
        raise RpcError(f"{bad}: {required}")
    if stored(failover.namespace) and not has_namespaces:
        raise RpcError(f"{bad}: Setting Namespace requires Consul Enterprise")
    if failover.sameness_group:
        conflicting = {
            "ServiceSubset": failover.service_subset,
            "Datacenters": failover.datacenters,
            "Targets": failover.targets,
        }
        for field, is_set in conflicting.items():
            if is_set:
                raise RpcError(f"{bad}: SamenessGroup cannot be set with {field}")
    try:
        check_localities(None, failover.policy)
    except RpcError as error:
        raise error.prefixed(f"{bad}: ") from None
    if failover.policy is not None and failover.policy.regions and failover.policy.mode != BY_LOCALITY:
        raise RpcError(f"{bad}: Failover-policy regions have no effect without the mode '{BY_LOCALITY}'")
    if _lacks_subset(entry, failover):
        raise RpcError(
            f'{bad}: ServiceSubset "{failover.service_subset}" is not a valid subset of "{failover.service}"'
        )
    if "" in (failover.datacenters or ()):
        raise RpcError(f"{bad}.Datacenters: found empty datacenter")
    if failover.targets:
        for field, value in (
            ("Service", failover.service),
            ("ServiceSubset", failover.service_subset),
            ("Namespace", failover.namespace),
            ("Datacenters", failover.datacenters),
        ):
            if value:
                raise RpcError(f"{bad}: Targets cannot be set with {field}")
        for number, target in enumerate(failover.targets):
            _check_target(entry, f"{bad}.Targets[{number}]", target, has_namespaces)


def _check_target(
    entry: routing.ServiceResolverConfigEntry,
    bad: str,
    target: routing.ServiceResolverFailoverTarget,
    has_namespaces: bool,
) -> None:
    if target.peer:
        for field, value in (
            ("ServiceSubset", target.service_subset),
            ("Partition", target.partition),
            ("Datacenter", target.datacenter),
        ):
            if value:
                raise RpcError(f"{bad}: Peer cannot be set with {field}")
    for field, value in (("Namespace", target.namespace), ("Partition", target.partition)):
        if stored(value) and not has_namespaces:
            raise RpcError(f"{bad}: Setting {field} requires Consul Enterprise")
    if _lacks_subset(entry, target):
        raise RpcError(f'{bad}: ServiceSubset "{target.service_subset}" is not a valid subset of "{entry.name}"')


def _check_connection_settings(settings: routing.ServiceResolverConfigEntry | routing.ServiceResolverSubset) -> None:
    if settings.connect_timeout < 0:
        raise RpcError(f"Bad ConnectTimeout '{format_duration(settings.connect_timeout)}', must be >= 0")
    if settings.load_balancer is not None:
        check_balancer(settings.load_balancer)


# Splitters


def normalize_splitter(entry: routing.ServiceSplitterConfigEntry) -> routing.ServiceSplitterConfigEntry:
    """Return the stored form of a service-splitter, with weights rounded to hundredths."""
    require_name(entry.name)
    if not entry.splits:
        raise RpcError("no splits configured")
    splits = [msgspec.structs.replace(split, weight=to_hundredths(split.weight) / 100) for split in entry.splits]
    destinations = set()
    for split in splits:
        _check_weight(split.weight)
        if problem := header_changes_problem(split) or port_problem(split.port):
            raise RpcError(f'split destination "{split.service or entry.name}": {problem}')
        destination = (split.service or entry.name, split.service_subset, split.namespace, split.partition, split.port)
        if split.request_headers is not None or split.response_headers is not None:
            continue  # One destination may get requests with different headers.
        if destination in destinations:
            raise RpcError(
                f'split destination occurs more than once: service="{destination[0]}", subset="{destination[1]}", '
                f'namespace="{destination[2]}", partition="{destination[3]}"'
            )
        destinations.add(destination)
    total = sum(to_hundredths(split.weight) for split in splits)
    if total != 100_00:
        raise RpcError(f"the sum of all split weights must be 100, not {total / 100:f}")
    return msgspec.structs.replace(entry, kind=EntryKind.SERVICE_SPLITTER, splits=splits)


def _check_weight(weight: float) -> None:
    if not 0 <= weight <= 100:
        raise RpcError("all weights must be either 0 or in the range 0.01 to 100")


# Routers


def normalize_router(entry: routing.ServiceRouterConfigEntry) -> routing.ServiceRouterConfigEntry:
    """Return the stored form of a service-router: methods are uppercased."""
    require_name(entry.name)
    routes = [_uppercase_methods(route) for route in entry.routes or ()]
    for number, route in enumerate(routes):
        problem = _route_problem(route)
        if problem:
            raise RpcError(f"Route[{number}] {problem}")
    return msgspec.structs.replace(entry, kind=EntryKind.SERVICE_ROUTER, routes=routes or None)


def _uppercase_methods(route: routing.ServiceRoute) -> routing.ServiceRoute:
    match = route.match
    if match is None or match.http is None or not match.http.methods:
        return route
    http = msgspec.structs.replace(match.http, methods=[method.upper() for method in match.http.methods])
    return msgspec.structs.replace(route, match=msgspec.structs.replace(match, http=http))


def _route_problem(route: routing.ServiceRoute) -> str:
    http = route.match.http if route.match is not None else None
    destination = route.destination
    problem = _ports_problem(route.match or routing.ServiceRouteMatch()) or (http_match_problem(http) if http else "")
    if problem or destination is None:
        return problem
    has_prefix = http is not None and bool(http.path_exact or http.path_prefix)
    if destination.prefix_rewrite and not has_prefix:
        return "cannot make use of PrefixRewrite without configuring either PathExact or PathPrefix"
    if problem := _lictor_fields_problem(destination, has_prefix):
        return problem
    return (
        line_problem("PrefixRewrite", destination.prefix_rewrite)
        or header_changes_problem(destination)
        or retry_problem(destination)
    )


def _ports_problem(match: routing.ServiceRouteMatch) -> str:
    if match.dialed_port and (match.port or not 0 < match.dialed_port <= 65535):
        return "DialedPort must be from 1 to 65535, and cannot be set with Port"
    return port_problem(match.port)


def header_changes_problem(changing: routing.ServiceRouteDestination | routing.ServiceSplit | IngressService) -> str:
    """Return what is wrong with the changes to headers of requests and responses, or ""."""
    return headers_problem("RequestHeaders", changing.request_headers) or headers_problem(
        "ResponseHeaders", changing.response_headers
    )


def retry_problem(destination: routing.ServiceRouteDestination) -> str:
    """Return what is wrong with the retries and timeouts of a route, or "". A negative total timeout means none."""
    for condition in destination.retry_on or ():
        if condition not in _RETRY_ON:
            return f'contains an invalid retry condition: "{condition}"'
    if destination.per_try_timeout < 0:
        return f"Bad PerTryTimeout '{format_duration(destination.per_try_timeout)}', must be >= 0"
    if destination.num_retries < 0:
        return "NumRetries must not be negative"
    codes = {
        f"RetryOnStatusCodes[{number}]": code for number, code in enumerate(destination.retry_on_status_codes or ())
    }
    if problem := count_problem({"NumRetries": destination.num_retries, **codes}):
        return problem
    if destination.per_try_timeout and not destination.has_retries:
        return "cannot make use of PerTryTimeout without NumRetries or a condition for retries"
    if destination.retry_backoff and (destination.retry_backoff < MILLISECOND or not destination.has_retries):
        return "a backoff must be at least 1ms, and needs NumRetries or a condition for retries"
    return ""


def _lictor_fields_problem(destination: routing.ServiceRouteDestination, has_prefix: bool) -> str:
    """Return what is wrong with the fields that only lictor's routers have."""
    redirect = destination.redirect
    if redirect is not None and redirect.path and not redirect.whole and not has_prefix:
        return "cannot make use of Redirect.Path without Whole, PathExact or PathPrefix"
    if destination.responds_directly and (destination.service or destination.service_subset or destination.mirrors):
        return "cannot route to a service and have a Redirect or a DirectResponse"
    if destination.path_rewrite and destination.prefix_rewrite:
        return "cannot have both PathRewrite and PrefixRewrite"
    if destination.path_rewrite and not destination.path_rewrite.startswith("/"):
        return f"PathRewrite doesn't start with '/': \"{destination.path_rewrite}\""
    if problem := line_problem("PathRewrite", destination.path_rewrite):
        return problem
    if problem := authority_problem(destination.host_rewrite):
        return f"HostRewrite, {problem}"
    return (
        response_problem(redirect, destination.direct_response)
        or mirrors_problem(destination.mirrors or ())
        or port_problem(destination.port)
        or cors_problem(destination.cors)
        or regex_rewrite_problem(
            destination.regex_rewrite, bool(destination.path_rewrite or destination.prefix_rewrite)
        )
        or fault_problem(destination.fault)
        or persistence_problem(destination.session_persistence)
    )


def http_match_problem(http: routing.ServiceRouteHTTPMatch) -> str:
    """Return what is wrong with the conditions of a route, or ""."""
    for field, path in (("PathExact", http.path_exact), ("PathPrefix", http.path_prefix)):
        if path and not path.startswith("/"):
            return f"{field} doesn't start with '/': \"{path}\""
    if count_set((http.path_exact, http.path_prefix, http.path_regex)) > 1:
        return "should only contain at most one of PathExact, PathPrefix, or PathRegex"
    if problem := regex_problem(http.path_regex):
        return f"PathRegex is invalid: {problem}"
    for number, header in enumerate(http.header or ()):
        if not header.name:
            return f"Header[{number}] missing required Name field"
        if count_set((header.present, header.exact, header.prefix, header.suffix, header.regex)) != 1:
            return f"Header[{number}] should only contain one of Present, Exact, Prefix, Suffix, or Regex"
        if problem := regex_problem(header.regex):
            return f"Header[{number}].Regex is invalid: {problem}"
        if problem := line_problem("Name", header.name):
            return f"Header[{number}].{problem}"
    for number, parameter in enumerate(http.query_param or ()):
        if not parameter.name:
            return f"QueryParam[{number}] missing required Name field"
        if count_set((parameter.present, parameter.exact, parameter.regex)) != 1:
            return f"QueryParam[{number}] should only contain one of Present, Exact, or Regex"
        if problem := regex_problem(parameter.regex):
            return f"QueryParam[{number}].Regex is invalid: {problem}"
        if problem := line_problem("Name", parameter.name, MAX_PARAMETER_BYTES):
            return f"QueryParam[{number}].{problem}"
    return methods_problem(http.methods or ())


def regex_problem(pattern: str) -> str:
    """Return why proxies could not compile a regular expression, or "": they would keep their old rules."""
    try:
        compile_regexp(pattern)
    except RegexpError as error:
        return str(error)
    return ""


def regex_rewrite_problem(rewrite: routing.RegexRewrite | None, has_other_rewrite: bool) -> str:
    """Return what is wrong with the rewriting of paths by an expression."""
    if rewrite is None:
        return ""
    if has_other_rewrite or not rewrite.pattern:
        return "a rewrite by an expression needs a Pattern, and no other rewrite of the path"
    problem = regex_problem(rewrite.pattern)
    return f"Pattern is invalid: {problem}" if problem else line_problem("Substitution", rewrite.substitution)


def cors_problem(cors: routing.HTTPCors | None) -> str:
    """Return what is wrong with the CORS policy of a route."""
    if cors is None:
        return ""
    for origin in cors.allow_origins or ():
        if not _ORIGIN.fullmatch(origin):
            return f'CORS, AllowOrigins, "{origin}" is not *, or an origin such as https://*.shop.example'
    for pattern in cors.origin_patterns or ():
        if problem := regex_problem(pattern) if pattern else "it is empty":
            return f"CORS, OriginPatterns has an invalid expression: {problem}"
    for field in ("allow_methods", "allow_headers", "expose_headers"):
        values = getattr(cors, field) or ()
        if invalid := next((value for value in values if not TOKEN.fullmatch(value)), None):
            return f'CORS, "{invalid}" is not the name of a method or header'
        if "*" in values and len(values) > 1:
            return "CORS, * stands for all methods or headers, so it must be the only one"
    return "CORS, MaxAge must not be negative" if cors.max_age < 0 else ""


def methods_problem(methods: Sequence[str]) -> str:
    """Return what is wrong with a list of methods, or ""."""
    unique = set()
    for method in methods:
        if method not in _METHODS:
            return f'Methods contains an invalid method "{method}"'
        if method in unique:
            return f'Methods contains "{method}" more than once'
        unique.add(method)
    return ""


def count_set(values: Sequence[str | bool]) -> int:
    """Return how many of the values are set."""
    return sum(1 for value in values if value)
