"""Which connections end when a cluster revokes a root: a stolen key may have opened any that its roots have verified.

Each cluster counts its revocations, and a proxy compares the counts. That a root is gone says too little, since the
root of an ordinary rotation goes, too.
"""

from collections.abc import Iterator, Mapping, Sequence

from mesh.snapshot.parts import Cluster, FilterChain, HttpProxy, Listener, TcpProxy, TrustBundle

Revocations = tuple[tuple[str, int], ...]
"""`TrustBundle.revocations` by `TrustBundle.peer`."""


def list_revocations(trust: Sequence[TrustBundle]) -> Revocations:
    """Return the counts of the clusters that have revoked anything."""
    return tuple((bundle.peer, bundle.revocations) for bundle in trust if bundle.revocations)


def find_revoked(earlier: Revocations, later: Revocations) -> set[str]:
    """Return the peers in both lists that have revoked a root in between.

    A chain from release 0.8 has an empty list, and may have relied on any.
    """
    counts = dict(earlier) or {peer: 0 for peer, _ in later}
    return {peer for peer, count in later if count and counts.get(peer, count) != count}


def list_verifiers(listener: Listener, chain: FilterChain, clusters: Mapping[str, Cluster]) -> list[str]:
    """Return the peers whose roots verify either end of a chain's connections, and "" for the proxy's own cluster."""
    peers = set[str]()
    if chain.tls is not None and chain.tls.mutual:
        peers.update(("", *chain.tls.peers))
    if isinstance(chain.proxy, TcpProxy):
        peers.update(_list_cluster_verifiers([share.cluster for share in chain.proxy.clusters], clusters))
    elif isinstance(chain.proxy, HttpProxy) and listener.direction == "outbound":
        peers.add("")  # Its routes may lead to any cluster.
    return sorted(peers)


def _list_cluster_verifiers(names: Sequence[str], clusters: Mapping[str, Cluster]) -> Iterator[str]:
    for cluster in filter(None, map(clusters.get, names)):
        if cluster.tls is not None and cluster.tls.mesh:
            yield from ("", cluster.tls.peer)
        yield from _list_cluster_verifiers(cluster.failover, clusters)
