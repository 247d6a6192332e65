"""Checks the gRPC programs that are in the mesh without a proxy, as callers and as services."""

from collections.abc import Sequence

from mesh.explain.facts import Call, CallPath, Cluster, ProxyReport, Unknown
from mesh.explain.findings import Findings
from mesh.explain.instances import Rows
from mesh.explain.proxies import check_sync, describe_reason
from mesh.localities import locality_of
from mesh.naming import service_label
from mesh.policies.rules import port_numbers
from mesh.services.native import CALLS_FAIL, DENIES_ALL, HTTP2_PROTOCOLS, UNREADABLE, is_grpc_program
from mesh.services.ports import find_port_number
from model.structs.catalog import CheckServiceNode, NodeService

Reports = Sequence[ProxyReport] | Unknown


def check_native_callers(call: Call, rows: Rows, cluster: Cluster, findings: Findings) -> CallPath:
    """Report what prevents the calls of some instances without proxies."""
    nodes = tuple(dict.fromkeys(row.node.node for row in rows if row.node is not None))
    reports = cluster.proxies(
        call.source, nodes, called=service_label(call.destination.name, call.destination.namespace)
    )
    results = [Findings() for _ in rows]
    running = [_check_program(row, reports, call, result) for row, result in zip(rows, results, strict=True)]
    is_partial = not all(result.has_fault for result in results)
    for result in results:
        findings.merge(result, partly=is_partial)
    if any(running) and all(report.lacks_route for own in running for report in own):
        text = (
            f"{call.source} has no channel to {call.destination} now, so its token and gRPC's limits were not checked"
        )
        findings.note("grpc-problem", text)
    is_grpc = any(running) or any(row.service and is_grpc_program(row.service) for row in rows)
    return CallPath(place=locality_of(rows[0]), is_grpc=is_grpc, default_timeout=0 if is_grpc else None)


def check_native_server(
    row: CheckServiceNode, reports: Reports, call: Call, way: CallPath, sends_http1: bool, findings: Findings
) -> None:
    """Report why an instance without a proxy takes no calls, if it is a gRPC program."""
    if not (own := _check_program(row, reports, call, findings)) or (instance := row.service) is None:
        return
    port = find_port_number(instance.ports, way.port) or instance.port
    if not (ports := {number for report in own for number in report.server_ports or ()}):
        text = f"{instance.id} has started no xDS server, so nothing at its port {port} enforces intentions"
        findings.fault("grpc-no-server", f"{text}; or its xDS stream fails, which its command would say")
    elif failure := next((item for report in own for item in (report.endpoints or {}).items()), None):
        text = f"{instance.id} completes no TLS handshake at {failure[0]}, where callers dial it: {failure[1]}"
        findings.fault("grpc-no-server", text)
    elif port not in ports and ports <= set(port_numbers(instance)):
        findings.fault("grpc-no-server", f"{instance.id} has no xDS server at its port {port}")
    elif port not in ports:
        text = f"{instance.id} is registered at port {port}, but its xDS server is at port {min(ports)}"
        findings.hidden("grpc-no-server", text)
    if call.source_peer:
        findings.fault("grpc-closed", f"{instance.id} has no proxy, and gRPC refuses callers from peers")
    if sends_http1 and not way.is_grpc:
        findings.fault("protocol-wrong", f"{instance.id} speaks gRPC, though its protocol is http")


def check_handshake(proxy: NodeService, protocol: str, findings: Findings) -> None:
    """Report a proxy that a gRPC program cannot call; `protocol` is that of its service."""
    protocol = str((proxy.proxy.config or {}).get("protocol") or protocol).lower()
    if protocol not in HTTP2_PROTOCOLS:
        text = f"{proxy.id} does not select HTTP/2 in its handshake, as gRPC requires: its protocol is {protocol}"
        findings.fault("grpc-needs-protocol", text)


def _check_program(row: CheckServiceNode, reports: Reports, call: Call, findings: Findings) -> list[ProxyReport]:
    """Report a program's problems, and return the reports on it if it runs; a Pod's may come from several servers."""
    if (instance := row.service) is None or row.node is None:
        return []
    key = row.node.node, instance.id
    own = [] if isinstance(reports, Unknown) else [item for item in reports if (item.node, item.id) == key]
    running = [report for report in own if report.state.running]
    for report in running or own:
        check_sync(f"The gRPC program {instance.id}", report.state, findings)
    if own and not running and not any(report.state.is_refused for report in own):
        text = f"The gRPC program {instance.id} is not connected to the agent{describe_reason(own[0].state)}"
        findings.fault("grpc-not-running", text, ID=instance.id, NAMESPACE=instance.namespace)
    elif not own and is_grpc_program(instance):
        text = f"The agent of {row.node.node} does not report whether the gRPC program {instance.id} is running"
        findings.hidden("proxy-unseen", text, **call.placeholders())
    if not all(report.state.complete for report in running):
        findings.fault("proxy-unconfigured", f"The agent has not finished composing the configuration of {instance.id}")
    for problem in dict.fromkeys(problem for report in running for problem in report.state.problems or ()):
        if problem.startswith(UNREADABLE):
            findings.fault("grpc-lacks-rights", f"{instance.id} has no proxy, and {problem}")
        elif problem.startswith((DENIES_ALL, CALLS_FAIL)):
            findings.fault("grpc-closed", f"{instance.id} has no proxy, and {problem}")
        else:
            findings.warn("grpc-problem", f"{instance.id} has no proxy: {problem}")
    return running
