"""The keys of rows and of secondary indexes that consist of several parts, each with its one constructor.

Keys order the rows in replies and snapshots, so the order of their parts must not change. A key of one part is an ID, a
KV key, or a type from `model.names`.
"""

from model.names import NodeName, ServiceName

InstanceKey = tuple[NodeName, str]
CheckKey = tuple[NodeName, str]
CoordinateKey = tuple[NodeName, str]
KindAndName = tuple[str, ServiceName]
VirtualIpKey = tuple[str, ServiceName]
FreeIpKey = tuple[bool, bytes]
LinkKey = tuple[str, str, int]


def instance_key(node: str, service_id: str) -> InstanceKey:
    """Return the key of an instance. A node's own checks are indexed under the ID ""."""
    return NodeName(node), service_id


def check_key(node: str, check_id: str) -> CheckKey:
    """Return the key of a health check."""
    return NodeName(node), check_id


def coordinate_key(node: str, segment: str) -> CoordinateKey:
    """Return the key of a network coordinate."""
    return NodeName(node), segment


def kind_and_name(kind: str, service: str) -> KindAndName:
    """Return the key under which a service's instances of one kind are indexed; "" is the kind of plain services."""
    return kind, ServiceName(service)


def virtual_ip_key(peer: str, service: str) -> VirtualIpKey:
    """Return the key of a service's virtual address. This cluster's own services have the peer "", and sort first."""
    return peer, ServiceName(service)


def free_ip_key(is_counter: bool, ip: bytes | None) -> FreeIpKey:
    """Return the key of a released virtual address, or of the counter, which sorts last."""
    return is_counter, ip or b""


def link_key(gateway: str, service: str, port: int) -> LinkKey:
    """Return the key of a link from a gateway to a service. Case matters, as it does in the gateway's entry."""
    return gateway, service, port
