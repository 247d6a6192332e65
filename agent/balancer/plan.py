"""What is known about the services and the host, and the changes to the kernel's tables that follow from it. Pure.

A fact is None until it has been read. Until then an earlier run's table stays, so that a restart interrupts nothing.
"""

import logging
from collections.abc import Iterable
from dataclasses import dataclass, field

from agent.balancer.selection import PORTS_KEY, Entry, Instance, find_restricting_policy, parse_ports, select_backends
from agent.balancer.tables import Table, compose_table
from mesh.policies.selection import Policies

log = logging.getLogger("lictor.balancer")


@dataclass
class Service:
    """A service that asks for balancing."""

    entry: Entry
    address: str | None = None
    instances: list[Instance] | None = None
    has_proxies: bool | None = None
    denials: dict[str, str] = field(default_factory=dict)
    """Why ACLs keep a read about it from being complete, by path."""


class Plan:
    """The facts, which the caller sets, and the state of the kernel, which has tables for `addresses` at first."""

    def __init__(self, addresses: Iterable[str]) -> None:
        self.services: dict[str, Service] | None = None
        self.with_intentions: set[str] | None = None
        self.policies: Policies | None = None
        self.transparent_proxies: list[str] | None = None
        self.denials: dict[str, str] = {}
        self._sources: dict[str, object] = dict.fromkeys(addresses)
        """What each table in the kernel was made from."""
        self._messages: dict[str, str] = {}

    def take_changes(self) -> dict[str, Table | None]:
        """Return the tables to replace since the last call, by address; None for those to remove."""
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
            changes = {address: {} for address in addresses | set(self._sources) if self._is_new(address, "denied")}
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
            for service in services:
                if service.address and (table := self._renew_table(service, service.address)) is not None:
                    changes[service.address] = table
        return changes

    def _renew_table(self, service: Service, address: str) -> Table | None:
        """Return a service's new table; None if the present one stays."""
        reason = self._find_refusal(service)
        facts = service.instances, service.has_proxies, self.with_intentions, self.policies, self.transparent_proxies
        source = reason or (service.entry, service.instances, self.policies)
        if (not reason and None in facts) or not self._is_new(address, source):
            return None
        subject, instances = f"service={service.entry.service} address={address}", service.instances or []
        if any(instance.is_in_mesh for instance in instances):
            reason = "it is in the mesh"
        elif policy := find_restricting_policy(self.policies or (), service.entry, instances):
            reason = f"it has the workload policy {policy!r}, which only the mesh enforces"
        try:
            ports = parse_ports((service.entry.meta or {})[PORTS_KEY])
        except ValueError as error:
            reason = str(error)
        if reason:
            self._report(address, f"refusing connections: {subject} reason={reason}")
            return {}
        selected = {port: select_backends(instances, name) for port, name in ports.items()}
        counts = ",".join(f"{port}:{len(backends)}" for port, (backends, _) in selected.items())
        message = f"balancing: {subject} instances_by_port={counts}"
        if unusable := sorted({name for _, names in selected.values() for name in names}):
            message += f"; left out {len(unusable)} without an IP address or the port, such as {unusable[0]!r}"
        self._report(address, message, logging.WARNING if unusable else logging.INFO)
        return compose_table({port: backends for port, (backends, _) in selected.items()})

    def _find_refusal(self, service: Service) -> str:
        if service.has_proxies:
            return "it is in the mesh"
        if service.entry.service in (self.with_intentions or ()):
            return "it has intentions, which only the mesh enforces"
        return min(service.denials.values(), default="")

    def _is_new(self, address: str, source: object) -> bool:
        """Record what a table is made from, and return whether that has changed."""
        previous, self._sources[address] = self._sources.get(address), source
        return previous != source

    def _report(self, subject: str, message: str, level: int = logging.WARNING) -> None:
        if self._messages.get(subject) != message:
            self._messages[subject] = message
            log.log(level, "%s", message)
