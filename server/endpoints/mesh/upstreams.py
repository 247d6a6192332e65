"""Internal: the services that a transparent proxy may call, by intentions and workload policies."""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from mesh import topology
from mesh.chains import L7_PROTOCOLS, protocol_of
from mesh.entries.references import chained_services
from mesh.intentions import WILDCARD, find_intention
from mesh.lookup import Lookup, referred_namespace
from mesh.policies.calls import CallFacts
from mesh.policies.index import PolicyIndex, caller_keys
from mesh.policies.selection import ANY_POD
from mesh.services.labels import DEFAULTS, KUBERNETES_NAMESPACE, MAIN_SERVICE, POD_UID, SYNTHETIC, metadata_key
from mesh.services.unproxied_pods import is_unproxied
from mesh.snapshot.endpoints import CLUSTER, is_from_controller
from model.acl.identities import ANONYMOUS_ID
from model.kinds import CONNECT_PROXY, ROUTING_KINDS, WAKE_TIMEOUT, EntryKind
from model.namespaces import ANY_NAMESPACE, Stored
from model.store.watches import Watch
from model.structs.catalog import NodeService, ServiceRef
from model.structs.catalog_rpc import IndexedServiceList, ServiceSpecificRequest
from server.endpoints.mesh.intentions import intentions_from
from server.endpoints.mesh.topology import can_read, find_subject, group_proxies, is_plain_service
from server.query.authorizer import Authorizer
from server.query.context import Context
from server.query.registry import read
from server.state.catalog_tables import is_plain_proxy


class _Reach(NamedTuple):
    """A transparent proxy's graph without services, the namespaces to find those in, and the index of the entries."""

    mesh: topology.CallGraph
    call: CallFacts
    namespaces: list[Stored]
    changed: int


def _find_reach(context: Context, caller: ServiceRef, authz: Authorizer, watch: Watch | None) -> _Reach:
    store, default_allow = context.fsm.store, context.acl.settings.allows_connections
    entries = store.config_entries
    intentions, index = intentions_from(store, caller, watch)
    call = CallFacts(caller, authz.account)  # The certificates that this token gets have its account.
    inviting, changed = entries.policies_inviting(caller_keys(call), watch)
    namespaces: set[Stored] = {
        *topology.callable_namespaces(caller, intentions, default_allow),
        *(ANY_NAMESPACE if entry.selector.all_namespaces else entry.namespace for entry in inviting),
    }
    listed: list[Stored] = [ANY_NAMESPACE] if ANY_NAMESPACE in namespaces else sorted(namespaces)
    policies = [entry for namespace in listed for entry in entries.policies_in(namespace, watch)]
    mesh = topology.CallGraph((), frozenset((caller,)), {}, intentions, default_allow)
    if policies:
        mesh = mesh._replace(policies=PolicyIndex(policies), accounts={caller: (authz.account,)})
    return _Reach(mesh, call, listed, max(index, changed, entries.index_in(*listed)))


