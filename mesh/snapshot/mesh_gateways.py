"""The mesh gateways through which proxies reach other datacenters and peers."""

from collections.abc import Sequence

import msgspec

from mesh.requests import Part
from mesh.services.stopped_agents import ignore_stopping
from mesh.snapshot.dependencies import Dependency, Instances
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


class FederatedGateways(Dependency[tuple[RemoteGateways, ...]], frozen=True):
    """The mesh gateways of every datacenter. The local servers have them without querying remote ones."""

    method = "FederationState.ListMeshGateways"
    is_optional = True

    datacenter: str

    def request(self) -> Query:
        return DCSpecificRequest(datacenter=self.datacenter)

    def extract(self, reply: DatacenterIndexedCheckServiceNodes) -> tuple[RemoteGateways, ...]:
        result = []
        for datacenter, rows in sorted((reply.datacenter_nodes or {}).items()):
            to_services = _choose_gateways(rows or (), wan=True)
            to_servers = _choose_gateways([row for row in rows or () if exposes_servers(row.service)], wan=True)
            result.append(RemoteGateways(datacenter, to_services.endpoints, to_servers.endpoints))
        return tuple(result)


def through_gateways(draft: Draft, instances: Instances, datacenter: str) -> Instances:
    """Return remote instances with the endpoints of a datacenter's gateways instead of their own."""
    gateways = draft.instances(Gateways(datacenter, wan=datacenter != draft.datacenter))
    is_last_resort = instances.is_last_resort or gateways.is_last_resort
    return msgspec.structs.replace(instances, endpoints=gateways.endpoints, is_last_resort=is_last_resort)
