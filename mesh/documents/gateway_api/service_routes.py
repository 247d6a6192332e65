"""Translates an HTTPRoute or a GRPCRoute whose parents are Services.

A producer's route, in the namespace of its Service, applies to all callers. A consumer's route, in another namespace,
applies to the services of that namespace: it becomes a router of their own, and leaves the entries of the Service
alone.
"""

from collections.abc import Sequence
from typing import NamedTuple

from mesh.documents.document import Document, Fields
from mesh.documents.draft import Draft
from mesh.documents.gateway_api.listeners import read_namespace
from mesh.documents.gateway_api.route_rules import read_rule
from mesh.documents.names import Place, Port, Unresolved


class ServiceParent(NamedTuple):
    """A Service that a route is attached to, or one of its ports."""

    service: str
    port: Port | None
    is_foreign: bool


def read_service_parent(draft: Draft, reference: Fields, namespace: str, name: str) -> ServiceParent:
    """Read the rest of a parent reference."""
    service = draft.names.service(namespace, name)
    port = None if draft.names.in_kubernetes else draft.read_port(reference, (namespace, name), service)
    if draft.names.in_kubernetes:
        number, section = reference.integer("port"), reference.string("sectionName")
        try:
            port = draft.names.port(namespace, name, wanted) if (wanted := section or number) else None
        except Unresolved as error:  # Otherwise it would capture calls to the default port.
            raise reference.refuse("sectionName" if section else "port", str(error)) from None
    is_foreign = namespace != reference.document.reference.namespace
    if is_foreign and not draft.names.in_kubernetes:
        raise reference.refuse("namespace", "has no counterpart other than the route's own, except in Kubernetes")
    return ServiceParent(service, port, is_foreign)


def add_service_routes(document: Document, draft: Draft, spec: Fields, parents: Sequence[ServiceParent]) -> None:
    """Add the routes for calls to some Services."""
    is_grpc, own_namespace = document.reference.kind == "GRPCRoute", document.reference.namespace
    spec.ignore("hostnames")  # Calls to the service itself already match its name.
    own_ports = {(item.service, item.port.name if item.port else "") for item in parents if not item.is_foreign}
    foreign = set[str]()
    named = {item.service: item.port.named for item in parents if item.port is not None and not item.port.name}
    """The named ports of each service whose default port is the parent."""
    parent_port = next((item.port.name for item in parents if item.port is not None), "")

    def resolve_backend(reference: Fields) -> Place:
        reference.ignore("group")
        kind, name = reference.string("kind", "Service"), reference.required("name")
        if kind != "Service":
            raise reference.refuse("kind", f"{kind} has no counterpart")
        if all(item.is_foreign for item in parents):  # Its callers could call it anyway, subject to intentions.
            namespace = reference.string("namespace", own_namespace)
        else:
            namespace = read_namespace(draft, reference, "Service", name)
        service = draft.names.service(namespace, name)
        if namespace != own_namespace:  # We must not set the protocol of other namespaces' services.
            foreign.add(service)
        port = draft.read_port(reference, (namespace, name), service)
        if port is not None and not port.name:
            named[service] = port.named
        return Place(service, port=parent_port if port is None else port.name)

    groups = [group for item in spec.objects("rules") for group in read_rule(item, is_grpc, resolve_backend)]
    if not groups:
        raise spec.refuse("rules", "is required")
    backends = (item for group in groups for route in group for item in route.backends)
    for service, port in sorted(
        own_ports | {(item.service, item.port) for item in backends if item.service not in foreign}
    ):
        if not port and service in named and all(item.port is not None for item in parents):
            draft.require_default_protocol(document, service, "grpc" if is_grpc else "", named[service])
        else:
            draft.require_protocol(document, [service], "grpc" if is_grpc else "", port)
    for parent in dict.fromkeys(parents):
        service = draft.consumer_router(document, parent.service) if parent.is_foreign else parent.service
        draft.add_routes(document, service, groups, parent.port)
