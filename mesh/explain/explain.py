"""Follows one call from its caller's proxy to the called instances."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from mesh.chains import L7_PROTOCOLS, UDP
from mesh.explain.api_gateway import list_gateway_branches
from mesh.explain.caller import check_caller
from mesh.explain.extensions import check_extensions
from mesh.explain.external_hosts import check_egress, check_external_target, resolve_host
from mesh.explain.facts import Call, CallPath, Cluster, InstanceQuery, ProxyReport, Unknown, target_for, visible_lookup
from mesh.explain.findings import VISIBLE_ELSEWHERE_KINDS, Explanation, Finding, Findings, Level
from mesh.explain.grpc_programs import check_handshake, check_native_server
from mesh.explain.instances import Rows, check_target, describe_target, report_locality
from mesh.explain.mesh_gateways import check_mesh_gateways, uses_local_gateway
from mesh.explain.pods import check_shared_port, find_deciding_service
from mesh.explain.policies import check_access
from mesh.explain.proxies import check_proxy, find_report
from mesh.explain.redelivery import InstanceFindings, Redelivery
from mesh.explain.routing import Branch, check_protocol, list_branches, report_missing_chain
from mesh.explain.timeouts import default_timeout, report_inbound_timeout
from mesh.exports import EXPORTS, consuming_peers, without_namespaces
from mesh.intentions import PLAIN_CALLERS
from mesh.localities import UNKNOWN_LOCALITY, distance, locality_of
from mesh.sameness import expand_exports
from mesh.services.pod_addresses import has_pod_address
from mesh.services.ports import find_port_number
from mesh.services.sleep import is_sleeping, is_stand_in
from mesh.snapshot.datagrams import NO_DATAGRAMS, find_inbound_obstacle
from mesh.snapshot.endpoints import endpoints_of
from mesh.snapshot.redelivery import RETRIES
from model.feature_gates import FULL_EXPORTS
from model.go.errors import format_address
from model.kinds import CONNECT_PROXY, EntryKind, ServiceKind
from model.membership import lacks_gossip
from model.structs.catalog import CheckServiceNode, MeshGatewayConfig, NodeService, ServiceRef
from model.structs.config_entries import MeshConfigEntry
from model.structs.discovery_chain import CompiledDiscoveryChain, DiscoveryTarget

MAX_PROXIES = 50
"""Maximum number of instances of the called service that are checked."""
_PROTOCOLS = {"http": "HTTP/1", "http2": "HTTP/2", "grpc": "HTTP/2"}
"""What a service must speak, by its protocol."""


def explain(call: Call, cluster: Cluster, now: float) -> Explanation:
    """Explain why a call works or fails. `now` is the Unix time, for certificates. Raises RegexpError."""
    findings = Findings()
    _check_namespace(call.source, call.source_peer, cluster, findings)
    if findings:
        return Explanation(str(call.source), str(call.destination), "no", tuple(findings))
    path = check_caller(call, cluster, now, findings) if not call.source_peer else CallPath()
    _check_tls(cluster, findings)
    if call.source_peer:
        _check_export(call, cluster, findings)
        check_mesh_gateways(call.destination, True, cluster, now, findings)
    if peer := path.peer or call.peer:
        mode = MeshGatewayConfig(mode=path.gateway_mode)
        target = msgspec.structs.replace(target_for(call.destination), peer=peer, mesh_gateway=mode)
        if check_target(target, call.source, cluster, findings) and uses_local_gateway(target, cluster.datacenter):
            check_mesh_gateways(call.destination, False, cluster, now, findings)
    elif (service := resolve_host(call, cluster, findings)) is not None:
        if service == call.destination and not call.source_peer:
            check_egress(call, cluster, findings)
        resolved = call._replace(destination=service)
        branches = _list_branches(resolved, path, cluster, findings)
        source = ServiceRef(PLAIN_CALLERS) if path.plain else call.source
        _Destination(resolved._replace(source=source), cluster, now, path).check(branches, findings)
        if path.lacks_route and service == call.destination:
            _report_missing_route(call, cluster, findings)
        if findings.has_fault:  # Otherwise the calls may go to a peer or another datacenter.
            missing = Findings()
            _check_namespace(call.destination, "", cluster, missing)
            findings = missing or findings
    levels = {item.level for item in findings}
    decided = {Level.FAULT: "no", Level.PARTIAL: "partly", Level.HIDDEN: "unknown"}
    works = next((word for level, word in decided.items() if level in levels), "yes")
    if works == "no":  # Findings that point elsewhere are no help then.
        findings = Findings(item for item in findings if item.kind not in VISIBLE_ELSEWHERE_KINDS)
    if any(item.kind in ("outside-egress", "no-route") for item in findings):  # No call uses the mesh then.
        findings = Findings(item for item in findings if item.kind != "around-the-mesh")
    if any(item.kind in ("udp-not-sent", "udp-not-received") for item in findings):  # The proxy reports the same.
        findings = Findings(item for item in findings if item.kind != "proxy-problem" or NO_DATAGRAMS not in item.text)
    return Explanation(str(call.source), str(call.destination), works, tuple(sorted(findings, key=_sort_key)))


def _report_missing_route(call: Call, cluster: Cluster, findings: Findings) -> None:
    """Report a name without a route, unless a reason is known, or it may be called outside the mesh."""
    if any(item.level in (Level.FAULT, Level.HIDDEN) for item in findings):
        return
    rows = cluster.instances(InstanceQuery(call.destination, connect=True))
    has_sidecars = not isinstance(rows, Unknown) and any(x.service and x.service.kind == CONNECT_PROXY for x in rows)
    is_routed = any(item.kind in ("redirected", "route-answers") for item in findings)
    if has_sidecars or is_routed or call.source.namespace != call.destination.namespace:
        findings.fault("no-route", f"The transparent proxy of {call.source} has no route to {call.destination}")


def _check_namespace(service: ServiceRef, peer: str, cluster: Cluster, findings: Findings) -> None:
    """Check that the namespace of a service exists; no other advice helps until it does."""
    if service.namespace and not peer and cluster.lacks_namespace(service.namespace):
        findings.fault("namespace-unknown", f"The namespace of {service} does not exist", NAMESPACE=service.namespace)


def _check_export(call: Call, cluster: Cluster, findings: Findings) -> None:
    """Check that the called service is exported to the caller's peer, if the token may read the exports."""
    written = cluster.entry(*EXPORTS)
    if isinstance(written, Unknown):
        return
    exports = expand_exports(
        written if cluster.has_namespaces else without_namespaces(written), visible_lookup(cluster)
    )
    if call.source_peer not in consuming_peers(exports, call.destination):
        text = f"{call.destination} is not exported to the peer {call.source_peer}"
        findings.fault("not-exported", text, **call.placeholders(), PEER=call.source_peer)


