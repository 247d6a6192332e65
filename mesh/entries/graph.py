"""Checks that configuration entries remain consistent after one of them changes.

A change is rejected if a discovery chain that it touches would no longer compile, even if only for a named port; if a
listener of an ingress gateway would lead to a service with a different protocol; or if two kinds of gateway would share
a name.
"""

import itertools
from collections.abc import Callable, Collection, Iterable
from typing import Any

from mesh.chains import (
    DEFAULT_PROTOCOL,
    L7_PROTOCOLS,
    common_protocol,
    compile_chain,
    match_of,
    protocol_of,
    without_inherited_protocols,
)
from mesh.entries.exports import check_export, find_exported
from mesh.entries.jwt_providers import check_links
from mesh.entries.permissions import check_protocol
from mesh.entries.references import WILDCARD, Conflict, chained_services
from mesh.entries.sameness_groups import check_group_links
from mesh.lookup import Lookup, WithoutNamespaces, referred_namespace
from mesh.policies.selection import PERMISSIVE
from model.errors import RpcError
from model.kinds import CHAIN_KINDS, LINKING_KINDS, ROUTING_KINDS, SHARED_KINDS, EntryKind
from model.names import EntryKey
from model.namespaces import Stored
from model.structs.catalog import BY_NAMESPACE, ServiceRef, referred_service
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
)

_CHECKED_KINDS = frozenset(
    (
        *CHAIN_KINDS,
        *(EntryKind.PROXY_DEFAULTS, EntryKind.INGRESS_GATEWAY),
        *(EntryKind.SERVICE_INTENTIONS, EntryKind.EXPORTED_SERVICES),
    )
)


class _After:
    """The entries as they would be after a change."""

    def __init__(self, before: Lookup, key: EntryKey, entry: Any) -> None:
        visited = self._visited = set[tuple[str, str]]()

        def lookup(kind: str, name: str, namespace: Stored = "") -> Any:
            if kind not in SHARED_KINDS:
                visited.add((name, namespace))
            return entry if (kind, name, namespace) == key else before(kind, name, namespace)

        self.lookup: Lookup = WithoutNamespaces(lookup) if isinstance(before, WithoutNamespaces) else lookup

    def check(self, function: Callable[..., None], subject: Any, *arguments: Any) -> None:
        """Run a check of a service or a gateway. Raises Conflict, with all that the check has looked at."""
        self._visited.clear()
        self._visited.add((subject.name, subject.namespace))
        try:
            function(self.lookup, subject, *arguments)
        except RpcError as error:
            raise Conflict(error.text, itertools.starmap(ServiceRef, self._visited)) from None


def check_change(lookup: Lookup, entries: Iterable[Any], key: EntryKey, entry: Any, datacenter: str) -> None:
    """Raise RpcError if writing `entry` under a key would leave entries that contradict each other.

    An `entry` of None removes the existing one. `lookup` finds an entry before the change. `entries` are at least
    those that lead to the key's service, directly or not; for the kinds that apply to all namespaces, all of them.
    `datacenter` is the name shown in errors.
    """
    kind, changed = key.kind, ServiceRef(key.name, key.namespace)
    if kind in LINKING_KINDS and entry is not None:
        _check_gateway_name(lookup, key)
    check_links(lookup, entries, kind, key.name, entry)
    check_group_links(lookup, entries, kind, key.name, entry)
    if isinstance(entry, ServiceConfigEntry | ProxyConfigEntry):
        _check_plain_connections(lookup, key, entry)
    if kind not in _CHECKED_KINDS:
        return
    after = _After(lookup, key, entry)
    if kind in (EntryKind.SERVICE_INTENTIONS, EntryKind.SERVICE_DEFAULTS):
        after.check(check_protocol, changed)
    if kind == EntryKind.INGRESS_GATEWAY and entry is not None:
        is_new = (before := lookup(*key)) is None or before.listeners != entry.listeners
        after.check(_check_listeners, entry, None, datacenter, is_new)
    if kind in (EntryKind.SERVICE_INTENTIONS, EntryKind.INGRESS_GATEWAY):
        return
    others = [other for other in entries if (kind_of(other), getattr(other, "name", ""), other.namespace) != key]
    if kind == EntryKind.PROXY_DEFAULTS:
        # An intention may already be invalid, after a change to a service that its own service redirects to. Always
        # check, as servers of 0.1.0 do: they still validate log entries while a cluster is being upgraded.
        for service in _services_with(others, (EntryKind.SERVICE_INTENTIONS,)):
            after.check(check_protocol, service)
        if common_protocol(after.lookup) != common_protocol(lookup):  # Nothing else in it can invalidate a chain.
            _check_chains(after, others, _services_with(others, CHAIN_KINDS), datacenter, has_all_changed=True)
        return
    affected = _affected_services(lookup, changed, others) if kind in CHAIN_KINDS else None
    for service in find_exported(after.lookup, others, affected):
        after.check(check_export, service, datacenter)
    if affected is not None:
        _check_chains(after, others, affected, datacenter, has_all_changed=False)
        for service in affected:  # A service has the protocol of the one that it redirects to.
            if _has_valid_intentions(lookup, service):
                after.check(check_protocol, service)


def _has_valid_intentions(lookup: Lookup, service: ServiceRef) -> bool:
    """Return whether a service's intentions fit its protocol; earlier releases stored some that do not."""
    try:
        check_protocol(lookup, service)
    except RpcError:
        return False
    return True


