"""The names that gateways, their routes and their destinations have in the catalog."""

from collections.abc import Mapping

from kubernetes_controller.client.informer import Objects
from kubernetes_controller.client.objects import Service
from kubernetes_controller.gateways.objects import Key
from kubernetes_controller.services.backends import Backends, gateway_service_name
from mesh.documents.names import GatewayPlacement, Place


class Destinations:
    """Resolves the destinations of routes for one translation."""

    def __init__(
        self,
        services: Objects[Service],
        backends: Backends,
        placements: Mapping[Key, tuple[Key, GatewayPlacement]] = {},
    ) -> None:
        self._services = services
        self._backends = backends
        self._placements = placements

    def istio_gateway(self, key: Key) -> str:
        """Return the service of an Istio Gateway; "" if it is not run."""
        return gateway_service_name(*self._placements[key][0]) if key in self._placements else ""

    def placement(self, key: Key) -> GatewayPlacement | None:
        """Return the details of an Istio Gateway; None if it is not run."""
        return self._placements[key][1] if key in self._placements else None

    def resolve(self, namespace: str, name: str, port: int | None, transport: str = "TCP") -> Place:
        """Resolve a port of a Service for gateways. Raises Unresolved."""
        return self._backends.resolve(self._services.get((namespace, name)), port, transport)


def config_entry_name(kind: str, namespace: str, name: str) -> str:
    """Return the name of the entry that a document of the Gateway API becomes."""
    if kind == "Gateway":
        return gateway_service_name(namespace, name)
    # These produce the same kind of entry as an HTTPRoute or a TCPRoute, which may have the same name.
    return f"{namespace}.{name}{_KIND_SUFFIXES.get(kind, '')}"


_KIND_SUFFIXES = {"GRPCRoute": "_grpc", "TLSRoute": "_tls", "UDPRoute": "_udp", "VirtualService": "_istio"}
