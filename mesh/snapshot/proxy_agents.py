"""Which programs configure the proxies of a service, during a migration from Consul or an upgrade."""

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


class Agents(Meta, frozen=True):
    """What some agents are. This reply never leaves the agent that makes it."""

    has_consul: bool = False
    has_older: bool = False
    """Whether one is lictor before 0.9."""


class AgentsOfNodes(Dependency[Agents], frozen=True):
    """The agents that configure the proxies of some nodes. This agent answers, from the members."""

    poll = 5.0
    is_of_catalog = True
    nodes: tuple[str, ...]
    datacenter: str

    def request(self) -> Query:
        return Query()

    def extract(self, reply: Agents) -> Agents:
        return reply


def find_agents(draft: Draft, service: ServiceRef) -> Agents | None:
    """Return what configures the proxies and terminating gateways of a local service; None if that is unknown."""
    nodes = draft.require(ProxyNodes(service.name, draft.datacenter, namespace=service.namespace))
    if nodes is None:
        return None
    return draft.require(AgentsOfNodes(nodes, draft.datacenter)) if nodes else Agents()
