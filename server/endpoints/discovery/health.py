"""Health: checks, and the instances of a service together with their checks."""

from collections.abc import Mapping
from typing import cast

from mesh.services.unproxied_pods import is_unproxied
from model.catalog_rows import matches_tags, requested_tags
from model.errors import RpcError
from model.kinds import EntryKind
from model.names import ServiceName
from model.store.watches import Watch
from model.structs.catalog import CheckServiceNode, HealthCheck, ServiceRef
from model.structs.catalog_rpc import (
    ChecksInStateRequest,
    IndexedCheckServiceNodes,
    IndexedHealthChecks,
    NodeSpecificRequest,
    QuerySource,
    ServiceSpecificRequest,
)
from server.endpoints.discovery.health_filter import filter_by_health
from server.endpoints.discovery.sameness import default_group_index, find_in_group
from server.endpoints.mesh.gateways import api_gateway_instances, connect_instances, ingress_instances
from server.query.authorizer import Authorizer
from server.query.context import Context
from server.query.merged_proxies import central_defaults_index, rows_with_central_defaults
from server.query.reads import Refusal
from server.query.registry import read
from server.query.selection import (
    Selection,
    can_read_check,
    instance_read_check,
    may_hide_services,
    node_matches_meta,
    open_catalog,
)
from server.state.catalog_tables import CatalogTables, Instance


def _select_checks(
    catalog: CatalogTables,
    checks_and_index: tuple[list[HealthCheck], int],
    expression: str,
    meta: Mapping[str, str] | None,
    source: QuerySource,
    authz: Authorizer,
    hides_name: bool = False,
) -> Selection:
    """Select the checks that were requested and that the token may read."""
    checks, index = checks_and_index

    def may_see(check: HealthCheck) -> bool:
        return authz.node_read(check.node) and can_read_check(authz, check)

    return Selection(
        authz,
        checks,
        may_see,
        lambda rows, hidden: IndexedHealthChecks(health_checks=rows, index=index, results_filtered_by_acls=hidden),
        is_requested=lambda check: node_matches_meta(catalog, check.node, meta),
        kind=HealthCheck,
        expression=expression,
        near=source,
        node_of=lambda check: str(check.node),
        hides_name=hides_name or may_hide_services(catalog, authz),
    )


@read("Health.ChecksInState")
def checks_in_state(context: Context, args: ChecksInStateRequest, watch: Watch | None) -> Selection:
    """Return the checks with a status, or all for "any"."""
    catalog, authz = open_catalog(context, args, watch)
    checks, index = catalog.checks_in_state(args.state, watch)
    if args.node_meta_filters:  # Then a change of a node may change the result, too.
        index = max(index, catalog.list_nodes(watch)[1])
    return _select_checks(catalog, (checks, index), args.filter, args.node_meta_filters, args.source, authz)


@read("Health.NodeChecks")
def node_checks(context: Context, args: NodeSpecificRequest, watch: Watch | None) -> Selection:
    """Return the checks of a node and of its services."""
    catalog, authz = open_catalog(context, args, watch)
    checks_and_index = catalog.node_checks(args.node, watch)
    return _select_checks(
        catalog, checks_and_index, args.filter, None, QuerySource(), authz, not authz.node_read(args.node)
    )


@read("Health.ServiceChecks")
def service_checks(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> Selection:
    """Return the checks of a service's instances."""
    catalog, authz = open_catalog(context, args, watch)
    if not args.service_name:
        raise RpcError("Must provide service name")
    checks_and_index = catalog.service_checks(args.service_name, watch)
    hides_name = not authz.service_read(args.service_name)
    return _select_checks(
        catalog, checks_and_index, args.filter, args.node_meta_filters, args.source, authz, hides_name
    )


@read("Health.ServiceNodes")
def service_nodes(
    context: Context, args: ServiceSpecificRequest, watch: Watch | None
) -> Selection | Refusal | IndexedCheckServiceNodes:
    """Return the instances of a service (or its proxies) with all their checks."""
    if not args.sameness_group:
        return _select_instances(context, args, watch)
    open_catalog(context, args, watch, may_be_any=False)  # Rights first, and each namespace would need its own member.
    return find_in_group(context.fsm.store, args, watch, lambda member: _select_instances(context, member, watch))


def _select_instances(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> Selection | Refusal:
    store = context.fsm.store
    catalog, authz = open_catalog(context, args, watch, may_be_any=not (args.ingress or args.connect))
    if not args.service_name:
        raise RpcError("Must provide service name")
    if (args.ingress or args.connect) and not authz.service_read(args.service_name):
        return Refusal(IndexedCheckServiceNodes(nodes=[]))
    rows: list[Instance]
    group_index = 0
    if args.ingress and args.peer_name:
        # Peers export no gateways. The name is not folded: with capitals, the index is that of an unknown service.
        rows, index = [], catalog.service_index(cast(ServiceName, args.service_name))
    elif args.ingress:
        find_gateways = api_gateway_instances if args.service_kind == EntryKind.API_GATEWAY else ingress_instances
        rows, index = find_gateways(store, ServiceRef(args.service_name, catalog.namespace), watch)
    elif args.connect:
        rows, index = connect_instances(store, ServiceRef(args.service_name, catalog.namespace), watch, args.peer_name)
        if args.with_unproxied and not args.peer_name:
            own, changed = catalog.service_instances(args.service_name, watch)
            rows, index = [*rows, *(row for row in own if is_unproxied(row.service))], max(index, changed)
    else:
        rows, index = catalog.service_instances(args.service_name, watch)
        group_index = 0 if args.peer_name else default_group_index(store, watch)
        index = max(index, group_index)
    if args.merge_central_config:
        index = max(index, central_defaults_index(store, catalog.namespace, (row.service for row in rows)))
    tags = [] if args.ingress or args.connect else requested_tags(args)

    def to_rows(selected: list[Instance]) -> list[CheckServiceNode]:
        if args.merge_central_config:
            selected = rows_with_central_defaults(store, authz, selected, watch)
        return filter_by_health(args, catalog.with_checks(selected))

    return Selection(
        authz,
        rows,
        instance_read_check(catalog, authz),
        lambda selected, hidden: IndexedCheckServiceNodes(
            nodes=selected or ([] if hidden else None),
            has_default_group=group_index > 0,
            index=index,
            results_filtered_by_acls=hidden,
        ),
        is_requested=lambda row: (
            matches_tags(row.service.tags, tags) and node_matches_meta(catalog, row.node, args.node_meta_filters)
        ),
        convert=to_rows,
        kind=CheckServiceNode,
        expression=args.filter,
        near=args.source,
        node_of=lambda row: row.node.node,
        hides_name=not authz.service_read(args.service_name),
    )


def filter_visible(rows: list[CheckServiceNode], authz: Authorizer) -> list[CheckServiceNode]:
    """Return the instances that a token may read."""
    if authz.allows_all:
        return rows
    return [
        row
        for row in rows
        if row.node is not None
        and row.service is not None
        and authz.node_read(row.node.node)
        and authz.within(row.service.namespace).service_read(row.service.service)
    ]
