"""Kubernetes' Services without proxies, which stay reachable under registry-only and beside external hosts."""

from collections.abc import Set
from typing import NamedTuple

from mesh import naming
from mesh.services.labels import KUBERNETES_NAMESPACE
from mesh.services.unproxied_pods import OPAQUE_PORTS, PORTS, REGISTRY, SERVICE_NAME
from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import Draft
from mesh.snapshot.egress.scope import EgressFilter
from mesh.snapshot.endpoints import is_ip_address
from model.budget import charge
from model.structs.base import Query
from model.structs.catalog_rpc import IndexedCheckServiceNodes, ServiceSpecificRequest


class Listed(NamedTuple):
    """An address of a Kubernetes Service."""

    address: str
    namespace: str
    name: str
    ports: tuple[str, ...]
    opaque_ports: tuple[str, ...]

    @property
    def hosts(self) -> tuple[str, ...]:
        """The address, and the names that lead to it."""
        qualified, full = f"{self.name}.{self.namespace}", naming.kubernetes_host(self.name, self.namespace)
        return self.address, self.name, qualified, f"{qualified}.svc", full


class Registry(Dependency[tuple[Listed, ...]], frozen=True):
    """The addresses of the Services without proxies."""

    method = "Health.ServiceNodes"
    is_of_catalog = True
    datacenter: str

    def request(self) -> Query:
        return ServiceSpecificRequest(service_name=REGISTRY, datacenter=self.datacenter)

    def extract(self, reply: IndexedCheckServiceNodes) -> tuple[Listed, ...]:
        services = (row.service for row in reply.nodes or () if row.service is not None)
        listed = {
            Listed(
                item.address,
                item.meta.get(KUBERNETES_NAMESPACE, ""),
                item.meta.get(SERVICE_NAME, ""),
                tuple(item.meta.get(PORTS, "").split(",")),
                tuple(item.meta.get(OPAQUE_PORTS, "").split(",")),
            )
            for item in services
            if item.meta and is_ip_address(item.address)
        }
        return tuple(sorted(listed))


def list_services_with_port(draft: Draft, port: int, only_opaque: bool) -> list[Listed]:
    """Return the Services that a Pod may call at a port; with `only_opaque`, those that carry no HTTP there."""
    if KUBERNETES_NAMESPACE not in (draft.service.meta or ()):
        return []
    listed = draft.require(Registry(draft.datacenter)) or ()
    charge(len(listed))
    return [item for item in listed if str(port) in (item.opaque_ports if only_opaque else item.ports)]


def list_open_addresses(draft: Draft, scope: EgressFilter, taken: Set[str]) -> tuple[str, ...]:
    """Return the addresses to which a Pod's calls pass although others are refused, without those that are `taken`."""
    if not scope.is_registry_only or KUBERNETES_NAMESPACE not in (draft.service.meta or ()):
        return ()
    addresses = (
        item.address
        for item in draft.require(Registry(draft.datacenter)) or ()
        if item.address not in taken
        and scope.includes_host(item.namespace, naming.kubernetes_host(item.name, item.namespace))
    )
    return tuple(dict.fromkeys(addresses))
