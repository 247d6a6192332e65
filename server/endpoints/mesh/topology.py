"""Internal: the topology of the mesh for the UI: a service's upstreams and downstreams, and the services behind
a gateway.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import TypeVar

from mesh import topology
from mesh.chains import compile_chain, protocol_of
from mesh.intentions import EVERY_SERVICE, WILDCARD, destination_side, sort_key
from mesh.policies.calls import call_from
from mesh.policies.index import PolicyIndex
from mesh.policies.selection import EDGE_KINDS
from mesh.services.central_defaults import TRANSPARENT
from mesh.services.native import HTTP2_PROTOCOLS
from model.errors import RpcError
from model.kinds import CONNECT_PROXY, LINKING_KINDS, ROUTING_KINDS, EntryKind, ServiceKind
from model.names import SERVERS_SERVICE
from model.namespaces import ANY_NAMESPACE, Stored, stored
from model.store.watches import Watch
from model.structs.catalog import CheckServiceNode, NodeService, ServiceInfo, ServiceRef
from model.structs.catalog_rpc import (
    DCSpecificRequest,
    IndexedCheckServiceNodes,
    IndexedMeshCalls,
    IndexedPeeredServiceList,
    IndexedServiceDump,
    IndexedServiceTopology,
    MeshCall,
    PartitionSpecificRequest,
    ServiceSpecificRequest,
    ServiceTopology,
)
from model.structs.intentions import IndexedIntentions, IntentionQueryRequest
from server.endpoints.discovery.health import filter_visible
from server.endpoints.mesh.gateways import services_behind
from server.endpoints.mesh.intentions import all_intentions, can_read_intention, intentions_to
from server.query.authorizer import Authorizer, authorizer, is_foreign, scope
from server.query.context import Context
from server.query.imported_rows import rights_for_imports
from server.query.registry import read
from server.state.store import Store

T = TypeVar("T")


def _build_mesh(
    store: Store, watch: Watch | None, default_allow: bool, gateways: Collection[str] = EDGE_KINDS
) -> tuple[topology.CallGraph, int]:
    """Return the calls that the catalog and the intentions describe in all namespaces, and the index to wait from.

    `gateways` are the kinds of gateways that count as callers of the services behind them.
    """
    instances, index = store.catalog.within(ANY_NAMESPACE).all_instances(watch)
    services: set[tuple[str, Stored]] = set()
    transparent: set[ServiceRef] = set()
    calls: dict[ServiceRef, set[ServiceRef]] = {}
    for row in instances:
        service, namespace = row.service, row.service.namespace
        if service.kind == CONNECT_PROXY:
            name = service.destination
            if service.proxy.mode == TRANSPARENT:
                transparent.add(name)
            calls.setdefault(name, set()).update(
                ServiceRef(item.destination_name, store.namespaces.resolve(item.destination_namespace, namespace))
                for item in service.proxy.upstreams or ()
                if item.destination_type in ("", "service") and not item.destination_peer
            )
        elif service.kind in gateways:
            gateway = ServiceRef(service.service, namespace)
            called, latest_index = _called_by_gateway(store, gateway, service.kind, watch)
            calls.setdefault(gateway, set()).update(called)
            index = max(index, latest_index)
        elif is_plain_service(service):
            services.add((service.service, namespace))
            if service.connect.native:
                transparent.add(ServiceRef(service.service, namespace))
    intentions, latest_index = all_intentions(store, watch)
    mesh = topology.CallGraph(
        services=[ServiceRef(*service) for service in services],
        transparent=frozenset(transparent),
        calls={name: frozenset(called) for name, called in calls.items()},
        intentions=intentions,
        default_allow=default_allow,
    )
    if policies := store.config_entries.policies_in(ANY_NAMESPACE, watch):
        proxies = group_proxies(row.service for row in instances)
        accounts = {
            name: list({call_from(name, item).account or "" for item in items}) for name, items in proxies.items()
        }
        mesh = mesh._replace(policies=PolicyIndex(policies), instances=proxies, accounts=accounts)
    return mesh, max(index, latest_index)


def _called_by_gateway(
    store: Store, gateway: ServiceRef, kind: str, watch: Watch | None
) -> tuple[list[ServiceRef], int]:
    """Return the services that a gateway's entry or routes lead to, and the index to wait from."""
    if kind != ServiceKind.API_GATEWAY:
        links, index = services_behind(store, gateway, watch)
        return [link.service for link in links], index
    bound, index = store.config_entries.get(EntryKind.BOUND_API_GATEWAY, gateway.name, watch, gateway.namespace)
    if bound is None:
        return [], index
    groups = {gateway.namespace: bound.services or {}, **(bound.services_by_namespace or {})}
    return [ServiceRef(name, stored(namespace)) for namespace, names in groups.items() for name in names], index


