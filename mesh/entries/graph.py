"""Checks that configuration entries remain consistent after one of them changes.

A change is rejected if a discovery chain that it touches would no longer compile, even if only for a named port; if a
listener of an ingress gateway would lead to a service with a different protocol; or if two kinds of gateway would share
a name.
"""

from collections.abc import Iterable
from typing import Any

from mesh.chains import L7_PROTOCOLS, common_protocol, compile_chain, match_of
from mesh.entries.defaults import PERMISSIVE
from mesh.entries.exports import check_exports
from mesh.entries.jwt_providers import check_links
from mesh.entries.permissions import check_protocols
from mesh.lookup import Lookup
from model.errors import RpcError
from model.kinds import CHAIN_KINDS, LINKING_KINDS, EntryKind
from model.structs.config_entries import (
    IngressGatewayConfigEntry,
    MeshConfigEntry,
    ProxyConfigEntry,
    ServiceConfigEntry,
)
from model.structs.config_rpc import kind_of
from model.structs.routing import (
    ServiceResolverConfigEntry,
    ServiceRouterConfigEntry,
    ServiceSplitterConfigEntry,
)


def referenced_services(entry: Any) -> set[str]:
    """Return the services that an entry names besides its own."""
    names: set[str] = set()
    if isinstance(entry, ServiceRouterConfigEntry):
        names = {route.destination.service for route in entry.routes or () if route.destination is not None}
    elif isinstance(entry, ServiceSplitterConfigEntry):
        names = {split.service for split in entry.splits or ()}
    elif isinstance(entry, ServiceResolverConfigEntry):
        if entry.redirect is not None:
            names.add(entry.redirect.service)
        for failover in (entry.failover or {}).values():
            names.add(failover.service)
            names.update(target.service for target in failover.targets or ())
    return names - {""}


def check_change(lookup: Lookup, entries: Iterable[Any], kind: str, name: str, entry: Any, datacenter: str) -> None:
    """Raise RpcError if writing `entry` under this kind and name would leave entries that contradict each other.

    An `entry` of None removes the existing one. `lookup` finds an entry before the change, `entries` are all of them;
    `datacenter` is the name shown in errors.
    """
    if kind in LINKING_KINDS and entry is not None:
        _check_gateway_name(lookup, kind, name)
    check_links(lookup, entries, kind, name, entry)
    if isinstance(entry, ServiceConfigEntry | ProxyConfigEntry):
        _check_plain_connections(lookup, kind, name, entry)
    kinds = (
        *CHAIN_KINDS,
        EntryKind.PROXY_DEFAULTS,
        EntryKind.INGRESS_GATEWAY,
        EntryKind.SERVICE_INTENTIONS,
        EntryKind.EXPORTED_SERVICES,
    )
    if kind not in kinds:
        return

    def lookup_after(wanted_kind: str, wanted_name: str, namespace: str = "") -> Any:
        is_changed = (wanted_kind, wanted_name, namespace) == (kind, name, "")
        return entry if is_changed else lookup(wanted_kind, wanted_name, namespace)

    if kind == EntryKind.SERVICE_INTENTIONS:
        check_protocols(lookup_after, (entry,), (name,))
        return
    after = [other for other in entries if (kind_of(other), getattr(other, "name", "")) != (kind, name)]
    if entry is not None:
        after.append(entry)
    if kind == EntryKind.EXPORTED_SERVICES:
        check_exports(lookup_after, after, None, datacenter)
        return
    if kind == EntryKind.SERVICE_DEFAULTS:
        check_protocols(lookup_after, after, (name,))
    elif kind == EntryKind.PROXY_DEFAULTS:
        # An intention may already be invalid, after a change to a service that its own service redirects to. Always
        # check, as servers of 0.1.0 do: they still validate log entries while a cluster is being upgraded.
        check_protocols(lookup_after, after, {getattr(item, "name", "") for item in after})
        if common_protocol(lookup_after) == common_protocol(lookup):
            return  # Nothing else in proxy-defaults can invalidate a chain, and they touch every chain.
    protocols: dict[str, str] = {}
    affected = _affected_services(kind, name, after)
    if kind in CHAIN_KINDS:
        check_exports(lookup_after, after, affected, datacenter)
    for service in affected:
        chain = compile_chain(service, lookup_after, datacenter)
        protocols[service] = chain.protocol
        if not chain.default:
            _check_ports(lookup_after, service, datacenter)
        _check_routed_ports(lookup_after, service, datacenter)
    for gateway in sorted(
        (item for item in after if isinstance(item, IngressGatewayConfigEntry)), key=lambda g: g.name
    ):
        if kind == EntryKind.INGRESS_GATEWAY and gateway.name != name:
            continue
        _check_listeners(
            gateway,
            lookup_after,
            protocols,
            datacenter,
            check_all=kind in (EntryKind.INGRESS_GATEWAY, EntryKind.PROXY_DEFAULTS),
        )


