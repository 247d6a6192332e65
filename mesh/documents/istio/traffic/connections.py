"""Translates the TCP and TLS routes of a VirtualService."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from mesh.chains import L7_PROTOCOLS
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.istio.traffic.hosts import Host, port_protocol, select_callers
from mesh.documents.istio.traffic.matches import LEFT_OUT, Origin, read_origin
from mesh.documents.istio.traffic.routes import Target, read_targets
from mesh.documents.routing import Backend, compose_tcp_route
from mesh.hosts import covers
from model.kinds import EntryKind
from model.structs.routing import ServiceResolverConfigEntry, ServiceResolverRedirect, TCPRoute


class ConnectionRoute(NamedTuple):
    """One match of a TCP route, or of a TLS route, which has `server_names`."""

    fields: Fields
    origin: Origin
    server_names: tuple[str, ...]
    targets: tuple[Target, ...]


def read_connection_routes(draft: Draft, spec: Fields) -> Iterator[ConnectionRoute]:
    """Yield the routes in the order in which they apply: those for TLS first."""
    for kind in ("tls", "tcp"):
        for route in spec.objects(kind):
            targets, matches = read_targets(draft, route, has_headers=False), route.objects("match")
            if kind == "tls" and not matches:
                raise route.refuse("match", "is required")
            if not matches:
                yield ConnectionRoute(route, Origin(), (), targets)
            for match in matches:
                server_names = tuple(name.lower() for name in match.strings("sniHosts")) if kind == "tls" else ()
                if kind == "tls" and not server_names:
                    raise match.refuse("sniHosts", "is required")
                origin = read_origin(match)
                if unknown := match.names():
                    spec.document.note(match.path_of(unknown[0]), LEFT_OUT)
                    match.ignore()
                else:
                    yield ConnectionRoute(match, origin, server_names, targets)


def add_connection_routes(
    document: Document,
    draft: Draft,
    host: Host,
    routes: Sequence[ConnectionRoute],
    exports: list[str] | None,
    http_ports: set[int],
) -> list[ConnectionRoute]:
    """Add the routes for a host's callers in the mesh, and return those that apply.

    `http_ports` are the numbers of the host's ports with HTTP routes, or 0 for its default port if those are unknown.
    """
    applied, composed = [], []
    first_number = next((route.origin.port for route in routes if route.origin.port), 0)
    for route in routes:
        wanted = route.origin.port
        numbers = [
            number for number in host.ports if wanted in (0, number) and port_protocol(draft, host, number) != "http"
        ]
        numbers = [number for number in numbers if number not in http_ports]
        if not host.ports and not http_ports and wanted in (0, first_number):
            numbers = [wanted]
        if found := [item for number in numbers for item in _compose(draft, host, route, number, exports)]:
            applied.append(route)
            composed += found
    if not composed:
        return []
    service = host.service if draft.owns(document, host.service) else draft.consumer_router(document, host.service)
    first = routes[0]
    is_for_all = first.origin == Origin() and not (first.server_names or exports) and service == host.service
    if is_for_all and len(routes) == len(first.targets) == 1 >= len(host.ports) and not first.targets[0].backend.port:
        _add_redirect(document, draft, service, first.targets[0].backend)
        return applied
    if not host.ports and draft.declared_protocol(host.service) in L7_PROTOCOLS:
        document.note(first.fields.path, f"has no effect in the mesh while {host.name} speaks HTTP")
    tcp_routes = [compose_tcp_route(*item) for item in composed]
    draft.add(
        document, ServiceResolverConfigEntry(kind=EntryKind.SERVICE_RESOLVER, name=service, tcp_routes=tcp_routes)
    )
    return applied


def _compose(
    draft: Draft, host: Host, route: ConnectionRoute, number: int, exports: list[str] | None
) -> Iterator[tuple[list[Backend], TCPRoute]]:
    """Yield the backends and the conditions of a route at a port number, if it can apply there."""
    server_names = [] if "*" in route.server_names else list(route.server_names)
    if server_names and draft.external.has(host.service):  # Its connections are found by its name already.
        if not any(covers(name, host.name.lower()) for name in server_names):
            return
        server_names = []
    if server_names and not number:
        route.fields.document.note(route.fields.path_of("port"), "is required outside Kubernetes, except at gateways")
        return
    conditions = TCPRoute(
        callers=select_callers(route.origin.labels, route.origin.namespace, exports),
        dialed_port=number if server_names else 0,
        ports=[host.port_for(number)],
        server_names=server_names or None,
    )
    yield [target.at_port(number) for target in route.targets], conditions


def _add_redirect(document: Document, draft: Draft, service: str, backend: Backend) -> None:
    """Send all calls to a subset or to another service, which every release and Consul can do."""
    is_other = backend.service != service
    if is_other or backend.subset:
        entry = ServiceResolverConfigEntry(
            kind=EntryKind.SERVICE_RESOLVER,
            name=service,
            default_subset="" if is_other else backend.subset,
            redirect=ServiceResolverRedirect(service=backend.service, service_subset=backend.subset)
            if is_other
            else None,
        )
        draft.add(document, entry)
