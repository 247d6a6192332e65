"""Catalog: registration of nodes, services and checks, and queries for them."""

from collections.abc import Callable

import msgspec

from model.catalog_rows import flatten, matches_meta, matches_tags, requested_tags
from model.commands import CommandType
from model.errors import RpcError
from model.go.ip import is_same_ip
from model.namespaces import ANY_NAMESPACE, Stored
from model.store.watches import Watch
from model.structs.base import Empty, Meta
from model.structs.catalog import Node, NodeService, NodeServiceList, NodeServices, ServiceNode, ServiceRef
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
from model.structs.txn import TxnRequest
from server.endpoints.discovery.catalog_rights import (
    require_check_write,
    require_node_write,
    require_service_write,
    require_some_write,
    stored_node_name,
)
from server.endpoints.discovery.registration import (
    check_metadata,
    keep_node_spelling,
    modifies_node,
    place_registration,
    plan_new_id,
    prepare_registration,
    validate_checks,
)
from server.endpoints.discovery.spellings import Spellings
from server.endpoints.kv.session_checks import require_known_check
from server.endpoints.mesh.gateways import connect_instances, services_behind
from server.query.authorizer import Authorizer, authorizer, scope
from server.query.context import Context
from server.query.imported_rows import rights_for_imports
from server.query.merged_proxies import (
    central_defaults_index,
    rows_with_central_defaults,
    services_with_central_defaults,
)
from server.query.reads import Refusal
from server.query.registry import local, read, write
from server.query.selection import (
    Selection,
    instance_read_check,
    may_hide_services,
    node_matches_meta,
    node_name,
    open_catalog,
)
from server.query.writes import propose
from server.state.catalog_tables import Instance, tags_by_name
from server.state.store import Store


@write("Catalog.Register")
async def register(context: Context, args: RegisterRequest) -> Empty:
    """Register a node with its services and checks."""
    authz = authorizer(context, args)
    request = prepare_registration(args, context.datacenter, context.fsm.store.namespaces.enabled)
    rows = [row for row in (request.service, *(request.checks or ())) if row is not None and row.namespace]
    if rows or request.namespace or authz.home:  # Otherwise all is in `default` already.
        request = place_registration(request, lambda named: scope(context, args, named).namespace)
    if request.service is not None:
        try:
            check_metadata(request.node, request.service)
        except RpcError as error:
            raise error.prefixed("failed inserting service: ") from None
    await (
        context.wait_until_reconciled()
    )  # Otherwise an early agent would create a node without serfHealth, which sessions need.
    store = context.fsm.store
    request = Spellings(store.catalog).resolve_registration(keep_node_spelling(store, request))
    if request.service is not None:
        require_service_write(store, authz, args.node, request.service)
    if modifies_node(store.catalog.node(args.node), request):
        require_node_write(store, authz, args.node, args.id)
    for check in request.checks or ():
        require_known_check(context, check)
        require_check_write(store, authz, check, request.service)
    for row in filter(None, (request.service, *(request.checks or ()))):
        store.namespaces.require_writable(row.namespace)
    instances = [Instance(request.node, request.service)] if request.service is not None else []
    if not request.skip_node_update and (ops := plan_new_id(store, request.node, request.id)):
        validate_checks(store, request)  # A refusal must come before the first of the two commands.
        await propose(context, CommandType.TXN, TxnRequest(ops=ops))
    await propose(context, CommandType.REGISTER, request, [*instances, *(request.checks or ())])
    return Empty()


@write("Catalog.Deregister")
async def deregister(context: Context, args: DeregisterRequest) -> Empty:
    """Deregister a node, a service or a check."""
    namespace, authz = scope(context, args, args.namespace)
    if not args.node:
        raise RpcError("Must provide node")
    if args.peer_name:
        raise RpcError("cannot deregister requests with PeerName in them")
    store = context.fsm.store
    args = Spellings(store.catalog).resolve_deregistration(args, namespace)
    if not args.service_id:
        namespace = store.catalog.namespace_of_check(args.node, args.check_id, namespace)
    request = msgspec.structs.replace(args, namespace=namespace, token="")
    if not authz.allows_all:
        _check_deregister_rights(store, args, namespace, require_some_write(authz, namespace))
    store.namespaces.require_writable(namespace)
    await propose(context, CommandType.DEREGISTER, request)
    return Empty()


def _check_deregister_rights(store: Store, args: DeregisterRequest, namespace: Stored, authz: Authorizer) -> None:
    node = stored_node_name(store, args.node)
    if authz.allowed("node", "write", node):
        return
    service_id = args.service_id
    if not service_id and args.check_id:
        check = store.catalog.find_check(args.node, args.check_id, namespace)
        if check is None:
            raise RpcError(f"Unknown check ID '{args.check_id}'")
        service_id = check.service_id
    if not service_id:
        require_node_write(store, authz, args.node, "")
        return
    instance = store.catalog.within(namespace).instance(args.node, service_id)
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
    catalog, authz = open_catalog(context, args, watch)
    rows, index = catalog.list_nodes(watch)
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
    catalog, authz = open_catalog(context, args, watch, may_be_any=False)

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
            hides_name=may_hide_services(catalog, authz),
        )
    instances = catalog.all_instances()[0]
    index = max(catalog.service_names(watch)[1], catalog.list_nodes(watch)[1])  # Checks do not affect the result.

    def may_see(row: Instance) -> bool:
        # Node filters apply only to nodes that the token may read.
        return authz.service_read(row.service.service) and (
            not args.node_meta_filters or authz.node_read(node_name(catalog, row))
        )

    def to_service_nodes(selected: list[Instance]) -> list[ServiceNode]:
        # Hide nodes that the token may not read from filter expressions.
        nodes = [catalog.node(row.node) if authz.node_read(node_name(catalog, row)) else None for row in selected]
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
        hides_name=may_hide_services(catalog, authz),
    )


