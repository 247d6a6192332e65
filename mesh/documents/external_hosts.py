"""The hosts that ServiceEntries define, as other documents of the same source refer to them."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from mesh import naming
from mesh.chains import L7_PROTOCOLS
from mesh.documents import names
from mesh.documents.document import Document
from mesh.documents.routing import Backend
from mesh.entries.external_hosts import NONE, covers, is_host_name, port_name
from model.kinds import EntryKind
from model.structs.config_entries import (
    ExternalHost,
    ExternalPort,
    LinkedService,
    PortConfig,
    ServiceConfigEntry,
    TerminatingGatewayConfigEntry,
)


class Workload(NamedTuple):
    """A WorkloadEntry, or a WorkloadGroup, which has no address. `ports` are by the names of a ServiceEntry's."""

    document: Document
    labels: Mapping[str, str]
    address: str = ""
    ports: Mapping[str, int] = {}
    weight: int = 0
    account: str = ""


class DefinedHosts(NamedTuple):
    """The services of the hosts of one ServiceEntry, and the numbers of its ports by their names."""

    services: Sequence[str]
    ports: Mapping[str, int]


class ExternalHosts:
    """The definitions so far, by the labels of their services."""

    def __init__(self) -> None:
        self.by_service: dict[str, ExternalHost] = {}
        self.by_document: dict[tuple[str, str], DefinedHosts] = {}
        """By the namespace and name of a ServiceEntry."""
        self.common_rules: list[Callable[[], None]] = []
        """These add the TLS of rules for the whole mesh, once it is known which namespaces have rules of their own."""
        self.derived: dict[str, tuple[Document, str]] = {}
        """For the service of each result of `derive`, the document that needed it, and the service of its source."""
        self.routed_ports: dict[tuple[str, int], tuple[Document, list[Backend]]] = {}
        """For a service and a port number, the document with exported routes, and where those lead."""
        self.workloads: dict[str, list[Workload]] = {}
        """By namespace."""
        self.selected: set[Document] = set()
        """The documents of those that a ServiceEntry selects."""

    def has(self, service: str) -> bool:
        """Return whether a service stands for an external host."""
        return service in self.by_service

    def ports(self, service: str) -> list[ExternalPort]:
        """Return the ports of an external host; the first is the default one."""
        return self.by_service[service].ports or []

    def port(self, service: str, number: int) -> names.Port | None:
        """Return a port of an external host; None for any other service, or if it has no such port."""
        numbers = [port.number for port in self.ports(service)] if self.has(service) else []
        if number not in numbers:
            return None
        if number != numbers[0]:
            return names.Port(port_name(number))
        return names.Port(is_sole=len(numbers) == 1, named=tuple(map(port_name, numbers[1:])))

    def derive(self, document: Document, host: str) -> ExternalHost | None:
        """Return a host for a document's own namespace, from a wildcard or from another namespace's definition.

        The document's routes and rules then apply to its own namespace only. An ordinary namespace lends only the
        ports: its endpoints would divert the calls.
        """
        own = document.reference.namespace
        candidates = sorted(
            (
                (service, item)
                for service, item in self.by_service.items()
                if covers(item.host, host) and is_host_name(host.removeprefix("*."))
            ),
            key=lambda pair: (pair[1].owner != own, not pair[1].all_namespaces, -len(pair[1].host)),
        )
        for service, source in candidates:
            is_binding = source.all_namespaces or source.owner == own
            ports = [
                port if is_binding else ExternalPort(number=port.number, protocol=port.protocol, resolution=NONE)
                for port in source.ports or ()
                if (not port.export_to or own in port.export_to) and (is_binding or port.protocol != "tcp")
            ]
            if not ports:
                continue
            is_everywhere = source.all_namespaces and is_root(document)
            if not is_everywhere:
                ports = [msgspec.structs.replace(port, export_to=[own]) for port in ports]
            self.derived[service_of(document, host)] = document, service
            return ExternalHost(
                host=host, ports=ports, owner=own, source=source.source or source.owner, all_namespaces=is_everywhere
            )
        return None


def is_root(document: Document) -> bool:
    """Return whether a document may decide for all namespaces, as those from files do."""
    return not document.names.in_kubernetes or document.names.is_root(document.reference.namespace)


def service_of(document: Document, host: str) -> str:
    """Return the label of the service that stands for a host in a document's namespace."""
    name, namespace = names.external_service_name(host), document.reference.namespace
    if not document.names.in_kubernetes:
        return name
    return naming.service_label(f"{name}.{namespace}.external", document.names.namespace(namespace))


def compose_gateway(service: str, external: ExternalHost) -> TerminatingGatewayConfigEntry:
    """Compose the gateway that lists a host, whose part the calling sidecars play."""
    link = LinkedService(name=service, external=external)
    return TerminatingGatewayConfigEntry(kind=EntryKind.TERMINATING_GATEWAY, name=f"{service}-egress", services=[link])


def compose_protocols(service: str, external: ExternalHost) -> Iterator[ServiceConfigEntry]:
    """Yield the defaults for the ports with HTTP. Routes may require HTTP for others, to which they send requests."""
    first, *others = external.ports or []
    ports = [PortConfig(port_name(port.number), port.protocol) for port in others if port.protocol in L7_PROTOCOLS]
    protocol = first.protocol if first.protocol in L7_PROTOCOLS else ""
    if protocol or ports:
        yield ServiceConfigEntry(kind=EntryKind.SERVICE_DEFAULTS, name=service, protocol=protocol, ports=ports or None)
