"""Converts the services that a peer exports into rows of that peer's own catalog here. Pure.

Peers are not trusted: their data describes only their catalog, and never reaches ours.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Sequence

import msgspec

from mesh.exports import parse_stream_name
from mesh.services.ports import MAX_PORTS, is_port_name
from mesh.snapshot.endpoints import is_socket_path
from model.commands import CommandType
from model.errors import RpcError
from model.kinds import CHECK_STATUSES, CONNECT_PROXY, CRITICAL
from model.names import NodeName, ServiceName
from model.namespaces import ANY_NAMESPACE, stored
from model.store.row_keys import instance_key
from model.structs.catalog import (
    VIRTUAL_TAG,
    CheckServiceNode,
    Node,
    NodeService,
    PeeringServiceMeta,
    ServiceAddress,
    ServiceRef,
)
from model.structs.catalog_rpc import DeregisterRequest, RegisterRequest
from server.endpoints.discovery.registration import modifies_node, prepare_registration
from server.endpoints.peering.exports import PROXY_SUFFIX
from server.state.catalog import Catalog

MAX_INSTANCES = 10_000
"""Maximum instances of one service."""
MAX_SERVICES = 10_000
"""Maximum services that a peer may export to us."""
MAX_NAMESPACES = 10_000
"""Maximum namespaces of a peer, including those that it no longer exports from: their tables stay until a restart."""
CHUNK_SIZE = 500
"""Instances compared per loop iteration."""
MAX_PORT = MAX_WEIGHT = 65535
MAX_SERVER_NAME = 255
Change = tuple[CommandType, RegisterRequest | DeregisterRequest]


class InvalidExport(Exception):
    """A peer's export is invalid; the message gives the reason."""


def identify_service(name: str, rows: Sequence[CheckServiceNode]) -> ServiceRef | None:
    """Return the service whose instances a peer sent under a name; None if there are none. Raises InvalidExport."""
    if not rows:
        return None
    first = rows[0].service or NodeService()
    for service in parse_stream_name(name):
        if _is_instance_of(first, service):
            return service
    raise InvalidExport(f"the peer sent data for {name} that belongs to another service")


def _is_instance_of(instance: NodeService, service: ServiceRef) -> bool:
    """The catalog finds a service regardless of case, so its instances may differ in their spelling."""
    return (
        ServiceName(instance.service) == ServiceName(service.name) and stored(instance.namespace) == service.namespace
    )


def find_wan_address(node: Node, gateway: NodeService) -> tuple[str, int]:
    """Return the address and port at which other clusters reach a mesh gateway."""
    wan = (gateway.tagged_addresses or {}).get("wan")
    if wan is not None and wan.address:
        return wan.address, wan.port or gateway.port
    return gateway.address or (node.tagged_addresses or {}).get("wan") or node.address, gateway.port


def diff_service(
    catalog: Catalog,
    peer: str,
    name: str,
    rows: Sequence[CheckServiceNode],
    has_namespaces: bool = False,
    on_invalid: Callable[[InvalidExport], None] = lambda error: None,
) -> Iterator[Change | None]:
    """Yield the changes that make a peer's catalog match its export of one service, or of the proxies in front of it.

    `name` is the one on the stream, and `has_namespaces` says whether both clusters have them. It yields None from time
    to time, so that other tasks can run even if nothing changes. Raises InvalidExport.

    An invalid instance counts as absent, and is reported to `on_invalid`: it must not keep the others from changing.
    """
    if len(rows) > MAX_INSTANCES:
        raise InvalidExport(f"{name} has more than {MAX_INSTANCES} instances")
    identified = identify_service(name, rows)
    if len(catalog.others) >= MAX_NAMESPACES and identified and identified.namespace not in ("", *catalog.others):
        raise InvalidExport(f"the peer has sent services of more than {MAX_NAMESPACES} namespaces")
    for service in (identified,) if identified is not None else parse_stream_name(name):
        exported = set()
        for number, row in enumerate(rows, 1):
            if number % CHUNK_SIZE == 0:
                yield None
            try:
                request = _without_conflicting_id(catalog, _registration(peer, service, row, has_namespaces))
            except InvalidExport as error:
                on_invalid(error)
                continue
            assert request.service is not None
            exported.add(instance_key(request.node, request.service.id))
            if _is_changed(catalog, request):
                yield CommandType.REGISTER, request
                yield from _remove_other_checks(catalog, request)
        for instance in catalog.within(service.namespace).service_instances(service.name)[0]:
            if instance_key(instance.node, instance.service.id) not in exported:
                yield _removal(peer, instance.node, instance.service)


