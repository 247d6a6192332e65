"""Reports on running proxies and the services behind them, from this agent and from others.

Only a proxy's own agent can see whether it is running, and test the ports that it connects to. Other agents request
this with a gossip query that names the service; only addresses from the proxy's own configuration are tested.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator

import msgspec

from agent.checks.dial import DialError, dial
from agent.cluster.delegate import Delegate
from agent.cluster.join import has_servers
from agent.proxies.handshakes import is_unresponsive, make_context, probe
from agent.proxies.older_proxies import OlderProxies
from agent.proxies.snapshots import ProxySnapshots
from agent.proxies.udp_sockets import is_udp_port_open
from agent.proxies.unregistered_proxies import CombinedProxyRegistry
from agent.proxies.xds_server import XdsServer
from gossip.core import Status
from gossip.driver import Gossip
from gossip.wire import GossipError
from http_client.connection import Connection, connect_socket
from http_client.response import ExchangeError
from mesh import naming
from mesh.chains import UDP
from mesh.explain import facts
from mesh.services.sleep import is_sleeping
from mesh.snapshot.calls.shared_parts import TransparentSnapshot
from mesh.snapshot.parts import Endpoint, Snapshot, UdpTunnel
from mesh.snapshot.settings import Settings
from model.codec.wire import WireError, pack, unpack
from model.errors import RpcError
from model.go.errors import format_address
from model.kinds import PROXY_KINDS
from model.namespaces import Stored
from model.scoped_ids import ScopedID
from model.structs.catalog import HealthCheck, NodeService, ServiceRef
from model.structs.catalog_rpc import ProxyReportsRequest, ProxyReportsResponse
from model.structs.proxy_status import TOKEN_REFUSED, ProxyAddress, SyncState

log = logging.getLogger("lictor.agent.proxy")

CONNECT_TIMEOUT = 1.0
"""Timeout in seconds for each step of a port test."""
MAX_PORTS, MAX_ENDPOINTS = 10, 50
"""Maximum service ports, and maximum upstream endpoints, that are tested for one proxy."""
MAX_PAYLOAD = 700
"""Maximum bytes of reports in one response; Serf allows 1024 for the whole message."""
MAX_TEXT = 120
MAX_ROUNDS = 20
"""Maximum follow-up queries for reports that did not fit into a member's first response."""
MAX_RESPONDING = 4
"""Maximum queries from other agents that are handled at once; further ones are ignored."""

_HTTP1 = b"OPTIONS * HTTP/1.1\r\nHost: localhost\r\nUser-Agent: lictor-explain\r\nConnection: close\r\n\r\n"
"""A request about the server itself, which has no effect."""
_HTTP2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"
"""HTTP/2's preface with empty settings, to which a server responds with its own; it contains no request."""


