"""UDP between sidecars: the datagrams of each sender go through a tunnel, a stream of HTTP/2 over the mesh's TLS.

A service with the protocol `udp` also accepts TCP connections on the same port, as DNS and syslog do. So everything
here is added to the listeners and clusters of a TCP service.
"""

from collections.abc import Sequence

import msgspec

from mesh import naming
from mesh.snapshot import parts
from mesh.snapshot.dependencies import FailingInstances
from mesh.snapshot.draft import Draft
from mesh.snapshot.redelivery import connect_attempts
from mesh.snapshot.settings import Settings
from model.structs.catalog import NodeService, Upstream

IDLE_TIMEOUT = 30.0
"""Seconds without a datagram after which a session ends, as in the NAT of Linux."""
MAX_UPSTREAM_SESSIONS = 8192
"""Maximum sessions between a caller and one upstream."""
MAX_INBOUND_SESSIONS = 16_384
"""Maximum sessions from all callers to one port of an instance. Each takes a socket, and so a host port."""
NO_DATAGRAMS = "gets no datagrams"
"""The phrase in a proxy's problems for a service to which it carries only TCP."""
_NEEDS_ENVOY = "only Envoy carries them"


def find_inbound_obstacle(sidecar: NodeService, is_envoy: bool) -> str:
    """Return why a sidecar cannot pass datagrams to its service; "" if it can."""
    if not is_envoy:
        return _NEEDS_ENVOY
    if sidecar.proxy.local_service_socket_path:
        return "its service listens on a Unix socket"
    if Settings(sidecar.proxy.config, "", lambda problem: None).string("envoy_public_listener_json"):
        return "envoy_public_listener_json replaces its listener"
    return ""


def find_outbound_obstacle(upstream: Upstream, is_envoy: bool) -> str:
    """Return why a sidecar cannot send datagrams to an upstream; "" if it can."""
    if not is_envoy:
        return _NEEDS_ENVOY
    if upstream.local_bind_socket_path or not upstream.local_bind_port:
        return "they need an upstream with a local_bind_port"
    return ""


def compose_tunnel_chains(draft: Draft, chain: parts.FilterChain, ports: Sequence[str]) -> list[parts.FilterChain]:
    """Return the chain, if any, for the datagrams to the port of an inbound TCP chain; `ports` are its names."""
    if obstacle := find_inbound_obstacle(draft.service, draft.registration.reads_http):
        draft.add_problem(f"{draft.service.proxy.destination_service_name} {NO_DATAGRAMS}: {obstacle}")
        return []
    tcp, proxy = chain.proxy, draft.service.proxy
    assert isinstance(tcp, parts.TcpProxy)
    assert tcp.authorization is not None
    dependency = FailingInstances(proxy.destination_service_name, draft.datacenter, namespace=draft.namespace)
    failing = draft.require(dependency) or ()
    tunnel = parts.UdpTunnel(
        tcp.clusters[0].cluster,
        tcp.authorization,
        tcp.max_connections or MAX_INBOUND_SESSIONS,
        is_failing=(proxy.destination_service_id, draft.service.address or draft.registration.node_address) in failing,
    )
    protocols = tuple(map(parts.tunnel_protocol, ports))
    return [parts.FilterChain(tunnel, naming.tunnel_stats(chain.stat_prefix), chain.tls, protocols=protocols)]


def add_udp_listener(draft: Draft, tcp_listener: parts.Listener, upstream: Upstream, settings: Settings) -> None:
    """Add the listener for the datagrams to an upstream, beside the one for its connections."""
    if obstacle := find_outbound_obstacle(upstream, draft.registration.reads_http):
        draft.add_problem(f"upstream {tcp_listener.upstream} {NO_DATAGRAMS}: {obstacle}")
        return
    (chain,) = tcp_listener.chains
    assert isinstance(chain.proxy, parts.TcpProxy)
    cluster = _add_tunnel_cluster(draft, draft.clusters[chain.proxy.clusters[0].cluster], upstream.destination_port)
    idle_timeout = settings.milliseconds("udp_idle_timeout_ms") or IDLE_TIMEOUT
    tunneling = parts.Tunneling(idle_timeout, connect_attempts(has_failover=bool(cluster.failover)))
    name, address, port = naming.udp_listener_name(tcp_listener.name), tcp_listener.address, tcp_listener.port
    draft.udp_listeners.append(parts.UdpListener(name, address, port, cluster.name, chain.stat_prefix, tunneling))


def _add_tunnel_cluster(draft: Draft, cluster: parts.Cluster, port: str) -> parts.Cluster:
    """Add the cluster for tunnels to the instances of another one, also to those of its failover targets."""
    members = [_add_tunnel_cluster(draft, draft.clusters[name], port) for name in cluster.failover]
    sessions = (members[0] if members else cluster).limits.connections or MAX_UPSTREAM_SESSIONS
    tunnels = msgspec.structs.replace(
        cluster,
        name=naming.udp_cluster(cluster.name),
        failover=tuple(member.name for member in members),
        protocol="tunnel",
        tls=cluster.tls and msgspec.structs.replace(cluster.tls, alpn=(parts.tunnel_protocol(port),)),
        limits=parts.Limits(sessions, sessions, sessions),
        custom="",
        has_unproxied=False,
    )
    endpoints = draft.endpoints.get(cluster.name)
    draft.add_cluster(tunnels, endpoints and tuple(item for item in endpoints if not item.is_unproxied))
    return tunnels
