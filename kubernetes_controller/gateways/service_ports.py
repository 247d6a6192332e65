"""The ports of Services as routes between services name them. Pure."""

from collections.abc import Callable, Iterable, Set
from typing import Any

from kubernetes_controller.client.informer import Objects
from kubernetes_controller.client.objects import Resource, Service
from kubernetes_controller.gateways.objects import GROUP, Key, list_objects
from kubernetes_controller.gateways.policies import backend_references
from mesh.documents.kubernetes import APP_PROTOCOLS
from mesh.documents.linkerd.annotations import traffic_annotations
from mesh.documents.names import NOT_FOUND, Port, Unresolved


def resolve_port(service: Service, wanted: int | str, named: Set[str]) -> Port:
    """Return a Service's port, by its number or name. Raises Unresolved.

    `named` has the names of its mesh service's non-default ports.
    Transparent proxies send all other port numbers to the default port.
    """
    ports = [port for port in service.spec.ports if port.protocol == "TCP"]
    names = {port.port: port.name if port.name in named else "" for port in ports}
    number = next((port.port for port in ports if wanted in (port.port, port.name)), None)
    if number is None:
        raise Unresolved(NOT_FOUND, f"is not a port of the Service {service.metadata.name}")
    if names[number]:
        return Port(names[number])
    first, *others = (candidate for candidate, name in names.items() if not name)
    default = Port(aliases=tuple(others), is_sole=len(ports) == 1) if number == first else Port(dialed=number)
    return default._replace(named=tuple(sorted(named)))


def service_documents(
    resources: Iterable[Resource], services: Objects[Service], is_mirrored: Callable[[str], bool]
) -> list[dict[str, Any]]:
    """Return documents for the Services that consumers have routes for, and for those with Linkerd's annotations.

    A consumer may not set the protocol of another namespace's service; the Service does, if it declares one. In a
    mirrored namespace it does so without a document.
    """
    annotated = {x.metadata.key: found for x in services if (found := traffic_annotations(x.metadata.annotations))}
    ports: dict[Key, dict[int, str]] = {key: {} for key in annotated}
    for key, wanted in (item for resource in resources for item in _consumed_ports(resource)):
        service = services.get(key)
        candidates = service.spec.ports if service is not None and not is_mirrored(key[0]) else []
        port = next((item for item in candidates if wanted in (None, item.port, item.name)), None)
        if port is not None and port.app_protocol in APP_PROTOCOLS:
            ports.setdefault(key, {})[port.port] = port.app_protocol
    documents: list[dict[str, Any]] = []
    for (namespace, name), protocols in ports.items():
        declared = [{"port": number, "appProtocol": protocol} for number, protocol in sorted(protocols.items())]
        about: dict[str, Any] = {"name": name, "namespace": namespace}
        about |= {"annotations": annotated[namespace, name]} if (namespace, name) in annotated else {}
        head = {"apiVersion": "v1", "kind": "Service", "metadata": about}
        documents.append({**head, "spec": {"ports": declared}})
    return documents


def _consumed_ports(route: Resource) -> list[tuple[Key, Any]]:
    """Return the Services of a consumer's route with their ports; none for any other document."""
    if not route.api_version.startswith(f"{GROUP}/"):
        return []
    parents = [
        ((str(parent["namespace"]), str(parent.get("name"))), parent.get("sectionName") or parent.get("port"))
        for parent in list_objects(route.spec.get("parentRefs"))
        if parent.get("kind") == "Service" and parent.get("namespace") not in (None, route.metadata.namespace)
    ]
    return [*parents, *backend_references(route)] if parents else []
