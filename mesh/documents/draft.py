"""The entries of a translation in progress, merged from all documents."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgspec

from mesh.chains import L7_PROTOCOLS
from mesh.documents import external_hosts, names
from mesh.documents.definitions import Definitions
from mesh.documents.document import Document, DocumentRefused, Fields, reporting_refusal
from mesh.documents.intentions import AnyEntry, Baseline
from mesh.documents.namespaces import Struct
from mesh.documents.policies import scope as policies
from mesh.documents.routing import Backend, Route, RoutedPort, compose_entries, compose_router, fixed_response, sort_key
from mesh.entries.plan import key_of
from mesh.entries.workload_policies import normalize_policy
from mesh.intentions import WILDCARD
from model.codec.wire import Wire
from model.errors import RpcError
from model.kinds import SERVICE_ENTRY_KINDS, EntryKind
from model.names import EntryKey
from model.structs.catalog import EnvoyExtension
from model.structs.config_entries import (
    ExternalHost,
    PortConfig,
    ProxyConfigEntry,
    ServiceConfigEntry,
    UpstreamConfiguration,
)
from model.structs.config_rpc import KINDS_BY_TYPE, ConfigEntry
from model.structs.routing import (
    ServiceResolverConfigEntry,
    ServiceResolverRedirect,
    ServiceResolverSubset,
    ServiceRouteDestination,
    ServiceRouteHTTPMatch,
)

PARTIAL_KINDS = (EntryKind.SERVICE_DEFAULTS, EntryKind.PROXY_DEFAULTS, EntryKind.MESH)
"""Entry kinds that documents define only in part."""


class ConflictingFields(Exception):
    """Two documents need different values; the message names the field of the entry."""


class DraftEntry(NamedTuple):
    """An entry so far, and its documents.

    `overruled` names callers whose manual intentions make the documents ineffective.
    """

    entry: ConfigEntry
    documents: tuple[Document, ...]
    overruled: tuple[str, ...] = ()
    is_amendment: bool = False
    """Whether it is a manual entry to which documents about all services only add denials."""


class PortRoutes(NamedTuple):
    """The routes for one condition of a document at a port; with no port, at the default port under any number."""

    routes: tuple[Route, ...]
    document: Document
    port: names.Port | None
    is_fallback: bool = False

    def applies_to(self, scope: RoutedPort) -> bool:
        """Return whether they are for the calls of a scope."""
        return not scope.port if self.port is None else scope == (self.port.name, self.port.dialed)


class Denial(NamedTuple):
    """The callers that the intentions of a service deny in place of an invalid document; `*` except the `excepted`."""

    document: Document
    service: str
    callers: tuple[str, ...]
    excepted: tuple[str, ...]


@dataclass(frozen=True)
class SharedState:
    """The state that documents of all sources share, and the baseline without them.

    If it `ignores_conflicts`, an entry lists all documents that would define it, with the content of the first.
    """

    baseline: Baseline
    ignores_conflicts: bool = False
    parts: dict[EntryKey, DraftEntry] = field(default_factory=dict)
    routes: dict[str, list[PortRoutes]] = field(default_factory=dict)
    denials: list[Denial] = field(default_factory=list)
    applied: set[Document] = field(default_factory=set)
    workload_policies: list[policies.Policy] = field(default_factory=list)
    closed_gateways: dict[str, list[Document]] = field(default_factory=dict)
    main_services: dict[str, str] = field(default_factory=dict)
    sole_routers: dict[str, Document] = field(default_factory=dict)
    explicit: set[EntryKey] = field(default_factory=set)
    fallbacks: list[tuple[Document, ServiceConfigEntry]] = field(default_factory=list)
    default_ports: list[tuple[Document, str, str, Sequence[str]]] = field(default_factory=list)


class Draft:
    """The entries so far. Translators of the documents of one source add to it."""

    def __init__(self, state: SharedState) -> None:
        self.names = names.Names()
        """Resolves the references of the current document."""
        self.parts = state.parts
        self._ignores_conflicts = state.ignores_conflicts
        self._routes = state.routes
        self._sole_routers = state.sole_routers
        """The document that defines all routes of a service."""
        self._default_ports = state.default_ports
        """The arguments of `require_default_protocol`."""
        self._baseline = state.baseline
        self._explicit = state.explicit
        """The service-defaults whose protocol a document sets for all ports."""
        self._fallbacks = state.fallbacks
        """The protocols that routes need at other namespaces' ports outside the mesh; their owners come first."""
        self.denials = state.denials
        self.applied = state.applied
        """The documents that restrict calls and are in force already, so that they must not be refused."""
        self.policies = state.workload_policies
        self._closed_gateways = state.closed_gateways
        self._main_services = state.main_services
        """The main service of each service that is a part of another."""
        self._ports: dict[str, int] = {}
        """The port of each service in the first document that names one."""
        self.external = external_hosts.ExternalHosts()
        """The hosts that ServiceEntries define."""
        self.external_services: dict[tuple[str, str], list[str]] = {}
        """Their services, by the namespace and name of that document."""
        self.request_groups: dict[tuple[str, str], dict[str, ServiceRouteHTTPMatch]] = {}
        """Conditions that other documents refer to, by namespace, document and their own name."""
        self.tcp_routes: dict[tuple[str, str], dict[str, list[Any]]] = {}
        """The ports of SMI's TCPRoutes as written, by namespace, document and match; empty means all."""
        self.unknown_fields: dict[tuple[str, str, str], str] = {}
        """The first field of SMI's routes that is not understood, by their kind, namespace and name."""
        self.grants: set[tuple[tuple[str, str, str], tuple[str, str, str, str]]] = set()
        """Allowed references to other namespaces: (group, kind, namespace) to (group, kind, namespace, name or "")."""
        self.delegates: dict[tuple[str, str], tuple[list[Any], list[str] | None]] = {}
        """The routes of VirtualServices without hosts, and the namespaces that they are exported to."""
        self.ruled_services: set[str] = set()
        """The services that have a DestinationRule."""
        self.route_settings: dict[str, ServiceRouteDestination] = {}
        """The retries and timeouts that the routes of a service inherit from its annotations."""
        self.definitions = Definitions()

    def add(self, document: Document, *entries: ConfigEntry) -> None:
        """Add entries, or parts of shared ones. Raises DocumentRefused when another document conflicts."""
        merged = {}
        for entry in entries:
            key = key_of(entry)
            if key.kind in SERVICE_ENTRY_KINDS and not self.owns(document, key.name) and not self._ignores_conflicts:
                raise document.refuse("", f"is about the service {key.name!r}, which belongs to another namespace")
            if (
                document.reference.kind == "ServiceDefaults"
                and isinstance(entry, ServiceConfigEntry)
                and entry.protocol
            ):
                self._explicit.add(key)
            existing = self.parts.get(key)
            if existing is None:
                merged[key] = DraftEntry(entry, (document,))
                continue
            combined, reason = existing.entry, ""
            others = ", ".join(str(item.reference) for item in existing.documents)
            if key.kind in (*PARTIAL_KINDS, EntryKind.SERVICE_RESOLVER):
                try:
                    combined = merge_parts(existing.entry, entry)
                except ConflictingFields as field:
                    reason = f"sets a different {field} in the entry {key.kind}/{key.name} than {others}"
            elif (
                key.kind != EntryKind.JWT_PROVIDER or entry != existing.entry
            ):  # Several clusters may have the same issuer.
                reason = f"generates the entry {key.kind}/{key.name}, which {others} already generates"
            if reason and not self._ignores_conflicts:
                raise document.refuse("", reason)
            merged[key] = DraftEntry(combined, tuple(dict.fromkeys((*existing.documents, document))))
        self.parts.update(merged)

    def find(self, kind: type[AnyEntry], name: str) -> AnyEntry | None:
        """Return an entry as the documents have defined it so far."""
        part = self.parts.get(EntryKey(KINDS_BY_TYPE[kind], name))
        return part.entry if part is not None and isinstance(part.entry, kind) else None

    def find_versions(self, kind: type[AnyEntry], name: str) -> list[AnyEntry]:
        """Return the documents' version and the manual version of an entry, whichever exist."""
        return [entry for entry in (self.find(kind, name), self._baseline.find(kind, name)) if entry is not None]

    def owns(self, document: Document, service: str) -> bool:
        """Return whether a document may write the entries of a service."""
        return document.names.owns(document.reference.namespace, service)

    def consumer_router(self, document: Document, service: str) -> str:
        """Give the services of a document's namespace a router of their own for a service, and return its name."""
        namespace = document.reference.namespace
        router = names.consumer_router(service, namespace, self.names.namespace(namespace))
        self.add_subset(document, router, names.Subset(service, {}))
        callers = dict.fromkeys(map(self.main_service, self.names.inside(namespace) or ()))
        if not callers:
            document.note("", f"has no effect: it is for the callers in {namespace}, which has no Service")
        routers = UpstreamConfiguration(routers={service: router})
        self.add(document, *(compose_defaults(caller, upstream_config=routers) for caller in callers))
        return router

    def main_service(self, service: str) -> str:
        """Return the service that `service` is a part of, or `service` itself."""
        return self._main_services.get(service, service)

    def add_routes(
        self,
        document: Document,
        service: str,
        routes: Sequence[tuple[Route, ...]],
        port: names.Port | None = None,
        is_fallback: bool = False,
    ) -> None:
        """Add routes for the requests to a service, or to one port; of all routes, the most specific one applies.

        A fallback applies only at a port for which no other document has routes.
        """
        port = None if port is not None and port.is_sole else port
        if not is_fallback:
            self._require_unrouted(document, [service])
        self._routes.setdefault(service, []).extend(PortRoutes(route, document, port, is_fallback) for route in routes)

    def add_sole_routes(
        self, document: Document, service: str, scopes: Mapping[RoutedPort, Sequence[Route]], may_split: bool = True
    ) -> None:
        """Add all routes of a service, in their order. Raises DocumentRefused if another document has done so.

        Unless it `may_split`, the service gets no splitter of its own, which would apply at all ports and at gateways.
        """
        self._require_unrouted(document, [service])
        if list(scopes) == [RoutedPort()] and may_split:
            entries = compose_entries(service, scopes[RoutedPort()], self.protocol(service))
        else:
            entries = compose_router(service, scopes, {item.port: self.protocol(service, item.port) for item in scopes})
        self.add(document, *entries)
        self._sole_routers[service] = document

    def _require_unrouted(self, document: Document, services: Sequence[str]) -> None:
        # Otherwise one document's splitter would split the requests that another document's router passes on.
        for service in services:
            if (other := self._sole_routers.get(service)) is not None and not self._ignores_conflicts:
                raise document.refuse("", f"routes the requests for {service}, which {other.reference} already does")

    def finish(self) -> None:
        """Compose the protocols and routes that several documents may define for one service."""
        self._finish_default_ports()
        self._keep_declared_ports()
        for document, entry in self._fallbacks:
            if (protocol := self.documented_protocol(entry.name)) in ("", entry.protocol):
                self.add(document, entry)
            elif "tcp" in (protocol, entry.protocol):
                reason = f"leads to {entry.name}, which other routes call with {protocol}, so nothing answers there"
                document.note("", reason, names.WRONG_PROTOCOL)
        for service, service_routes in self._routes.items():
            if service in self._sole_routers and all(item.is_fallback for item in service_routes):
                continue
            first, *others = dict.fromkeys(item.document for item in sorted(service_routes, key=_is_fallback))
            self.names = first.names
            entries = list(self._compose_routes(service, service_routes))
            try:
                self.add(first, *entries)
            except DocumentRefused as refusal:
                refusal.report()
                continue
            for key in map(key_of, entries):
                self.parts[key] = self.parts[key]._replace(documents=(*self.parts[key].documents, *others))

    def _compose_routes(self, service: str, service_routes: Sequence[PortRoutes]) -> Iterator[ConfigEntry]:
        if all(item.port is None for item in service_routes):
            return compose_entries(service, _sort_routes(service_routes), self.protocol(service))
        ports = [item.port for item in service_routes if item.port is not None]
        scopes = {RoutedPort(), *(RoutedPort(port.name, port.dialed) for port in ports)}
        scopes |= {RoutedPort("", alias) for port in ports for alias in port.aliases}
        routes = {scope: _sort_routes([item for item in service_routes if item.applies_to(scope)]) for scope in scopes}
        unrouted = [Route((), (Backend(service),))]  # Otherwise an alias gets the default port's routes.
        by_scope = {scope: routes[scope] or (unrouted if scope.dialed else []) for scope in sorted(scopes)}
        return compose_router(service, by_scope, {scope.port: self.protocol(service, scope.port) for scope in scopes})

    def protocol(self, service: str, port: str = "") -> str:
        """Return the protocol for the requests to a service, at a named port or its default one."""
        return self.declared_protocol(service, port) or "http"

    def declared_protocol(self, service: str, port: str = "") -> str:
        """Return the protocol that documents or entries have given a port so far, or ""."""
        service = self.main_service(service)
        defaults = self.find(ServiceConfigEntry, service) or ServiceConfigEntry()
        own = (
            next((item.protocol for item in defaults.ports or () if item.name == port), "")
            if port
            else defaults.protocol
        )
        return own or self.names.protocol(service, port)

    def documented_protocol(self, service: str) -> str:
        """Return the protocol that documents have given a service so far, or ""."""
        defaults = self.find(ServiceConfigEntry, self.main_service(service))
        return defaults.protocol if defaults is not None else ""

    def has_manual_tcp(self, service: str) -> bool:
        """Return whether a service's manual defaults have the protocol tcp, and no document has given it another."""
        manual = self._baseline.find(ServiceConfigEntry, self.main_service(service))
        return manual is not None and manual.protocol == "tcp" and not self.documented_protocol(service)

    def amend(self, document: Document, entry: ConfigEntry) -> None:
        """Replace an entry with one that another document has extended."""
        self.parts[key_of(entry)] = DraftEntry(
            entry, tuple(dict.fromkeys((*self.parts[key_of(entry)].documents, document)))
        )

    def add_subset(self, document: Document, service: str, part: names.Subset) -> None:
        """Make a service a part of another one: calls to it go to the other's instances with some labels."""
        subset = names.subset_name(service) if part.labels else ""
        if subset:
            filtered = ServiceResolverSubset(filter=names.label_filter(part.labels))
            self.add(
                document,
                ServiceResolverConfigEntry(
                    kind=EntryKind.SERVICE_RESOLVER, name=part.service, subsets={subset: filtered}
                ),
            )
        to_part = ServiceResolverRedirect(service=part.service, service_subset=subset)
        self.add(document, ServiceResolverConfigEntry(kind=EntryKind.SERVICE_RESOLVER, name=service, redirect=to_part))
        self._main_services[service] = self.main_service(part.service)

    def require_protocol(self, document: Document, services: Iterable[str], protocol: str = "", port: str = "") -> None:
        """Require a request-based protocol for services, at a named port or their default one.

        For a part, it is set on the main service: if each had its own, neither could be changed without the other.
        The services of other namespaces keep their protocols.
        """
        for service in dict.fromkeys(map(self.main_service, services)):
            if not self.owns(document, service):
                continue
            required_protocol = protocol or self.names.protocol(service, port) or "http"
            entry = ServiceConfigEntry(kind=EntryKind.SERVICE_DEFAULTS, name=service)
            fields: dict[str, Any] = (
                {"ports": [PortConfig(port, required_protocol)]} if port else {"protocol": required_protocol}
            )
            entry, outside = msgspec.structs.replace(entry, **fields), names.OUTSIDE_PORT.fullmatch(service)
            if outside and outside[2] != document.reference.namespace and self.names.in_kubernetes:
                self._fallbacks.append((document, entry))
            else:
                self.add(document, entry)

    def require_default_protocol(self, document: Document, service: str, protocol: str, named: Sequence[str]) -> None:
        """Require a protocol for the default port only: the `named` ports that use TCP keep it."""
        self._default_ports.append((document, self.main_service(service), protocol, named))

    def _keep_declared_ports(self) -> None:
        """Keep the declared protocols of named ports, which would inherit one that a route or a policy requires."""
        if any((entry.config or {}).get("protocol") for entry in self.find_versions(ProxyConfigEntry, "global")):
            return
        for key, part in self.parts.items():
            if not isinstance(entry := part.entry, ServiceConfigEntry) or not entry.protocol or key in self._explicit:
                continue
            manual = self._baseline.find(ServiceConfigEntry, key.name)
            if manual is not None and manual.declared is not None and not manual.protocol:
                named = {port.name for port in (*(entry.ports or ()), *(manual.ports or ()))}
                ports = [
                    *(entry.ports or ()),
                    *(port for port in manual.declared.ports or () if port.name not in named),
                ]
                self.parts[key] = part._replace(entry=msgspec.structs.replace(entry, ports=ports or None))

    def _finish_default_ports(self) -> None:
        """Add these protocols last, when it is known whether other documents set one for all ports of a service."""
        documented = {service: self.find(ServiceConfigEntry, service) for _, service, _, _ in self._default_ports}
        common = (self.find(ProxyConfigEntry, "global") or ProxyConfigEntry()).config or {}
        for document, service, protocol, named in self._default_ports:
            self.names = document.names
            defaults = documented[service] or ServiceConfigEntry()
            declared = {item.name for item in defaults.ports or ()}
            is_inherited = (defaults.protocol or str(common.get("protocol")).lower()) in L7_PROTOCOLS
            undeclared = [] if is_inherited else [name for name in named if name not in declared]
            kept = [name for name in undeclared if self.names.protocol(service, name) not in L7_PROTOCOLS]
            with reporting_refusal():
                self.require_protocol(document, [service], protocol)
                for name in kept:
                    self.require_protocol(document, [service], "tcp", name)

    def add_extension(self, document: Document, service: str, extension: EnvoyExtension) -> None:
        """Add an extension to a service, or to all."""
        self.add(document, compose_defaults(service, envoy_extensions=[extension]))

    def add_policies(
        self, document: Document, resolved: policies.ResolvedPolicies, related: Sequence[Document] = ()
    ) -> None:
        """Add workload policies, which get their names later; see `Policy`. Raises DocumentRefused."""
        try:
            for scope, content in resolved.policies:
                for _, selector in scope.selectors or [("", content.selector)]:
                    normalize_policy(msgspec.structs.replace(content, name="policy", selector=selector))
        except RpcError as error:
            raise document.refuse("", f"generates an invalid workload-policy: {error.text}") from None
        self.add(document, *resolved.providers)
        self.policies.extend(policies.Policy(document, *item, related) for item in resolved.policies)

    def close_gateway(self, document: Document, gateway: str) -> None:
        """Detach all routes from a gateway, because of a restriction that cannot be enforced there."""
        self._closed_gateways.setdefault(gateway, []).append(document)

    def read_port(self, fields: Fields, key: tuple[str, str] | None, service: str) -> names.Port | None:
        """Read the port of a service whose Kubernetes Service is `key`; None if the port is missing or unknown.

        Calls then go to the default port, which is reported if documents name different ports.
        """
        port_fields = fields.object("port") if isinstance(fields.peek("port"), dict) else None
        number = port_fields.integer("number") if port_fields is not None else fields.integer("port")
        if number is None:
            return None
        if self.external.has(service):
            if (port := self.external.port(service, number)) is None:
                raise fields.refuse("port", f"is {number}, which the ServiceEntry of the host does not have")
            return port
        try:
            port = self.names.port(*key, number) if key is not None else None
        except names.Unresolved as error:
            fields.document.note(fields.path_of("port"), f"{error}, so it stands for the default port", error.code)
            return None
        if port is None and self._ports.setdefault(service, number) != number:
            reason = f"calls go to the default port of {service}, and {self._ports[service]} is named, too"
            fields.document.note(fields.path_of("port"), f"has no counterpart: {reason}")
        return port

    def resolve_host(self, document: Document, field: str, host: str) -> str:
        """Return the service of a host name. Raises DocumentRefused for an undefined one."""
        service = self.find_host(document, host)
        if service is None:
            raise document.refuse(field, f"is {host!r}: neither a service of the cluster nor defined by a ServiceEntry")
        return service

    def find_host(self, document: Document, host: str) -> str | None:
        """Return the service of a host name, or None."""
        service = self.names.host(document.reference.namespace, host)
        if service is not None:
            return service
        name = host.lower().removesuffix(".")
        service = external_hosts.service_of(document, name)
        if self.external.has(service) and self.external.by_service[service].host == name:
            return service
        if self.external.has(service) or (external := self.external.derive(document, name)) is None:
            return None
        self.add_external_host(document, service, external)
        return service

    def add_external_host(self, document: Document, service: str, external: ExternalHost) -> None:
        """Add a host that sidecars call themselves, or replace it with one that a document has extended."""
        self.add(document, *external_hosts.compose_protocols(service, external))
        gateway = external_hosts.compose_gateway(service, external)
        if self.external.has(service):
            self.amend(document, gateway)
        else:
            self.add(document, gateway)
        self.external.by_service[service] = external