def _list_branches(call: Call, path: CallPath, cluster: Cluster, findings: Findings) -> list[Branch]:
    """Return the branches that calls take, and report the effects of the routes on their way."""
    if path.plain or (call.source_peer and cluster.has_gate(FULL_EXPORTS) is False):
        return [Branch("", (target_for(call.destination),))]
    if path.api_gateway:
        return list_gateway_branches(call, cluster, findings)
    chain = cluster.chain(ServiceRef(path.router, call.source.namespace), path) if path.router else None
    if isinstance(chain, CompiledDiscoveryChain) and chain.has_router:
        findings.note("own-router", f"{call.source} has routes of its own for {call.destination}: {path.router}")
    elif not (isinstance(chain, Unknown) and chain.why == "rights"):
        chain = cluster.chain(call.destination, path)
    if isinstance(chain, Unknown):
        report_missing_chain(call, chain, findings)
        return []
    if not chain.nodes:
        return []
    default_chain = cluster.chain(call.destination, CallPath(path.datacenter, port=path.port))
    check_protocol(call, chain, path, default_chain, findings)
    return list_branches(call, chain, findings)


def _sort_key(finding: Finding) -> int:
    return list(Level).index(finding.level)


def _triggers_failover(findings: Sequence[Finding]) -> bool:
    """Return whether findings about a target send its calls to a failover target."""
    return any(item.level == Level.FAULT or item.kind == "agent-stopped" for item in findings)


