"""The internal listener by which a gateway speaks TLS to a program behind a proxy, inside the mesh's own TLS.

A cluster has one layer of TLS. So the first cluster adds the program's TLS and leads to this listener, which relays the
bytes to the service's ordinary clusters.
"""

from envoy.config.listener.v3 import listener_pb2
from envoy.extensions.filters.network.tcp_proxy.v3 import tcp_proxy_pb2

from mesh.envoy.messages import Message, named_config
from mesh.snapshot.parts import Cluster


def relay_listener_message(cluster: Cluster) -> Message:
    """Return the listener to which a cluster with `relays_to` leads."""
    shares = [{"name": share.cluster, "weight": share.weight} for share in cluster.relays_to if share.weight]
    proxy = tcp_proxy_pb2.TcpProxy(stat_prefix="inner_tls", weighted_clusters={"clusters": shares})
    chain = {"filters": [named_config("envoy.filters.network.tcp_proxy", proxy)]}
    return listener_pb2.Listener(name=cluster.name, internal_listener={}, filter_chains=[chain])
