"""Binds routes and certificates to the listeners of API gateways, and reports the result in their status. Pure."""

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from mesh.chains import L7_PROTOCOLS, UDP, protocol_of, without_inherited_protocols
from mesh.entries.api_gateways import has_local_responses, hosts_of, target_ports
from mesh.entries.gateway_tokens import providers_of
from mesh.hosts import ANY, common_hosts
from mesh.lookup import Lookup
from mesh.peer_targets import has_routing
from model.go.time import GoTime
from model.kinds import EntryKind
from model.namespaces import resolve, spelled
from model.structs.api_gateway import (
    APIGatewayConfigEntry,
    APIGatewayListener,
    APIGatewayPolicy,
    BoundAPIGatewayConfigEntry,
    BoundAPIGatewayListener,
    Condition,
    HTTPRouteConfigEntry,
    HTTPRouteRule,
    ResourceReference,
    Route,
    Status,
    TCPRouteConfigEntry,
)
from model.structs.catalog import ServiceRef, referred_service

BOUND_KINDS = (EntryKind.API_GATEWAY, EntryKind.BOUND_API_GATEWAY, EntryKind.HTTP_ROUTE, EntryKind.TCP_ROUTE)
"""The entry kinds that `bind` needs in full; it looks up the others."""
NO_REFERENCE = ResourceReference()
_WRONG_PROTOCOL = "InvalidDiscoveryChain"
BoundRoutes = dict[tuple[ServiceRef, str], dict[ResourceReference, Route]]
"""The distinct routes of each gateway listener, in order, as the gateway refers to them. There may be thousands."""


class Changes(NamedTuple):
    """The entries to write, and the bound gateways to delete."""

    written: list[Any]
    removed: list[BoundAPIGatewayConfigEntry]


def bind(entries: Iterable[Any], lookup: Lookup, now: GoTime) -> Changes:
    """Return the changes that bring bindings and statuses in line with the entries."""
    rows = list(entries)
    gateways = {_key(row): row for row in rows if isinstance(row, APIGatewayConfigEntry)}
    bound = {_key(row): row for row in rows if isinstance(row, BoundAPIGatewayConfigEntry)}
    routes = sorted(
        (row for row in rows if isinstance(row, HTTPRouteConfigEntry | TCPRouteConfigEntry)),
        key=lambda route: (route.kind, route.name, route.namespace),
    )
    written: list[Any] = []
    bound_routes: BoundRoutes = {}
    for route in routes:
        conditions = [accepted_condition(route, lookup)]
        for parent in route.parents or ():
            conditions += _bind_route(route, parent, gateways, bound_routes, conditions[0].status == "True")
        if isinstance(route, HTTPRouteConfigEntry) and (text := _missing_providers(route.rules or (), lookup)):
            # It stays bound and rejects its requests; otherwise they would match a route that needs no token.
            conditions.append(_condition("ResolvedRefs", False, "JWTProvidersNotFound", text))
        written += _update_status(route, conditions, now)
    for gateway in gateways.values():
        written += _update_status(gateway, list(_gateway_conditions(gateway, bound_routes, lookup)), now)
        new = _compose_bound_gateway(gateway, bound_routes, lookup)
        old = bound.get(_key(gateway))
        if old is None or msgspec.structs.replace(old, create_index=0, modify_index=0) != new:
            written.append(new)
    return Changes(written, [row for key, row in bound.items() if key not in gateways])


def _key(gateway: APIGatewayConfigEntry | BoundAPIGatewayConfigEntry) -> ServiceRef:
    return ServiceRef(gateway.name, gateway.namespace)


def _update_status(entry: Any, conditions: list[Condition], now: GoTime) -> Iterator[Any]:
    """Yield the entry with its new status if that has changed; unchanged conditions keep their times.

    They are sorted as in Consul, for clients that read them by their position.
    """
    before = {_condition_key(condition): condition for condition in entry.status.conditions or ()}
    conditions = sorted(
        conditions, key=lambda condition: (condition.type, condition.resource.name, condition.resource.section_name)
    )
    if before.keys() == {_condition_key(condition) for condition in conditions}:
        return
    merged = [
        before.get(_condition_key(condition)) or msgspec.structs.replace(condition, last_transition_time=now)
        for condition in conditions
    ]
    yield msgspec.structs.replace(entry, status=Status(conditions=merged))


