"""The endpoints of instances, as far as proxies can connect to them.

One invalid address or port makes Envoy reject the whole message, including other services. So invalid registrations
are left out here.
"""

import functools
import ipaddress
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from mesh import naming
from mesh.services.labels import (
    ACCOUNT,
    CANONICAL_NAME,
    CANONICAL_REVISION,
    KUBERNETES_NAMESPACE,
    POD_UID,
    SYNTHETIC,
    WORKLOAD,
    metadata_key,
)
from mesh.services.metadata import EXPOSES_SERVERS
from mesh.services.pod_addresses import OPEN_PORTS, has_pod_address, list_handover, list_ports, owns_pod_address
from mesh.services.ports import find_port_number
from mesh.services.sleep import WITHDRAWN
from mesh.services.unproxied_pods import is_unproxied
from mesh.snapshot.parts import Endpoint, WorkloadLabels
from model.kinds import (
    CONNECT_PROXY,
    CRITICAL,
    MAX_WAKE_TIMEOUT,
    NODE_MAINTENANCE,
    PASSING,
    SERVICE_MAINTENANCE,
    WAKE_TIMEOUT,
    WARNING,
)
from model.namespaces import Stored, spelled
from model.structs.catalog import CheckServiceNode, NodeService, ServicePort, ServiceRef

CLUSTER = "virtual"
"""The tagged address that holds a service's Kubernetes cluster IP."""
MAX_WEIGHT = MAX_PORT = 65535
_MAX_PATH_BYTES = 107
_WORKLOAD_KEYS = (
    *(WORKLOAD, KUBERNETES_NAMESPACE, ACCOUNT, "app", "version"),
    *map(metadata_key, (CANONICAL_NAME, "app.kubernetes.io/name")),
    *map(metadata_key, (CANONICAL_REVISION, "app.kubernetes.io/version")),
)


@functools.lru_cache(65536)
def is_ip_address(text: str) -> bool:
    """Return whether a string is an IP address that means the same on every host."""
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return "%" not in text


def is_remote_address(text: str) -> bool:
    """Return whether a string is an IP address that leads neither to the caller's own ports nor to its link."""
    if not is_ip_address(text):
        return False
    address = ipaddress.ip_address(text)
    address = getattr(address, "ipv4_mapped", None) or address
    return not (address.is_loopback or address.is_unspecified or address.is_link_local)


def is_address(text: str) -> bool:
    """Return whether a string is an IP address or the path of a Unix socket, not a host name."""
    return text.startswith("/") or is_ip_address(text)


def is_socket_path(text: str) -> bool:
    """Return whether an address is a Unix socket: absolute, relative as in `Draft.socket_path`, or abstract."""
    return text.startswith(("/", "./", "@"))


def is_reachable(address: str, port: int) -> bool:
    """Return whether an Envoy accepts an address and port."""
    if address.startswith("/"):
        return address.isprintable() and len(address.encode()) <= _MAX_PATH_BYTES
    return bool(address) and address.isascii() and not is_socket_path(address) and 0 <= port <= MAX_PORT


def exposes_servers(gateway: NodeService | None) -> bool:
    """Return whether a mesh gateway leads to the servers of its datacenter."""
    return gateway is not None and (gateway.meta or {}).get(EXPOSES_SERVERS) == "1"


def has_failed(row: CheckServiceNode) -> bool:
    """Return whether a check of an instance itself is critical, other than for maintenance."""
    own = [
        check for check in row.checks or () if check.service_id and not check.check_id.startswith(SERVICE_MAINTENANCE)
    ]
    return any(check.status == CRITICAL for check in own)


def wake_timeout(services: Iterable[NodeService | None]) -> int:
    """Return the seconds that calls may have to wait for instances that start on demand; 0 if there are none."""
    texts = {service.meta.get(WAKE_TIMEOUT, "") for service in services if service is not None and service.meta}
    return min(max((int(text) for text in texts if text.isascii() and text.isdigit()), default=0), MAX_WAKE_TIMEOUT)


def handshake_delay(services: Iterable[NodeService | None]) -> int:
    """Like `wake_timeout`, for the instances whose callers wait while they connect: Pods stop with their proxies."""
    return wake_timeout(item for item in services if item and item.meta and KUBERNETES_NAMESPACE in item.meta)


def is_from_controller(service: NodeService) -> bool:
    """Return whether Kubernetes has chosen an instance's addresses. Servers let no team register such an instance."""
    return SYNTHETIC in (service.meta or ()) or is_unproxied(service)


