"""The catalog's registrations of Kubernetes' Pods. Pure.

Names, tags and metadata are those of consul-k8s, so that a cluster can be migrated service by service, and readers of
the catalog find what they expect.
"""

from typing import Any, NamedTuple

import msgspec

from kubernetes_controller.annotation_names import EXPOSED, LOOPBACK_STATUS, MANAGER, OPEN_PORTS, TRANSPARENT_STATUS
from kubernetes_controller.client.objects import Conditions, Endpoint, Pod, Service
from kubernetes_controller.pods.annotations import PodSettings
from kubernetes_controller.pods.injection import INBOUND_PORT
from kubernetes_controller.services.memberships import Membership
from mesh.naming import service_label
from mesh.proxy_code import UNPRIVILEGED, is_raw_setting
from mesh.services import pod_addresses
from mesh.services.central_defaults import DECLARED_PROTOCOLS, OTHER_PORTS
from mesh.services.labels import (
    ACCOUNT,
    CONTAINER_PORTS,
    DEFAULT_INBOUND_POLICY,
    DEFAULTS,
    KUBERNETES_NAMESPACE,
    MAIN_SERVICE,
    POD_UID,
    SYNTHETIC,
    WORKLOAD,
    metadata_key,
    shadow_key,
)
from mesh.services.metadata import MAX_PAIRS, pairs_problem
from mesh.services.native import GRPC_NATIVE
from mesh.services.service_steering import NO_STEERING, STEERING
from mesh.services.unproxied_pods import SERVICE_NAME
from mesh.snapshot.settings import CONNECT_FROM_LOCALHOST, Settings
from model.kinds import CONNECT_PROXY, CRITICAL, PASSING

SYNCED_NODE = "k8s-sync"
"""The node of all Services that are not in the mesh."""
SOURCE = "external-source"
_REGION, _ZONE = "topology.kubernetes.io/region", "topology.kubernetes.io/zone"
"""Kubernetes copies these labels of a node to its Pods since 1.35. Before, only endpoints have a known zone."""
_ISTIO_LOCALITY = "istio-locality"
"""A Pod's label that overrides both, as `REGION.ZONE.SUBZONE`."""
_PASSING = "Kubernetes health checks passing"

ID = tuple[str, str]
"""A node, and the `service_label` of the ID of a service on it."""
Registrations = dict[ID, dict[str, Any]]
"""Registrations in the form of the catalog's API."""


class RegistrationProblem(NamedTuple):
    """The reason why a Pod or Service is not in the catalog as it should be."""

    about: Pod | Service
    text: str


def node_name(node: str) -> str:
    """Return the catalog's name of a Kubernetes node; agents may run there under the node's own name."""
    return f"{node}-virtual"


def instance_id(pod: Pod, service: str, namespace: str) -> ID:
    """Return the catalog node and service ID of a Pod's mesh service."""
    return node_name(pod.spec.node_name), service_label(f"{pod.metadata.name}-{service}", namespace)


def label_problem(pod: Pod, settings: PodSettings) -> str:
    """Return why a Pod's labels cannot all become metadata, or "". Without one, it could escape a policy."""
    labels: dict[str, str] = {}
    for label, value in sorted(_list_labels(pod).items()):
        other = labels.setdefault(metadata_key(label), label)
        if _list_labels(pod)[other] != value:
            return f"its labels {other} and {label} differ, but are one key in the catalog, so policies could miss it"
    excess = len({*compose_metadata(pod, settings, ""), MAIN_SERVICE, CONTAINER_PORTS}) - MAX_PAIRS
    if excess > 0:
        return f"it has {excess} more labels and service-meta annotations than fit into the catalog for policies to see"
    if pairs_problem({CONTAINER_PORTS: _container_ports(pod)}):
        return "its containers have more named ports than fit into the catalog for policies to see"
    return ""


def compose_metadata(pod: Pod, settings: PodSettings, service: str) -> dict[str, str]:
    """Return a Pod's labels with its other metadata; a label that this overrides stays visible to policies."""
    labels = {metadata_key(label): value for label, value in _list_labels(pod).items()}
    others = {**settings.meta, **origin_metadata(service, pod)}
    if settings.is_grpc or GRPC_NATIVE in labels | others:
        others[GRPC_NATIVE] = str(settings.is_grpc).lower()
    shadowed = {shadow_key(key): value for key, value in labels.items() if others.get(key, value) != value}
    return labels | others | shadowed


def _list_labels(pod: Pod) -> dict[str, str]:
    policy = pod.metadata.annotations.get(DEFAULT_INBOUND_POLICY)
    return pod.metadata.labels if policy is None else {**pod.metadata.labels, DEFAULT_INBOUND_POLICY: policy[:63]}


