"""Translates ServiceProfile: routes with retries and timeouts, a retry budget, and other destinations."""

import itertools
import math
import re
from collections.abc import Sequence

from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.istio.traffic.hosts import Host, describe_host, require_http
from mesh.documents.linkerd.annotations import NO_TIMEOUT, request_ports
from mesh.documents.routing import Backend, Route, RoutedPort, compose_tcp_route
from model.kinds import EntryKind
from model.structs.catalog import EnvoyExtension
from model.structs.routing import (
    ServiceResolverConfigEntry,
    ServiceRouteDestination,
    ServiceRouteHTTPMatch,
    ServiceRouteHTTPMatchHeader,
    TCPRoute,
)

GROUP = "linkerd.io"
MAX_RETRIES = 10
"""The retries of one request. Linkerd limits them by the budget alone."""
MAX_ALTERNATIVES = 64
"""Maximum number of matches for one condition; nested `all` and `any` multiply them."""
MAX_DEPTH = 8
_ALL_STATUSES = frozenset(range(100, 600))
_SERVER_ERRORS = frozenset(range(500, 600))
_GRPC_FAILURES = ("deadline-exceeded", "internal", "unavailable")
_GRPC_PATH = re.compile(r"/\w+(\\?\.\w+)+/\w+")
_QUANTITY = re.compile(r"([0-9]{1,12}(?:\.[0-9]{1,9})?)(m|k|)")
_Term = tuple[str, str, bool]
"""The field method or pathRegex, its value, and whether it is negated."""


def translate_service_profile(document: Document, draft: Draft) -> None:
    """Translate a ServiceProfile. One in another namespace than its Service is for the callers in its own."""
    spec, name = document.spec(), document.reference.name
    host = describe_host(document, draft, name, draft.resolve_host(document, "metadata.name", name))
    is_own = draft.owns(document, host.service)
    routes = [_read_route(item) for item in spec.objects("routes")]
    overrides = [_read_override(draft, item) for item in spec.objects("dstOverrides")]
    if overrides and not any(backend.weight for _, backend, _ in overrides):
        raise spec.refuse("dstOverrides", "has no weight above 0")
    has_retries = any(route.how.has_retries for route in routes)
    _add_budget(document, draft, host, spec, has_retries)
    if not overrides and not has_retries and all(route.how.request_timeout == NO_TIMEOUT for route in routes):
        document.note("spec.routes", "has no effect without retries or timeouts: metrics are not kept by route")
        return
    protocol = "grpc" if routes and all(map(_is_grpc, routes)) else ""
    rest = Route((), (), ServiceRouteDestination(request_timeout=NO_TIMEOUT))
    http_ports = request_ports(draft, host) if host.ports else [0]
    by_scope: dict[RoutedPort, list[Route]] = {}
    tcp_routes = []
    for number in host.ports or [0]:
        port = host.port_for(number)
        targets = [
            (target, backend if has_port else backend._replace(port=target.port_for(number)))
            for target, backend, has_port in overrides
        ] or [(host, Backend(host.service, port=port))]
        backends = tuple(backend for _, backend in targets)
        if number in http_ports:
            for target, backend in ((host, Backend(host.service, port=port)), *targets):
                require_http(document, draft, target, backend.port, protocol)
            by_scope.setdefault(RoutedPort(port), [route._replace(backends=backends) for route in (*routes, rest)])
        elif overrides:
            tcp_routes.append(compose_tcp_route(backends, TCPRoute(ports=[port])))
    service = host.service if is_own else draft.consumer_router(document, host.service)
    if by_scope:
        draft.add_sole_routes(document, service, by_scope, may_split=len(host.ports) <= 1)
    elif routes:
        document.note("spec.routes", f"has no effect: no port of {name} speaks HTTP")
    if tcp_routes:
        resolver = ServiceResolverConfigEntry(kind=EntryKind.SERVICE_RESOLVER, name=service, tcp_routes=tcp_routes)
        draft.add(document, resolver)


def _add_budget(document: Document, draft: Draft, host: Host, spec: Fields, has_retries: bool) -> None:
    """Add the budget, which Envoy takes from the requests in flight, where Linkerd counts those of some seconds."""
    budget = spec.object("retryBudget") or Fields({}, spec.path_of("retryBudget"), document)
    ratio, at_least = budget.number("retryRatio"), budget.integer("minRetriesPerSecond")
    if not has_retries:
        budget.ignore()
        return
    if budget.duration("ttl"):
        document.note(budget.path_of("ttl"), "has no counterpart: the budget is a share of the requests in flight")
    if not draft.owns(document, host.service):
        document.note(budget.path, "has no counterpart for a service of another namespace, whose own budget applies")
        return
    percent = min(max(20.0 if ratio is None else ratio * 100, 0.001), 100.0)
    arguments = {"Percent": percent, "AtLeast": 10 if at_least is None else at_least}
    draft.add_extension(document, host.service, EnvoyExtension(name="lictor/retry-budget", arguments=arguments))


def _is_grpc(route: Route) -> bool:
    """Return whether a route is for a gRPC method, as in the profiles that Linkerd generates from protobuf."""
    return all(match.methods == ["POST"] and _GRPC_PATH.fullmatch(match.path_regex) for match in route.matches)


