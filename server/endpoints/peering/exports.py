"""Internal: the services that this cluster exports to peers, and those that it imports from them."""

from collections.abc import Iterable

from mesh.exports import EXPORTS, NEVER_EXPORTED, WILDCARD, list_exported_services
from model.errors import RpcError
from model.store.watches import Watch
from model.structs.catalog import ServiceRef
from model.structs.catalog_rpc import (
    DCSpecificRequest,
    IndexedExportedServiceList,
    IndexedServiceList,
    ServiceDumpRequest,
)
from model.structs.config_entries import ExportedServicesConfigEntry
from model.structs.peering import (
    ImportedService,
    IndexedExportedServices,
    IndexedImportedServices,
    ResolvedExportedService,
    ServiceConsumers,
)
from server.query.authorizer import Authorizer, authorizer
from server.query.context import Context
from server.query.registry import read
from server.query.selection import Selection

PROXY_SUFFIX = "-sidecar-proxy"
"""The suffix of the name under which a service's proxies, or the gateways in front of it, are exported."""


@read("Internal.ExportedServices")
def resolved_exports(context: Context, args: DCSpecificRequest, watch: Watch | None) -> Selection:
    """Return the exported services with their consumers, and with the services for which a wildcard stands."""
    store, authz = context.fsm.store, authorizer(context, args)
    _require_mesh_or_operator(authz)
    entry, index = store.config_entries.get(*EXPORTS, watch)
    services, changed = store.catalog.service_names(watch)
    return Selection(
        authz,
        resolve_exports(entry, services),
        lambda _: True,
        lambda rows, _: IndexedExportedServices(services=rows, index=max(index, changed)),
        kind=ResolvedExportedService,
        expression=args.filter,
    )


def resolve_exports(
    entry: ExportedServicesConfigEntry | None, services: Iterable[str]
) -> list[ResolvedExportedService]:
    """Return the services that an entry exports, by name; `services` are those for which a wildcard stands."""
    consumers: dict[str, tuple[set[str], set[str]]] = {}
    wildcard_services = [name for name in services if name not in NEVER_EXPORTED]
    for exported in (entry.services if entry is not None else None) or ():
        for name in wildcard_services if exported.name == WILDCARD else (exported.name,):
            peers, partitions = consumers.setdefault(name, (set(), set()))
            peers.update(consumer.peer for consumer in exported.consumers or () if consumer.peer)
            partitions.update(consumer.partition for consumer in exported.consumers or () if consumer.partition)
    return [
        ResolvedExportedService(name, ServiceConsumers(sorted(peers) or None, sorted(partitions) or None))
        for name, (peers, partitions) in sorted(consumers.items())
    ]


@read("Internal.ImportedServices")
def imported_services(context: Context, args: DCSpecificRequest, watch: Watch | None) -> Selection:
    """Return the services that peers export to this cluster, once their instances have arrived."""
    store, authz = context.fsm.store, authorizer(context, args)
    _require_mesh_or_operator(authz)
    peerings, index = store.peerings.list_all(watch)
    rows = []
    for peering in peerings:
        names, changed = store.catalog.for_peer(peering.name).service_names(watch)
        index = max(index, changed)
        rows += [(name, peering.name) for name in {name.removesuffix(PROXY_SUFFIX) for name in names}]
    return Selection(
        authz,
        [ImportedService(*row) for row in sorted(rows)],
        lambda _: True,
        lambda rows, _: IndexedImportedServices(services=rows, index=index),
        kind=ImportedService,
        expression=args.filter,
    )


def _require_mesh_or_operator(authz: Authorizer) -> None:
    if not authz.allowed("operator", "read"):
        authz.require("mesh", "read")


@read("Internal.ExportedServicesForPeer")
def exported_services(context: Context, args: ServiceDumpRequest, watch: Watch | None) -> IndexedServiceList:
    """Return the services that are exported to a peer."""
    store, authz = context.fsm.store, authorizer(context, args)
    if not args.peer_name:
        raise RpcError("must provide PeerName")
    if store.peerings.find_by_name(args.peer_name, watch) is None:
        return IndexedServiceList(services=[])
    entry, index = store.config_entries.get(*EXPORTS, watch)
    services, changed = store.catalog.service_names(watch)
    names = list_exported_services(entry, args.peer_name, services)
    seen = [ServiceRef(name=name) for name in names if authz.service_read(name)]
    hidden = len(seen) < len(names)
    return IndexedServiceList(services=seen, index=max(index, changed), results_filtered_by_acls=hidden)


@read("Internal.ExportedPeeredServices")
def exported_services_by_peer(
    context: Context, args: DCSpecificRequest, watch: Watch | None
) -> IndexedExportedServiceList:
    """Return the exported services by peer; mesh gateways of Consul's client agents need them."""
    store, authz = context.fsm.store, authorizer(context, args)
    peerings, index = store.peerings.list_all(watch)
    entry, exports_index = store.config_entries.get(*EXPORTS, watch)
    services, changed = store.catalog.service_names(watch)
    exports = {peering.name: list_exported_services(entry, peering.name, services) for peering in peerings}
    seen: dict[str, list[ServiceRef] | None] = {}
    for peer, names in exports.items():
        if readable := [ServiceRef(name=name) for name in names if authz.service_read(name)]:
            seen[peer] = readable
    hidden = sum(map(len, exports.values())) > sum(len(names or ()) for names in seen.values())
    return IndexedExportedServiceList(
        services=seen, index=max(index, exports_index, changed), results_filtered_by_acls=hidden
    )
