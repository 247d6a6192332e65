"""Keeps an Envoy that holds other services' keys from connecting to its own admin interface.

That interface exposes the Envoy's token and can shut it down. Registrations and entries name addresses in many fields,
but all of them end up as endpoints, so those are checked: one at the admin port is left out, unless it is certainly
elsewhere.
"""

import ipaddress
from collections.abc import Callable

import msgspec

from mesh.envoy.bootstrap.config import Address
from mesh.snapshot.endpoints import is_socket_path
from mesh.snapshot.parts import Cluster, Endpoint

MAY_BE_ADMIN = "it may be the admin interface of an Envoy with the keys of others"


def guard_cluster(cluster: Cluster, admin: Address, problem: Callable[[str], None]) -> Cluster:
    """Return a cluster without the endpoints that may be the admin interface. The cluster is kept for its listeners."""
    endpoints = guard_endpoints(cluster, cluster.endpoints, admin, problem)
    if len(endpoints) == len(cluster.endpoints):
        return cluster
    return msgspec.structs.replace(cluster, endpoints=endpoints, discovery=cluster.discovery if endpoints else "static")


def guard_endpoints(
    cluster: Cluster, endpoints: tuple[Endpoint, ...], admin: Address, problem: Callable[[str], None]
) -> tuple[Endpoint, ...]:
    """Return those of a cluster's endpoints that are certainly not the admin interface."""
    if cluster.tls is not None and not cluster.has_unproxied:  # The admin interface completes no handshake.
        return endpoints
    kept = []
    for endpoint in endpoints:
        if (cluster.tls is None or endpoint.is_unproxied) and _may_reach(endpoint, admin):
            problem(f"{endpoint.address} port {endpoint.port} is left out of cluster {cluster.name}: {MAY_BE_ADMIN}")
        else:
            kept.append(endpoint)
    return tuple(kept)


def _may_reach(endpoint: Endpoint, admin: Address) -> bool:
    if not admin.port:  # A socket may have any number of paths.
        return is_socket_path(endpoint.address)
    if endpoint.port != admin.port:
        return False
    try:
        target, own = _parse_ip(endpoint.address), _parse_ip(admin.host)
    except ValueError:  # A name may resolve to anything.
        return True
    return target == own or target.is_unspecified or own.is_unspecified


def _parse_ip(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Parse an address, dropping its zone and unmapping IPv4-mapped IPv6. Raises ValueError."""
    address = ipaddress.ip_address(text.partition("%")[0])
    return (address.ipv4_mapped or address) if isinstance(address, ipaddress.IPv6Address) else address
