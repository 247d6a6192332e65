"""Operator.Usage: the numbers of nodes, services and instances."""

from collections.abc import Callable
from typing import TypeVar

import msgspec

from model.budget import charge
from model.namespaces import ANY_NAMESPACE, DEFAULT_PARTITION, spelled
from model.store.watches import Watch
from model.structs.operator import OperatorUsageRequest, ServiceUsage, Usage
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import read
from server.state.catalog_tables import CatalogTables

T = TypeVar("T")
_NAMESPACE_COST = 20
"""The cost of counting a namespace, charged to the event loop's budget."""


@read("Operator.Usage")
def usage(context: Context, args: OperatorUsageRequest, watch: Watch | None) -> Usage:
    """Return the numbers of this datacenter; once namespaces are enabled, also for each that has instances."""
    authorizer(context, args).require("operator", "read")
    store = context.fsm.store
    catalog = store.catalog
    _, services_index = catalog.service_names(watch)
    nodes, nodes_index = catalog.list_nodes(watch)
    counts = _count(catalog)
    if store.namespaces.enabled:
        _, services_index = catalog.within(ANY_NAMESPACE).all_instances(watch)
        charge(_NAMESPACE_COST * len(catalog.others))
        parts = (part for part in catalog.others.values() if part.instances)
        counts = _add_up({spelled(""): counts, **{part.namespace: _count(part) for part in parts}})
    return Usage(
        usage={context.datacenter: msgspec.structs.replace(counts, nodes=len(nodes))},
        index=max(services_index, nodes_index),
    )


def _count(catalog: CatalogTables) -> ServiceUsage:
    return ServiceUsage(
        services=catalog.service_count,
        service_instances=len(catalog.instances),
        connect_service_instances=catalog.count_mesh_instances(),
        billable_service_instances=catalog.count_billable_instances(),
    )


def _add_up(parts: dict[str, ServiceUsage]) -> ServiceUsage:
    """Return the totals of the namespaces, together with their parts in Consul Enterprise's form."""

    def by_namespace(field: Callable[[ServiceUsage], T]) -> dict[str, dict[str, T]]:
        return {DEFAULT_PARTITION: {name: field(parts[name]) for name in sorted(parts)}}

    rows, kinds = parts.values(), parts[spelled("")].connect_service_instances or ()
    return ServiceUsage(
        services=sum(row.services for row in rows),
        service_instances=sum(row.service_instances for row in rows),
        connect_service_instances={
            kind: sum((row.connect_service_instances or {})[kind] for row in rows) for kind in kinds
        },
        billable_service_instances=sum(row.billable_service_instances for row in rows),
        partition_namespace_services=by_namespace(lambda row: row.services),
        partition_namespace_service_instances=by_namespace(lambda row: row.service_instances),
        partition_namespace_connect_service_instances=by_namespace(lambda row: row.connect_service_instances or {}),
        partition_namespace_billable_service_instances=by_namespace(lambda row: row.billable_service_instances),
    )
