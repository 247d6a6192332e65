"""Keeps the entry that gives Pods the defaults of Istio and Linkerd: calls are allowed, also without TLS."""

import asyncio
import logging
from collections.abc import Collection
from typing import Any

from http_client.api.client import AsyncApiClient
from http_client.api.protocol import ApiError
from kubernetes_controller.other_meshes.takeover import DEFAULTS

log = logging.getLogger("lictor.kubernetes")

CHECK_INTERVAL = 60.0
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


async def write_defaults(cluster: AsyncApiClient, name: str, meshes: Collection[str]) -> None:
    """Write the entry unless it is up to date; without `meshes`, delete it. Raises ApiError."""
    path = f"/v1/config/{_KIND}/{name}"
    try:
        present = await cluster.get(path)
    except ApiError as error:
        if meshes or error.status != 400:  # Older servers do not know the kind.
            raise
        return
    entry = compose_defaults(name, meshes)
    if present is not None and present.get("Meta") != _MARK:
        return  # An operator has taken it over.
    if meshes and (present is None or any(present.get(key) != value for key, value in entry.items())):
        await cluster.put("/v1/config", entry)
    elif present is not None and not meshes:
        await cluster.call("DELETE", path)


async def keep_defaults(cluster: AsyncApiClient, name: str, meshes: Collection[str]) -> None:
    """Restore the entry periodically, until cancelled."""
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        try:
            await write_defaults(cluster, name, meshes)
        except ApiError as error:
            log.warning("cannot check the defaults of the replaced mesh: error=%s", error)