def _check_plain_connections(
    lookup: Lookup, kind: str, name: str, entry: ServiceConfigEntry | ProxyConfigEntry
) -> None:
    """Check that services start accepting connections without TLS only where the mesh entry allows it."""
    before, mesh = lookup(kind, name), lookup(EntryKind.MESH, "mesh")
    if entry.mutual_tls_mode != PERMISSIVE or (before is not None and before.mutual_tls_mode == PERMISSIVE):
        return
    if not isinstance(mesh, MeshConfigEntry) or not mesh.allow_enabling_permissive_mutual_tls:
        raise RpcError(
            "cannot set MutualTLSMode=permissive because AllowEnablingPermissiveMutualTLS=false in the mesh config "
            "entry"
        )


def _check_gateway_name(lookup: Lookup, kind: str, name: str) -> None:
    for other in LINKING_KINDS:
        if other != kind and lookup(other, name) is not None:
            raise RpcError(
                f'cannot create a "{kind}" config entry with name "{name}", a "{other}" config entry with that name '
                "already exists"
            )


def _affected_services(kind: str, name: str, entries: list[Any]) -> list[str]:
    """Return the services whose chains a change may alter: itself, and in order all that lead to it."""
    if kind == EntryKind.INGRESS_GATEWAY:
        return []
    if kind == EntryKind.PROXY_DEFAULTS:
        return sorted({entry.name for entry in entries if kind_of(entry) in CHAIN_KINDS})
    affected, queue = {name}, {name}
    while queue:
        queue = {
            entry.name for entry in entries if kind_of(entry) in CHAIN_KINDS and referenced_services(entry) & queue
        } - affected
        affected |= queue
    return [name, *sorted(affected - {name})]


def _check_ports(lookup: Lookup, service: str, datacenter: str) -> None:
    """Check that a chain compiles for each named port: they lead to the same instances as the default one."""
    defaults = lookup(EntryKind.SERVICE_DEFAULTS, service)
    for port in (defaults.ports or ()) if isinstance(defaults, ServiceConfigEntry) else ():
        try:
            compile_chain(service, lookup, datacenter, port=port.name)
        except RpcError as error:
            context = f'Ports of service-defaults "{service}": port "{port.name}" has protocol "{port.protocol}"'
            raise error.prefixed(f"{context}, but ") from None


def _check_routed_ports(lookup: Lookup, service: str, datacenter: str) -> None:
    """Check that a chain compiles for each named port that its router has routes for."""
    router = lookup(EntryKind.SERVICE_ROUTER, service)
    routes = router.routes if isinstance(router, ServiceRouterConfigEntry) else None
    for port in sorted({match_of(route).port for route in routes or ()} - {""}):
        context = f'service-router "{service}" has routes for port "{port}"'
        try:
            protocol = compile_chain(service, lookup, datacenter, port=port).protocol
        except RpcError as error:
            raise error.prefixed(f"{context}, but ") from None
        if protocol not in L7_PROTOCOLS:
            raise RpcError(f'{context}, but that has protocol "{protocol}"')


def _check_listeners(
    gateway: IngressGatewayConfigEntry, lookup: Lookup, protocols: dict[str, str], datacenter: str, check_all: bool
) -> None:
    for listener in gateway.listeners or ():
        for service in listener.services or ():
            if service.name == "*" or not (check_all or service.name in protocols):
                continue
            known_protocol = "" if service.port else protocols.get(service.name)
            protocol = known_protocol or compile_chain(service.name, lookup, datacenter, port=service.port).protocol
            if protocol != listener.protocol:
                port = f' at port "{service.port}"' if service.port else ""
                raise RpcError(
                    f'service "{service.name}"{port} has protocol "{protocol}", which does not match defined listener '
                    f'protocol "{listener.protocol}"'
                )
