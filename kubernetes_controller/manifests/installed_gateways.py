"""Mesh, ingress and terminating gateways: for each a service account, a Deployment of Envoys and a Service."""

from collections.abc import Iterator, Sequence
from typing import Any

from kubernetes_controller.manifests import parts
from kubernetes_controller.manifests.values import GatewayPort, GatewayValues, MeshGateway, TemplateValues
from kubernetes_controller.manifests.yaml_text import (
    Commented,
    Conditional,
    Expression,
    document,
    documents_for,
    documents_if,
    items_for,
)
from kubernetes_controller.pods.injection import (
    METRICS_FLAG,
    READY_PORT,
    SCRAPE_ANNOTATIONS,
    Injection,
    proxy_container,
    volumes,
)
from kubernetes_controller.services import installed_gateways as installed
from model.kinds import ServiceKind


def documents(values: TemplateValues) -> Iterator[str]:
    """Yield everything that the gateways need."""
    yield from documents_if(values.has_mesh_gateway, _mesh_gateway(values, values.mesh_gateway))
    yield from documents_for(values.ingress_gateways, lambda gateway: _ingress_gateway(values, gateway))
    yield from documents_for(values.terminating_gateways, lambda gateway: _terminating_gateway(values, gateway))


def _mesh_gateway(values: TemplateValues, gateway: MeshGateway) -> Iterator[str]:
    annotations = {
        installed.PORT: str(gateway.container_port),
        installed.WAN_SOURCE: gateway.wan_source,
        installed.WAN_STATIC: gateway.wan_static,
        installed.WAN_PORT: str(gateway.wan_port),
    }
    port = {"containerPort": gateway.container_port, "hostPort": Conditional(gateway.has_host_port, gateway.host_port)}
    yield from _workload(values, ServiceKind.MESH_GATEWAY, gateway, annotations, ports=[port])
    yield _service("Where other clusters reach the services of this one.", values, gateway, gateway.container_port)


def _ingress_gateway(values: TemplateValues, gateway: GatewayValues) -> Iterator[str]:
    yield from _workload(values, ServiceKind.INGRESS_GATEWAY, gateway, {})
    yield _service("The IngressGateway of the same name defines what these ports serve.", values, gateway)


def _terminating_gateway(values: TemplateValues, gateway: GatewayValues) -> Iterator[str]:
    yield from _workload(values, ServiceKind.TERMINATING_GATEWAY, gateway, {})
    spec = {"clusterIP": "None", "selector": _selector(gateway)}
    service = {"apiVersion": "v1", "kind": "Service", "metadata": _metadata(values, gateway), "spec": spec}
    yield document("The controller finds the gateway's Pods through this Service.", service)


def _selector(gateway: GatewayValues) -> dict[str, str]:
    return parts.labels(gateway.name)


def _metadata(values: TemplateValues, gateway: GatewayValues) -> dict[str, Any]:
    return parts.metadata(f"lictor-{gateway.name}", values.namespace, gateway.name)


def _service(
    comment: str, values: TemplateValues, gateway: GatewayValues, target: int | Expression | None = None
) -> str:
    def port(item: GatewayPort) -> dict[str, Any]:
        node_port = Conditional(item.has_node_port, item.node_port)
        return {
            "name": f"port-{item.port}",
            "port": item.port,
            "targetPort": target or item.port,
            "nodePort": node_port,
        }

    metadata = {**_metadata(values, gateway), "annotations": gateway.service_annotations}
    spec = {"type": gateway.service_type, "selector": _selector(gateway), "ports": items_for(gateway.ports, port)}
    return document(comment, {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})


def _workload(
    values: TemplateValues, kind: str, gateway: GatewayValues, annotations: dict[str, str], ports: Sequence[Any] = ()
) -> Iterator[str]:
    yield parts.account(
        f"The {kind} logs in with it. It has no permissions in Kubernetes.", gateway.name, values.namespace
    )
    injection = Injection(
        image=values.image, servers=values.addresses, datacenter=values.datacenter, auth_method=values.auth_method
    )
    container = proxy_container(injection, flags=[f"-ca-file={parts.AUTHORITY_FILE}"])
    container |= {
        "name": "gateway",
        **parts.image(values),
        "args": [*container["args"], Conditional(values.metrics, METRICS_FLAG)],
        **({"ports": ports} if ports else {}),
        "readinessProbe": {"httpGet": {"path": "/ready", "port": READY_PORT}, "periodSeconds": 2},
        "lifecycle": Commented(
            "It keeps serving until callers have been updated.", {"preStop": {"exec": {"command": ["sleep", "5"]}}}
        ),
        "resources": gateway.resources,
        "volumeMounts": [*container["volumeMounts"], parts.AUTHORITY_MOUNT, *parts.user_mounts(gateway.volumes)],
    }
    low_ports = {"sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}]}
    pod = {
        "serviceAccountName": gateway.name,
        "automountServiceAccountToken": False,
        **parts.pull_secrets(values),
        **parts.placement(gateway.pods, gateway.name),
        "securityContext": Commented("It may listen on 80 and 443.", low_ports),
        "containers": [container],
        "volumes": [*volumes(), parts.AUTHORITY_VOLUME, *parts.user_volumes(gateway.volumes)],
    }
    labels = _selector(gateway)
    scraped = {name: Conditional(values.metrics, value) for name, value in SCRAPE_ANNOTATIONS.items()}
    template = {
        "metadata": parts.pod_metadata(gateway.pods, gateway.name, {installed.KIND: kind, **scraped, **annotations}),
        "spec": pod,
    }
    spec = {"replicas": gateway.replicas, "selector": {"matchLabels": labels}, "template": template}
    yield document(
        "", {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": _metadata(values, gateway), "spec": spec}
    )
    yield parts.budget("", f"lictor-{gateway.name}", values.namespace, gateway.name, may_evict_unready=True)
