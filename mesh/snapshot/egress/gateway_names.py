"""The server name by which a sidecar requests an address of a `Destination` at its terminating gateways.

A gateway that Consul configures knows only the name of the sidecar's cluster, and one of lictor before 0.9 only that
name without its prefix. Later ones accept both.
"""

from mesh import naming
from mesh.snapshot.dependencies import Dependency
from mesh.snapshot.draft import Draft
from model.structs.base import Meta, Query
from model.structs.catalog import ServiceRef
from model.structs.catalog_rpc import IndexedCheckServiceNodes, ServiceSpecificRequest


class ProxyNodes(Dependency[tuple[str, ...]], frozen=True):
    """The nodes of a service's proxies and terminating gateways."""

    method = "Health.ServiceNodes"
    is_of_catalog = True
    service: str
    datacenter: str

    def request(self) -> Query:
        return ServiceSpecificRequest(service_name=self.service, datacenter=self.datacenter, connect=True)

    def extract(self, reply: IndexedCheckServiceNodes) -> tuple[str, ...]:
        return tuple(sorted({row.node.node for row in reply.nodes or () if row.node is not None}))


class ConsulReply(Meta, frozen=True):
    """The reply to a `ConfiguredByConsul`; it never leaves the agent."""

    is_consul: bool = False


class ConfiguredByConsul(Dependency[bool], frozen=True):
    """Whether Consul configures the proxies of any of some nodes. The agent answers from the members that it knows."""

    poll = 5.0
    is_of_catalog = True
    nodes: tuple[str, ...]
    datacenter: str

    def request(self) -> Query:
        return Query()

    def extract(self, reply: ConsulReply) -> bool:
        return reply.is_consul


def choose_server_name(draft: Draft, service: ServiceRef, server_name: str) -> str:
    """Return the form of a name from `naming.destination_sni` that the gateways of a service accept."""
    nodes = draft.require(ProxyNodes(service.name, draft.datacenter, namespace=service.namespace))
    if nodes and draft.require(ConfiguredByConsul(nodes, draft.datacenter)):
        return naming.destination_cluster(server_name)
    return server_name
