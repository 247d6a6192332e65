"""What a peer receives about an exported service: its instances, their nodes, and their health.

Checks are reduced to one with the worst status. A service in the mesh is reached through our mesh gateways, which the
peer treats as the service's proxies.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import msgspec

from mesh import naming
from mesh.chains import L7_PROTOCOLS
from mesh.exports import allowed_callers
from mesh.intentions import WILDCARD, find_intention, for_destination, source_side
from mesh.naming import GatewayIdentity
from mesh.peer_targets import PeerTarget, calling_peers, find_peer_target, find_relay_targets, find_server_name
from mesh.policies.summaries import summarize
from mesh.services.central_defaults import PORT_PROTOCOLS, resolve_defaults
from mesh.services.stopped_agents import ignore_stopping
from mesh.snapshot.endpoints import served_ports, virtual_port
from mesh.snapshot.settings import Settings
from model.feature_gates import FULL_EXPORTS, PEERED_PORTS
from model.filter import FilterError, compile_filter
from model.kinds import (
    CHECK_STATUSES,
    CONNECT_PROXY,
    CRITICAL,
    NODE_MAINTENANCE,
    PASSING,
    SERVICE_MAINTENANCE,
    WARNING,
    ServiceKind,
)
from model.names import ServiceName
from model.namespaces import Stored
from model.store.watches import Watch
from model.structs.catalog import (
    VIRTUAL_TAG,
    CheckServiceNode,
    ConnectProxyConfig,
    HealthCheck,
    Node,
    NodeService,
    PeeredCallers,
    PeeredDecisions,
    PeeredPort,
    PeeringServiceMeta,
    ServiceConnect,
    ServiceRef,
)
from model.structs.discovery_chain import CompiledDiscoveryChain
from model.structs.routing import ServiceResolverSubset
from server.endpoints.mesh.gateways import connect_instances
from server.endpoints.mesh.intentions import intentions_to
from server.endpoints.peering.exports import PROXY_SUFFIX, effective_exports, find_relayed_chain
from server.leader.imports import find_wan_address
from server.leader.offers import OfferedPath
from server.state.feature_gates import is_enabled
from server.state.store import Store


class _Offer(NamedTuple):
    """How a peer calls a service through our gateways, and the best status of the instances behind them."""

    meta: PeeringServiceMeta
    status: str


def find_redundant_spellings(store: Store, services: Iterable[ServiceRef], watch: Watch) -> set[ServiceRef]:
    """Return all but one of the names that differ only in case: a peer keeps one set of rows for them.

    The name that remains is that of the oldest proxy, whose certificate callers verify, or else of the oldest instance.
    """
    groups: dict[tuple[ServiceName, Stored], list[ServiceRef]] = {}
    for service in services:
        groups.setdefault((ServiceName(service.name), service.namespace), []).append(service)
    redundant = set[ServiceRef]()
    for (_, namespace), spellings in groups.items():
        if len(spellings) == 1:
            continue
        catalog, name = store.catalog.within(namespace), spellings[0].name
        registered = [
            ServiceRef(row.service.proxy.destination_service_name or row.service.service, namespace)
            for rows, _ in (catalog.connect_instances(name, watch), catalog.service_instances(name))
            for row in sorted(rows, key=lambda row: row.service.create_index)
        ]
        chosen = next((service for service in registered if service in spellings), spellings[0])
        redundant.update(service for service in spellings if service != chosen)
    return redundant


def exported_service(
    store: Store,
    service: ServiceRef,
    peer: str,
    datacenter: str,
    trust_domain: str,
    watch: Watch,
    default_allow: bool = True,
) -> dict[str, list[CheckServiceNode]]:
    """Return what `peer` (our name for it) may see of a service: its instances and, under a separate name, gateways.

    `default_allow` applies to callers that match no intention.
    """
    name, namespace = service.name, service.namespace
    catalog = store.catalog.within(namespace)
    instances, _ = catalog.service_instances(name, watch)
    is_full = is_enabled(store, FULL_EXPORTS, watch)
    rows = [
        _exported_instance(row, is_full)
        for row in catalog.with_checks(instance for instance in instances if not instance.service.kind)
    ]
    offer = _offer_connections(store, service, peer, datacenter, trust_domain, watch, default_allow)
    if is_full and (chain := find_relayed_chain(service, store.config_entries.lookup(watch), datacenter)):
        sni = naming.peered_sni(service, peer, trust_domain)
        offer = _offer_requests(store, chain, sni, GatewayIdentity(trust_domain, datacenter), offer, watch)
    proxies = []
    if offer is not None:
        gateways, _ = store.catalog.instances_of_kind(ServiceKind.MESH_GATEWAY, watch)
        usable = _with_last_resort(catalog.with_checks(gateways))
        proxies = [_gateway_as_proxy(row, service, offer, is_full) for row in usable]
    if not is_full:
        rows, proxies = list(map(without_details, rows)), list(map(without_details, proxies))
    return {name: rows, name + PROXY_SUFFIX: proxies}


def find_path(
    store: Store, service: ServiceRef, peer: str, datacenter: str, trust_domain: str, watch: Watch
) -> OfferedPath:
    """Return the path that `exported_service` offers to a peer."""
    lookup, is_full = store.config_entries.lookup(watch), is_enabled(store, FULL_EXPORTS, watch)
    is_relayed = is_full and find_relayed_chain(service, lookup, datacenter) is not None
    target = find_peer_target(service, lookup, datacenter, is_full)
    return OfferedPath(is_relayed, find_server_name(service, target, lookup, datacenter, peer, trust_domain))


def _with_last_resort(rows: Sequence[CheckServiceNode]) -> Sequence[CheckServiceNode]:
    """Return proxies with their health. Those at a restarting agent still work, so they serve if no other does."""
    return rows if any(_worst_status(row.checks or ()) != CRITICAL for row in rows) else ignore_stopping(rows)


def without_details(row: CheckServiceNode) -> CheckServiceNode:
    """Return an exported instance without tagged addresses, localities, and the ID and metadata of its node."""
    node = row.node and Node(node=row.node.node, address=row.node.address, datacenter=row.node.datacenter)
    service = row.service and msgspec.structs.replace(row.service, tagged_addresses=None, locality=None)
    return msgspec.structs.replace(row, node=node, service=service)


def _offer_connections(
    store: Store, exported: ServiceRef, peer: str, datacenter: str, trust_domain: str, watch: Watch, default_allow: bool
) -> _Offer | None:
    """Describe the service that gets the connections to an exported one; None if it is not in the mesh."""
    lookup = store.config_entries.lookup(watch)
    is_full = is_enabled(store, FULL_EXPORTS, watch)
    target = find_peer_target(exported, lookup, datacenter, is_full)
    service = target.service
    catalog = store.catalog.within(service.namespace)
    in_mesh, _ = connect_instances(store, service, watch) if is_full else catalog.connect_instances(service.name, watch)
    proxies = catalog.with_checks(in_mesh)
    if not proxies:
        return None
    if service != exported and peer not in calling_peers(effective_exports(store, watch)[0], exported, target):
        return None
    defaults = resolve_defaults(lookup, service.name, [], namespace=service.namespace).proxy_config
    settings = Settings(defaults, service.name, lambda problem: None)  # Its own proxies report problems.
    has_ports = is_enabled(store, PEERED_PORTS, watch)
    ports = _named_ports(_list_port_owners(store, service, proxies, watch), settings) if has_ports else []
    decisions, *namespace_decisions = _decide_callers(store, service, peer, default_allow, watch)
    callers = allowed_callers(decisions)
    meta = PeeringServiceMeta(
        callers=PeeredCallers(list(callers)) if callers is not None else None,
        decisions=decisions,
        namespace_decisions=namespace_decisions or None,
        ports=ports or None,
        protocol=settings.protocol or "tcp",
        sni=[find_server_name(exported, target, lookup, datacenter, peer, trust_domain)],
        spiffe_id=[
            naming.service_uri(service, datacenter, trust_domain),
            *_gateway_identities(GatewayIdentity(trust_domain, datacenter), target, settings.protocol),
        ],
    )
    statuses = set[str]().union(*(_list_statuses(store, service, subset, proxies, watch) for subset in target.subsets))
    return _Offer(meta, min(statuses, key=CHECK_STATUSES.index, default=CRITICAL))


def _offer_requests(
    store: Store, chain: CompiledDiscoveryChain, sni: str, gateway: GatewayIdentity, direct: _Offer | None, watch: Watch
) -> _Offer:
    """Describe a relayed service. Its further ports stay as in `direct`, with a second server name if that differs.

    Callers accept only the gateway, or they would keep the connections that it passed on before it got the routes.
    With further ports, they must accept the service too; then a changed list of identities ends those connections.
    """
    meta = PeeringServiceMeta(protocol=chain.protocol, sni=[sni], spiffe_id=[gateway.uri])
    if direct is not None and len(direct.meta.ports or ()) > 1:
        identities = [*(direct.meta.spiffe_id or ()), f"{gateway.uri}/routes"]  # No certificate has the last one.
        names = list(dict.fromkeys((sni, *(direct.meta.sni or ()))))
        meta = msgspec.structs.replace(meta, ports=direct.meta.ports, sni=names, spiffe_id=identities)
    statuses = set[str]()
    for target in find_relay_targets(chain, effective_exports(store, watch)[0]):
        service = target.service_ref
        proxies = store.catalog.within(service.namespace).with_checks(connect_instances(store, service, watch)[0])
        statuses |= _list_statuses(store, service, target.subset, proxies, watch)
    return _Offer(meta, min(statuses, key=CHECK_STATUSES.index, default=CRITICAL))


def _list_statuses(
    store: Store, service: ServiceRef, subset: ServiceResolverSubset, proxies: Sequence[CheckServiceNode], watch: Watch
) -> set[str]:
    """Return the statuses of a subset's proxies, and of its instances if they are behind a terminating gateway."""
    statuses = _statuses_in(subset, proxies)
    if subset.filter and any(row.service and row.service.kind == ServiceKind.TERMINATING_GATEWAY for row in proxies):
        catalog = store.catalog.within(service.namespace)
        statuses |= _statuses_in(subset, catalog.with_checks(catalog.service_instances(service.name, watch)[0]))
    return statuses


