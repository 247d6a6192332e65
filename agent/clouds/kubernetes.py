"""Finds Kubernetes Pods by label and field."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from http_client.clouds.api_requests import request_json
from http_client.clouds.errors import CloudError
from kubernetes_controller.client.kubeconfig import Access, AccessError, read_kubeconfig, read_service_account
from model.go.booleans import parse_boolean
from model.go.errors import format_address, go_text

PORT_ANNOTATION = "consul.hashicorp.com/auto-join-port"
"""A Pod's annotation with the number or name of the port to join."""


def find(settings: Mapping[str, str], env: Mapping[str, str]) -> list[str]:
    """Return the addresses of running Pods. Raises CloudError."""
    access, token = _load_access(settings, env)
    query = {
        name: settings[key]
        for name, key in (("labelSelector", "label_selector"), ("fieldSelector", "field_selector"))
        if settings.get(key)
    }
    namespace = quote(settings.get("namespace") or "default", safe="")
    url = f"{access.url}/api/v1/namespaces/{namespace}/pods"
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    response = request_json(f"{url}?{urlencode(query)}" if query else url, headers, tls=access.tls)
    host_network = parse_boolean(settings.get("host_network", "")) is True
    pods = response.get("items")
    join_addresses = (
        [_join_address(pod, host_network) for pod in pods if isinstance(pod, dict)] if isinstance(pods, list) else []
    )
    return [join_address for join_address in join_addresses if join_address]


def _join_address(pod: Mapping[str, Any], host_network: bool) -> str:
    """Return a Pod's join address; "" if the Pod is not ready."""
    status, metadata, spec = pod.get("status") or {}, pod.get("metadata") or {}, pod.get("spec") or {}
    address = status.get("hostIP" if host_network else "podIP")
    if status.get("phase") != "Running" or not isinstance(address, str) or not address:
        return ""
    if any(
        condition.get("type") == "Ready" and condition.get("status") != "True"
        for condition in status.get("conditions") or ()
    ):
        return ""
    port_name = str((metadata.get("annotations") or {}).get(PORT_ANNOTATION) or "")
    if not port_name:
        return address
    for container in spec.get("containers") or ():
        for port in container.get("ports") or ():
            if port_name in (port.get("name"), str(port.get("containerPort"))):
                number = port.get("hostPort") if host_network else port.get("containerPort")
                if number:
                    return format_address(address, number)
    return format_address(address, int(port_name)) if port_name.isdecimal() and not host_network else ""


def _load_access(settings: Mapping[str, str], env: Mapping[str, str]) -> tuple[Access, str]:
    """Return the access and its token. As in Consul, a kubeconfig takes precedence over the Pod's service account."""
    given_path = settings.get("kubeconfig") or env.get("KUBECONFIG", "").split(":")[0]
    path = Path(given_path or Path(env.get("HOME") or "/nonexistent", ".kube", "config"))
    has_kubeconfig = bool(given_path) or path.exists()
    if not has_kubeconfig and not env.get("KUBERNETES_SERVICE_HOST"):
        raise CloudError("no kubeconfig found, and this is not a Pod")
    try:
        access = read_kubeconfig(path) if has_kubeconfig else read_service_account(env)
        return access, access.token()
    except OSError as error:
        raise CloudError(f"cannot use kubeconfig {path}: {go_text(error)}") from None
    except AccessError as error:
        raise CloudError(str(error)) from None