def _container_ports(pod: Pod) -> str:
    ports = (port for container in pod.spec.containers for port in container.ports)
    return ",".join(f"{port.name}={port.container_port}" for port in ports if port.name)


def pod_registrations(pod: Pod, settings: PodSettings, membership: Membership) -> Registrations:
    """Return the registrations of a Pod as one of its services, and last of that service's proxy."""
    name, ports = membership.name, membership.ports
    number = [*settings.additional_services].index(name) + 1 if name in settings.additional_services else 0
    if number:  # It has a proxy of its own. Upstreams and metrics belong to the first one.
        settings = msgspec.structs.replace(settings, upstreams=(), metrics_port=0)
    meta = compose_metadata(pod, settings, membership.kubernetes_service or name)
    meta.pop(MAIN_SERVICE, None)
    meta.pop(CONTAINER_PORTS, None)
    if named_ports := _container_ports(pod):
        meta[CONTAINER_PORTS] = named_ports
    service_id, proxy_name = f"{pod.metadata.name}-{name}", f"{name}-sidecar-proxy"
    common: dict[str, Any] = {"Address": pod.status.pod_ip, "Meta": meta, "Tags": list(settings.tags)}
    proxy: dict[str, Any] = {
        "DestinationServiceName": name,
        "DestinationServiceID": service_id,
        "Config": dict(settings.proxy_settings),
        "Upstreams": list(settings.upstreams),
    }
    if any(map(is_raw_setting, settings.proxy_settings)):
        proxy["Config"][UNPRIVILEGED] = True  # It is registered with the controller's token, not with the Pod's.
    if ports:
        proxy |= {"LocalServiceAddress": "127.0.0.1", "LocalServicePort": ports[0].number}
    if set(membership.protocols) - {"tcp"}:
        names = OTHER_PORTS, *(port.name.lower() for port in ports[1:])
        proxy["Config"][DECLARED_PROTOCOLS] = dict(zip(names, membership.protocols, strict=True))
    if membership.steering != NO_STEERING:
        proxy["Config"][STEERING] = msgspec.json.decode(msgspec.json.encode(membership.steering))
    if settings.metrics_port:
        proxy["Config"]["envoy_prometheus_bind_addr"] = f"0.0.0.0:{settings.metrics_port}"
    if pod.metadata.annotations.get(TRANSPARENT_STATUS) == "enabled":
        proxy |= {"Mode": "transparent", "Expose": {"Paths": _decode_list(pod, EXPOSED, dict[str, Any])}}
        proxy["LocalServiceAddress"] = _program_address(pod, settings, membership.cluster_ip)
        if OPEN_PORTS in pod.metadata.annotations:
            proxy["Config"][pod_addresses.POD_ADDRESS] = _describe_pod_address(pod, membership)
        elif membership.is_direct and membership.has_addresses:
            proxy["TransparentProxy"] = {"DialedDirectly": True}  # Callers look up this Pod's own address.
    if membership.has_addresses and membership.cluster_ip not in ("", "None"):
        # Transparent callers dial the cluster IP, whatever this proxy's mode. They use the Service's ports, not the
        # Pod's.
        virtual_ports = {"virtual": ports[0].service_port if ports else 0}
        virtual_ports |= {f"virtual:{port.name}": port.service_port for port in ports[1:]}
        common["TaggedAddresses"] = {
            tag: {"Address": membership.cluster_ip, "Port": port} for tag, port in virtual_ports.items()
        }
    instance = {"ID": service_id, "Service": name, "Port": ports[0].number if ports else 0, **common}
    if len(ports) > 1:
        instance["Ports"] = proxy["LocalServicePorts"] = [
            {"Name": port.name, "Port": port.number, "Default": port is ports[0]} for port in ports
        ]
    endpoint = Endpoint(
        conditions=Conditions(membership.is_ready), zone=membership.zone or pod.metadata.labels.get(_ZONE)
    )
    main_meta = {**meta, MAIN_SERVICE: "true"} if membership.is_main else meta
    if settings.is_grpc:
        instance |= {"Meta": main_meta, **({"Connect": {"Native": True}} if ports else {})}
        return node_registrations(pod, endpoint, instance, namespace=membership.namespace)
    sidecar = {
        "Kind": CONNECT_PROXY,
        "ID": f"{pod.metadata.name}-{proxy_name}",
        "Service": proxy_name,
        "Port": INBOUND_PORT + number,
        "Proxy": proxy,
        **common,
        "Meta": main_meta,
    }
    return node_registrations(pod, endpoint, instance, sidecar, namespace=membership.namespace)


