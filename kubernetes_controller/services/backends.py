"""Registrations for gateways: of the Services behind their routes, and of their own Pods.

A Service whose Pods are in the mesh is in the catalog already, and gateways call it through its proxies. For any other
Service, each port that a route targets is registered as a separate service, which gateways call directly.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.objects import Endpoint, EndpointSlice, Pod, Service, ServicePort
from kubernetes_controller.client.signal import Signal
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.services.registrations import (
    Registrations,
    external_registration,
    node_registrations,
    pod_address,
)
from mesh.documents.kubernetes import APP_PROTOCOLS
from mesh.documents.names import GATEWAY_PREFIX, NOT_FOUND, Place, Unresolved
from mesh.services.labels import WORKLOAD
from model.kinds import ServiceKind

GATEWAY_ANNOTATION = "lictor.io/gateway"
"""An annotation of our Services: the Gateway that they belong to, as NAMESPACE/NAME."""

Ports = Mapping[Key, frozenset[str]]
"""Port labels by Service."""


def gateway_service_name(namespace: str, name: str) -> str:
    """Return a Gateway's name in the catalog and for intentions. No service account can have this name."""
    return f"{GATEWAY_PREFIX}{namespace}.{name}"


def port_label(port: int, transport: str) -> str:
    """Return a label that identifies a port within its Service; a UDP port may share its number with another."""
    return f"{port}-udp" if transport == "UDP" else str(port)


def port_service_name(key: Key, label: str) -> str:
    """Return the catalog's name for a port of a Service that is not in the mesh. No service account can have
    this name.
    """
    return f"{key[1]}.{key[0]}.{label}"


class Backends:
    """Shared by the sync of Services and the translation of routes."""

    def __init__(self, home: str, mesh_services: MeshServices) -> None:
        """`home` is our own namespace, in which gateways run."""
        self._home = home
        self._mesh_services = mesh_services
        self.readiness_changed = Signal[()]()
        self.ready_gateways: set[Key] = set()
        """The Services of gateways with at least one Pod that accepts connections."""

    def resolve(self, service: Service | None, port: int | None, transport: str = "TCP") -> Place:
        """Resolve a Service port for gateways.

        Without a port number, its only port is used. Raises Unresolved.
        """
        if service is None:
            raise Unresolved(NOT_FOUND, "refers to a Service that does not exist")
        targets = [item for item in service.spec.ports if item.protocol == transport and port in (None, item.port)]
        if len(targets) != 1 or service.spec.type == "ExternalName":
            raise Unresolved(NOT_FOUND, "refers to a port that the Service does not have")
        key, target = service.metadata.key, targets[0]
        name = self._mesh_services.name(key)
        if name and transport == "TCP":
            is_named = target.name in self._mesh_services.ports(key)
            return Place(name, port=target.name if is_named else "", section=target.name)
        outside = port_service_name(key, port_label(target.port, transport))
        return Place(outside, True, APP_PROTOCOLS.get(target.app_protocol) or "http", section=target.name)

    def compose_registrations(
        self,
        service: Service,
        slices: Iterable[EndpointSlice],
        pod_of: Callable[[Key], Pod | None],
        required: Ports,
    ) -> Registrations:
        """Return the registrations of a Service in addition to those of the mesh; routes lead to `required`."""
        key, slices = service.metadata.key, list(slices)
        owner = service.metadata.annotations.get(GATEWAY_ANNOTATION, "")
        if key[0] == self._home and owner:
            return self._gateway_pods(service, owner, slices, pod_of)
        ports = {port_label(port.port, port.protocol): port for port in service.spec.ports}
        result: Registrations = {}
        for label in required.get(key, frozenset()) & ports.keys():
            result |= _port_registrations(service, ports[label], slices, pod_of)
        return result

    def _gateway_pods(
        self, service: Service, owner: str, slices: Iterable[EndpointSlice], pod_of: Callable[[Key], Pod | None]
    ) -> Registrations:
        namespace, _, name = owner.partition("/")
        result: Registrations = {}
        ready = False
        for endpoint in (item for endpoint_slice in slices for item in endpoint_slice.endpoints or ()):
            target = endpoint.target_ref
            pod = pod_of((target.namespace, target.name)) if target is not None and target.kind == "Pod" else None
            if pod is None or not (pod.spec.node_name and pod.status.host_ip and endpoint.addresses):
                continue
            ready = ready or endpoint.ready
            instance: dict[str, Any] = {
                "Kind": ServiceKind.API_GATEWAY,
                "ID": pod.metadata.name,
                "Service": gateway_service_name(namespace, name),
                "Address": pod_address(pod, endpoint),
                "Port": service.spec.ports[0].port,
                "Meta": {"pod-name": pod.metadata.name, "pod-uid": pod.metadata.uid, "k8s-namespace": namespace},
            }
            result |= node_registrations(pod, endpoint, instance)
        key = service.metadata.key
        if ready != (key in self.ready_gateways):
            (self.ready_gateways.add if ready else self.ready_gateways.discard)(key)
            self.readiness_changed.emit()
        return result


def _port_registrations(
    service: Service, port: ServicePort, slices: Iterable[EndpointSlice], pod_of: Callable[[Key], Pod | None]
) -> Registrations:
    """Return the registrations of a Service's port."""
    result: Registrations = {}
    name = port_service_name(service.metadata.key, port_label(port.port, port.protocol))
    for endpoint_slice in slices:
        number = next(
            (slice_port.port for slice_port in endpoint_slice.ports or () if (slice_port.name or "") == port.name), None
        )
        for endpoint in endpoint_slice.endpoints or () if number else ():
            target = endpoint.target_ref
            pod = pod_of((service.metadata.namespace, target.name)) if target and target.kind == "Pod" else None
            result |= _port_registration(service, name, endpoint, number or 0, pod)
    return result


def _port_registration(service: Service, name: str, endpoint: Endpoint, port: int, pod: Pod | None) -> Registrations:
    if not endpoint.addresses:
        return {}
    address = endpoint.addresses[0]
    meta = {"k8s-service-name": service.metadata.name, "k8s-namespace": service.metadata.namespace}
    instance = {
        "ID": f"{name}-{address}",
        "Service": name,
        "Address": address,
        "Port": port,
        "Meta": meta if pod is None else {**meta, WORKLOAD: pod.workload},
    }
    return external_registration(instance, service.metadata.namespace, endpoint.ready)
