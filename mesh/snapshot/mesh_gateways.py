"""The mesh gateways through which proxies reach other datacenters and peers."""

from collections.abc import Iterator, Sequence

import msgspec

from mesh.requests import Part
from mesh.services.stopped_agents import ignore_stopping
from mesh.snapshot.dependencies import Datacenters, Dependency, Instances
from mesh.snapshot.draft import Draft
from mesh.snapshot.endpoints import endpoints_of, exposes_servers, failing_endpoints
from mesh.snapshot.parts import Endpoint
from model.kinds import ServiceKind
from model.structs.base import Query
from model.structs.catalog import CheckServiceNode
from model.structs.catalog_rpc import (
    DatacenterIndexedCheckServiceNodes,
    DCSpecificRequest,
    IndexedNodesWithGateways,
    ServiceDumpRequest,
)


def _choose_gateways(rows: Sequence[CheckServiceNode], wan: bool) -> Instances:
    """Return the healthy gateways, or else those that are not in maintenance: only their checks may be broken."""
    healthy = endpoints_of(rows, wan)
    chosen = healthy or endpoints_of(ignore_stopping(rows), wan) or failing_endpoints(rows, wan)
    endpoints = tuple(Endpoint(item.address, item.port, item.weight) for item in chosen)
    return Instances(endpoints, is_last_resort=chosen != healthy)


class Gateways(Dependency[Instances], frozen=True):
    """The mesh gateways of a datacenter that get calls; `wan` as for `Endpoints`."""

    method = "Internal.ServiceDump"
    is_of_catalog = True

    datacenter: str
    wan: bool = False

    def request(self) -> Query:
        kind = ServiceKind.MESH_GATEWAY
        return ServiceDumpRequest(service_kind=kind, use_service_kind=True, datacenter=self.datacenter)

    def extract(self, reply: IndexedNodesWithGateways) -> Instances:
        return _choose_gateways(reply.nodes or (), self.wan)


class RemoteGateways(Part, frozen=True):
    """A datacenter's mesh gateways by WAN address: those that get calls to services, and to its servers."""

    datacenter: str
    all: tuple[Endpoint, ...] | None = ()
    to_servers: tuple[Endpoint, ...] | None = ()
    index: int = 0
    """That of the latest registration among them, in their own datacenter's log."""


def _describe_gateways(datacenter: str, rows: Sequence[CheckServiceNode]) -> RemoteGateways:
    to_services = _choose_gateways(rows, wan=True)
    to_servers = _choose_gateways([row for row in rows if exposes_servers(row.service)], wan=True)
    index = max((row.service.modify_index for row in rows if row.service is not None), default=0)
    return RemoteGateways(datacenter, to_services.endpoints, to_servers.endpoints, index)


class RegisteredGateways(Dependency[RemoteGateways], frozen=True):
    """The mesh gateways of another datacenter, as its own catalog has them."""

    method = Gateways.method
    datacenter: str

    def request(self) -> Query:
        return Gateways(self.datacenter).request()

    def extract(self, reply: IndexedNodesWithGateways) -> RemoteGateways:
        return _describe_gateways(self.datacenter, reply.nodes or ())


class FederatedGateways(Dependency[tuple[RemoteGateways, ...]], frozen=True):
    """The mesh gateways of every datacenter. The local servers have them without querying remote ones."""

    method = "FederationState.ListMeshGateways"
    is_optional = True

    datacenter: str

    def request(self) -> Query:
        return DCSpecificRequest(datacenter=self.datacenter)

    def extract(self, reply: DatacenterIndexedCheckServiceNodes) -> tuple[RemoteGateways, ...]:
        states = sorted((reply.datacenter_nodes or {}).items())
        return tuple(_describe_gateways(datacenter, rows or ()) for datacenter, rows in states)


def find_federated_gateways(draft: Draft) -> Iterator[RemoteGateways]:
    """Yield the gateways of the other datacenters, for a gateway that leads to their servers.

    Federation states change only while the primary datacenter is up, so each datacenter is asked as well. Its reply is
    not awaited, since it may have to pass this gateway.
    """
    states = {state.datacenter: state for state in draft.require(FederatedGateways(draft.datacenter)) or ()}
    for datacenter in sorted({*states, *(draft.request(Datacenters()) or ())} - {draft.datacenter}):
        state, registered = states.get(datacenter), draft.request(RegisteredGateways(datacenter))
        if registered is not None and registered.all and (state is None or registered.index >= state.index):
            # A rebuilt datacenter has lower indexes. Only the gateways of its state then lead to a newer reply.
            known = (*(registered.to_servers or ()), *((state.to_servers or ()) if state is not None else ()))
            by_address = {(endpoint.address, endpoint.port): endpoint for endpoint in known}
            yield msgspec.structs.replace(registered, to_servers=tuple(by_address.values()))
        elif state is not None:
            yield state


def through_gateways(draft: Draft, instances: Instances, datacenter: str) -> Instances:
    """Return remote instances with the endpoints of a datacenter's gateways instead of their own."""
    gateways = draft.instances(Gateways(datacenter, wan=datacenter != draft.datacenter))
    is_last_resort = instances.is_last_resort or gateways.is_last_resort
    return msgspec.structs.replace(instances, endpoints=gateways.endpoints, is_last_resort=is_last_resort)
