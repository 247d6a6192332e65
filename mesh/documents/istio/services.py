"""Translates Istio's VirtualService; the other kinds of its group have modules of their own."""

from collections.abc import Sequence

from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.istio import service_entries
from mesh.documents.istio.destinations import translate_destination_rule
from mesh.documents.istio.gateways import add_gateway_routes, translate_gateway
from mesh.documents.istio.routes import add_cors, read_backends, read_route
from mesh.documents.istio.sidecars import translate_sidecar
from mesh.documents.routing import fixed_response
from model.kinds import EntryKind
from model.structs.routing import ServiceResolverConfigEntry, ServiceResolverRedirect

GROUP = "networking.istio.io"
MESH_GATEWAY_NAME = "mesh"
"""The gateway name that stands for all sidecars."""


# VirtualService


def _translate_virtual_service(document: Document, draft: Draft) -> None:
    spec = document.spec()
    hosts = spec.strings("hosts")
    if not hosts:
        raise spec.refuse("hosts", "is required")
    if spec.strings("exportTo") not in ([], ["*"]):
        document.note("spec.exportTo", "has no counterpart: entries apply to the whole cluster")
    gateways = spec.strings("gateways") or [MESH_GATEWAY_NAME]
    services = []
    if MESH_GATEWAY_NAME in gateways:
        resolved = (draft.resolve_host(document, f"spec.hosts[{number}]", host) for number, host in enumerate(hosts))
        services = list(dict.fromkeys(resolved))  # One service may have several host names.
    http = spec.objects("http")
    if http:
        spec.report_unsupported("has no counterpart in addition to http", "tcp", "tls")
        read = [read_one for item in http if (read_one := read_route(document, draft, item)) is not None]
        if not read:
            raise spec.refuse("http", "has no route that can be kept")
        backends = [backend for item in read for backend in item.route.backends]
        draft.require_protocol(document, services)
        for service, port in dict.fromkeys((backend.service, backend.port) for backend in backends):
            draft.require_protocol(document, [service], port=port)
        routes = [route for item in read if (route := item.at_gateway(MESH_GATEWAY_NAME)) is not None]
        if routes and routes[-1].matches:
            routes.append(fixed_response(404))
        draft.add_sole_routes(document, services, routes)
        add_gateway_routes(document, draft, [item for item in gateways if item != MESH_GATEWAY_NAME], hosts, read)
        earlier_services: set[str] = set()
        for item in read:
            add_cors(document, draft, item.fields, item.route, earlier_services)
            earlier_services.update(backend.service for backend in item.route.backends)
    elif "tcp" in spec and gateways == [MESH_GATEWAY_NAME]:
        _add_tcp_redirects(document, draft, services, spec.objects("tcp"))
    else:
        raise spec.refuse("http", "is required, or tcp for calls within the mesh")


def _add_tcp_redirects(document: Document, draft: Draft, services: Sequence[str], tcp: Sequence[Fields]) -> None:
    """Add redirects for TCP: connections cannot be distinguished, but all can go to one subset or another service."""
    if len(tcp) != 1 or "match" in tcp[0] or len(backends := read_backends(document, draft, tcp[0])) != 1:
        raise document.refuse("spec.tcp", "has no counterpart unless it routes all connections to one destination")
    target, subset = backends[0][0][:2]
    if backends[0][0].port:
        document.note(
            "spec.tcp[0].route[0].destination.port", "has no counterpart: calls go to the port that they name"
        )
    for service in services:
        _add_redirect(document, draft, service, target, subset)


def _add_redirect(document: Document, draft: Draft, service: str, target: str, subset: str) -> None:
    redirect = ServiceResolverRedirect(service=target, service_subset=subset) if target != service else None
    if subset or redirect is not None:
        default_subset = "" if redirect is not None else subset
        entry = ServiceResolverConfigEntry(
            kind=EntryKind.SERVICE_RESOLVER, name=service, default_subset=default_subset, redirect=redirect
        )
        draft.add(document, entry)


KINDS = {
    **service_entries.KINDS,
    (GROUP, "Sidecar"): translate_sidecar,
    (GROUP, "DestinationRule"): translate_destination_rule,
    (GROUP, "Gateway"): translate_gateway,
    (GROUP, "VirtualService"): _translate_virtual_service,
}
