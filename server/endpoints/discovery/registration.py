"""Validates registrations, and completes them before they go into the log."""

from collections.abc import Callable

import msgspec

from mesh.services.metadata import service_metadata_problem
from mesh.services.ports import with_default_port
from mesh.services.validation import service_problems
from model.errors import InvalidNamespace, RpcError
from model.go.text import go_quote
from model.go.weak_decode import format_errors
from model.kinds import SERF_HEALTH
from model.namespaces import Stored, spelled, stored
from model.structs.catalog import HealthCheck, HealthCheckDefinition, Node, NodeService, Weights, service_names
from model.structs.catalog_rpc import RegisterRequest
from model.structs.txn import TxnNodeOp, TxnOp
from model.uuids import uuid_problem
from server.state.store import Store

_ANY_ADDRESS = ("0.0.0.0", "::", "[::]")
_MAX_WEIGHT = 65535


def check_node(node: str, node_id: str) -> None:
    """Raise RpcError unless a node has a name, and its ID is empty or a UUID."""
    if not node:
        raise RpcError("Must provide node")
    if node_id and (problem := uuid_problem(node_id)):
        raise RpcError(f"Bad node ID: {problem}")


def prepare_registration(args: RegisterRequest, datacenter: str, has_namespaces: bool = False) -> RegisterRequest:
    """Return the request as it goes into the log. Raises RpcError naming what is missing or invalid."""
    check_node(args.node, "")
    if args.peer_name:
        raise RpcError("cannot register requests with PeerName in them")
    if not args.address and not args.skip_node_update:
        raise RpcError("Must provide address if SkipNodeUpdate is not set")
    check_node(args.node, args.id)
    service = prepare_service(args.service, has_namespaces) if args.service is not None else None
    checks = [*(args.checks or ()), *([args.check] if args.check is not None else ())]
    refuse_peer(service, *checks)
    prepared_checks = [_with_type(prepare_check(check, args.node)) for check in checks]
    return msgspec.structs.replace(
        args,
        service=service,
        check=None,
        checks=prepared_checks or None,
        datacenter=args.datacenter or datacenter,
        token="",
    )


def place_service(service: NodeService, named: str, find_namespace: Callable[[str], Stored]) -> NodeService:
    """Return a service in the namespace that it names, or else in that which its request has `named`.

    `find_namespace` returns the stored form of a named one, and raises RpcError.
    """
    namespace = find_namespace(service.namespace or named)
    return service if namespace == service.namespace else msgspec.structs.replace(service, namespace=namespace)


def place_check(check: HealthCheck, named: str, find_namespace: Callable[[str], Stored]) -> HealthCheck:
    """Do the same as `place_service` for a check. Those of a node itself are shared, and stored in `default`."""
    if not check.service_id and stored(check.namespace):
        raise InvalidNamespace(f"check {go_quote(check.check_id)} has no ServiceID, and nodes are in no namespace")
    namespace = find_namespace(check.namespace or named) if check.service_id else ""
    return check if namespace == check.namespace else msgspec.structs.replace(check, namespace=namespace)


def place_registration(request: RegisterRequest, find_namespace: Callable[[str], Stored]) -> RegisterRequest:
    """Return a prepared registration with its rows in their namespaces; a check is in that of its service."""
    service, named = request.service, request.namespace
    if service is not None:
        service = place_service(service, named, find_namespace)
    checks = [
        place_check(
            check,
            spelled(service.namespace) if service is not None and service.id == check.service_id else named,
            find_namespace,
        )
        for check in request.checks or ()
    ]
    return msgspec.structs.replace(request, service=service, checks=checks or None, namespace="")


def check_metadata(node: str, service: NodeService) -> None:
    """Raise RpcError unless the metadata of a service is valid. Imports from peers are not checked."""
    if problem := service_metadata_problem(service.kind, service.meta):
        raise RpcError(f"Invalid Service Meta for node {node} and serviceID {service.id}: {problem}")


def modifies_node(node: Node | None, request: RegisterRequest) -> bool:
    """Return whether a registration creates or modifies a node."""
    if node is None:
        return True
    if request.skip_node_update:
        return False
    if request.locality and request.locality != node.locality:
        return True
    return (node.id, node.node, node.address, node.tagged_addresses or {}, node.meta or {}) != (
        request.id,
        request.node,
        request.address,
        request.tagged_addresses or {},
        request.node_meta or {},
    )


