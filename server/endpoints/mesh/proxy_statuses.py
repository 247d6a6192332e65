"""ProxyStatus: agents report whether their proxies are up to date, and clients list that. The leader serves both."""

import time
from collections.abc import AsyncIterator, Collection, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from eventloop.fairness import Slices
from mesh.services.central_defaults import defaults_name
from mesh.services.labels import POD_UID
from mesh.services.native import GRPC_NATIVE, is_grpc_program
from mesh.services.sleep import is_stand_in
from model.acl.authorizer import Authorizer
from model.errors import RpcError
from model.go.time import GoTime
from model.kinds import CRITICAL, PROXY_KINDS, SERF_HEALTH
from model.names import NodeName, ServiceName
from model.namespaces import ANY_NAMESPACE, Stored, stored
from model.structs.catalog import NodeService, ServiceRef
from model.structs.proxy_status import (
    CLIENT_REPORT_INTERVAL,
    MAX_REASON,
    MAX_ROWS,
    OUTDATED_CHECK,
    SERVER_REPORT_INTERVAL,
    ProxyStatus,
    ProxyStatusAnswer,
    ProxyStatusList,
    ProxyStatusQuery,
    ProxyStatusReport,
    SyncState,
)
from server.proxy_statuses import ProxyKey, Reporter, Silence, key_of
from server.query.authorizer import authorizer, is_foreign, scope
from server.query.context import Context
from server.query.registry import write

MAX_UNREGISTERED = 1000
"""How many proxies an agent may report beyond the number of instances in the catalog."""
MAX_NAME = 512
FIRST_REPORT_TIME = 15.0
"""Seconds within which an agent reports a new proxy, or reports to a new leader."""
MISSED_REPORTS = 3
"""How many regular reports an agent may miss before its rows count as outdated."""


@write("ProxyStatus.Report")
async def report(context: Context, args: ProxyStatusReport) -> ProxyStatusAnswer:
    """Take an agent's changes. Those for the proxies of other nodes count only if it may write these nodes."""
    authz = authorizer(context, args)
    authz.require("node", "write", args.agent)
    if max(len(args.proxies or ()), len(args.removed or ())) > MAX_ROWS:
        raise RpcError(f"Proxies, Removed: at most {MAX_ROWS}")
    table, catalog = context.proxy_statuses, context.fsm.store.catalog
    if not catalog.has_node(args.agent) or len(args.series) > MAX_NAME:
        raise RpcError("Agent: must be a node in the catalog")
    reporter = table.begin_report(args.agent, args.series, args.is_first)
    if reporter is None:
        return ProxyStatusAnswer()
    for address in args.removed or ():
        table.remove(reporter, key_of(address.node or args.agent, address.id, address.namespace))
    room = MAX_UNREGISTERED + sum(part.count_kinds(_KINDS) for part in (catalog, *catalog.others.values()))
    for status in args.proxies or ():
        texts = status.node, status.id, status.namespace, status.service, status.kind, status.data_plane, status.state
        is_valid = max(map(len, texts)) <= MAX_NAME and len(status.closed_ports or ()) <= MAX_ROWS
        node = status.node or args.agent
        has_room = len(reporter.rows) < room or key_of(node, status.id, stored(status.namespace)) in reporter.rows
        if is_valid and has_room and authz.allowed("node", "write", node):
            table.put(reporter, replace(status, node=node, agent=args.agent, reason=status.reason[:MAX_REASON]))
    if args.has_more:
        return ProxyStatusAnswer(True)
    reporter.is_complete = True
    view = StatusView(context)
    obsolete = [address for key, address in reporter.departed.items() if view.is_obsolete(key, address.id)]
    return ProxyStatusAnswer(True, list(table.list_wanted()), obsolete)


