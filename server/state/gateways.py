"""Gateway services: the links between gateways and the services behind them.

Derived from the gateways' entries and from the catalog, so never in a snapshot; a table, since a link records when
it was created and when it changed.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from mesh.gateways.links import WILDCARD, compose_links
from model.kinds import LINKING_KINDS, EntryKind, ServiceKind
from model.names import SERVERS_SERVICE, EntryKey, ServiceName
from model.store import topics
from model.store.row_keys import (
    LinkKey,
    link_key,
)
from model.store.tables import Indexes, Journal, Table
from model.store.watches import Watch
from model.structs.catalog import GatewayService
from model.structs.config_entries import TerminatingGatewayConfigEntry
from server.state.catalog import Catalog
from server.state.config_entries import ConfigEntries

INDEX = "gateway-services"
DESTINATION = "destination"


class Gateways:
    """The links between gateways and services, which follow changes of `catalog` and `entries`."""

    def __init__(self, journal: Journal, indexes: Indexes, catalog: Catalog, entries: ConfigEntries) -> None:
        self._journal = journal
        self._indexes = indexes
        self._catalog = catalog
        self._entries = entries
        self.rows: Table[LinkKey, GatewayService] = Table(
            journal, lambda row: link_key(row.gateway.name, row.service.name, row.port)
        )
        self._by_gateway = self.rows.add_index(lambda row: (row.gateway.name,))
        self._by_service = self.rows.add_index(lambda row: (ServiceName(row.service.name),))
        catalog.on_service_change.append(self._on_service_change)
        entries.on_change.append(self._on_entry_change)

    def list_services(self, name: str, watch: Watch | None = None) -> tuple[list[GatewayService], int]:
        """Return the services behind a gateway, and the index to wait from."""
        if watch is not None:
            watch.track(topics.GATEWAY_LINKS)
        return self._by_gateway.find(name), self._indexes.get(INDEX)

    def list_gateways(self, name: str, watch: Watch | None = None) -> list[GatewayService]:
        """Return the gateways in front of a service."""
        if watch is not None:
            watch.track(topics.GATEWAY_LINKS)
        return self._by_service.find(ServiceName(name))

    def rebuild(self) -> None:
        """Rebuild all links after a restore; they get the indexes of their sources."""
        for kind in LINKING_KINDS:
            for entry in self._entries.list_kind(kind)[0]:
                self._replace_links(entry.modify_index, entry.name, self._compute_links(entry))
                for row in self._by_gateway.find(entry.name):
                    if not row.service_kind and self._appeared_after(row.service.name, entry.create_index):
                        self.rows.put(msgspec.structs.replace(row, service_kind="service"))
        for entry in self._entries.list_kind(EntryKind.SERVICE_DEFAULTS)[0]:
            self._label_destination(entry.modify_index, entry.name)

    def _appeared_after(self, name: str, index: int) -> bool:
        """Return whether a service appeared after its gateway: then the link was labelled with its kind."""
        instances = self._catalog.named_instances("", name)
        return any(instance.service.create_index > index for instance in instances)

    def _on_entry_change(self, index: int, key: EntryKey) -> None:
        kind, name, namespace = key
        if namespace:
            return
        if kind == EntryKind.SERVICE_DEFAULTS:
            linked, labelled = self._link_destination(index, name), self._label_destination(index, name)
            if linked or labelled:
                self._mark_changed(index)
        if kind not in LINKING_KINDS:
            return
        entry = self._entries.get(kind, name)[0]
        same_name_entry = self._entries.get(
            next(gateway_kind for gateway_kind in LINKING_KINDS if gateway_kind != kind), name
        )[0]
        if entry is None and same_name_entry is not None:
            return
        new_links = self._compute_links(entry) if entry is not None else []
        if self._replace_links(index, name, new_links):
            self._mark_changed(index)

    def _compute_links(self, entry: Any) -> list[GatewayService]:
        """Return the links of a gateway; those that a terminating gateway names explicitly get their kind at once."""
        destinations = self._external_destinations() if isinstance(entry, TerminatingGatewayConfigEntry) else set()
        rows = compose_links(entry, sorted(self._plain_services() | destinations), self._catalog.is_in_mesh)
        return [
            msgspec.structs.replace(row, service_kind=self._kind_of(row.service.name))
            if row.gateway_kind == ServiceKind.TERMINATING_GATEWAY
            and (not row.from_wildcard or row.service.name in destinations)
            else row
            for row in rows
        ]

    def _on_service_change(self, index: int, name: str) -> None:
        """Update the links of a service that appeared, vanished, or entered or left the mesh."""
        for kind in LINKING_KINDS:
            for entry in self._entries.list_kind(kind)[0]:
                kind_now = self._kind_of(name)
                is_covered = kind_now == "service" or (
                    kind_now == DESTINATION and kind == EntryKind.TERMINATING_GATEWAY
                )
                candidates = [name] if is_covered and name != SERVERS_SERVICE else []
                new_links = [
                    msgspec.structs.replace(row, service_kind=kind_now)
                    for row in compose_links(entry, candidates, self._catalog.is_in_mesh)
                    if row.service.name == name
                ]
                if self._replace_links(index, entry.name, new_links, name):
                    self._mark_changed(index)

    def _replace_links(
        self, index: int, gateway: str, new_links: Iterable[GatewayService], service_name: str = ""
    ) -> bool:
        """Replace the links of a gateway (and of one service, if named); return whether any changed."""
        existing = {self.rows.key_of(row): row for row in self._by_gateway.find(gateway)}
        changed = False
        for row in new_links:
            old = existing.pop(self.rows.key_of(row), None)
            if old is None:
                self.rows.put(msgspec.structs.replace(row, create_index=index, modify_index=index))
                changed = True
                continue
            kind = row.service_kind if service_name or row.service_kind else old.service_kind
            row = msgspec.structs.replace(
                row, service_kind=kind, create_index=old.create_index, modify_index=old.modify_index
            )
            if row != old:
                self.rows.put(msgspec.structs.replace(row, modify_index=index))
                changed = True
        for key, row in existing.items():
            if not service_name or row.service.name == service_name:
                self.rows.delete(key)
                changed = True
        return changed

    def _mark_changed(self, index: int) -> None:
        self._indexes.set(index, INDEX)
        self._journal.touch(topics.GATEWAY_LINKS)

    def _is_registered(self, name: str) -> bool:
        return self._catalog.has_instances("", name)

    def _kind_of(self, name: str) -> str:
        """Return the kind of a name according to the catalog or an entry."""
        if self._is_registered(name):
            return "service"
        entry = self._entries.get(EntryKind.SERVICE_DEFAULTS, name)[0]
        return DESTINATION if entry is not None and entry.destination is not None else ""

    def _label_destination(self, index: int, name: str) -> bool:
        """Mark on a service's links whether it is an external destination; return whether any changed."""
        kind = self._kind_of(name)
        stale = [row for row in self._by_service.find(ServiceName(name)) if row.service_kind != kind]
        stale = [row for row in stale if DESTINATION in (kind, row.service_kind)]
        for row in stale:
            self.rows.put(msgspec.structs.replace(row, service_kind=kind, modify_index=index))
        return bool(stale)

    def _link_destination(self, index: int, name: str) -> bool:
        """Update the wildcard links of terminating gateways to an external destination; return whether any changed."""
        is_destination = self._kind_of(name) == DESTINATION
        was_destination = any(row.service_kind == DESTINATION for row in self._by_service.find(ServiceName(name)))
        if self._is_registered(name) or not (is_destination or was_destination):
            return False  # Catalog services are linked as services.
        changed = False
        candidates = [name] if is_destination else []
        for entry in self._entries.list_kind(EntryKind.TERMINATING_GATEWAY)[0]:
            listed_names = {service.name for service in entry.services or ()}
            if WILDCARD in listed_names and name not in listed_names:
                rows = [
                    row
                    for row in compose_links(entry, candidates, self._catalog.is_in_mesh)
                    if row.service.name == name
                ]
                new_links = [msgspec.structs.replace(row, service_kind=DESTINATION) for row in rows]
                changed = self._replace_links(index, entry.name, new_links, name) or changed
        return changed

    def _external_destinations(self) -> set[str]:
        """Return the names that stand for addresses outside the mesh."""
        return {
            entry.name
            for entry in self._entries.list_kind(EntryKind.SERVICE_DEFAULTS)[0]
            if entry.destination is not None
        }

    def _plain_services(self) -> set[str]:
        return {row.service.service for row in self._catalog.instances_of_kind("")[0]} - {SERVERS_SERVICE}