def _describe_pod_address(pod: Pod, membership: Membership) -> dict[str, Any]:
    setting: dict[str, Any] = {
        pod_addresses.OPEN_PORTS: _decode_list(pod, OPEN_PORTS, int),
        pod_addresses.UNDECLARED_PORTS: list(membership.undeclared) if DEFAULTS in pod.metadata.labels else [],
    }
    if membership.non_http:
        setting[pod_addresses.NON_HTTP_PORTS] = list(membership.non_http)
    if membership.handover:
        setting[pod_addresses.HANDOVER] = [service_label(name, namespace) for namespace, name in membership.handover]
    return setting


def _program_address(pod: Pod, settings: PodSettings, cluster_ip: str) -> str:
    """Return where a transparent proxy connects to its program: where the Service's calls would arrive without it."""
    config = Settings(settings.proxy_settings, "", lambda problem: None)  # The proxy reports them.
    if LOOPBACK_STATUS not in pod.metadata.annotations or config.flag(CONNECT_FROM_LOCALHOST):
        return "127.0.0.1"
    addresses = pod.status.pod_ips if cluster_ip not in ("", "None") else ()
    return next((item.ip for item in addresses if (":" in item.ip) == (":" in cluster_ip)), pod.status.pod_ip)


def pod_address(pod: Pod, endpoint: Endpoint) -> str:
    """Return the address at which a Pod is registered: always that of its first IP family.

    With two families it has an endpoint of each, in slices that change one after the other.
    """
    return pod.status.pod_ip or (endpoint.addresses or [""])[0]


def origin_metadata(service: str, pod: Pod) -> dict[str, str]:
    """Return the metadata that describes where an instance comes from; `service` is the Service's name."""
    return {
        "pod-name": pod.metadata.name,
        POD_UID: pod.metadata.uid,
        WORKLOAD: pod.workload,
        SERVICE_NAME: service,
        KUBERNETES_NAMESPACE: pod.metadata.namespace,
        ACCOUNT: pod.spec.service_account_name,
        "managed-by": MANAGER,
        SYNTHETIC: "true",
    }


def locality_fields(pod: Pod | None, endpoint: Endpoint) -> dict[str, Any]:
    """Return the field `Locality` of an instance, or no field if neither its region nor its zone is known."""
    labels = pod.metadata.labels if pod is not None else {}
    region, zone = labels.get(_REGION), endpoint.zone
    if override := labels.get(_ISTIO_LOCALITY):
        region, _, rest = override.partition(".")
        zone = rest.partition(".")[0]
    locality = {name: value for name, value in (("Region", region), ("Zone", zone)) if value}
    return {"Locality": locality} if locality else {}


def node_registrations(pod: Pod, endpoint: Endpoint, *services: dict[str, Any], namespace: str = "") -> Registrations:
    """Return the registrations of a Pod's services, with its readiness as their check.

    A terminating Pod is not ready, unless its Service publishes not-ready addresses; Kubernetes has already decided
    that.
    """
    ready = endpoint.ready
    output = _PASSING if ready else f'Pod "{pod.metadata.namespace}/{pod.metadata.name}" is not ready'
    node = node_name(pod.spec.node_name)
    locality = locality_fields(pod, endpoint)
    tenant = {"Namespace": namespace} if namespace else {}
    return {
        (node, service_label(instance["ID"], namespace)): {
            "Node": node,
            "Address": pod.status.host_ip,
            "NodeMeta": {SYNTHETIC: "true"},
            "SkipNodeUpdate": not pod.status.host_ip,  # A node may return with another address.
            "Service": instance | locality | tenant,
            "Check": _check(pod.metadata.namespace, instance["ID"], ready, output) | tenant,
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


def _decode_list(pod: Pod, annotation: str, kind: Any) -> list[Any]:
    try:
        return msgspec.json.decode(pod.metadata.annotations.get(annotation, "[]"), type=list[kind])
    except (msgspec.DecodeError, msgspec.ValidationError):
        return []  # The injected annotation was modified.


def external_registration(service: dict[str, Any], namespace: str, ready: bool, target: str = "") -> Registrations:
    """Return the registration, in lictor's namespace `target`, of an instance that is not in the mesh."""
    tenant = {"Namespace": target} if target else {}
    output = _PASSING if ready else "Kubernetes health checks failing"
    return {
        (SYNCED_NODE, service_label(service["ID"], target)): {
            "Node": SYNCED_NODE,
            "Address": "127.0.0.1",
            "NodeMeta": {SOURCE: "kubernetes"},
            "SkipNodeUpdate": True,
            "Service": service | tenant,
            "Check": _check(namespace, service["ID"], ready, output) | tenant,
        }
    }
