"""Checks the state of this datacenter's mesh gateways, for a call that passes them."""

from msgspec.structs import replace

from mesh.explain.facts import Cluster, InstanceQuery, ProxyState, Unknown
from mesh.explain.findings import Findings
from mesh.explain.proxies import check_proxy, choose_report
from mesh.naming import service_label
from mesh.snapshot.endpoints import endpoints_of
from mesh.snapshot.relay import CANNOT_RELAY
from model.kinds import ServiceKind
from model.structs.catalog import NodeService, ServiceRef
from model.structs.discovery_chain import DiscoveryTarget


def uses_local_gateway(target: DiscoveryTarget, datacenter: str) -> bool:
    """Return whether calls to a target leave the caller's datacenter through its mesh gateways."""
    return target.mesh_gateway.mode == "local" and (bool(target.peer) or target.datacenter not in ("", datacenter))


def check_mesh_gateways(
    service: ServiceRef, is_inbound: bool, cluster: Cluster, now: float, findings: Findings
) -> None:
    """Report the problems of the gateways on the way to a service; a call that `is_inbound` comes from a peer."""
    rows = cluster.instances(InstanceQuery(kind=ServiceKind.MESH_GATEWAY))
    if isinstance(rows, Unknown):
        return
    rows = [row for row in rows if endpoints_of([row], wan=False)] or rows  # Callers try critical ones last.
    gateways = [(row.node.node, row.service) for row in rows if row.node is not None and row.service is not None]
    called, results = service_label(service.name, service.namespace), []
    for node, gateway in gateways:
        nodes = sorted({other_node for other_node, other in gateways if other.service == gateway.service})
        reports = cluster.proxies(ServiceRef(gateway.service, gateway.namespace), nodes, called=called)
        result = Findings()
        if not isinstance(reports, Unknown):
            if (report := choose_report(gateway.id, node, reports)) is not None:
                _check_gateway(gateway, report.state, service, is_inbound, now, result)
        elif reports.why == "rights":  # Few tokens may, so this does not make the result unknown.
            result.note("not-visible", f"This token may not see the state of the mesh gateway {gateway.service}")
        results.append(result)
    is_partial = not all(result.has_fault for result in results)
    for result in results:
        findings.merge(result, partly=is_partial)


def _check_gateway(
    gateway: NodeService, state: ProxyState, service: ServiceRef, is_inbound: bool, now: float, findings: Findings
) -> None:
    problems = state.problems or []
    others = [problem for problem in problems if not problem.startswith(CANNOT_RELAY)]
    check_proxy(gateway, replace(state, problems=others), service.name, now, findings)
    for problem in problems:
        if is_inbound and problem.startswith(f"{CANNOT_RELAY} {service}:"):
            findings.fault("gateway-cannot-relay", f"At the mesh gateway {gateway.id}, {problem}")
