"""The rules by which earlier releases rejected commands about configuration entries. Nothing here may change.

Those releases checked entries while applying the log. Now the leader checks them beforehand
(`server.endpoints.mesh.entry_changes`), and marks its commands. Unmarked commands succeed or fail as they did in the
release that wrote them, so a log keeps its meaning whatever rules come later. For the same reason, this module imports
nothing whose rules may change.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple

from mesh.lookup import Lookup
from model.errors import RpcError
from model.go.regexp import RegexpError, compile_regexp
from model.kinds import EntryKind
from model.namespaces import Stored
from model.structs.config_entries import (
    IngressGatewayConfigEntry,
    MeshConfigEntry,
    ProxyConfigEntry,
    ServiceConfigEntry,
    ServiceIntentionsConfigEntry,
)
from model.structs.config_rpc import kind_of
from model.structs.intentions import IntentionHTTPHeaderPermission, IntentionHTTPPermission
from model.structs.routing import (
    ServiceResolverConfigEntry,
    ServiceResolverFailover,
    ServiceRouterConfigEntry,
    ServiceSplitterConfigEntry,
)
from server.compat.releases import Release

_CHAIN_KINDS = frozenset(
    (EntryKind.SERVICE_DEFAULTS, EntryKind.SERVICE_ROUTER, EntryKind.SERVICE_SPLITTER, EntryKind.SERVICE_RESOLVER)
)
_GATEWAY_KINDS = (EntryKind.INGRESS_GATEWAY, EntryKind.TERMINATING_GATEWAY)
HTTP_PROTOCOLS = frozenset(("http", "http2", "grpc"))
_MAX_NESTED = 100
_MAX_SPLITS = 2000
_METHODS = frozenset(("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "CONNECT", "OPTIONS", "TRACE"))
_MAX_NAME_LENGTH = 16_384


def check_change(
    release: Release, lookup: Lookup, entries: Iterable[Any], kind: str, name: str, entry: Any, datacenter: str
) -> None:
    """Raise RpcError if a release refused to write `entry` under this kind and name, or to remove it (None).

    `lookup` finds an entry before the change, `entries` are all of them.
    """
    if kind in _GATEWAY_KINDS and entry is not None:
        _require(all(other == kind or lookup(other, name) is None for other in _GATEWAY_KINDS), "gateways share a name")
    if release >= Release.LIKE_CONSUL_1_16:
        check_providers(lookup, entries, kind, name, entry)
        check_plain_connections(lookup, kind, name, entry)
    elif kind == EntryKind.SERVICE_INTENTIONS:
        return
    if kind not in _CHAIN_KINDS and kind not in (
        EntryKind.PROXY_DEFAULTS,
        EntryKind.INGRESS_GATEWAY,
        EntryKind.SERVICE_INTENTIONS,
    ):
        return
    after = [other for other in entries if (kind_of(other), getattr(other, "name", "")) != (kind, name)]
    if entry is not None:
        after.append(entry)

    def lookup_after(wanted_kind: str, wanted_name: str, namespace: Stored = "") -> Any:
        is_changed = (wanted_kind, wanted_name, namespace) == (kind, name, "")
        return entry if is_changed else lookup(wanted_kind, wanted_name, namespace)

    if release >= Release.LIKE_CONSUL_1_16:
        if kind in (EntryKind.SERVICE_INTENTIONS, EntryKind.SERVICE_DEFAULTS):
            _check_permitted(lookup_after, after, (name,))
        elif kind == EntryKind.PROXY_DEFAULTS:
            _check_permitted(lookup_after, after, {getattr(item, "name", "") for item in after})
            if common_protocol(lookup_after) == common_protocol(lookup):
                return
        if kind == EntryKind.SERVICE_INTENTIONS:
            return
    protocols: dict[str, str] = {}
    for service in _affected_services(kind, name, after):
        chain = ChainWalk(release, service, lookup_after, datacenter)
        protocols[service] = chain.protocol
        if release >= Release.LIKE_CONSUL_1_16 and not chain.is_default:
            for port in _ports(lookup_after, service):
                ChainWalk(release, service, lookup_after, datacenter, port.name)
    for gateway in after:
        if isinstance(gateway, IngressGatewayConfigEntry) and (
            kind != EntryKind.INGRESS_GATEWAY or gateway.name == name
        ):
            every = kind in (EntryKind.INGRESS_GATEWAY, EntryKind.PROXY_DEFAULTS)
            _check_listeners(release, gateway, lookup_after, protocols, datacenter, every)


def check_intention(op: str, by_names: bool, entry: ServiceIntentionsConfigEntry) -> None:
    """Raise RpcError if the second release refused a change of an intention that led to `entry`."""
    _require(not by_names or not any(item.legacy_meta for item in entry.sources or ()), "LegacyMeta")
    if op == "delete":
        return
    _require(bool(entry.name) and ("*" not in entry.name or entry.name == "*"), "Name")
    seen = set()
    for source in entry.sources or ():
        _require(bool(source.name) and ("*" not in source.name or source.name == "*"), "the name of a source")
        _require(not source.sameness_group, "SamenessGroup")
        if source.permissions:
            _require(not source.action and entry.name != "*", "Permissions")
            _require(all(_is_permission(item.action, item.http) for item in source.permissions), "Permissions")
        else:
            _require(source.action in ("allow", "deny"), "Action")
        _require(source.type in ("", "consul") and len(source.description) <= 512, "Type or Description")
        _require((source.name, source.peer) not in seen, "a source that is there twice")
        seen.add((source.name, source.peer))
    _require(all(_required_providers(entry)), "the name of a JWT provider")


def _require(condition: bool, reason: str) -> None:
    if not condition:
        raise RpcError(f"refused by the version of lictor that wrote it: {reason}")


def _is_permission(action: str, http: IntentionHTTPPermission | None) -> bool:
    if action not in ("allow", "deny") or http is None or http == IntentionHTTPPermission():
        return False
    paths = (http.path_exact, http.path_prefix, http.path_regex)
    return (
        sum(map(bool, paths)) <= 1
        and all(not path or path.startswith("/") for path in paths[:2])
        and _is_regexp(http.path_regex)
        and all(map(_is_header, http.header or ()))
        and set(http.methods or ()) <= _METHODS
        and len(set(http.methods or ())) == len(http.methods or ())
    )


def _is_header(header: IntentionHTTPHeaderPermission) -> bool:
    conditions = (header.present, header.exact, header.prefix, header.suffix, header.regex)
    return (
        bool(header.name)
        and not set(header.name) & set("\0\r\n")
        and len(header.name.encode(errors="replace")) <= _MAX_NAME_LENGTH
        and sum(map(bool, conditions)) == 1
        and _is_regexp(header.regex)
    )


def _is_regexp(pattern: str) -> bool:
    try:
        compile_regexp(pattern)
    except RegexpError:
        return False
    return True


def _required_providers(entry: ServiceIntentionsConfigEntry) -> list[str]:
    """Return the JWT providers that an entry requires."""
    permissions = (item.jwt for source in entry.sources or () for item in source.permissions or ())
    return [
        item.name
        for requirement in (entry.jwt, *permissions)
        if requirement is not None
        for item in requirement.providers or ()
    ]


def check_providers(lookup: Lookup, entries: Iterable[Any], kind: str, name: str, entry: Any) -> None:
    """Raise RpcError if an intention would lack its JWT provider."""
    if isinstance(entry, ServiceIntentionsConfigEntry):
        _require(
            all(lookup(EntryKind.JWT_PROVIDER, item) is not None for item in _required_providers(entry)),
            "a JWT provider is missing",
        )
    if kind == EntryKind.JWT_PROVIDER and entry is None:
        intentions = (item for item in entries if isinstance(item, ServiceIntentionsConfigEntry))
        _require(
            not any(name in _required_providers(item) for item in intentions), "an intention needs the JWT provider"
        )


def check_plain_connections(lookup: Lookup, kind: str, name: str, entry: Any) -> None:
    """Raise RpcError if defaults become permissive although the mesh does not allow that."""
    if not isinstance(entry, ServiceConfigEntry | ProxyConfigEntry) or entry.mutual_tls_mode != "permissive":
        return
    before, mesh = lookup(kind, name), lookup(EntryKind.MESH, "mesh")
    was_permissive = before is not None and before.mutual_tls_mode == "permissive"
    is_allowed = isinstance(mesh, MeshConfigEntry) and mesh.allow_enabling_permissive_mutual_tls
    _require(was_permissive or is_allowed, "MutualTLSMode=permissive")


def _check_permitted(lookup: Lookup, entries: Iterable[Any], services: Iterable[str]) -> None:
    """Permissions apply to requests, so their service has to speak HTTP."""
    for entry in entries:
        if isinstance(entry, ServiceIntentionsConfigEntry) and entry.name in services:
            spoken = {_protocol_of(lookup, entry.name), *(port.protocol for port in _ports(lookup, entry.name))}
            plain = not any(source.permissions for source in entry.sources or ())
            _require(plain or bool(spoken & HTTP_PROTOCOLS), "Permissions for a service that does not speak HTTP")


def _ports(lookup: Lookup, service: str) -> Iterable[Any]:
    defaults = lookup(EntryKind.SERVICE_DEFAULTS, service)
    return (defaults.ports or ()) if isinstance(defaults, ServiceConfigEntry) else ()


def _check_listeners(
    release: Release,
    gateway: IngressGatewayConfigEntry,
    lookup: Lookup,
    protocols: dict[str, str],
    datacenter: str,
    every: bool,
) -> None:
    for listener in gateway.listeners or ():
        for service in listener.services or ():
            if service.name == "*" or not (every or service.name in protocols):
                continue
            port = service.port if release >= Release.LIKE_CONSUL_1_16 else ""
            known_protocol = "" if port else protocols.get(service.name)
            protocol = known_protocol or ChainWalk(release, service.name, lookup, datacenter, port).protocol
            _require(protocol == listener.protocol, "a listener of another protocol")


def list_references(entry: Any) -> set[str]:
    """Return the services that a router, splitter or resolver names."""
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


def _affected_services(kind: str, name: str, entries: list[Any]) -> set[str]:
    """Return the services whose chains a change may alter."""
    if kind == EntryKind.INGRESS_GATEWAY:
        return set()
    if kind == EntryKind.PROXY_DEFAULTS:
        return {item.name for item in entries if kind_of(item) in _CHAIN_KINDS}
    services, pending = {name}, {name}
    while pending:
        pending = {
            item.name for item in entries if kind_of(item) in _CHAIN_KINDS and list_references(item) & pending
        } - services
        services |= pending
    return services


def _protocol_of(lookup: Lookup, service: str, port: str = "", release: Release = Release.LIKE_CONSUL_1_16) -> str:
    """Return a service's protocol; in the second release, a service that is only redirected inherits its target's."""
    seen = {service}
    while release >= Release.LIKE_CONSUL_1_16 and lookup(EntryKind.SERVICE_DEFAULTS, service) is None:
        entry = lookup(EntryKind.SERVICE_RESOLVER, service)
        redirect = entry.redirect if isinstance(entry, ServiceResolverConfigEntry) else None
        if redirect is None or redirect.peer or redirect.service in ("", *seen):
            break
        service = redirect.service
        seen.add(service)
    defaults = lookup(EntryKind.SERVICE_DEFAULTS, service)
    if isinstance(defaults, ServiceConfigEntry):
        named = (
            port_entry.protocol
            for port_entry in defaults.ports or ()
            if port and port_entry.name.lower() == port.lower()
        )
        if protocol := next(named, defaults.protocol):
            return protocol
    return common_protocol(lookup)


def common_protocol(lookup: Lookup) -> str:
    """Return the protocol of services without defaults."""
    common = lookup(EntryKind.PROXY_DEFAULTS, "global")
    if isinstance(common, ProxyConfigEntry):
        protocol = (common.config or {}).get("protocol")
        if isinstance(protocol, float) and protocol.is_integer():
            protocol = int(protocol)
        if isinstance(protocol, str | int | float) and protocol != "":
            return str(protocol)
    return "tcp"


class Target(NamedTuple):
    """The target of a resolver."""

    service: str
    subset: str
    datacenter: str
    peer: str = ""


class ChainWalk:
    """Walks the discovery chain of a service. Raises RpcError where its entries contradict each other."""

    def __init__(self, release: Release, name: str, lookup: Lookup, datacenter: str, port: str = "") -> None:
        self.release, self.name, self.lookup, self.datacenter, self.port = release, name, lookup, datacenter, port
        self.protocol = ""
        self.splits: dict[str, int] = {}
        """The number of parts of each splitter visited."""
        self.resolved: set[Target] = set()
        self.routing = not port or _protocol_of(lookup, name, port) in HTTP_PROTOCOLS
        router = lookup(EntryKind.SERVICE_ROUTER, name) if self.routing and not port else None
        if isinstance(router, ServiceRouterConfigEntry):
            self._route(router)
        else:
            self._split_or_resolve(name, ())
        advanced = isinstance(router, ServiceRouterConfigEntry) or bool(self.splits)
        _require(
            not advanced or self.protocol in HTTP_PROTOCOLS, "routes or splits for a service that does not speak HTTP"
        )
        self.is_default = not advanced and self._resolver(name) is None
        """True if no entry routes requests."""

    def _note_protocol(self, service: str) -> None:
        protocol = _protocol_of(self.lookup, service, self.port, self.release)
        self.protocol = self.protocol or protocol
        _require(protocol == self.protocol, "a chain of several protocols")

    def _resolver(self, service: str) -> ServiceResolverConfigEntry | None:
        entry = self.lookup(EntryKind.SERVICE_RESOLVER, service)
        return entry if isinstance(entry, ServiceResolverConfigEntry) else None

    def _route(self, router: ServiceRouterConfigEntry) -> None:
        self._note_protocol(self.name)
        for route in router.routes or ():
            to = route.destination
            service = (to.service if to is not None else "") or self.name
            if to is not None and to.service_subset:
                self._resolve(Target(service, to.service_subset, self.datacenter))
            else:
                self._split_or_resolve(service, ())
        self._split_or_resolve(self.name, ())

    def _split_or_resolve(self, service: str, above: tuple[str, ...]) -> int:
        """Continue at a service without a subset; returns the number of parts that requests are split into there."""
        splitter = self.lookup(EntryKind.SERVICE_SPLITTER, service) if self.routing else None
        if not isinstance(splitter, ServiceSplitterConfigEntry):
            self._resolve(Target(service, "", self.datacenter))
            return 1
        _require(service not in above, "splitters that lead to one another")
        if service in self.splits:
            return self.splits[service]
        _require(len(above) < _MAX_NESTED, "splitters that are nested too deep")
        parts = 0
        for split in splitter.splits or ():
            target_service = split.service or service
            if split.service_subset or target_service == service:
                self._resolve(Target(target_service, split.service_subset, self.datacenter))
                parts += 1
            else:
                parts += self._split_or_resolve(target_service, (*above, service))
            _require(parts <= _MAX_SPLITS, "too many splits")
        self.splits[service] = parts
        return parts

    def _resolve(self, place: Target) -> None:
        place, entry = self._follow_redirects(place)
        if place not in self.resolved:
            self.resolved.add(place)
            if entry is not None and not place.peer:
                self._check_failover(place, entry)

    def _follow_redirects(self, place: Target) -> tuple[Target, ServiceResolverConfigEntry | None]:
        """Follow redirects and fill in the default subset."""
        seen: set[Target] = set()
        while not place.peer:
            _require(place not in seen, "redirects that lead to one another")
            seen.add(place)
            self._note_protocol(place.service)
            entry = self._resolver(place.service)
            after = self._redirect(place, entry) if entry is not None else place
            if after != place:
                place = after
                continue
            if entry is not None and not place.subset:
                place = place._replace(subset=entry.default_subset)
            self._check_target(place, entry)
            return place, entry
        return place, self._resolver(place.service)

    def _redirect(self, place: Target, entry: ServiceResolverConfigEntry) -> Target:
        redirect = entry.redirect
        if redirect is None:
            return place
        service = redirect.service or place.service
        if redirect.peer and self.release >= Release.LIKE_CONSUL_1_16:
            return place._replace(service=service, subset="", peer=redirect.peer)
        subset = redirect.service_subset or (place.subset if service == place.service else "")
        return place._replace(service=service, subset=subset, datacenter=redirect.datacenter or place.datacenter)

    def _check_target(self, place: Target, entry: ServiceResolverConfigEntry | None) -> None:
        defaults = self.lookup(EntryKind.SERVICE_DEFAULTS, place.service)
        if entry is not None and isinstance(defaults, ServiceConfigEntry) and defaults.external_sni:
            _require(not entry.subsets and not entry.failover, "subsets or failover with an external SNI")
        subsets = (entry.subsets if entry is not None else None) or {}
        _require(not place.subset or place.subset in subsets, "a subset that is not there")

    def _check_failover(self, place: Target, entry: ServiceResolverConfigEntry) -> None:
        definitions = entry.failover or {}
        definition = definitions.get(place.subset) or definitions.get("*")
        for other in failover_places(place, definition) if definition is not None else ():
            if not other.peer:
                self._follow_redirects(other)


def failover_places(place: Target, definition: ServiceResolverFailover) -> list[Target]:
    """Return the targets that one fails over to."""

    def other(service: str, subset: str, datacenter: str, peer: str = "") -> Target:
        service = service or place.service
        inherited = place.subset if service == place.service and not peer else ""
        return Target(service, subset or inherited, datacenter or place.datacenter, peer)

    if definition.targets:
        return [other(item.service, item.service_subset, item.datacenter, item.peer) for item in definition.targets]
    datacenters = definition.datacenters or [""]
    return [other(definition.service, definition.service_subset, datacenter) for datacenter in datacenters]
