"""Which changes of entries Consul 1.16 refuses when it applies them. Like `earlier_rules`, these must not change.

They differ from lictor's: a service never inherits a protocol from its redirect or past its own defaults, a change is
compared only with the entries that name its service directly, and exported services have further limits.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any

from msgspec.structs import replace

from model.errors import RpcError
from model.kinds import EntryKind
from model.names import EntryKey
from model.namespaces import Stored
from model.structs.config_entries import IngressGatewayConfigEntry
from model.structs.routing import ServiceResolverConfigEntry
from server.compat import earlier_rules
from server.compat.earlier_rules import HTTP_PROTOCOLS, ChainWalk, Target, list_references
from server.compat.releases import Release

_DATACENTER = "dc1"
"""The one that Consul assumes for these checks, whatever its own is."""
_ROUTING_KINDS = (EntryKind.SERVICE_ROUTER, EntryKind.SERVICE_SPLITTER, EntryKind.SERVICE_RESOLVER)
_GATEWAY_KINDS = (EntryKind.INGRESS_GATEWAY, EntryKind.TERMINATING_GATEWAY)


class _Entries:
    """Entries by kind, and by name in any case."""

    def __init__(self, entries: Iterable[tuple[EntryKey, Any]]) -> None:
        self.by_kind: defaultdict[str, dict[str, Any]] = defaultdict(dict)
        for key, entry in entries:
            self.by_kind[key.kind][key.name.lower()] = entry

    def with_change(self, key: EntryKey, entry: Any) -> "_Entries":
        """Return the entries after one is written, or removed (None)."""
        after = _Entries(())
        after.by_kind = self.by_kind.copy()
        after.by_kind[key.kind] = {**self.by_kind[key.kind], key.name.lower(): entry}
        return after

    def lookup(self, kind: str, name: str, namespace: Stored = "") -> Any:
        return self.by_kind[kind].get(name.lower())

    def of_kinds(self, *kinds: str) -> list[Any]:
        return [entry for kind in kinds for entry in self.by_kind[kind].values() if entry is not None]


class _Chain(ChainWalk):
    """A discovery chain with Consul's protocols. Raises RpcError where its entries contradict each other."""

    def __init__(self, entries: _Entries, service: str) -> None:
        self._entries = entries
        self._fallbacks: set[Target] = set()
        super().__init__(Release.LIKE_CONSUL_1_16, service, entries.lookup, _DATACENTER)

    @property
    def identities(self) -> set[tuple[str, str]]:
        """The services that get its calls before any failover, each with its peer or datacenter."""
        return {(target.service, target.peer or target.datacenter) for target in self.resolved - self._fallbacks}

    def _note_protocol(self, service: str) -> None:
        defaults = self.lookup(EntryKind.SERVICE_DEFAULTS, service)
        protocol = (defaults.protocol or "tcp") if defaults is not None else earlier_rules.common_protocol(self.lookup)
        self.protocol = self.protocol or protocol.lower()
        _require(protocol.lower() == self.protocol, "a chain has several protocols")

    def _resolve(self, place: Target) -> None:
        place, entry = self._follow_redirects(place)
        self.resolved.add(place)
        definitions = (entry.failover if entry is not None else None) or {}
        if (definition := definitions.get(place.subset) or definitions.get("*")) is not None:
            for other in earlier_rules.failover_places(place, definition):
                if other != place and (not other.peer or other.service in _list_reachable(self._entries, self.name)):
                    self._fallbacks.add(self._follow_redirects(other)[0])

    def _follow_redirects(self, place: Target) -> tuple[Target, ServiceResolverConfigEntry | None]:
        """Follow redirects and fill in the default subset. A local resolver also applies to its namesake at a peer."""
        seen: set[Target] = set()
        while place not in seen:
            seen.add(place)
            if not place.peer:
                self._note_protocol(place.service)
            entry = self._resolver(place.service)
            following = _next_target(place, entry) if entry is not None else place
            if following == place:
                self._check_target(place, entry)
                return place, entry
            place = following
        raise RpcError("refused by Consul: redirects lead to one another")


def _next_target(place: Target, entry: ServiceResolverConfigEntry) -> Target:
    """Return where a resolver's redirect leads, or else its default subset; the same target if neither applies."""
    if (redirect := entry.redirect) is not None:
        service = redirect.service or place.service
        subset = redirect.service_subset or (place.subset if service == place.service else "")
        datacenter = _DATACENTER if redirect.peer else redirect.datacenter or place.datacenter
        if (redirected := Target(service, subset, datacenter, redirect.peer)) != place:
            return redirected
    if entry.default_subset and not place.subset:
        return place._replace(subset=entry.default_subset, peer="")
    return place


