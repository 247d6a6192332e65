"""Transparent proxies as the default: in new installations, for the Pods that can run with one. Pure.

Annotations, labels of namespaces and the flag `-transparent` take precedence over this default.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kubernetes_controller.annotation_names import STATUS, TRANSPARENT, TRANSPARENT_STATUS
from kubernetes_controller.client.objects import Pod
from kubernetes_controller.pods.annotations import PodSettings

BY_DEFAULT = "lictor.io/transparent-by-default"
"""Written by the injection where the default decides: `true`, or why the Pod's proxy is not transparent."""
_POD_SECURITY = "pod-security.kubernetes.io/enforce"


def can_default_to_transparent(pods: Iterable[Pod]) -> bool:
    """Return whether a new installation may use the default: Pods left by an earlier one must keep their mode."""
    injected = [pod.metadata.annotations for pod in pods if pod.metadata.annotations.get(STATUS) == "injected"]
    return any(BY_DEFAULT in annotations for annotations in injected) or all(
        annotations.get(TRANSPARENT_STATUS) == "enabled" for annotations in injected
    )


def find_obstacle(pod: Mapping[str, Any], settings: PodSettings, labels: Mapping[str, str], node_redirect: bool) -> str:
    """Return why a Pod would not run with a transparent proxy, or "". `labels` are those of its namespace."""
    if not node_redirect and (level := forbidding_level(labels)):
        return (
            f"its namespace enforces the Pod Security Standard {level}, which does not allow NET_ADMIN, "
            "and lictor is installed without -node-redirect"
        )
    if settings.additional_services:
        return "it has several services"
    if ports := sorted(set(https_probe_ports(pod)).difference(settings.open_ports)):
        return f"its HTTPS probe would fail unless {TRANSPARENT}-exclude-inbound-ports names the port {ports[0]}"
    return ""


def forbidding_level(labels: Mapping[str, str]) -> str:
    """Return the Pod Security Standard of a namespace if it forbids NET_ADMIN; else ""."""
    return level if (level := labels.get(_POD_SECURITY, "")) in ("baseline", "restricted") else ""


def https_probe_ports(pod: Mapping[str, Any]) -> Iterator[int]:
    """Yield the ports of the probes that a proxy cannot take over."""
    spec = pod.get("spec") or {}
    for container in (*(spec.get("initContainers") or ()), *(spec.get("containers") or ())):
        ports = {port.get("name"): port.get("containerPort") for port in container.get("ports") or ()}
        for name in ("livenessProbe", "readinessProbe", "startupProbe"):
            check = (container.get(name) or {}).get("httpGet") or {}
            if check.get("scheme") == "HTTPS" and isinstance(port := ports.get(check["port"], check["port"]), int):
                yield port


def describe_exception(annotations: Mapping[str, str]) -> str:
    """Return the warning for an injected Pod to which the default does not apply; "" for all others."""
    obstacle = annotations.get(BY_DEFAULT, "true")
    if obstacle == "true":
        return ""
    return f'only its upstreams are in the mesh, as {obstacle}; {TRANSPARENT}: "false" silences this warning'
