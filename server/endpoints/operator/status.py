"""Status: the leader, the members of Raft, and whether this server does its part."""

import contextlib

import msgspec

from model.errors import NoLeader
from model.go.durations import SECOND
from model.structs.base import Empty
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.operator import AppliedIndex, RaftStats
from server.query.context import Context
from server.query.reads import can_serve_reads
from server.query.registry import local
from server.query.writes import confirm_leadership
from server.raft.errors import RaftError

MAX_READY_STALENESS = 5.0
"""Seconds by which the state of a ready server may be older than the leader's."""


@local("Status.Ping")
async def ping(context: Context, args: Empty) -> Empty:
    """Reply at once."""
    return Empty()


@local("Status.Leader")
async def leader(context: Context, args: DCSpecificRequest) -> str:
    """Return the leader's `ip:port`, or "" while there is none.

    The first leader of a cluster counts only once it is in the catalog: clients that wait for a leader then create a
    session, which needs the node.
    """
    current = context.raft.leader if context.fsm.store.indexes.get("nodes") else None
    return current.address if current is not None else ""


@local("Status.Peers")
async def peers(context: Context, args: DCSpecificRequest) -> list[str]:
    """Return the `ip:port` of all members."""
    return [server.address for server in context.raft.servers]


@local("Status.Readiness")
async def readiness(context: Context, args: Empty) -> str:
    """Return why the cluster cannot count on this server, so that no other one may be stopped; "" if it can."""
    raft = context.raft
    own = next((server for server in raft.servers if server.id == raft.id), None)
    if raft.leader is None:
        return NoLeader.TEXT
    if own is None:
        return "the leader has not added this server yet"
    if raft.staleness > MAX_READY_STALENESS or not context.acl.ready:
        return "this server has not caught up with the leader"
    if not own.voter and not _may_be_standby(context):
        return "this server does not vote yet"
    return ""


def _may_be_standby(context: Context) -> bool:
    """Return whether autopilot may leave this server without a vote for good."""
    config = context.fsm.store.autopilot.config
    if config is not None and (config.redundancy_zone_tag or config.upgrade_version_tag):
        return True
    return any(member.read_replica for member in context.server_members() if member.id == context.raft.id)


def local_raft_stats(context: Context) -> RaftStats:
    """Return the state of this server's log."""
    stats = context.raft.stats()
    return RaftStats(
        last_contact=stats["last_contact"],
        last_index=int(stats["last_log_index"]),
        last_term=int(stats["last_log_term"]),
        disk=context.raft.disk,
    )


@local("Status.RaftStats")
async def raft_stats(context: Context, args: Empty) -> RaftStats:
    """Return the state of this server's log, and its time."""
    return msgspec.structs.replace(local_raft_stats(context), clock=context.now_nanoseconds() // SECOND)


@local("Status.AppliedIndex")
async def applied_index(context: Context, args: AppliedIndex) -> AppliedIndex:
    """Return the leader's applied index, which is at least the follower's. Raises RpcError."""
    is_confirmed = False
    if args.is_confirmed or args.index > context.raft.applied_index:
        with contextlib.suppress(RaftError):
            await confirm_leadership(context)
            is_confirmed = True
    if not can_serve_reads(context) or args.index > context.raft.applied_index:
        raise NoLeader()
    return AppliedIndex(index=context.raft.applied_index, is_confirmed=is_confirmed)
