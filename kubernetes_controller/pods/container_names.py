"""The names of the containers and volumes that the injection adds."""

from collections.abc import Mapping
from typing import Any

from kubernetes_controller.client.objects import Pod

SIDECAR = "lictor-proxy"
WAIT = "lictor-wait"
JOIN = "lictor-join"
REDIRECTION = "lictor-redirect"
WAIT_FOR_REDIRECTION = "lictor-wait-redirect"
TOKEN_VOLUME, TEMPORARY_VOLUME, GRPC_VOLUME = VOLUMES = "lictor-token", "lictor-tmp", "lictor-grpc"


def uses_node_proxy(pod: Pod) -> bool:
    """Return whether a Pod was injected for the proxy of its node."""
    return any(container.name == JOIN for container in pod.spec.init_containers)


def is_injected(container: Mapping[str, Any]) -> bool:
    """Return whether a container has the name of one that the injection adds."""
    name = str(container.get("name"))
    return name in (SIDECAR, WAIT, JOIN, REDIRECTION, WAIT_FOR_REDIRECTION) or name.startswith(f"{SIDECAR}-")
