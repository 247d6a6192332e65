"""How a mesh gateway leads the calls of peers to exported services."""

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from mesh import naming
from mesh.chains import L7_PROTOCOLS
from mesh.exports import EXPORTS, consuming_peers, without_namespaces
from mesh.lookup import Lookup, WithoutNamespaces
from mesh.naming import LOCAL_GATEWAY_STATS
from mesh.peer_targets import PeerTarget, calling_peers, find_peer_target, find_server_name, is_relayed, may_be_relayed
from mesh.sameness import expand_exports
from mesh.snapshot.dependencies import Dependency, EnabledFeatures, Endpoints, Entry
from mesh.snapshot.draft import Draft, Unavailable
from mesh.snapshot.endpoints import MAX_WEIGHT
from mesh.snapshot.gateway_clusters import list_entries, local_cluster, subset_endpoints
from mesh.snapshot.parts import Endpoint, FilterChain, TcpProxy, port_protocol
from mesh.snapshot.peer_paths import (
    CALLER_DELAY,
    DIRECT_OVERLAP,
    GATEWAY_DELAY,
    RELAY_DELAY,
    RELAY_DRAIN,
    PeerName,
    PeerPath,
)
from mesh.snapshot.relay import compose_relay
from mesh.snapshot.traffic import compose_balancing
from model.feature_gates import FULL_EXPORTS
from model.kinds import EntryKind
from model.namespaces import Stored
from model.structs.base import Query
from model.structs.catalog import ServiceRef
from model.structs.catalog_rpc import DCSpecificRequest, IndexedExportedServiceList
from model.structs.config_entries import ExportedService, ExportedServicesConfigEntry, ServiceConsumer
from model.structs.discovery_chain import CompiledDiscoveryChain
from model.structs.routing import ServiceResolverConfigEntry


class ReadableExports(Dependency[ExportedServicesConfigEntry], frozen=True):
    """The exports of the services that a token may read, for a mesh gateway that may not read their entry."""

    method = "Internal.ExportedPeeredServices"
    is_optional = True
    datacenter: str

    def request(self) -> Query:
        return DCSpecificRequest(datacenter=self.datacenter)

    def extract(self, reply: IndexedExportedServiceList) -> ExportedServicesConfigEntry:
        lines = [
            ExportedService(name=service.name, namespace=service.namespace, consumers=[ServiceConsumer(peer=peer)])
            for peer, services in sorted((reply.services or {}).items())
            for service in services or ()
        ]
        return ExportedServicesConfigEntry(services=lines)


class Relays(NamedTuple):
    """The filter chains of relayed services, and the server names that were relayed a short while ago."""

    chains: tuple[FilterChain, ...] = ()
    draining: tuple[str, ...] = ()


def has_full_exports(draft: Draft) -> bool:
    """Return whether the feature gate for full exports is enabled."""
    return FULL_EXPORTS in (draft.require(EnabledFeatures(draft.datacenter)) or ())


