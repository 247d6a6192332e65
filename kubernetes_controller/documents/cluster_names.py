"""Resolves the names in documents for this cluster, and decides which namespace may configure a service."""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kubernetes_controller.client.informer import Informer
from kubernetes_controller.client.objects import Service
from kubernetes_controller.gateways.gateways import Destinations, config_entry_name
from kubernetes_controller.gateways.service_ports import resolve_port
from kubernetes_controller.pods.identities import OwnerLookup
from kubernetes_controller.pods.workloads import Workloads
from kubernetes_controller.services.mesh_services import MeshServices, SelectorIndex
from mesh.documents import consul
from mesh.documents.document import Problem, Reference
from mesh.documents.istio import security
from mesh.documents.names import (
    ISTIO_ROOT,
    NOT_PERMITTED,
    Callers,
    Names,
    Part,
    Place,
    Port,
    Selection,
    Unresolved,
    consumer_namespace,
)
from mesh.documents.recorded_names import configured_protocol
from mesh.documents.state import MADE_OF
from mesh.documents.translation import Translation
from mesh.lookup import bind_lookup
from model.kinds import ROUTING_KINDS, EntryKind
from model.names import EntryKey


class ClusterNames(Names):
    """Resolves the names in documents against the cluster's state."""

    in_kubernetes = True

    def __init__(
        self,
        services: Informer[Service],
        entries: Mapping[EntryKey, Any],
        owner_of: OwnerLookup,
        mesh_services: MeshServices,
        destinations: Destinations | None = None,
        deleted: Sequence[Service] = (),
        workloads: Workloads | None = None,
    ) -> None:
        """`deleted` are Services that may be recreated; policies keep applying to them in the meantime."""
        self._services = services
        self._selectable: dict[str, list[Service]] = {}
        """By namespace."""
        for service in (*services, *(service for service in deleted if services.get(service.metadata.key) is None)):
            if service.spec.selector:
                self._selectable.setdefault(service.metadata.namespace, []).append(service)
        self._workloads = workloads or Workloads(services=list(services), owner_of=owner_of)
        self._callers: dict[tuple[str, ...], Callers] = {}
        self._selections = SelectorIndex(services, mesh_services)
        self._mesh_services = mesh_services
        self._entries = entries
        self._owner_of = owner_of
        self._destinations = destinations

    def resource(self, namespace: str, name: str) -> str:
        """Return the entry name for a gateway that is not run here; it never collides with one that is."""
        return f"istio.{name}" if name.startswith("gateway.") else name

    def istio_gateway(self, namespace: str, name: str) -> str:
        """Return the name of an Istio Gateway's entry if it is run here; else ""."""
        return self._destinations.istio_gateway((namespace, name)) if self._destinations is not None else ""

    def entry(self, kind: str, namespace: str, name: str) -> str:
        """Return the name of the entry that a document of the Gateway API becomes."""
        return config_entry_name(kind, namespace, name)

    def part(self, namespace: str, name: str) -> Part | None:
        """Return the subset of a mesh service that a Kubernetes Service stands for. Raises Unresolved."""
        service = self._services.get((namespace, name))
        subset = self._selections.find_subset(service) if service is not None else None
        if subset is not None and (owner := self._owner_of(name, namespace)):
            raise Unresolved(NOT_PERMITTED, f"has the same name as the service {name!r} of the namespace {owner!r}")
        return subset

    def parts(self) -> Iterator[Service]:
        """Yield the Services that are subsets of others, the oldest first."""
        for service in sorted(
            self._services, key=lambda service: (service.metadata.creation_timestamp, service.metadata.key)
        ):
            with contextlib.suppress(Unresolved):  # Documents that refer to it report why.
                if self.part(*service.metadata.key) is not None:
                    yield service

    def backend(self, namespace: str, name: str, port: int | None) -> Place:
        """Return where a gateway finds a port of a Kubernetes Service. Raises Unresolved."""
        assert self._destinations is not None, "without them nothing is bound to gateways"
        place = self._destinations.resolve(namespace, name, port, self.part(namespace, name))
        return place if place.outside else place._replace(protocol=self.protocol(place.service, place.port) or "tcp")

    def udp_backend(self, namespace: str, name: str, port: int | None) -> Place:
        """Like `backend`, for a UDP port. Raises Unresolved."""
        assert self._destinations is not None, "without them nothing is bound to gateways"
        return self._destinations.resolve(namespace, name, port, transport="UDP")

    def port(self, namespace: str, name: str, port: int | str) -> Port | None:
        """Return a port of a Kubernetes Service; None if there is no such Service. Raises Unresolved."""
        service, part = self._services.get((namespace, name)), self.part(namespace, name)
        whole = self._services.get(part.like) if part is not None else service
        if service is None or whole is None:
            return None
        return resolve_port(service, port, whole, self._mesh_services.ports(whole.metadata.key))

    def is_applied(self) -> bool:
        """Return True: Kubernetes has accepted its documents."""
        return True

    def selected(self, namespace: str, labels: Mapping[str, str]) -> list[str]:
        """Return the namespace's own services that have Pods with these labels, or select such Pods."""
        names = [
            *(
                item.metadata.name
                for item in self._selectable.get(namespace, ())
                if labels.items() <= item.spec.selector.items()
            ),
            *(
                item.service
                for item in self._workloads.by_namespace.get(namespace, ())
                if labels.items() <= item.labels.items()
            ),
        ]
        return sorted(name for name in set(names) if not self._owner_of(name, namespace))

    def selection(self, namespace: str, labels: Mapping[str, str], everywhere: bool) -> Selection:
        """Return the services and gateways whose Pods have `labels`, in a namespace or `everywhere`."""
        workloads = self._workloads.by_namespace
        namespaces = {*self._selectable, *workloads} if everywhere else {namespace}
        services = {service for item in namespaces for service in self.selected(item, labels)}
        others = {
            workload.service
            for item in namespaces
            for workload in workloads.get(item, ())
            if not labels.items() <= workload.labels.items()
        }
        gateways = [
            gateway.service
            for gateway in self._workloads.gateways
            if labels and (everywhere or namespace in gateway.namespaces) and labels.items() <= set(gateway.labels)
        ]
        return Selection(sorted(services), sorted(services & others), sorted(gateways))

    def targeted(self, namespace: str, name: str) -> Selection:
        """Return the namespace's own services that the Pods behind a Kubernetes Service belong to."""
        service = self._services.get((namespace, name))
        workloads = self._workloads.by_namespace.get(namespace, ())
        if service is not None and service.spec.selector and all(item.service != name for item in workloads):
            return self.selection(namespace, service.spec.selector, False)._replace(gateways=())
        return Selection(() if self._owner_of(name, namespace) else [name])

    def callers(self, patterns: Sequence[str]) -> Callers:
        """Return the services of the identities that match any pattern."""
        key = tuple(patterns)
        if key not in self._callers:
            self._callers[key] = self._workloads.find_callers(patterns)
        return self._callers[key]

    def listening_ports(self, service: str) -> list[int] | None:
        """Return the ports of a service's Pods; None without any."""
        return sorted(self._workloads.ports.get(service, ())) or None

    def provider(self, namespace: str, name: str) -> str:
        """Return a namespace-qualified provider name, unless an earlier release created the entry unqualified."""
        meta = getattr(self._entries.get(EntryKey(EntryKind.JWT_PROVIDER, name)), "meta", None) or {}
        return (
            name if meta.get(MADE_OF, "").startswith(f"RequestAuthentication {namespace}/") else f"{name}.{namespace}"
        )

    def account(self, namespace: str, name: str) -> str:
        """Return the service that a service account identifies.

        If another namespace owns that service, the returned name matches no service.
        """
        return f"{name}.{namespace}" if self._owner_of(name, namespace) else name  # Service names have no dots.

    def inside(self, namespace: str) -> Sequence[str] | None:
        """Return all services of a namespace."""
        return self.selected(namespace, {})

    def protocol(self, service: str, port: str = "") -> str:
        """Return a service's protocol according to its entries. TCP implies nothing about its other ports."""
        return configured_protocol(bind_lookup(self._entries.get), service, port)


