"""Divides what transparent proxies share into a base and callees, for Envoys that load a service when it is dialed.

A *callee* is an internal listener with the usual chains of one service, and the routes and clusters behind those. The
Pods of a service, dialed at their own addresses, are a callee of their own. The *base* has all other destinations. Its
listener finds the key of the callee in tables of addresses, and holds the connection until that is loaded
(`mesh.envoy.gates`). Every Envoy that loads a callee gets the same resources. See `docs/decisions/shared-calls.md`.
"""

import functools
import re
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping
from typing import NamedTuple
from weakref import WeakKeyDictionary, WeakValueDictionary

from msgspec.structs import replace

from mesh import naming
from mesh.envoy import inspection, pod_directory
from mesh.envoy.pod_directory import service_key
from mesh.envoy.resource import Resource
from mesh.envoy.versions import ADDRESS_TABLES, describe_requirement, parse_release, wants_first_calls
from mesh.snapshot.calls.shared_parts import CalledService, Outline
from mesh.snapshot.parts import Endpoint, FilterChain, Listener, NameServer, Snapshot
from model.budget import charge

UNSUPPORTED = (
    describe_requirement("envoy_load_on_first_call", ADDRESS_TABLES)
    + " with WebAssembly, and `-envoy-version` with `-bootstrap`: all services are loaded"
)
_REFUSING_STATS = (naming.UNKNOWN_STATS, naming.FORBIDDEN_ROUTES, naming.BARRED_STATS)
_CLUSTER_NAME = re.compile(r"[\w.~-]+")


def is_used(envoy_version: str) -> bool:
    """Return whether an Envoy loads services when they are first dialed."""
    if not wants_first_calls(envoy_version):
        return False
    return parse_release(envoy_version) >= ADDRESS_TABLES and inspection.is_used(envoy_version)


def address_callee(service: str) -> str:
    """Return the name in the tables for the addresses of a `CalledService`; its Pods have that of their cluster."""
    return f"service {service}"


class _Callee(NamedTuple):
    """The chains of a callee, and the names of what they lead to. `name` and `addresses` are those in the tables."""

    name: str
    addresses: tuple[str, ...]
    chains: tuple[FilterChain, ...]
    clusters: tuple[str, ...]
    routes: tuple[str, ...] = ()


class _Service(NamedTuple):
    """The callees of a service by their keys, and the chains for it that the base needs."""

    callees: Mapping[str, _Callee]
    inspected: tuple[FilterChain, ...]


@functools.lru_cache(16_384)
def _divide_service(service: CalledService) -> _Service:
    """A service with routes by server name also has its chains in the base, for `mesh.envoy.inspection`."""
    pods = [chain for chain in service.chains if chain.pods]
    callees = [_Callee(chain.pods, (), (chain,), (chain.pods,)) for chain in pods]
    if others := [chain for chain in service.chains if not chain.pods]:
        addresses = tuple(dict.fromkeys(address for chain in others for address in chain.addresses))
        clusters = tuple(name for name in service.clusters if all(name != chain.pods for chain in pods))
        chains = tuple(chain for chain in others if not chain.server_names)
        callees.append(_Callee(address_callee(service.name), addresses, chains, clusters, service.routes))
    routed = {chain.addresses for chain in others if chain.server_names}
    inspected = tuple(replace(chain, callee=callees[-1].name) for chain in others if chain.addresses in routed)
    return _Service({service_key(callee.name): callee for callee in callees}, inspected)


