"""Guards: filters that may refuse calls by rules that lictor does not know."""

import functools
from collections import defaultdict
from collections.abc import Iterable, Iterator

from envoy.config.listener.v3 import listener_components_pb2
from envoy.config.route.v3 import route_components_pb2, route_pb2
from envoy.extensions.filters.network.http_connection_manager.v3 import http_connection_manager_pb2
from envoy.service.discovery.v3 import discovery_pb2

from mesh import naming
from mesh.envoy import close_delay, gates
from mesh.envoy.http.jwt import remove_keys
from mesh.envoy.messages import Message, encode_resource, extension_config, pack, unpack
from mesh.envoy.resource import LISTENER, ROUTES, Resource, Resources
from mesh.envoy.retention.state import RetiredChain, parse_listener
from mesh.extensions.builtin import MAY_RESPOND

_Manager = http_connection_manager_pb2.HttpConnectionManager
_DISABLED = pack(route_components_pb2.FilterConfig(disabled=True))


def is_guard(item: Message) -> bool:
    """Return whether a network filter or an HTTP filter is a guard."""
    if item.name in (close_delay.FILTER, gates.DELAY_FILTER):
        return False
    kind = item.typed_config.type_url.rpartition(".")[2]
    if kind == "Lua":
        return bool(MAY_RESPOND.search(item.typed_config.value))
    return kind in ("ExtAuthz", "Wasm") or naming.is_plugin_filter(item.name)


def list_http_guards(encoded: bytes) -> tuple[tuple[str, str], ...]:
    """Return `RetiredChain.http_guards`."""
    chain = listener_components_pb2.FilterChain.FromString(encoded)
    return tuple((table, item.name) for table, item in _list_http_filters(chain) if is_guard(item))


@functools.lru_cache(4096)
def find_route_table(encoded: bytes) -> str:
    """Return the name of the route table that a chain waits for, or ""."""
    return next((table for table, _ in _list_http_filters(listener_components_pb2.FilterChain.FromString(encoded))), "")


@functools.lru_cache(4096)
def list_awaited_plugins(encoded: bytes) -> tuple[str, ...]:
    """Return the names of the plugins whose configurations a chain waits for."""
    chain = listener_components_pb2.FilterChain.FromString(encoded)
    filters = (*chain.filters, *(item for _, item in _list_http_filters(chain)))
    return tuple(
        item.name for item in filters if item.HasField("config_discovery") and naming.is_plugin_filter(item.name)
    )


def encode_empty_table(name: str) -> Resource:
    """Return a route table without routes, which admits no request."""
    return encode_resource(name, route_pb2.RouteConfiguration(name=name))


def encode_keyless_filter(wanted: Resource) -> Resource:
    """Return the filter for tokens without its keys, so that no token is valid."""
    config = unpack(unpack(discovery_pb2.Resource.FromString(wanted.encoded).resource).typed_config)
    remove_keys(config)
    return encode_resource(wanted.name, extension_config(wanted.name, config))


def disable_removed_guards(target: Resources, retired: Iterable[RetiredChain], owner: str) -> dict[str, Resource]:
    """Return route tables that switch off those guards of a proxy's retired chains that no current chain has.

    A pooled connection would otherwise ask an authorization service that is gone.
    """
    guards = {item for chain in retired for item in chain.http_guards}
    for listener in target[LISTENER].values():
        if not guards:
            break
        if listener.layout is None or listener.layout.owner == owner:
            guards -= _list_current_filters(listener.encoded)
    names, tables = defaultdict[str, set[str]](set), target[ROUTES]
    for table, name in guards:
        names[table].add(name)
    return {table: _disable(tables[table], frozenset(names[table])) for table in names if table in tables}


def _list_http_filters(chain: Message) -> Iterator[tuple[str, Message]]:
    """Yield each HTTP filter after the name of its route table."""
    for network_filter in chain.filters:
        if network_filter.typed_config.Is(_Manager.DESCRIPTOR):
            manager = _Manager.FromString(network_filter.typed_config.value)
            yield from ((manager.rds.route_config_name, item) for item in manager.http_filters)


@functools.lru_cache(256)
def _list_current_filters(encoded_listener: bytes) -> frozenset[tuple[str, str]]:
    listener = parse_listener(encoded_listener)
    chains = (*listener.filter_chains, listener.default_filter_chain)
    return frozenset((table, item.name) for chain in chains for table, item in _list_http_filters(chain))


@functools.lru_cache(1024)
def _disable(table: Resource, filters: frozenset[str]) -> Resource:
    message = unpack(discovery_pb2.Resource.FromString(table.encoded).resource)
    for name in filters:
        message.typed_per_filter_config[name].CopyFrom(_DISABLED)
    return encode_resource(table.name, message)
