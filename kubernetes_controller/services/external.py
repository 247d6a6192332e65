"""The registrations of Services that are not in the mesh, as consul-k8s' catalog sync makes them. Pure."""

import hashlib
import re
from collections.abc import Callable, Mapping

from kubernetes_controller.annotation_names import IGNORE, META, PREFIX, STATUS
from kubernetes_controller.client.informer import Key
from kubernetes_controller.client.objects import Endpoint, EndpointSlice, Pod, Service
from kubernetes_controller.pods.annotations import split_tags
from kubernetes_controller.services import knative
from kubernetes_controller.services.registrations import SOURCE, Registrations, external_registration
from kubernetes_controller.settings import Options
from mesh.naming import kubernetes_host
from mesh.services.metadata import metadata_problem
from model.go.booleans import FALSE, TRUE

_NAME = re.compile(r"[A-Za-z0-9_-]{1,128}")
"""Names with dots are reserved for the ports that gateways route to."""


class ExternalService:
    """A Service as the catalog sync sees it. Methods take lictor's `namespace` in stored form."""

    def __init__(self, service: Service, options: Options) -> None:
        self._service = service
        annotations = service.metadata.annotations
        sync_annotation = annotations.get(f"{PREFIX}service-sync", "").lower()
        is_system = service.metadata.namespace in ("kube-system", "kube-public", "kube-node-lease")
        self.is_wanted = sync_annotation in TRUE or (options.sync and sync_annotation not in FALSE and not is_system)
        self.is_wanted &= service.metadata.labels.get(IGNORE) != "true"
        self.name = annotations.get(f"{PREFIX}service-name") or f"{options.prefix}{service.metadata.name}"
        self._is_knative = knative.is_exposed_route(service)
        if self._is_knative:  # Its entries are named after the Service.
            self.name = service.metadata.name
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

    def name_problem(self) -> str:
        """Return why its name is invalid, or ""."""
        return "" if _NAME.fullmatch(self.name) else f"{self.name[:64]!r} is not the name of a service"

    def slice_registrations(
        self, endpoint_slice: EndpointSlice, pod_of: Callable[[Key], Pod | None], namespace: str
    ) -> Registrations:
        """Return the registrations of the endpoints of a slice that have no proxy."""
        result: Registrations = {}
        for endpoint in () if self._is_knative else endpoint_slice.endpoints or ():
            target, pod = endpoint.target_ref, None
            # Slices can be written by hand, and must not reveal another namespace's Pod.
            if target is not None and target.kind == "Pod" and target.namespace == self._service.metadata.namespace:
                pod = pod_of((target.namespace, target.name))
            if pod is None or pod.metadata.annotations.get(STATUS) != "injected":
                result |= self._endpoint_registrations(endpoint_slice, endpoint, pod, namespace)
        return result

    def _endpoint_registrations(
        self, endpoint_slice: EndpointSlice, endpoint: Endpoint, pod: Pod | None, namespace: str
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
        return self._instance(address, port, endpoint.ready, extra_meta, namespace)

    def external_registrations(self, namespace: str) -> Registrations:
        """Return the registrations of a Service that is reached from outside the cluster, or through Knative."""
        if self._is_knative:
            host = kubernetes_host(self.name, self._service.metadata.namespace)
            return self._instance(host, knative.PORT, True, {}, namespace)
        spec = self._service.spec
        named_port = next((port.port for port in spec.ports if port.name == self._port), 0)
        port = self._number or named_port or next((item.port for item in spec.ports), 0)
        addresses = list(spec.external_ips)
        if not addresses and spec.type == "LoadBalancer":
            addresses = [item.ip or item.hostname for item in self._service.status.load_balancer.ingress]
        result: Registrations = {}
        for address in addresses:
            if address:
                result |= self._instance(address, port, True, {}, namespace)
        return result

    def _instance(
        self, address: str, port: int, ready: bool, extra_meta: Mapping[str, str], namespace: str
    ) -> Registrations:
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
        return external_registration(instance, self._service.metadata.namespace, ready, namespace)
