"""Virtual addresses of services that configuration entries describe: one that exists only as a resolver, say, can be
called through a transparent proxy like any other."""

from collections.abc import Callable
from typing import Any

from model.kinds import SERVICE_ENTRY_KINDS
from model.names import EntryKey
from model.structs.catalog import ServiceRef
from server.compat.releases import Release
from server.state.catalog import Catalog
from server.state.config_entries import ConfigEntries
from server.state.virtual_ips import VirtualIps


class RoutedAddresses:
    """Assigns the addresses as entries are written, and releases them when nothing needs them any more.

    `virtual_ips_enabled` returns whether there are virtual addresses. Servers of the first release give none to these
    services, so they are all assigned once the last of those servers has gone.
    """

    def __init__(
        self, catalog: Catalog, entries: ConfigEntries, virtual_ips: VirtualIps, virtual_ips_enabled: Callable[[], bool]
    ) -> None:
        self._catalog = catalog
        self._entries = entries
        self._virtual_ips = virtual_ips
        self._virtual_ips_enabled = virtual_ips_enabled
        entries.on_change.append(self._on_entry_change)
        catalog.hooks.needs_virtual_ip.append(self.needs_address)
        catalog.hooks.on_server_change.append(self._on_server_change)

    def _is_enabled(self) -> bool:
        return self._virtual_ips_enabled() and self._catalog.release() > Release.LIKE_CONSUL_1_14

    def has_entries(self, service: ServiceRef) -> bool:
        """Return whether any entry describes a service."""
        return any(
            EntryKey(kind, service.name, service.namespace) in self._entries.rows for kind in SERVICE_ENTRY_KINDS
        )

    def needs_address(self, service: ServiceRef) -> bool:
        """Return whether a service keeps its address because of an entry."""
        return self.has_entries(service) and self._catalog.release() > Release.LIKE_CONSUL_1_14

    def _on_entry_change(self, index: int, key: EntryKey) -> None:
        if key.kind not in SERVICE_ENTRY_KINDS or "*" in key.name or not self._is_enabled():
            return
        service = ServiceRef(key.name, key.namespace)
        if self.has_entries(service):
            self._virtual_ips.assign(index, key.name, namespace=key.namespace)
        elif not self._catalog.keeps_virtual_ip(service):
            self._virtual_ips.release(index, key.name, namespace=key.namespace)

    def _on_server_change(self, index: int) -> None:
        if self._is_enabled():
            entries = sorted(
                (entry for kind in SERVICE_ENTRY_KINDS for entry in self._entries.list_kind(kind)[0]),
                key=_creation_order,
            )
            self._virtual_ips.assign_all(index, [ServiceRef(entry.name) for entry in entries if "*" not in entry.name])


def _creation_order(entry: Any) -> tuple[int, str]:
    return entry.create_index, entry.name
