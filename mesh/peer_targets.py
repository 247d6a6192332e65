"""Which instances get a peer's calls to an exported service. Pure.

Mesh gateways pass those calls on unread, so subsets apply to each connection. If requests have routes or lead to
another service, gateways *relay* them: they read each, and route it by the whole chain (`mesh.snapshot.relay`).
The gateway, the servers that describe the service to the peer, and the sidecar that trusts the peer must agree.
"""

from typing import Any, NamedTuple

from mesh import naming
from mesh.chains import L7_PROTOCOLS, compile_chain
from mesh.exports import NEVER_EXPORTED, consuming_peers
from mesh.lookup import Lookup, WithoutNamespaces
from model.errors import RpcError
from model.kinds import EntryKind
from model.namespaces import Stored, stored
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ExportedServicesConfigEntry, ProxyConfigEntry
from model.structs.discovery_chain import CompiledDiscoveryChain, DiscoveryTarget
from model.structs.routing import ServiceResolverSubset

_ALL_HTTP = ProxyConfigEntry(name="global", config={"protocol": "http"})


class PeerShare(NamedTuple):
    """A percentage of a peer's connections, and its subsets in the order of failover."""

    weight: float = 100.0
    subsets: tuple[ServiceResolverSubset, ...] = (ServiceResolverSubset(),)


class PeerTarget(NamedTuple):
    """A service of this datacenter, and its shares, the largest first; none if its entries are invalid."""

    service: ServiceRef
    shares: tuple[PeerShare, ...] = (PeerShare(),)

    @property
    def subsets(self) -> list[ServiceResolverSubset]:
        """Those of all shares."""
        return [subset for share in self.shares for subset in share.subsets]


def find_peer_target(exported: ServiceRef, lookup: Lookup, datacenter: str, may_divert: bool = True) -> PeerTarget:
    """Return where the splitter, redirects, the default subset and the failover between subsets lead.

    A peer's calls never leave this datacenter: if the resolver only leads elsewhere, the service itself gets them.
    They all go to one service, so of a splitter with several, only the shares of the exported one count.
    Without `may_divert`, which is the feature gate for full exports, that service is always the exported one.
    """
    resolved = find_resolved_target(exported, lookup, datacenter)
    if resolved.service != exported and not may_divert:
        resolved = PeerTarget(exported)
    if lookup(EntryKind.SERVICE_SPLITTER, exported.name, exported.namespace) is None:
        return resolved
    try:
        shares = _find_shares(exported, _restrict(lookup, EntryKind.SERVICE_SPLITTER), datacenter)
    except RpcError:
        return PeerTarget(exported, ())
    # Shares that leave the datacenter must not hand the calls to a service that only has a part of them.
    with_all_calls = (name for name, own in shares.items() if round(sum(share.weight for share in own)) >= 100)
    service = next(with_all_calls, resolved.service) if len(shares) == 1 and may_divert else resolved.service
    return PeerTarget(service, tuple(shares[service])) if service in shares else resolved


def find_resolved_target(exported: ServiceRef, lookup: Lookup, datacenter: str) -> PeerTarget:
    """Do the same as `find_peer_target`, as if there were no splitters."""
    if lookup(EntryKind.SERVICE_RESOLVER, exported.name, exported.namespace) is None:
        return PeerTarget(exported)
    try:
        shares = _find_shares(exported, _restrict(lookup), datacenter)
    except RpcError:
        return PeerTarget(exported, ())
    return next((PeerTarget(service, tuple(found)) for service, found in shares.items()), PeerTarget(exported))


def _find_shares(exported: ServiceRef, lookup: Lookup, datacenter: str) -> dict[ServiceRef, list[PeerShare]]:
    """Return the shares of a chain that stay in this datacenter, by their services. Raises RpcError."""
    return _list_shares(compile_chain(exported, lookup, datacenter), datacenter)


