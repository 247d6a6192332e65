"""Internal: the services that this cluster exports to peers, and those that it imports from them."""

from collections.abc import Container
from typing import NamedTuple

import msgspec

from mesh.chains import compile_chain
from mesh.exports import EXPORTS, Exports, consuming_peers, exported_to, resolve_exports, without_namespaces
from mesh.lookup import Lookup
from mesh.peer_targets import calling_peers, find_peer_target, find_relay_targets, is_relayed, may_be_relayed
from mesh.sameness import expand_exports
from model.errors import RpcError
from model.feature_gates import FULL_EXPORTS
from model.kinds import ROUTING_KINDS, ServiceKind
from model.namespaces import ANY_NAMESPACE, Stored, stored
from model.store import topics
from model.store.watches import Watch
from model.structs.catalog import ServiceRef
from model.structs.catalog_rpc import (
    DCSpecificRequest,
    IndexedExportedServiceList,
    IndexedServiceList,
    ServiceDumpRequest,
)
from model.structs.config_entries import ExportedServicesConfigEntry
from model.structs.config_rpc import kind_of
from model.structs.discovery_chain import CompiledDiscoveryChain
from model.structs.peering import (
    ImportedService,
    IndexedExportedServices,
    IndexedImportedServices,
    ResolvedExportedService,
    ServiceConsumers,
)
from server.endpoints.mesh.gateways import connect_instances
from server.query.authorizer import Authorizer, authorizer, is_foreign, scope
from server.query.context import Context
from server.query.registry import read
from server.query.selection import Selection
from server.state.feature_gates import gates_index, is_enabled
from server.state.store import Store

PROXY_SUFFIX = "-sidecar-proxy"
"""The suffix of the name under which a service's proxies, or the gateways in front of it, are exported."""


def effective_exports(
    store: Store, watch: Watch | None, namespace: Stored = ANY_NAMESPACE
) -> tuple[ExportedServicesConfigEntry | None, int]:
    """Return the exported-services entry as it applies now to a namespace or to all, and the index to wait from.

    It has peers in place of sameness groups, and nothing of namespaces that do not exist or are being deleted.
    """
    entries = store.config_entries
    written, index = entries.get(*EXPORTS, watch)
    entry = expand_exports(written, entries.lookup(watch))
    if entry is not written:
        index = entries.index_in()
    if entry is None or not any(stored(service.namespace) for service in entry.services or ()):
        return entry, index
    if store.namespaces.enabled and namespace != ANY_NAMESPACE:
        _, changed = store.namespaces.get(namespace, watch)
        own = [
            service
            for service in entry.services or ()
            if stored(service.namespace) in (namespace, ANY_NAMESPACE) and store.namespaces.is_writable(namespace)
        ]
        return msgspec.structs.replace(entry, services=own), max(index, changed)
    namespaces, changed = store.namespaces.list_all(watch)
    if not store.namespaces.enabled:
        return without_namespaces(entry), index
    existing = {ANY_NAMESPACE, *(stored(row.name) for row in namespaces if row.deleted_at is None)}
    services = [service for service in entry.services or () if stored(service.namespace) in existing]
    return msgspec.structs.replace(entry, services=services), max(index, changed)


def list_exports(
    store: Store, watch: Watch | None, peer: str = "", within: Stored = ANY_NAMESPACE
) -> tuple[Exports, int]:
    """Return the exports of a namespace or of all, to a `peer` or to all, and the index to wait from."""
    entry, index = effective_exports(store, watch, within)
    indexes = [index, store.catalog.service_names(watch)[1]]

    def find_services(namespace: Stored) -> list[ServiceRef]:
        place = within if namespace == ANY_NAMESPACE else namespace
        services, changed = _list_services(store, "", place, watch)
        indexes.extend((changed, gates_index(store)))
        services = [service for service in services if _matches_wildcard(store, service)]
        for kind in ROUTING_KINDS if is_enabled(store, FULL_EXPORTS, watch) else ():  # These need no instances.
            entries, changed = store.config_entries.list_kind(kind, watch, place)
            indexes.append(changed)
            services += (ServiceRef(entry.name, entry.namespace) for entry in entries)
        return [service for service in services if not _is_being_deleted(store, service.namespace)]

    exports = resolve_exports(entry, find_services, peer)
    return exports, max(indexes)


class Callers(NamedTuple):
    """The peers that may connect to a service, those whose requests are relayed to it, and the index to wait from."""

    direct: set[str]
    relayed: set[str]
    at_further_ports: set[str]
    """The peers that may connect only to the named ports other than the default one, to which no routes apply."""
    exports: ExportedServicesConfigEntry | None
    """The entry as it applies to the service's namespace."""
    last_index: int


