"""Internal: calls of the UI and of agents beyond the public services."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import msgspec

from gossip.wire import GossipError
from mesh.explain.facts import MAX_AGENTS, PROXY_QUERY, ProxyQuery
from model.codec.wire import pack
from model.errors import PermissionDenied, RpcError
from model.kinds import CRITICAL, LINKING_KINDS, PASSING, WARNING
from model.names import NodeName
from model.store.watches import Watch
from model.structs.base import Meta
from model.structs.catalog import CheckServiceNode, GatewayService, Node, NodeInfo, ServiceRef
from model.structs.catalog_rpc import (
    CatalogSummary,
    DCSpecificRequest,
    EventFireRequest,
    EventFireResponse,
    HealthSummary,
    IndexedNodeDump,
    IndexedNodesWithGateways,
    NodeSpecificRequest,
    ProxyReportsRequest,
    ProxyReportsResponse,
    ServiceDumpRequest,
)
from server.endpoints.mesh.gateways import services_behind
from server.query.authorizer import Authorizer, authorizer, scope
from server.query.context import Context
from server.query.registry import local, read
from server.query.selection import Selection, can_read_check, instance_read_check, may_hide_services, open_catalog
from server.state.catalog_tables import CatalogTables, Instance


def _node_info(catalog: CatalogTables, node: Node, authz: Authorizer) -> tuple[NodeInfo, bool]:
    """Return a node with its services and checks, and whether the token hid some of them."""
    services = [row.service for row in catalog.instances_on(node.node)]
    checks = catalog.checks_on(node.node)
    hidden = False
    if not authz.allows_all:
        all_rows = len(services) + len(checks)
        services = [service for service in services if authz.within(service.namespace).service_read(service.service)]
        checks = [check for check in checks if can_read_check(authz, check)]
        hidden = len(services) + len(checks) < all_rows or may_hide_services(catalog, authz)
    info = NodeInfo(
        id=node.id,
        node=node.node,
        peer_name=node.peer_name,
        address=node.address,
        tagged_addresses=node.tagged_addresses,
        meta=node.meta,
        services=services,
        checks=checks,
    )
    return info, hidden


@read("Internal.NodeInfo")
def node_info(context: Context, args: NodeSpecificRequest, watch: Watch | None) -> IndexedNodeDump:
    """Return one node with its services and checks."""
    catalog, authz = open_catalog(context, args, watch)
    node, _, index = catalog.node_services(args.node, watch)
    index = index or catalog.node_index(NodeName(args.node))
    if not authz.node_read(node.node if node is not None else args.node):
        return IndexedNodeDump(index=index, results_filtered_by_acls=True)
    if node is None:
        return IndexedNodeDump(index=index)
    info, hidden = _node_info(catalog, node, authz)
    return IndexedNodeDump(dump=[info], index=index, results_filtered_by_acls=hidden)


def _with_imports(
    context: Context, watch: Watch | None, select: Callable[[str], Selection], field: str, imported_field: str
) -> Selection:
    """Return the selection for the peer "", whose reply also has the rows in `field` of all peers' replies."""
    store = context.fsm.store
    peerings, index = store.peerings.list_all(watch)
    own, imports = select(""), [select(peering.name) for peering in peerings]

    def reply(rows: list[Any], hidden: bool) -> Meta:
        result, others = own.reply(rows, hidden), [selection.build_reply(store) for selection in imports]
        imported = {imported_field: [row for other in others for row in getattr(other, field)] or None}
        return msgspec.structs.replace(
            result, index=max(index, *(item.index for item in (result, *others))), **imported
        )

    return own._replace(reply=reply)


@read("Internal.NodeDump")
def node_dump(context: Context, args: DCSpecificRequest, watch: Watch | None) -> Selection:
    """Return all nodes, including the imported ones, with their services and checks."""
    return _with_imports(context, watch, partial(_select_nodes, context, args, watch), "dump", "imported_dump")


def _select_nodes(context: Context, args: DCSpecificRequest, watch: Watch | None, peer: str) -> Selection:
    catalog, authz = open_catalog(context, msgspec.structs.replace(args, peer_name=peer), watch)
    _, index = catalog.all_instances(watch)
    some_hidden = False

    def to_node_infos(nodes: list[Node]) -> list[NodeInfo]:
        nonlocal some_hidden
        infos = [_node_info(catalog, node, authz) for node in nodes]
        some_hidden = any(hidden for _, hidden in infos)
        return [info for info, _ in infos]

    return Selection(
        authz,
        catalog.nodes.rows(),
        lambda node: authz.node_read(node.node),
        lambda dump, hidden: IndexedNodeDump(dump=dump, index=index, results_filtered_by_acls=hidden or some_hidden),
        convert=to_node_infos,
        kind=NodeInfo,
        expression=args.filter,
    )


