"""Checks the called side: the instances of a target that get traffic, and why the others do not."""

from collections.abc import Sequence

from mesh import naming
from mesh.explain.facts import Call, Cluster, InstanceQuery, Unknown
from mesh.explain.findings import Findings
from mesh.explain.proxies import check_sync, choose_report, describe_reason
from mesh.exports import find_decisions
from mesh.intentions import WILDCARD
from mesh.localities import UNKNOWN_LOCALITY, distance, locality_of
from mesh.proxy_code import NOT_SERVED
from mesh.services.idle_sidecars import remove_advice
from mesh.services.native import is_grpc_program
from mesh.services.sleep import is_sleeping
from mesh.services.stopped_agents import GRACE_PERIOD, ignore_stopping
from mesh.snapshot.endpoints import endpoints_of, failing_endpoints, is_reachable, wake_timeout
from model.kinds import (
    CONNECT_PROXY,
    CRITICAL,
    NODE_MAINTENANCE,
    SERF_HEALTH,
    SERVICE_MAINTENANCE,
    SLEEPING,
    WARNING,
    ServiceKind,
)
from model.membership import lacks_gossip
from model.structs.catalog import CheckServiceNode, HealthCheck, Locality, PeeringServiceMeta, ServiceRef
from model.structs.discovery_chain import DiscoveryTarget
from model.structs.peering import ACTIVE
from model.structs.proxy_status import OUTDATED_CHECK

Rows = Sequence[CheckServiceNode]
_MAX_NODES = 5
_MAX_OUTPUT = 200
"""Maximum characters of a check's output to show."""


def is_maintenance(check: HealthCheck) -> bool:
    """Return whether the check stands for a maintenance mode of the node or the service."""
    return check.check_id == NODE_MAINTENANCE or check.check_id.startswith(SERVICE_MAINTENANCE)


def is_alias(check: HealthCheck) -> bool:
    """Return whether the check only repeats the state of another service."""
    return check.type == "alias" or bool(check.definition.alias_service)


def describe_check(check: HealthCheck) -> str:
    """Describe a check, with the beginning of its last output."""
    output = " ".join(remove_advice(check.output).split())
    output = output[:_MAX_OUTPUT] + ("…" if len(output) > _MAX_OUTPUT else "")
    result = f": {output}" if output else " and has no output yet"
    return f'check "{check.name or check.check_id}" of {check.service_id or check.node} is {check.status}{result}'


def describe_target(target: DiscoveryTarget, local_datacenter: str) -> str:
    """Describe a target for users."""
    words = str(target.service_ref) + (f" (subset {target.service_subset})" if target.service_subset else "")
    if target.peer:
        return f"{words} of the peer {target.peer}"
    return (
        f"{words} in {target.datacenter}"
        if target.datacenter and local_datacenter and target.datacenter != local_datacenter
        else words
    )


