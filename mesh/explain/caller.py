"""Checks the caller's side: its instances, their proxies, and how those lead to the destination."""

from collections.abc import Sequence

import msgspec

from mesh.chains import UDP
from mesh.explain.extensions import accepts_plain_calls
from mesh.explain.facts import Call, CallPath, Cluster, InstanceQuery, ProxyReport, Unknown, visible_lookup
from mesh.explain.findings import Findings, Level
from mesh.explain.grpc_programs import check_native_callers
from mesh.explain.instances import Rows, describe_check, is_alias, is_maintenance
from mesh.explain.proxies import check_proxy, find_report
from mesh.explain.timeouts import default_timeout
from mesh.intentions import covers
from mesh.localities import locality_of
from mesh.naming import PREPARED_QUERY, service_label
from mesh.services.central_defaults import (
    TRANSPARENT,
    UPSTREAM_ROUTERS,
    find_router,
    resolve_defaults,
    upstreams_of,
    with_defaults,
)
from mesh.services.native import is_grpc_program
from mesh.services.stopped_agents import is_stopping
from mesh.services.validation import service_problems
from mesh.snapshot.datagrams import find_outbound_obstacle
from mesh.snapshot.dependencies import Endpoints
from mesh.snapshot.endpoints import direct_addresses, served_ports
from model.kinds import CONNECT_PROXY, CRITICAL, GATEWAY_KINDS, SERF_HEALTH, EntryKind, ServiceKind
from model.names import ServiceName
from model.namespaces import resolve, spelled
from model.structs.catalog import CheckServiceNode, ConnectProxyConfig, NodeService, ServiceRef, Upstream
from model.structs.catalog_rpc import IndexedCheckServiceNodes
from model.structs.config_entries import MeshConfigEntry
from model.structs.proxy_status import OUTDATED_CHECK


def check_caller(call: Call, cluster: Cluster, now: float, findings: Findings) -> CallPath:
    """Report what prevents the caller's calls; returns how its proxy leads to the destination."""
    rows = cluster.instances(InstanceQuery(call.source))
    if isinstance(rows, Unknown):
        if rows.why != "unasked":
            findings.hidden("not-visible", f"The instances of {call.source} are not visible: {rows.reason}")
        return CallPath()
    services = [row.service for row in rows if row.service is not None]
    if not services:
        findings.fault("source-unknown", f"No instance of {call.source} is registered")
        return CallPath()
    if services[0].kind == CONNECT_PROXY:
        proxied_service = services[0].proxy.destination_service_name
        findings.fault("source-is-proxy", f"{call.source} is the proxy of {proxied_service}")
        return CallPath()
    if services[0].kind in GATEWAY_KINDS:
        _check_proxies(call, cluster, now, rows, findings)
        return CallPath(
            api_gateway=services[0].kind == EntryKind.API_GATEWAY, default_timeout=default_timeout(services[0])
        )
    if any(service.connect.native or is_grpc_program(service) for service in services):
        return check_native_callers(call, rows, cluster, findings)
    proxies = cluster.instances(InstanceQuery(call.source, connect=True))
    sidecars = [] if isinstance(proxies, Unknown) else [row for row in proxies if _is_sidecar(row, call.source.name)]
    if not sidecars and not call.peer and accepts_plain_calls(call.destination, cluster):
        text = f"{call.source} has no sidecar: it can call those of {call.destination} at their ports, without TLS"
        findings.note("plain-call", text)
        return CallPath(plain=True)
    if not sidecars:
        findings.fault("source-without-sidecar", f"{call.source} has no sidecar, so it is not in the mesh")
        return CallPath()
    path = _check_proxies(call, cluster, now, sidecars, findings)
    return path._replace(default_timeout=max(default_timeout(row.service) for row in sidecars))


def _is_sidecar(row: CheckServiceNode, service: str) -> bool:
    return (
        row.service is not None
        and row.service.kind == CONNECT_PROXY
        and ServiceName(row.service.proxy.destination_service_name) == ServiceName(service)
    )