@read("Catalog.ServiceList")
def service_list(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedServiceList:
    """Return the service names without tags."""
    catalog, authz = open_catalog(context, args, watch)
    services, index = catalog.service_refs(watch)
    seen = [service for service in services if authz.within(service.namespace).service_read(service.name)]
    hidden = len(seen) < len(services) or may_hide_services(catalog, authz)
    return IndexedServiceList(services=seen, index=index, results_filtered_by_acls=hidden)


@read("Catalog.ServiceNodes")
def service_nodes(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> Selection | Refusal:
    """Return the instances of a service, or of its proxies."""
    store, (catalog, authz) = context.fsm.store, open_catalog(context, args, watch, may_be_any=not args.connect)
    if not args.service_name and not args.service_address:
        raise RpcError("Must provide service name")
    rows: list[Instance]
    if args.connect and not authz.service_read(args.service_name):
        return Refusal(IndexedServiceNodes(service_nodes=[]))
    if args.connect:
        rows, index = connect_instances(store, ServiceRef(args.service_name, catalog.namespace), watch, args.peer_name)
    elif args.service_name:
        rows, index = catalog.instances_without_checks(args.service_name, watch)
    else:
        rows, index = catalog.all_instances(watch)
    if args.merge_central_config:
        index = max(index, central_defaults_index(store, catalog.namespace, (row.service for row in rows)))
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
            selected = rows_with_central_defaults(store, authz, selected, watch)
        nodes = [catalog.node(row.node) for row in selected]
        return [flatten(node, row.service) for node, row in zip(nodes, selected, strict=True) if node is not None]

    return Selection(
        authz,
        rows,
        instance_read_check(catalog, authz),
        lambda selected, hidden: IndexedServiceNodes(
            service_nodes=selected, index=index, results_filtered_by_acls=hidden
        ),
        is_requested=is_requested,
        convert=to_service_nodes,
        kind=ServiceNode,
        expression=args.filter,
        near=args.source,
        node_of=lambda row: str(row.node),
        hides_name=not authz.service_read(args.service_name)
        if args.service_name
        else may_hide_services(catalog, authz),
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
    store, (catalog, authz) = context.fsm.store, open_catalog(context, args, watch)
    node, services, index = catalog.node_without_checks(args.node, watch)
    if args.merge_central_config:
        index = max(index, central_defaults_index(store, catalog.namespace, services))
    # Treat a missing node like a hidden one: the response must not reveal which nodes exist.
    hidden_node = not authz.node_read(node.node if node is not None else args.node)

    def add_defaults(selected: list[NodeService]) -> list[NodeService]:
        return services_with_central_defaults(store, authz, selected, watch) if args.merge_central_config else selected

    return Selection(
        authz,
        [] if hidden_node else services,
        lambda service: authz.within(service.namespace).service_read(service.service),
        lambda selected, hidden: reply(None if hidden_node else node, selected, index, hidden),
        convert=add_defaults,
        kind=NodeService,
        expression=args.filter,
        hides_name=hidden_node or may_hide_services(catalog, authz),
    )


def _map_key(service: NodeService, args: NodeSpecificRequest) -> str:
    """Return a service's key among those of a node: its ID, which several namespaces may have."""
    return f"{service.namespace}/{service.id}" if service.namespace and args.namespace == ANY_NAMESPACE else service.id


@read("Catalog.NodeServices")
def node_services(context: Context, args: NodeSpecificRequest, watch: Watch | None) -> Selection:
    """Return a node with its services by ID."""

    def reply(node: Node | None, services: list[NodeService], index: int, hidden: bool) -> IndexedNodeServices:
        result = (
            NodeServices(node=node, services={_map_key(service, args): service for service in services})
            if node is not None
            else None
        )
        return IndexedNodeServices(node_services=result, index=index, results_filtered_by_acls=hidden)

    return _select_node_services(context, args, watch, reply)


@read("Catalog.NodeServiceList")
def node_service_list(context: Context, args: NodeSpecificRequest, watch: Watch | None) -> Selection:
    """Return a node with its services as a list."""

    def reply(node: Node | None, services: list[NodeService], index: int, hidden: bool) -> IndexedNodeServiceList:
        is_filtered = node is not None and (args.filter or hidden)
        result = NodeServiceList(node=node, services=services if services or is_filtered else None)
        return IndexedNodeServiceList(node_services=result, index=index, results_filtered_by_acls=hidden)

    return _select_node_services(context, args, watch, reply)


@read("Catalog.GatewayServices")
def gateway_services(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedGatewayServices:
    """Return the services behind a gateway."""
    namespace, authz = scope(context, args, args.namespace)
    if not args.service_name:
        raise RpcError("Must provide gateway name")
    authz.require("service", "read", args.service_name)
    rows, index = services_behind(context.fsm.store, ServiceRef(args.service_name, namespace), watch)
    seen = [row for row in rows if authz.within(row.service.namespace).service_read(row.service.name)]
    return IndexedGatewayServices(services=seen, index=index, results_filtered_by_acls=len(seen) < len(rows))


@read("Catalog.VirtualIPForService")
def virtual_ip(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> str:
    """Return the virtual address of a service, or ""."""
    namespace, authz = scope(context, args, args.namespace)
    if not args.peer_name:
        authz.require("service", "read", args.service_name)
    elif not rights_for_imports(context.fsm.store, authz, watch).service_read(args.service_name):
        authz.require_every("service", "read")
    return context.fsm.store.virtual_ips.address(args.service_name, watch, args.peer_name, namespace)