class ProxyInspector:
    """Reports about the proxies of this agent, and collects the reports of others."""

    def __init__(
        self,
        delegate: Delegate,
        node: str,
        proxies: ProxySnapshots,
        registry: CombinedProxyRegistry,
        xds_server: XdsServer,
        list_checks: Callable[[ScopedID], Iterable[HealthCheck]],
        report_programs: Callable[[facts.ProxyQuery], Awaitable[list[facts.ProxyReport]]] | None = None,
    ) -> None:
        self._report_programs = report_programs
        self._list_checks = list_checks
        self._delegate = delegate
        self._node = node
        self._proxies = proxies
        self._registry = registry
        self._xds_server = xds_server
        self._responding = 0
        self.older_proxies = OlderProxies()

    async def collect(self, query: facts.ProxyQuery, args: ProxyReportsRequest) -> list[facts.ProxyReport]:
        """Return the reports on a service's proxies on the nodes in `args`; unresponsive agents are omitted.

        A server asks those outside this agent's pool. For nodes without an agent, such as Kubernetes Pods, any agent
        may be serving the proxies.
        """
        reports, nodes, gossip = await self.report(query), set(args.nodes or ()), self._delegate.gossip
        agents = set(filter(gossip.is_alive, nodes)) if isinstance(gossip, Gossip) else {self._node}
        if (others := nodes - agents - {report.node for report in reports}) and has_servers(gossip.servers()):
            servers = [] if isinstance(gossip, Gossip) else [server.name for server in gossip.servers()]
            names = [*servers, *sorted(others)]
            with contextlib.suppress(RpcError):
                reports += await self.collect_from(
                    msgspec.structs.replace(args, nodes=names, endpoints=query.endpoints, called=query.called)
                )
        if not isinstance(gossip, Gossip):
            return reports
        if others - {report.node for report in reports}:
            members = [member.name for member in await gossip.list_members() if member.status is Status.ALIVE]
            agents = set([name for name in members if name != self._node][: facts.MAX_AGENTS])
        agents.discard(self._node)
        for _ in range(MAX_ROUNDS):
            if not agents:
                break
            try:
                responses = await gossip.query(facts.PROXY_QUERY, pack(query), agents)
            except GossipError as error:
                log.debug("cannot query other agents about proxies: %s", error)
                break
            pages = {member: _read_response(payload) for member, payload in responses.items()}
            reports += [report for page in pages.values() for report in page.reports or ()]
            agents = {member for member, page in pages.items() if page.more}
            query = msgspec.structs.replace(query, skip=query.skip + 1)
        return reports

    async def collect_from(self, args: ProxyReportsRequest) -> list[facts.ProxyReport]:
        """Return the reports that a server collects, as in another datacenter. Raises RpcError."""
        reports: list[facts.ProxyReport] = []
        for skip in range(MAX_ROUNDS):
            args = msgspec.structs.replace(args, skip=skip)
            reply: ProxyReportsResponse = await self._delegate.call("Internal.ProxyReports", args)
            pages = [_read_response(payload) for payload in reply.responses or ()]
            reports += [report for page in pages for report in page.reports or ()]
            if not any(page.more for page in pages):
                break
        return reports

    async def respond(self, payload: bytes, send: Callable[[bytes], None]) -> None:
        """Respond to another agent's query."""
        if self._responding >= MAX_RESPONDING:
            return
        self._responding += 1
        try:
            query = unpack(facts.ProxyQuery, payload)
            pages = list(_split_reports(await self.report(query)))
            if query.skip < len(pages):
                response = facts.ProxyReports(more=query.skip + 1 < len(pages), reports=pages[query.skip])
                send(pack(response))
        except WireError as error:
            log.debug("cannot read a query about proxies: %s", error)
        finally:
            self._responding -= 1

    async def report(self, query: facts.ProxyQuery) -> list[facts.ProxyReport]:
        """Return reports about this agent's proxies and gRPC programs of a service, or of a gateway's name."""
        proxies = [
            (key, service)
            for key, main in self._registry.services.items()
            for service in self._list_registrations(key, main)
            if service.kind in PROXY_KINDS
            and service.namespace == query.namespace
            and query.service in (service.service, service.proxy.destination_service_name)
        ]
        reports = list(await asyncio.gather(*(self._report_proxy(key, service, query) for key, service in proxies)))
        reports += await self._report_programs(query) if self._report_programs is not None else []
        reports += self._report_departed(query, {(report.node, report.id) for report in reports})
        return [
            msgspec.structs.replace(item, state=self._add_status(item.state, item.node, item.id, query.namespace))
            for item in reports
        ]

    def _report_departed(self, query: facts.ProxyQuery, known: Container[tuple[str, str]]) -> list[facts.ProxyReport]:
        """Return reports on the proxies of other nodes that this agent no longer serves, as without a valid token."""
        return [
            facts.ProxyReport(node=address.node, id=address.id)
            for address, status in self._xds_server.monitor.list_statuses()
            if (status.service, address.namespace) == (query.service, query.namespace)
            and address.node
            and (address.node, address.id) not in known
        ]

    def _add_status(self, state: facts.ProxyState, node: str, proxy_id: str, namespace: Stored) -> facts.ProxyState:
        """Add to a proxy's state why it is not up to date."""
        status = self._xds_server.monitor.inspect(ProxyAddress("" if node == self._node else node, proxy_id, namespace))
        if status is None or status.state == SyncState.CURRENT:
            return state
        return msgspec.structs.replace(
            state,
            running=state.running and status.state != SyncState.DISCONNECTED,
            sync_state=status.state,
            sync_reason=status.reason,
            is_refused=status.reason.startswith(TOKEN_REFUSED),
            admits_denied=status.admits_denied,
            closed_ports=status.closed_ports,
        )

    def _list_registrations(self, key: ScopedID, main: NodeService) -> tuple[NodeService, ...]:
        """Return the registrations that a proxy serves, the main one first: a Pod may have several."""
        pod = self._registry.catalogued.find_pod(key)
        return (main, *pod.further) if pod is not None else (main,)

    def state(self, key: ScopedID) -> facts.ProxyState:
        """Return the state of a proxy of this agent."""
        return self._add_status(self._inspect(key)[0], self._node, *key)

    def _inspect(self, key: ScopedID) -> tuple[facts.ProxyState, Snapshot | None]:
        reads_http = self._proxies.reads_http(key)
        if reads_http is None:
            return facts.ProxyState(), None
        with self._proxies.track(key, reads_http) as handle:
            snapshot = handle.snapshot
        problems = [*self._xds_server.translation_problems(key), *self._proxies.list_refusals(key)]
        state = facts.ProxyState(
            running=True,
            complete=snapshot is not None,
            problems=[*problems, *snapshot.problems] if snapshot is not None else [],
            refused=self._xds_server.problems.get(key, {}),
            has_earlier_listeners=self._xds_server.has_earlier_listeners(key),
            may_lack_additions=self._xds_server.may_lack_additions(key),
            valid_before=snapshot.leaf.valid_before if snapshot is not None else 0.0,
            carries_bytes=not reads_http,
            redelivers=True,
        )
        return state, snapshot

    async def _report_proxy(self, key: ScopedID, service: NodeService, query: facts.ProxyQuery) -> facts.ProxyReport:
        state, snapshot = self._inspect(key)
        if query.called and state.problems:  # Only the first may fit into a response.
            called = naming.split_label(query.called)[0]
            state = msgspec.structs.replace(state, problems=sorted(state.problems, key=lambda text: called not in text))
        node = self._registry.catalogued.node_of(key)
        timeout = Settings(service.proxy.config, "", lambda _: None).milliseconds("local_request_timeout_ms")
        report = facts.ProxyReport(node=node or self._node, id=service.id, state=state, request_timeout=timeout)
        if (pod := self._registry.catalogued.find_pod(key)) is not None and pod.further:
            report = msgspec.structs.replace(report, pod_services=list(map(_describe, (pod.main, *pod.further))))
        if snapshot is None:
            return report
        if query.called and isinstance(snapshot, TransparentSnapshot):
            report = msgspec.structs.replace(report, lacks_route=_lacks_route(snapshot, query.called))
        if node:  # Of another host's ports, only the proxy's own can be tested from here.
            is_stalled = await is_unresponsive(snapshot, is_local=False)
        else:
            is_stalled, endpoints, ports = await asyncio.gather(
                is_unresponsive(snapshot, is_local=True),
                _test_endpoints(snapshot.whole(), query),
                _test_ports(snapshot, is_sleeping(self._list_checks(key))),
            )
            report = msgspec.structs.replace(report, ports=ports, endpoints=endpoints)
        return msgspec.structs.replace(report, state=msgspec.structs.replace(state, is_stalled=is_stalled))


