"""Recognizes HTTP among a Pod's calls to a port at which only other namespaces have hosts.

The requests to those hosts must get TLS, and only their `Host` tells them apart. But the Pod's own namespace has not
said that the port carries HTTP, so its other protocols must go on working. The port's chain therefore leads to an
internal listener, which reads the connections that begin with a request, and passes all others on.
"""

from msgspec.structs import replace

from mesh import naming
from mesh.requests import WeightedCluster
from mesh.snapshot.draft import Draft
from mesh.snapshot.parts import Cluster, FilterChain, Listener, TcpProxy

_HTTP_VERSIONS = ("http/1.0", "http/1.1", "h2c")
"""By the names that Envoy gives them."""


def add_detection(draft: Draft, for_requests: FilterChain, for_others: FilterChain) -> FilterChain:
    """Add the internal listener that chooses between two chains of a port; returns the chain that leads to it."""
    port = for_requests.port
    name = naming.detection(naming.destination_routes(port))
    draft.add_cluster(Cluster(name, discovery="internal", has_default_limits=False))
    chains = replace(for_requests, protocols=_HTTP_VERSIONS), replace(for_others, port=port)
    draft.listeners.append(Listener(name, "", 0, "outbound", chains))
    return FilterChain(TcpProxy((WeightedCluster(name),)), naming.outbound_stats(name), port=port)
