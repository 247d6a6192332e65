"""Internal: the topology of the mesh for the UI: a service's upstreams and downstreams, and the services behind
a gateway.
"""

from collections.abc import Collection

from mesh import topology
from mesh.chains import compile_chain, protocol_of
from mesh.entries.defaults import PERMISSIVE
from mesh.intentions import WILDCARD
from mesh.services.central_defaults import TRANSPARENT
from mesh.snapshot.endpoints import CLUSTER
from model.errors import RpcError
from model.kinds import CONNECT_PROXY, LINKING_KINDS, ROUTING_KINDS, EntryKind, ServiceKind
from model.names import SERVERS_SERVICE
from model.store.watches import Watch
from model.structs.catalog import CheckServiceNode, ServiceInfo, ServiceRef
from model.structs.catalog_rpc import (
    DCSpecificRequest,
    IndexedCheckServiceNodes,
    IndexedMeshCalls,
    IndexedPeeredServiceList,
    IndexedServiceDump,
    IndexedServiceList,
    IndexedServiceTopology,
    MeshCall,
    PartitionSpecificRequest,
    ServiceSpecificRequest,
    ServiceTopology,
)
from model.structs.intentions import IndexedIntentions, IntentionQueryRequest
from server.endpoints.discovery.health import filter_visible
from server.endpoints.mesh.gateways import services_behind
from server.endpoints.mesh.intentions import all_intentions
from server.query.authorizer import Authorizer, authorizer
from server.query.context import Context
from server.query.registry import read
from server.state.store import Store


def _build_mesh(
    store: Store, watch: Watch | None, default_allow: bool, gateways: Collection[str] = (ServiceKind.INGRESS_GATEWAY,)
) -> tuple[topology.CallGraph, int]:
    """Return the calls that the catalog and the intentions describe, and the index to wait from.

    `gateways` are the kinds of gateways that count as callers of the services behind them.
    """
    instances, index = store.catalog.all_instances(watch)
    services: dict[str, None] = {}
    transparent: set[str] = set()
    calls: dict[str, set[str]] = {}
    for row in instances:
        service = row.service
        if service.kind == CONNECT_PROXY:
            name = service.proxy.destination_service_name
            if service.proxy.mode == TRANSPARENT:
                transparent.add(name)
            calls.setdefault(name, set()).update(
                upstream.destination_name
                for upstream in service.proxy.upstreams or ()
                if upstream.destination_type in ("", "service") and not upstream.destination_peer
            )
        elif service.kind in gateways:
            links, latest_index = services_behind(store, service.service, watch)
            calls.setdefault(service.service, set()).update(link.service.name for link in links)
            index = max(index, latest_index)
        elif not service.kind and service.service != SERVERS_SERVICE:
            services[service.service] = None
    intentions, latest_index = all_intentions(store, watch)
    mesh = topology.CallGraph(
        services=list(services),
        transparent=frozenset(transparent),
        calls={name: frozenset(called) for name, called in calls.items()},
        intentions=intentions,
        default_allow=default_allow,
    )
    return mesh, max(index, latest_index)


def _with_routed_callers(
    context: Context, mesh: topology.CallGraph, name: str, watch: Watch | None
) -> topology.CallGraph:
    """Return the mesh, with callers of a service that is routed to this one counted as callers of this one, too."""
    lookup = context.fsm.store.config_entries.lookup(watch)

    def routes_here(called: str) -> bool:
        if called == name or not any(lookup(kind, called) for kind in ROUTING_KINDS):
            return False
        try:
            chain = compile_chain(called, lookup, context.datacenter)
        except RpcError:
            return False
        return any(target.service == name for target in (chain.targets or {}).values())

    aliases = set(filter(routes_here, set().union(*mesh.calls.values())))
    calls = {caller: called | {name} if called & aliases else called for caller, called in mesh.calls.items()}
    return mesh._replace(calls=calls)


def _instances(store: Store, names: dict[str, str], authz: Authorizer) -> tuple[list[CheckServiceNode], bool]:
    """Return the instances of services and of their proxies, and whether the token hid some."""
    rows_with_checks = []
    for name in names:
        rows = store.catalog.service_instances(name)[0] + store.catalog.connect_instances(name)[0]
        unique = {(row.node, row.service.id): row for row in rows}
        rows_with_checks.extend(store.catalog.with_checks(unique.values()))
    seen = filter_visible(rows_with_checks, authz)
    return seen, len(seen) < len(rows_with_checks)


