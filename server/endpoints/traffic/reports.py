"""The calls by which traffic statistics reach a server. They work without a leader."""

import math
import time

import msgspec

from eventloop.fairness import Slices
from mesh.traffic.reports import SLOT, Party, ProxyReport, decode_proxies, decode_rows
from model.errors import ACLNotFound, RpcError, TrafficStatsDisabled
from model.structs.base import Empty
from model.structs.traffic import TrafficCopy, TrafficCopyRequest, TrafficExport, TrafficReport
from server.query.authorizer import Authorizer, authorizer
from server.query.context import Context
from server.query.registry import local
from server.traffic import TrafficKeeper


def keeper_of(context: Context) -> TrafficKeeper:
    """Return the server's statistics. Raises RpcError if they are switched off."""
    if context.traffic is None:
        raise TrafficStatsDisabled()
    return context.traffic


@local("Traffic.Report")
async def report(context: Context, args: TrafficReport) -> Empty:
    """Add the counts of an agent's proxies. Each is believed only about services that its own token may write."""
    keeper, now, slices = keeper_of(context), time.time(), Slices()
    if not math.isfinite(args.now) or len(args.id) > 64:
        raise RpcError("invalid report of traffic: Now or ID")
    slot = min(args.slot + round((now - args.now) / SLOT), int(now // SLOT))  # The agent's clock may be wrong.
    try:
        proxies = decode_proxies(args.proxies or b"")
    except (msgspec.DecodeError, RecursionError) as error:
        raise RpcError(f"invalid report of traffic: {error}") from None
    for proxy in proxies:
        if context.acl.remote_tokens is not None:
            await context.acl.prepare(proxy.token)
        await keeper.sync_namespaces()
        if problem := _add(context, keeper, proxy, args.id, slot):
            keeper.warn(problem, proxy.proxy.service)
        if slices.is_over:
            await slices.pause()
    return Empty()


def _add(context: Context, keeper: TrafficKeeper, report: ProxyReport, report_id: str, slot: int) -> str:
    """Add the counts of one proxy; returns why some are left out, or ""."""
    try:
        authz = authorizer(context, report)
    except ACLNotFound:
        if not context.raft.has_caught_up:
            raise  # The agent tries again.
        return "a proxy's token no longer exists"
    own = Party(report.proxy.service, report.proxy.namespace)
    if not _may_report(authz, own):
        return "a proxy's token may not write its service"
    try:
        rows = decode_rows(report.rows)
    except (msgspec.DecodeError, RecursionError):
        return "a report is invalid"
    believed = [
        row for row in rows if row.reporter == own or (row.detail.is_inbound and _may_report(authz, row.reporter))
    ]
    current = [row for row in believed if not keeper.is_obsolete(row.pair, slot)]
    keeper.start()
    if keeper.store.add(report.proxy, report_id, slot, current):
        return "there are too many pairs for one service, or for traffic_stats.max_memory_mb"
    return "a proxy has reported the traffic of another service" if len(believed) < len(rows) else ""


def _may_report(authz: Authorizer, service: Party) -> bool:
    return service.is_local and authz.within(service.namespace).allowed("service", "write", service.name)


@local("Traffic.Export")
async def export(context: Context, args: TrafficExport) -> bool:
    """Take the report of an Envoy that has reached another server; returns whether this one knows its secret key."""
    return await keeper_of(context).on_export(args.key, args.message or b"")


@local("Traffic.Copy")
async def copy(context: Context, args: TrafficCopyRequest) -> TrafficCopy:
    """Return a part of the history to a server that has restarted."""
    authorizer(context, args).require("acl", "write")
    return await keeper_of(context).dump(args)
