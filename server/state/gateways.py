"""Gateway services: the links between gateways and the services behind them.

Derived from the gateways' entries and from the catalog, so never in a snapshot; a table, since a link records when
it was created and when it changed.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from mesh.gateways.links import WILDCARD, compose_links, linked_namespaces
from model.kinds import LINKING_KINDS, EntryKind
from model.names import SERVERS_SERVICE, EntryKey, ServiceName
from model.namespaces import ANY_NAMESPACE, Stored
from model.store import topics
from model.store.row_keys import (
    LinkKey,
    link_key,
    name_in_namespace,
)
from model.store.tables import NAMESPACE_EXTINCTION, Indexes, Journal, Table, namespace_prefix
from model.store.watches import Watch
from model.structs.catalog import GatewayService, ServiceRef, referred_service
from model.structs.config_entries import TerminatingGatewayConfigEntry
from server.state.catalog import Catalog
from server.state.config_entries import ConfigEntries

INDEX = "gateway-services"
DESTINATION = "destination"
_SERVERS = ServiceRef(SERVERS_SERVICE)


class Gateways:
    """The links between gateways and services, which follow changes of `catalog` and `entries`."""

    def __init__(self, journal: Journal, indexes: Indexes, catalog: Catalog, entries: ConfigEntries) -> None:
        self._journal = journal
        self._indexes = indexes
        self._catalog = catalog
        self._entries = entries
        self.rows: Table[LinkKey, GatewayService] = Table(
            journal, lambda row: link_key(row.gateway, row.service, row.port)
        )
        self._by_gateway = self.rows.add_index(lambda row: (row.gateway,))
        self._by_service = self.rows.add_index(lambda row: (name_in_namespace(row.service),))
        catalog.hooks.on_service_change.append(self._on_service_change)
        entries.on_change.append(self._on_entry_change)

    def list_services(self, gateway: ServiceRef, watch: Watch | None = None) -> tuple[list[GatewayService], int]:
        """Return the services behind a gateway, and the index to wait from."""
        _track_links(watch, gateway)
        return self._by_gateway.find(gateway), self.index_in(gateway.namespace)

    def list_gateways(self, service: ServiceRef, watch: Watch | None = None) -> list[GatewayService]:
        """Return the gateways in front of a service."""
        _track_links(watch, service)
        return self._by_service.find(name_in_namespace(service))

    def terminating_gateways(self, service: ServiceRef, watch: Watch | None) -> list[ServiceRef]:
        """Return the terminating gateways of a service, each once: a wildcard links each spelling of its name."""
        links = self.list_gateways(service, watch)
        return list(dict.fromkeys(row.gateway for row in links if row.gateway_kind == EntryKind.TERMINATING_GATEWAY))

    def index_in(self, namespace: Stored, watch: Watch | None = None) -> int:
        """Return when a link from or to a namespace last changed; for "*", any link."""
        if watch is not None:
            watch.track(*topics.tracked_in(namespace, topics.GATEWAY_LINKS))
        if not namespace:
            return self._indexes.get(INDEX)
        index = self._indexes.get(namespace_prefix(namespace) + INDEX) or self._indexes.get(NAMESPACE_EXTINCTION)
        return max(index, self._indexes.get(INDEX)) if namespace == ANY_NAMESPACE else index

    def rebuild(self) -> None:
        """Rebuild all links after a restore; they get the indexes of their sources."""
        for kind in LINKING_KINDS:
            for entry in self._entries.list_kind(kind, namespace=ANY_NAMESPACE)[0]:
                self._replace_links(
                    entry.modify_index, ServiceRef(entry.name, entry.namespace), self._compute_links(entry)
                )
                for row in self._by_gateway.find(ServiceRef(entry.name, entry.namespace)):
                    if not row.service_kind and self._appeared_after(row.service, entry.create_index):
                        self.rows.put(msgspec.structs.replace(row, service_kind="service"))
        for entry in self._entries.list_kind(EntryKind.SERVICE_DEFAULTS, namespace=ANY_NAMESPACE)[0]:
            self._label_destination(entry.modify_index, ServiceRef(entry.name, entry.namespace))

    def _appeared_after(self, service: ServiceRef, index: int) -> bool:
        """Return whether a service appeared after its gateway: then the link was labelled with its kind."""
        instances = self._catalog.within(service.namespace).named_instances("", service.name)
        return any(instance.service.create_index > index for instance in instances)

    def _on_entry_change(self, index: int, key: EntryKey) -> None:
        subject = ServiceRef(key.name, key.namespace)
        if key.kind == EntryKind.SERVICE_DEFAULTS:
            self._mark_changed(index, self._link_destination(index, subject) + self._label_destination(index, subject))
        if key.kind not in LINKING_KINDS:
            return
        entry = self._entries.rows.get(key)
        if entry is None and any(self._entries.rows.get(key._replace(kind=kind)) for kind in LINKING_KINDS):
            return  # The links are those of the other kind's gateway with this name.
        new_links = self._compute_links(entry) if entry is not None else []
        self._mark_changed(index, self._replace_links(index, subject, new_links))

    def _compute_links(self, entry: Any) -> list[GatewayService]:
        """Return the links of a gateway; those that a terminating gateway names explicitly get their kind at once."""
        namespaces = linked_namespaces(entry)
        is_terminating = isinstance(entry, TerminatingGatewayConfigEntry)
        destinations = self._external_destinations(namespaces) if is_terminating else set()
        candidates = sorted(self._plain_services(namespaces) | destinations, key=msgspec.structs.astuple)
        return [
            msgspec.structs.replace(row, service_kind=self._kind_of(row.service))
            if is_terminating and (not row.from_wildcard or row.service in destinations)
            else row
            for row in compose_links(entry, [item for item in candidates if self._suits(entry, item)])
        ]

    def _gateways_over(self, namespace: Stored, kind: str) -> list[Any]:
        """Return the entries of a kind of gateway that may link to services of a namespace."""
        entries, _ = self._entries.list_kind(kind, namespace=ANY_NAMESPACE)
        wanted = {namespace, ANY_NAMESPACE}
        return [entry for entry in entries if entry.namespace == namespace or wanted & linked_namespaces(entry)]

    def _on_service_change(self, index: int, service: ServiceRef) -> None:
        """Update the links of a service that appeared, vanished, or entered or left the mesh."""
        for kind in LINKING_KINDS:
            for entry in self._gateways_over(service.namespace, kind):
                kind_now = self._kind_of(service)
                is_covered = kind_now == "service" or (
                    kind_now == DESTINATION and kind == EntryKind.TERMINATING_GATEWAY
                )
                self._mark_changed(
                    index, self._relink(index, entry, service, is_covered and service != _SERVERS, kind_now)
                )

    def _relink(self, index: int, entry: Any, service: ServiceRef, is_covered: bool, kind: str) -> list[GatewayService]:
        """Replace a gateway's links to one service, which wildcards may cover or not; return those that changed."""
        links = compose_links(entry, [service] if is_covered and self._suits(entry, service) else [])
        new_links = [msgspec.structs.replace(row, service_kind=kind) for row in links if row.service == service]
        return self._replace_links(index, ServiceRef(entry.name, entry.namespace), new_links, service)

    def _replace_links(
        self, index: int, gateway: ServiceRef, new_links: Iterable[GatewayService], service: ServiceRef | None = None
    ) -> list[GatewayService]:
        """Replace the links of a gateway (and of one service, if named); return those that changed."""
        existing = {self.rows.key_of(row): row for row in self._by_gateway.find(gateway)}
        changed = []
        for row in new_links:
            old = existing.pop(self.rows.key_of(row), None)
            if old is None:
                self.rows.put(msgspec.structs.replace(row, create_index=index, modify_index=index))
                changed.append(row)
                continue
            kind = row.service_kind if service is not None or row.service_kind else old.service_kind
            row = msgspec.structs.replace(
                row, service_kind=kind, create_index=old.create_index, modify_index=old.modify_index
            )
            if row != old:
                self.rows.put(msgspec.structs.replace(row, modify_index=index))
                changed.append(row)
        for key, row in existing.items():
            if service is None or row.service == service:
                self.rows.delete(key)
                changed.append(row)
        return changed

    def _mark_changed(self, index: int, links: list[GatewayService]) -> None:
        ends = {end for row in links for end in (row.gateway, row.service)}
        for end in ends:
            self._journal.touch(*topics.touched_in(end.namespace, topics.gateway_links(ServiceName(end.name))))
        for namespace in {end.namespace for end in ends}:
            parts = [namespace_prefix(name) + INDEX for name in (namespace, ANY_NAMESPACE)] if namespace else [INDEX]
            self._indexes.set(index, *parts)
            self._journal.touch(*topics.touched_in(namespace, topics.GATEWAY_LINKS))

    def _is_registered(self, service: ServiceRef) -> bool:
        return self._catalog.within(service.namespace).has_instances("", service.name)

    def _suits(self, entry: Any, service: ServiceRef) -> bool:
        """Return whether a gateway's wildcard may cover a service, given the protocol that the gateway speaks to it.

        An ingress gateway needs an instance that accepts the mesh's TLS, and a terminating one an instance without it.
        """
        catalog = self._catalog.within(service.namespace)
        if isinstance(entry, TerminatingGatewayConfigEntry):
            return not catalog.is_all_native(service.name)
        return catalog.is_in_mesh(service.name)

    def _kind_of(self, service: ServiceRef) -> str:
        """Return the kind of a name according to the catalog or an entry."""
        if self._is_registered(service):
            return "service"
        entry = self._entries.rows.get(EntryKey(EntryKind.SERVICE_DEFAULTS, service.name, service.namespace))
        return DESTINATION if entry is not None and entry.destination is not None else ""

    def _label_destination(self, index: int, service: ServiceRef) -> list[GatewayService]:
        """Mark on a service's links whether it is an external destination; return those that changed."""
        links = self._by_service.find(name_in_namespace(service))
        kind = self._kind_of(service) if links else ""
        stale = [row for row in links if row.service_kind != kind and DESTINATION in (kind, row.service_kind)]
        for row in stale:
            self.rows.put(msgspec.structs.replace(row, service_kind=kind, modify_index=index))
        return stale

    def _link_destination(self, index: int, service: ServiceRef) -> list[GatewayService]:
        """Update the wildcard links of terminating gateways to an external destination; return those that changed."""
        is_destination = self._kind_of(service) == DESTINATION
        links = self._by_service.find(name_in_namespace(service))
        if self._is_registered(service) or not (
            is_destination or any(row.service_kind == DESTINATION for row in links)
        ):
            return []  # Catalog services are linked as services.
        changed = []
        for entry in self._gateways_over(service.namespace, EntryKind.TERMINATING_GATEWAY):
            listed = {referred_service(item, entry.namespace) for item in entry.services or ()}
            if any(item.name == WILDCARD for item in listed) and service not in listed:
                changed += self._relink(index, entry, service, is_destination, DESTINATION)
        return changed

    def _external_destinations(self, namespaces: set[Stored]) -> set[ServiceRef]:
        """Return the names that stand for addresses outside the mesh."""
        return {
            ServiceRef(entry.name, entry.namespace)
            for namespace in namespaces
            for entry in self._entries.list_kind(EntryKind.SERVICE_DEFAULTS, namespace=namespace)[0]
            if entry.destination is not None
        }

    def _plain_services(self, namespaces: set[Stored]) -> set[ServiceRef]:
        instances = (row for name in namespaces for row in self._catalog.within(name).instances_of_kind("")[0])
        return {ServiceRef(row.service.service, row.service.namespace) for row in instances} - {_SERVERS}


def _track_links(watch: Watch | None, end: ServiceRef) -> None:
    """Track the links of a gateway or service. Other links raise their index, but do not fire the watch."""
    if watch is not None:
        watch.track(*topics.tracked_in(end.namespace, topics.gateway_links(ServiceName(end.name))))
