"""What a peer receives about an exported service: its location and health, and nothing else.

Nodes have only a name and an address, and checks are reduced to one with the worst status. A service in the mesh is
reached through our mesh gateways, which the peer treats as the service's proxies.
"""

from collections.abc import Iterable, Sequence

from mesh import naming
from mesh.intentions import WILDCARD, decide, intentions_of
from mesh.naming import GatewayIdentity, ServiceIdentity
from mesh.services.central_defaults import PORT_PROTOCOLS, resolve_defaults
from mesh.snapshot.endpoints import served_ports, virtual_port
from mesh.snapshot.settings import Settings
from model.feature_gates import PEERED_PORTS
from model.kinds import CHECK_STATUSES, CONNECT_PROXY, CRITICAL, PASSING, EntryKind, ServiceKind
from model.namespaces import DEFAULT_NAMESPACE
from model.store.watches import Watch
from model.structs.catalog import (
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
from model.structs.config_entries import ServiceIntentionsConfigEntry
from server.endpoints.operator.feature_gates import is_enabled
from server.endpoints.peering.exports import PROXY_SUFFIX
from server.state.store import Store


def exported_service(
    store: Store, name: str, peer: str, datacenter: str, trust_domain: str, watch: Watch, default_allow: bool = True
) -> dict[str, list[CheckServiceNode]]:
    """Return what `peer` (our name for it) may see of a service: its instances and, under a separate name, gateways.

    `default_allow` applies to callers that match no intention.
    """
    catalog = store.catalog
    instances, _ = catalog.service_instances(name, watch)
    rows = [
        _exported_instance(row)
        for row in catalog.with_checks(instance for instance in instances if not instance.service.kind)
    ]
    proxies = catalog.with_checks(catalog.connect_instances(name, watch)[0])
    if proxies:
        status = min((_worst_status(row.checks or ()) for row in proxies), key=CHECK_STATUSES.index)
        defaults = resolve_defaults(store.config_entries.lookup(watch), name, []).proxy_config
        settings = Settings(defaults, name, lambda problem: None)  # Its own proxies report problems.
        service = ServiceIdentity(trust_domain, DEFAULT_NAMESPACE, datacenter, name)
        ports = _named_ports(proxies, settings) if is_enabled(store, PEERED_PORTS, watch) else []
        decisions = _decide_callers(store, name, peer, default_allow, watch)
        meta = PeeringServiceMeta(
            callers=_allowed_callers(decisions),
            decisions=decisions,
            ports=ports or None,
            protocol=settings.string("protocol") or "tcp",
            sni=[naming.peered_sni(name, peer, trust_domain)],
            spiffe_id=[service.uri, GatewayIdentity(trust_domain, datacenter).uri],
        )
        gateways, _ = catalog.instances_of_kind(ServiceKind.MESH_GATEWAY, watch)
        proxy_rows = [
            _gateway_as_proxy(row, name, meta, max(status, _worst_status(row.checks or ()), key=CHECK_STATUSES.index))
            for row in catalog.with_checks(gateways)
        ]
        return {name: rows, name + PROXY_SUFFIX: proxy_rows}
    return {name: rows, name + PROXY_SUFFIX: []}


def _decide_callers(store: Store, name: str, peer: str, default_allow: bool, watch: Watch) -> PeeredDecisions:
    """Return the intention decisions for a peer's services that call ours."""
    entries = [store.config_entries.get(EntryKind.SERVICE_INTENTIONS, item, watch)[0] for item in (name, WILDCARD)]
    intentions = intentions_of(item for item in entries if isinstance(item, ServiceIntentionsConfigEntry))
    decisions = PeeredDecisions(allowed=[], by_request=[], denied=[])
    for source in sorted({WILDCARD, *(item.source_name for item in intentions if item.source_peer == peer)}):
        allowed, intention = decide(intentions, ServiceRef(source), ServiceRef(name), default_allow, peer)
        by_request = intention is not None and bool(intention.permissions)
        callers = decisions.by_request if by_request else decisions.allowed if allowed else decisions.denied
        assert callers is not None
        callers.append(source)
    return decisions


def _allowed_callers(decisions: PeeredDecisions) -> PeeredCallers | None:
    """Return the services that may call ours, even if only for some requests; None if all may, unless denied."""
    callers = [*(decisions.allowed or ()), *(decisions.by_request or ())]
    return None if WILDCARD in callers else PeeredCallers(names=sorted(callers))


def _named_ports(proxies: Sequence[CheckServiceNode], settings: Settings) -> list[PeeredPort]:
    """Return the named ports common to all working proxies: our gateways pick any proxy, whatever the port."""
    healthy = [row for row in proxies if _worst_status(row.checks or ()) != CRITICAL] or proxies
    services = [row.service for row in healthy if row.service is not None]
    if any(service.kind != CONNECT_PROXY for service in services):
        return []  # A service with native mesh TLS accepts calls at the ports themselves.
    ports = [{port.name.lower(): port for port in served_ports(service)} for service in services]
    protocols, default_protocol = settings.section(PORT_PROTOCOLS), settings.string("protocol") or "tcp"
    return [
        PeeredPort(port.name, virtual_port(services[0], port), port.default, protocols.string(name) or default_protocol)
        for name, port in ports[0].items()
        if all(name in other_ports for other_ports in ports)
    ]


def _worst_status(checks: Iterable[HealthCheck]) -> str:
    """Return the worst status."""
    statuses = {check.status for check in checks}
    return next((status for status in reversed(CHECK_STATUSES) if status in statuses), PASSING)


def _exported_row(node: Node, service: NodeService, status: str) -> CheckServiceNode:
    check = HealthCheck(
        node=node.node,
        check_id=f"{service.id}:overall-check",
        name="overall-check",
        status=status,
        service_id=service.id,
        service_name=service.service,
    )
    exported_node = Node(node=node.node, address=node.address, datacenter=node.datacenter)
    return CheckServiceNode(node=exported_node, service=service, checks=[check])


def _exported_instance(row: CheckServiceNode) -> CheckServiceNode:
    assert row.node is not None
    assert row.service is not None
    service = row.service
    exported = NodeService(
        id=service.id,
        service=service.service,
        tags=service.tags,
        meta=service.meta,
        address=service.address,
        port=service.port,
        ports=service.ports,
        weights=service.weights,
    )
    return _exported_row(row.node, exported, _worst_status(row.checks or ()))


def _gateway_as_proxy(row: CheckServiceNode, name: str, meta: PeeringServiceMeta, status: str) -> CheckServiceNode:
    """Return a mesh gateway as a proxy of the service, at its WAN address."""
    assert row.node is not None
    assert row.service is not None
    gateway = row.service
    wan = (gateway.tagged_addresses or {}).get("wan")
    address, port = (wan.address, wan.port) if wan is not None and wan.address else (gateway.address, gateway.port)
    service = NodeService(
        kind=CONNECT_PROXY,
        id=f"{name}{PROXY_SUFFIX}:{gateway.id}",
        service=name + PROXY_SUFFIX,
        address=address or (row.node.tagged_addresses or {}).get("wan", "") or row.node.address,
        port=port,
        weights=gateway.weights,
        proxy=ConnectProxyConfig(destination_service_name=name),
        connect=ServiceConnect(peer_meta=meta),
    )
    return _exported_row(row.node, service, status)