def direct_addresses(rows: Iterable[CheckServiceNode]) -> tuple[str, ...]:
    """Return the addresses at which callers connect to single instances."""
    addresses = {
        row.service.address or (row.node.address if row.node else "") for row in rows if row.service is not None
    }
    return tuple(sorted(filter(is_ip_address, addresses)))


def direct_indexes(rows: Iterable[CheckServiceNode]) -> tuple[tuple[str, int], ...]:
    """Return `Instances.direct_indexes` for the instances that are dialed directly, in ascending order."""
    indexes = {
        (address, row.service.modify_index)
        for row in rows
        if row.service is not None and POD_UID not in (row.service.meta or ())
        for address in direct_addresses((row,))
    }
    return tuple(sorted(indexes))


class PodAddresses(NamedTuple):
    """The Pods that follow `mesh.services.pod_addresses`, the port of their proxies, and their common open ports."""

    addresses: frozenset[str] = frozenset()
    proxy_port: int = 0
    open_ports: tuple[int, ...] = ()
    handovers: tuple[tuple[str, tuple[ServiceRef, ...]], ...] = ()
    """The addresses that are being handed over, each with the services whose certificates its Pod may present."""


def pod_addresses(services: Iterable[NodeService]) -> PodAddresses:
    """Return those among the proxies of a service."""
    if not (pods := [item for item in services if has_pod_address(item) and 0 < item.port <= MAX_PORT]):
        return PodAddresses()
    open_ports = frozenset.intersection(*(list_ports(item, OPEN_PORTS) for item in pods))
    handovers = tuple((item.address, members) for item in pods if (members := list_handover(item)))
    return PodAddresses(frozenset(item.address for item in pods), pods[0].port, tuple(sorted(open_ports)), handovers)


def is_dialed_directly(proxy: NodeService, by_entries: bool) -> bool:
    """Return whether calls to a proxy's address are calls to its service; `by_entries`: those say so for all."""
    if has_pod_address(proxy):
        return owns_pod_address(proxy)
    return proxy.proxy.transparent_proxy.dialed_directly or (by_entries and not is_unproxied(proxy))


def claimed_addresses(rows: Sequence[CheckServiceNode]) -> frozenset[str]:
    """Return the virtual and the instances' own addresses that Kubernetes has not assigned."""
    return _reported_addresses(rows, by_controller=False) - _reported_addresses(rows, by_controller=True)


def _reported_addresses(rows: Iterable[CheckServiceNode], by_controller: bool) -> frozenset[str]:
    chosen = [row for row in rows if row.service and is_from_controller(row.service) == by_controller]
    virtual = tagged_addresses((row.service for row in chosen if row.service), lambda item: CLUSTER)
    # The address of a Pod without a proxy may come from an EndpointSlice that was written by hand.
    return frozenset(
        (*virtual, *direct_addresses(row for row in chosen if row.service and not is_unproxied(row.service)))
    )


def tagged_addresses(services: Iterable[NodeService], tag_of: Callable[[NodeService], str]) -> set[str]:
    """Return the IP addresses that services have under a tag."""
    tagged = [(item.tagged_addresses or {}).get(tag_of(item)) for item in services]
    return {item.address for item in tagged if item is not None and is_ip_address(item.address)}


def served_ports(service: NodeService) -> Sequence[ServicePort]:
    """Return the named ports that are reached in the mesh.

    They are reached through a proxy, at a service that speaks the mesh's TLS itself, or through the gateways of a
    peer.
    """
    if service.connect.peer_meta is not None:
        return service.connect.peer_meta.ports or ()
    return (service.proxy.local_service_ports if service.kind == CONNECT_PROXY else service.ports) or ()


def named_ports(services: Iterable[NodeService]) -> tuple[tuple[str, int], ...]:
    """Return the names of the instances' non-default ports, and their numbers for callers."""
    ports = {
        (port.name.lower(), virtual_port(service, port))
        for service in services
        for port in served_ports(service)
        if not port.default
    }
    return tuple(sorted(port for port in ports if 0 < port[1] <= MAX_PORT))


def direct_ports(services: Iterable[NodeService]) -> tuple[tuple[str, int], ...]:
    """Like `named_ports`, with the instances' own port numbers."""
    ports = {(port.name.lower(), port.port) for item in services for port in served_ports(item) if not port.default}
    return tuple(sorted(port for port in ports if 0 < port[1] <= MAX_PORT))


def pod_ports(services: Iterable[NodeService]) -> frozenset[int]:
    """Return the ports to which proxies lead; none unless all are those of Pods."""
    numbers: set[int] = set()
    for service in services:
        if POD_UID not in (service.meta or ()):
            return frozenset()
        numbers.add(service.proxy.local_service_port)
        for port in service.proxy.local_service_ports or ():
            numbers.add(port.port)
    return frozenset(numbers - {0})


