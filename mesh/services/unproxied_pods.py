"""How the catalog describes Kubernetes' Pods without a proxy, which the proxies of Pods call in plain text."""

from model.structs.catalog import NodeService

UNPROXIED = "unproxied"
"""The tagged address that marks such an instance. Metadata would not do: any Pod can set that by a label."""
REGISTRY = "services.kubernetes"
"""The service in `default` whose instances are the addresses of the Services that have no proxies."""
SERVICE_NAME = "k8s-service-name"
"""The metadata key with the name of an instance's Service."""
PORTS, OPAQUE_PORTS = "k8s-service-ports", "k8s-opaque-ports"
"""The metadata keys with a Service's ports for TCP, such as `80,6379`, and those that declare to carry no HTTP."""


def is_unproxied(service: NodeService) -> bool:
    """Return whether an instance is a Pod without a proxy that takes a share of its service's calls."""
    return UNPROXIED in (service.tagged_addresses or ()) and not service.kind and not service.connect.native