@read("Internal.ServiceTopology")
def service_topology(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedServiceTopology:
    """Return the upstreams and downstreams of a service, with their instances and the decisions of intentions."""
    store, authz = context.fsm.store, authorizer(context, args)
    if not args.service_name:
        raise RpcError("Must provide a service name")
    authz.require("service", "read", args.service_name)
    mesh, index = _build_mesh(store, watch, context.acl.settings.allows_connections)
    upstream_summary = topology.upstreams(mesh, args.service_name)
    downstream_summary = topology.downstreams(
        _with_routed_callers(context, mesh, args.service_name, watch), args.service_name
    )
    upstreams, some_hidden = _instances(store, upstream_summary.sources, authz)
    downstreams, more_hidden = _instances(store, downstream_summary.sources, authz)
    hidden = some_hidden or more_hidden
    result = ServiceTopology(
        upstreams=upstreams,
        downstreams=downstreams,
        upstream_decisions=upstream_summary.decisions,
        downstream_decisions=downstream_summary.decisions,
        upstream_sources=upstream_summary.sources,
        downstream_sources=downstream_summary.sources,
        metrics_protocol=_service_protocol(store, args, watch),
        transparent_proxy=args.service_name in mesh.transparent,
    )
    return IndexedServiceTopology(
        service_topology=result, filtered_by_acls=hidden, index=index, results_filtered_by_acls=hidden
    )


@read("Internal.MeshCalls")
def mesh_calls(context: Context, args: DCSpecificRequest, watch: Watch | None) -> IndexedMeshCalls:
    """Return the calls that sidecars' upstreams and gateways configure, and the decisions of intentions about
    them.
    """
    store, authz = context.fsm.store, authorizer(context, args)
    mesh, index = _build_mesh(store, watch, context.acl.settings.allows_connections, LINKING_KINDS)
    seen = {
        caller: frozenset(filter(authz.service_read, called))
        for caller, called in mesh.calls.items()
        if authz.service_read(caller)
    }
    visible_calls = [
        MeshCall(decision.allowed, destination, decision.has_permissions, source)
        for source, destination, decision in topology.registered_calls(mesh._replace(calls=seen))
    ]
    hidden = sum(map(len, seen.values())) < sum(map(len, mesh.calls.values()))
    return IndexedMeshCalls(calls=visible_calls, index=index, results_filtered_by_acls=hidden)


def _service_protocol(store: Store, args: ServiceSpecificRequest, watch: Watch | None) -> str:
    """Return the protocol of a service; for an ingress gateway, that of its first listener."""
    lookup = store.config_entries.lookup(watch)
    if args.service_kind == ServiceKind.INGRESS_GATEWAY:
        entry = lookup(ServiceKind.INGRESS_GATEWAY, args.service_name)
        if entry is not None and entry.listeners:
            return str(entry.listeners[0].protocol)
    return protocol_of(lookup, args.service_name)


@read("Internal.IntentionUpstreams")
def intention_upstreams(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedServiceList:
    """Return the services that intentions allow a service to call, for its transparent proxy.

    This includes the service itself, and services without instances that have manual addresses, as in Kubernetes.
    """
    store, authz = context.fsm.store, authorizer(context, args)
    if not args.service_name:
        raise RpcError("Must provide a service name")
    authz.require("service", "read", args.service_name)
    mesh, index = _build_mesh(store, watch, context.acl.settings.allows_connections)
    transparent_mesh = mesh._replace(transparent=frozenset((args.service_name,)), calls={})
    reachable = dict.fromkeys(topology.upstreams(transparent_mesh, args.service_name).sources)
    routed, changed = store.virtual_ips.services_with_manual_ips(watch)
    lookup = store.config_entries.lookup(watch)
    for name in (args.service_name, *(service.name for service in routed if not service.namespace)):
        resolver = lookup(EntryKind.SERVICE_RESOLVER, name)
        # For a redirect, the intentions of its target apply.
        target = (resolver.redirect.service if resolver is not None and resolver.redirect is not None else "") or name
        if topology.allows_some_calls(topology.summarize_decision(mesh, args.service_name, target)):
            reachable[name] = None
    names = [ServiceRef(name=name) for name in reachable if authz.service_read(name)]
    barred = _unreachable_addresses(store, reachable, authz)
    return IndexedServiceList(services=names, barred=barred, index=max(index, changed, store.config_entries.index))


def _unreachable_addresses(store: Store, reachable: Collection[str], authz: Authorizer) -> list[str] | None:
    """Return the cluster addresses of services that must not be called, but whose Pods accept plain connections,
    too.

    A transparent proxy without this list would forward such calls, bypassing the mesh and its intentions.
    """
    plain_addresses: set[str] = set()
    allowed: set[str] = set()
    for row in store.catalog.all_instances()[0]:
        service = row.service
        address = (service.tagged_addresses or {}).get(CLUSTER)
        if service.kind != CONNECT_PROXY or address is None:
            continue
        proxy = service.proxy
        name = proxy.destination_service_name
        accepts_plain = proxy.mode != TRANSPARENT or proxy.mutual_tls_mode == PERMISSIVE
        if name in reachable:
            allowed.add(address.address)
        elif accepts_plain and authz.service_read(name):
            plain_addresses.add(address.address)
    return sorted(plain_addresses - allowed) or None


@read("Internal.IntentionUpstreamsDestination")
def intention_upstreams_destination(
    context: Context, args: ServiceSpecificRequest, watch: Watch | None
) -> IndexedServiceList:
    """Like `intention_upstreams`, for services that represent addresses outside the mesh."""
    store, authz = context.fsm.store, authorizer(context, args)
    if not args.service_name:
        raise RpcError("Must provide a service name")
    authz.require("service", "read", args.service_name)
    entries, index = store.config_entries.list_kind(EntryKind.SERVICE_DEFAULTS, watch)
    intentions, changed = all_intentions(store, watch)
    names = [
        entry.name
        for entry in entries
        if entry.destination is not None and authz.service_read(entry.name) and entry.name != args.service_name
    ]
    mesh = topology.CallGraph(
        names, frozenset((args.service_name,)), {}, intentions, context.acl.settings.allows_connections
    )
    upstream_names = [ServiceRef(name=name) for name in topology.upstreams(mesh, args.service_name).sources]
    return IndexedServiceList(services=upstream_names, index=max(index, changed))


@read("Internal.PeeredUpstreams")
def peered_upstreams(context: Context, args: PartitionSpecificRequest, watch: Watch | None) -> IndexedPeeredServiceList:
    """Return the services of peers for transparent proxies: all, as only the peer's intentions decide who may
    call.
    """
    store, authz = context.fsm.store, authorizer(context, args)
    names, index = store.virtual_ips.services_of_peers(watch)
    seen = [name for name in names if authz.service_read(name.service_name.name)]
    return IndexedPeeredServiceList(services=seen, index=index, results_filtered_by_acls=len(seen) < len(names))


@read("Internal.ServiceGateways")
def service_gateways(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedCheckServiceNodes:
    """Return the instances of the gateways of one kind in front of a service."""
    store, authz = context.fsm.store, authorizer(context, args)
    if not args.service_name:
        raise RpcError("Must provide a service name")
    index = 0
    instances = []
    for link in store.gateways.list_gateways(args.service_name, watch):
        index = max(index, link.modify_index)
        if link.gateway_kind == args.service_kind:
            rows, changed = store.catalog.service_instances(link.gateway.name, watch)
            instances.extend(store.catalog.with_checks(row for row in rows if row.service.kind == args.service_kind))
            index = max(index, changed)
    seen = filter_visible(instances, authz)
    return IndexedCheckServiceNodes(nodes=seen, index=index, results_filtered_by_acls=len(seen) < len(instances))


@read("Internal.GatewayServiceDump")
def gateway_service_dump(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedServiceDump:
    """Return the services behind a gateway: each instance with its checks, or the bare link when there is no
    instance.
    """
    store, authz = context.fsm.store, authorizer(context, args)
    if not args.service_name:
        raise RpcError("Must provide gateway name")
    authz.require("service", "read", args.service_name)
    links, index = services_behind(store, args.service_name, watch)
    dump: list[ServiceInfo] = []
    for link in links:
        rows, changed = store.catalog.service_instances(link.service.name, watch)
        index = max(index, changed) if rows else index
        instances = filter_visible(store.catalog.with_checks(rows), authz)
        dump.extend(
            ServiceInfo(node=instance.node, service=instance.service, checks=instance.checks, gateway_service=link)
            for instance in instances
        )
        if not rows and authz.service_read(link.service.name):
            dump.append(ServiceInfo(gateway_service=link))
    return IndexedServiceDump(dump=dump, index=index)


@read("Internal.GatewayIntentions")
def gateway_intentions(context: Context, args: IntentionQueryRequest, watch: Watch | None) -> IndexedIntentions:
    """Return the intentions for the services behind a gateway."""
    store, authz = context.fsm.store, authorizer(context, args)
    names = args.match.entries if args.match is not None else None
    if not names or len(names) > 1:
        raise RpcError("Expected exactly one gateway name")
    authz.require("service", "read", names[0].name)
    links, index = services_behind(store, names[0].name, watch)
    service_names = {link.service.name for link in links if authz.service_read(link.service.name)}
    intentions, changed = all_intentions(store, watch)
    destinations = {*service_names, WILDCARD} if service_names else set()
    matches = [intention for intention in intentions if intention.destination_name in destinations]
    return IndexedIntentions(intentions=matches, index=max(index, changed))
