"""Inserts filters into the chains of a finished listener."""

from collections.abc import Callable
from typing import Any

from envoy.extensions.filters.network.http_connection_manager.v3 import http_connection_manager_pb2
from envoy.extensions.filters.network.tcp_proxy.v3 import tcp_proxy_pb2

from mesh.envoy.messages import Message, pack
from mesh.snapshot.parts import TUNNEL_PROTOCOL

_HTTP = http_connection_manager_pb2.HttpConnectionManager
ROUTER = "envoy.filters.http.router"
TCP_PROXY = "envoy.filters.network.tcp_proxy"

FindPosition = Callable[[list[str]], int]
"""Returns the position of a new filter among others, by their names."""


def position_before(name: str) -> FindPosition:
    """Return the position before the first filter of a name, or before all."""
    return lambda names: names.index(name) if name in names else 0


def position_at(location: str, name: str) -> FindPosition:
    """Return the position of `InsertOptions`: First, Last, BeforeFirstMatch … of a name; Last without a match."""

    def find_position(names: list[str]) -> int:
        if location == "First":
            return 0
        matches = [position for position, present in enumerate(names) if present == name]
        if location == "Last" or not matches:
            return max(0, len(names) - 1)  # The last filter terminates the chain.
        return (matches[0] if "First" in location else matches[-1]) + location.startswith("After")

    return find_position


def terminates_tunnels(chain: Message) -> bool:
    """Return whether a chain is for datagrams. Though HTTP carries them, filters treat it as one for TCP."""
    return any(name.startswith(TUNNEL_PROTOCOL) for name in chain.filter_chain_match.application_protocols)


def add_http_filter(listener: Message, filter_: dict[str, Any], find_position: FindPosition) -> int:
    """Insert an HTTP filter into every chain that has a connection manager; returns their number."""
    return change_http_managers(listener, lambda manager: insert_filter(manager.http_filters, filter_, find_position))


def change_http_managers(listener: Message, change: Callable[[Message], None]) -> int:
    """Change the HTTP connection manager of every chain that has one; returns their number."""
    return len(_change_filters(listener, _HTTP, lambda _, manager: change(manager)))


def change_proxies(listener: Message, change: Callable[[Message], None]) -> None:
    """Change the terminal filter of every chain: an HTTP connection manager or a TCP proxy."""
    change_chain_proxies(listener, lambda _, proxy: change(proxy))


def change_chain_proxies(listener: Message, change: Callable[[Message, Message], None]) -> list[Message]:
    """Like `change_proxies`; `change` gets the chain and its filter. Returns these chains."""
    return [*_change_filters(listener, _HTTP, change), *_change_filters(listener, tcp_proxy_pb2.TcpProxy, change)]


def speaks_http(proxy: Message) -> bool:
    """Return whether a terminal filter is an HTTP connection manager."""
    return isinstance(proxy, _HTTP)


def _change_filters(listener: Message, kind: Any, change: Callable[[Message, Message], None]) -> list[Message]:
    changed = []
    for chain in (*listener.filter_chains, listener.default_filter_chain):
        for network_filter in () if terminates_tunnels(chain) else chain.filters:
            config = kind()
            if network_filter.typed_config.Is(kind.DESCRIPTOR) and network_filter.typed_config.Unpack(config):
                change(chain, config)
                network_filter.typed_config.CopyFrom(pack(config))
                changed.append(chain)
    return changed


def add_network_filter(listener: Message, filter_: dict[str, Any], find_position: FindPosition) -> None:
    """Insert a network filter into every chain that carries no requests."""
    for chain in listener.filter_chains:
        if terminates_tunnels(chain) or not any(
            network_filter.typed_config.Is(_HTTP.DESCRIPTOR) for network_filter in chain.filters
        ):
            insert_filter(chain.filters, filter_, find_position)


def insert_filter(filters: Any, filter_: dict[str, Any], find_position: FindPosition) -> None:
    """Insert a filter into a list of network filters or HTTP filters."""
    present = list(filters)
    position = find_position([item.name for item in present])
    del filters[:]
    filters.extend(present[:position])
    filters.add(**filter_)
    filters.extend(present[position:])