def _condition_key(condition: Condition) -> tuple[object, ...]:
    return condition.type, condition.status, condition.reason, condition.message, condition.resource


def _condition(kind: str, holds: bool, reason: str, message: str, about: ResourceReference = NO_REFERENCE) -> Condition:
    return Condition(kind, "True" if holds else "False", reason, message, about)


def _missing_providers(sources: Iterable[APIGatewayPolicy | HTTPRouteRule | None], lookup: Lookup) -> str:
    """Return a message that names the required providers which do not exist, or ""."""
    names = {provider.name for source in sources for provider in providers_of(source)}
    missing = sorted(name for name in names if lookup(EntryKind.JWT_PROVIDER, name) is None)
    return f"JWT providers not found: {', '.join(missing)}" if missing else ""


def accepted_condition(route: Route, lookup: Lookup) -> Condition:
    """Return the condition that reports whether a route leads to a service that supports its protocol."""
    services = target_ports(route, needs_protocol=True)
    if not target_ports(route) and not has_local_responses(route):
        return _condition(
            "Accepted", False, "NoUpstreamServicesTargeted", "route must target at least one upstream service"
        )
    if not all(_fits_protocol(route, service, port, lookup) for service, port in services):
        return _condition("Accepted", False, _WRONG_PROTOCOL, "route protocol does not match targeted service protocol")
    return _condition("Accepted", True, "Accepted", "route is valid")


def _fits_protocol(route: Route, service: ServiceRef, port: str, lookup: Lookup) -> bool:
    """Return whether a route can lead to a port of a service.

    As in Consul, a TCP route also fits an unrouted service whose defaults have no protocol. A refused route does not
    gain that exception: earlier releases refused such routes, and an upgrade must open no port.
    """
    if isinstance(route, HTTPRouteConfigEntry):
        return protocol_of(lookup, service.name, port, service.namespace) in L7_PROTOCOLS
    if route.protocol == UDP:
        return True
    is_refused = any(condition.reason == _WRONG_PROTOCOL for condition in route.status.conditions or ())
    if not is_refused and not has_routing(service, lookup):
        lookup = without_inherited_protocols(lookup)
    return protocol_of(lookup, service.name, port, service.namespace) not in L7_PROTOCOLS


def _bind_route(
    route: Route,
    parent: ResourceReference,
    gateways: dict[ServiceRef, APIGatewayConfigEntry],
    bound_routes: BoundRoutes,
    accepted: bool,
) -> Iterator[Condition]:
    gateway = gateways.get(referred_service(parent, route.namespace))
    if gateway is None:
        yield _condition("Bound", False, "GatewayNotFound", "gateway was not found", parent)
        return
    listeners = [item for item in gateway.listeners or () if parent.section_name in ("", item.name)]
    if isinstance(route, TCPRouteConfigEntry) and route.ports:
        listeners = [item for item in listeners if item.port in route.ports]
        if not listeners:
            text = f"failed to bind route {route.name} to gateway {parent.name}: no listener has one of its Ports"
            yield _condition("Bound", False, "FailedToBind", text, parent)
            return
    protocol = "http" if isinstance(route, HTTPRouteConfigEntry) else route.protocol or "tcp"
    protocols = {"http": tuple(L7_PROTOCOLS), "tcp": ("tcp", "tls")}.get(protocol, (protocol,))
    compatible = [item for item in listeners if item.protocol in protocols]
    matching = [item for item in compatible if _shares_host(item, route)]
    if not accepted or not matching:
        text = _explain_failure(route, parent, listeners, protocol, accepted)
        yield _condition("Bound", False, "FailedToBind", text, parent)
        return
    named = "" if route.namespace == gateway.namespace else spelled(route.namespace)
    reference = ResourceReference(route.kind, route.name, namespace=named)
    for listener in matching:
        bound_routes.setdefault((_key(gateway), listener.name), {})[reference] = route
    yield _condition("Bound", True, "Bound", "successfully bound route", parent)


