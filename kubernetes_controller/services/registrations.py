"""The catalog's registrations of Kubernetes' Pods and Services. Pure.

Names, tags and metadata are those of consul-k8s, so that a cluster can be migrated service by service, and readers of
the catalog find what they expect.
"""

import hashlib
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from kubernetes_controller.client.objects import Endpoint, EndpointSlice, Pod, Service, ServicePort
from kubernetes_controller.pods.annotations import (
    EXPOSED,
    IGNORE,
    MANAGER,
    META,
    PREFIX,
    STATUS,
    TRANSPARENT_STATUS,
    PodSettings,
    split_tags,
)
from kubernetes_controller.pods.identities import ServiceOwners
from kubernetes_controller.pods.injection import INBOUND_PORT
from mesh.proxy_code import UNPRIVILEGED, is_raw_setting
from mesh.services.labels import WORKLOAD
from mesh.services.metadata import MAX_PAIRS, metadata_problem
from mesh.services.ports import MAX_PORTS
from model.go.booleans import FALSE, TRUE
from model.kinds import CONNECT_PROXY, CRITICAL, PASSING

SYNTHETIC = "synthetic-node"
"""Metadata of nodes that stand for Kubernetes' nodes; no agent runs there."""
SYNCED_NODE = "k8s-sync"
"""The node of all Services that are not in the mesh."""
SOURCE = "external-source"
METADATA_KEY = re.compile(r"(?!consul-)[A-Za-z0-9_-]{1,128}")
"""The metadata keys that the catalog accepts; other labels are left out."""
STATEFUL_POD = "statefulset.kubernetes.io/pod-name"
"""The label of Pods that belong to a StatefulSet."""
_NAME = re.compile(r"[A-Za-z0-9_-]{1,128}")
"""The service names that the catalog accepts."""
_PASSING = "Kubernetes health checks passing"

ID = tuple[str, str]
"""A node and the ID of a service on it."""
Registrations = dict[ID, dict[str, Any]]
"""Registrations in the form of the catalog's API."""


class Problem(NamedTuple):
    """The reason why a Pod or Service is not in the catalog as it should be."""

    about: Pod | Service
    service: str
    """The service that it may not act as."""
    text: str


class Options(msgspec.Struct, frozen=True):
    """The settings of the catalog sync for the whole cluster."""

    sync: bool = False
    """Whether Services outside the mesh are synced to the catalog unless they opt out; otherwise they must opt in."""
    tag: str = "k8s"
    prefix: str = ""
    """The prefix for the names of Services that are not in the mesh."""


def node_name(node: str) -> str:
    """Return the catalog's name of a Kubernetes node; agents may run there under the node's own name."""
    return f"{node}-virtual"


def instance_id(pod: Pod, service: str) -> ID:
    """Return the catalog node and service ID of a Pod's mesh service."""
    return node_name(pod.spec.node_name), f"{pod.metadata.name}-{service}"


def compose_registrations(
    service: Service,
    slices: Iterable[EndpointSlice],
    pod_of: Callable[[tuple[str, str]], Pod | None],
    settings_of: Callable[[Pod], PodSettings],
    options: Options,
    identities: ServiceOwners,
) -> tuple[Registrations, list[Problem]]:
    """Return all registrations of one Service. An endpoint counts once, even if several slices may list it."""
    result: Registrations = {}
    problems: list[Problem] = []
    if service.metadata.labels.get(IGNORE) == "true":
        return result, problems
    slices = list(slices)
    synced = _ExternalService(service, options)
    if synced.is_wanted and not _NAME.fullmatch(synced.name):
        # Names with dots are reserved for the ports that gateways route to.
        problems.append(Problem(service, synced.name, f"{synced.name[:64]!r} is not the name of a service"))
        synced.is_wanted = False
    if synced.is_wanted and (owner := identities.owner_of(synced.name, service.metadata.namespace)):
        reason = f"it cannot be in the catalog as {synced.name!r}: that is a service of the namespace {owner!r}"
        problems.append(Problem(service, synced.name, reason))
        synced.is_wanted = False
    for endpoint_slice in slices:
        for endpoint in endpoint_slice.endpoints or ():
            target, pod = endpoint.target_ref, None
            # Slices can be written by hand, and must not set the address of another namespace's Pod.
            if target is not None and target.kind == "Pod" and target.namespace == service.metadata.namespace:
                pod = pod_of((target.namespace, target.name))
            if pod is not None and pod.metadata.annotations.get(STATUS) == "injected":
                settings = settings_of(pod)
                if settings.kubernetes_service in ("", service.metadata.name):
                    service_name = service.metadata.name
                    name = (
                        service_name
                        if service_name in settings.additional_services
                        else settings.service or service_name
                    )
                    if reason := identities.claim_problem(pod, name, settings.additional_services):
                        problems.append(Problem(pod, name, f"it cannot be the service {name!r}: {reason}"))
                        continue
                    for service_id, body in _mesh_registrations(service, pod, endpoint, settings, name).items():
                        result.setdefault(service_id, body)
            elif synced.is_wanted:
                result |= synced.endpoint_registrations(endpoint_slice, endpoint, pod)
    if synced.is_wanted:
        result |= synced.external_registrations()
    return result, problems