def _without_conflicting_id(catalog: Catalog, request: RegisterRequest) -> RegisterRequest:
    """Leave out a node's ID while the catalog has another for it, or has it for another node: it would refuse that."""
    node = catalog.node(request.node)
    holders = {NodeName(holder.node) for holder in catalog.nodes_with_id(request.id)} if request.id else set()
    if holders - {NodeName(request.node)} or (node is not None and node.id not in ("", request.id)):
        return msgspec.structs.replace(request, id="")
    return request


def lacks_node_ids(catalog: Catalog, rows: Iterable[CheckServiceNode]) -> bool:
    """Return whether one of the exported nodes was imported without its ID, because of a conflict."""
    imported = (catalog.node(row.node.node) for row in rows if row.node is not None and row.node.id)
    return any(node is not None and not node.id for node in imported)


def _remove_other_checks(catalog: Catalog, request: RegisterRequest) -> Iterator[Change]:
    """Yield the removals of an instance's checks that its registration lacks."""
    assert request.service is not None
    namespace, kept = request.service.namespace, {check.check_id for check in request.checks or ()}
    for check in catalog.within(namespace).instance_checks(request.node, request.service.id):
        if check.check_id not in kept:
            removal = DeregisterRequest(
                node=request.node, check_id=check.check_id, peer_name=request.peer_name, namespace=namespace
            )
            yield CommandType.DEREGISTER, removal


def _removal(peer: str, node: str, service: NodeService) -> Change:
    request = DeregisterRequest(node=node, service_id=service.id, peer_name=peer, namespace=service.namespace)
    return CommandType.DEREGISTER, request


def is_exported(name: str, services: Container[str]) -> bool:
    """Return whether a service, or the service behind proxies of that name, is in `services`."""
    return name in services or name.removesuffix(PROXY_SUFFIX) in services


def remove_all_but(catalog: Catalog, peer: str, names: Iterable[str]) -> Iterator[Change]:
    """Yield the removals of all instances but those of the services with these names on the stream."""
    exported = {
        (ServiceName(service.name + suffix), service.namespace)
        for name in names
        for service in parse_stream_name(name)
        for suffix in ("", PROXY_SUFFIX)
    }
    for instance in catalog.within(ANY_NAMESPACE).all_instances()[0]:
        if (ServiceName(instance.service.service), instance.service.namespace) not in exported:
            yield _removal(peer, instance.node, instance.service)


def remove_empty_nodes(catalog: Catalog, peer: str) -> Iterator[Change]:
    """Yield the removals of nodes without services."""
    all_namespaces = catalog.within(ANY_NAMESPACE)
    for node in catalog.nodes.rows():
        if not all_namespaces.has_instances_on(node.node):
            yield CommandType.DEREGISTER, DeregisterRequest(node=node.node, peer_name=peer)


