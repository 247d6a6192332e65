"""Composes the routers and splitters of a service from the routes and weights of any kind of document.

A route of a service-router leads to one service. A route that splits its requests therefore leads to a virtual service
that only exists in configuration, `web-route-2`, whose splitter has the weights.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from mesh.chains import merge_header_modifiers
from mesh.documents.document import Fields
from mesh.entries.virtual_services import route_name
from mesh.snapshot.traffic import header_changes, is_changeable, is_host_rewrite
from model.kinds import EntryKind
from model.structs.config_entries import ServiceConfigEntry
from model.structs.config_rpc import ConfigEntry
from model.structs.routing import (
    CallerSelector,
    HTTPDirectResponse,
    HTTPHeaderModifiers,
    ServiceRoute,
    ServiceRouteDestination,
    ServiceRouteHTTPMatch,
    ServiceRouteMatch,
    ServiceRouterConfigEntry,
    ServiceSplit,
    ServiceSplitterConfigEntry,
    TCPRoute,
)

_DEFAULT_SETTINGS = ServiceRouteDestination()
_ALL_SHARES = 100_00
"""100%, in hundredths of a percent, which is a splitter's smallest weight."""


class Backend(NamedTuple):
    """The target of some of a route's requests. Weights are relative to those of the other backends.

    `port` is a named one. Only gateways call one that is `outside` the mesh, or a TCP port `as_http`.
    """

    service: str
    subset: str = ""
    weight: float = 1
    request_headers: HTTPHeaderModifiers | None = None
    response_headers: HTTPHeaderModifiers | None = None
    port: str = ""
    outside: bool = False
    as_http: bool = False


class RoutedPort(NamedTuple):
    """The calls that a set of routes applies to: those to a named port, those to a dialed number, or all others."""

    port: str = ""
    dialed: int = 0


class Route(NamedTuple):
    """The handling of requests that meet one of the conditions, or of all requests if there are none.

    `how` has timeouts, retries and modifications, but no service. If it has a direct response, there are no backends.
    It may be for some `callers` only.
    """

    matches: tuple[ServiceRouteHTTPMatch, ...]
    backends: tuple[Backend, ...]
    how: ServiceRouteDestination = _DEFAULT_SETTINGS
    callers: CallerSelector | None = None


def fixed_response(status: int) -> Route:
    """Return a route that responds to all requests with a status."""
    return Route((), (), ServiceRouteDestination(direct_response=HTTPDirectResponse(status=status)))


def report_fixed_headers(fields: Fields, changes: HTTPHeaderModifiers, is_request: bool) -> None:
    """Report the changes of headers that proxies cannot make."""
    removed = dict.fromkeys(changes.remove or (), "")
    for name, value in (pair for part in (changes.add, changes.set, removed) for pair in (part or {}).items()):
        if not (is_changeable(name) or (is_request and is_host_rewrite(name, value))):
            fields.document.note(fields.path, f"has a change of {name[:64]!r} that proxies cannot make")


def matches_everything(match: ServiceRouteHTTPMatch) -> bool:
    """Return whether a condition matches all requests."""
    return match in (ServiceRouteHTTPMatch(), ServiceRouteHTTPMatch(path_prefix="/"))


def sort_key(group: Sequence[Route]) -> tuple[int, ...]:
    """Return a key that sorts routes by their specificity, as the Gateway API requires.

    Routes that translate one condition together count as the most general of them.
    """
    return max(map(_specificity_key, group))


def _specificity_key(route: Route) -> tuple[int, ...]:
    match = route.matches[0] if route.matches else ServiceRouteHTTPMatch()
    length = len(match.path_exact or match.path_regex or match.path_prefix)
    headers, parameters = len(match.header or ()), len(match.query_param or ())
    return 0 if match.path_exact else 1, -length, 0 if match.methods else 1, -headers, -parameters


def compose_entries(service: str, routes: Sequence[Route], protocol: str = "http") -> Iterator[ConfigEntry]:
    """Yield the entries that apply the first matching route to requests to a service."""
    routes = list(_reachable(routes))
    if routes and not routes[-1].matches and routes[-1].how == _DEFAULT_SETTINGS and not routes[-1].callers:
        backends = routes[-1].backends
        before = {backend[:2] for route in routes[:-1] for backend in route.backends}
        if len(backends) == 1 and backends[0]._replace(weight=1) == Backend(service):
            routes.pop()  # This is the default without a router.
        elif Backend(service)[:2] not in before and not any(backend.port for backend in backends):
            # Safe here: no other route needs the service without its splitter, and no backend names a port, to which a
            # splitter would send all ports.
            yield compose_splitter(service, routes.pop().backends)
    yield from compose_router(service, {RoutedPort(): routes}, {"": protocol})