def _mesh_registrations(
    service: Service, pod: Pod, endpoint: Endpoint, settings: PodSettings, name: str
) -> Registrations:
    """Return the registrations of a Pod as one of its services, and of that service's proxy."""
    number = [*settings.additional_services].index(name) + 1 if name in settings.additional_services else 0
    if number:  # Upstreams and metrics belong to the first service.
        settings = msgspec.structs.replace(
            settings, port=settings.additional_services[name], upstreams=(), metrics_port=0
        )
    if not (pod.spec.node_name and pod.status.host_ip and endpoint.addresses):
        return {}  # It is registered once Kubernetes has assigned its node and address.
    address = pod_address(pod, endpoint)
    # Labels distinguish versions; Istio's subsets select by them too.
    labels = [(key, value) for key, value in pod.metadata.labels.items() if METADATA_KEY.fullmatch(key)]
    fixed_meta = {**settings.meta, **origin_metadata(service, pod)}
    meta = {**dict(labels[: MAX_PAIRS - len(fixed_meta)]), **fixed_meta}
    service_id, proxy_name = instance_id(pod, name)[1], f"{name}-sidecar-proxy"
    common: dict[str, Any] = {"Address": address, "Meta": meta, "Tags": list(settings.tags)}
    proxy: dict[str, Any] = {
        "DestinationServiceName": name,
        "DestinationServiceID": service_id,
        "Config": dict(settings.proxy_settings),
        "Upstreams": list(settings.upstreams),
    }
    if any(map(is_raw_setting, settings.proxy_settings)):
        proxy["Config"][UNPRIVILEGED] = True  # It is registered with the controller's token, not with the Pod's.
    if not settings.port:  # Containers need not declare their ports.
        first = next((port for port_name in service.spec.ports if (port := _target_port(port_name, pod))), 0)
        settings = msgspec.structs.replace(settings, port=first)
    ports = _named_ports(service, pod, settings) if not settings.additional_services else {}
    others = {port_name: port for port_name, port in ports.items() if port != settings.port}
    if settings.port:
        proxy |= {"LocalServiceAddress": "127.0.0.1", "LocalServicePort": settings.port}
    if settings.metrics_port:
        proxy["Config"]["envoy_prometheus_bind_addr"] = f"0.0.0.0:{settings.metrics_port}"
    if pod.metadata.annotations.get(TRANSPARENT_STATUS) == "enabled":
        proxy |= {"Mode": "transparent", "Expose": {"Paths": _exposed_paths(pod)}}
        if service.spec.cluster_ip == "None" or STATEFUL_POD in pod.metadata.labels:
            proxy["TransparentProxy"] = {"DialedDirectly": True}  # Callers look up this Pod's own address.
    if service.spec.cluster_ip not in ("", "None"):
        # Transparent callers dial the cluster IP, whatever this proxy's mode. They use the Service's ports, not the
        # Pod's.
        virtual_ports = {"virtual": settings.port, **{f"virtual:{name}": port for name, port in others.items()}}
        common["TaggedAddresses"] = {
            tag: {"Address": service.spec.cluster_ip, "Port": _service_port(service, pod, port)}
            for tag, port in virtual_ports.items()
        }
    instance = {"ID": service_id, "Service": name, "Port": settings.port, **common}
    if others:
        instance["Ports"] = proxy["LocalServicePorts"] = [
            {"Name": port_name, "Port": port, "Default": port == settings.port} for port_name, port in ports.items()
        ]
    sidecar = {
        "Kind": CONNECT_PROXY,
        "ID": f"{pod.metadata.name}-{proxy_name}",
        "Service": proxy_name,
        "Port": INBOUND_PORT + number,
        "Proxy": proxy,
        **common,
    }
    return node_registrations(pod, endpoint, instance, sidecar)