def _registration(peer: str, exported: ServiceRef, row: CheckServiceNode, has_namespaces: bool) -> RegisterRequest:
    node, service, name, namespace = row.node, row.service, exported.name, exported.namespace
    is_proxy = service is not None and service.kind == CONNECT_PROXY
    if node is None or service is None or not _is_instance_of(service, exported):
        raise InvalidExport(f"the peer sent data for {name} that belongs to another service")
    if service.kind not in ("", CONNECT_PROXY) or (
        is_proxy and service.proxy.destination_service_name != name.removesuffix(PROXY_SUFFIX)
    ):
        raise InvalidExport(f"the peer says that {name} is a {service.kind}")
    # These go to our proxies unchanged, and an Envoy rejects all instances if one is invalid.
    node, service = _without_unusable_addresses(node, service)
    if not 0 <= service.port <= MAX_PORT:
        raise InvalidExport(f"the peer says that {name} has a port that does not exist")
    if is_socket_path(node.address) or is_socket_path(service.address):
        raise InvalidExport(f"the peer says that {name} is at a socket, which would be one of our own hosts")
    meta = service.connect.peer_meta or PeeringServiceMeta()
    if not all(item.isprintable() and len(item.encode()) <= MAX_SERVER_NAME for item in meta.sni or ()):
        raise InvalidExport(f"the peer says that {name} has a server name that is invalid")
    ports = meta.ports or []
    if len(ports) > MAX_PORTS or not all(is_port_name(item.name) and 0 < item.port <= MAX_PORT for item in ports):
        raise InvalidExport(f"the peer says that {name} has invalid named ports")
    weights = service.weights
    if weights is not None and not (0 <= weights.passing <= MAX_WEIGHT and 0 <= weights.warning <= MAX_WEIGHT):
        raise InvalidExport(f"the peer says that {name} has a weight that is not from 0 to {MAX_WEIGHT}")
    checks = [
        msgspec.structs.replace(
            item,
            node=node.node,
            namespace=namespace,
            status=item.status if item.status in CHECK_STATUSES else CRITICAL,  # Consul also sends "maintenance".
            create_index=0,
            modify_index=0,
        )
        for item in row.checks or ()
    ]
    address, port = find_wan_address(node, service) if is_proxy else (service.address, service.port)
    connect = service.connect
    if has_namespaces and connect.peer_meta is not None:
        connect = msgspec.structs.replace(connect, peer_meta=msgspec.structs.replace(meta, has_namespaces=True))
    # Socket paths would refer to our own hosts, and virtual addresses are assigned by us.
    service = msgspec.structs.replace(
        service,
        address=address,
        port=port,
        connect=connect,
        namespace=namespace,
        socket_path="",
        tagged_addresses=_peer_tagged_addresses(service),
        create_index=0,
        modify_index=0,
    )
    raw_request = RegisterRequest(
        id=node.id,
        node=node.node,
        address=node.address,
        tagged_addresses=node.tagged_addresses,
        node_meta=node.meta,
        service=service,
        checks=checks,
    )
    try:
        request = prepare_registration(raw_request, node.datacenter)
    except RpcError as error:
        raise InvalidExport(error.text) from None
    assert request.service is not None
    if any(check.service_id != request.service.id for check in request.checks or ()):
        raise InvalidExport(f"the peer sent data for {name} that belongs to another service")
    return msgspec.structs.replace(
        request,
        peer_name=peer,
        service=msgspec.structs.replace(request.service, peer_name=peer),
        checks=[msgspec.structs.replace(check, peer_name=peer) for check in request.checks or ()] or None,
    )


def _without_unusable_addresses(node: Node, service: NodeService) -> tuple[Node, NodeService]:
    """Leave out the tagged addresses that are sockets, or have a port that does not exist."""
    of_node = {tag: address for tag, address in (node.tagged_addresses or {}).items() if not is_socket_path(address)}
    of_service = {
        tag: item
        for tag, item in (service.tagged_addresses or {}).items()
        if not is_socket_path(item.address) and 0 <= item.port <= MAX_PORT
    }
    return (
        msgspec.structs.replace(node, tagged_addresses=of_node or None),
        msgspec.structs.replace(service, tagged_addresses=of_service or None),
    )


def _peer_tagged_addresses(service: NodeService) -> dict[str, ServiceAddress] | None:
    """Return the tagged addresses that a peer may set: all but the one that the catalog adds."""
    addresses = {tag: address for tag, address in (service.tagged_addresses or {}).items() if tag != VIRTUAL_TAG}
    return addresses or None


def _is_changed(catalog: Catalog, request: RegisterRequest) -> bool:
    """Return whether a registration changes the catalog, or gives an instance the virtual address that it lacks."""
    assert request.service is not None
    tables = catalog.within(request.service.namespace)
    node, instance = catalog.node(request.node), tables.instance(request.node, request.service.id)
    if node is None or instance is None or modifies_node(node, request) or catalog.lacks_virtual_ip(instance.service):
        return True
    old = msgspec.structs.replace(
        instance.service, tagged_addresses=_peer_tagged_addresses(instance.service), create_index=0, modify_index=0
    )
    checks = {check.check_id: check.status for check in tables.instance_checks(node.node, old.id)}
    return old != request.service or checks != {check.check_id: check.status for check in request.checks or ()}