def group_proxies(instances: Iterable[NodeService]) -> dict[ServiceRef, list[NodeService]]:
    """Return what policies select of each service or ingress gateway: its sidecars, or without any its instances."""
    sidecars: dict[tuple[str, Stored], list[NodeService]] = {}
    others: dict[tuple[str, Stored], list[NodeService]] = {}
    for item in instances:
        if item.kind == CONNECT_PROXY:
            sidecars.setdefault((item.proxy.destination_service_name, item.namespace), []).append(item)
        elif not item.kind or item.kind in EDGE_KINDS:
            others.setdefault((item.service, item.namespace), []).append(item)
    return {ServiceRef(*key): items for key, items in (others | sidecars).items()}


def is_plain_service(service: NodeService) -> bool:
    """Return whether an instance is neither a proxy nor a server."""
    return not service.kind and bool(service.namespace or service.service != SERVERS_SERVICE)


def find_subject(context: Context, args: ServiceSpecificRequest) -> tuple[ServiceRef, Authorizer]:
    """Return the service that a query is about, and the caller's permissions. Raises RpcError unless it is readable."""
    namespace, authz = scope(context, args, args.namespace)
    if not args.service_name:
        raise RpcError("Must provide a service name")
    authz.require("service", "read", args.service_name)
    return ServiceRef(args.service_name, namespace), authz


def can_read(authz: Authorizer, service: ServiceRef) -> bool:
    """Return whether a service of any namespace may be read."""
    return authz.within(service.namespace).service_read(service.name)


def _with_routed_callers(
    context: Context, mesh: topology.CallGraph, name: ServiceRef, watch: Watch | None
) -> topology.CallGraph:
    """Return the mesh in which the callers of a service are those whose upstreams are routed to it.

    As in Consul, an API gateway also counts for the services that its routes name, wherever their calls go.
    """
    lookup = context.fsm.store.config_entries.lookup(watch)

    def routes_here(called: ServiceRef) -> bool:
        if not any(lookup(kind, called.name, called.namespace) for kind in ROUTING_KINDS):
            return called == name
        try:
            chain = compile_chain(called, lookup, context.datacenter)
        except RpcError:
            return called == name
        return any(item.service_ref == name for item in (chain.targets or {}).values())

    aliases = set(filter(routes_here, set().union(*mesh.calls.values())))
    calls = dict(mesh.calls)
    for caller, called in mesh.calls.items():
        if called & aliases:
            calls[caller] = called | {name}
        elif name in called and not lookup(EntryKind.BOUND_API_GATEWAY, caller.name, caller.namespace):
            calls[caller] = called - {name}
    return mesh._replace(calls=calls)


def _instances(store: Store, names: Iterable[ServiceRef], authz: Authorizer) -> tuple[list[CheckServiceNode], bool]:
    """Return the instances of services and of their proxies, and whether the token hid some."""
    seen, total = [], 0
    for service in names:
        catalog = store.catalog.within(service.namespace)
        rows = catalog.service_instances(service.name)[0] + catalog.connect_instances(service.name)[0]
        unique = {(row.node, row.service.id): row for row in rows}
        seen += filter_visible(catalog.with_checks(unique.values()), authz.within(service.namespace))
        total += len(unique)
    return seen, len(seen) < total


