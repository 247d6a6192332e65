"""Catalog: registration of nodes, services and checks, and queries for them."""

from collections.abc import Callable

import msgspec

from model.commands import CommandType
from model.errors import RpcError
from model.go.ip import is_same_ip
from model.store.watches import Watch
from model.structs.base import Empty, Meta
from model.structs.catalog import (
    Node,
    NodeService,
    NodeServiceList,
    NodeServices,
    ServiceNode,
    ServiceRef,
)
from model.structs.catalog_rpc import (
    DatacentersRequest,
    DCSpecificRequest,
    DeregisterRequest,
    IndexedGatewayServices,
    IndexedNodes,
    IndexedNodeServiceList,
    IndexedNodeServices,
    IndexedServiceList,
    IndexedServiceNodes,
    IndexedServices,
    NodeSpecificRequest,
    RegisterRequest,
    ServiceSpecificRequest,
)
from server.endpoints.discovery.catalog_rights import (
    require_check_write,
    require_node_write,
    require_service_write,
    stored_node_name,
)
from server.endpoints.discovery.registration import check_metadata, modifies_node, prepare_registration
from server.endpoints.kv.session_checks import require_known_check
from server.endpoints.mesh.gateways import connect_instances, services_behind
from server.query.authorizer import Authorizer, authorizer
from server.query.context import Context
from server.query.reads import Refusal
from server.query.registry import local, read, write
from server.query.selection import (
    Selection,
    instance_read_check,
    matches_meta,
    matches_tags,
    node_matches_meta,
    requested_tags,
    rows_with_central_defaults,
    with_central_defaults,
)
from server.query.writes import propose
from server.state.catalog_tables import Instance, flatten, tags_by_name
from server.state.store import Store


@write("Catalog.Register")
async def register(context: Context, args: RegisterRequest) -> Empty:
    """Register a node with its services and checks."""
    authz = authorizer(context, args)
    request = prepare_registration(args, context.datacenter)
    if request.service is not None:
        try:
            check_metadata(request.node, request.service)
        except RpcError as error:
            raise error.prefixed("failed inserting service: ") from None
    await (
        context.wait_until_reconciled()
    )  # Otherwise an early agent would create a node without serfHealth, which sessions need.
    store = context.fsm.store
    if request.service is not None:
        require_service_write(store, authz, args.node, request.service)
    if modifies_node(store.catalog.node(args.node), request):
        require_node_write(store, authz, args.node, args.id)
    for check in request.checks or ():
        require_known_check(context, check)
        require_check_write(store, authz, check, request.service)
    await propose(context, CommandType.REGISTER, request)
    return Empty()


@write("Catalog.Deregister")
async def deregister(context: Context, args: DeregisterRequest) -> Empty:
    """Deregister a node, a service or a check."""
    authz = authorizer(context, args)
    if not args.node:
        raise RpcError("Must provide node")
    if args.peer_name:
        raise RpcError("cannot deregister requests with PeerName in them")
    if not authz.allows_all:
        _check_deregister_rights(context.fsm.store, args, authz)
    await propose(context, CommandType.DEREGISTER, msgspec.structs.replace(args, token=""))
    return Empty()


def _check_deregister_rights(store: Store, args: DeregisterRequest, authz: Authorizer) -> None:
    node = stored_node_name(store, args.node)
    if authz.allowed("node", "write", node):
        return
    service_id = args.service_id
    if not service_id and args.check_id:
        check = store.catalog.check(args.node, args.check_id)
        if check is None:
            raise RpcError(f"Unknown check ID '{args.check_id}'")
        service_id = check.service_id
    if not service_id:
        require_node_write(store, authz, args.node, "", is_removal=True)
        return
    instance = store.catalog.instance(args.node, service_id)
    if instance is None:
        raise RpcError(f"Unknown service ID '{service_id}'")
    authz.require("service", "write", instance.service.service)


@local("Catalog.ListDatacenters")
async def list_datacenters(context: Context, args: DatacentersRequest) -> list[str]:
    """Return all known datacenters, nearest first."""
    return context.datacenters()