def check_target(target: DiscoveryTarget, source: ServiceRef, cluster: Cluster, findings: Findings) -> Rows:
    """Report why a target gets no traffic from a service, if that is so; return the instances that get traffic."""
    local_datacenter = cluster.datacenter
    is_remote = bool(local_datacenter) and not target.peer and target.datacenter not in ("", local_datacenter)
    datacenter = target.datacenter if is_remote else ""
    query = InstanceQuery(target.service_ref, datacenter, target.peer, connect=True, filter=target.subset.filter)
    rows = cluster.instances(query)
    words = describe_target(target, local_datacenter)
    if isinstance(rows, Unknown):
        _report_unknown(target, rows, words, findings)
        return ()
    mode = target.mesh_gateway.mode
    if (is_remote and mode in ("local", "remote")) or (target.peer and mode == "local"):
        _check_gateways(target, cluster, datacenter if mode == "remote" else "", findings)
    only_passing = target.subset.only_passing
    if query.filter and not endpoints_of(ignore_stopping(rows), is_remote, only_passing):
        rows = _find_subset_gateways(cluster, query, only_passing) or rows
    usable = [row for row in rows if endpoints_of([row], is_remote, only_passing)]
    if not usable:
        rows = ignore_stopping(rows)
        if usable := [row for row in rows if endpoints_of([row], is_remote, only_passing)]:
            nodes = ", ".join(sorted({row.node.node for row in usable if row.node is not None}))
            text = f"{words} is healthy only where the agent has stopped ({nodes})"
            findings.warn("agent-stopped", f"{text}, and gets calls there for {GRACE_PERIOD:g} seconds at most")
    if usable:
        if target.peer:
            _check_peer(target, source, usable, findings)
        if len(usable) < len(rows):
            text = f"{len(usable)} of {len(rows)} instances of {words} get traffic"
            findings.note("instances-left-out", text)
        if nodes_without := sorted({row.node.node for row in usable if row.node and lacks_gossip(row.checks or ())}):
            text = f"{words} runs at agents without gossip ({', '.join(nodes_without[:_MAX_NODES])})"
            findings.note("no-gossip", f"{text}: it is healthy there even if callers cannot reach those hosts")
        if asleep := [row.service for row in usable if is_sleeping(row.checks)]:
            subject = words if len(asleep) == len(usable) else f"Part of {words}"
            wait = f"may wait {wake_timeout(asleep)}s longer than its timeouts say"
            findings.note("sleeping", f"{subject} is sleeping: the next call starts it, and {wait}")
        return usable
    if not rows:
        _explain_absence(target, cluster, query, words, findings)
        return ()
    plain = cluster.instances(query._replace(connect=False, filter=""))
    for number, row in enumerate(rows):
        may_ask = not target.peer and number < _MAX_NODES
        if not (may_ask and _explain_closed_port(row, datacenter, cluster, findings)):
            _explain_instance(row, [] if isinstance(plain, Unknown) else plain, only_passing, words, findings)
    return ()


def _explain_closed_port(row: CheckServiceNode, datacenter: str, cluster: Cluster, findings: Findings) -> bool:
    """Report that a proxy with a failing check of its own has closed a port or all; returns whether that is so."""
    proxy, node = row.service, row.node
    if proxy is None or node is None or not proxy.kind:
        return False
    failing = [check for check in row.checks or () if check.status == CRITICAL and not is_alias(check)]
    if not failing or any(check.service_id != proxy.id or is_maintenance(check) for check in failing):
        return False
    service = ServiceRef(proxy.proxy.destination_service_name or proxy.service, proxy.namespace)
    reports = cluster.proxies(service, (node.node,), datacenter=datacenter)
    report = None if isinstance(reports, Unknown) else choose_report(proxy.id, node.node, reports)
    if report is not None and any(map(NOT_SERVED.startswith, report.state.problems or ())):
        findings.fault("code-not-allowed", f"The proxy {proxy.id} takes no calls: {NOT_SERVED}")
        return True
    if report is None or not report.state.closed_ports:
        return False
    check_sync(f"The proxy {proxy.id}", report.state, findings)
    if not (report.state.running or report.state.is_refused):
        text = f"The proxy {proxy.id} is not connected to the agent{describe_reason(report.state)}"
        service_id = proxy.proxy.destination_service_id or proxy.id
        findings.fault("proxy-not-running", text, ID=service_id, NAMESPACE=proxy.namespace)
    return True


def _find_subset_gateways(cluster: Cluster, query: InstanceQuery, only_passing: bool) -> Rows:
    """Return the terminating gateways that lead to healthy instances of a subset."""
    in_mesh, own = cluster.instances(query._replace(filter="")), cluster.instances(query._replace(connect=False))
    if isinstance(in_mesh, Unknown) or isinstance(own, Unknown) or not endpoints_of(own, False, only_passing):
        return ()
    return [row for row in in_mesh if row.service and row.service.kind == ServiceKind.TERMINATING_GATEWAY]


_DISTANCES = ("in the same zone", "in the same region, as none is in the same zone", "elsewhere, as none is nearby")


