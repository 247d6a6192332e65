"""Which instances get a peer's calls to an exported service. Pure.

Mesh gateways pass those calls on unread, so only resolvers apply. The gateway, the servers that describe the service to
the peer, and the sidecar that trusts the peer must agree on the result.
"""

from typing import Any, NamedTuple

from mesh import naming
from mesh.chains import compile_chain
from mesh.exports import NEVER_EXPORTED, consuming_peers
from mesh.lookup import Lookup, WithoutNamespaces
from model.errors import RpcError
from model.kinds import EntryKind
from model.namespaces import Stored
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ExportedServicesConfigEntry
from model.structs.routing import ServiceResolverSubset

_ALL_INSTANCES = (ServiceResolverSubset(),)


class PeerTarget(NamedTuple):
    """A service of this datacenter, and its subsets in the order of failover; none if its resolvers are invalid."""

    service: ServiceRef
    subsets: tuple[ServiceResolverSubset, ...] = _ALL_INSTANCES


def find_peer_target(exported: ServiceRef, lookup: Lookup, datacenter: str) -> PeerTarget:
    """Return where redirects, the default subset and the failover between subsets lead.

    A peer's calls never leave this datacenter: if the resolver only leads elsewhere, the service itself gets them.
    """
    if lookup(EntryKind.SERVICE_RESOLVER, exported.name, exported.namespace) is None:
        return PeerTarget(exported)
    try:
        chain = compile_chain(exported, _only_resolvers(lookup), datacenter)
    except RpcError:
        return PeerTarget(exported, ())
    resolver = (chain.nodes or {})[chain.start_node].resolver
    assert resolver is not None
    fallbacks = (resolver.failover and resolver.failover.targets) or []
    targets = [(chain.targets or {})[key] for key in (resolver.target, *fallbacks)]
    local = [target for target in targets if not target.peer and target.datacenter == datacenter]
    if not local:
        return PeerTarget(exported)
    service = local[0].service_ref
    return PeerTarget(service, tuple(target.subset for target in local if target.service_ref == service))


def _only_resolvers(lookup: Lookup) -> Lookup:
    def find(kind: str, name: str, namespace: Stored = "") -> Any:
        return lookup(kind, name, namespace) if kind in (EntryKind.SERVICE_RESOLVER, EntryKind.SAMENESS_GROUP) else None

    return WithoutNamespaces(find) if isinstance(lookup, WithoutNamespaces) else find


def calling_peers(entry: ExportedServicesConfigEntry | None, exported: ServiceRef, target: PeerTarget) -> set[str]:
    """Return the peers that may call a target by the name `exported`.

    A redirect exports its target only within one namespace; otherwise a team could export the services of another.
    """
    peers = consuming_peers(entry, exported)
    if target.service.namespace != exported.namespace or target.service in NEVER_EXPORTED:
        peers &= consuming_peers(entry, target.service)
    return peers


def find_server_name(
    exported: ServiceRef, target: PeerTarget, lookup: Lookup, datacenter: str, peer: str, trust_domain: str
) -> str:
    """Return the server name that a peer requests for an exported service.

    It ends in the target's name, by which a proxy of several services tells them apart. If that name alone would lead
    the gateway to other instances, the exported name precedes it.
    """
    name = naming.peered_sni(target.service, peer, trust_domain)
    if target.service == exported or find_peer_target(target.service, lookup, datacenter) == target:
        return name
    return f"{naming.qualified_name(exported)}.{name}"
