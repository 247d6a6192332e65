"""Translates a VirtualService, whose routes are for the sidecars of the mesh, for gateways, or for both."""

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from mesh.documents import names
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.gateways import CLAIMS
from mesh.documents.istio.traffic.connections import ConnectionRoute, add_connection_routes, read_connection_routes
from mesh.documents.istio.traffic.delegates import join_routes
from mesh.documents.istio.traffic.gateway_routes import GatewayRoutes
from mesh.documents.istio.traffic.hosts import (
    Host,
    describe_host,
    port_protocol,
    read_exports,
    require_http,
    select_callers,
)
from mesh.documents.istio.traffic.matches import MESH, Origin, RouteMatch
from mesh.documents.istio.traffic.routes import ReadRoute, place_cors, read_route
from mesh.documents.routing import Backend, Route, RoutedPort, fixed_response
from mesh.naming import split_label
from model.structs.routing import CallerSelector, ServiceRouteHTTPMatch

MAX_CONDITIONS = 10_000
"""Maximum product of a document's hosts, their ports and its matches; delegates multiply the matches."""


def is_delegate(document: Document) -> bool:
    """Return whether a VirtualService has routes for others to delegate to, and so is translated before them."""
    spec = document.fields.peek("spec")
    return isinstance(spec, dict) and not spec.get("hosts") and not spec.get("gateways") and "http" in spec


def translate_virtual_service(document: Document, draft: Draft) -> None:
    """Translate a VirtualService."""
    if is_delegate(document):
        _translate_delegate(document, draft)
        return
    spec = document.spec()
    host_names, gateways, exports = spec.strings("hosts"), spec.strings("gateways") or [MESH], read_exports(spec)
    if not host_names:
        raise spec.refuse("hosts", "is required")
    if not any(kind in spec for kind in ("http", "tcp", "tls")):
        raise spec.refuse("http", "is required, or tcp or tls")
    outer = [name for name in gateways if name != MESH]
    hosts = _find_hosts(document, draft, host_names, has_gateways=bool(outer)) if MESH in gateways else []
    listed = spec.objects("http")
    http, connections = list(_read_http(draft, listed)), list(read_connection_routes(draft, spec))
    if not http and not connections:
        raise spec.refuse("http" if listed else "", "has no route that can be kept")
    size = sum(len(route.conditions) for route in http) + len(connections)
    if size * sum(len(host.ports) or 1 for host in hosts) > MAX_CONDITIONS:
        raise spec.refuse("", f"has more than {MAX_CONDITIONS} combinations of a host, a port and a match")
    http = list(place_cors(draft, http))
    _add_mesh_routes(document, draft, hosts, http, connections, exports, has_gateways=bool(outer))
    GatewayRoutes(document, draft, outer, host_names, exports).add(http, connections)


def _translate_delegate(document: Document, draft: Draft) -> None:
    spec = document.spec()
    exports, routes = read_exports(spec), []
    for fields in spec.objects("http"):
        if "delegate" in fields:
            raise fields.refuse("delegate", "must not be set in a delegate")
        if (route := read_route(draft, fields)) is not None:
            routes.append(route)
    for target in (target for route in routes for target in route.targets):
        require_http(document, draft, target.host, target.backend.port)
    draft.delegates[document.reference[2:]] = routes, exports


def _find_hosts(document: Document, draft: Draft, host_names: Sequence[str], has_gateways: bool) -> list[Host]:
    """Return the hosts that are services of the mesh. Gateways also route names that are none."""
    hosts: dict[str, Host] = {}
    unknown = []
    for number, name in enumerate(host_names):
        service = draft.find_host(document, name)
        if service is None or split_label(service)[0].startswith("*"):
            unknown.append((f"spec.hosts[{number}]", name))
        elif service not in hosts:  # One service may have several host names.
            hosts[service] = describe_host(document, draft, name, service)
    for field, name in () if has_gateways else unknown:
        reason = f"is {name!r}: neither a service of the cluster nor defined by a ServiceEntry"
        if not hosts:
            raise document.refuse(field, reason)
        document.note(field, f"{reason}, so it has no routes")
    return list(hosts.values())


def _read_http(draft: Draft, listed: Sequence[Fields]) -> Iterator[ReadRoute]:
    """Yield the HTTP routes, with those of its delegate in place of a route that has one."""
    size = 0
    for fields in listed:
        document, delegate = fields.document, fields.object("delegate")
        route = read_route(draft, fields, has_targets=delegate is None)
        if route is None:
            continue
        if delegate is None:
            yield route
            continue
        key = delegate.string("namespace", document.reference.namespace), delegate.required("name")
        routes, exports = draft.delegates.get(key, (None, None))
        if routes is None or (exports is not None and document.reference.namespace not in exports):
            reason = "is not a valid VirtualService without hosts that is exported to this namespace"
            document.note(delegate.path, f"{reason}, so this route is left out", names.NOT_FOUND)
            continue
        size += len(route.conditions) * sum(len(item.conditions) for item in routes)
        if size > MAX_CONDITIONS:
            raise delegate.refuse("", f"brings the document to more than {MAX_CONDITIONS} matches")
        for inner, joined in zip(routes, join_routes(route, routes), strict=True):
            if joined is None:
                document.note(delegate.path, f"has {inner.fields.path}, which is left out as it is outside the match")
            else:
                yield joined


