"""The Services of the type ExternalName that documents name. Pure."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from kubernetes_controller.client.informer import Objects
from kubernetes_controller.client.objects import Service
from mesh.documents.document import Problem
from mesh.documents.names import catalog_service, service_key
from mesh.documents.namespaces import label_of
from mesh.documents.translation import Entry

MAX_HOPS = 8


def is_alias(service: Service) -> bool:
    """Return whether a Service is another name for a host; one for a name in the catalog is that service itself."""
    name = service.spec.external_name
    return service.spec.type == "ExternalName" and bool(name) and not catalog_service(name)


def follow_aliases(service: Service, services: Objects[Service]) -> Service:
    """Return the Service that an alias stands for, or the last alias on the way; any other Service is itself."""
    for _ in range(MAX_HOPS):
        name = service.spec.external_name.rstrip(".")
        key = service_key("", name) if is_alias(service) and "." in name else None
        if key is None or (target := services.get(key)) is None:
            break
        service = target
    return service


def alias_document(alias: Service, services: Objects[Service]) -> dict[str, Any]:
    """Return the document that makes the service of an alias lead to its host."""
    target = follow_aliases(alias, services)
    host = target.spec.external_name or f"{target.metadata.name}.{target.metadata.namespace}.svc.cluster.local"
    ports = [{"port": port.port} for port in alias.spec.ports or target.spec.ports if port.protocol == "TCP"]
    about = {"name": alias.metadata.name, "namespace": alias.metadata.namespace}
    return {"apiVersion": "v1", "kind": "Service", "metadata": about, "spec": {"externalName": host, "ports": ports}}


def list_ineffective(entries: Sequence[Entry], aliases: Iterable[str]) -> Iterator[Problem]:
    """Yield a remark for each document whose routes are for the calls to one of the services `aliases`."""
    labels = set(aliases)
    for entry in entries:
        if entry.key.kind in ("service-router", "service-splitter") and label_of(entry.key) in labels:
            reason = f"has no effect on calls that dial {entry.key.name}, an ExternalName: name the host behind it"
            yield from (Problem(document, "", reason) for document in entry.documents)