def find_callers(store: Store, service: ServiceRef, datacenter: str, watch: Watch | None) -> Callers:
    """Return the peers that may call a service, by its name or by one that leads to it."""
    entries, namespace = store.config_entries, service.namespace
    exports, index = effective_exports(store, watch, namespace)
    index = max(index, gates_index(store))
    if exports is None or not is_enabled(store, FULL_EXPORTS, watch):
        return Callers(consuming_peers(exports, service), set(), set(), exports, index)
    if watch is not None:
        for kind in ROUTING_KINDS:
            watch.track(*topics.tracked_in(namespace, topics.entries_of_kind(kind)))
    direct, relayed, at_further_ports, visited = set[str](), set[str](), set[str](), {namespace}
    lookup = entries.lookup(watch, visited)
    if store.namespaces.enabled:  # Routes of other namespaces may lead to an exported service, but must wake no read.
        relayed = consuming_peers(exports, service)
    for name in list_aliases(store, service):
        if name.namespace != namespace or not (peers := consuming_peers(exports, name)):
            continue
        connecting = direct
        if (chain := find_relayed_chain(name, lookup, datacenter)) is not None:
            # On the way back to direct calls, gateways relay to the exported service itself.
            if name == service or any(target.service_ref == service for target in find_relay_targets(chain, exports)):
                relayed |= peers
            has_further_ports, changed = _has_further_ports(store, service, watch)
            index = max(index, changed)
            if not has_further_ports:
                continue  # Only calls to further ports bypass the routes.
            connecting = at_further_ports
        target = find_peer_target(name, lookup, datacenter)
        if service in (name, target.service):
            connecting.update(peers if name == service else calling_peers(exports, name, target))
    return Callers(direct, relayed, at_further_ports - direct, exports, max(index, entries.index_in(*visited)))


def _has_further_ports(store: Store, service: ServiceRef, watch: Watch | None) -> tuple[bool, int]:
    """Return whether a sidecar or a terminating gateway leads to several ports of a service, and the index."""
    proxies, index = connect_instances(store, service, watch)
    ports = [row.service.proxy.local_service_ports for row in proxies]
    if any(row.service.kind == ServiceKind.TERMINATING_GATEWAY for row in proxies):
        instances, changed = store.catalog.within(service.namespace).service_instances(service.name, watch)
        ports += (row.service.ports for row in instances)
        index = max(index, changed)
    return any(len(item or ()) > 1 for item in ports), index


def list_aliases(store: Store, service: ServiceRef) -> set[ServiceRef]:
    """Return a service, and those whose chains may lead to it."""
    leading = store.config_entries.leading_to(service)
    return {service, *(ServiceRef(item.name, item.namespace) for item in leading if kind_of(item) in ROUTING_KINDS)}


def find_relayed_chain(service: ServiceRef, lookup: Lookup, datacenter: str) -> CompiledDiscoveryChain | None:
    """Return the chain of a service if mesh gateways relay it while it is exported."""
    try:
        chain = compile_chain(service, lookup, datacenter) if may_be_relayed(service, lookup) else None
    except RpcError:
        return None
    return chain if chain is not None and is_relayed(chain) else None


def _matches_wildcard(store: Store, service: ServiceRef) -> bool:
    """Return whether `*` exports a name of the catalog: not that of proxies or gateways, which peers never see."""
    catalog = store.catalog.within(service.namespace)
    return catalog.has_instances("", service.name) or catalog.is_in_mesh(service.name)


def _is_being_deleted(store: Store, namespace: Stored) -> bool:
    row = store.namespaces.rows.get(namespace)
    return row is not None and row.deleted_at is not None


def _list_services(store: Store, peer: str, namespace: Stored, watch: Watch | None) -> tuple[list[ServiceRef], int]:
    """Return our own services, or those of a peer, in a namespace or in all, and the index to wait from."""
    catalog = store.catalog.for_peer(peer)
    if watch is not None:  # Not the catalog's own list across namespaces: every change of a check would wake it.
        watch.track(*topics.tracked_in(namespace, topics.SERVICES))
    services, index = list[ServiceRef](), 0
    for within in (catalog.namespace, *catalog.others) if namespace == ANY_NAMESPACE else (namespace,):
        names, changed = catalog.within(within).service_names()
        services += [ServiceRef(name, within) for name in names]
        index = max(index, changed)
    return services, index


def _can_list(authz: Authorizer, row: ResolvedExportedService | ImportedService) -> bool:
    """Return whether a token that may read the mesh's settings sees a row: they do not extend to other namespaces."""
    return not row.namespace or authz.within(row.namespace).service_read(row.service)


