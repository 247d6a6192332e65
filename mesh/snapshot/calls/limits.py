"""The limits that all proxies on the way of a call have to raise: its headers' size, and how long TCP may be idle."""

import functools
import json
from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from mesh.extensions.own import Connections
from mesh.extensions.rules import CONNECTIONS
from mesh.headers import DEFAULT_HEADERS_KB, MAX_HEADERS_KB
from mesh.requests import UpstreamExtension, WeightedCluster
from mesh.snapshot.calls.extensions import CACHE_SIZE, decode_extensions
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import FilterChain, HttpProxy, TcpProxy
from mesh.snapshot.settings import Settings
from model.go.durations import SECOND
from model.go.weak_decode import decode_ignoring_unknown
from model.structs.catalog import EnvoyExtension

DEFAULT_IDLE_TIMEOUT = 3600.0
"""Envoy's, in seconds. Here as there, 0 means none."""


def max_headers_kb(settings: Settings) -> int:
    """Return the size of the headers that a proxy accepts; 0 for the default."""
    return min(settings.count("max_request_headers_kb") or 0, MAX_HEADERS_KB)


def inbound_idle_timeout(draft: Draft, settings: Settings, extensions: Iterable[EnvoyExtension] | None) -> float | None:
    """Return the timeout in front of a service, if it is longer than the default. Callers enforce shorter ones."""
    timeouts = _list_timeouts(extension for extension, _ in decode_extensions(draft, extensions or ()))
    longest = _longest((*timeouts, settings.milliseconds("local_idle_timeout_ms"), DEFAULT_IDLE_TIMEOUT))
    return None if longest == DEFAULT_IDLE_TIMEOUT else longest


def add_call_limits(draft: Draft) -> None:
    """Give the chains without a limit the largest of the called services', or else the proxy's own if it is raised."""
    own_timeout, own_size = inbound_idle_timeout(draft, draft.settings, None), max_headers_kb(draft.settings)
    clusters = draft.clusters
    timeouts = {name: _longest(_list_timeouts(item.extensions)) for name, item in clusters.items() if item.extensions}
    sizes = {name: item.max_headers_kb for name, item in clusters.items() if item.max_headers_kb}

    def list_targets(shares: Iterable[WeightedCluster]) -> Iterator[str]:
        for cluster in filter(None, (clusters.get(share.cluster) for share in shares)):
            yield from (cluster.name, *cluster.failover)

    def with_limit(chain: FilterChain) -> FilterChain:
        proxy = chain.proxy
        if isinstance(proxy, TcpProxy) and proxy.idle_timeout is None:
            timeout = _longest(map(timeouts.get, list_targets(proxy.clusters)))
            proxy = replace(proxy, idle_timeout=own_timeout if timeout is None else timeout)
        elif isinstance(proxy, HttpProxy) and not proxy.max_headers_kb:
            routes = (route for host in draft.routes[proxy.routes].hosts for route in host.routes)
            size = max((own_size, *(sizes.get(name, 0) for route in routes for name in list_targets(route.clusters))))
            proxy = replace(proxy, max_headers_kb=size if size > DEFAULT_HEADERS_KB else 0)
        return chain if proxy == chain.proxy else replace(chain, proxy=proxy)

    if own_size or sizes or _longest((own_timeout, *timeouts.values())) is not None:
        draft.listeners[:] = [
            replace(item, chains=tuple(map(with_limit, item.chains)), default=item.default and with_limit(item.default))
            for item in draft.listeners
        ]


def _longest(timeouts: Iterable[float | None]) -> float | None:
    return max((item for item in timeouts if item is not None), key=lambda item: (not item, item), default=None)


def _list_timeouts(extensions: Iterable[UpstreamExtension]) -> Iterator[float | None]:
    return (_decode_timeout(extension.arguments) for extension in extensions if extension.name == CONNECTIONS)


@functools.lru_cache(CACHE_SIZE)
def _decode_timeout(arguments: str) -> float | None:
    nanoseconds = decode_ignoring_unknown(Connections, json.loads(arguments)).tcp_idle_timeout
    return max(0, nanoseconds) / SECOND if nanoseconds else None
