"""Resolves the names in documents for this cluster."""

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any

from kubernetes_controller.client.informer import Key, Objects
from kubernetes_controller.client.objects import Service
from kubernetes_controller.documents.aliases import follow_aliases
from kubernetes_controller.documents.moves import Moves
from kubernetes_controller.documents.owners import Owners
from kubernetes_controller.gateways.destinations import Destinations, config_entry_name
from kubernetes_controller.gateways.service_ports import resolve_port
from kubernetes_controller.namespaces import NamespaceMap
from kubernetes_controller.pods.workloads import RunningGateway, Workloads
from kubernetes_controller.services.mesh_services import MeshServices
from kubernetes_controller.services.port_protocols import port_protocol
from mesh.chains import L7_PROTOCOLS
from mesh.documents.names import (
    GATEWAY_PREFIX,
    INGRESS_NAMESPACES,
    Callers,
    GatewayPlacement,
    Names,
    Place,
    Port,
    SelectedWorkloads,
    catalog_service,
)
from mesh.documents.namespaces import label_of
from mesh.documents.recorded_names import configured_protocol
from mesh.documents.selectors import LabelSelector
from mesh.documents.state import MADE_OF
from mesh.lookup import bind_lookup
from mesh.naming import service_label
from mesh.policies.selection import meets
from mesh.services.labels import ACCOUNT, WORKLOAD
from model.kinds import EntryKind
from model.names import EntryKey
from model.structs.workload_policy import LabelRequirement

_WAYPOINT = "istio.io/use-waypoint"


