"""Lets gateways log in: their account may act as any gateway, and read the services of all namespaces."""

from http_client.api.client import AsyncApiClient
from kubernetes_controller.gateways.deployments import ACCOUNT
from kubernetes_controller.pods.access_control import grant_role
from mesh.documents.names import GATEWAY_PREFIX

_RULES = f"""
service_prefix "{GATEWAY_PREFIX}" {{ policy = "write" }}
service_prefix "" {{ policy = "read" }}
node_prefix "" {{ policy = "read" }}
mesh = "read"
"""
_ALL_NAMESPACES = 'namespace_prefix "" { service_prefix "" { policy = "read" } }\n'
"""Must not be written before namespaces are enabled: it would be an obstacle to that."""


async def allow_gateways(cluster: AsyncApiClient, method: str, namespace: str, has_namespaces: bool) -> None:
    """Write the policy, the role and the binding rule. Raises ApiError."""
    rules = _RULES + (_ALL_NAMESPACES if has_namespaces else "")
    await grant_role(cluster, method, (namespace, ACCOUNT), ACCOUNT, "Gateways of the Gateway API", rules)