def report_locality(
    target: DiscoveryTarget, source: ServiceRef, locality: Locality, rows: Rows, findings: Findings
) -> None:
    """Report which healthy instances get traffic, when nearby ones are preferred."""
    if target.prioritize_by_locality is None or not rows:
        return
    if locality == UNKNOWN_LOCALITY:
        text = f"Nearby instances of {target.service_ref} are preferred, but the locality of {source} is unknown"
        findings.warn("place-unknown", text)
        return
    distances = [distance(locality, locality_of(row)) for row in rows]
    nearest = min(distances)
    count = distances.count(nearest)
    if count < len(rows) or nearest == 0:
        selection = f"{count} of {len(rows)} healthy instances of {target.service_ref}: those {_DISTANCES[nearest]}"
        text = f"Calls from {locality.zone or locality.region} go to {selection}"
        findings.note("near-first", text)


def _report_unknown(target: DiscoveryTarget, unknown: Unknown, words: str, findings: Findings) -> None:
    if unknown.why == "rights":
        findings.hidden("not-visible", f"The instances of {words} are not visible: {unknown.reason}")
    elif unknown.why == "broken":
        text = f"The filter of {words} is invalid, so proxies find no instances: {unknown.reason}"
        findings.fault("subset-filter-wrong", text)
    elif unknown.why != "unasked":
        kind = "peer-unreachable" if target.peer else "datacenter-unreachable"
        source = f"The peer {target.peer}" if target.peer else f"The datacenter {target.datacenter}"
        text = f"{source} does not respond to queries for {target.service_ref}: {unknown.reason}"
        findings.fault(kind, text, PEER=target.peer)


def _check_gateways(target: DiscoveryTarget, cluster: Cluster, datacenter: str, findings: Findings) -> None:
    gateways = cluster.instances(InstanceQuery(datacenter=datacenter, kind=ServiceKind.MESH_GATEWAY))
    if not isinstance(gateways, Unknown) and not endpoints_of(ignore_stopping(gateways), bool(datacenter)):
        gateway_datacenter = datacenter or cluster.datacenter
        text = (
            f"Calls to {target.peer or target.datacenter} go through a mesh gateway, and "
            f"{gateway_datacenter} has no healthy one"
        )
        if failing_endpoints(gateways, bool(datacenter)):
            findings.hidden("no-mesh-gateway", f"{text}, so they try the critical ones")
        else:
            findings.fault("no-mesh-gateway", text)


def _explain_absence(
    target: DiscoveryTarget, cluster: Cluster, query: InstanceQuery, words: str, findings: Findings
) -> None:
    """Report why a target has no instance in the mesh at all."""
    if target.peer:
        _explain_peer(target, cluster.peering(target.peer), findings)
        return
    if query.filter:
        others = cluster.instances(query._replace(filter=""))
        if not isinstance(others, Unknown) and others:
            text = f"None of the {len(others)} instances of {target.service_ref} matches {query.filter}"
            findings.fault("subset-empty", f"The subset {target.service_subset} is empty: {text}")
            return
    plain = cluster.instances(query._replace(connect=False, filter=""))
    services = [] if isinstance(plain, Unknown) else [row.service for row in plain if row.service is not None]
    if not services:
        findings.fault("destination-unknown", f"No instance of {words} is registered")
    elif services[0].kind == CONNECT_PROXY:
        proxied_service = services[0].proxy.destination_service_name
        findings.fault("destination-is-proxy", f"{target.service_ref} is the proxy of {proxied_service}")
    elif is_grpc_program(services[0]):
        findings.fault("grpc-not-native", f"{words} is registered as a gRPC program that only calls others")
    else:
        findings.fault("destination-without-sidecar", f"{words} has no sidecar, so it is not in the mesh")