Translator = Callable[[Document, Draft], None]


def emit_policies(document: Document, draft: Draft, resolved: policies.ResolvedPolicies) -> None:
    """The last stage of documents that become workload policies."""
    draft.add_policies(document, resolved)


def compose_defaults(service: str, **fields: Any) -> ServiceConfigEntry | ProxyConfigEntry:
    """Return a part of the defaults of a service, or of all."""
    if service == WILDCARD:
        return ProxyConfigEntry(kind=EntryKind.PROXY_DEFAULTS, name="global", **fields)
    return ServiceConfigEntry(kind=EntryKind.SERVICE_DEFAULTS, name=service, **fields)


def _is_fallback(item: PortRoutes) -> bool:
    return item.is_fallback


def _sort_routes(items: Sequence[PortRoutes]) -> list[Route]:
    """Return routes by their specificity; requests that match none get a 404."""
    items = [item for item in items if not item.is_fallback] or items
    routes = [route for item in sorted(items, key=lambda item: sort_key(item.routes)) for route in item.routes]
    return [*routes, fixed_response(404)] if routes and routes[-1].matches else routes


def merge_parts(first: Struct, second: Struct) -> Struct:
    """Merge two parts of an entry. Raises ConflictingFields."""
    changes = {}
    for name in first.__struct_fields__:
        first_value, second_value = getattr(first, name), getattr(second, name)
        changes[name] = _merge_values(name, first_value, second_value, getattr(type(first)(), name))
    return msgspec.structs.replace(first, **changes)