@read("Internal.ServiceTopology")
def service_topology(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedServiceTopology:
    """Return the upstreams and downstreams of a service, with their instances and the decisions of intentions."""
    store, (service, authz) = context.fsm.store, find_subject(context, args)
    mesh, index = _build_mesh(store, watch, context.acl.settings.allows_connections)
    if args.service_kind in EDGE_KINDS:  # It need not have instances.
        behind, changed = _called_by_gateway(store, service, args.service_kind, watch)
        mesh, index = mesh._replace(calls={**mesh.calls, service: frozenset(behind)}), max(index, changed)
    if service in mesh.transparent:  # It may also call services that only have routes.
        routed = (
            row for kind in ROUTING_KINDS for row in store.config_entries.list_kind(kind, watch, ANY_NAMESPACE)[0]
        )
        mesh = mesh._replace(services=[*mesh.services, *(ServiceRef(row.name, row.namespace) for row in routed)])
    called, lookup = topology.upstreams(mesh, service), store.config_entries.lookup(watch)
    for end in called.sources:
        is_virtual = not store.catalog.within(end.namespace).service_instances(end.name)[0]
        if is_virtual and can_read(authz, end) and any(lookup(kind, end.name, end.namespace) for kind in ROUTING_KINDS):
            called.sources[end] = topology.ROUTING_CONFIG
    proxies, _ = store.catalog.within(service.namespace).connect_instances(service.name)
    callers = topology.downstreams(_with_routed_callers(context, mesh, service, watch), service)
    upstreams, some_hidden = _instances(store, called.sources, authz)
    downstreams, more_hidden = _instances(store, callers.sources, authz)
    hidden = some_hidden or more_hidden

    def by_name(edges: Mapping[ServiceRef, T]) -> dict[str, T]:
        return {
            str(end): value
            for end, value in edges.items()
            if end.namespace == service.namespace or can_read(authz, end)
        }

    result = ServiceTopology(
        upstreams=upstreams,
        downstreams=downstreams,
        upstream_decisions=by_name(called.decisions),
        downstream_decisions=by_name(callers.decisions),
        upstream_sources=by_name(called.sources),
        downstream_sources=by_name(callers.sources),
        metrics_protocol=_service_protocol(store, service, args.service_kind, watch),
        transparent_proxy={row.service.proxy.mode for row in proxies} == {TRANSPARENT},
    )
    return IndexedServiceTopology(
        service_topology=result, filtered_by_acls=hidden, index=index, results_filtered_by_acls=hidden
    )


@read("Internal.MeshCalls")
def mesh_calls(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedMeshCalls:
    """Return the calls from and to a namespace that upstreams and gateways configure, and what intentions decide."""
    store, (namespace, authz) = context.fsm.store, scope(context, args, args.namespace, may_be_any=True)
    mesh, index = _build_mesh(store, watch, context.acl.settings.allows_connections, LINKING_KINDS)
    calls = {
        caller: [item for item in called if namespace in (ANY_NAMESPACE, caller.namespace, item.namespace)]
        for caller, called in mesh.calls.items()
    }
    seen = {
        caller: frozenset(item for item in called if can_read(authz, item))
        for caller, called in calls.items()
        if can_read(authz, caller)
    }
    visible_calls = [
        MeshCall(
            allowed=decision.allowed,
            has_permissions=decision.has_permissions,
            source=source.name,
            source_ns=store.namespaces.shown(source.namespace),
            destination=destination.name,
            destination_ns=store.namespaces.shown(destination.namespace),
        )
        for source, destination, decision in topology.registered_calls(mesh._replace(calls=seen))
    ]
    hidden = sum(map(len, seen.values())) < sum(map(len, calls.values()))
    hidden = hidden or (is_foreign(namespace, authz) and not authz.allowed_every("service", "read"))
    return IndexedMeshCalls(calls=visible_calls, index=index, results_filtered_by_acls=hidden)


def _service_protocol(store: Store, service: ServiceRef, kind: str, watch: Watch | None) -> str:
    """Return the protocol of a service; for a gateway, `http` unless a listener has TCP, and "" without an entry."""
    lookup = store.config_entries.lookup(watch)
    if kind in EDGE_KINDS:
        entry = lookup(kind, service.name, service.namespace)
        if entry is None:
            return ""
        protocols = {listener.protocol for listener in entry.listeners or ()}
        return "http" if protocols and protocols <= {"http", *HTTP2_PROTOCOLS} else "tcp"
    return protocol_of(lookup, service.name, namespace=service.namespace)


@read("Internal.PeeredUpstreams")
def peered_upstreams(context: Context, args: PartitionSpecificRequest, watch: Watch | None) -> IndexedPeeredServiceList:
    """Return the services of peers for transparent proxies: all, in all namespaces, as only the peer's intentions
    decide who may call.
    """
    store = context.fsm.store
    authz = rights_for_imports(store, authorizer(context, args), watch)
    names, index = store.virtual_ips.services_of_peers(watch)
    seen = [name for name in names if can_read(authz, name.service_name)]
    return IndexedPeeredServiceList(services=seen, index=index, results_filtered_by_acls=len(seen) < len(names))


@read("Internal.ServiceGateways")
def service_gateways(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedCheckServiceNodes:
    """Return the instances of the gateways of one kind in front of a service."""
    store, (service, authz) = context.fsm.store, find_subject(context, args)
    seen, total, index = [], 0, store.gateways.index_in(service.namespace)  # A removed link has no index.
    for link in store.gateways.list_gateways(service, watch):
        if link.gateway_kind == args.service_kind:
            catalog = store.catalog.within(link.gateway.namespace)
            rows, changed = catalog.service_instances(link.gateway.name, watch)
            instances = catalog.with_checks(row for row in rows if row.service.kind == args.service_kind)
            seen += filter_visible(instances, authz.within(link.gateway.namespace))
            total, index = total + len(instances), max(index, changed)
    return IndexedCheckServiceNodes(nodes=seen, index=index, results_filtered_by_acls=len(seen) < total)


@read("Internal.GatewayServiceDump")
def gateway_service_dump(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedServiceDump:
    """Return the services behind a gateway: each instance with its checks, or the bare link when there is no
    instance.
    """
    store, (namespace, authz) = context.fsm.store, scope(context, args, args.namespace)
    if not args.service_name:
        raise RpcError("Must provide gateway name")
    authz.require("service", "read", args.service_name)
    links, index = services_behind(store, ServiceRef(args.service_name, namespace), watch)
    dump: list[ServiceInfo] = []
    hidden = False
    for link in links:
        catalog = store.catalog.within(link.service.namespace)
        rows, changed = catalog.service_instances(link.service.name, watch)
        index = max(index, changed) if rows else index
        instances = filter_visible(catalog.with_checks(rows), authz.within(link.service.namespace))
        hidden = hidden or len(instances) < len(rows) or not can_read(authz, link.service)
        dump.extend(
            ServiceInfo(node=instance.node, service=instance.service, checks=instance.checks, gateway_service=link)
            for instance in instances
        )
        if not rows and can_read(authz, link.service):
            dump.append(ServiceInfo(gateway_service=link))
    return IndexedServiceDump(dump=dump, index=index, results_filtered_by_acls=hidden)


@read("Internal.GatewayIntentions")
def gateway_intentions(context: Context, args: IntentionQueryRequest, watch: Watch | None) -> IndexedIntentions:
    """Return the intentions for the services behind a gateway."""
    store, names = context.fsm.store, (args.match.entries if args.match is not None else None) or []
    namespace, authz = scope(context, args, (names[0].namespace if names else "") or args.namespace)
    if len(names) != 1:
        raise RpcError("Expected exactly one gateway name")
    authz.require("service", "read", names[0].name)
    links, index = services_behind(store, ServiceRef(names[0].name, namespace), watch)
    services = [link.service for link in links]
    destinations = {side for item in services for side in (item, ServiceRef(WILDCARD, item.namespace))}
    matches, index = [], max(index, store.config_entries.index_in())
    for within in {item.namespace for item in services}:
        intentions, changed = all_intentions(store, watch, within)
        matches += [intention for intention in intentions if destination_side(intention) in destinations]
        index = max(index, changed)
    if services:
        matches += intentions_to(store, EVERY_SERVICE, watch)[0]
    seen = sorted((intention for intention in matches if can_read_intention(authz, intention)), key=sort_key)
    return IndexedIntentions(intentions=seen, index=index, results_filtered_by_acls=len(seen) < len(matches))