def _list_shares(chain: CompiledDiscoveryChain, datacenter: str) -> dict[ServiceRef, list[PeerShare]]:
    """The chain must have no router."""
    nodes = chain.nodes or {}
    splits = [(split.weight, split.next_node) for split in nodes[chain.start_node].splits or ()]
    shares: dict[ServiceRef, list[PeerShare]] = {}
    for weight, key in sorted(splits, reverse=True) or [(100.0, chain.start_node)]:
        resolver = nodes[key].resolver
        assert resolver is not None
        fallbacks = (resolver.failover and resolver.failover.targets) or []
        targets = [(chain.targets or {})[key] for key in (resolver.target, *fallbacks)]
        local = [target for target in targets if not target.peer and target.datacenter == datacenter]
        if local and weight:
            service = local[0].service_ref
            subsets = tuple(target.subset for target in local if target.service_ref == service)
            shares.setdefault(service, []).append(PeerShare(weight, subsets))
    return shares


def _restrict(lookup: Lookup, *kinds: str) -> Lookup:
    """Return a lookup of resolvers and of `kinds`. Stored splitters have a valid protocol, so it has HTTP for all."""

    def find(kind: str, name: str, namespace: Stored = "") -> Any:
        if kind in (EntryKind.SERVICE_RESOLVER, EntryKind.SAMENESS_GROUP, *kinds):
            return lookup(kind, name, namespace)
        return _ALL_HTTP if kind == EntryKind.PROXY_DEFAULTS else None

    return WithoutNamespaces(find) if isinstance(lookup, WithoutNamespaces) else find


def calling_peers(entry: ExportedServicesConfigEntry | None, exported: ServiceRef, target: PeerTarget) -> set[str]:
    """Return the peers that may call a target by the name `exported`.

    A redirect exports its target only within one namespace; otherwise a team could export the services of another.
    """
    peers = consuming_peers(entry, exported)
    if target.service.namespace != exported.namespace or target.service in NEVER_EXPORTED:
        peers &= consuming_peers(entry, target.service)
    return peers


def has_routing(service: ServiceRef, lookup: Lookup) -> bool:
    """Return whether a service has a router or a splitter."""
    kinds = EntryKind.SERVICE_ROUTER, EntryKind.SERVICE_SPLITTER
    return any(lookup(kind, service.name, service.namespace) is not None for kind in kinds)


def may_be_relayed(service: ServiceRef, lookup: Lookup) -> bool:
    """Return whether a service has one of the entries without which it is never relayed."""
    resolver = lookup(EntryKind.SERVICE_RESOLVER, service.name, service.namespace)
    return has_routing(service, lookup) or (resolver is not None and resolver.redirect is not None)


def is_relayed(chain: CompiledDiscoveryChain) -> bool:
    """Return whether a chain for requests has routes, changes headers, or leads to another service or to several."""
    if chain.protocol not in L7_PROTOCOLS:
        return False
    exported = ServiceRef(chain.service_name, stored(chain.namespace))
    if chain.has_router or _list_shares(chain, chain.datacenter).keys() - {exported}:
        return True
    nodes, targets = chain.nodes or {}, chain.targets or {}
    splits = nodes[chain.start_node].splits or ()
    resolvers = filter(None, (nodes[split.next_node].resolver for split in splits))
    services = {targets[resolver.target].service_ref for resolver in resolvers}
    definitions = filter(None, (split.definition for split in splits))
    return len(services) > 1 or any(item.request_headers or item.response_headers for item in definitions)


def find_relay_targets(
    chain: CompiledDiscoveryChain, exports: ExportedServicesConfigEntry | None
) -> list[DiscoveryTarget]:
    """Return the targets of a relayed chain that get requests: those of this datacenter that all its peers may call."""
    exported = ServiceRef(chain.service_name, stored(chain.namespace))
    peers = consuming_peers(exports, exported)
    return [
        target
        for target in (chain.targets or {}).values()
        if not target.peer
        and target.datacenter == chain.datacenter
        and calling_peers(exports, exported, PeerTarget(target.service_ref)) == peers
    ]


def find_server_name(
    exported: ServiceRef, target: PeerTarget, lookup: Lookup, datacenter: str, peer: str, trust_domain: str
) -> str:
    """Return the server name that a peer requests for an exported service.

    It ends in the target's name, by which a proxy of several services tells them apart. If that name alone would lead
    the gateway to other instances, the exported name precedes it.
    """
    name = naming.peered_sni(target.service, peer, trust_domain)
    if target.service == exported:
        return name
    if not has_routing(target.service, lookup) and find_peer_target(target.service, lookup, datacenter) == target:
        return name
    return f"{naming.qualified_name(exported)}.{name}"