def compose_exports(
    draft: Draft,
    services: Iterable[ServiceRef],
    resolvers: Mapping[ServiceRef, ServiceResolverConfigEntry],
    trust_domain: str,
    timeout: float,
) -> Relays:
    """Add clusters for the calls of peers. An exported name may have no instances."""
    datacenter = draft.datacenter

    def find(kind: str, name: str, namespace: Stored = "") -> Any:
        if kind == EntryKind.SERVICE_RESOLVER:
            return resolvers.get(ServiceRef(name, namespace))
        if kind == EntryKind.SERVICE_SPLITTER:
            return (splitters or {}).get(ServiceRef(name, namespace))
        if kind == EntryKind.SERVICE_ROUTER:
            return (routers or {}).get(ServiceRef(name, namespace))
        return draft.require(Entry(kind, name, datacenter))

    lookup: Lookup = find
    exports = expand_exports(lookup(*EXPORTS), lookup)
    if isinstance(draft.results.get(Entry(*EXPORTS, datacenter)), Unavailable) and has_full_exports(draft):
        exports = draft.require(ReadableExports(datacenter, namespace=draft.every_namespace))
    if exports is None:
        return Relays()
    splitters, routers = (list_entries(draft, kind) for kind in (EntryKind.SERVICE_SPLITTER, EntryKind.SERVICE_ROUTER))
    if splitters is None or routers is None:
        return Relays()
    if not draft.has_namespaces:
        exports, lookup = without_namespaces(exports) or exports, WithoutNamespaces(find)
    is_full = has_full_exports(draft)
    chains: list[FilterChain] = []
    draining: list[str] = []
    # A name without instances may have lost its last entry, and still have streams.
    for exported in dict.fromkeys((*services, *resolvers, *splitters, *routers, *draft.registration.peer_paths)):
        if not consuming_peers(exports, exported):
            continue
        if exported in routers and not is_full:
            draft.add_problem(f"service {exported}: its service-router applies to peers only with {FULL_EXPORTS}")
        if (choice := _choose_path(draft, exported, lookup, is_full)) is None:
            continue
        target, chain = choice
        if chain is not None:
            relays = list(compose_relay(draft, chain, exports, trust_domain))
            ports = _compose_further_ports(draft, relays, target.service)
            chains += *relays, *ports
            if relays:
                draft.current_paths.add(PeerPath(exported, True, RELAY_DRAIN))
            if not ports:
                continue
        elif is_full:
            draining += _drain_relay(draft, exported, exports, trust_domain)
        targets = _list_targets(draft, exported, target, exports, lookup, trust_domain)
        for name, item in targets.items():
            _add_cluster(draft, name, item, resolvers.get(item.service), timeout)
    return Relays(tuple(chains), tuple(draining))


def _choose_path(
    draft: Draft, exported: ServiceRef, lookup: Lookup, is_full: bool
) -> tuple[PeerTarget, CompiledDiscoveryChain | None] | None:
    """Return the target of direct connections, and the chain if requests are relayed; None while that is unknown.

    For a while, that may be the path from before a change: see `mesh.snapshot.peer_paths`.
    """
    direct, relayed = PeerPath(exported, False, GATEWAY_DELAY), PeerPath(exported, True, RELAY_DELAY)
    earlier, may_relay = draft.list_earlier_paths(exported), is_full and may_be_relayed(exported, lookup)
    target = find_peer_target(exported, lookup, draft.datacenter, is_full)
    if may_relay or relayed in earlier:
        if (chain := draft.require(draft.local_chain(exported))) is None:
            return None
        if may_relay and is_relayed(chain):
            if direct in earlier:
                draft.kept_paths.add(direct)
                return find_peer_target(exported, lookup, draft.datacenter, may_divert=False), None
            draft.current_paths.add(relayed)
            return target, _choose_routes(draft, exported, chain)
        if relayed in earlier and chain.protocol in L7_PROTOCOLS:
            draft.kept_paths.add(relayed)
            return target, chain
    if target.service == exported:  # For another service, callers request another server name.
        draft.current_paths.add(direct)
    return target, None


def _choose_routes(draft: Draft, exported: ServiceRef, chain: CompiledDiscoveryChain) -> CompiledDiscoveryChain:
    """Return the chain by which to relay: for a while the earlier one, if a new target may still refuse the peer."""
    for path in draft.list_earlier_paths(exported):
        if path.chain is not None and not _list_services(chain) <= _list_services(path.chain):
            draft.kept_paths.add(path)
            return path.chain
    draft.current_paths.add(PeerPath(exported, True, CALLER_DELAY, chain=chain))
    return chain


def _list_services(chain: CompiledDiscoveryChain) -> set[ServiceRef]:
    return {target.service_ref for target in (chain.targets or {}).values()}