def _explain_failure(
    route: Route, parent: ResourceReference, listeners: list[APIGatewayListener], protocol: str, accepted: bool
) -> str:
    """Return why a route is bound to none of the listeners that it names, in Consul's words."""
    if listeners and not accepted:
        return f"failed to bind route to gateway {parent.name}: route has not been accepted"
    if others := [item.name for item in listeners if not _shares_host(item, route)]:
        text = f"listener {others[-1]} is does not have any hostnames that match the route"
        return f"failed to bind route to gateway {parent.name}: {text}"
    failed = f"failed to bind route {route.name} to gateway {parent.name}"
    if listeners and parent.section_name:
        return f"{failed}: listener {parent.section_name} is not a {protocol} listener"
    return f"{failed} with listener '{parent.section_name}'"


def _shares_host(listener: APIGatewayListener, route: Route) -> bool:
    """Return whether a listener accepts requests for any host of a route."""
    hosts = hosts_of(route) if isinstance(route, HTTPRouteConfigEntry) else ()
    return bool(common_hosts(listener.hostname or ANY, hosts))


def _is_missing(gateway: APIGatewayConfigEntry, certificate: ResourceReference, lookup: Lookup) -> bool:
    namespace = resolve(certificate.namespace, gateway.namespace)
    return lookup(certificate.kind or EntryKind.INLINE_CERTIFICATE, certificate.name, namespace) is None


def _missing_certificates(
    gateway: APIGatewayConfigEntry, listener: APIGatewayListener, lookup: Lookup
) -> list[ResourceReference]:
    return [item for item in listener.tls.certificates or () if _is_missing(gateway, item, lookup)]


def _gateway_conditions(
    gateway: APIGatewayConfigEntry, bound_routes: BoundRoutes, lookup: Lookup
) -> Iterator[Condition]:
    valid = True
    for listener in gateway.listeners or ():
        reference = ResourceReference(EntryKind.API_GATEWAY, gateway.name, listener.name)
        missing = _missing_certificates(gateway, listener, lookup)
        for one in missing:
            valid = False
            text = f'certificate "{one.name}" not found'
            yield _condition("ResolvedRefs", False, "InvalidCertificateRef", text, reference)
        if text := _missing_providers((listener.default, listener.override), lookup):
            yield _condition("ResolvedRefs", False, "InvalidJWTProviderRef", text, reference)
        elif not missing:
            yield _condition("ResolvedRefs", True, "ResolvedRefs", "resolved refs", reference)
        routes = bound_routes.get((_key(gateway), listener.name), {})
        if listener.protocol == "tcp" and len(routes) > 1:
            text = "TCP-based listeners currently only support binding a single route"
            yield _condition("Conflicted", True, "RouteConflict", text, reference)
        else:
            yield _condition("Conflicted", False, "NoConflict", "listener has no route conflicts", reference)
    if (own := gateway.client_certificate) is not None and _is_missing(gateway, own, lookup):
        valid = False
        yield _condition("ResolvedRefs", False, "InvalidClientCertificateRef", f'certificate "{own.name}" not found')
    if valid:
        yield _condition("Accepted", True, "Accepted", "gateway is valid")
    else:
        yield _condition("Accepted", False, "InvalidCertificates", "gateway references invalid certificates")


def _compose_bound_gateway(
    gateway: APIGatewayConfigEntry, bound_routes: BoundRoutes, lookup: Lookup
) -> BoundAPIGatewayConfigEntry:
    listeners: list[BoundAPIGatewayListener] = []
    services: dict[tuple[str, str], dict[ResourceReference, None]] = {}
    for listener in gateway.listeners or ():
        routes = bound_routes.get((_key(gateway), listener.name), {})
        missing = _missing_certificates(gateway, listener, lookup)
        certificates = [certificate for certificate in listener.tls.certificates or () if certificate not in missing]
        listeners.append(BoundAPIGatewayListener(listener.name, list(routes) or None, certificates or None))
        for reference, route in routes.items():
            for service, _ in target_ports(route):
                services.setdefault((spelled(service.namespace), service.name), {})[reference] = None
    by_namespace: dict[str, dict[str, list[ResourceReference]]] = {}
    for (namespace, name), references in sorted(services.items()):
        by_namespace.setdefault(namespace, {})[name] = list(references)
    own = by_namespace.pop(spelled(gateway.namespace), {})
    return BoundAPIGatewayConfigEntry(
        EntryKind.BOUND_API_GATEWAY,
        gateway.name,
        listeners or None,
        own,
        namespace=gateway.namespace,
        services_by_namespace=by_namespace or None,
    )