def _gateway_identities(gateway: GatewayIdentity, target: PeerTarget, protocol: str) -> list[str]:
    """Return the gateways' identity, and for HTTP one that no certificate has, which changes with the subsets.

    Callers replace their pooled connections when the identities change. Consul's would otherwise stay at an old subset.
    """
    if protocol not in L7_PROTOCOLS or target == PeerTarget(target.service):
        return [gateway.uri]
    digest = hashlib.sha256(msgspec.json.encode(target.shares)).hexdigest()[:12]
    return [gateway.uri, f"{gateway.uri}/subsets/{digest}"]


def _statuses_in(subset: ServiceResolverSubset, proxies: Sequence[CheckServiceNode]) -> set[str]:
    """Return the statuses of the proxies in a subset; an invalid filter selects none."""
    if subset.filter:
        try:
            proxies = list(filter(compile_filter(subset.filter, CheckServiceNode), proxies))
        except FilterError:
            return set()
    statuses = {_worst_status(row.checks or ()) for row in _with_last_resort(proxies)}
    return statuses & {PASSING} if subset.only_passing else statuses


def _decide_callers(
    store: Store, service: ServiceRef, peer: str, default_allow: bool, watch: Watch
) -> list[PeeredDecisions]:
    """Return the intention decisions for a peer's services that call ours: in `default`, then in other namespaces."""
    ordered = for_destination(intentions_to(store, service, watch)[0], service)
    intentions = [intention for intention in ordered if intention.source_peer == peer]
    names: dict[Stored, set[str]] = {"": {WILDCARD}, store.namespaces.every: {WILDCARD}}
    for source in map(source_side, intentions):
        names.setdefault(source.namespace, {WILDCARD}).add(source.name)
    by_namespace = []
    for namespace in sorted(names):
        decisions = PeeredDecisions(allowed=[], by_request=[], denied=[], source_namespace=namespace)
        for name in sorted(names[namespace]):
            allowed = summarize(find_intention(intentions, ServiceRef(name, namespace), service, peer), default_allow)
            callers = {True: decisions.allowed, None: decisions.by_request, False: decisions.denied}[allowed]
            assert callers is not None
            callers.append(name)
        by_namespace.append(decisions)
    return by_namespace