def pod_address(pod: Pod, endpoint: Endpoint) -> str:
    """Return the address at which a Pod is registered: always that of its first IP family.

    With two families it has an endpoint of each, in slices that change one after the other.
    """
    return pod.status.pod_ip or (endpoint.addresses or [""])[0]


def origin_metadata(service: Service, pod: Pod) -> dict[str, str]:
    """Return the metadata that describes where an instance comes from."""
    return {
        "pod-name": pod.metadata.name,
        "pod-uid": pod.metadata.uid,
        WORKLOAD: pod.workload,
        "k8s-service-name": service.metadata.name,
        "k8s-namespace": service.metadata.namespace,
        "managed-by": MANAGER,
        SYNTHETIC: "true",
    }


def node_registrations(pod: Pod, endpoint: Endpoint, *services: dict[str, Any]) -> Registrations:
    """Return the registrations of a Pod's services, with its readiness as their check.

    A terminating Pod is not ready, unless its Service publishes not-ready addresses; Kubernetes has already decided
    that.
    """
    ready = endpoint.ready
    output = _PASSING if ready else f'Pod "{pod.metadata.namespace}/{pod.metadata.name}" is not ready'
    node = node_name(pod.spec.node_name)
    locality = {"Locality": {"Zone": endpoint.zone}} if endpoint.zone else {}
    return {
        (node, instance["ID"]): {
            "Node": node,
            "Address": pod.status.host_ip,
            "NodeMeta": {SYNTHETIC: "true"},
            "SkipNodeUpdate": True,
            "Service": instance | locality,
            "Check": _check(pod.metadata.namespace, instance["ID"], ready, output),
        }
        for instance in services
    }


def _check(namespace: str, service_id: str, ready: bool, output: str) -> dict[str, Any]:
    return {
        "CheckID": f"{namespace}/{service_id}",
        "Name": "Kubernetes Readiness Check",
        "Type": "kubernetes-readiness",
        "Status": PASSING if ready else CRITICAL,
        "ServiceID": service_id,
        "Output": output,
    }


def _exposed_paths(pod: Pod) -> list[dict[str, Any]]:
    try:
        return msgspec.json.decode(pod.metadata.annotations.get(EXPOSED, "[]"), type=list[dict[str, Any]])
    except (msgspec.DecodeError, msgspec.ValidationError):
        return []  # The injected annotation was modified.


def _named_ports(service: Service, pod: Pod, settings: PodSettings) -> dict[str, int]:
    """Return the Pod's ports by their names, the default one first: those of the Service, or of an annotation.

    Names are those of the Service, else those of the Pod's containers, else the numbers.
    """
    ports = {
        _target_port(candidate, pod): candidate.name
        for candidate in reversed(service.spec.ports)
        if candidate.protocol == "TCP"
    }
    container_ports = {port.container_port: port.name for candidate in pod.spec.containers for port in candidate.ports}
    named: dict[str, int] = {}
    for number in dict.fromkeys((settings.port, *(settings.ports or reversed(ports)))):
        taken_names = {name for candidate, name in ports.items() if candidate != number}.union(named)
        name = next(
            (
                candidate
                for candidate in (ports.get(number), container_ports.get(number), str(number))
                if candidate and candidate not in taken_names
            ),
            "",
        )
        if number and name and len(named) < MAX_PORTS:
            named[name] = number
    return named


def _target_port(port: ServicePort, pod: Pod) -> int:
    """Return the Pod's port to which a Service port leads; 0 if there is none."""
    return pod.resolve_port(str(port.target_port)) if port.target_port else port.port


def _service_port(service: Service, pod: Pod, port: int) -> int:
    """Return the Service port that leads to a port of the Pod."""
    return next(
        (service_port.port for service_port in service.spec.ports if _target_port(service_port, pod) == port), 0
    )