def find_foreign_documents(translation: Translation, owner_of: OwnerLookup) -> dict[int, Problem]:
    """Return, by position, the documents about services of other namespaces, which they must not change."""
    problems = {}
    for entry in translation.entries:
        linked = (
            [item.name for item in entry.entry.services or ()]
            if entry.key.kind == EntryKind.TERMINATING_GATEWAY
            else []
        )
        # A terminating gateway receives the identities and the traffic of its services.
        keys = [entry.key, *(EntryKey(EntryKind.SERVICE_DEFAULTS, name) for name in linked if name != "*")]
        for document, position in zip(entry.documents, entry.positions, strict=True):
            for key in keys:
                if problem := check_ownership(document, key, owner_of):
                    problems[position] = problem
    return problems


def check_ownership(document: Reference, key: EntryKey, owner_of: OwnerLookup) -> Problem | None:
    """Return the problem if a document must not define an entry.

    consul-k8s' kinds for the whole mesh may be in any namespace: Kubernetes' RBAC decides who writes them.
    """
    kind, name, _ = key
    if document.group == security.GROUP and document.namespace == ISTIO_ROOT:
        return None
    if kind == EntryKind.PROXY_DEFAULTS and document.group != consul.GROUP:
        name = "*"
    elif not kind.startswith("service-"):
        return None
    if owner := owner_of(name, document.namespace):
        subject = "all services, which belong" if name == "*" else f"the service {name!r}, which belongs"
        return Problem(document, "", f"is about {subject} to the namespace {owner!r}", refused=True)
    return None