def _list_port_owners(
    store: Store, service: ServiceRef, proxies: Sequence[CheckServiceNode], watch: Watch
) -> Sequence[CheckServiceNode]:
    """Return proxies, with the instances in place of terminating gateways, which register no named ports."""
    sidecars = [row for row in proxies if not (row.service and row.service.kind == ServiceKind.TERMINATING_GATEWAY)]
    if len(sidecars) == len(proxies):
        return proxies
    catalog = store.catalog.within(service.namespace)
    return [*sidecars, *catalog.with_checks(catalog.service_instances(service.name, watch)[0])]


def _named_ports(proxies: Sequence[CheckServiceNode], settings: Settings) -> list[PeeredPort]:
    """Return the named ports common to all working proxies: our gateways pick any proxy, whatever the port."""
    healthy = [row for row in proxies if _worst_status(row.checks or ()) != CRITICAL] or proxies
    services = [row.service for row in healthy if row.service is not None]
    if not services or any(service.connect.native for service in services):
        return []  # A service with native mesh TLS accepts calls at the ports themselves.
    ports = [{port.name.lower(): port for port in served_ports(service)} for service in services]
    protocols, default_protocol = settings.section(PORT_PROTOCOLS), settings.protocol or "tcp"
    return [
        PeeredPort(port.name, virtual_port(services[0], port), port.default, protocols.string(name) or default_protocol)
        for name, port in ports[0].items()
        if all(name in other_ports for other_ports in ports)
    ]