def _add_mesh_routes(
    document: Document,
    draft: Draft,
    hosts: Sequence[Host],
    http: Sequence[ReadRoute],
    connections: Sequence[ConnectionRoute],
    exports: list[str] | None,
    has_gateways: bool,
) -> None:
    """Add the routes for sidecars, and report those that apply at no port of any host."""

    def is_for_mesh(origin: Origin) -> bool:
        is_exported = exports is None or origin.namespace in ("", *exports)
        return is_exported and (not origin.gateways or MESH in origin.gateways)

    def keeps(route: ReadRoute, condition: RouteMatch) -> bool:
        has_claims = any(header.name.startswith(CLAIMS) for header in condition.match.header or ())
        if has_claims and hosts and is_for_mesh(condition.origin):
            document.note(route.fields.path_of("match"), "has claims, which match at gateways only, as in Istio")
        return is_for_mesh(condition.origin) and not has_claims

    http = [item._replace(conditions=tuple(x for x in item.conditions if keeps(item, x))) for item in http]
    http = [route for route in http if route.conditions]
    connections = [route for route in connections if is_for_mesh(route.origin)]
    unused = dict.fromkeys([*(route.fields.path for route in http), *(route.fields.path for route in connections)])
    for host in hosts:
        numbers = _http_ports(draft, host, http, connections)
        used = [route.fields.path for route in http for item in route.conditions if item.origin.port in (0, *numbers)]
        if numbers:
            by_number = {number: _routes_at(document, draft, http, number, exports) for number in numbers}
            _add_http_routes(document, draft, host, by_number, has_gateways)
            if draft.external.has(host.service) and exports != [document.reference.namespace]:
                _record_routed_ports(document, draft, host.service, by_number)
        applied = add_connection_routes(document, draft, host, connections, exports, set(numbers))
        for path in (*(used if numbers else ()), *(route.fields.path for route in applied)):
            unused.pop(path, None)
    for path in unused if hosts else ():
        known = "" if any(host.ports for host in hosts) else "; outside Kubernetes only the default port is known"
        document.note(path, f"has no effect in the mesh: no host has such a port with this protocol{known}")


def _record_routed_ports(document: Document, draft: Draft, service: str, routes: Mapping[int, Sequence[Route]]) -> None:
    """Remember where the routes of an external host lead, for `lend_along_routes`."""
    for number, at_port in routes.items():
        backends = [backend for route in at_port for backend in route.backends]
        draft.external.routed_ports[service, number] = document, backends


def _http_ports(
    draft: Draft, host: Host, http: Sequence[ReadRoute], connections: Sequence[ConnectionRoute]
) -> list[int]:
    """Return the numbers of the ports that HTTP routes apply to; where they are unknown, one for the default port.

    A port without a declared protocol speaks HTTP if a match names it, or if it is the default port and no route for
    connections names it.
    """
    matched = dict.fromkeys(item.origin.port for route in http for item in route.conditions)
    if not host.ports:
        return [next(filter(None, matched), 0)] if matched else []
    claimed = {route.origin.port for route in connections}
    return [
        number
        for number, port in host.ports.items()
        for protocol in [port_protocol(draft, host, number)]
        if (number in matched and protocol != "tcp")
        or (0 in matched and (protocol == "http" or not (protocol or port.name or number in claimed)))
    ]


def _routes_at(
    document: Document, draft: Draft, http: Sequence[ReadRoute], number: int, exports: list[str] | None
) -> list[Route]:
    """Return the routes at a port number. Requests that match none get a 404, if any route is for their caller."""
    routes: list[Route] = []
    for read in http:
        conditions = [item for item in read.conditions if item.origin.port in (0, number)]
        selectors = [select_callers(item.origin.labels, item.origin.namespace, exports) for item in conditions]
        backends = tuple(target.at_port(number) for target in read.targets) if conditions else ()
        for target, backend in zip(read.targets, backends, strict=False):
            require_http(document, draft, target.host, backend.port)
        by_callers: dict[bytes, tuple[CallerSelector | None, list[ServiceRouteHTTPMatch]]] = {}
        for condition, callers in zip(conditions, selectors, strict=True):
            by_callers.setdefault(msgspec.json.encode(callers), (callers, []))[1].append(condition.match)
        routes += [Route(read.simplify(matches), backends, read.how, key) for key, matches in by_callers.values()]
    selectors = list({msgspec.json.encode(route.callers): route.callers for route in routes}.values())
    return [*routes, *(fixed_response(404)._replace(callers=x) for x in ([None] if None in selectors else selectors))]


def _add_http_routes(
    document: Document, draft: Draft, host: Host, by_number: dict[int, list[Route]], has_gateways: bool
) -> None:
    """Add the routes of a host. For another namespace's service, they apply to the document's own namespace."""
    by_scope: dict[RoutedPort, list[Route]] = {}
    for number, routes in by_number.items():
        port = host.ports.get(number, names.Port())
        by_scope.setdefault(RoutedPort(port.name, port.dialed), routes)
        require_http(document, draft, host, port.name)
    default = by_scope.get(RoutedPort(), [])
    for port in (item for item in host.ports.values() if item.dialed):  # It would get the default port's routes.
        scope = RoutedPort("", port.dialed)
        if by_scope.get(scope, []) == default:
            by_scope.pop(scope, None)
        else:
            by_scope.setdefault(scope, [Route((), (Backend(host.service),))])
    service = host.service if draft.owns(document, host.service) else draft.consumer_router(document, host.service)
    # A gateway that divides requests among the service and others must not have the service's share divided again.
    is_own_share = any(
        len(route.backends) > 1 and (service, "") in (x[:2] for x in route.backends) for route in default
    )
    # Istio applies one VirtualService to a call, but other routes to a service would go on through its splitter.
    may_split = len(host.ports) <= 1 and not (has_gateways and is_own_share) and not draft.names.replaces("istio")
    draft.add_sole_routes(document, service, by_scope, may_split)