class _Destination(NamedTuple):
    """The called side of one call; `way` is the path that its caller's proxy uses."""

    call: Call
    cluster: Cluster
    now: float
    way: CallPath
    protocol: str = ""
    """The protocol of the branch that is being checked."""
    timeout: float | None = None
    """Its timeout."""
    is_declared: bool = False
    """Whether the called port has the protocol that its platform declares, and so no default timeout."""

    def check(self, branches: list[Branch], findings: Findings) -> None:
        """Check all branches that calls take; if only some branches fail, only some calls do."""
        results = []
        for branch in branches:
            branch_findings = Findings()
            self._check_branch(branch, branch_findings)
            results.append(branch_findings)
        shared = set(results[0]).intersection(*results[1:]) if results else set()
        for branch, branch_findings in zip(branches, results, strict=True):
            for position, item in enumerate(branch_findings):
                if branch.which and item.level == Level.FAULT and item not in shared:
                    subject = branch.which[0].upper() + branch.which[1:]
                    branch_findings[position] = item._replace(text=f"{subject} fail: {item.text}")
        _merge_findings(results, findings)

    def _check_branch(self, branch: Branch, findings: Findings) -> None:
        datacenter, name = self.cluster.datacenter, self.call.destination
        if branch.targets[0].service_ref != name:
            findings.note(
                "redirected",
                f"{branch.which or 'Calls'} to {name} go to {describe_target(branch.targets[0], datacenter)}",
            )
        if not branch.targets[0].peer and check_external_target(branch.targets[0].service_ref, self.cluster, findings):
            return
        is_tcp = branch.protocol == UDP and self.way.api_gateway  # Gateways do not tunnel.
        self._replace(protocol="tcp" if is_tcp else branch.protocol, timeout=branch.timeout)._check_targets(
            branch, findings
        )

    def _check_targets(self, branch: Branch, findings: Findings) -> None:
        """Check the target that gets the calls of a branch, and the next ones if none of its instances takes them."""
        reached, rows = self._find_active_target(branch, findings)
        report_locality(reached, self.call.source, self.way.place, rows, findings)
        if rows and uses_local_gateway(reached, self.cluster.datacenter):
            check_mesh_gateways(reached.service_ref, False, self.cluster, self.now, findings)
        if reached.peer:  # A peer does not report the state of its proxies.
            return
        call, rules = self.call._replace(request=branch.request or self.call.request), Findings()
        service = reached.service_ref
        reports = self._fetch_reports(reached, rows[:MAX_PROXIES])
        authorizes_requests = self._check_intentions(call, service, rows, reports, rules)
        check_extensions(call, service, rows, self.cluster, rules)
        own_chain = self.cluster.chain(service, CallPath(port=self.way.port))
        nodes = () if isinstance(own_chain, Unknown) else (own_chain.nodes or {}).values()
        called = self._replace(is_declared=any(node.resolver and node.resolver.declared for node in nodes))
        results = called._check_instances(reached, rows[:MAX_PROXIES], reports, authorizes_requests)
        received = self.protocol if isinstance(own_chain, Unknown) else own_chain.protocol
        redelivery = Redelivery(self.way, self.protocol, received)
        skipped = [item for item in results if redelivery.skips(item)]
        others = [item for item in results if not redelivery.skips(item)]
        if rows and len(skipped) == len(rows):
            applied = Findings() if all(item.is_proxy_down for item in skipped) else rules
            if not applied.has_fault and self._check_failover(branch, reached, findings):
                findings.merge(applied)
                redelivery.report(skipped, service, findings)
                return
        findings.merge(rules)
        if 0 < len(skipped) <= branch.retries and not all(item.has_fault for item in others):
            redelivery.report(skipped, service, findings)
            results = others
        _merge_findings(results, findings, is_partial=len(rows) > MAX_PROXIES)
        if len(rows) > MAX_PROXIES:
            text = f"Only {MAX_PROXIES} of {len(rows)} instances of {service} were checked"
            findings.hidden("instances-unseen", text, **self.call.placeholders())

    def _check_failover(self, branch: Branch, reached: DiscoveryTarget, findings: Findings) -> bool:
        """Return whether calls that reach no instance of a target work at a later one; if so, report on that."""
        targets = [branch.targets[0], *self._sort_failover_targets(branch, branch.targets[1:])]
        later = tuple(targets[targets.index(reached) + 1 :])
        if not later or branch.retries < RETRIES:
            return False
        later_findings = Findings()
        self._check_targets(branch._replace(targets=later, regions=None), later_findings)
        if later_findings.has_fault:
            return False
        source, destination = (describe_target(item, self.cluster.datacenter) for item in (reached, later[0]))
        findings.warn("failover-in-use", f"Calls fail over from {source} to {destination}: they reach no instance")
        findings.merge(later_findings)
        return True

    def _fetch_reports(self, target: DiscoveryTarget, rows: Rows) -> Sequence[ProxyReport] | Unknown:
        nodes = tuple(dict.fromkeys(row.node.node for row in rows if row.node and not is_stand_in(row.service)))
        datacenter = target.datacenter if target.datacenter != self.cluster.datacenter else ""
        return self.cluster.proxies(target.service_ref, nodes, datacenter=datacenter) if nodes else ()

    def _check_intentions(
        self, call: Call, service: ServiceRef, rows: Rows, reports: Sequence[ProxyReport] | Unknown, findings: Findings
    ) -> bool:
        """Like `check_access`, but with the intentions of the first instance's other services, if it is a Pod."""
        instances = [row.service for row in rows if row.service is not None]
        proxy = instances[0] if instances else None
        if proxy is None or isinstance(reports, Unknown):
            return check_access(call, service, service, instances, self.way.port, self.cluster, findings)
        pod = next((report.pod_services for report in reports if report.id == proxy.id), None) or ()
        deciding = find_deciding_service(service, pod, self.cluster, findings)
        port = find_port_number(proxy.proxy.local_service_ports, self.way.port) or proxy.proxy.local_service_port
        check_shared_port(call, deciding, port, pod, self.cluster, findings)
        return check_access(call, service, deciding, instances, self.way.port, self.cluster, findings)

    def _check_instances(
        self, target: DiscoveryTarget, rows: Rows, reports: Sequence[ProxyReport] | Unknown, authorizes_requests: bool
    ) -> list[InstanceFindings]:
        """Return the findings about each healthy instance of a target."""
        datacenter = target.datacenter if target.datacenter != self.cluster.datacenter else ""
        unreachable = self._find_unreachable(rows)
        results = []
        for row in rows:
            row_findings = InstanceFindings()
            if row.service is not None and row.service.kind == CONNECT_PROXY:
                self._check_sidecar(row, row.service, reports, authorizes_requests, row_findings)
            elif row.service is not None and self.protocol == UDP:
                row_findings.fault("udp-not-received", f"{row.service.id} accepts no datagrams: only sidecars do")
            elif row.service is not None and row.service.kind == ServiceKind.TERMINATING_GATEWAY:
                self._check_terminating_gateway(row, row.service, target.service_ref, datacenter, row_findings)
            else:
                sends_http1 = self.protocol == "http" and not self.is_declared
                check_native_server(row, reports, self.call, self.way, sends_http1, row_findings)
            if self.way.is_grpc and row.service is not None and row.service.kind:
                check_handshake(row.service, self.protocol, row_findings)
            if not row_findings.has_fault:
                self._check_endpoint(row, unreachable, row_findings)
            results.append(row_findings)
        return results

    def _find_active_target(self, branch: Branch, findings: Findings) -> tuple[DiscoveryTarget, Rows]:
        """Return the first target that gets traffic, and its instances; else the first target and no instances.

        A target whose agents have stopped is the last resort.
        """
        first, *others = branch.targets
        datacenter = self.cluster.datacenter
        first_findings = Findings()
        rows = check_target(first, self.call.source, self.cluster, first_findings)
        chosen = None if first_findings.has_fault else (first, rows, first_findings)
        for other in self._sort_failover_targets(branch, others) if _triggers_failover(first_findings) else ():
            other_findings = Findings()
            rows = check_target(other, self.call.source, self.cluster, other_findings)
            if not _triggers_failover(other_findings) or (chosen is None and not other_findings.has_fault):
                chosen = other, rows, other_findings
            if not _triggers_failover(other_findings):
                break
        if chosen is None:
            findings.merge(first_findings)
            if others:
                names = ", ".join(describe_target(item, datacenter) for item in others)
                findings.fault("failover-dead", f"All failover targets fail, too: {names}")
            return first, ()
        target, rows, target_findings = chosen
        if target is not first:
            reasons = "; ".join(item.text for item in first_findings if _triggers_failover([item]))
            text = f"Calls fail over from {describe_target(first, datacenter)} to {describe_target(target, datacenter)}"
            findings.warn("failover-in-use", f"{text}: {reasons}")
        findings.merge(target_findings)
        return target, rows

    def _sort_failover_targets(self, branch: Branch, others: Sequence[DiscoveryTarget]) -> Sequence[DiscoveryTarget]:
        """Return the failover targets in their order."""
        if branch.regions is None:
            return others
        regions = branch.regions

        def target_distance(target: DiscoveryTarget) -> int:
            places = [locality_of(row) for row in check_target(target, self.call.source, self.cluster, Findings())]
            return min(distance(self.way.place, locality, regions) for locality in places or [UNKNOWN_LOCALITY])

        return sorted(others, key=target_distance)

    def _check_terminating_gateway(
        self,
        row: CheckServiceNode,
        gateway: NodeService,
        service: ServiceRef,
        datacenter: str,
        findings: InstanceFindings,
    ) -> None:
        """Check that a terminating gateway runs and reaches the service, which is outside the mesh."""
        node = row.node.node if row.node is not None else ""
        rows = self.cluster.instances(InstanceQuery(service, datacenter))
        endpoints = [
            format_address(item.service.address or (item.node.address if item.node else ""), item.service.port)
            for item in (() if isinstance(rows, Unknown) else rows[:MAX_PROXIES])
            if item.service is not None
        ]
        reports = self.cluster.proxies(ServiceRef(gateway.service, gateway.namespace), (node,), endpoints, datacenter)
        report = find_report(gateway.id, node, reports, self.call, findings)
        if report is None:
            return
        findings.state = report.state
        check_proxy(gateway, report.state, service.name, self.now, findings)
        failures = report.endpoints or {}
        for endpoint, reason in failures.items():
            text = f"The gateway {gateway.id} cannot connect to {service} at {endpoint}: {reason}"
            level = Level.FAULT if len(failures) == len(set(endpoints)) else Level.PARTIAL
            findings.add(level, "service-not-listening", text)

    def _find_unreachable(self, rows: Rows) -> dict[str, str]:
        """Return the endpoints of instances that a proxy of the caller cannot reach, with the reasons."""
        endpoints = tuple(endpoint for row in rows for endpoint in self._list_endpoints(row))
        if not endpoints or not self.way.nodes:
            return {}
        reports = self.cluster.proxies(self.call.source, self.way.nodes, endpoints)
        return {
            endpoint: reason
            for report in (() if isinstance(reports, Unknown) else reports)
            for endpoint, reason in (report.endpoints or {}).items()
        }

    def _list_endpoints(self, row: CheckServiceNode) -> Sequence[str]:
        """Return the endpoints of an instance that is called directly. A handshake with a stand-in would wake it."""
        if row.node is None or row.node.datacenter != self.cluster.datacenter or is_stand_in(row.service):
            return ()
        return [format_address(item.address, item.port) for item in endpoints_of([row], wan=False)]

    def _check_endpoint(self, row: CheckServiceNode, unreachable: Mapping[str, str], findings: Findings) -> None:
        for endpoint in self._list_endpoints(row):
            if endpoint in unreachable and row.service is not None:
                text = f"The host of {self.call.source} cannot reach {row.service.id} at {endpoint}"
                kind = "host-closed" if lacks_gossip(row.checks or ()) else "port-unreachable"
                findings.fault(kind, f"{text}: {unreachable[endpoint]}")

    def _check_sidecar(
        self,
        row: CheckServiceNode,
        service: NodeService,
        reports: Sequence[ProxyReport] | Unknown,
        authorizes_requests: bool,
        findings: InstanceFindings,
    ) -> None:
        """Check that a sidecar runs and reaches its service."""
        proxy = service.proxy
        if is_stand_in(service):
            return
        has_port = bool(proxy.local_service_socket_path or proxy.local_service_port)
        if not has_port and not has_pod_address(service):
            findings.fault("sidecar-without-port", f"{service.id} has no port for its service")
            return
        node = row.node.node if row.node is not None else ""
        report = find_report(service.id, node, reports, self.call, findings)
        if report is None:
            return
        findings.state, findings.has_one_port = report.state, len(proxy.local_service_ports or ()) <= 1
        check_proxy(service, report.state, proxy.destination_service_name, self.now, findings)
        if authorizes_requests and report.state.carries_bytes:
            text = f"An intention depends on requests, which {service.id} cannot read, so it refuses all calls"
            findings.fault("permissions-need-envoy", text)
        if self.protocol == UDP and (obstacle := find_inbound_obstacle(service, not report.state.carries_bytes)):
            findings.fault("udp-not-received", f"{service.id} accepts no datagrams: {obstacle}")
        if self.protocol in L7_PROTOCOLS and not report.state.carries_bytes:
            own = report.request_timeout
            if own is None and (self.is_declared or not default_timeout(service)):
                own = 0
            name = proxy.destination_service_name
            report_inbound_timeout(name, own, self.timeout, self.way.default_timeout, findings)
        if not has_port:
            text = (
                f"{service.id} has no Service, so calls reach it only at the address of its Pod, which was not tested"
            )
            findings.hidden("service-unseen", text, ADDRESS=f"{service.address}:PORT")
        elif not findings.has_fault and not is_sleeping(row.checks):
            _check_ports(service, report, self.way.port, self.protocol == UDP, findings)