def _check_chains(
    after: _After, entries: list[Any], services: list[ServiceRef], datacenter: str, has_all_changed: bool
) -> None:
    """Check the chains of some services, and the ingress gateways in front of them."""
    for service in services:
        after.check(_check_chain, service, datacenter)
    changed = None if has_all_changed else set(services)
    for gateway in sorted((item for item in entries if isinstance(item, IngressGatewayConfigEntry)), key=BY_NAMESPACE):
        after.check(_check_listeners, gateway, changed, datacenter, False)


def _check_plain_connections(lookup: Lookup, key: EntryKey, entry: ServiceConfigEntry | ProxyConfigEntry) -> None:
    """Check that services start accepting connections without TLS only where the mesh entry allows it."""
    before, mesh = lookup(*key), lookup(EntryKind.MESH, "mesh")
    if entry.mutual_tls_mode != PERMISSIVE or (before is not None and before.mutual_tls_mode == PERMISSIVE):
        return
    if not isinstance(mesh, MeshConfigEntry) or not mesh.allow_enabling_permissive_mutual_tls:
        raise RpcError(
            "cannot set MutualTLSMode=permissive because AllowEnablingPermissiveMutualTLS=false in the mesh config "
            "entry"
        )


def _check_gateway_name(lookup: Lookup, key: EntryKey) -> None:
    kind, name, namespace = key
    for other in LINKING_KINDS:
        if other != kind and lookup(other, name, namespace) is not None:
            raise RpcError(
                f'cannot create a "{kind}" config entry with name "{name}", a "{other}" config entry with that name '
                "already exists"
            )


def _services_with(entries: list[Any], kinds: Collection[str]) -> list[ServiceRef]:
    """Return the services that have entries of some kinds, in order."""
    return sorted(
        {ServiceRef(item.name, item.namespace) for item in entries if kind_of(item) in kinds}, key=BY_NAMESPACE
    )


def _affected_services(lookup: Lookup, changed: ServiceRef, entries: list[Any]) -> list[ServiceRef]:
    """Return the services whose chains a change may alter: itself, and in order all that lead to it."""
    sources: dict[ServiceRef, list[ServiceRef]] = {}
    for entry in entries:
        if kind_of(entry) in ROUTING_KINDS:
            for target in chained_services(entry):
                service = ServiceRef(target.name, referred_namespace(lookup, target.namespace, ""))
                sources.setdefault(service, []).append(ServiceRef(entry.name, entry.namespace))
    affected, queue = {changed}, {changed}
    while queue:
        queue = {source for service in queue for source in sources.get(service, ())} - affected
        affected |= queue
    return [changed, *sorted(affected - {changed}, key=BY_NAMESPACE)]


def _check_chain(lookup: Lookup, service: ServiceRef, datacenter: str) -> None:
    if not compile_chain(service, lookup, datacenter).default:
        _check_ports(lookup, service, datacenter)
    _check_routed_ports(lookup, service, datacenter)


def _check_ports(lookup: Lookup, service: ServiceRef, datacenter: str) -> None:
    """Check that a chain compiles for each named port: they lead to the same instances as the default one."""
    resolver = lookup(EntryKind.SERVICE_RESOLVER, service.name, service.namespace)
    routes = resolver.tcp_routes if isinstance(resolver, ServiceResolverConfigEntry) else None
    for name in sorted({name for route in routes or () for name in route.ports or ()}):
        compile_chain(service, lookup, datacenter, port=name)
    defaults = lookup(EntryKind.SERVICE_DEFAULTS, service.name, service.namespace)
    for port in (defaults.ports or ()) if isinstance(defaults, ServiceConfigEntry) else ():
        try:
            compile_chain(service, lookup, datacenter, port=port.name)
        except RpcError as error:
            context = f'Ports of service-defaults "{service}": port "{port.name}" has protocol "{port.protocol}"'
            raise error.prefixed(f"{context}, but ") from None


def _check_routed_ports(lookup: Lookup, service: ServiceRef, datacenter: str) -> None:
    """Check that a chain compiles for each named port that its router has routes for."""
    router = lookup(EntryKind.SERVICE_ROUTER, service.name, service.namespace)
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
    lookup: Lookup, gateway: IngressGatewayConfigEntry, changed: set[ServiceRef] | None, datacenter: str, is_new: bool
) -> None:
    """Check the protocols of a gateway's services: of those that have `changed`, or of all.

    A TCP listener can relay any protocol, though not routes or splits. So an unrouted service may become HTTP behind
    it; otherwise neither of the two entries could be changed first.
    """
    for listener in gateway.listeners or ():
        for listed in listener.services or ():
            service = referred_service(listed, gateway.namespace)
            if service.name == WILDCARD or (changed is not None and service not in changed):
                continue
            chain = compile_chain(service, lookup, datacenter, port=listed.port)
            protocol, is_unrouted = chain.protocol, (chain.nodes or {})[chain.start_node].resolver is not None
            if listener.protocol == DEFAULT_PROTOCOL and protocol in L7_PROTOCOLS and is_unrouted:
                own = protocol_of(without_inherited_protocols(lookup), service.name, listed.port, service.namespace)
                if not is_new or own == DEFAULT_PROTOCOL:
                    continue
            if protocol != listener.protocol:
                port = f' at port "{listed.port}"' if listed.port else ""
                raise RpcError(
                    f'service "{service}"{port} has protocol "{protocol}", which '
                    f'does not match defined listener protocol "{listener.protocol}"'
                )
