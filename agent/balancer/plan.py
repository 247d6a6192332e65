"""What is known about the services and the host, and the changes to the kernel's tables that follow from it. Pure.

A fact is None until it has been read. Until then an earlier run's table stays, so that a restart interrupts nothing.
"""

import logging
from collections.abc import Iterable
from dataclasses import dataclass, field

from agent.balancer.instances import InstanceList
from agent.balancer.selection import Backends, Entry, find_restricting_policies
from agent.balancer.tables import Table
from mesh.policies.selection import Policies

log = logging.getLogger("lictor.balancer")


@dataclass
class Service:
    """A service that asks for balancing."""

    entry: Entry
    address: str | None = None
    instances: InstanceList | None = None
    has_proxies: bool | None = None
    denials: dict[str, str] = field(default_factory=dict)
    """Why ACLs keep a read about it from being complete, by path."""
    _backends: Backends | None = None
    _policies: Policies | None = None
    """All policies, when `_backends` were last compared with them."""

    def update_backends(self, instances: InstanceList, policies: Policies) -> Backends:
        """Return the backends, with the changes since the last call. Raises ValueError if the ports are invalid."""
        backends, self._backends = self._backends, None
        added, removed = instances.take_changes()
        if backends is None or backends.entry != self.entry or policies is not self._policies:
            restricting = find_restricting_policies(policies, self.entry)
            if backends is None or (backends.entry, backends.policies) != (self.entry, restricting):
                backends = Backends(self.entry, restricting)
                added, removed = list(instances.rows.values()), []
        if added or removed:
            backends.update(added, removed)
        self._backends, self._policies = backends, policies
        return backends


class Plan:
    """The facts, which the caller sets, and the state of the kernel, which has tables for `addresses` at first."""

    def __init__(self, addresses: Iterable[str]) -> None:
        self.services: dict[str, Service] | None = None
        self.with_intentions: set[str] | None = None
        self.policies: Policies | None = None
        self.transparent_proxies: list[str] | None = None
        self.denials: dict[str, str] = {}
        self._sources: dict[str, object] = dict.fromkeys(addresses)
        """Each table in the kernel, or why it is empty; None for those of an earlier run."""
        self._messages: dict[str, str] = {}

    def take_changes(self, only: Iterable[Service] | None = None) -> dict[str, Table | None]:
        """Return the tables to replace since the last call, by address; None for those to remove.

        With `only`, nothing has changed but what was read about the instances and proxies of these services.
        """
        if only is not None:
            return {} if self.transparent_proxies or self.denials else self._renew_tables(only)
        services = list((self.services or {}).values())
        addresses = {service.address for service in services if service.address}
        changes: dict[str, Table | None] = {}
        if self.transparent_proxies:  # It has to see the dialed addresses.
            self._report("", f"not balancing, as this host has a transparent proxy: id={self.transparent_proxies[0]}")
            changes = dict.fromkeys(self._sources)
            self._sources.clear()
            self._messages = {"": self._messages[""]}
        elif self.denials:
            self._report("", f"refusing connections to all services: {min(self.denials.values())}")
            changes = {key: Table() for key in addresses | set(self._sources) if self._is_new(key, "denied")}
            self._messages = {"": self._messages[""]}
        else:
            self._messages.pop("", None)
            is_complete = self.services is not None and all(service.address is not None for service in services)
            for address in self._sources.keys() - addresses:
                if is_complete or self._sources[address] is not None:
                    changes[address] = None
                    del self._sources[address]
                    self._messages.pop(address, None)
                    log.info("no longer balancing: address=%s", address)
            changes |= self._renew_tables(services)
        return changes

    def _renew_tables(self, services: Iterable[Service]) -> dict[str, Table | None]:
        changes: dict[str, Table | None] = {}
        for service in services:
            if service.address and (table := self._renew_table(service, service.address)) is not None:
                changes[service.address] = table
        return changes

    def _renew_table(self, service: Service, address: str) -> Table | None:
        """Return a service's new or changed table; None if the kernel's stays."""
        if reason := self._find_refusal(service):
            return self._refuse(service, address, reason)
        facts = service.has_proxies, self.with_intentions, self.transparent_proxies
        if service.instances is None or self.policies is None or None in facts:
            return None
        try:
            backends = service.update_backends(service.instances, self.policies)
        except ValueError as error:
            return self._refuse(service, address, str(error))
        if backends.refusals:
            backends.table.changed.clear()  # The kernel will get all rows anyway.
            return self._refuse(service, address, max(backends.refusals))
        counts = ",".join(f"{port}:{count}" for port, count in backends.counts.items())
        message = f"balancing: service={service.entry.service} address={address} instances_by_port={counts}"
        if unusable := backends.unusable:
            message += f"; left out {len(unusable)} without an IP address or the port, such as {next(iter(unusable))!r}"
        self._report(address, message, logging.WARNING if unusable else logging.INFO)
        return backends.table if self._is_new(address, backends.table) or backends.table.changed else None

    def _refuse(self, service: Service, address: str, reason: str) -> Table | None:
        self._report(
            address, f"refusing connections: service={service.entry.service} address={address} reason={reason}"
        )
        return Table() if self._is_new(address, reason) else None

    def _find_refusal(self, service: Service) -> str:
        if service.has_proxies:
            return "it is in the mesh"
        if service.entry.service in (self.with_intentions or ()):
            return "it has intentions, which only the mesh enforces"
        return min(service.denials.values(), default="")

    def _is_new(self, address: str, source: object) -> bool:
        """Record what the kernel gets for an address, and return whether that has changed."""
        previous, self._sources[address] = self._sources.get(address), source
        return previous != source

    def _report(self, subject: str, message: str, level: int = logging.WARNING) -> None:
        if self._messages.get(subject) != message:
            self._messages[subject] = message
            log.log(level, "%s", message)
