"""Queries about gateways: the services behind one, and the gateways in front of a service."""

from collections.abc import Iterable

import msgspec

from mesh.chains import protocol_of
from model.kinds import EntryKind, ServiceKind
from model.store.watches import Watch
from model.structs.catalog import GatewayService, ServiceRef
from server.state.catalog_tables import Instance
from server.state.store import Store


def _depends_on_protocol(row: GatewayService) -> bool:
    return row.from_wildcard and row.gateway_kind == ServiceKind.INGRESS_GATEWAY


def _protocols_index(store: Store, rows: Iterable[GatewayService]) -> int:
    """Return the index of the entries that decide which of some links are valid; 0 if all always are."""
    namespaces = {row.service.namespace for row in rows if _depends_on_protocol(row)}
    return store.config_entries.index_in(*namespaces) if namespaces else 0


def _protocol_matches(store: Store, row: GatewayService, watch: Watch | None) -> bool:
    """Return whether a link is valid: a wildcard listener accepts only services with its protocol."""
    if not _depends_on_protocol(row):
        return True
    return protocol_of(store.config_entries.lookup(watch), row.service.name, "", row.service.namespace) == row.protocol


def services_behind(store: Store, gateway: ServiceRef, watch: Watch | None) -> tuple[list[GatewayService], int]:
    """Return the services behind a gateway, sorted without regard to case, and the index to wait from."""
    rows, index = store.gateways.list_services(gateway, watch)
    rows = sorted(rows, key=lambda row: (row.service.namespace, row.service.name.lower()))
    return [row for row in rows if _protocol_matches(store, row, watch)], max(index, _protocols_index(store, rows))


def connect_instances(
    store: Store, service: ServiceRef, watch: Watch | None, peer: str = ""
) -> tuple[list[Instance], int]:
    """Return the mesh endpoints of a service: its proxies, its native instances, and its terminating gateways.

    A service that was imported from a `peer` is reached through that peer's gateways.
    """
    if peer:
        return store.catalog.for_peer(peer.lower()).within(service.namespace).connect_instances(service.name, watch)
    instances, index = store.catalog.within(service.namespace).connect_instances(service.name, watch)
    for gateway in store.gateways.terminating_gateways(service, watch):
        rows, gateway_index = store.catalog.within(gateway.namespace).service_instances(gateway.name, watch)
        instances = instances + [row for row in rows if row.service.kind == ServiceKind.TERMINATING_GATEWAY]
        index = max(index, gateway_index)
    return instances, max(index, store.gateways.index_in(service.namespace))  # A removed link has no index.


def ingress_instances(store: Store, service: ServiceRef, watch: Watch | None) -> tuple[list[Instance], int]:
    """Return the instances of a service's ingress gateways, each once, and the index to wait from."""
    links = [
        row for row in store.gateways.list_gateways(service, watch) if row.gateway_kind == ServiceKind.INGRESS_GATEWAY
    ]
    index = max(store.gateways.index_in(service.namespace), _protocols_index(store, links))
    instances: list[Instance] = []
    for gateway in dict.fromkeys(row.gateway for row in links if _protocol_matches(store, row, watch)):
        rows, gateway_index = store.catalog.within(gateway.namespace).service_instances(gateway.name, watch)
        instances.extend(row for row in rows if row.service.kind == ServiceKind.INGRESS_GATEWAY)
        index = max(index, gateway_index)
    return instances, index


def api_gateway_instances(store: Store, service: ServiceRef, watch: Watch | None) -> tuple[list[Instance], int]:
    """Return the instances of the API gateways whose routes lead to a service, and the index to wait from.

    Each has the port of a listener with such a route, and appears once per such listener.
    """
    entries, index = store.config_entries.gateways_into(service.namespace, watch)
    instances: list[Instance] = []
    for bound in entries:
        routes = bound.routes_to(service.name, service.namespace)
        if not routes:
            continue
        gateway, gateway_index = store.config_entries.get(EntryKind.API_GATEWAY, bound.name, watch, bound.namespace)
        index = max(index, gateway_index)
        if gateway is None:
            continue
        names = {item.name for item in bound.listeners or () if not set(routes).isdisjoint(item.routes or ())}
        ports = sorted({listener.port for listener in gateway.listeners or () if listener.name in names})
        rows, gateway_index = store.catalog.within(bound.namespace).service_instances(bound.name, watch)
        index = max(index, gateway_index)
        instances += [
            msgspec.structs.replace(row, service=msgspec.structs.replace(row.service, port=port))
            for row in rows
            if row.service.kind == EntryKind.API_GATEWAY
            for port in ports
        ]
    return instances, index