@read("Internal.ServiceDump")
def service_dump(context: Context, args: ServiceDumpRequest, watch: Watch | None) -> Selection:
    """Return all instances, or those of one kind or peer, with their nodes and checks."""
    select = partial(_select_instances, context, args, watch)
    if args.use_service_kind or args.peer_name:
        return select(args.peer_name)
    return _with_imports(context, watch, select, "nodes", "imported_nodes")


def _select_instances(context: Context, args: ServiceDumpRequest, watch: Watch | None, peer: str) -> Selection:
    args = msgspec.structs.replace(args, peer_name=peer)
    store, (catalog, authz) = context.fsm.store, open_catalog(context, args, watch)
    if args.use_service_kind:
        rows, index = catalog.instances_of_kind(args.service_kind, watch)
    else:
        rows, index = catalog.all_instances(watch)

    def to_rows(selected: list[Instance]) -> list[CheckServiceNode]:
        selected.sort(key=lambda row: (row.service.namespace, row.service.service, row.node, row.service.id))
        return catalog.with_checks(selected)

    def reply(seen: list[CheckServiceNode], hidden: bool) -> IndexedNodesWithGateways:
        if args.use_service_kind or args.peer_name:
            return IndexedNodesWithGateways(nodes=seen, index=index, results_filtered_by_acls=hidden)
        gateways: list[GatewayService] = []
        services = (row.service for row in seen if row.service and row.service.kind in LINKING_KINDS)
        for gateway in dict.fromkeys(ServiceRef(service.service, service.namespace) for service in services):
            links, _ = services_behind(store, gateway, watch)
            gateways += [link for link in links if authz.within(link.service.namespace).service_read(link.service.name)]
        return IndexedNodesWithGateways(
            nodes=seen,
            gateways=gateways,
            index=max(index, store.gateways.index_in(catalog.namespace, watch)),
            results_filtered_by_acls=hidden,
        )

    return Selection(
        authz,
        rows,
        instance_read_check(catalog, authz),
        reply,
        convert=to_rows,
        kind=CheckServiceNode,
        expression=args.filter,
        hides_name=may_hide_services(catalog, authz),
    )


@read("Internal.CatalogOverview")
def catalog_overview(context: Context, args: DCSpecificRequest, watch: Watch | None) -> CatalogSummary:
    """Return counts of nodes, services and checks by health."""
    if not authorizer(context, args).allowed("operator", "read"):
        raise PermissionDenied("token with AccessorID '' lacks permission 'operator:read'")
    catalog = context.fsm.store.catalog.within(scope(context, args, args.namespace, may_be_any=True).namespace)
    nodes = [_worst_status(check.status for check in catalog.instance_checks(node.node, "")) for node in catalog.nodes]
    services: dict[str, list[str]] = {}
    for instance in catalog.with_checks(catalog.all_instances()[0]):
        if instance.service is not None:
            worst = _worst_status(check.status for check in instance.checks or ())
            services.setdefault(instance.service.service, []).append(worst)
    checks: dict[str, list[str]] = {}
    for check in catalog.checks_in_state("any")[0]:
        checks.setdefault(check.name, []).append(check.status)
    return CatalogSummary(
        nodes=[_summary("", nodes)] if nodes else None,
        services=[_summary(name, services[name]) for name in sorted(services)],
        checks=[_summary(name, checks[name]) for name in sorted(checks)],
    )


def _worst_status(statuses: Iterable[str]) -> str:
    seen = set(statuses)
    return next((status for status in (CRITICAL, WARNING) if status in seen), PASSING)


def _summary(name: str, statuses: list[str]) -> HealthSummary:
    return HealthSummary(
        name=name,
        total=len(statuses),
        passing=statuses.count(PASSING),
        warning=statuses.count(WARNING),
        critical=statuses.count(CRITICAL),
    )


@local("Internal.ProxyReports")
async def proxy_reports(context: Context, args: ProxyReportsRequest) -> ProxyReportsResponse:
    """Query this datacenter's agents about the proxies of a service, for an agent in another gossip pool."""
    namespace, authz = scope(context, args, args.namespace)
    authz.require("service", "write", args.service)
    query = ProxyQuery(
        service=args.service, skip=args.skip, namespace=namespace, endpoints=args.endpoints, called=args.called
    )
    try:
        responses = await context.query(PROXY_QUERY, pack(query), (args.nodes or [])[:MAX_AGENTS])
    except GossipError as error:
        raise RpcError(str(error)) from None
    return ProxyReportsResponse(responses=[responses[name] for name in sorted(responses)])


@local("Internal.EventFire")
async def event_fire(context: Context, args: EventFireRequest) -> EventFireResponse:
    """Broadcast a user event."""
    if not args.name:
        raise RpcError("Must provide event name")
    authorizer(context, args).require("event", "write", args.name)
    await context.fire_event(args.name, args.payload or b"")
    return EventFireResponse(index=1, known_leader=context.raft.leader is not None)