@write("ProxyStatus.List")
async def list_statuses(context: Context, args: ProxyStatusQuery) -> ProxyStatusList:
    """Return the statuses of the proxies whose services and nodes the token may read."""
    namespace, authz = scope(context, args, args.namespace, may_be_any=True)
    index, services = 0, StatusView(context).list_enforcing(args.service, namespace)
    if args.confirm:  # It makes agents repeat their queries.
        if args.service and namespace != ANY_NAMESPACE:
            authz.require("service", "read", args.service)
        elif not authz.allowed_some_anywhere("service", "read"):
            authz.require("operator", "read")
        await context.raft.read_barrier()
        if args.index > context.raft.applied_index:
            raise RpcError("Index: the cluster has not reached it")
        index = args.index or context.raft.applied_index
        for name in {service.name for service in services} or ("",):
            context.proxy_statuses.want_index(name, index)
    rows, total, is_filtered, shown = [], 0, False, context.fsm.store.namespaces.shown
    view = StatusView(context)
    async for item in view.iter_proxies(namespace, services):
        status, own = item.status, authz.within(item.key[2])
        if not (own.service_read(status.service) and own.node_read(status.node)):
            is_filtered = True
            continue
        total += 1
        if status.state == SyncState.CURRENT and status.index < index:
            reason, now = "it has not confirmed the change yet", GoTime.from_unix(time.time())
            status = replace(status, state=SyncState.BEHIND.value, reason=reason, since=now)
        if index and status.state == SyncState.CURRENT and view.has_outdated_check(item):
            reason = "its critical check has not been removed yet"
            status = replace(status, state=SyncState.BEHIND.value, reason=reason, is_diverted=True)
        if status.state == SyncState.REJECTING and not own.allowed("service", "write", status.service):
            status = replace(status, reason="the reason needs service:write")  # It may quote the configuration.
        if not args.only_outdated or status.state != SyncState.CURRENT:
            rows.append(replace(status, namespace=shown(item.key[2])))
    rows.sort(key=lambda status: (status.namespace, status.service, status.node, status.id))
    if is_foreign(namespace, authz) and not _reads_all(authz, args.service):
        is_filtered = True  # The flag must not tell what exists there.
    return ProxyStatusList(rows, total, index, is_filtered)


def _reads_all(authz: Authorizer, service: str) -> bool:
    """Return whether a token may see the proxies of a service, or of all services, on any node."""
    reads_services = authz.service_read(service) if service else authz.allowed_every("service", "read")
    return reads_services and authz.allowed_every("node", "read")


_KINDS = (*PROXY_KINDS, GRPC_NATIVE)


class ListedProxy(NamedTuple):
    """A proxy with its registration, unless it runs without one, and the agent whose report counts, if any."""

    key: ProxyKey
    status: ProxyStatus
    registration: NodeService | None
    reporter: Reporter | None