def _check_peer(target: DiscoveryTarget, source: ServiceRef, rows: Rows, findings: Findings) -> None:
    """Check whether a peer allows a service to call, as far as it reports that; it does not report on its proxies."""
    metas = [row.service.connect.peer_meta for row in rows if row.service is not None]
    meta = next((item for item in metas if item is not None), PeeringServiceMeta())
    peer, service = target.peer, target.service_ref
    if source.namespace and not meta.has_namespaces:
        findings.fault("peer-without-namespaces", f"The peer {peer} has no namespaces, so {source} cannot call it")
        return
    decisions = find_decisions(meta, source.namespace)
    denied = source.name not in (meta.callers.names or ()) if meta.callers is not None else False
    if decisions is not None:
        listed = {*(decisions.allowed or ()), *(decisions.by_request or ()), *(decisions.denied or ())}
        denied = (source.name if source.name in listed else WILDCARD) in (decisions.denied or ())
    if denied:
        findings.fault("peer-denies", f"No intention of the peer {peer} allows {source} to call {service}")
        return
    text = f"Only the agents of the peer {peer} can check whether its {service} accepts the call"
    own_name = next(filter(None, map(naming.peer_in_sni, meta.sni or ())), "PEER")
    findings.hidden("peer-decides", text, **Call(source, service).placeholders(), PEER=own_name)


def _explain_peer(target: DiscoveryTarget, state: str | Unknown | None, findings: Findings) -> None:
    """Report why a peer has no instance."""
    if state is None:
        findings.fault("peer-unknown", f"There is no peer {target.peer}")
    elif isinstance(state, str) and state != ACTIVE:
        text = f"The peer {target.peer} reports no instance of {target.service_ref}: it is {state}"
        findings.fault("peer-unreachable", text, PEER=target.peer)
    else:
        findings.fault("peer-exports-nothing", f"The peer {target.peer} exports no instance of {target.service_ref}")


def _explain_instance(row: CheckServiceNode, plain: Rows, only_passing: bool, words: str, findings: Findings) -> None:
    """Report why one instance gets no traffic: the first cause, not its consequences."""
    service, node = row.service, row.node
    assert service is not None
    assert node is not None
    proxied = [
        item
        for item in plain
        if item.node is not None
        and item.service is not None
        and item.node.node == node.node
        and item.service.id == service.proxy.destination_service_id
    ]
    checks = {check.check_id: check for item in (*proxied, row) for check in item.checks or ()}
    failing = [check for check in checks.values() if check.status == CRITICAL]
    causes = [check for check in failing if not is_alias(check)] or failing
    by_id = {check.check_id: check for check in causes}
    if NODE_MAINTENANCE in by_id:
        findings.fault("node-maintenance", f"The node {node.node} is in maintenance: {by_id[NODE_MAINTENANCE].notes}")
    elif SERF_HEALTH in by_id:
        findings.fault("node-failed", f"The node {node.node}, where {words} runs, has failed")
    elif maintenance := [check for check in causes if is_maintenance(check)]:
        text = f"{maintenance[0].service_id} is in maintenance: {maintenance[0].notes}"
        findings.fault("service-maintenance", text, ID=maintenance[0].service_id, NAMESPACE=service.namespace)
    elif (outdated := by_id.get(OUTDATED_CHECK + service.id)) is not None:  # Its closed port may fail other checks.
        findings.fault("proxy-outdated", f"{words} gets no traffic: {describe_check(outdated)}")
    elif causes:
        for check in causes:
            is_proxy_check = check.service_id == service.id and service.kind == CONNECT_PROXY and not is_alias(check)
            kind = "proxy-failing" if is_proxy_check and check.type != SLEEPING else "check-failing"
            service_id = service.proxy.destination_service_id or service.id
            findings.fault(
                kind, f"{words} gets no traffic: {describe_check(check)}", ID=service_id, NAMESPACE=service.namespace
            )
    elif only_passing and any(check.status == WARNING for check in checks.values()):
        findings.fault("subset-only-passing", f"{words} uses only instances without warnings, and {service.id} has one")
    elif is_reachable(service.address or node.address, service.port):
        findings.fault("weight-zero", f"{service.id} has the weight 0, so it gets no traffic")
    else:
        address = f"{service.address or node.address}, port {service.port}"
        findings.fault("address-unusable", f"{service.id} is registered at {address}, which proxies cannot reach")