def _check_proxies(call: Call, cluster: Cluster, now: float, proxies: Rows, findings: Findings) -> CallPath:
    """Check each proxy; a fault in only some of them makes only some calls fail."""
    results: list[Findings] = []
    path = CallPath()
    nodes = tuple(dict.fromkeys(row.node.node for row in proxies if row.node is not None))
    reports = cluster.proxies(
        call.source, nodes, called=service_label(call.destination.name, call.destination.namespace)
    )
    for row in proxies:
        proxy_findings = Findings()
        if (proxy_path := _ProxyCheck(call, cluster, row, reports, proxy_findings).run(now)) is not None:
            path = proxy_path._replace(
                place=locality_of(row),
                nodes=(*path.nodes, *proxy_path.nodes),
                redelivers=proxy_path.redelivers and (path.redelivers or not results),
                lacks_route=proxy_path.lacks_route and (path.lacks_route or not results),
            )
        results.append(proxy_findings)
    is_partial = not all(result.has_fault for result in results)
    for result in results:
        findings.merge(result, partly=is_partial)
    return path


class _ProxyCheck:
    """The check of one proxy of the caller."""

    def __init__(
        self,
        call: Call,
        cluster: Cluster,
        row: CheckServiceNode,
        reports: Sequence[ProxyReport] | Unknown,
        findings: Findings,
    ) -> None:
        assert row.service is not None
        self._call = call
        self._cluster = cluster
        self._row = row
        self._reports = reports
        self._service: NodeService = row.service
        self._findings = findings

    def run(self, now: float) -> CallPath | None:
        """Report what prevents its calls; returns its path to the destination, None where it has none."""
        if self._service.kind != CONNECT_PROXY and not self._serves_destination():
            return None  # A gateway with nothing to serve does not listen either.
        node = self._row.node.node if self._row.node is not None else ""
        for check in self._row.checks or ():
            if check.status != CRITICAL or is_maintenance(check) or is_alias(check) or is_stopping(check):
                continue
            if check.check_id == SERF_HEALTH:
                self._findings.fault(
                    "source-node-failed", f"The node {node}, where {self._call.source} runs, has failed"
                )
            elif check.check_id.startswith(OUTDATED_CHECK):  # It leads away only the callers of this proxy.
                self._findings.warn("proxy-outdated", f"The caller's proxy is outdated: {describe_check(check)}")
            elif check.service_id == self._service.id:
                self._findings.fault(
                    "source-proxy-failing",
                    f"The caller's proxy is unhealthy: {describe_check(check)}",
                    ID=self._service.proxy.destination_service_id or self._service.id,
                    NAMESPACE=self._service.namespace,
                )
        report = None
        if not self._findings.has_fault:
            report = find_report(self._service.id, node, self._reports, self._call, self._findings)
        if report is not None:
            is_gateway = self._service.kind != CONNECT_PROXY
            check_proxy(self._service, report.state, self._call.destination.name, now, self._findings, is_gateway)
        nodes = (node,) if report is not None else ()
        redelivers = report is not None and report.state.redelivers
        if self._service.kind != CONNECT_PROXY:
            return CallPath(nodes=nodes, redelivers=redelivers)
        for problem in service_problems(self._service):
            if "duplicates by local bind" in problem:
                self._findings.fault("port-taken", f"{self._service.id}: {problem}")
            elif "duplicates of" in problem and f'name="{self._call.destination.name}"' in problem:
                self._findings.fault("upstream-twice", f"{self._service.id}: {problem}")
        upstream = self._upstream()
        if upstream is None:
            return None
        is_bound = upstream.local_bind_port or upstream.local_bind_socket_path
        lacks_route = report is not None and report.lacks_route and not is_bound
        path = self._call_path(upstream)._replace(nodes=nodes, redelivers=redelivers, lacks_route=lacks_route)
        carries_bytes = report is not None and report.state.carries_bytes
        self._check_datagrams(upstream, path, carries_bytes)
        return path._replace(protocol="tcp", carries_bytes=True) if carries_bytes else path

    def _check_datagrams(self, upstream: Upstream, path: CallPath, carries_bytes: bool) -> None:
        """Report why the proxy sends no datagrams, if the destination speaks UDP."""
        if path.peer or not (obstacle := find_outbound_obstacle(upstream, not carries_bytes)):
            return
        chain = self._cluster.chain(self._call.destination, path)
        if not isinstance(chain, Unknown) and chain.protocol == UDP:
            text = f"{self._service.id} sends no datagrams to {self._call.destination}: {obstacle}"
            self._findings.fault("udp-not-sent", text)

    def _serves_destination(self) -> bool:
        """Return whether a gateway calls the destination: an ingress gateway only calls services of its entry."""
        entry = self._cluster.entry(self._service.kind, self._service.service, self._call.source.namespace)
        if self._service.kind != ServiceKind.INGRESS_GATEWAY or isinstance(entry, Unknown):
            return True
        listeners = (entry.listeners if entry is not None else None) or ()
        served = (service for listener in listeners for service in listener.services or ())
        if any(covers(self._referred(item.name, item.namespace), self._call.destination) for item in served):
            return True
        text = f"The gateway {self._service.service} does not serve {self._call.destination}"
        self._findings.fault("gateway-does-not-serve", text)
        return False

    def _referred(self, name: str, namespace: str) -> ServiceRef:
        """Return the service that the proxy's registration or entry refers to."""
        return ServiceRef(name, resolve(namespace, self._call.source.namespace) if self._cluster.has_namespaces else "")

    def _service_of(self, upstream: Upstream) -> ServiceRef:
        return self._referred(upstream.destination_name, upstream.destination_namespace)

    def _describe_upstream(self, upstream: Upstream) -> str:
        peer = upstream.destination_peer
        return str(self._service_of(upstream)) + (f" of the peer {peer}" if peer else "")

    def _upstream(self) -> Upstream | None:
        """Return the upstream for calls to the destination, and report what is wrong with it."""
        name, proxy = self._call.destination, self._service.proxy
        upstreams = [
            item
            for item in proxy.upstreams or ()
            if ServiceName(item.destination_name) == ServiceName(name.name) and item.destination_type != PREPARED_QUERY
            if self._service_of(item).namespace == name.namespace
            if self._call.peer in ("", item.destination_peer)
        ]
        # By default a call goes to the default port of this cluster's own service.
        upstreams.sort(key=lambda item: (bool(item.destination_peer), bool(item.destination_port)))
        bound = [item for item in upstreams if item.local_bind_port or item.local_bind_socket_path]
        if bound:
            self._check_ports(bound)
            self._check_named_ports(bound)
            return bound[0]
        implied = Upstream(
            destination_name=name.name, destination_namespace=spelled(name.namespace), destination_peer=self._call.peer
        )
        if proxy.mode == TRANSPARENT or self._is_transparent_by_default():
            self._check_virtual_address()
            return upstreams[0] if upstreams else implied
        if upstreams:
            text = f"{self._service.id} declares the upstream {name} without a local port"
            self._findings.fault("upstream-without-port", text)
            return upstreams[0]
        others = ", ".join(sorted(map(self._describe_upstream, proxy.upstreams or ()))) or "none"
        description = self._describe_upstream(implied)
        text = f"{self._service.id} does not declare {description} as an upstream (declared: {others})"
        self._findings.fault("upstream-missing", text)
        return None

    def _call_path(self, upstream: Upstream) -> CallPath:
        protocol = (upstream.config or {}).get("protocol")
        peer = upstream.destination_peer
        path = CallPath(upstream.datacenter, peer, protocol.lower() if isinstance(protocol, str) else "")
        proxy = self._with_defaults(upstream)
        if peer:
            return path._replace(gateway_mode=(proxy.upstreams or [upstream])[0].mesh_gateway.mode)
        routers = (proxy.config or {}).get(UPSTREAM_ROUTERS)
        namespaces = self._call.destination.namespace, self._call.source.namespace
        router = find_router(routers, upstream.destination_name, *namespaces)
        return path._replace(port=upstream.destination_port.lower(), router=router)

    def _with_defaults(self, upstream: Upstream) -> ConnectProxyConfig:
        """Return the proxy with one upstream, and with what the entries add to its registration."""
        proxy = msgspec.structs.replace(self._service.proxy, upstreams=[upstream])
        source, has_namespaces = self._call.source, self._cluster.has_namespaces
        service = msgspec.structs.replace(self._service, proxy=proxy, namespace=source.namespace)
        upstreams = upstreams_of(service, has_namespaces)
        defaults = resolve_defaults(visible_lookup(self._cluster), source.name, upstreams, proxy.mode, source.namespace)
        return with_defaults(service, defaults, has_namespaces).proxy

    def _is_transparent_by_default(self) -> bool:
        """Return whether the entries make the proxy transparent, as its registration has no mode."""
        if self._service.proxy.mode:
            return False
        common = EntryKind.PROXY_DEFAULTS, ServiceRef("global")
        for kind, subject in ((EntryKind.SERVICE_DEFAULTS, self._call.source), common):
            entry = self._cluster.entry(kind, subject.name, subject.namespace)
            mode = getattr(entry, "mode", "")
            if mode:
                return bool(mode == TRANSPARENT)
        return False

    def _check_ports(self, bound: Sequence[Upstream]) -> None:
        """Report upstreams whose port is that of the service or its proxy, which listen on the same address."""
        proxy = self._service.proxy
        for upstream in bound:
            if upstream.local_bind_port and upstream.local_bind_port in (self._service.port, proxy.local_service_port):
                owner = "the service itself" if upstream.local_bind_port == proxy.local_service_port else "the proxy"
                text = (
                    f"{self._service.id}: the upstream {upstream.destination_name} needs port "
                    f"{upstream.local_bind_port}"
                )
                self._findings.fault("port-taken", f"{text}, which {owner} uses")

    def _check_named_ports(self, bound: Sequence[Upstream]) -> None:
        """Report upstreams that name a port which the destination's instances do not have."""
        peer = bound[0].destination_peer
        bound = [item for item in bound if item.destination_peer == peer]
        rows = self._cluster.instances(InstanceQuery(self._call.destination, peer=peer, connect=True))
        if isinstance(rows, Unknown) or not rows:
            return  # The check of the destination reports it.
        if any(row.service is not None and row.service.kind == ServiceKind.TERMINATING_GATEWAY for row in rows):
            registered = self._cluster.instances(InstanceQuery(self._call.destination))
            rows = [*rows, *(() if isinstance(registered, Unknown) else registered)]
        port_names = {
            item.name.lower() for row in rows if row.service is not None for item in served_ports(row.service)
        }
        missing = [item.destination_port for item in bound if item.destination_port.lower() not in {"", *port_names}]
        for name in missing:
            available = ", ".join(sorted(port_names)) or "no named ports" + (" that its peer reports" if peer else "")
            text = f"{self._service.id} calls the port {name} of {self._call.destination}, which has {available}"
            self._findings.add(Level.PARTIAL if len(missing) < len(bound) else Level.FAULT, "port-unknown", text)

    def _check_virtual_address(self) -> None:
        name, peer = self._call.destination, self._call.peer
        rows = self._cluster.instances(InstanceQuery(name, peer=peer, connect=True))
        if isinstance(rows, Unknown) or not rows:
            return  # The check of the destination reports it.
        need = Endpoints(name.name, self._cluster.datacenter, peer=peer, namespace=name.namespace)
        if not need.extract(IndexedCheckServiceNodes(nodes=list(rows))).virtual:
            text = f"{name} has no virtual address, which transparent proxies need to reach it"
            self._findings.fault("no-virtual-address", text)
        elif not peer and self._allows_passthrough() and (open_ones := list(filter(_accepts_plain_connections, rows))):
            text = (
                f"Calls to the virtual address of {name} use the mesh; those to addresses of instances, such as "
                f"{direct_addresses(open_ones)[0]}, bypass the mesh in plain text, regardless of intentions"
            )
            self._findings.note("around-the-mesh", text)

    def _allows_passthrough(self) -> bool:
        """Return whether transparent proxies pass through connections to destinations outside the mesh."""
        mesh = self._cluster.entry(EntryKind.MESH, "mesh")
        settings = mesh.transparent_proxy if isinstance(mesh, MeshConfigEntry) else None
        return settings is None or not settings.mesh_destinations_only


def _accepts_plain_connections(row: CheckServiceNode) -> bool:
    """Return whether an instance is also reachable without its proxy."""
    service = row.service
    if service is None or service.kind != CONNECT_PROXY or service.proxy.mode == TRANSPARENT:
        return False
    return bool(direct_addresses([row]))
