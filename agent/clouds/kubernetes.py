"""Finds Kubernetes Pods by label and field."""

import base64
import json
import ssl
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from agent.clouds.api_requests import request_json
from agent.clouds.errors import CloudError
from model.go.booleans import TRUE
from model.go.errors import go_text
from rpc.contexts import skip_verification, trusting_context, use_certificate

PORT_ANNOTATION = "consul.hashicorp.com/auto-join-port"
"""A Pod's annotation with the number or name of the port to join."""
SERVICE_ACCOUNT_PATH = "/var/run/secrets/kubernetes.io/serviceaccount"
"""The directory with a Pod's credentials for the API server."""


class ApiAccess(NamedTuple):
    """The credentials for an API server; `tls` contains its CAs, and a client certificate if there is one."""

    url: str
    token: str
    tls: ssl.SSLContext | None


def find(settings: Mapping[str, str], env: Mapping[str, str]) -> list[str]:
    """Return the addresses of running Pods. Raises CloudError."""
    access = _load_access(settings, env)
    query = {
        name: settings[key]
        for name, key in (("labelSelector", "label_selector"), ("fieldSelector", "field_selector"))
        if settings.get(key)
    }
    namespace = quote(settings.get("namespace") or "default", safe="")
    url = f"{access.url.rstrip('/')}/api/v1/namespaces/{namespace}/pods"
    headers = {"Authorization": f"Bearer {access.token}"} if access.token else {}
    response = request_json(f"{url}?{urlencode(query)}" if query else url, headers, tls=access.tls)
    host_network = settings.get("host_network", "").lower() in TRUE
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
                    return _format_address(address, number)
    return _format_address(address, port_name) if port_name.isdigit() and not host_network else ""


def _format_address(address: str, port: Any) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def _load_access(settings: Mapping[str, str], env: Mapping[str, str]) -> ApiAccess:
    given_path = settings.get("kubeconfig") or env.get("KUBECONFIG", "").split(":")[0]
    default_path = Path(env.get("HOME") or "/nonexistent", ".kube", "config")
    if given_path or default_path.exists():
        return _load_kubeconfig(Path(given_path) if given_path else default_path)
    host, port = env.get("KUBERNETES_SERVICE_HOST"), env.get("KUBERNETES_SERVICE_PORT", "443")
    if not host:
        raise CloudError("no kubeconfig found, and this is not a Pod")
    try:
        token = Path(SERVICE_ACCOUNT_PATH, "token").read_text().strip()
        tls = trusting_context(f"{SERVICE_ACCOUNT_PATH}/ca.crt")
    except (OSError, ValueError) as error:
        raise CloudError(f"cannot use the pod's service account: {go_text(error)}") from None
    return ApiAccess(f"https://{_format_address(host, port)}", token, tls)


def _load_kubeconfig(path: Path) -> ApiAccess:
    try:
        config = _parse_kubeconfig(path.read_text())
        context = _find_by_name(config, "contexts", config.get("current-context"))["context"]
        cluster = _find_by_name(config, "clusters", context["cluster"])["cluster"]
        user = _find_by_name(config, "users", context["user"]).get("user") or {}
        server = str(cluster["server"])
        token = str(user.get("token") or "")
        if not token and user.get("tokenFile"):
            token = (path.parent / str(user["tokenFile"])).read_text().strip()
        if user.get("exec") or user.get("auth-provider"):
            raise CloudError(f"{path}: its user logs in by a command, which is not supported: give it a token")
        tls = _create_tls_context(path.parent, cluster, user) if server.startswith("https:") else None
    except OSError as error:
        raise CloudError(f"cannot use kubeconfig {path}: {go_text(error)}") from None
    except (KeyError, TypeError, AttributeError, ValueError):
        raise CloudError(f"cannot use kubeconfig {path}: it does not have the form of one") from None
    return ApiAccess(server, token, tls)


def _parse_kubeconfig(text: str) -> dict[str, Any]:
    """Parse a kubeconfig: JSON, or YAML if PyYAML is installed."""
    try:
        document = json.loads(text)
    except ValueError:
        try:
            import yaml
        except ImportError:
            raise CloudError("a kubeconfig in YAML needs PyYAML: install it, or write the file as JSON") from None
        try:
            document = yaml.safe_load(text)
        except yaml.YAMLError as error:
            raise ValueError(str(error)) from None
    if not isinstance(document, dict):
        raise ValueError("not an object")
    return document


def _find_by_name(config: Mapping[str, Any], kind: str, name: Any) -> dict[str, Any]:
    return next(item for item in [*config[kind], {}] if item.get("name") == name)


def _create_tls_context(directory: Path, cluster: Mapping[str, Any], user: Mapping[str, Any]) -> ssl.SSLContext:
    authorities = _read_pem(directory, cluster, "certificate-authority")
    context = trusting_context(pem=authorities)
    if cluster.get("insecure-skip-tls-verify"):
        skip_verification(context)
    certificate, key = _read_pem(directory, user, "client-certificate"), _read_pem(directory, user, "client-key")
    if certificate and key:
        with tempfile.NamedTemporaryFile("w", suffix=".pem") as pem_file:  # OpenSSL reads them from files only.
            pem_file.write(f"{certificate}\n{key}")
            pem_file.flush()
            use_certificate(context, pem_file.name)
    return context


def _read_pem(directory: Path, section: Mapping[str, Any], name: str) -> str:
    """Return PEM data that is inline in base64, or in a referenced file; "" if there is none."""
    if section.get(f"{name}-data"):
        return base64.b64decode(section[f"{name}-data"]).decode()
    return (directory / str(section[name])).read_text() if section.get(name) else ""
