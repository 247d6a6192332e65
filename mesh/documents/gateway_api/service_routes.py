"""Translates an HTTPRoute, a GRPCRoute or a TCPRoute whose parents are Services.

A producer's route, in the namespace of its Service, applies to all callers. A consumer's route, in another namespace,
applies to the services of that namespace: it becomes a router of their own, and leaves the entries of the Service
alone.
"""

from collections.abc import Container, Iterator, Sequence
from typing import NamedTuple

from mesh.chains import L7_PROTOCOLS
from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.gateway_api.listeners import read_namespace
from mesh.documents.gateway_api.route_rules import read_rule
from mesh.documents.linkerd.annotations import annotation_fields, read_settings, with_settings
from mesh.documents.names import NOT_FOUND, Place, Port, Unresolved
from mesh.documents.routing import Backend, Route, compose_tcp_route, fixed_response
from model.kinds import EntryKind
from model.structs.routing import ServiceResolverConfigEntry, ServiceRouteDestination, TCPRoute

LINKERD = "policy.linkerd.io"
_PARENT = Backend("")
"""Stands for the parent, to which Linkerd sends the requests of a rule without backends."""


class ServiceParent(NamedTuple):
    """A Service that a route is attached to, or one of its ports."""

    service: str
    port: Port | None
    is_foreign: bool
    is_linkerds: bool = False
    """Whether the reference has Linkerd's name for the core group."""
    aliases: tuple[str, ...] = ()
    """Without a `port`, the named ones that lead where the default one does."""


def read_service_parent(draft: Draft, reference: Fields, group: str, namespace: str, name: str) -> ServiceParent:
    """Read the rest of a parent reference."""
    service = draft.names.service(namespace, name)
    port = None if draft.names.in_kubernetes else draft.read_port(reference, (namespace, name), service)
    if draft.names.in_kubernetes:
        number, section = reference.integer("port"), reference.string("sectionName")
        try:
            port = draft.names.port(namespace, name, wanted) if (wanted := section or number) else None
        except Unresolved as error:  # Otherwise it would capture calls to the default port.
            raise reference.refuse("sectionName" if section else "port", str(error)) from None
    if _is_missing(draft, namespace, name):
        reference.document.note(reference.path, "refers to a Service that does not exist")
    is_foreign = namespace != reference.document.reference.namespace
    if is_foreign and not draft.names.in_kubernetes:
        raise reference.refuse("namespace", "has no counterpart other than the route's own, except in Kubernetes")
    aliases = draft.names.default_port_aliases(namespace, name) if port is None else ()
    return ServiceParent(service, port, is_foreign, group == "core", tuple(aliases))


def _is_missing(draft: Draft, namespace: str, name: str) -> bool:
    """Return whether a name must be that of a Service, and is not. Where hosts are near, it may be their service."""
    names = draft.names
    is_private = names.is_mirrored(namespace) and names.locate(namespace, name) == names.namespace(namespace)
    return is_private and not names.has_service(namespace, name)


def add_service_routes(document: Document, draft: Draft, spec: Fields, parents: Sequence[ServiceParent]) -> None:
    """Add the routes for calls to some Services."""
    is_grpc, own_namespace = document.reference.kind == "GRPCRoute", document.reference.namespace
    spec.ignore("hostnames")  # Calls to the service itself already match its name.
    parent_port = next((item.port.name for item in parents if item.port is not None), "")
    parents = parents if is_grpc else [item for parent in parents for item in _with_aliases(draft, parent)]
    own_ports = {(item.service, item.port.name if item.port else "") for item in parents if not item.is_foreign}
    foreign, missing = set[str](), set[str]()
    named = {item.service: item.port.named for item in parents if item.port is not None and not item.port.name}
    """The named ports of each service whose default port is the parent."""

    def resolve_backend(reference: Fields) -> Place:
        is_foreign = reference.peek("namespace") not in (None, own_namespace)
        service, port, is_missing = _read_service(draft, reference, parents)
        if is_missing:
            missing.add(service)
        if is_foreign:  # We must not set the protocol of other namespaces' services.
            foreign.add(service)
        if port is not None and not port.name:
            named[service] = port.named
        return Place(service, port=parent_port if port is None else port.name)

    annotations = annotation_fields(document)
    is_linkerds = document.reference.group == LINKERD or any(item.is_linkerds for item in parents)
    is_linkerds = is_linkerds or bool(annotations.names())
    settings, default = read_settings(annotations), _PARENT if is_linkerds else None
    annotations.report_unread()
    rules = spec.objects("rules") or ([Fields({}, "spec.rules", document)] if is_linkerds else [])
    groups = [group for item in rules for group in read_rule(item, is_grpc, resolve_backend, default)]
    if not groups:
        raise spec.refuse("rules", "is required")
    groups = [tuple(_without_missing(route, missing) for route in group) for group in groups]
    backends = (item for group in groups for route in group for item in route.backends if item != _PARENT)
    for service, port in sorted(
        own_ports | {(item.service, item.port) for item in backends if item.service not in foreign}
    ):
        if not port and service in named and all(item.port is not None for item in parents):
            draft.require_default_protocol(document, service, "grpc" if is_grpc else "", named[service])
        else:
            draft.require_protocol(document, [service], "grpc" if is_grpc else "", port)
    for parent in dict.fromkeys(parents):
        service = draft.consumer_router(document, parent.service) if parent.is_foreign else parent.service
        inherited = draft.route_settings.get(parent.service)
        annotated = settings if is_linkerds or inherited is not None else None
        own = [tuple(_for_parent(route, parent, annotated, inherited) for route in group) for group in groups]
        draft.add_routes(document, service, own, parent.port)