@read("Internal.IntentionUpstreams")
def intention_upstreams(context: Context, args: ServiceSpecificRequest, watch: Watch | None) -> IndexedServiceList:
    """Return the services of all namespaces that a service may call, for its transparent proxy.

    This includes the service itself, and services without instances that have manual addresses, as in Kubernetes.
    """
    store, (caller, authz) = context.fsm.store, find_subject(context, args)
    mesh, call, namespaces, index = _find_reach(context, caller, authz, watch)
    instances, routed = list[NodeService](), list[ServiceRef]()
    for namespace in namespaces:
        rows, changed = store.catalog.within(namespace).all_instances(watch)
        services, assigned = store.virtual_ips.services_with_manual_ips(watch, namespace)
        instances += (row.service for row in rows)
        routed += services
        index = max(index, changed, assigned)
    plain = {(item.service, item.namespace) for item in instances if is_plain_service(item)}
    mesh = mesh._replace(services=[ServiceRef(*service) for service in plain])
    if mesh.policies is not None:
        empty = {item: [_empty_service(item)] for item in routed if (item.name, item.namespace) not in plain}
        mesh = mesh._replace(instances={**empty, **group_proxies(instances)})
    reachable = dict.fromkeys(topology.upstreams(mesh, caller).sources)
    lookup = store.config_entries.lookup(watch)
    if len(reachable) + 1 < len(plain):
        reachable |= dict.fromkeys(_further_services(mesh, caller, instances, reachable, lookup))
    for service in (caller, *routed):
        resolver, target = lookup(EntryKind.SERVICE_RESOLVER, service.name, service.namespace), service
        if resolver is not None and (redirect := resolver.redirect) is not None:  # The intentions of its target apply.
            namespace = referred_namespace(lookup, redirect.namespace, service.namespace)
            target = ServiceRef(redirect.service or service.name, namespace)
        if topology.allows_some_calls(topology.summarize_decision(mesh, caller, target)) or (
            mesh.policies is not None and _leads_to(service, reachable, lookup)
        ):
            reachable[service] = None
    reachable |= dict.fromkeys(_kubernetes_services(caller, instances))
    names = [service for service in reachable if can_read(authz, service)]
    if store.namespaces.enabled and ANY_NAMESPACE not in namespaces:
        rows, changed = store.catalog.plain_proxies(watch)
        instances += (row.service for row in rows if row.service.namespace not in namespaces)
        index = max(index, changed)
    barred, forbidden = _unreachable_addresses(mesh, call, instances, reachable, authz, lookup)
    return IndexedServiceList(
        services=names,
        barred=barred or None,
        forbidden=forbidden or None,
        reads_catalog=_reads_catalog(context, args.token, authz),
        index=max(index, store.acl.rights_index(args.token)),
    )


def _reads_catalog(context: Context, secret: str, authz: Authorizer) -> bool:
    """Return whether a token may read all services and nodes, and a blocked query would notice the end of that."""
    if not context.acl.enabled:
        return True
    if authz.accessor == ANONYMOUS_ID or not context.acl.is_local(secret):
        return False
    everywhere = authz.within(context.fsm.store.namespaces.every)
    return everywhere.allowed_every("service", "read") and everywhere.allowed_every("node", "read")


def _kubernetes_services(caller: ServiceRef, instances: Sequence[NodeService]) -> list[ServiceRef]:
    """Return the services that a Pod with a replaced mesh's defaults calls whatever their rules, as it did there.

    Their proxies refuse and count what is denied; without any proxy, nothing enforces rules. But a denied call must
    neither reach the remaining Pods of a service that is moving into the mesh, nor wake one that sleeps.
    """
    proxies = [(item, item.meta) for item in instances if item.kind == CONNECT_PROXY and item.meta]
    if not any(metadata_key(DEFAULTS) in meta and item.destination == caller for item, meta in proxies):
        return []
    unproxied = {ServiceRef(item.service, item.namespace) for item in instances if is_unproxied(item)}
    enforcing = {item.destination for item, meta in proxies if SYNTHETIC in meta}
    enforcing -= {item.destination for item, meta in proxies if WAKE_TIMEOUT in meta}
    outside = unproxied.difference(item.destination for item in instances if item.kind == CONNECT_PROXY)
    return sorted((enforcing - unproxied) | outside, key=str)


def _empty_service(service: ServiceRef) -> NodeService:
    """Return the stand-in for a Kubernetes Service without Pods, which only the policies for all Pods select."""
    return NodeService(service=service.name, namespace=service.namespace, meta={KUBERNETES_NAMESPACE: ANY_POD})


def _leads_to(service: ServiceRef, targets: Collection[ServiceRef], lookup: Lookup) -> bool:
    """Return whether the routes of a service name one of some others, whose policies then decide."""
    entries = (lookup(kind, service.name, service.namespace) for kind in ROUTING_KINDS)
    return any(target in targets for entry in entries for target in chained_services(entry))