def _read_route(fields: Fields) -> Route:
    fields.ignore("name")
    condition = fields.object("condition")
    if condition is None:
        raise fields.refuse("condition", "is required")
    matches = tuple(map(_compose_match, _read_condition(condition, False, 0)))
    failures, timeout = _read_failures(fields), fields.duration("timeout") or NO_TIMEOUT
    if not fields.flag("isRetryable"):
        return Route(matches, (), ServiceRouteDestination(request_timeout=timeout))
    has_all = failures >= _SERVER_ERRORS
    how = ServiceRouteDestination(
        num_retries=MAX_RETRIES,
        request_timeout=timeout,
        retry_on=[*(["5xx"] if has_all else []), *_GRPC_FAILURES],
        retry_on_status_codes=sorted(failures - _SERVER_ERRORS if has_all else failures) or None,
    )
    return Route(matches, (), how)


def _read_condition(fields: Fields, is_negated: bool, depth: int) -> list[list[_Term]]:
    """Read a condition as alternatives, each with terms that must all hold."""
    if depth > MAX_DEPTH:
        raise fields.refuse("", f"is nested more than {MAX_DEPTH} deep")
    parts = [[[(name, fields.required(name), is_negated)]] for name in ("method", "pathRegex") if name in fields]
    if (negated := fields.object("not")) is not None:
        parts.append(_read_condition(negated, not is_negated, depth + 1))
    for name in ("all", "any"):
        if inner := [_read_condition(item, is_negated, depth + 1) for item in fields.objects(name)]:
            parts.append(_combine(fields, inner, is_conjunction=(name == "all") != is_negated))
    if not parts or fields.names():  # Without a misspelled condition, other requests would be retried.
        raise fields.refuse("", "must have only some of method, pathRegex, all, any and not")
    return _combine(fields, parts, is_conjunction=not is_negated)


def _combine(fields: Fields, parts: Sequence[list[list[_Term]]], is_conjunction: bool) -> list[list[_Term]]:
    if (math.prod if is_conjunction else sum)(map(len, parts)) > MAX_ALTERNATIVES:
        raise fields.refuse("", f"has more than {MAX_ALTERNATIVES} alternatives")
    if is_conjunction:
        return [list(itertools.chain(*choice)) for choice in itertools.product(*parts)]
    return list(itertools.chain(*parts))


def _compose_match(terms: Sequence[_Term]) -> ServiceRouteHTTPMatch:
    """Compose a match, which has one method and one path; further terms are conditions on the pseudo-headers."""
    first: dict[str, str] = {}
    headers = []
    for field, value, is_negated in terms:
        if not is_negated and field not in first:
            first[field] = value
        elif field == "method":
            headers.append(ServiceRouteHTTPMatchHeader(name=":method", exact=value.upper(), invert=is_negated))
        else:
            pattern = rf"(?:{value.removesuffix('$')})(?:\?.*)?"
            headers.append(ServiceRouteHTTPMatchHeader(name=":path", regex=pattern, invert=is_negated))
    methods = [first["method"].upper()] if "method" in first else None
    return ServiceRouteHTTPMatch(header=headers or None, methods=methods, path_regex=first.get("pathRegex", ""))


def _read_failures(route: Fields) -> frozenset[int]:
    """Read the statuses that are failures: the first class of a status decides, and without one it is the 5xx."""
    failures, undecided = frozenset[int](), _ALL_STATUSES
    for item in route.objects("responseClasses"):
        condition = item.object("condition")
        if condition is None:
            raise item.refuse("condition", "is required")
        statuses = _read_statuses(condition, 0) & undecided
        failures |= statuses if item.flag("isFailure") else frozenset()
        undecided -= statuses
    return failures | (undecided & _SERVER_ERRORS)


def _read_statuses(fields: Fields, depth: int) -> frozenset[int]:
    if depth > MAX_DEPTH:
        raise fields.refuse("", f"is nested more than {MAX_DEPTH} deep")
    statuses = _ALL_STATUSES
    if (bounds := fields.object("status")) is not None:
        lowest, highest = bounds.integer("min"), bounds.integer("max")
        statuses = frozenset(item for item in statuses if (lowest or highest or 0) <= item <= (highest or lowest or 0))
    if (negated := fields.object("not")) is not None:
        statuses -= _read_statuses(negated, depth + 1)
    statuses = statuses.intersection(*(_read_statuses(item, depth + 1) for item in fields.objects("all")))
    alternatives = [_read_statuses(item, depth + 1) for item in fields.objects("any")]
    return statuses & frozenset().union(*alternatives) if alternatives else statuses


def _read_override(draft: Draft, fields: Fields) -> tuple[Host, Backend, bool]:
    """Read a destination, its backend, and whether it names a port."""
    document = fields.document
    name, _, number = fields.required("authority").partition(":")
    host = describe_host(document, draft, name, draft.resolve_host(document, fields.path_of("authority"), name))
    if number and not (re.fullmatch("[0-9]{1,5}", number) and (not host.ports or int(number) in host.ports)):
        raise fields.refuse("authority", f"has {number[:16]!r}, which is not a port of {name}")
    quantity = _QUANTITY.fullmatch(str(fields.raw("weight")))
    if quantity is None:
        raise fields.refuse("weight", "must be a quantity such as 1 or 500m")
    weight = float(quantity[1]) * {"m": 0.001, "k": 1000, "": 1}[quantity[2]]
    return host, Backend(host.service, weight=weight, port=host.port_for(int(number or 0))), bool(number)


KINDS = {(GROUP, "ServiceProfile"): translate_service_profile}
