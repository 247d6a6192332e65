"""Registrations of the Pods without a proxy, which sidecars must know while one namespace moves after the other.

Such Pods are instances of their service only while documents name it, or while other Pods of it have proxies.
Sidecars call exactly these instances in plain text, so a service without ready Pods is never called around the mesh.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec

from kubernetes_controller.annotation_names import IGNORE, STATUS
from kubernetes_controller.client.informer import Index, Key
from kubernetes_controller.client.objects import Endpoint, EndpointSlice, Pod, Service
from kubernetes_controller.pods.standalone import is_in_mesh
from kubernetes_controller.services.backends import Ports
from kubernetes_controller.services.memberships import compose_steering
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.services.port_protocols import port_protocol
from kubernetes_controller.services.registrations import Registrations, external_registration, locality_fields
from mesh.services.labels import KUBERNETES_NAMESPACE, WORKLOAD, metadata_key
from mesh.services.metadata import MAX_PAIRS
from mesh.services.ports import MAX_PORTS
from mesh.services.service_steering import NO_STEERING, STEERING
from mesh.services.unproxied_pods import OPAQUE_PORTS, PORTS, REGISTRY, SERVICE_NAME, UNPROXIED


class Needs(NamedTuple):
    """What the catalog must have of Services outside the mesh, because of documents."""

    routed: frozenset[Key] = frozenset()
    """The Services that routes and rules name."""
    has_registry: bool = False
    """Whether some proxies may call only the cluster's Services, or must tell them from external hosts."""
    ports: Ports = MappingProxyType({})
    """The ports that gateways call."""

    def union(self, other: "Needs") -> "Needs":
        """Return what both need."""
        ports = {**self.ports, **{key: labels.union(self.ports.get(key, ())) for key, labels in other.ports.items()}}
        return Needs(self.routed | other.routed, self.has_registry or other.has_registry, ports)


class UnproxiedEndpoint(NamedTuple):
    """An endpoint without a proxy, with its ports by their names; `pod` is None if it is no Pod."""

    address: str
    endpoint: Endpoint
    ports: Mapping[str, int]
    pod: Pod | None


def list_targets(
    service: Service, slices: Iterable[EndpointSlice], pod_of: Callable[[Key], Pod | None], proxied: Set[str]
) -> Iterator[UnproxiedEndpoint]:
    """Yield the endpoints of a Service that are known to have no proxy; `proxied` are addresses that have one."""
    cluster_ip = service.spec.cluster_ip
    for endpoint_slice in slices:
        ports = {port.name or "": port.port or 0 for port in endpoint_slice.ports or ()}
        for endpoint in endpoint_slice.endpoints or ():
            address, reference, pod = next(iter(endpoint.addresses), ""), endpoint.target_ref, None
            if reference is not None and reference.kind == "Pod":
                pod = pod_of((reference.namespace or service.metadata.namespace, reference.name))
                if pod is None or pod.metadata.annotations.get(STATUS) == "injected":
                    continue
                if pod.metadata.namespace != service.metadata.namespace:
                    pod = None  # Slices can be written by hand, and must not reveal another namespace's Pod.
            is_other_family = cluster_ip not in ("", "None") and (":" in address) != (":" in cluster_ip)
            if address and address not in proxied and not is_other_family:
                yield UnproxiedEndpoint(address, endpoint, ports, pod)


def instance_registrations(
    service: Service, targets: Iterable[UnproxiedEndpoint], name: str, namespace: str, named: Set[str]
) -> Registrations:
    """Return the targets as instances of a service in lictor's `namespace`, whose ports other than one are `named`."""
    ports = [port for port in service.spec.ports if port.protocol == "TCP"][:MAX_PORTS]
    default = next((port for port in ports if port.name not in named), next(iter(ports), None))
    result: Registrations = {}
    for target in targets:
        if default is None or not (number := target.ports.get(default.name)):
            continue
        tagged = {UNPROXIED: {"Address": target.address, "Port": number}}
        if (cluster_ip := service.spec.cluster_ip) not in ("", "None"):
            for port in ports:
                tag = "virtual" if port is default else f"virtual:{port.name}"
                tagged[tag] = {"Address": cluster_ip, "Port": port.port}
        instance: dict[str, Any] = {
            "ID": f"{service.metadata.name}.{UNPROXIED}-{target.address}",
            "Service": name,
            "Address": target.address,
            "Port": number,
            "Meta": _compose_metadata(service, target),
            "TaggedAddresses": tagged,
        }
        if len(ports) > 1 or default.name in named:
            instance["Ports"] = [
                {"Name": port.name, "Port": target.ports[port.name], "Default": port is default}
                for port in ports
                if target.ports.get(port.name)
            ]
        instance |= locality_fields(target.pod, target.endpoint)
        result |= external_registration(instance, service.metadata.namespace, target.endpoint.ready, namespace)
    return result