def _check_ports(service: NodeService, report: ProxyReport, called: str, is_udp: bool, findings: Findings) -> None:
    """Check whether a service responds on its ports, using its agent's tests; calls go to the port `called`."""
    if report.ports is None:
        address = format_address(service.proxy.local_service_address or "127.0.0.1", service.proxy.local_service_port)
        text = f"Whether {service.id} reaches its service at {address} can only be checked where it runs"
        findings.hidden("service-unseen", text, ADDRESS=address)
    if not any(item.name.lower() == called and not item.default for item in service.proxy.local_service_ports or ()):
        called = ""
    for port in report.ports or ():
        level = Level.FAULT if port.name == called else Level.PARTIAL
        if called and not port.name:
            continue  # The caller has no upstream for the default port.
        if port.name == called and is_udp and port.reason != UDP:
            findings.fault("udp-not-received", f"{service.id} accepts no datagrams: it is configured for TCP only")
        elif port.name == called and not is_udp and port.reason == UDP:
            text = f"Whether the service behind {service.id} accepts TCP at {port.address} as well was not tested"
            findings.hidden("service-unseen", text, ADDRESS=port.address)
        elif port.problem == "closed":
            text = f"Nothing is listening on UDP port {port.address}, where {service.id} sends its datagrams"
            findings.add(level, "service-not-listening", text)
        elif port.problem == "unseen":
            text = (
                f"Whether the service behind {service.id} listens on UDP port {port.address} cannot be checked from "
                "here"
            )
            findings.hidden("udp-port-unseen", text, ADDRESS=port.address)
        elif port.problem == "connection":
            text = f"{service.id} cannot connect to its service at {port.address}: {port.reason}"
            findings.add(level, "service-not-listening", text)
        elif port.problem == "protocol":
            text = f"The service behind {service.id} does not speak {_PROTOCOLS[port.reason]} at {port.address}"
            findings.add(level, "protocol-wrong", f"{text}, though its protocol is {port.reason}")
        elif port.problem:
            text = f"The service behind {service.id} accepts connections at {port.address}, but does not respond"
            findings.hidden("service-silent", text, ADDRESS=port.address)


def _merge_findings(results: Sequence[Findings], findings: Findings, is_partial: bool = False) -> None:
    """Merge the findings of several branches; unless all of them fail, only some of the calls do."""
    is_partial = is_partial or not all(result.has_fault for result in results)
    for result in results:
        findings.merge(result, partly=is_partial)


def _check_tls(cluster: Cluster, findings: Findings) -> None:
    """Check that the TLS bounds for outgoing and incoming connections, which all proxies share, are compatible."""
    mesh = cluster.entry(EntryKind.MESH, "mesh")
    if not isinstance(mesh, MeshConfigEntry) or mesh.tls is None:
        return
    outgoing, incoming = mesh.tls.outgoing, mesh.tls.incoming
    for client, server in ((outgoing, incoming), (incoming, outgoing)):
        maximum, minimum = (client.tls_max_version if client else ""), (server.tls_min_version if server else "")
        if maximum.startswith("TLSv") and minimum.startswith("TLSv") and maximum < minimum:
            text = (
                f"The mesh entry allows at most {maximum} in one direction, but requires at least "
                f"{minimum} in the other"
            )
            findings.fault("tls-versions", text)
