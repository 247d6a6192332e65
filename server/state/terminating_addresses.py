"""Virtual addresses of the services behind terminating gateways: each service that a gateway's entry names has one, and
the gateway's instances list them, so that a transparent proxy finds its way to the gateway."""

from collections.abc import Callable

import msgspec

from mesh.gateways.links import WILDCARD
from model.kinds import EntryKind, ServiceKind
from model.names import EntryKey, ServiceName
from model.structs.catalog import VIRTUAL_TAG, GatewayService, NodeService, ServiceAddress
from model.structs.config_entries import TerminatingGatewayConfigEntry
from server.compat.releases import Release
from server.state.catalog import Catalog
from server.state.config_entries import ConfigEntries
from server.state.virtual_ips import VirtualIps

PREFIX = f"{VIRTUAL_TAG}:"


class TerminatingAddresses:
    """Assigns the addresses and writes them into the gateways' instances, as entries and instances change.

    `links_of(gateway)` returns a gateway's links as they were before the current change of its entry.
    """

    def __init__(
        self,
        catalog: Catalog,
        entries: ConfigEntries,
        virtual_ips: VirtualIps,
        enabled: Callable[[], bool],
        links_of: Callable[[str], list[GatewayService]],
    ) -> None:
        self._catalog = catalog
        self._entries = entries
        self._virtual_ips = virtual_ips
        self._enabled = enabled
        self._links_of = links_of
        entries.on_change.append(self._on_entry_change)
        catalog.service_transforms.append(self.add_addresses)
        catalog.needs_virtual_ip.append(self.is_listed)

    def is_listed(self, service: str) -> bool:
        """Return whether any gateway's entry lists a service."""
        key = ServiceName(service)
        return any(
            key == ServiceName(name)
            for entry in self._entries.list_kind(EntryKind.TERMINATING_GATEWAY)[0]
            for name in self._listed_services(entry.name)
        )

    def add_addresses(self, index: int, service: NodeService) -> NodeService:
        """Return an instance with the addresses that it has to list: only a terminating gateway has any."""
        if service.kind != ServiceKind.TERMINATING_GATEWAY or not self._enabled():
            return service
        services = self._listed_services(service.service)
        tagged_addresses = {
            key: tagged_address
            for key, tagged_address in (service.tagged_addresses or {}).items()
            if not key.startswith(PREFIX)
        }
        for name, address in zip(services, self._virtual_ips.assign_all(index, services), strict=True):
            if address:
                tagged_addresses[f"{PREFIX}{name}"] = ServiceAddress(address=address)
        return msgspec.structs.replace(service, tagged_addresses=tagged_addresses or None)

    def _listed_services(self, gateway: str) -> tuple[str, ...]:
        entry = self._entries.get(EntryKind.TERMINATING_GATEWAY, gateway)[0]
        if not isinstance(entry, TerminatingGatewayConfigEntry):
            return ()
        return tuple(service.name for service in entry.services or ())

    def _on_entry_change(self, index: int, key: EntryKey) -> None:
        kind, name, namespace = key
        if namespace:
            return
        if kind != EntryKind.TERMINATING_GATEWAY or not self._enabled():
            return
        services = self._listed_services(name)
        self._virtual_ips.assign_all(index, services)
        for instance in self._catalog.named_instances(ServiceKind.TERMINATING_GATEWAY, name):
            updated = msgspec.structs.replace(instance.service, meta=instance.service.meta or {})
            self._catalog.put_service(index, instance.node, updated)
        before = [
            row.service.name
            for row in self._links_of(name)
            if row.gateway_kind == ServiceKind.TERMINATING_GATEWAY and not row.from_wildcard
        ]
        for service in (*before, WILDCARD):
            if service not in services and not self._needs_address(service):
                self._virtual_ips.release(index, service)

    def _needs_address(self, service: str) -> bool:
        if self._catalog.release() > Release.LIKE_CONSUL_1_14:
            return self._catalog.keeps_virtual_ip(service)
        return self._catalog.is_in_mesh(service) or self.is_listed(service)