@read("Catalog.ListNodes")
def list_nodes(context: Context, args: DCSpecificRequest, watch: Watch | None) -> Selection:
    """Return all nodes."""
    store, authz = context.fsm.store, authorizer(context, args)
    rows, index = store.catalog.for_peer(args.peer_name).list_nodes(watch)
    return Selection(
        authz,
        rows,
        lambda node: authz.node_read(node.node),
        lambda nodes, hidden: IndexedNodes(nodes=nodes, index=index, results_filtered_by_acls=hidden),
        is_requested=lambda node: matches_meta(node.meta, args.node_meta_filters),
        kind=Node,
        expression=args.filter,
        near=args.source,
        node_of=lambda node: str(node.node),
    )


@read("Catalog.ListServices")
def list_services(context: Context, args: DCSpecificRequest, watch: Watch | None) -> Selection:
    """Return the service names with their tags."""
    catalog, authz = context.fsm.store.catalog.for_peer(args.peer_name), authorizer(context, args)

    def reply(services: dict[str, list[str]], hidden: bool) -> IndexedServices:
        visible: dict[str, list[str] | None] = {name: list(tags) for name, tags in services.items()}
        return IndexedServices(services=visible, index=index, results_filtered_by_acls=hidden)

    if not args.node_meta_filters and not args.filter:
        services, index = catalog.service_names(watch)
        return Selection(
            authz,
            [*services.items()],
            lambda item: authz.service_read(item[0]),
            lambda visible, hidden: reply(dict(visible), hidden),
        )
    instances, index = catalog.all_instances(watch)

    def may_see(row: Instance) -> bool:
        # Node filters apply only to nodes that the token may read.
        return authz.service_read(row.service.service) and (not args.node_meta_filters or authz.node_read(row.node))

    def to_service_nodes(selected: list[Instance]) -> list[ServiceNode]:
        # Hide nodes that the token may not read from filter expressions.
        nodes = [catalog.node(row.node) if authz.node_read(row.node) else None for row in selected]
        return [flatten(node or Node(), row.service) for node, row in zip(nodes, selected, strict=True)]

    return Selection(
        authz,
        instances,
        may_see,
        lambda selected, hidden: reply(
            tags_by_name((item.service_name, item.service_tags) for item in selected), hidden
        ),
        is_requested=lambda row: node_matches_meta(catalog, row.node, args.node_meta_filters),
        convert=to_service_nodes,
        kind=ServiceNode,
        expression=args.filter,
    )