class ClusterNames(Names):
    """Resolves the names in documents against the cluster's state."""

    in_kubernetes = True

    def __init__(
        self,
        services: Objects[Service],
        entries: Mapping[EntryKey, Any],
        owners: Owners,
        mesh_services: MeshServices,
        namespaces: NamespaceMap,
        destinations: Destinations | None = None,
        deleted: Sequence[Service] = (),
        workloads: Workloads | None = None,
        providers: Container[Key] = (),
        former_owner: Callable[[str], str] = lambda name: "",
        consulted: set[str] | None = None,
        namespace_labels: Mapping[str, Mapping[str, str]] = {},
        replaced: Container[str] = (),
    ) -> None:
        """`deleted` are Services that may be recreated; policies keep applying to them in the meantime.

        `providers` are consul-k8s' JWTProviders, and `replaced` the meshes whose place lictor has taken. `consulted`
        gets the services whose protocols are looked up.
        """
        self._services = services
        self._selectable: dict[str, list[Service]] = {}
        """By namespace."""
        for service in (*services, *(service for service in deleted if services.get(service.metadata.key) is None)):
            if service.spec.selector:
                self._selectable.setdefault(service.metadata.namespace, []).append(service)
        self._workloads = workloads or Workloads(services=list(services), owner_of=owners.shared_owner)
        self._callers: dict[tuple[str, ...], Callers] = {}
        self._mesh_services = mesh_services
        self._entries = entries
        self._owners = owners
        self._owner_of = owners.shared_owner
        self._namespaces = namespaces
        self._moves = Moves(namespaces, former_owner)
        self._destinations = destinations
        self._providers = providers
        self._consulted = set() if consulted is None else consulted
        self._namespace_labels = namespace_labels
        self._replaced = replaced

    def namespace(self, namespace: str) -> str:
        """Return lictor's namespace for a Kubernetes namespace."""
        return self._namespaces.target(namespace)

    def is_mirrored(self, namespace: str) -> bool:
        """Return whether a Kubernetes namespace has a namespace to itself."""
        return self._namespaces.is_mirrored(namespace)

    def locate(self, namespace: str, name: str) -> str:
        """Return the namespace of the service that a Kubernetes namespace's documents mean by a name.

        In lictor's own namespace, and in one that was moved, a name without a Service stays that of a host's service.
        """
        key = namespace, name
        if namespace == self._owners.home:
            is_own = bool(self._mesh_services.name(key))
        else:
            is_own = (
                namespace not in self._namespaces.steps
                or self.has_service(*key)
                or self._moves.owner(name) == namespace
            )
        return self.namespace(namespace) if is_own else self._namespaces.mirroring.destination

    def caller_namespaces(self, namespace: str, name: str) -> list[str] | None:
        """Return the namespaces of an intention's source, if they differ from the intention's own."""
        if name.startswith(GATEWAY_PREFIX) and self.namespace(namespace):
            return [""]  # The gateways of all namespaces.
        return self._moves.caller_namespaces(namespace, name, self.has_service(namespace, name))

    def owns(self, namespace: str, service: str) -> bool:
        """Return whether the documents of a Kubernetes namespace may write the entries of a service."""
        return not self._owners.owner(service, namespace)

    def is_root(self, namespace: str) -> bool:
        """Return whether the documents of a Kubernetes namespace may decide for all others."""
        return self._owners.is_root(namespace)

    def has_service(self, namespace: str, name: str) -> bool:
        """Return whether a Kubernetes Service exists."""
        return self._services.get((namespace, name)) is not None

    def service(self, namespace: str, name: str) -> str:
        """Return the service of a Kubernetes Service; for an alias of a name in the catalog, that service."""
        service = self._services.get((namespace, name))
        if service is not None and (aliased := catalog_service(service.spec.external_name)):
            return aliased
        return service_label(self._mesh_services.name((namespace, name)) or name, self.locate(namespace, name))

    def resource(self, namespace: str, name: str) -> str:
        """Return the entry name for a gateway that is not run here; it never collides with one that is."""
        return f"{namespace}.{name}_unused" if "." in name or self.is_mirrored(namespace) else name

    def istio_gateway(self, namespace: str, name: str) -> str:
        """Return the name of an Istio Gateway's entry if it is run here; else ""."""
        return self._destinations.istio_gateway((namespace, name)) if self._destinations is not None else ""

    def placement(self, namespace: str, name: str) -> GatewayPlacement | None:
        """Return the details of an Istio Gateway that is run here."""
        return self._destinations.placement((namespace, name)) if self._destinations is not None else None

    def entry(self, kind: str, namespace: str, name: str) -> str:
        """Return the name of the entry that a document of the Gateway API becomes."""
        return config_entry_name(kind, namespace, name)

    def backend(self, namespace: str, name: str, port: int | None) -> Place:
        """Return where a gateway finds a port of a Kubernetes Service. Raises Unresolved."""
        assert self._destinations is not None, "without them nothing is bound to gateways"
        place = self._destinations.resolve(namespace, name, port)
        if place.outside:
            return place
        service = self.service(namespace, name)
        return place._replace(service=service, protocol=self.protocol(service, place.port) or "tcp")

    def udp_backend(self, namespace: str, name: str, port: int | None) -> Place:
        """Like `backend`, for a UDP port. Raises Unresolved."""
        assert self._destinations is not None, "without them nothing is bound to gateways"
        return self._destinations.resolve(namespace, name, port, transport="UDP")

    def port(self, namespace: str, name: str, port: int | str) -> Port | None:
        """Return a port of a Kubernetes Service; None if there is no such Service. Raises Unresolved."""
        service = self._services.get((namespace, name))
        if service is None:
            return None
        service = follow_aliases(service, self._services) if self._replaced else service
        return resolve_port(service, port, self._mesh_services.ports(service.metadata.key))

    def port_numbers(self, namespace: str, name: str) -> list[int]:
        """Return the TCP ports of a Kubernetes Service."""
        service = self._services.get((namespace, name))
        service = follow_aliases(service, self._services) if service is not None and self._replaced else service
        return [port.port for port in service.spec.ports if port.protocol == "TCP"] if service is not None else []

    def default_port_aliases(self, namespace: str, name: str) -> list[str]:
        """Return the named ports of a Kubernetes Service with the target and the protocol of its default one."""
        service, named = self._services.get((namespace, name)), self._mesh_services.ports((namespace, name))
        ports = [port for port in service.spec.ports if port.protocol == "TCP"] if service is not None else []
        targets = {port.name: (port.target_port or port.port, port_protocol(port)) for port in ports}
        default = next((target for port, target in targets.items() if port not in named), None)
        return [port for port, target in targets.items() if port in named and target == default]

    def services(self, namespace: str) -> list[tuple[str, str]]:
        """Return the Services with a selector and with Pods in the mesh, in a namespace or in all for ""."""
        groups = [self._selectable.get(namespace, [])] if namespace else self._selectable.values()
        keys = (service.metadata.key for group in groups for service in group)
        return sorted(key for key in keys if self._mesh_services.name(key))

    def is_tcp_port(self, namespace: str, name: str, number: int) -> bool:
        """Return whether a Service of a mirrored namespace declares that a port does not speak HTTP."""
        service = self._services.get((namespace, name)) if self.is_mirrored(namespace) else None
        ports = service.spec.ports if service is not None else ()
        return any(port.port == number and port_protocol(port) == "tcp" for port in ports)

    def undeclared_ports(self, namespace: str) -> list[tuple[str, str, int]]:
        """Return the TCP ports without a protocol of the Services with a selector, in a namespace or in all for "".

        Of a Service that has no Pod in the mesh yet, only the first port is known to the mesh.
        """
        groups = [self._selectable.get(namespace, [])] if namespace else self._selectable.values()
        result: list[tuple[str, str, int]] = []
        for service in (service for group in groups for service in group):
            ports = [port for port in service.spec.ports if port.protocol == "TCP"]
            known = ports if self._mesh_services.name(service.metadata.key) else ports[:1]
            result += ((*service.metadata.key, port.port) for port in known if not port_protocol(port))
        return sorted(result)

    def is_applied(self) -> bool:
        """Return True: Kubernetes has accepted its documents."""
        return True

    def replaces(self, mesh: str) -> bool:
        """Return whether the operator has put lictor in the place of another mesh."""
        return mesh in self._replaced

    def selected(
        self, namespace: str, labels: Mapping[str, str], expressions: Sequence[LabelRequirement] = ()
    ) -> list[str]:
        """Return the namespace's own services that have Pods with these labels, or select such Pods.

        As in the metadata of instances, the label `ACCOUNT` is a Pod's service account, and `WORKLOAD` what runs it.
        """
        matches, workloads = LabelSelector(labels, expressions).matches, self._workloads.by_namespace.get(namespace, ())
        if ACCOUNT in labels or WORKLOAD in labels:
            names = {
                name
                for name, pod in workloads
                if matches({**pod.metadata.labels, ACCOUNT: pod.spec.service_account_name, WORKLOAD: pod.workload})
            }
        else:
            names = {name for name, present in self._pod_labels.find(namespace, labels) if matches(present)}
        names |= {
            name
            for name, selector in self._selectors.find(namespace, labels)
            if matches(selector) and all(x.key in selector for x in expressions)
        }
        own = (name for name in names if not self._owner_of(name, namespace))
        return sorted(service_label(name, self.namespace(namespace)) for name in own)

    @cached_property
    def _pod_labels(self) -> "_LabelIndex":
        workloads = self._workloads.by_namespace
        return _LabelIndex((key, item.service, item.labels) for key in workloads for item in workloads[key])

    @cached_property
    def _selectors(self) -> "_LabelIndex":
        services = self._selectable
        return _LabelIndex((key, item.metadata.name, item.spec.selector) for key in services for item in services[key])

    def selection(
        self, namespace: str, labels: Mapping[str, str], everywhere: bool, expressions: Sequence[LabelRequirement] = ()
    ) -> SelectedWorkloads:
        """Return the services and gateways whose Pods have `labels`, in a namespace or `everywhere`."""
        services = {
            service
            for item in self._list_namespaces(namespace, everywhere)
            for service in self.selected(item, labels, expressions)
        }

        def is_inside(gateway: RunningGateway) -> bool:
            """Istio's ingress gateway is no Pod of the namespace in which lictor runs it, unless it is asked for."""
            is_home = bool(labels) or namespace in (gateway.identity[0], *INGRESS_NAMESPACES)
            return everywhere or (is_home and namespace in gateway.namespaces)

        def is_selected(gateway: RunningGateway) -> bool:
            """Istio gives a gateway's Deployment the name of its account."""
            own = {(WORKLOAD, gateway.identity[1]), *gateway.labels}
            return labels.items() <= own and all(meets(item, dict(own).get(item.key)) for item in expressions)

        gateways = [item.service for item in self._workloads.gateways if is_inside(item) and is_selected(item)]
        return SelectedWorkloads(sorted(services), sorted(set(gateways)))

    def _list_namespaces(self, namespace: str, everywhere: bool) -> set[str]:
        """Return a namespace, or all that are in the mesh: a mirrored one without Pods there may have no mirror."""
        if not everywhere:
            return {namespace}
        return {*(item for item in self._selectable if not self.namespace(item)), *self._workloads.by_namespace}

    def targeted(self, namespace: str, name: str) -> SelectedWorkloads:
        """Return the namespace's own services that the Pods behind a Kubernetes Service belong to."""
        service = self._services.get((namespace, name))
        workloads = self._workloads.by_namespace.get(namespace, ())
        if service is not None and service.spec.selector and all(item.service != name for item in workloads):
            return SelectedWorkloads(
                sorted({*self.selected(namespace, service.spec.selector), *self._own(namespace, name)})
            )
        return SelectedWorkloads(self._own(namespace, name))

    def _own(self, namespace: str, name: str) -> list[str]:
        """Return the service of a Kubernetes Service, unless it belongs to another namespace."""
        service = self.service(namespace, name)
        return [service] if self.owns(namespace, service) else []

    def served_ports(
        self, namespace: str, labels: Mapping[str, str], expressions: Sequence[LabelRequirement], port: str
    ) -> list[tuple[str, Port]]:
        """Return the services and ports that lead to a port of some Pods, unless their Services declare a protocol."""
        matches, result = LabelSelector(labels, expressions).matches, set()
        for name, pod in self._workloads.by_namespace.get(namespace, ()):
            service, number = self._services.get((namespace, name)), pod.resolve_port(port)
            for item in service.spec.ports if service and matches(pod.metadata.labels) else ():
                is_served = item.protocol == "TCP" and number == pod.resolve_port(str(item.target_port or item.port))
                if number and is_served and not port_protocol(item):
                    result.add((self.service(namespace, name), self.port(namespace, name, item.port) or Port()))
        return sorted(result)

    def waypoint_users(self, namespace: str, name: str, everywhere: bool) -> list[str]:
        """Return the services that use a namespace's waypoint, or with `*` any waypoint, there or `everywhere`."""
        users = set()
        for place in self._list_namespaces(namespace, everywhere):
            inherited = self._namespace_labels.get(place, {})
            workloads = self._workloads.by_namespace.get(place, ())
            declared = [(item.service, item.labels) for item in workloads if _WAYPOINT in item.labels]
            declared += [(item.metadata.name, item.metadata.labels) for item in self._selectable.get(place, ())]
            for service, labels in declared:
                waypoint = labels.get(_WAYPOINT, inherited.get(_WAYPOINT, "none"))
                if waypoint != "none" and name in ("*", waypoint):
                    users.update(self._own(place, service))
        return sorted(users)

    def callers(self, patterns: Sequence[str]) -> Callers:
        """Return the services of the identities that match any pattern."""
        key = tuple(patterns)
        if key not in self._callers:
            self._callers[key] = self._workloads.find_callers(patterns)
        return self._callers[key]

    def is_opaque(self, service: str) -> bool:
        """Return whether a service's Kubernetes Service declares a protocol other than HTTP for its default port."""
        # Earlier releases gave it HTTP for a policy even then, and its routes may depend on that.
        return service in self._opaque_services and self.protocol(service) not in L7_PROTOCOLS

    @cached_property
    def _opaque_services(self) -> set[str]:
        return {
            label
            for services in self._selectable.values()
            for service in services
            for port in service.spec.ports[:1]
            if port_protocol(port) == "tcp"
            for label in self._own(*service.metadata.key)
        }

    def provider(self, namespace: str, name: str) -> str:
        """Return a namespace-qualified provider name, unless an earlier release created the entry unqualified."""
        meta = getattr(self._entries.get(EntryKey(EntryKind.JWT_PROVIDER, name)), "meta", None) or {}
        return (
            name if meta.get(MADE_OF, "").startswith(f"RequestAuthentication {namespace}/") else f"{name}.{namespace}"
        )

    def jwt_provider(self, namespace: str, name: str) -> str:
        """Return a namespace-qualified name for a JWTProvider of a mirrored namespace; any other is for all."""
        is_private = self.is_mirrored(namespace) and not self._owners.is_root(namespace)
        return f"{name}.{namespace}" if is_private and (namespace, name) in self._providers else name

    def account(self, namespace: str, name: str) -> str:
        """Return the service that a service account identifies.

        If another namespace owns that service, the returned name matches no service.
        """
        is_foreign = self._owner_of(name, namespace)  # Service names have no dots.
        return f"{name}.{namespace}" if is_foreign else service_label(name, self.namespace(namespace))

    def inside(self, namespace: str) -> Sequence[str] | None:
        """Return all services of a namespace."""
        return self.selected(namespace, {})

    def protocol(self, service: str, port: str = "") -> str:
        """Return a service's protocol according to its entries. TCP implies nothing about its other ports."""

        def find(key: EntryKey) -> Any:
            self._consulted.add(label_of(key))
            return self._entries.get(key)

        return configured_protocol(bind_lookup(find), service, port)


class _LabelIndex:
    """Names with their labels, by their namespace and by each label."""

    def __init__(self, items: Iterable[tuple[str, str, Mapping[str, str]]]) -> None:
        self._items: dict[tuple[str, tuple[str, str] | None], list[tuple[str, Mapping[str, str]]]] = {}
        for namespace, name, labels in items:
            for label in (None, *labels.items()):
                self._items.setdefault((namespace, label), []).append((name, labels))

    def find(self, namespace: str, labels: Mapping[str, str]) -> Sequence[tuple[str, Mapping[str, str]]]:
        """Return the items of a namespace that have the rarest of some labels, or without labels all of them."""
        return min((self._items.get((namespace, label), []) for label in (None, *labels.items())), key=len)
