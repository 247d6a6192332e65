"""Lets requests wait for services that start on demand.

The timeouts are longer even while such a service is awake: a caller learns too late that it has fallen asleep.
"""

import msgspec

from mesh import naming
from mesh.requests import Route
from mesh.snapshot.draft import Draft
from mesh.snapshot.endpoints import wake_timeout
from mesh.snapshot.parts import Endpoint, UdpTunnel

DEFAULT_TIMEOUT, DEFAULT_IDLE_TIMEOUT = 15.0, 300.0
"""Envoy's seconds for a request, and for a stream without data."""


def route_through_activator(draft: Draft) -> None:
    """Make a sidecar call its service through the activator, if it has one. Policies still name the service's ports."""
    ports = dict(draft.registration.activator_ports)
    chains = (chain for listener in draft.listeners for chain in listener.chains)
    with_udp = {chain.proxy.cluster for chain in chains if isinstance(chain.proxy, UdpTunnel)}
    for name, cluster in draft.clusters.items() if ports else ():
        if naming.local_cluster_port(name) is None:
            continue
        port = ports.get((cluster.endpoints[0].address, cluster.endpoints[0].port))
        if port is None or cluster.custom or name in with_udp:
            reason = "it has UDP" if name in with_udp else "the proxy's configuration replaces its address"
            draft.add_problem(f"calls to {name} neither wake the service nor keep it awake, as {reason}")
        else:
            endpoints, timeout = (Endpoint("127.0.0.1", port),), wake_timeout([draft.service])
            draft.clusters[name] = msgspec.structs.replace(cluster, endpoints=endpoints, wake_timeout=timeout)


def extend_timeouts(draft: Draft) -> None:
    """Add the time that a start may take to the timeouts of all routes that lead to such a service."""
    waits = {name: cluster.wake_timeout for name, cluster in draft.clusters.items() if cluster.wake_timeout}
    for name, cluster in draft.clusters.items():
        if cluster.failover:
            waits[name] = max(waits.get(member, 0) for member in cluster.failover)

    def extend(route: Route) -> Route:
        wait = max((waits.get(share.cluster, 0) for share in route.clusters), default=0)
        return _extend_route(route, wait) if wait else route

    for name, table in draft.routes.items():
        if any(waits.get(share.cluster) for host in table.hosts for route in host.routes for share in route.clusters):
            hosts = (msgspec.structs.replace(host, routes=tuple(map(extend, host.routes))) for host in table.hosts)
            draft.routes[name] = msgspec.structs.replace(table, hosts=tuple(hosts))


def _extend_route(route: Route, wait: int) -> Route:
    def extended(seconds: float | None, default: float) -> float:
        return 0 if seconds == 0 else (seconds or default) + wait

    retry = route.retry
    if retry is not None and retry.timeout:  # Otherwise a request that waits would be sent again.
        retry = msgspec.structs.replace(retry, timeout=retry.timeout + wait)
    return msgspec.structs.replace(
        route,
        timeout=extended(route.timeout, DEFAULT_TIMEOUT),
        idle_timeout=extended(route.idle_timeout, DEFAULT_IDLE_TIMEOUT),
        retry=retry,
    )