def keep_node_spelling(store: Store, request: RegisterRequest) -> RegisterRequest:
    """Return a registration with the stored name of its node, if it would change nothing but the case of that name."""
    node = store.catalog.node(request.node)
    if node is None or node.node == request.node:
        return request
    respelled = msgspec.structs.replace(request, node=node.node)
    return request if modifies_node(node, respelled) else respelled


def plan_new_id(store: Store, name: str, node_id: str) -> list[TxnOp]:
    """Return the operations that give a node without an agent another ID; none for other nodes.

    The log lets such a node lose its ID and get an unused one, but not exchange it. A node that has the ID is being
    renamed, so it is deleted first.
    """
    node = store.catalog.node(name)
    if node is None or not node_id or node.id.lower() == node_id.lower():
        return []
    renamed = store.catalog.nodes_with_id(node_id)
    if not (node.id or renamed) or store.catalog.check(name, SERF_HEALTH) is not None:
        return []
    steps = (("cas", ""), ("set", node_id))
    return [
        *(TxnOp(node=TxnNodeOp(row, "delete-cas")) for row in renamed),
        *(TxnOp(node=TxnNodeOp(msgspec.structs.replace(node, id=new_id), verb)) for verb, new_id in steps),
    ]


def validate_checks(store: Store, request: RegisterRequest) -> None:
    """Raise the RpcError with which the log would refuse a check of a prepared registration."""
    service = request.service
    for check in request.checks or ():
        is_registered_now = service is not None and (service.id, service.namespace) == (
            check.service_id,
            check.namespace,
        )
        store.catalog.validate_check(
            request.node, msgspec.structs.replace(check, service_id="") if is_registered_now else check
        )


def refuse_peer(*parts: NodeService | HealthCheck | Node | None) -> None:
    """Raise RpcError for a row that claims to be imported: only the stream of a peering writes those."""
    if any(part is not None and part.peer_name for part in parts):
        raise RpcError("cannot register requests with PeerName in them")


def prepare_service(service: NodeService, has_namespaces: bool) -> NodeService:
    """Return a service as it is stored: with an ID and weights. Raises RpcError naming what is missing."""
    if not service.id and service.service:
        service = msgspec.structs.replace(service, id=service.service)
    if service.id and not service.service:
        raise RpcError("Must provide service name (Service.Service) when service ID is provided")
    if service.address in _ANY_ADDRESS:
        raise RpcError("Invalid service address")
    if not all(map(_is_utf8, service_names(service))):
        raise RpcError("Invalid service name: not UTF-8")  # Its callers' proxies would reject it.
    problems = service_problems(service, has_namespaces)
    if problems:
        raise RpcError(format_errors(problems))
    weights = service.weights
    if weights is None or not (1 <= weights.passing <= _MAX_WEIGHT and 0 <= weights.warning <= _MAX_WEIGHT):
        weights = Weights(passing=1, warning=1)
    return msgspec.structs.replace(with_default_port(service), weights=weights)


def _is_utf8(name: str) -> bool:
    """Return whether a name was valid UTF-8: other bytes are kept as halves of surrogate pairs."""
    return name.isascii() or not any("\ud800" <= letter <= "\udfff" for letter in name)


def prepare_check(check: HealthCheck, node: str) -> HealthCheck:
    """Return a check as it is stored: with an ID and its node, and without a negative limit for its output."""
    if check.definition.output_max_size < 0:  # Agents of Consul could not decode any response with this check.
        check = msgspec.structs.replace(check, definition=msgspec.structs.replace(check.definition, output_max_size=0))
    return msgspec.structs.replace(check, check_id=check.check_id or check.name, node=check.node or node)


def _with_type(check: HealthCheck) -> HealthCheck:
    return check if check.type else msgspec.structs.replace(check, type=check_type(check.definition))


def check_type(definition: HealthCheckDefinition) -> str:
    """Return the type of check that a definition describes, the first of several; "" when it describes none.

    Types that probe something need an interval, but a script does not.
    """
    repeats = definition.interval > 0
    kinds = {
        "grpc": repeats and definition.grpc,
        "http": repeats and definition.http,
        "ttl": definition.ttl > 0,
        "tcp": repeats and definition.tcp,
        "udp": repeats and definition.udp,
        "alias": definition.alias_node or definition.alias_service,
        "docker": repeats and definition.docker_container_id and definition.script_args,
        "script": definition.script_args,
        "h2ping": repeats and definition.h2ping,
        "os_service": repeats and definition.os_service,
    }
    return next((kind for kind, value in kinds.items() if value), "")