def _may_hide(context: Context, authz: Authorizer) -> bool:
    """Return whether `_can_list` may hide rows; the flag must not tell whether other namespaces have any."""
    return context.fsm.store.namespaces.enabled and not authz.within(ANY_NAMESPACE).allowed_every("service", "read")


@read("Internal.ExportedServices")
def resolved_exports(context: Context, args: DCSpecificRequest, watch: Watch | None) -> Selection:
    """Return the exported services of all namespaces with their consumers; wildcards and groups are resolved."""
    authz = authorizer(context, args)
    _require_mesh_or_operator(authz)
    exports, index = list_exports(context.fsm.store, watch)
    rows = []
    for service, consumers in exports.items():
        peers = sorted({consumer.peer for consumer in consumers} - {""})
        partitions = sorted({consumer.partition for consumer in consumers} - {""})
        names = ServiceConsumers(peers or None, partitions or None)
        rows.append(ResolvedExportedService(service.name, names, service.namespace))
    return Selection(
        authz,
        rows,
        lambda row: _can_list(authz, row),
        lambda seen, _: IndexedExportedServices(
            services=seen, index=index, results_filtered_by_acls=_may_hide(context, authz)
        ),
        kind=ResolvedExportedService,
        expression=args.filter,
    )


@read("Internal.ImportedServices")
def imported_services(context: Context, args: DCSpecificRequest, watch: Watch | None) -> Selection:
    """Return the services of all namespaces that peers export to this cluster, once their instances have arrived."""
    store, authz = context.fsm.store, authorizer(context, args)
    _require_mesh_or_operator(authz)
    peerings, index = store.peerings.list_all(watch)
    rows: set[tuple[Stored, str, str]] = set()
    for peering in peerings:
        services, changed = _list_services(store, peering.name, ANY_NAMESPACE, watch)
        index = max(index, changed)
        rows.update((service.namespace, service.name.removesuffix(PROXY_SUFFIX), peering.name) for service in services)
    return Selection(
        authz,
        [ImportedService(name, peer, namespace) for namespace, name, peer in sorted(rows)],
        lambda row: _can_list(authz, row),
        lambda seen, _: IndexedImportedServices(
            services=seen, index=index, results_filtered_by_acls=_may_hide(context, authz)
        ),
        kind=ImportedService,
        expression=args.filter,
    )


def _require_mesh_or_operator(authz: Authorizer) -> None:
    if not authz.allowed("operator", "read"):
        authz.require("mesh", "read")


def _select_readable(
    authz: Authorizer, namespace: Stored, services: list[ServiceRef], known: Container[ServiceRef] = ()
) -> tuple[list[ServiceRef], bool]:
    """Return the readable or `known` services of a namespace, or of all, and whether there may be others."""
    requested = [service for service in services if namespace in (service.namespace, ANY_NAMESPACE)]
    seen = [row for row in requested if row in known or authz.within(row.namespace).service_read(row.name)]
    if is_foreign(namespace, authz):
        return seen, not authz.allowed_every("service", "read")
    return seen, len(seen) < len(requested)


@read("Internal.ExportedServicesForPeer")
def exported_services(context: Context, args: ServiceDumpRequest, watch: Watch | None) -> IndexedServiceList:
    """Return the services of a namespace, or of all, that are exported to a peer."""
    store = context.fsm.store
    namespace, authz = scope(context, args, args.namespace, may_be_any=True)
    if not args.peer_name:
        raise RpcError("must provide PeerName")
    if store.peerings.find_by_name(args.peer_name, watch) is None:
        return IndexedServiceList(services=[])
    exports, index = list_exports(store, watch, args.peer_name, namespace)
    named: Exports = {}
    if authorizer(context, args).allowed("mesh", "write"):  # It may read these names in the entry, too.
        named = resolve_exports(effective_exports(store, watch, namespace)[0], lambda _: [], args.peer_name)
    seen, hidden = _select_readable(authz, namespace, list(exports), named)
    return IndexedServiceList(services=seen, index=index, results_filtered_by_acls=hidden)


@read("Internal.ExportedPeeredServices")
def exported_services_by_peer(
    context: Context, args: DCSpecificRequest, watch: Watch | None
) -> IndexedExportedServiceList:
    """Return the exported services of a namespace, or of all, by peer; mesh gateways need them."""
    store = context.fsm.store
    namespace, authz = scope(context, args, args.namespace, may_be_any=True)
    peerings, index = store.peerings.list_all(watch)
    exports, changed = list_exports(store, watch, within=namespace)
    by_peer = {row.name: _select_readable(authz, namespace, exported_to(exports, row.name)) for row in peerings}
    return IndexedExportedServiceList(
        services={peer: seen for peer, (seen, _) in by_peer.items() if seen},
        index=max(index, changed),
        results_filtered_by_acls=any(hidden for _, hidden in by_peer.values()),
    )