class Division:
    """The base and the callees of an outline that has listeners."""

    def __init__(self, outline: Outline) -> None:
        charge(2 * len(outline.services))
        self._routes, self._clusters, self._listener = outline.routes, outline.clusters, outline.listeners[0]
        services = list(map(_divide_service, outline.services))
        self._callees = {key: callee for service in services for key, callee in service.callees.items()}
        self._outlines: dict[str, Outline] = {}
        self.declared = tuple(key for service in outline.declared for key in _divide_service(service).callees)
        """The keys of the callees that are loaded from the start."""
        inspected = tuple(chain for service in services for chain in service.inspected)
        self.base, refused = self._compose_base(outline, inspected)
        entries = [(callee.name, callee.addresses) for callee in self._callees.values() if callee.addresses]
        self._service_tables = pod_directory.list_service_tables([*entries, *refused.items()])
        self._pods = tuple(callee.name for callee in self._callees.values() if callee.chains[0].pods)
        self._tables: tuple[object, Mapping[str, Resource]] = None, self._service_tables
        """The last endpoints, and the tables for them."""

    def select_known(self, keys: Collection[str]) -> tuple[str, ...]:
        """Return those of some keys that have a callee, each once."""
        charge(len(keys))
        return tuple(filter(self._callees.__contains__, dict.fromkeys(keys)))

    def _compose_base(
        self, outline: Outline, inspected: tuple[FilterChain, ...]
    ) -> tuple[Outline, dict[str, tuple[str, ...]]]:
        """Also return the addresses that it refuses, by their names in the tables.

        They are in the tables so that a denial is one change of one resource. Between two changes, the address of a
        service would be unknown, and calls to it would pass around the mesh.
        """
        of_services = {id(chain) for service in outline.services for chain in service.chains}
        general = [chain for chain in self._listener.chains if id(chain) not in of_services]
        refused = {chain.stat_prefix: chain.addresses for chain in general if chain.stat_prefix in _REFUSING_STATS}
        chains = [replace(x, addresses=(), pods=x.stat_prefix) if x.stat_prefix in refused else x for x in general]
        listeners = tuple(
            replace(listener, chains=(*inspected, *chains), holds_calls=True) if listener.is_transparent else listener
            for listener in outline.listeners
        )
        routed = [self._callees[service_key(name)] for name in dict.fromkeys(chain.callee for chain in inspected)]
        clusters = (*outline.general_clusters, *(name for callee in routed for name in callee.clusters))
        routes = (*outline.general_routes, *(name for callee in routed for name in callee.routes))
        return self._select(listeners, routes, clusters, outline.name_servers), refused

    def find_callee(self, key: str) -> Outline:
        """Return the parts of a callee. Raises KeyError."""
        if (outline := self._outlines.get(key)) is None:
            outline = self._outlines[key] = self._compose_callee(key, self._callees[key])
        return outline

    def _compose_callee(self, key: str, callee: _Callee) -> Outline:
        default = self._listener.default if any(chain.other_ports for chain in callee.chains) else None
        listener = Listener(
            naming.callee_name(key),
            "",
            0,
            "outbound",
            callee.chains,
            default,
            redirected=True,
            initial_fetch_timeout=self._listener.initial_fetch_timeout,
        )
        clusters = callee.clusters if default is None else (*callee.clusters, naming.PASSTHROUGH_CLUSTER)
        return self._select((listener,), callee.routes, clusters)

    def _select(
        self,
        listeners: tuple[Listener, ...],
        route_names: Iterable[str],
        cluster_names: Iterable[str],
        name_servers: tuple[NameServer, ...] = (),
    ) -> Outline:
        """Return the same outline for equal parts, so that its translation outlasts changes of other services."""
        routes = {name: self._routes[name] for name in route_names}
        clusters = {name: self._clusters[name] for name in cluster_names}
        # Of two services' clusters with the same name, the outline has one, with the members of that one.
        clusters |= {name: self._clusters[name] for cluster in clusters.values() for name in cluster.failover}
        key = listeners, tuple(routes.values()), tuple(clusters.values()), name_servers
        return _OUTLINES.setdefault(key, Outline(listeners, routes, clusters, name_servers))

    def list_tables(self, endpoints: Mapping[str, tuple[Endpoint, ...]]) -> Mapping[str, Resource]:
        """Return the filters with the tables of addresses, given the endpoints of all clusters."""
        known_endpoints, tables = self._tables
        if known_endpoints is not endpoints and self._listener.finds_pods:
            charge(len(self._pods))
            pods = tuple((name, endpoints.get(name, ())) for name in self._pods)
            current = {**self._service_tables, **pod_directory.list_tables(pods)}
            tables = tables if current == tables else current
            self._tables = endpoints, tables
        return tables

    def list_keys(self, clusters: frozenset[str]) -> Iterator[str]:
        """Yield the key of a callee for each of some names that is the name of a service's cluster."""
        for name in sorted(self._clusters.keys() & clusters):
            charge(len(self._callees) / 10)
            if found := next((key for key, callee in self._callees.items() if name in callee.clusters), None):
                yield found


_OUTLINES = WeakValueDictionary[Hashable, Outline]()
_DIVISIONS = WeakKeyDictionary[Outline, Division]()


def divide(outline: Outline) -> Division:
    """Return the division of an outline, which is the same object while that exists."""
    if (division := _DIVISIONS.get(outline)) is None:
        division = _DIVISIONS[outline] = Division(outline)
    return division


def list_mentioned_clusters(snapshot: Snapshot) -> frozenset[str]:
    """Return the names of clusters that a proxy's extensions and custom configuration may call without dialing."""
    texts = [snapshot.telemetry.tracing, *(part.custom for part in snapshot.listeners)]
    texts += (part.custom for part in snapshot.clusters)
    texts += (text for extension in snapshot.extensions for text in (extension.cluster, extension.arguments))
    charge(sum(map(len, texts)) / 100)
    return frozenset(word for text in texts for word in _CLUSTER_NAME.findall(text) if "." in word)
