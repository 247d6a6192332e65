"""Tells TLS from HTTP among a Pod's calls to a port at which only other namespaces have hosts.

The requests to those hosts must get TLS, and only their `Host` tells them apart. But the Pod's own namespace has not
said that the port carries HTTP, and may call other hosts there with TLS of its own, above all at 443. The port's chain
therefore leads to an internal listener, which passes TLS on, and reads all other connections as HTTP. Envoy could also
pass on whatever it does not take for HTTP, but that includes some requests, which would then leave in plain text.
"""

from msgspec.structs import replace

from mesh import naming
from mesh.requests import WeightedCluster
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import Cluster, FilterChain, Listener, TcpProxy


def add_detection(draft: Draft, for_requests: FilterChain, for_tls: FilterChain) -> FilterChain:
    """Add the internal listener that chooses between two chains of a port; returns the chain that leads to it."""
    port = for_requests.port
    name = naming.detection(naming.destination_routes(port))
    draft.add_cluster(Cluster(name, discovery="internal", has_default_limits=False))
    chains = replace(for_requests, plain_only=True), replace(for_tls, port=port)
    draft.listeners.append(Listener(name, "", 0, "outbound", chains))
    return FilterChain(TcpProxy((WeightedCluster(name),)), naming.outbound_stats(name), port=port)