def _worst_status(checks: Iterable[HealthCheck]) -> str:
    """Return the worst status. Any other, such as `unknown`, is neither passing nor critical, and so a warning."""
    statuses = {check.status if check.status in CHECK_STATUSES else WARNING for check in checks}
    return next((status for status in reversed(CHECK_STATUSES) if status in statuses), PASSING)


def _exported_status(row: CheckServiceNode, is_full: bool) -> str:
    """Return an instance's status for peers. In full exports, a maintenance check is critical whatever it says."""
    checks = row.checks or ()
    in_maintenance = any(
        check.check_id == NODE_MAINTENANCE or check.check_id.startswith(SERVICE_MAINTENANCE) for check in checks
    )
    return CRITICAL if is_full and in_maintenance else _worst_status(checks)


def _exported_row(node: Node, service: NodeService, status: str) -> CheckServiceNode:
    check = HealthCheck(
        node=node.node,
        check_id=f"{service.id}:overall-check",
        name="overall-check",
        status=status,
        service_id=service.id,
        service_name=service.service,
        namespace=service.namespace,
    )
    exported_node = msgspec.structs.replace(node, create_index=0, modify_index=0)
    return CheckServiceNode(node=exported_node, service=service, checks=[check])


def _exported_instance(row: CheckServiceNode, is_full: bool) -> CheckServiceNode:
    assert row.node is not None
    assert row.service is not None
    service = row.service
    tagged = {tag: item for tag, item in (service.tagged_addresses or {}).items() if not tag.startswith(VIRTUAL_TAG)}
    exported = NodeService(
        id=service.id,
        service=service.service,
        tags=service.tags,
        meta=service.meta,
        address=service.address,
        tagged_addresses=tagged or None,
        enable_tag_override=service.enable_tag_override,
        port=service.port,
        ports=service.ports,
        weights=service.weights,
        locality=service.locality,
        namespace=service.namespace,
    )
    return _exported_row(row.node, exported, _exported_status(row, is_full))


def _gateway_as_proxy(row: CheckServiceNode, exported: ServiceRef, offer: _Offer, is_full: bool) -> CheckServiceNode:
    """Return a mesh gateway as a proxy of the service, at its WAN address."""
    assert row.node is not None
    assert row.service is not None
    gateway, name = row.service, exported.name
    address, port = find_wan_address(row.node, gateway)
    service = NodeService(
        kind=CONNECT_PROXY,
        id=f"{name}{PROXY_SUFFIX}:{gateway.id}",
        service=name + PROXY_SUFFIX,
        address=address,
        port=port,
        weights=gateway.weights,
        proxy=ConnectProxyConfig(destination_service_name=name),
        connect=ServiceConnect(peer_meta=offer.meta),
        namespace=exported.namespace,
    )
    status = max(offer.status, _exported_status(row, is_full), key=CHECK_STATUSES.index)
    return _exported_row(row.node, service, status)
