"""The keys of rows and of secondary indexes that consist of several parts, each with its one constructor.

Keys order the rows in replies and snapshots, so the order of their parts must not change. A key of one part is an ID, a
KV key, or a type from `model.names`.
"""

from model.names import AclName, NodeName, ServiceName
from model.namespaces import Stored
from model.structs.catalog import ServiceRef

AclNameKey = tuple[Stored, AclName]
InstanceKey = tuple[NodeName, str]
CheckKey = tuple[NodeName, str]
CoordinateKey = tuple[NodeName, str]
KindAndName = tuple[str, ServiceName]
PlacementKey = tuple[NodeName, Stored]
VirtualIpKey = tuple[str, ServiceName, Stored]
FreeIpKey = tuple[bool, bytes]
LinkKey = tuple[Stored, str, Stored, str, int]
NameInNamespace = tuple[ServiceName, Stored]


def acl_name_key(namespace: Stored, name: str) -> AclNameKey:
    """Return the key of a policy, role or auth method by its name."""
    return namespace, AclName(name)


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


def placement_key(node: str, namespace: Stored) -> PlacementKey:
    """Return the key that says that a namespace has instances on a node."""
    return NodeName(node), namespace


def virtual_ip_key(peer: str, service: str, namespace: Stored = "") -> VirtualIpKey:
    """Return the key of a service's virtual address. This cluster's own services have the peer "", and sort first."""
    return peer, ServiceName(service), namespace


def free_ip_key(is_counter: bool, ip: bytes | None) -> FreeIpKey:
    """Return the key of a released virtual address, or of the counter, which sorts last."""
    return is_counter, ip or b""


def link_key(gateway: ServiceRef, service: ServiceRef, port: int) -> LinkKey:
    """Return the key of a link from a gateway to a service. Case matters, as it does in the gateway's entry."""
    return gateway.namespace, gateway.name, service.namespace, service.name, port


def name_in_namespace(service: ServiceRef) -> NameInNamespace:
    """Return the key under which a service is indexed among those of all namespaces."""
    return ServiceName(service.name), service.namespace


def kind_in_namespace(kind: str, namespace: Stored) -> tuple[str, Stored]:
    """Return the key under which the configuration entries of a kind in a namespace are indexed."""
    return kind, namespace
