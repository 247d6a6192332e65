"""The objects of a Gateway: a Deployment of Envoys, and the Service at which callers reach it. Pure.

Both are in our own namespace. So we need no permission to run anything elsewhere, and users with write access to the
Gateway's namespace get neither its token nor its keys. There it has only an alias, for callers in the cluster.
"""

import hashlib
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from kubernetes_controller.annotation_names import PREFIX
from kubernetes_controller.client.objects import Service
from kubernetes_controller.gateways.attachment import AttachedGateway
from kubernetes_controller.gateways.exposure import CLUSTER_IP, COPIED, LOAD_BALANCER, Exposure, ExposureDecision
from kubernetes_controller.gateways.objects import GROUP, gateway_object_name
from kubernetes_controller.ownership import Owners
from kubernetes_controller.pods.injection import (
    METRICS_FLAG,
    READY_PORT,
    SCRAPE_ANNOTATIONS,
    Injection,
    proxy_container,
    volumes,
)
from kubernetes_controller.pods.placement import LINUX, anti_affinity, spread_over_zones
from kubernetes_controller.pods.resources import GATEWAY_RESOURCES
from kubernetes_controller.services.backends import GATEWAY_ANNOTATION, port_label
from kubernetes_controller.settings import GatewayPods

ACCOUNT = "lictor-gateway"
"""The service account of all gateways, and the owner of their Deployments and Services."""
APPLIED = "lictor.io/applied"
"""An annotation of our Services: the digest of the applied objects."""
REPLICAS = "lictor.io/replicas"
"""An annotation of our Services: the configured number of Pods. A Deployment with another one is scaled by others."""
ALIAS = "lictor.io/alias-of"
"""An annotation of aliases: the name of the Service that they stand for."""
GATEWAY_NAME = f"{GROUP}/gateway-name"
"""The label by which the Gateway API finds the objects of a Gateway."""
_SERVICE_NAME = re.compile(r"[a-z][a-z0-9-]{0,61}[a-z0-9]")
DRAIN = 5
"""Seconds for which a terminating gateway keeps serving, so that callers have time to notice."""


def compose_objects(
    gateway: AttachedGateway,
    injection: Injection,
    home: str,
    owners: Owners,
    decision: ExposureDecision = ExposureDecision(),
    pods: GatewayPods = GatewayPods(),
) -> list[dict[str, Any]]:
    """Return the Deployment, its disruption budget and the Service, which comes last and has the digest of all."""
    namespace, name = gateway.key
    object_name = gateway_object_name(namespace, name)
    selector = {
        "app.kubernetes.io/name": "lictor",
        "app.kubernetes.io/component": "gateway",
        "lictor.io/gateway": object_name,
    }
    infrastructure = gateway.spec.infrastructure
    labels = {**_gateway_labels(gateway), **selector}
    user_annotations = _user_metadata(infrastructure.annotations)
    annotations = {**user_annotations, GATEWAY_ANNOTATION: f"{namespace}/{name}"}
    metadata = {
        "name": object_name,
        "namespace": home,
        "labels": labels,
        "annotations": annotations,
        "ownerReferences": owners,
    }
    pod_annotations = {**SCRAPE_ANNOTATIONS, **user_annotations} if injection.defaults.metrics else user_annotations
    pod = _pod_spec(injection, pods, selector)
    deployment = {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": metadata,
        "spec": {
            "selector": {"matchLabels": selector},
            "template": {"metadata": {"labels": labels, "annotations": pod_annotations}, "spec": pod},
        },
    }
    budget = {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": metadata,
        # Neither the only Pod nor one that is not ready may block the draining of a node.
        "spec": {
            "selector": {"matchLabels": selector},
            "maxUnavailable": 1,
            "unhealthyPodEvictionPolicy": "AlwaysAllow",
        },
    }
    annotations = {**_user_metadata(decision.exposure.annotations), **annotations, REPLICAS: str(pods.replicas)}
    annotations |= decision.records
    if decision.copied is not None:
        annotations[COPIED] = msgspec.json.encode(decision.copied, order="sorted").decode()
    service = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {**metadata, "annotations": annotations},
        "spec": {"selector": selector, **_service_spec(gateway, decision.exposure)},
    }
    return [deployment, budget, _with_digest(service, [deployment, budget, service])]


def _service_spec(gateway: AttachedGateway, exposure: Exposure) -> dict[str, Any]:
    ports = sorted({(listener.spec.port, listener.transport) for listener in gateway.listeners if listener.is_accepted})
    ports = [port for port in ports if not exposure.ports or port[0] in exposure.ports]
    published = [
        {**_service_port(outer, transport), "targetPort": inner}
        for inner, transport in ports
        for outer in sorted(key for key, value in exposure.targets if value == inner) or [inner]
    ]
    optional: dict[str, Any] = {"externalTrafficPolicy": exposure.traffic_policy} if exposure.type != CLUSTER_IP else {}
    if exposure.type == LOAD_BALANCER:
        optional |= {
            # A Service takes only one address; the status reports the others as missing.
            "loadBalancerIP": next(iter(gateway.spec.requested_addresses), ""),
            "loadBalancerClass": exposure.load_balancer_class,
            "loadBalancerSourceRanges": list(exposure.source_ranges),
        }
    return {
        "type": exposure.type,
        "ports": published,
        **{key: value for key, value in optional.items() if value},
    }