@read("Catalog.ServiceList")
def service_list(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedServiceList:
    """Return the service names without tags."""
    store, authz = context.fsm.store, authorizer(context, args)
    services, index = store.catalog.for_peer(args.peer_name).service_names(watch)
    seen = [ServiceRef(name=name) for name in services if authz.service_read(name)]
    return IndexedServiceList(services=seen, index=index, results_filtered_by_acls=len(seen) < len(services))


@read("Catalog.ServiceNodes")
def service_nodes(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> Selection | Refusal:
    """Return the instances of a service, or of its proxies."""
    store, authz = context.fsm.store, authorizer(context, args)
    if not args.service_name and not args.service_address:
        raise RpcError("Must provide service name")
    catalog = store.catalog.for_peer(args.peer_name)
    rows: list[Instance]
    if args.connect and not authz.service_read(args.service_name):
        return Refusal(IndexedServiceNodes(service_nodes=[]))
    if args.connect:
        rows, index = connect_instances(store, args.service_name, watch, args.peer_name)
    elif args.service_name:
        rows, index = catalog.service_instances(args.service_name, watch)
    else:
        rows, index = catalog.all_instances(watch)
    if args.merge_central_config:
        index = max(index, store.config_entries.index)
    tags = [] if args.connect else requested_tags(args)

    def is_requested(row: Instance) -> bool:
        node = catalog.node(row.node)
        if (
            node is None
            or not matches_tags(row.service.tags, tags)
            or not matches_meta(node.meta, args.node_meta_filters)
        ):
            return False
        return not args.service_address or is_same_ip(args.service_address, row.service.address or node.address)

    def to_service_nodes(selected: list[Instance]) -> list[ServiceNode]:
        if args.merge_central_config:
            selected = rows_with_central_defaults(store, selected, watch)
        nodes = [catalog.node(row.node) for row in selected]
        return [flatten(node, row.service) for node, row in zip(nodes, selected, strict=True) if node is not None]

    return Selection(
        authz,
        rows,
        instance_read_check(authz),
        lambda selected, hidden: IndexedServiceNodes(
            service_nodes=selected, index=index, results_filtered_by_acls=hidden
        ),
        is_requested=is_requested,
        convert=to_service_nodes,
        kind=ServiceNode,
        expression=args.filter,
        near=args.source,
        node_of=lambda row: str(row.node),
        hides_name=bool(args.service_name) and not authz.service_read(args.service_name),
    )


def _select_node_services(
    context: Context,
    args: NodeSpecificRequest,
    watch: Watch | None,
    reply: Callable[[Node | None, list[NodeService], int, bool], Meta],
) -> Selection:
    """Select the services of a node; `reply` also gets the node, the index and whether something is hidden."""
    if not args.node:
        raise RpcError("Must provide node")
    store, authz = context.fsm.store, authorizer(context, args)
    node, services, index = store.catalog.for_peer(args.peer_name).node_services(args.node, watch)
    if args.merge_central_config:
        index = max(index, store.config_entries.index)
    # Treat a missing node like a hidden one: the response must not reveal which nodes exist.
    hidden_node = not authz.node_read(node.node if node is not None else args.node)

    def add_defaults(selected: list[NodeService]) -> list[NodeService]:
        return [with_central_defaults(store, row, watch) for row in selected] if args.merge_central_config else selected

    return Selection(
        authz,
        [] if hidden_node else services,
        lambda service: authz.service_read(service.service),
        lambda selected, hidden: reply(None if hidden_node else node, selected, index, hidden),
        convert=add_defaults,
        kind=NodeService,
        expression=args.filter,
        hides_name=hidden_node,
    )


@read("Catalog.NodeServices")
def node_services(context: Context, args: NodeSpecificRequest, watch: Watch | None) -> Selection:
    """Return a node with its services by ID."""

    def reply(node: Node | None, services: list[NodeService], index: int, hidden: bool) -> IndexedNodeServices:
        result = (
            NodeServices(node=node, services={service.id: service for service in services})
            if node is not None
            else None
        )
        return IndexedNodeServices(node_services=result, index=index, results_filtered_by_acls=hidden)

    return _select_node_services(context, args, watch, reply)


@read("Catalog.NodeServiceList")
def node_service_list(context: Context, args: NodeSpecificRequest, watch: Watch | None) -> Selection:
    """Return a node with its services as a list."""

    def reply(node: Node | None, services: list[NodeService], index: int, hidden: bool) -> IndexedNodeServiceList:
        result = NodeServiceList(node=node, services=services if services or args.filter else None)
        return IndexedNodeServiceList(node_services=result, index=index, results_filtered_by_acls=hidden)

    return _select_node_services(context, args, watch, reply)


@read("Catalog.GatewayServices")
def gateway_services(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedGatewayServices:
    """Return the services behind a gateway."""
    store, authz = context.fsm.store, authorizer(context, args)
    if not args.service_name:
        raise RpcError("Must provide gateway name")
    authz.require("service", "read", args.service_name)
    rows, index = services_behind(store, args.service_name, watch)
    seen = [row for row in rows if authz.service_read(row.service.name)]
    return IndexedGatewayServices(services=seen, index=index, results_filtered_by_acls=len(seen) < len(rows))


@read("Catalog.VirtualIPForService")
def virtual_ip(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> str:
    """Return the virtual address of a service, or ""."""
    store, authz = context.fsm.store, authorizer(context, args)
    authz.require("service", "read", args.service_name)
    return store.virtual_ips.address(args.service_name, watch, args.peer_name)
