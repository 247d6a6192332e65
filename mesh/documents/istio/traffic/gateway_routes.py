"""Translates the routes that a VirtualService has for gateways."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from mesh.chains import L7_PROTOCOLS
from mesh.documents.definitions import IstioListener
from mesh.documents.document import Document
from mesh.documents.draft import Draft
from mesh.documents.gateways import compose_http_route
from mesh.documents.istio.shared_gateways import is_plain_http
from mesh.documents.istio.traffic.connections import ConnectionRoute
from mesh.documents.istio.traffic.hosts import require_http
from mesh.documents.istio.traffic.matches import Origin
from mesh.documents.istio.traffic.routes import ReadRoute, Target
from mesh.documents.names import INGRESS_LABELS, ISTIO_ROOT, GatewayPlacement, Unresolved, own_gateway_key
from mesh.documents.routing import Backend, Route, compose_tcp_route
from mesh.entries.virtual_services import gateway_route_name
from mesh.hosts import ANY, common_hosts, covers
from model.kinds import EntryKind
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
    ResourceReference,
    TCPRouteConfigEntry,
    TCPService,
)
from model.structs.config_entries import ServiceConfigEntry
from model.structs.config_rpc import ConfigEntry
from model.structs.routing import ServiceResolverConfigEntry, TCPRoute


class _Gateway(NamedTuple):
    """A Gateway that a document names, and the name of its entry.

    `listeners` are those that accept the document's routes, None if they are unknown; `is_whole` if all admit its
    namespace.
    """

    key: tuple[str, str]
    name: str
    is_running: bool
    listeners: list[APIGatewayListener] | None = None
    is_whole: bool = True
    placement: GatewayPlacement = GatewayPlacement()

    def matches(self, origin: Origin, own_namespace: str) -> bool:
        """Return whether a condition is for this gateway, at some port."""
        if origin.gateways:
            return self.key in (gateway_key(text, own_namespace) for text in origin.gateways)
        labels = set(self.placement.labels.items())
        labels |= INGRESS_LABELS if not labels or labels & INGRESS_LABELS else set()
        return origin.labels.items() <= labels and origin.namespace in ("", *self.namespaces)

    @property
    def namespaces(self) -> set[str]:
        """The namespaces in which Istio may have run it."""
        return {self.key[0], ISTIO_ROOT, self.placement.namespace}

    def parent(self, listener: str = "") -> ResourceReference:
        return ResourceReference(EntryKind.API_GATEWAY, self.name, listener)


def gateway_key(text: str, own_namespace: str) -> tuple[str, str]:
    """Return the namespace and name in `NAME`, `NAMESPACE/NAME` or `NAME.NAMESPACE.svc.cluster.local`."""
    namespace, _, name = text.rpartition("/")
    labels = name.split(".")
    if not namespace and labels[2:3] == ["svc"]:
        return labels[1], labels[0]
    return own_namespace if namespace in ("", ".") else namespace, name


class GatewayRoutes:
    """Adds the routes of one VirtualService for callers from outside."""

    def __init__(
        self, document: Document, draft: Draft, gateways: Sequence[str], hosts: Sequence[str], exports: list[str] | None
    ) -> None:
        self._document = document
        self._draft = draft
        self._namespace = document.reference.namespace
        self._hosts = [] if ANY in hosts else hosts
        keys = dict.fromkeys(gateway_key(text, self._namespace) for text in gateways)
        self._gateways = [gateway for key in keys if (gateway := self._find_gateway(key, exports)) is not None]
        own_key = document.reference[2:]
        is_running = any(draft.names.istio_gateway(*key) for key in keys)
        self._name = draft.names.entry("VirtualService", *own_key) if is_running else draft.names.resource(*own_key)
        self._routed: set[tuple[str, str]] = set()

    def _note(self, reason: str) -> None:
        self._document.note("spec.gateways", reason)

    def _find_gateway(self, key: tuple[str, str], exports: list[str] | None) -> _Gateway | None:
        draft, text = self._draft, "/".join(key)
        running = draft.names.istio_gateway(*key)
        placement = draft.definitions.placements.get(key, GatewayPlacement())
        gateway = _Gateway(key, running or draft.names.resource(*key), bool(running), placement=placement)
        if exports is not None and gateway.namespaces.isdisjoint(exports):
            self._note(f"has no effect at {text}: spec.exportTo does not have its namespace")
            return None
        servers = draft.definitions.istio_gateways.get(key)
        entry = draft.find(APIGatewayConfigEntry, gateway.name)
        if servers is None or entry is None:  # It may have been written as an entry, unless its document was refused.
            if draft.names.in_kubernetes:
                self._note(f"names {text}, which is not a valid Gateway of this cluster")
            return None if running else gateway
        allowed = [item for item in servers if not item.namespaces.isdisjoint((ANY, self._namespace))]
        matching = [item for item in allowed if common_hosts(item.hostname, self._hosts)]
        if not matching:
            self._note(f"has no effect at {text}: no server accepts these hosts from this namespace")
            return None
        is_shared = key in draft.definitions.placements and running != draft.names.entry(
            "Gateway", *own_gateway_key(key)
        )
        listeners = self._find_listeners(gateway, entry, matching, is_shared)
        return (
            gateway._replace(listeners=listeners, is_whole=allowed == servers and not is_shared) if listeners else None
        )

    def _find_listeners(
        self, gateway: _Gateway, entry: APIGatewayConfigEntry, servers: Sequence[IstioListener], is_shared: bool
    ) -> list[APIGatewayListener]:
        """Return the listeners of some servers, with the ports that these name."""
        by_name, found = {item.name: item for item in entry.listeners or ()}, dict[tuple[str, int], None]()
        named = {host.lower() for host in self._hosts if not host.startswith(ANY)}
        for server in servers:
            own = by_name[server.name]
            closed = (item for item in gateway.placement.closed if item[0] == own.port and item[1] in named)
            if reason := next((reason for _, host, reason in closed if covers(server.hostname, host)), ""):
                self._note(f"has no effect at the port {server.port} of {'/'.join(gateway.key)}: {reason}")
                continue
            found[own.name, server.port] = None
            # Requests go to the narrowest listener, which another Gateway may have added.
            for other in by_name.values() if is_shared and is_plain_http(own) else ():
                if other.port == own.port and other.hostname and covers(server.hostname, other.hostname):
                    common = set(common_hosts(other.hostname, self._hosts))
                    is_redirected = (entry.name, other.name) in self._draft.definitions.redirecting
                    if self._hosts and common and common <= named and not (is_redirected and other.hostname in named):
                        found[other.name, server.port] = None
        return [msgspec.structs.replace(by_name[name], port=port) for name, port in found]

    def add(self, http: Sequence[ReadRoute], connections: Sequence[ConnectionRoute]) -> None:
        """Add the entries. As in Istio, a route for a port that a gateway does not have matches nothing there."""
        self._add_http(http)
        self._add_connections(connections)
        origins = [*(item.origin for route in http for item in route.conditions), *(x.origin for x in connections)]
        for gateway in self._gateways:
            is_idle = gateway.listeners is not None and gateway.key not in self._routed
            if is_idle and any(gateway.matches(item, self._namespace) for item in origins):
                self._note(f"has no effect at {'/'.join(gateway.key)}: no server has the port and protocol of a route")

    def _add_http(self, read: Sequence[ReadRoute]) -> None:
        """Add one entry for all gateways and ports with the same routes."""
        groups: list[tuple[list[Route], list[ResourceReference]]] = []
        for gateway in self._gateways:
            for port, parents in self._http_parents(gateway, read):
                routes = [route for item in read if (route := self._http_route(gateway, port, item)) is not None]
                known = next((known for existing, known in groups if existing == routes), None)
                if known is None:
                    groups.append((routes, known := []))
                known += [item for item in dict.fromkeys(parents) if item not in known]
                if routes:
                    self._routed.add(gateway.key)
        for number, (routes, parents) in enumerate(groups, 1):
            if routes:
                name = self._name if number == 1 else f"{self._name}-{number}"
                entries = compose_http_route(
                    self._document, "spec.http", name, parents, self._hosts, routes, self._draft.protocol
                )
                self._draft.add(self._document, *entries)

    def _http_parents(
        self, gateway: _Gateway, read: Sequence[ReadRoute]
    ) -> Iterator[tuple[int, list[ResourceReference]]]:
        """Yield the listeners by their ports, or all of them under 0 if no route depends on the port."""
        origins = [item.origin for route in read for item in route.conditions]
        origins = [item for item in origins if gateway.matches(item, self._namespace)]
        has_ports = any(item.port for item in origins)
        if gateway.listeners is None:
            if has_ports:
                self._note(f"names {'/'.join(gateway.key)}, whose ports are unknown, so matches of ports are left out")
            yield 0, [gateway.parent()]
            return
        listeners = [item for item in gateway.listeners if item.protocol in L7_PROTOCOLS]
        if has_ports or any(target.number is None and len(target.host.ports) > 1 for x in read for target in x.targets):
            for port in dict.fromkeys(item.port for item in listeners):
                yield port, [gateway.parent(item.name) for item in listeners if item.port == port]
        elif listeners:
            yield 0, [gateway.parent()] if gateway.is_whole else [gateway.parent(item.name) for item in listeners]

    def _http_route(self, gateway: _Gateway, port: int, read: ReadRoute) -> Route | None:
        matches = [
            item.match
            for item in read.conditions
            if item.origin.port in (0, port) and gateway.matches(item.origin, self._namespace)
        ]
        if not matches:
            return None
        backends = self._backends(gateway, read.fields.path, read.targets, port)
        for target, backend in zip(read.targets, backends, strict=True):
            if not backend.outside:
                require_http(self._document, self._draft, target.host, backend.port)
        backends = [item._replace(as_http=self._stays_tcp(item)) for item in backends]
        return Route(read.simplify(matches), tuple(backends), read.how)

    def _stays_tcp(self, backend: Backend) -> bool:
        """Return whether a backend is a TCP port of another namespace, whose protocol this document must not set."""
        draft = self._draft
        is_foreign = not backend.outside and not draft.owns(self._document, backend.service)
        return is_foreign and draft.declared_protocol(backend.service, backend.port) not in L7_PROTOCOLS

    def _backends(
        self, gateway: _Gateway, path: str, targets: Sequence[Target], port: int, protocol: str = ""
    ) -> list[Backend]:
        """Return the backends as a gateway finds Kubernetes' Services, inside the mesh or outside.

        One outside gets the `protocol`, or else that of its Service.
        """
        backends = [target.at_port(port) for target in targets]
        if not gateway.is_running or any(backend.subset for backend in backends):  # Subsets exist only in the mesh.
            return backends
        for position, target in enumerate(targets):
            if target.host.key is None:
                continue
            number = target.number or (port if port in target.host.ports else None)
            try:
                place = self._draft.names.backend(*target.host.key, number)
            except Unresolved as error:
                self._document.note(f"{path}.route", f"{error}, so nothing answers there", error.code)
                continue
            if place.outside:
                self._draft.require_protocol(self._document, [place.service], protocol or place.protocol)
            backends[position] = backends[position]._replace(
                service=place.service, port=place.port, outside=place.outside
            )
        return backends

    def _add_connections(self, routes: Sequence[ConnectionRoute]) -> None:
        """Add one entry for each route at each port, without the server names that earlier routes have taken."""
        count = 0
        for gateway in self._gateways:
            taken: dict[int, set[str]] = {}
            for route in (item for item in routes if gateway.matches(item.origin, self._namespace)):
                for port, parents in self._connection_parents(gateway, route):
                    earlier = taken.setdefault(port, set())
                    server_names = [name for name in route.server_names or ("",) if name not in earlier]
                    earlier.update(server_names)
                    if server_names:
                        count += 1
                        self._routed.add(gateway.key)
                        name = f"{self._name}-tcp-{count}"
                        backends = self._backends(gateway, route.fields.path, route.targets, port, "tcp")
                        services, entries = self._connection_services(name, backends)
                        entry = TCPRouteConfigEntry(
                            kind=EntryKind.TCP_ROUTE,
                            name=name,
                            parents=parents,
                            services=services,
                            server_names=None if {"", ANY}.intersection(server_names) else server_names,
                            ports=[port] if port and gateway.listeners is None else None,
                        )
                        self._draft.add(self._document, *entries, entry)

    def _connection_parents(
        self, gateway: _Gateway, route: ConnectionRoute
    ) -> Iterator[tuple[int, list[ResourceReference]]]:
        """Yield the listeners by their ports. TLS routes are for those that pass TLS through, TCP routes for others."""
        if gateway.listeners is None:
            yield route.origin.port, [gateway.parent()]
            return
        listeners = [
            item
            for item in gateway.listeners
            if item.protocol in ("tcp", "tls")
            and route.origin.port in (0, item.port)
            and (item.protocol == "tls" and not item.tls.certificates) == bool(route.server_names)
        ]
        for port in dict.fromkeys(item.port for item in listeners):
            yield port, [gateway.parent(item.name) for item in listeners if item.port == port]

    def _connection_services(
        self, name: str, backends: Sequence[Backend]
    ) -> tuple[list[TCPService], list[ConfigEntry]]:
        """Return the services of a tcp-route, and the entries of the virtual ones among them.

        Such a route leads neither to subsets nor to services with HTTP, but the resolver of a virtual service does.
        """
        services, entries = [], list[ConfigEntry]()
        for number, backend in enumerate((item for item in backends if item.weight), 1):
            has_requests = self._draft.declared_protocol(backend.service, backend.port) in L7_PROTOCOLS
            if not backend.outside and (backend.subset or has_requests):
                virtual = gateway_route_name(name, number)
                tcp_routes = [compose_tcp_route([backend], TCPRoute())]
                entries += (
                    ServiceConfigEntry(kind=EntryKind.SERVICE_DEFAULTS, name=virtual, protocol="tcp"),
                    ServiceResolverConfigEntry(kind=EntryKind.SERVICE_RESOLVER, name=virtual, tcp_routes=tcp_routes),
                )
                backend = Backend(virtual, weight=backend.weight)
            services.append(TCPService(backend.service, round(backend.weight), backend.outside, port=backend.port))
        return services, entries
