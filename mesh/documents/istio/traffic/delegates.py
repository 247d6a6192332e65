"""Joins a route that delegates with the routes of its delegate, a VirtualService without hosts."""

from collections.abc import Iterator

import msgspec

from mesh.documents.istio.traffic.matches import Origin, RouteMatch
from mesh.documents.istio.traffic.routes import ReadRoute
from model.structs.routing import ServiceRouteDestination, ServiceRouteHTTPMatch

_GROUPS = (
    ("cors",),
    ("fault",),
    ("host_rewrite", "prefix_rewrite", "regex_rewrite"),
    ("mirrors",),
    ("num_retries", "per_try_timeout", "retry_backoff", "retry_on", "retry_on_status_codes"),
    ("request_headers", "response_headers"),
    ("request_timeout",),
)
"""The settings that a delegate's route inherits, each group only if it has none of its own."""


def join_routes(root: ReadRoute, delegated: list[ReadRoute]) -> Iterator[ReadRoute | None]:
    """Yield each route of a delegate as it applies below a root; None if it is outside the root's matches."""
    for route in delegated:
        pairs = ((outer, inner) for inner in route.conditions for outer in root.conditions)
        conditions = tuple(condition for pair in pairs if (condition := _join_conditions(*pair)) is not None)
        how = _inherit(root.how, route.how)
        yield route._replace(fields=root.fields, conditions=conditions, how=how) if conditions else None


def _inherit(outer: ServiceRouteDestination, inner: ServiceRouteDestination) -> ServiceRouteDestination:
    groups = _GROUPS[:2] if inner.responds_directly else _GROUPS
    unset = (name for group in groups if not any(getattr(inner, name) for name in group) for name in group)
    return msgspec.structs.replace(inner, **{name: getattr(outer, name) for name in unset})


def _join_conditions(outer: RouteMatch, inner: RouteMatch) -> RouteMatch | None:
    match, origin = _join_matches(outer.match, inner.match), _join_origins(outer.origin, inner.origin)
    return None if match is None or origin is None else RouteMatch(match, origin)


def _join_origins(outer: Origin, inner: Origin) -> Origin | None:
    gateways = tuple(name for name in inner.gateways if not outer.gateways or name in outer.gateways)
    pairs = [(outer.port, inner.port), (outer.namespace, inner.namespace)]
    if (inner.gateways and not gateways) or any(first and second and first != second for first, second in pairs):
        return None
    if any(outer.labels.get(name, value) != value for name, value in inner.labels.items()):
        return None
    labels = {**outer.labels, **inner.labels}
    return Origin(gateways or outer.gateways, inner.port or outer.port, labels, inner.namespace or outer.namespace)


def _join_matches(outer: ServiceRouteHTTPMatch, inner: ServiceRouteHTTPMatch) -> ServiceRouteHTTPMatch | None:
    if any(_path(inner)) and any(_path(outer)) and _path(inner) != _path(outer):
        is_below = outer.path_prefix and (inner.path_exact or inner.path_prefix).startswith(outer.path_prefix)
        if (not is_below or (inner.case_insensitive and not outer.case_insensitive)) and outer.path_prefix != "/":
            return None
    if outer.methods and inner.methods and outer.methods != inner.methods:
        return None
    return msgspec.structs.replace(
        inner if any(_path(inner)) else outer,
        header=[*(outer.header or ()), *(inner.header or ())] or None,
        methods=inner.methods or outer.methods,
        query_param=[*(outer.query_param or ()), *(inner.query_param or ())] or None,
    )


def _path(match: ServiceRouteHTTPMatch) -> tuple[str, str, str, bool]:
    return match.path_exact, match.path_prefix, match.path_regex, match.case_insensitive