def _lacks_route(snapshot: TransparentSnapshot, label: str) -> bool:
    prefix = naming.upstream_stats(ServiceRef(*naming.split_label(label)), snapshot.datacenter).lower()
    chains = (chain for listener in snapshot.calls.outline.listeners for chain in listener.chains)
    cluster = next(
        (name for name, item in snapshot.calls.outline.clusters.items() if item.service_label == label), None
    )
    # Another service's route may name one that the token cannot read, whose cluster stays empty.
    has_cluster = cluster is not None and snapshot.calls.endpoints.get(cluster) != ()
    return not has_cluster and all(chain.stat_prefix.lower() != prefix for chain in chains)


def _describe(proxy: NodeService) -> facts.PodService:
    ports = {proxy.proxy.local_service_port, *(port.port for port in proxy.proxy.local_service_ports or ())}
    return facts.PodService(proxy.proxy.destination_service_name, proxy.namespace, sorted(ports))


async def _test_endpoints(snapshot: Snapshot, query: facts.ProxyQuery) -> dict[str, str]:
    """Return the endpoints of a query that a proxy calls and cannot reach, with the reasons."""
    known = {
        format_address(endpoint.address, endpoint.port): None if endpoint.is_unproxied else cluster.tls
        for cluster in snapshot.clusters
        for endpoint in snapshot.endpoints.get(cluster.name, cluster.endpoints)
    }
    wanted = {item: known[item] for item in query.endpoints or () if item in known}
    endpoints = list(wanted.items())[:MAX_ENDPOINTS]
    in_mesh = {tls for _, tls in endpoints if tls is not None and tls.mesh and not tls.peer}
    contexts = {tls: await make_context(snapshot, tls) for tls in in_mesh}
    errors = await asyncio.gather(*(probe(item, contexts.get(tls) if tls else None, tls) for item, tls in endpoints))
    return {item: error for (item, _), error in zip(endpoints, errors, strict=True) if error}