def _further_services(
    mesh: topology.CallGraph,
    caller: ServiceRef,
    instances: Sequence[NodeService],
    reachable: Collection[ServiceRef],
    lookup: Lookup,
) -> Iterator[ServiceRef]:
    """Yield the services that no intention names, if one for the main service of their Pods admits the caller."""
    if all(item.destination_name == WILDCARD for item in mesh.intentions):
        return
    proxies = [(item.meta, item.destination) for item in instances if item.kind == CONNECT_PROXY and item.meta]
    mains = {meta.get(POD_UID): service for meta, service in proxies if MAIN_SERVICE in meta and service in reachable}
    pairs = {(service, mains.get(meta.get(POD_UID, ""))) for meta, service in proxies if service not in reachable}
    for service, main in sorted((pair for pair in pairs if pair[1]), key=str):
        intention = main and find_intention(mesh.intentions, caller, main)
        is_exact = intention and intention.destination_name != WILDCARD
        if is_exact and lookup(EntryKind.SERVICE_INTENTIONS, service.name, service.namespace) is None:
            yield service


def _unreachable_addresses(
    mesh: topology.CallGraph,
    call: CallFacts,
    instances: Sequence[NodeService],
    reachable: Collection[ServiceRef],
    authz: Authorizer,
    lookup: Lookup,
) -> tuple[list[str], list[str]]:
    """Return the cluster addresses of services that must not be called; see `IndexedServiceList`.

    Where their Pods accept plain connections, a transparent proxy would otherwise forward calls around the mesh.
    """
    assert call.source is not None
    barred, forbidden, allowed = set[str](), set[str](), set[str]()
    home = call.source.namespace, (call.account or "").partition("/")[0]
    for service in instances:
        address = (service.tagged_addresses or {}).get(CLUSTER)
        if service.kind != CONNECT_PROXY or address is None:
            continue
        if service.namespace != call.source.namespace and not is_from_controller(service):
            continue  # Another team must neither block an address nor open it.
        if (name := service.destination) in reachable:
            allowed.add(address.address)
            continue
        if address.address in barred:
            continue
        verdict = mesh.policies.decide(call, service, None, mesh.default_allow) if mesh.policies is not None else None
        is_plain = is_plain_proxy(service) or (verdict is not None and verdict.is_permissive)
        is_near = (service.namespace, (service.meta or {}).get(KUBERNETES_NAMESPACE)) == home
        if not (is_plain or is_near) or not can_read(authz, name):
            continue
        if is_plain:
            barred.add(address.address)
        if verdict is not None and verdict.has_authorization and _speaks_http(service, lookup):
            forbidden.add(address.address)
    return sorted(barred - allowed), sorted(forbidden - allowed)


def _speaks_http(proxy: NodeService, lookup: Lookup) -> bool:
    own = (proxy.proxy.config or {}).get("protocol")
    return (own or protocol_of(lookup, proxy.proxy.destination_service_name, namespace=proxy.namespace)) in tuple(
        L7_PROTOCOLS
    )


@read("Internal.IntentionUpstreamsDestination")
def intention_upstreams_destination(
    context: Context, args: ServiceSpecificRequest, watch: Watch | None
) -> IndexedServiceList:
    """Like `intention_upstreams`, for services that represent addresses outside the mesh."""
    store, (caller, authz) = context.fsm.store, find_subject(context, args)
    mesh, _, namespaces, index = _find_reach(context, caller, authz, watch)
    entries = (
        entry
        for namespace in namespaces
        for entry in store.config_entries.list_kind(EntryKind.SERVICE_DEFAULTS, watch, namespace)[0]
    )
    outside = (ServiceRef(entry.name, entry.namespace) for entry in entries if entry.destination is not None)
    mesh = mesh._replace(services=[service for service in outside if can_read(authz, service)])
    return IndexedServiceList(services=list(topology.upstreams(mesh, caller).sources), index=index)