def with_documented_services(
    translation: Translation, services: Informer[Service], owner_of: OwnerLookup, home: str
) -> OwnerLookup:
    """Return an owner lookup that also covers services without Pods, such as canaries and routing-only services.

    Among the namespaces whose documents describe such a service, the one with the oldest Service of that name owns it;
    otherwise routes in other namespaces could divert its callers. Documents in the namespace `home` may configure any
    service.
    """
    claims: dict[str, tuple[str, str]] = {}
    for entry in translation.entries:
        kind, name, _ = entry.key
        if not kind.startswith("service-") or owner_of(name, ""):
            continue
        for namespace in {document.namespace for document in entry.documents} - {home}:
            if (service := services.get((namespace, name))) is not None:
                claimant = service.metadata.creation_timestamp, namespace
                claims[name] = min(claims.get(name, claimant), claimant)

    def find_owner(service: str, namespace: str) -> str:
        if consumer := consumer_namespace(service):
            return "" if namespace in (consumer, home) else consumer
        first = claims[service][1] if service in claims and namespace != home else namespace
        return owner_of(service, namespace) or ("" if first == namespace else first)

    return find_owner


def routed_addresses(
    translation: Translation, services: Informer[Service], mesh_services: MeshServices
) -> dict[str, str]:
    """Return the cluster IPs of the services that documents describe and that have no Pods.

    Services that fail over are included too: their callers must not lose the address when the last Pod goes away.
    """
    addresses = {}
    for entry in translation.entries:
        kind, name, _ = entry.key
        for document in entry.documents if kind in ROUTING_KINDS else ():
            service = services.get((document.namespace, name))
            if service is None or service.spec.cluster_ip in ("", "None") or ":" in service.spec.cluster_ip:
                continue
            fails_over = kind == EntryKind.SERVICE_RESOLVER and entry.entry.failover
            if fails_over or mesh_services.name(service.metadata.key) != name:
                addresses[name] = service.spec.cluster_ip
    return addresses