class StatusView:
    """Joins the catalog with the agents' reports, at one moment."""

    def __init__(self, context: Context) -> None:
        self._table, self._catalog = context.proxy_statuses, context.fsm.store.catalog
        self._gateways = context.fsm.store.gateways
        self._now = self._table.clock()
        self._epoch = time.time() - self._now
        self.servers = {NodeName(member.name): member for member in context.server_members() if member.status != "left"}

    def is_reporting(self, reporter: Reporter) -> bool:
        """Return whether an agent is alive, and its last report is recent."""
        interval = SERVER_REPORT_INTERVAL if NodeName(reporter.name) in self.servers else CLIENT_REPORT_INTERVAL
        return self._now < reporter.heard_at + MISSED_REPORTS * interval and self.is_alive(reporter.name)

    def is_alive(self, node: str) -> bool:
        """Return whether a node has an agent that has not failed."""
        check = self._catalog.check(node, SERF_HEALTH)
        return check is not None and check.status != CRITICAL

    def has_outdated_check(self, item: ListedProxy) -> bool:
        """Return whether the catalog has the critical check that leads callers away from a proxy."""
        node, _, namespace = item.key
        return self._catalog.within(namespace).check(node, OUTDATED_CHECK + item.status.id) is not None

    def is_obsolete(self, key: ProxyKey, proxy_id: str) -> bool:
        """Return whether a proxy that has left one agent is connected to another, or is not in the catalog."""
        reporter = self._choose_reporter(key)
        if reporter is not None and reporter.rows[key].state != SyncState.DISCONNECTED:
            return True
        return self._catalog.within(key[2]).instance(key[0], proxy_id) is None

    def list_enforcing(self, service: str, namespace: Stored) -> list[ServiceRef]:
        """Return a service, if one is named, and the terminating gateways that enforce its rules."""
        if not service:
            return []
        own = ServiceRef(service, namespace)
        return [own] if namespace == ANY_NAMESPACE else [own, *self._gateways.terminating_gateways(own, None)]

    async def iter_proxies(
        self, namespace: Stored = ANY_NAMESPACE, services: Collection[ServiceRef] = ()
    ) -> AsyncIterator[ListedProxy]:
        """Yield the proxies of some services, or else all of a namespace."""
        names: dict[Stored, set[ServiceName]] = {namespace: set()}
        for service in services:
            names.setdefault(service.namespace, set()).add(ServiceName(service.name))
        for place, wanted in names.items():
            async for item in self._iter_namespace(place, wanted):
                yield item

    async def _iter_namespace(self, namespace: Stored, services: Collection[ServiceName]) -> AsyncIterator[ListedProxy]:
        """Yield the registered proxies and gRPC programs, and then the others that still matter."""
        slices, listed = Slices(), set()
        for node, registration in self._list_registered(namespace):
            listed.add(key := key_of(node, registration.id, registration.namespace))
            if not services or ServiceName(defaults_name(registration)) in services:
                yield self._describe(key, node, registration)
            if slices.is_over:
                await slices.pause()
        for key in self._table.list_keys():
            if key in listed or namespace not in (ANY_NAMESPACE, key[2]):
                continue
            if (reporter := self._choose_reporter(key)) is not None:
                status = reporter.rows[key]
                matters = status.state != SyncState.DISCONNECTED or status.admits_denied
                if matters and (not services or ServiceName(status.service) in services):
                    yield ListedProxy(key, status, None, reporter)
            if slices.is_over:
                await slices.pause()

    def _list_registered(self, namespace: Stored) -> Iterator[tuple[str, NodeService]]:
        for kind in _KINDS:
            for row in self._catalog.within(namespace).instances_of_kind(kind)[0]:
                if not is_stand_in(row.service) and (row.service.kind or is_grpc_program(row.service)):
                    yield row.node, row.service

    def _choose_reporter(self, key: ProxyKey) -> Reporter | None:
        """Return the agent that has a proxy's connection, or else the one that knows the worst, or the newest."""

        def rank(reporter: Reporter) -> tuple[bool, bool, bool, float]:
            status = reporter.rows[key]
            return status.state != SyncState.DISCONNECTED, status.is_diverted, status.admits_denied, status.since.unix

        return max(filter(self.is_reporting, self._table.list_reporters(key)), key=rank, default=None)

    def _describe(self, key: ProxyKey, node: str, registration: NodeService) -> ListedProxy:
        service = defaults_name(registration)
        if (reporter := self._choose_reporter(key)) is not None:
            status = reporter.rows[key]
            if status.service != service:  # An agent must not show a row to the readers of another service.
                status = replace(status, service=service)
            return ListedProxy(key, status, registration, reporter)
        heard_at = max((item.heard_at for item in self._table.list_reporters(key)), default=self._now)
        since, may_admit = self._table.unheard.get(key, Silence(heard_at))
        state, reason = self._explain_silence(key, registration)
        if state == SyncState.UNKNOWN and self._now < since + FIRST_REPORT_TIME:
            reason = "waiting for a report of its agent"
        status = ProxyStatus(
            node=node,
            id=registration.id,
            service=service,
            kind=registration.kind,
            state=state.value,
            since=GoTime.from_unix(round(self._epoch + since)),
            reason=reason + ("; it may have missed a denial" if may_admit else ""),
            admits_denied=may_admit,
            is_diverted=may_admit,
        )
        return ListedProxy(key, status, registration, None)

    def _explain_silence(self, key: ProxyKey, registration: NodeService) -> tuple[SyncState, str]:
        """Return the state of a proxy that is in no current report, and the reason."""
        if self._catalog.check(key[0], SERF_HEALTH) is not None:
            if not self.is_alive(key[0]):
                return SyncState.DISCONNECTED, "its agent is down"
            if self.has_reported(key[0]):
                return SyncState.DISCONNECTED, "it has not connected to its agent"
            return SyncState.UNKNOWN, "its agent does not report: that needs lictor 0.9, and node:write for its token"
        if not all(self.has_reported(name) for name, server in self.servers.items() if server.status == "alive"):
            return SyncState.UNKNOWN, "some server does not report: it is starting, hanging, or older than lictor 0.9"
        if POD_UID not in (registration.meta or ()):
            return SyncState.UNKNOWN, "its node has no agent, and no server configures it"
        return SyncState.DISCONNECTED, "it is connected to no server"

    def has_reported(self, agent: NodeName) -> bool:
        """Return whether the table has all of an agent's proxies."""
        reporter = self._table.reporters.get(agent)
        return reporter is not None and reporter.is_complete and self.is_reporting(reporter)