def _list_targets(
    draft: Draft,
    exported: ServiceRef,
    target: PeerTarget,
    exports: ExportedServicesConfigEntry,
    lookup: Lookup,
    trust_domain: str,
) -> dict[str, PeerTarget]:
    """Return where direct connections go, by their server names. An earlier name keeps its target for a while."""
    peers = sorted(calling_peers(exports, exported, target))
    targets = {naming.peered_sni(exported, peer, trust_domain): target for peer in peers}
    names = [
        PeerName(peer, find_server_name(exported, target, lookup, draft.datacenter, peer, trust_domain))
        for peer in peers
    ]
    for path in draft.list_earlier_paths(exported):
        if path.name is None or path.target is None or path.name in names:
            continue
        if path.name.peer in calling_peers(exports, exported, path.target):
            draft.kept_paths.add(path)
            targets[path.name.server_name] = path.target
    for name in names:
        targets[name.server_name] = target
        draft.current_paths.add(PeerPath(exported, False, DIRECT_OVERLAP, name=name, target=target))
    return targets


def _drain_relay(
    draft: Draft, exported: ServiceRef, exports: ExportedServicesConfigEntry, trust_domain: str
) -> list[str]:
    """Add the routes for connections from when a service was relayed, and return the server names of those."""
    path = PeerPath(exported, True, RELAY_DRAIN)
    if path not in draft.list_earlier_paths(exported):
        return []
    chain = draft.require(draft.local_chain(exported))
    if chain is None or chain.protocol not in L7_PROTOCOLS:
        return []
    relays = compose_relay(draft, chain, exports, trust_domain)
    names = [name for relay in relays for name in relay.server_names]
    if names:
        draft.kept_paths.add(path)
    return names


def _add_cluster(
    draft: Draft, name: str, target: PeerTarget, resolver: ServiceResolverConfigEntry | None, timeout: float
) -> None:
    endpoints = _target_endpoints(draft, target)
    if endpoints == ():
        return
    cluster = local_cluster(name, target.service, resolver, timeout)
    if len(target.shares) > 1:  # The policy `random` ignores weights.
        cluster = msgspec.structs.replace(cluster, balancing=compose_balancing(None))
    draft.add_cluster(cluster, endpoints)


def _compose_further_ports(draft: Draft, relays: Iterable[FilterChain], service: ServiceRef) -> list[FilterChain]:
    """Return the chains that pass calls to the named ports of a relayed service on unread."""
    dependency = Endpoints(service.name, draft.datacenter, namespace=service.namespace)
    ports = (instances := draft.instances(dependency)).ports
    if instances.has_gateways:
        ports += draft.instances(msgspec.structs.replace(dependency, connect=False)).ports
    protocols = tuple(map(port_protocol, dict(ports)))
    unread = FilterChain(TcpProxy(by_server_name=True), LOCAL_GATEWAY_STATS, protocols=protocols)
    return [msgspec.structs.replace(unread, server_names=relay.server_names) for relay in relays if protocols]


def _target_endpoints(draft: Draft, target: PeerTarget) -> tuple[Endpoint, ...] | None:
    """Return the endpoints for a peer's connections, weighted by the shares that have any; None if they are unknown."""
    shares = []
    for share in target.shares:
        candidates = [subset_endpoints(draft, target.service, subset) for subset in share.subsets]
        shares.append((share.weight, next((candidate for candidate in candidates if candidate != ()), ())))
    if len(shares) == 1:
        return shares[0][1]
    weights: dict[Endpoint, float] = {}
    for weight, endpoints in shares:
        if endpoints is None:
            return None
        total = sum(endpoint.weight for endpoint in endpoints)
        for endpoint in endpoints:
            weights[endpoint] = weights.get(endpoint, 0) + weight / 100 * endpoint.weight / total
    return tuple(
        msgspec.structs.replace(endpoint, weight=max(1, round(part * MAX_WEIGHT))) for endpoint, part in weights.items()
    )