class _ExternalService:
    """A Service that is not in the mesh, registered as by consul-k8s' catalog sync."""

    def __init__(self, service: Service, options: Options) -> None:
        self._service = service
        annotations = service.metadata.annotations
        sync_annotation = annotations.get(f"{PREFIX}service-sync", "").lower()
        is_system = service.metadata.namespace in ("kube-system", "kube-public", "kube-node-lease")
        self.is_wanted = sync_annotation in TRUE or (options.sync and sync_annotation not in FALSE and not is_system)
        self.name = annotations.get(f"{PREFIX}service-name") or f"{options.prefix}{service.metadata.name}"
        self._port = annotations.get(f"{PREFIX}service-port", "")
        self._number = int(self._port) if re.fullmatch("[0-9]{1,5}", self._port) else 0
        self._tags = [options.tag, *split_tags(annotations.get(f"{PREFIX}service-tags", ""))]
        self._meta = {
            SOURCE: "kubernetes",
            "external-k8s-ns": service.metadata.namespace,
            "k8s-service-name": service.metadata.name,
            **{f"port-{port.name}": str(port.port) for port in service.spec.ports},
            **{
                key.removeprefix(PREFIX + META): value
                for key, value in annotations.items()
                if key.startswith(PREFIX + META) and not metadata_problem({key.removeprefix(PREFIX + META): value})
            },
        }

    def endpoint_registrations(
        self, endpoint_slice: EndpointSlice, endpoint: Endpoint, pod: Pod | None
    ) -> Registrations:
        """Return the registration of an endpoint that others can reach, at its Pod or at its node."""
        spec = self._service.spec
        if spec.type not in ("ClusterIP", "NodePort") or spec.external_ips or not endpoint.addresses:
            return {}
        ports = {port.name or "": port.port or 0 for port in endpoint_slice.ports or ()}
        address = endpoint.addresses[0]
        if spec.type == "NodePort":
            if pod is None or not pod.status.host_ip:
                return {}
            ports = {port.name: port.node_port for port in spec.ports}
            address = pod.status.host_ip
        port = self._number or ports.get(self._port) or next(iter(ports.values()), 0)
        extra_meta = {}
        if endpoint.target_ref is not None:
            extra_meta = {
                "external-k8s-ref-kind": endpoint.target_ref.kind,
                "external-k8s-ref-name": endpoint.target_ref.name,
            }
        if endpoint.node_name:
            extra_meta["external-k8s-node-name"] = endpoint.node_name
        return self._instance(address, port, endpoint.ready, extra_meta)

    def external_registrations(self) -> Registrations:
        """Return the registrations of a Service that is reached from outside the cluster."""
        spec = self._service.spec
        named_port = next((port.port for port in spec.ports if port.name == self._port), 0)
        port = self._number or named_port or next((item.port for item in spec.ports), 0)
        addresses = list(spec.external_ips)
        if not addresses and spec.type == "LoadBalancer":
            addresses = [item.ip or item.hostname for item in self._service.status.load_balancer.ingress]
        result: Registrations = {}
        for address in addresses:
            if address:
                result |= self._instance(address, port, True, {})
        return result

    def _instance(self, address: str, port: int, ready: bool, extra_meta: Mapping[str, str]) -> Registrations:
        digest = hashlib.sha1(f"{self.name}-{address}".encode(), usedforsecurity=False).hexdigest()[:12]
        service_id = f"{self.name}-{digest}"
        instance = {
            "ID": service_id,
            "Service": self.name,
            "Address": address,
            "Port": port,
            "Tags": self._tags,
            "Meta": {**self._meta, **extra_meta},
        }
        return external_registration(instance, self._service.metadata.namespace, ready)


def external_registration(service: dict[str, Any], namespace: str, ready: bool) -> Registrations:
    """Return the registration of an instance that is not in the mesh."""
    output = _PASSING if ready else "Kubernetes health checks failing"
    return {
        (SYNCED_NODE, service["ID"]): {
            "Node": SYNCED_NODE,
            "Address": "127.0.0.1",
            "NodeMeta": {SOURCE: "kubernetes"},
            "SkipNodeUpdate": True,
            "Service": service,
            "Check": _check(namespace, service["ID"], ready, output),
        }
    }
