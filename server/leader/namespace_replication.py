"""Replicates the definitions of namespaces from the primary datacenter; a task of the leader elsewhere.

Each datacenter has its own contents in a namespace, and deletes them itself (`server.leader.namespace_deletion`).
"""

import asyncio
import logging
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from eventloop.backoff import UP_TO_HALF_LESS, Backoff
from model.commands import CommandType
from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.go.durations import SECOND
from model.go.time import GoTime
from model.namespaces import DEFAULT_NAMESPACE
from model.structs.namespace import IndexedNamespaces, Namespace, NamespaceQuery, NamespaceRequest
from rpc.long_poll import LongPoll, PollSettings
from server.compat.older_servers import require_current_servers
from server.leader.replication_gauges import run_replication
from server.query.context import Context
from server.query.writes import propose
from server.raft.errors import RaftError

log = logging.getLogger("lictor.leader")

POLL_SETTINGS = PollSettings(wait=60.0, least=0.25, first_pause=0.5, longest_pause=10.0)


class NamespaceChanges(NamedTuple):
    """The namespaces to write and to delete; `postponed` ones must be deleted here before they can be written."""

    written: list[Namespace]
    deleted: list[str]
    postponed: list[str]


def diff_namespaces(local: Iterable[Namespace], remote: Iterable[Namespace]) -> NamespaceChanges:
    """Return the changes that make the local namespaces equal to the remote ones. Pure.

    A namespace that was deleted and created again has another ID, and must not inherit the contents of the old one.
    Those from before this datacenter was a secondary one keep their contents.
    """
    local_by_name = {row.name: row for row in local}
    remote_by_name = {row.name: msgspec.structs.replace(row, is_copy=True) for row in remote if row.deleted_at is None}
    changes = NamespaceChanges([], [], [])
    for name, row in local_by_name.items():
        wanted = remote_by_name.get(name)
        is_obsolete = row.is_copy and name != DEFAULT_NAMESPACE and (wanted is None or wanted.id != row.id)
        if is_obsolete and row.deleted_at is None:
            changes.deleted.append(name)
        if wanted is not None and (is_obsolete or row.deleted_at is not None):
            changes.postponed.append(name)
            del remote_by_name[name]
    for name, row in remote_by_name.items():
        if name not in local_by_name or _without_indexes(local_by_name[name]) != _without_indexes(row):
            changes.written.append(row)
    return changes


def _without_indexes(row: Namespace) -> Namespace:
    return msgspec.structs.replace(row, create_index=0, modify_index=0)


class NamespaceReplication:
    """The replication of namespaces during one leadership."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Replicate until cancelled; returns at once in the primary datacenter."""
        context = self._context
        if context.primary_datacenter != context.datacenter:
            await self._wait_until_enabled()
            what = "the namespaces of the primary datacenter"
            poll: LongPoll[int] = LongPoll(
                context, "Namespace.List", self._request, self.replicate, what, poll_settings=POLL_SETTINGS
            )
            await run_replication("namespaces", poll)

    async def _wait_until_enabled(self) -> None:
        """Wait without warnings: the primary datacenter may be older, and the token may lack the permissions."""
        index, backoff = 0, Backoff(POLL_SETTINGS.first_pause, POLL_SETTINGS.longest_pause, UP_TO_HALF_LESS)
        while True:
            wait = round(POLL_SETTINGS.wait * SECOND)
            args = msgspec.structs.replace(self._request(), min_query_index=index, max_query_time=wait)
            try:
                status = await self._context.call("Namespace.Status", args)
            except RpcError as error:
                log.debug("cannot ask the primary datacenter for namespaces: error=%s", error)
                index = 0
                await asyncio.sleep(backoff.next_delay())
                continue
            if status.enabled:
                return
            index = status.index
            backoff.reset()
            await asyncio.sleep(POLL_SETTINGS.least)

    def _request(self) -> NamespaceQuery:
        context = self._context
        # Not stale: a server that lags lacks the newest namespaces, whose contents would be deleted here.
        token = context.acl.replication_secret()
        return NamespaceQuery(datacenter=context.primary_datacenter, token=token, for_replication=True)

    async def replicate(self, reply: IndexedNamespaces) -> int:
        """Apply the primary datacenter's list, and return its index. Raises RpcError until all of it is applied."""
        context = self._context
        remote = [row for row in reply.namespaces or () if row.create_index]
        if not remote:  # The primary datacenter has lost its state, or restored one without namespaces.
            return reply.index
        changes = diff_namespaces(context.fsm.store.namespaces.rows.rows(), remote)
        if not context.fsm.store.namespaces.enabled:
            require_current_servers(context, "namespaces", LogFormat.RELEASE_0_7)
        now = GoTime.from_unix_nanoseconds(context.now_nanoseconds())
        for name in changes.deleted:
            log.info("deleting a namespace that the primary datacenter has deleted: namespace=%s", name)
            await self._propose("mark-deleted", Namespace(name=name, deleted_at=now))
        for row in changes.written:
            await self._propose("upsert", row)
        if changes.postponed:
            raise RpcError(f"the earlier contents of {', '.join(changes.postponed)} are still being deleted")
        return reply.index

    async def _propose(self, op: str, row: Namespace) -> None:
        try:
            await propose(self._context, CommandType.NAMESPACE, NamespaceRequest(op=op, row=row))
        except RaftError as error:
            raise RpcError(str(error)) from None