def compose_alias(gateway: AttachedGateway, home: str) -> dict[str, Any]:
    """Return the Service in a Gateway's own namespace, named as the Gateway API recommends where that is possible."""
    document, object_name = gateway.document, gateway_object_name(*gateway.key)
    name = f"{document.metadata.name}-{gateway.spec.gateway_class_name}"
    annotations = _user_metadata(gateway.spec.infrastructure.annotations)
    # external-dns would publish the Gateway's hosts a second time, with a name that resolves only inside the cluster.
    annotations = {key: value for key, value in annotations.items() if not key.startswith("external-dns.")}
    owner = {"apiVersion": document.api_version, "kind": document.kind, "name": document.metadata.name}
    alias = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": name if _SERVICE_NAME.fullmatch(name) else f"alias-{object_name}",
            "namespace": document.metadata.namespace,
            "labels": _gateway_labels(gateway),
            "annotations": {**annotations, ALIAS: object_name},
            "ownerReferences": [{**owner, "uid": document.metadata.uid}],
        },
        "spec": {"type": "ExternalName", "externalName": f"{object_name}.{home}.svc.cluster.local"},
    }
    return _with_digest(alias, alias)


def _with_digest(service: dict[str, Any], applied: Any) -> dict[str, Any]:
    digest = hashlib.sha256(msgspec.json.encode(applied, order="sorted")).hexdigest()[:16]
    metadata = service["metadata"]
    return {**service, "metadata": {**metadata, "annotations": {**metadata["annotations"], APPLIED: digest}}}


def _service_port(port: int, transport: str) -> dict[str, Any]:
    protocol = {"protocol": transport} if transport != "TCP" else {}
    return {"name": f"port-{port_label(port, transport)}", "port": port, "targetPort": port, **protocol}


def _gateway_labels(gateway: AttachedGateway) -> dict[str, str]:
    name = gateway.key[1]
    label = name if len(name) < 64 else gateway_object_name(*gateway.key)  # Labels are shorter than names.
    return {**_user_metadata(gateway.spec.infrastructure.labels), GATEWAY_NAME: label}


def _user_metadata(metadata: Mapping[str, str]) -> dict[str, str]:
    """Remove the keys that configure a Service for lictor.

    They would count as set by our own namespace, which may give a Service any name in the catalog.
    """
    return {key: value for key, value in metadata.items() if not key.startswith((PREFIX, "lictor.io/"))}


def _pod_spec(injection: Injection, pods: GatewayPods, selector: dict[str, str]) -> dict[str, Any]:
    container = {
        **proxy_container(injection, flags=[METRICS_FLAG] if injection.defaults.metrics else []),
        "name": "gateway",
        "readinessProbe": {"httpGet": {"path": "/ready", "port": READY_PORT}, "periodSeconds": 2},
        "lifecycle": {"preStop": {"sleep": {"seconds": DRAIN}}},
        "resources": pods.resources or GATEWAY_RESOURCES,
    }
    optional = {"tolerations": pods.tolerations, "priorityClassName": pods.priority_class_name}
    spec = {
        "serviceAccountName": ACCOUNT,
        "automountServiceAccountToken": False,
        "nodeSelector": {**LINUX, **pods.node_selector},
        "affinity": anti_affinity(selector, is_required=False),
        "topologySpreadConstraints": spread_over_zones(selector),
        **{name: value for name, value in optional.items() if value},
        # Lets it listen on ports 80 and 443 without further privileges.
        "securityContext": {"sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}]},
        "containers": [container],
        "volumes": list(volumes()),
    }
    injection.add_pull_secrets(spec)
    return spec


def addresses(service: Service | None) -> Sequence[str]:
    """Return the addresses at which callers reach a gateway."""
    if service is not None and service.spec.type != LOAD_BALANCER and service.spec.cluster_ip:
        return [service.spec.cluster_ip]
    ingresses = service.status.load_balancer.ingress if service is not None else ()
    return [ingress.ip or ingress.hostname for ingress in ingresses if ingress.ip or ingress.hostname]


def object_paths(namespace: str, name: str) -> Iterator[str]:
    """Yield the API paths of a Gateway's objects, the Service last, since the others are found through it."""
    yield f"/apis/apps/v1/namespaces/{namespace}/deployments/{name}"
    yield f"/apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets/{name}"
    yield f"/api/v1/namespaces/{namespace}/services/{name}"
