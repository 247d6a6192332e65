"""Proxies of the catalog with their central defaults, as far as the reader may see those.

Every change on a node wakes the query for all of its proxies, so merged proxies are cached. Registrations and entries
are immutable: a cached proxy is valid if the reader's own lookups find the very entries that it was made from.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

from mesh.lookup import Lookup, WithoutNamespaces
from mesh.services.central_defaults import defaults_name, resolve_defaults, upstreams_of, with_defaults
from model.budget import charge
from model.codec.wire import pack
from model.feature_gates import INHERIT_EXPOSED_PATHS
from model.kinds import PROXY_KINDS, SHARED_KINDS
from model.namespaces import Stored
from model.store.clock_cache import ClockCache
from model.store.watches import Watch
from model.structs.catalog import NodeService
from model.structs.config_rpc import ServiceConfigResponse
from server.query.authorizer import Authorizer
from server.state.catalog_tables import Instance
from server.state.feature_gates import gates_index, is_enabled
from server.state.store import Store

MAX_BYTES = 16 << 20
MEMORY_PER_PACKED_BYTE = 4


class _Options(NamedTuple):
    """What a merge depends on besides the registration and the entries."""

    has_namespaces: bool
    inherits_paths: bool


class _Resolution(NamedTuple):
    """Central defaults, and the result of each lookup that they were made from."""

    defaults: ServiceConfigResponse
    entries: dict[tuple[str, str, Stored], Any]


@dataclass(slots=True)
class _MergedProxy:
    """An entry of the cache. It keeps `registration` alive, whose `id` is its key."""

    registration: NodeService
    options: _Options
    entries: dict[tuple[str, str, Stored], Any]
    merged: NodeService
    size: int = 0
    used: bool = False

    def is_valid(self, lookup: Lookup, options: _Options) -> bool:
        """Return whether a merge would have the same result. The lookups also fill the reader's watch."""
        return options == self.options and all(lookup(*key) is entry for key, entry in self.entries.items())

    def close(self) -> None:
        """Do nothing: it holds only memory."""


_cache: ClockCache[_MergedProxy] = ClockCache(MAX_BYTES)


def readable_lookup(lookup: Lookup, authz: Authorizer, own: Stored) -> Lookup:
    """Return a lookup that finds the entries of services outside the namespace `own` only if they may be read."""

    def find(kind: str, name: str, namespace: Stored = "") -> Any:
        is_readable = (
            namespace == own or kind in SHARED_KINDS or authz.within(namespace).allowed("service", "read", name)
        )
        return lookup(kind, name, namespace) if is_readable else None

    return lookup if authz.allows_all or isinstance(lookup, WithoutNamespaces) else find


def with_central_defaults(store: Store, authz: Authorizer, service: NodeService, watch: Watch | None) -> NodeService:
    """Return a proxy or gateway with the central defaults applied; any other service unchanged."""
    return services_with_central_defaults(store, authz, [service], watch)[0]


def services_with_central_defaults(
    store: Store, authz: Authorizer, services: list[NodeService], watch: Watch | None
) -> list[NodeService]:
    """Apply `with_central_defaults` to each service. Proxies that have the same defaults share one resolution."""
    if not any(service.kind in PROXY_KINDS for service in services):
        return services
    options = _Options(store.namespaces.enabled, is_enabled(store, INHERIT_EXPOSED_PATHS, watch))
    find_entry = store.config_entries.lookup(watch)
    resolutions: dict[tuple[object, ...], _Resolution] = {}

    def merge(service: NodeService) -> NodeService:
        lookup = readable_lookup(find_entry, authz, service.namespace)
        cache_key = id(service).to_bytes(8)
        cached = _cache.entries.get(cache_key)
        if cached is not None and cached.is_valid(lookup, options):
            cached.used = True
            return cached.merged
        upstreams = upstreams_of(service, options.has_namespaces)
        key = (defaults_name(service), service.namespace, service.proxy.mode, *upstreams)
        if key not in resolutions:
            resolutions[key] = _resolve(lookup, service, options)
        defaults, entries = resolutions[key]
        merged = with_defaults(service, defaults, options.has_namespaces)
        if _cache.should_cache(cache_key):
            size = MEMORY_PER_PACKED_BYTE * len(pack(merged))
            _cache.put(cache_key, _MergedProxy(service, options, entries, merged), size)
        return merged

    return [merge(service) if service.kind in PROXY_KINDS else service for service in services]


def _resolve(lookup: Lookup, service: NodeService, options: _Options) -> _Resolution:
    entries = {}

    def record(kind: str, name: str, namespace: Stored = "") -> Any:
        entry = entries[kind, name, namespace] = lookup(kind, name, namespace)
        return entry

    defaults = resolve_defaults(
        record if options.has_namespaces else WithoutNamespaces(record),
        defaults_name(service),
        upstreams_of(service, options.has_namespaces),
        service.proxy.mode,
        service.namespace,
        options.inherits_paths,
    )
    return _Resolution(defaults, entries)


def central_defaults_index(store: Store, namespace: Stored, services: Iterable[NodeService]) -> int:
    """Return the index of the defaults of some instances of a namespace, whose upstreams may be in others."""
    visited = {namespace}
    if store.namespaces.enabled:
        lookup = store.config_entries.lookup(None, visited)
        proxies = [service for service in services if service.kind in PROXY_KINDS]
        charge(2 * len(proxies))
        for service in {(defaults_name(item), item.proxy.mode, *upstreams_of(item)): item for item in proxies}.values():
            _resolve(lookup, service, _Options(has_namespaces=True, inherits_paths=False))
    return max(store.config_entries.index_in(*visited), gates_index(store))


def rows_with_central_defaults(
    store: Store, authz: Authorizer, rows: list[Instance], watch: Watch | None
) -> list[Instance]:
    """Return instances with the central defaults applied."""
    services = services_with_central_defaults(store, authz, [row.service for row in rows], watch)
    return [Instance(row.node, service) for row, service in zip(rows, services, strict=True)]