def virtual_port(service: NodeService, port: ServicePort) -> int:
    """Return the number of a port at the service's virtual address; those of Kubernetes' Services may differ."""
    tagged = (service.tagged_addresses or {}).get(f"{CLUSTER}:{port.name}")
    return (tagged.port if tagged is not None else 0) or port.port


def endpoints_of(
    rows: Iterable[CheckServiceNode], wan: bool, only_passing: bool = False, port_name: str = ""
) -> tuple[Endpoint, ...]:
    """Return the endpoints of the instances that may get traffic, in a fixed order; see `endpoint_of`."""
    endpoints = {endpoint for row in rows if (endpoint := endpoint_of(row, wan, only_passing, port_name)) is not None}
    return tuple(sorted(endpoints, key=lambda endpoint: (endpoint.address, endpoint.port)))


def failing_endpoints(rows: Iterable[CheckServiceNode], wan: bool, port_name: str = "") -> tuple[Endpoint, ...]:
    """Return the endpoints of instances regardless of their health, except for those in maintenance."""
    unchecked = (
        CheckServiceNode(node=row.node, service=row.service)
        for row in rows
        if not any(check.check_id.startswith((NODE_MAINTENANCE, SERVICE_MAINTENANCE)) for check in row.checks or ())
    )
    return endpoints_of(unchecked, wan, port_name=port_name)


def without_critical_checks(row: CheckServiceNode) -> CheckServiceNode:
    """Return an instance with the health that its other checks give it."""
    checks = [check for check in row.checks or () if check.status != CRITICAL]
    return CheckServiceNode(node=row.node, service=row.service, checks=checks)


def endpoint_of(row: CheckServiceNode, wan: bool, only_passing: bool = False, port_name: str = "") -> Endpoint | None:
    """Return the endpoint of an instance; None if it is unreachable, or may not get traffic.

    `port_name` is the port that it must have. A proxy accepts calls for all ports on its own port; a service without a
    proxy accepts them on each port directly.
    """
    service, node = row.service, row.node
    if service is None or node is None or WITHDRAWN in (service.tagged_addresses or ()):
        return None
    statuses = {check.status for check in row.checks or ()}
    if CRITICAL in statuses or (only_passing and statuses - {PASSING}):
        return None
    weights = service.weights
    weight = 1 if weights is None else weights.warning if WARNING in statuses else weights.passing
    if weight <= 0:
        return None
    address, port = service.address or node.address, service.port
    number = find_port_number(served_ports(service), port_name) if port_name else 0
    if port_name and not number:
        return None
    if number and service.kind != CONNECT_PROXY:
        port = number
    if wan:
        tagged = (service.tagged_addresses or {}).get("wan")
        node_address = (node.tagged_addresses or {}).get("wan") or node.address
        if tagged is not None and (tagged.address or tagged.port):
            address = tagged.address or node_address
            port = port if number and service.kind != CONNECT_PROXY else tagged.port or port
        elif not service.address:
            address = node_address
    if not is_reachable(address, port) or (is_unproxied(service) and not is_remote_address(address)):
        return None
    workload = workload_labels(service) if service.meta and WORKLOAD in service.meta else None
    return Endpoint(
        address,
        port,
        min(weight, MAX_WEIGHT),
        workload=workload,
        is_unproxied=is_unproxied(service),
        is_native=service.connect.native,
    )


def workload_labels(service: NodeService) -> WorkloadLabels:
    """Return the labels of an instance or its proxy. The instances of one workload share the result."""
    meta = service.meta or {}
    name = meta.get("k8s-service-name") or service.proxy.destination_service_name or service.service
    return _workload_labels(name, service.namespace, *map(meta.get, _WORKLOAD_KEYS))


@functools.lru_cache(16_384)
def _workload_labels(service: str, namespace: Stored, *values: str | None) -> WorkloadLabels:
    workload, pod_namespace, account, app, version, name, common_name, revision, common_version = values
    return WorkloadLabels(
        name=workload or service,
        namespace=pod_namespace or spelled(namespace),
        principal=naming.account_uri(pod_namespace, account) if pod_namespace and account else "",
        app=app or common_name or "",
        version=version or common_version or "",
        canonical_service=name or common_name or app or workload or service,
        canonical_revision=revision or common_version or version or "latest",
        host=naming.kubernetes_host(service, pod_namespace) if pod_namespace else "",
    )