async def _test_ports(snapshot: Snapshot, is_asleep: bool) -> list[facts.PortTest] | None:
    """Test the ports of the service behind a proxy, unless that would wake it."""
    if is_asleep:
        return None
    proxies = [chain.proxy for listener in snapshot.listeners for chain in listener.chains]
    udp_clusters = {proxy.cluster for proxy in proxies if isinstance(proxy, UdpTunnel)}
    tests = [
        (port, endpoint, UDP if cluster.name in udp_clusters else cluster.protocol)
        for cluster in snapshot.clusters
        if (port := naming.local_cluster_port(cluster.name)) is not None
        for endpoint in cluster.endpoints
    ]
    return list(await asyncio.gather(*(_test_port(*test) for test in tests[:MAX_PORTS])))


def _read_response(payload: bytes) -> facts.ProxyReports:
    """Return the reports of another agent; none if they cannot be read."""
    try:
        return unpack(facts.ProxyReports, payload)
    except WireError:
        return facts.ProxyReports()


def _split_reports(reports: list[facts.ProxyReport]) -> Iterator[list[facts.ProxyReport]]:
    """Yield lists of reports that fit into one response each; the last one may be empty."""
    page: list[facts.ProxyReport] = []
    size = 0
    for report in map(_shorten, reports):
        length = len(pack(report))
        if page and size + length > MAX_PAYLOAD:
            yield page
            page, size = [], 0
        page.append(report)
        size += length
    yield page


def _shorten(report: facts.ProxyReport) -> facts.ProxyReport:
    """Shorten the texts of a report so that it fits into one response."""
    state = report.state
    refused = {kind: reason[:MAX_TEXT] for kind, reason in list((state.refused or {}).items())[:1]}
    problems = [problem[:MAX_TEXT] for problem in (state.problems or ())[:1]]
    state = msgspec.structs.replace(
        state,
        sync_reason="" if refused else state.sync_reason[:MAX_TEXT],
        closed_ports=state.closed_ports and state.closed_ports[:4],
    )
    ports = sorted(report.ports or (), key=lambda port: not port.problem)
    return msgspec.structs.replace(
        report,
        state=msgspec.structs.replace(state, refused=refused, problems=problems),
        ports=None if report.ports is None else ports[:2],
        endpoints=dict(list((report.endpoints or {}).items())[:2]),
        pod_services=report.pod_services
        and [msgspec.structs.replace(item, ports=(item.ports or [])[:4]) for item in report.pod_services[:3]],
    )


async def _test_port(name: str, endpoint: Endpoint, protocol: str) -> facts.PortTest:
    """Test whether a service listens at a port, and speaks its protocol there."""
    address = format_address(endpoint.address, endpoint.port) if endpoint.port else endpoint.address
    if protocol == UDP:
        is_open = await asyncio.to_thread(is_udp_port_open, endpoint.address, endpoint.port)
        problem = "unseen" if is_open is None else "" if is_open else "closed"
        return facts.PortTest(name=name, address=address, problem=problem, reason=UDP)
    connection: Connection | None = None
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT):
            connection = await (dial(address) if endpoint.port else connect_socket(endpoint.address))
        problem = "" if protocol == "tcp" else await _test_protocol(connection, protocol)
    except TimeoutError:
        return facts.PortTest(name=name, address=address, problem="connection", reason="i/o timeout")
    except (DialError, ExchangeError) as error:
        return facts.PortTest(name=name, address=address, problem="connection", reason=str(error).rpartition(": ")[2])
    finally:
        if connection is not None:
            connection.close()
    return facts.PortTest(name=name, address=address, problem=problem, reason=protocol)


async def _test_protocol(connection: Connection, protocol: str) -> str:
    """Return "protocol" if the service speaks another one, "silence" if it does not respond, "" on success."""
    is_http2 = protocol != "http"
    connection.write(_HTTP2 if is_http2 else _HTTP1)
    received = b""
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT):
            while len(received) < 5 and (data := await connection.read()):
                received += data
    except (TimeoutError, ExchangeError):
        if not received:
            return "silence"
    if not received:
        return "protocol" if is_http2 else "silence"
    is_expected = received[3:4] == b"\4" if is_http2 else received.startswith(b"HTTP/")
    return "" if is_expected else "protocol"
