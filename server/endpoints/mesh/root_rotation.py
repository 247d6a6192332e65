"""ConnectCA: replaces the mesh's root, and revokes the earlier ones; `server.leader.root_revocation` completes that."""

import logging
import time
from collections import Counter

from gossip.interface import Status
from model.compat.log_formats import LogFormat
from model.errors import InvalidRevocationWait, RpcError
from model.go.durations import HOUR, MINUTE, SECOND
from model.go.time import GoTime
from model.names import NodeName
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.connect import CARoot
from model.structs.proxy_status import SyncState
from model.structs.trust import RevocationStatus, RootProgress, RootProgressRequest, RootRotationRequest
from server.compat.older_servers import require_current_servers
from server.endpoints.mesh.connect_ca import hide_keys
from server.endpoints.mesh.proxy_statuses import ListedProxy, StatusView
from server.query.authorizer import authorizer
from server.query.context import Context
from server.query.registry import write
from server.query.writes import confirm_leadership, write_metadata
from server.state.revocations import ROOTS_KEY, Revocation, encode_revocation, read_revocation

log = logging.getLogger("lictor.connect.ca")

DEFAULT_WAIT, MAX_WAIT = 5 * MINUTE, 72 * HOUR
RECONNECT_TIME = 30.0
"""Seconds after which a proxy that has left its running agent counts as stopped."""


@write("ConnectCA.Rotate")
async def rotate(context: Context, args: RootRotationRequest) -> CARoot:
    """Replace the root with a new one that has a new key, and return that."""
    authorizer(context, args).require("operator", "write")
    if args.revoke:
        _check_revocation(context, args)
    root = await context.ca.rotate()
    if args.revoke:
        await _record_revocation(context, args)
    return hide_keys(root)


@write("ConnectCA.Revoke")
async def revoke(context: Context, args: RootRotationRequest) -> RevocationStatus:
    """Revoke all roots but the active one."""
    authorizer(context, args).require("operator", "write")
    _check_revocation(context, args)
    await _record_revocation(context, args)
    return _describe_revocation(context)


def _check_revocation(context: Context, args: RootRotationRequest) -> None:
    if not 0 <= (args.wait or 0) <= MAX_WAIT:
        raise InvalidRevocationWait
    require_current_servers(context, "revocations", LogFormat.RELEASE_0_9)
    if context.fsm.store.connect_ca.active_root() is None:
        raise RpcError("the mesh has no root yet")


async def _record_revocation(context: Context, args: RootRotationRequest) -> None:
    """Store the request even without earlier roots: a snapshot may have some."""
    async with context.ca.changes:
        await confirm_leadership(context)
        store, now = context.fsm.store, context.now_nanoseconds()
        earlier = read_revocation(store, ROOTS_KEY)
        root_ids = {root.id for root in store.connect_ca.roots if not root.active}
        datacenters = {context.datacenter, *context.datacenters()}
        if not root_ids.isdisjoint(earlier.root_ids):  # The operator repeats or hurries a revocation.
            datacenters.update(earlier.datacenters)
        if not earlier.is_confirmed:
            root_ids.update(earlier.root_ids)
        deadline = (now + (DEFAULT_WAIT if args.wait is None else args.wait)) // SECOND
        row = Revocation(
            requested_at=max(now, earlier.requested_at + 1),
            root_ids=tuple(sorted(root_ids)),
            deadline=deadline,
            is_confirmed=not root_ids,
            datacenters=tuple(sorted(datacenters)),
        )
        context.ca.revocation_waits = []
        await write_metadata(context, ROOTS_KEY, encode_revocation(row))
    log.info("revoking the mesh's earlier roots: roots=%d", len(root_ids))


@write("ConnectCA.RevocationStatus")
async def read_status(context: Context, args: DCSpecificRequest) -> RevocationStatus:
    """Return how far the latest revocation has come."""
    authorizer(context, args).require("operator", "read")
    return _describe_revocation(context)


def _describe_revocation(context: Context) -> RevocationStatus:
    store = context.fsm.store
    row = read_revocation(store, ROOTS_KEY)
    if not row.root_ids:
        return RevocationStatus([], waiting_for=[], datacenters=[])
    is_removed = not any(root.id in row.root_ids and not root.active for root in store.connect_ca.roots)
    return RevocationStatus(
        root_ids=list(row.root_ids),
        deadline=GoTime.from_unix(row.deadline),
        is_removed=is_removed,
        is_confirmed=row.is_confirmed,
        waiting_for=[] if row.is_confirmed else context.ca.revocation_waits,
        datacenters=list(row.datacenters),
    )


@write("ConnectCA.RootProgress")
async def report_progress(context: Context, args: RootProgressRequest) -> RootProgress:
    """Return how many proxies lack the current roots, or a certificate of the active one.

    The primary datacenter has no token for the others, so none is needed.
    """
    roots, index = context.fsm.store.connect_ca.list_roots()
    has_active = any(root.active and root.id == args.active_id for root in roots)
    if not has_active or not {root.id for root in roots}.isdisjoint(args.removed_ids or ()):
        return RootProgress(is_followed=not context.connect_enabled)
    context.proxy_statuses.want_index("", index)
    view, outdated = StatusView(context), Counter[NodeName]()
    async for proxy in view.iter_proxies():
        is_current = proxy.status.state == SyncState.CURRENT and proxy.status.index >= index
        if not is_current and not _is_stopped(view, proxy):
            outdated[proxy.key[0]] += 1
    earlier = context.proxy_statuses.lacking_roots
    if earlier.keys() - outdated.keys():
        # An agent that stops takes its proxies out of the catalog, but they keep running with their roots.
        for member in await context.lan_members():
            if member.status is not Status.ALIVE and (node := NodeName(member.name)) in earlier:
                outdated.setdefault(node, earlier[node])
    context.proxy_statuses.lacking_roots = outdated
    return RootProgress(True, outdated.total())


def _is_stopped(view: StatusView, proxy: ListedProxy) -> bool:
    """Return whether a proxy's agent runs, and has not seen the proxy for a while."""
    if proxy.status.state != SyncState.DISCONNECTED or proxy.status.admits_denied:
        return False
    if proxy.reporter is None:
        return view.has_reported(proxy.key[0])
    return proxy.status.since.unix + RECONNECT_TIME < time.time()