def check_change(entries: Iterable[tuple[EntryKey, Any]], key: EntryKey, entry: Any) -> None:
    """Raise RpcError if Consul refuses to write `entry` under a key, or to remove the one there (None)."""
    before = _Entries(entries)
    after = before.with_change(key, entry)
    intentions = after.of_kinds(EntryKind.SERVICE_INTENTIONS)
    earlier_rules.check_providers(before.lookup, intentions, key.kind, key.name, entry)
    earlier_rules.check_plain_connections(before.lookup, key.kind, key.name, entry)
    if key.kind in _GATEWAY_KINDS:
        _require(not all(after.lookup(kind, key.name) for kind in _GATEWAY_KINDS), "gateways share a name")
    if key.kind == EntryKind.EXPORTED_SERVICES:
        for service in _list_exported(after):
            _check_stays_local(after, service)
    elif key.kind == EntryKind.SERVICE_INTENTIONS:
        if entry is not None:
            _check_chains(before, after, {entry.name})
            _check_permissions(after, [entry])
    elif key.kind == EntryKind.INGRESS_GATEWAY:
        if entry is not None:
            _check_gateway(before, after, entry, is_written=True)
    elif key.kind != EntryKind.MESH:
        _check_dependents(before, after, key)
        _check_permissions(after, intentions)


def _check_dependents(before: _Entries, after: _Entries, key: EntryKey) -> None:
    """Check the chains and gateways that name a service, or all for `proxy-defaults`, and those with intentions."""

    def depends(names: Iterable[str]) -> bool:
        return key.kind == EntryKind.PROXY_DEFAULTS or key.name.lower() in map(str.lower, names)

    routed = {
        entry.name
        for entry in after.of_kinds(*_ROUTING_KINDS)
        if depends(_list_named(entry)) or after.lookup(EntryKind.SERVICE_INTENTIONS, entry.name) is not None
    }
    _check_chains(before, after, {key.name, *routed})
    for gateway in after.of_kinds(EntryKind.INGRESS_GATEWAY):
        if depends(service for service, _ in _list_served(gateway)):
            _check_gateway(before, after, gateway, is_written=False)


def _check_chains(before: _Entries, after: _Entries, services: Iterable[str]) -> None:
    exported = _list_exported(after)
    for service in services:
        chain = _Chain(after, service)
        if service in exported:
            _check_stays_local(after, service)
            if chain.protocol not in HTTP_PROTOCOLS:
                _require(chain.identities <= _Chain(before, service).identities, "an exported chain has a new target")


def _check_gateway(before: _Entries, after: _Entries, gateway: IngressGatewayConfigEntry, is_written: bool) -> None:
    """Compare listeners with their services. Behind an existing TCP listener, an unrouted service may become HTTP."""
    _check_chains(before, after, {service for service, _ in _list_served(gateway)})
    for service, protocol in _list_served(gateway):
        chain = _Chain(after, service)
        is_routed = bool(chain.splits) or after.lookup(EntryKind.SERVICE_ROUTER, service) is not None
        if is_written or protocol != "tcp" or is_routed:
            _require(chain.protocol == protocol, "a listener has another protocol")


def _check_permissions(entries: _Entries, intentions: Iterable[Any]) -> None:
    for entry in intentions:
        if any(source.permissions for source in entry.sources or ()):
            _require(_Chain(entries, entry.name).protocol in HTTP_PROTOCOLS, "Permissions need HTTP")


def _check_stays_local(entries: _Entries, service: str) -> None:
    """Check that no resolver that an exported service leads to, however indirectly, names another cluster."""
    resolvers = filter(
        None, (entries.lookup(EntryKind.SERVICE_RESOLVER, name) for name in _list_reachable(entries, service))
    )
    _require(not any(map(_leaves_cluster, resolvers)), "an exported chain leaves the cluster")


def _list_reachable(entries: _Entries, service: str) -> set[str]:
    """Return the services that a chain's router, splitters and resolvers name, whether calls get there or not."""
    services = {service, *list_references(entries.lookup(EntryKind.SERVICE_ROUTER, service))}
    for kind in (EntryKind.SERVICE_SPLITTER, EntryKind.SERVICE_RESOLVER):
        added = services
        while added:
            added = {other for name in added for other in _list_named(entries.lookup(kind, name))} - services
            services |= added
    return services


def _list_named(entry: Any) -> set[str]:
    """Return the services that an entry names, other than those of peers that it fails over to."""
    if isinstance(entry, ServiceResolverConfigEntry) and entry.failover:
        local = {
            subset: replace(failover, targets=[target for target in failover.targets or () if not target.peer])
            for subset, failover in entry.failover.items()
        }
        entry = replace(entry, failover=local)
    return list_references(entry)


def _leaves_cluster(resolver: ServiceResolverConfigEntry) -> bool:
    if resolver.redirect is not None and (resolver.redirect.datacenter or resolver.redirect.peer):
        return True
    return any(
        failover.datacenters or any(target.datacenter for target in failover.targets or ())
        for failover in (resolver.failover or {}).values()
    )


def _list_served(gateway: IngressGatewayConfigEntry) -> Iterator[tuple[str, str]]:
    """Yield the services that a gateway names, each with its listener's protocol."""
    for listener in gateway.listeners or ():
        yield from ((service.name, listener.protocol) for service in listener.services or () if service.name != "*")


def _list_exported(entries: _Entries) -> set[str]:
    """Return the exported services; for a wildcard, those that entries route."""
    lines = (line for entry in entries.of_kinds(EntryKind.EXPORTED_SERVICES) for line in entry.services or ())
    names = {line.name for line in lines if any(consumer.peer for consumer in line.consumers or ())}
    if "*" in names:
        names |= {entry.name for entry in entries.of_kinds(*_ROUTING_KINDS)}
    return names - {"*"}


def _require(condition: bool, reason: str) -> None:
    if not condition:
        raise RpcError(f"refused by Consul: {reason}")
