"""Keeps the entry that gives Pods the defaults of Istio and Linkerd: calls are allowed, also without TLS."""

from collections.abc import Collection
from typing import Any

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError
from kubernetes_controller.other_meshes.switches import ISTIO, LINKERD
from kubernetes_controller.other_meshes.takeover import Replacement
from mesh.extensions.rules import ISTIO_METRICS, LINKERD_IDENTITY
from mesh.services.labels import DEFAULTS

_KIND = "workload-policy"
_MARK = {"managed-by": "lictor-controller"}


def compose_defaults(name: str, meshes: Collection[str]) -> dict[str, Any]:
    """Return the entry. It selects only Pods that were injected under `-replace`: hosts keep their defaults."""
    return {
        "Kind": _KIND,
        "Name": name,
        "Meta": _MARK,
        "Selector": {"AllNamespaces": True, "KubernetesNamespace": "*", "Labels": {DEFAULTS: name}},
        "IsDefault": True,
        "DefaultAction": "allow",
        "MutualTLS": {"Mode": "permissive"},
    }


def compose_metrics(name: str) -> dict[str, Any]:
    """Return the entry that gives all Pods and gateways Istio's metrics."""
    return _compose_extension(f"{name}-metrics", ISTIO_METRICS)


def compose_identity(name: str) -> dict[str, Any]:
    """Return the entry that gives all Pods Linkerd's header with the caller's identity."""
    return _compose_extension(f"{name}-identity", LINKERD_IDENTITY)


def _compose_extension(name: str, kind: str) -> dict[str, Any]:
    extension = {"Name": kind, "Required": False, "Arguments": None, "ConsulVersion": "", "EnvoyVersion": ""}
    return {
        "Kind": _KIND,
        "Name": name,
        "Meta": _MARK,
        "Selector": {"AllNamespaces": True, "KubernetesNamespace": "*"},
        "IsDefault": True,
        "EnvoyExtensions": [extension],
    }


async def write_defaults(cluster: AsyncApiClient, replacement: Replacement) -> None:
    """Write the entries unless they are up to date, and delete those that are not needed. Raises ApiError."""
    name, meshes = replacement.entry, replacement.meshes
    await _write(cluster, compose_defaults(name, meshes), is_wanted=bool(meshes))
    await _write(cluster, compose_metrics(name), is_wanted=ISTIO in meshes)
    await _write(cluster, compose_identity(name), is_wanted=LINKERD in meshes)


async def _write(cluster: AsyncApiClient, entry: dict[str, Any], is_wanted: bool) -> None:
    path = f"/v1/config/{_KIND}/{entry['Name']}"
    try:
        present = await cluster.get(path)
    except ApiError as error:
        if is_wanted or error.status != 400:  # Older servers do not know the kind.
            raise
        return
    if present is not None and present.get("Meta") != _MARK:
        return  # An operator has taken it over.
    if is_wanted and (present is None or any(present.get(key) != value for key, value in entry.items())):
        await cluster.put("/v1/config", entry)
    elif present is not None and not is_wanted:
        await cluster.call("DELETE", path)