def _merge_values(name: str, first: Any, second: Any, empty: Any) -> Any:
    if first == second or second == empty or not second:
        return first
    if first == empty or not first:
        return second
    if name == "protocol" and first in L7_PROTOCOLS and second in L7_PROTOCOLS and "http" in (first, second):
        return first if second == "http" else second  # "http" only requires a request-based protocol.
    if name == "envoy_extensions":
        return [*first, *(extension for extension in second if extension not in first)]
    if name == "ports":
        ports = {port.name: port for port in first}
        ports |= {port.name: merge_parts(ports.get(port.name, port), port) for port in second}
        return [*ports.values()]
    if isinstance(first, Wire) and isinstance(second, Wire):
        return merge_parts(first, second)
    if isinstance(first, dict) and isinstance(second, dict):
        return {key: _merge_values(f"{name}.{key}", first.get(key), second.get(key), None) for key in (*first, *second)}
    raise ConflictingFields(name.replace("_", " "))


def overlay_part(part: Struct, present: Struct) -> Struct:
    """Return a shared entry with the documents' values overriding its own."""
    changes = {}
    for name in part.__struct_fields__:
        documented, existing = getattr(part, name), getattr(present, name)
        if documented == getattr(type(part)(), name) or documented == existing:
            continue
        if name == "protocol" and documented == "http" and existing in L7_PROTOCOLS:
            continue
        if name == "envoy_extensions":
            documented_names = {extension.name for extension in documented}
            documented = [*(item for item in existing or () if item.name not in documented_names), *documented]
        elif name == "ports":
            ports = {port.name: port for port in existing or ()}
            ports |= {port.name: overlay_part(port, ports.get(port.name, port)) for port in documented}
            documented = [*ports.values()]
        elif isinstance(documented, Wire) and isinstance(existing, Wire):
            documented = overlay_part(documented, existing)
        elif isinstance(documented, dict) and isinstance(existing, dict):
            documented = {**existing, **documented}
        changes[name] = documented
    return msgspec.structs.replace(present, **changes)