def _with_aliases(draft: Draft, parent: ServiceParent) -> Iterator[ServiceParent]:
    """Yield a parent, and those of its aliases to which no document or entry gives another protocol."""
    yield parent
    for alias in parent.aliases:
        if draft.protocol(parent.service, alias) == draft.protocol(parent.service):
            yield parent._replace(port=Port(alias), aliases=())


def _without_missing(route: Route, missing: Container[str]) -> Route:
    """Return a route that responds with 500 if none of its backends exists. A mere share can only get a 503."""
    if not route.backends or any(item.weight and item.service not in missing for item in route.backends):
        return route
    return fixed_response(500)._replace(matches=route.matches)


def _read_service(draft: Draft, reference: Fields, parents: Sequence[ServiceParent]) -> tuple[str, Port | None, bool]:
    """Read the service of a backend, its port, and whether it is missing."""
    reference.ignore("group")
    kind, name = reference.string("kind", "Service"), reference.required("name")
    if kind != "Service":
        raise reference.refuse("kind", f"{kind} has no counterpart")
    if all(item.is_foreign for item in parents):  # Its callers could call it anyway, subject to intentions.
        namespace = reference.string("namespace", reference.document.reference.namespace)
    else:
        namespace = read_namespace(draft, reference, "Service", name)
    service, is_missing = draft.names.service(namespace, name), _is_missing(draft, namespace, name)
    if is_missing:
        reason = "refers to a Service that does not exist, so nothing answers there"
        reference.document.note(reference.path, reason, NOT_FOUND)
    return service, draft.read_port(reference, (namespace, name), service), is_missing


def _for_parent(
    route: Route,
    parent: ServiceParent,
    annotated: ServiceRouteDestination | None,
    inherited: ServiceRouteDestination | None,
) -> Route:
    """Return a route with its parent as the default backend, and with the settings of Linkerd's annotations."""
    if route.backends == (_PARENT,):
        route = route._replace(backends=(Backend(parent.service, port=parent.port.name if parent.port else ""),))
    return route if annotated is None else route._replace(how=with_settings(route.how, annotated, inherited))


def add_connection_routes(document: Document, draft: Draft, spec: Fields, parents: Sequence[ServiceParent]) -> None:
    """Add a TCPRoute for the connections to some Services."""
    rules = spec.objects("rules")
    if len(rules) != 1:
        raise spec.refuse("rules", "must be a single one, as all would match the same connections")
    rules[0].ignore("name")
    backends = []
    for reference in rules[0].objects("backendRefs"):
        service, port, _ = _read_service(draft, reference, parents)
        weight = reference.integer("weight")
        backends.append(Backend(service, weight=1 if weight is None else weight, port=port.name if port else ""))
    if not any(backend.weight for backend in backends):
        raise rules[0].refuse("backendRefs", "has no weight above 0")
    for parent in dict.fromkeys(parents):
        port_name = parent.port.name if parent.port is not None else ""
        if draft.declared_protocol(parent.service, port_name) in L7_PROTOCOLS:
            document.note("spec.parentRefs", "has no effect at a port that speaks HTTP")
        service = draft.consumer_router(document, parent.service) if parent.is_foreign else parent.service
        routes = [compose_tcp_route(backends, TCPRoute(ports=[port_name] if parent.port is not None else None))]
        draft.add(
            document, ServiceResolverConfigEntry(kind=EntryKind.SERVICE_RESOLVER, name=service, tcp_routes=routes)
        )