def _describe_origin(service: Service) -> dict[str, str]:
    return {KUBERNETES_NAMESPACE: service.metadata.namespace, SERVICE_NAME: service.metadata.name}


def _compose_metadata(service: Service, target: UnproxiedEndpoint) -> dict[str, str]:
    origin = _describe_origin(service)
    if (pod := target.pod) is None:
        return origin
    if (steering := compose_steering(service, target.endpoint.hints, pod)) != NO_STEERING:
        origin[STEERING] = msgspec.json.encode(steering).decode()
    labels = sorted(pod.metadata.labels.items())[: MAX_PAIRS - len(origin) - 1]
    return {**{metadata_key(label): value for label, value in labels}, **origin, WORKLOAD: pod.workload}


def registry_registrations(service: Service, targets: Sequence[UnproxiedEndpoint], is_open: bool) -> Registrations:
    """Return the addresses of a Service that pass under the outbound policy registry-only, and beside external hosts.

    Its cluster IP does if it `is_open`. Slices can be written by hand, so of a headless Service only the own
    addresses of Pods count.
    """
    namespace, name = service.metadata.key
    ports = [port for port in service.spec.ports if port.protocol == "TCP"][:MAX_PORTS]
    numbers: dict[str, Mapping[str, int]] = {}  # By address and name.
    if service.spec.cluster_ip in ("", "None"):
        for item in targets:
            if item.pod is not None and item.pod.status.pod_ip and not item.pod.spec.host_network:
                numbers[item.pod.status.pod_ip] = item.ports
    elif is_open:
        numbers[service.spec.cluster_ip] = {port.name: port.port for port in ports}
    result: Registrations = {}
    for address, by_name in numbers.items():
        served = {str(by_name[port.name]): port_protocol(port) for port in ports if port.name in by_name}
        opaque = (number for number, protocol in served.items() if protocol == "tcp")
        meta = {**_describe_origin(service), PORTS: ",".join(served), OPAQUE_PORTS: ",".join(opaque)}
        instance = {"ID": f"{name}.{namespace}.svc-{address}", "Service": REGISTRY, "Address": address}
        result |= external_registration({**instance, "Meta": meta}, namespace, True)
    return result


class UnproxiedPods:
    """Composes those registrations."""

    def __init__(self, mesh_services: MeshServices) -> None:
        self._mesh_services = mesh_services
        self._proxied = Index[str, Pod](lambda pod: pod.metadata.namespace if is_in_mesh(pod) else None)
        """The Pods with proxies, from their creation on: the others must be registered first."""

    def pod_changed(self, before: Pod | None, after: Pod | None) -> bool:
        """Record a change; returns whether Services may now select other Pods with proxies."""
        self._proxied.update(before, after)
        old, new = (pod.metadata.labels if pod and is_in_mesh(pod) else None for pod in (before, after))
        return old != new

    def compose_registrations(
        self,
        service: Service,
        slices: Sequence[EndpointSlice],
        pod_of: Callable[[Key], Pod | None],
        namespace: str | None,
        needs: Needs,
    ) -> tuple[Registrations, Registrations]:
        """Return a Service's instances in lictor's `namespace`, unless that is None, and its part of the registry."""
        key, selector = service.metadata.key, service.spec.selector.items()
        pods = self._proxied.get(key[0])
        proxied = set() if selector else {pod.status.pod_ip for pod in pods}
        targets = list(list_targets(service, slices, pod_of, proxied))
        name = self._mesh_services.name(key)
        is_open = not name and (bool(targets) or not (selector or slices))  # An API server may publish no endpoints.
        registry = registry_registrations(service, targets, is_open) if needs.has_registry else {}
        if not targets or service.metadata.labels.get(IGNORE) == "true":
            self._mesh_services.set_unproxied(key, None)
            return {}, registry
        later = [port.name for port in service.spec.ports if port.protocol == "TCP"][1:MAX_PORTS]
        self._mesh_services.set_unproxied(key, frozenset(later))
        is_mixed = name or (selector and any(selector <= pod.metadata.labels.items() for pod in pods))
        if namespace is None or not (is_mixed or key in needs.routed):
            return {}, registry
        named = self._mesh_services.ports(key)
        return instance_registrations(service, targets, name or key[1], namespace, named), registry