def compose_router(
    service: str, scopes: Mapping[RoutedPort, Sequence[Route]], protocols: Mapping[str, str]
) -> Iterator[ConfigEntry]:
    """Yield a service's router for the routes of each scope, and their splitters; `protocols` are by port."""
    service_routes: list[ServiceRoute] = []
    divided: list[tuple[Backend, ...]] = []
    for scope, route in ((scope, route) for scope, routes in scopes.items() for route in _reachable(routes)):
        if not route.backends:
            destination = route.how
        elif len(route.backends) == 1:
            destination = _set_backend(route.backends[0], route.how)
        else:
            is_new = route.backends not in divided
            if is_new:
                divided.append(route.backends)
            name = route_name(service, divided.index(route.backends) + 1)
            if is_new:
                yield ServiceConfigEntry(kind=EntryKind.SERVICE_DEFAULTS, name=name, protocol=protocols[scope.port])
                yield compose_splitter(name, route.backends)
            destination = msgspec.structs.replace(route.how, service=name)
        service_routes += [
            ServiceRoute(match=_within(scope, route.callers, match), destination=_adapt_rewrite(match, destination))
            for match in _route_conditions(route)
        ]
    if service_routes:
        yield ServiceRouterConfigEntry(kind=EntryKind.SERVICE_ROUTER, name=service, routes=service_routes)


def _within(
    scope: RoutedPort, callers: CallerSelector | None, match: ServiceRouteMatch | None
) -> ServiceRouteMatch | None:
    if scope == RoutedPort() and callers is None:
        return match
    http = match.http if match is not None else None
    return ServiceRouteMatch(callers=callers, dialed_port=scope.dialed, http=http, port=scope.port)


def _reachable(routes: Sequence[Route]) -> Iterator[Route]:
    """Yield the routes up to the first one that matches everything of its callers."""
    served = set[bytes]()
    for route in routes:
        if any(matches_everything(match) for match in route.matches):
            route = route._replace(matches=())
        if (callers := msgspec.json.encode(route.callers)) not in served:
            yield route
        if not route.matches and route.callers is None:
            return
        if not route.matches:
            served.add(callers)


def _route_conditions(route: Route) -> Iterator[ServiceRouteMatch | None]:
    rewritten = route.how.prefix_rewrite or (route.how.redirect is not None and route.how.redirect.path)
    if not route.matches and not rewritten:
        yield None
        return
    for match in route.matches or (ServiceRouteHTTPMatch(),):
        if rewritten and not (match.path_exact or match.path_prefix or match.path_regex):
            match = msgspec.structs.replace(match, path_prefix="/")  # A rewrite needs a path in the match.
        yield ServiceRouteMatch(http=match)


def _adapt_rewrite(match: ServiceRouteMatch | None, settings: ServiceRouteDestination) -> ServiceRouteDestination:
    """Return the settings for one condition. An expression matches the whole path, so all of it is rewritten."""
    if settings.prefix_rewrite and match is not None and match.http is not None and match.http.path_regex:
        return msgspec.structs.replace(settings, prefix_rewrite="", path_rewrite=settings.prefix_rewrite)
    return settings


def _set_backend(backend: Backend, settings: ServiceRouteDestination) -> ServiceRouteDestination:
    return msgspec.structs.replace(
        settings,
        service=backend.service,
        service_subset=backend.subset,
        port=backend.port,
        host_rewrite=settings.host_rewrite or header_changes(settings.request_headers).host,
        request_headers=merge_header_modifiers(settings.request_headers, backend.request_headers),
        response_headers=merge_header_modifiers(settings.response_headers, backend.response_headers),
    )


def compose_splitter(service: str, backends: Sequence[Backend]) -> ServiceSplitterConfigEntry:
    """Compose the splitter for weighted backends. The weights of a duplicate backend are added up."""
    targets: list[Backend] = []
    for backend in backends:
        if (target := backend._replace(weight=0)) not in targets:
            targets.append(target)
    weights = [
        sum(backend_share.weight for backend_share in backends if backend_share._replace(weight=0) == target)
        for target in targets
    ]
    splits = [
        ServiceSplit(
            service="" if target.service == service else target.service,
            service_subset=target.subset,
            port=target.port,
            weight=share / 100,
            request_headers=target.request_headers,
            response_headers=target.response_headers,
        )
        for target, share in zip(targets, _round_shares(weights), strict=True)
    ]
    return ServiceSplitterConfigEntry(kind=EntryKind.SERVICE_SPLITTER, name=service, splits=splits)


def compose_tcp_route(backends: Sequence[Backend], conditions: TCPRoute) -> TCPRoute:
    """Compose a route that divides the connections to a service among weighted backends."""
    splits = compose_splitter("", [backend for backend in backends if backend.weight]).splits
    return msgspec.structs.replace(conditions, splits=splits)


def _round_shares(weights: Sequence[float]) -> list[int]:
    """Return shares in hundredths of a percent, summing to 10,000.

    The remainder goes to those that lost most by rounding.
    """
    total = sum(weights)
    exact = [weight * _ALL_SHARES / total for weight in weights]
    shares = [int(share) for share in exact]
    by_loss = sorted(range(len(exact)), key=lambda number: shares[number] - exact[number])
    for number in by_loss[: _ALL_SHARES - sum(shares)]:
        shares[number] += 1
    return shares
