"""Replicates configuration entries, with intentions, from the primary datacenter; a task of the leader
elsewhere.

Writes are forwarded to the primary datacenter (`server.query.dispatch`), so its entries apply everywhere. The
exception is `exported-services`: a peer of this datacenter may be another cluster than the primary's peer of that name.
"""

import asyncio
import logging
from typing import Any, NamedTuple

import msgspec

from model.compat.log_formats import LogFormat
from model.errors import RpcError
from model.feature_gates import IMPORTS_FOR_WRITERS, RESTRICT_PROXY_CODE, SHARED_EXPORTS
from model.kinds import EntryKind
from model.namespaces import ANY_NAMESPACE, DEFAULT_NAMESPACE, stored
from model.store.watches import Watch
from model.structs.config_entries import ExportedServicesConfigEntry
from model.structs.config_rpc import (
    CONFIG_ENTRY_KINDS,
    ConfigEntryListAllRequest,
    ConfigEntryRequest,
    IndexedGenericConfigEntries,
    kind_of,
)
from rpc.long_poll import LongPoll, PollSettings
from server.compat import own_entries
from server.compat.older_servers import find_older_servers
from server.endpoints.mesh.entry_changes import copy_entry
from server.endpoints.operator.feature_gates import enable_by_default
from server.leader.replication_gauges import run_replication
from server.query.context import Context
from server.raft.errors import RaftError
from server.state.config_entries import content_hash, entry_key
from server.state.feature_gates import find_reason, is_default, is_enabled

log = logging.getLogger("lictor.leader")

POLL_SETTINGS = PollSettings(wait=60.0, least=1.0, first_pause=0.5, longest_pause=30.0)
_BASE_KINDS = (EntryKind.PROXY_DEFAULTS, EntryKind.SERVICE_DEFAULTS, EntryKind.SAMENESS_GROUP)
"""Kinds that others depend on: a route, say, needs a service with the protocol HTTP."""


class EntryChange(NamedTuple):
    """One entry to write ("upsert") or to delete ("delete")."""

    op: str
    entry: Any


def diff_entries(local: list[Any], remote: list[Any]) -> list[EntryChange]:
    """Return the changes that make the local entries equal to the remote ones, base kinds first. Pure."""
    local_by_key = {entry_key(entry): entry for entry in local}
    remote_by_key = {entry_key(entry): entry for entry in remote}
    written = [
        EntryChange("upsert", entry)
        for key, entry in remote_by_key.items()
        if key not in local_by_key or content_hash(local_by_key[key]) != content_hash(entry)
    ]
    removed = [EntryChange("delete", entry) for key, entry in local_by_key.items() if key not in remote_by_key]
    changes = [*removed, *sorted(written, key=lambda change: kind_of(change.entry) not in _BASE_KINDS)]
    new_names = {(kind, name.lower(), namespace) for kind, name, namespace in remote_by_key}

    def rank(change: EntryChange) -> int:
        kind, name, namespace = entry_key(change.entry)
        if change.op != "delete":
            return 0
        if kind == EntryKind.SAMENESS_GROUP:  # Without members, the denials that name it would cover no caller.
            return 2
        return 1 if (kind, name.lower(), namespace) in new_names else 0  # It applies until its new spelling does.

    return sorted(changes, key=rank)


class ConfigurationReplication:
    """The replication of configuration entries during one leadership."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._namespaces_asked = ""
        """What the last request named; only those entries are compared with its reply."""
        self._was_partial = False
        self._knew_audit = self._knows_audit()
        """Whether the last request asked for intentions in audit mode."""
        self._shared_exports = is_enabled(context.fsm.store, SHARED_EXPORTS)
        """Whether `exported-services` was to be copied at the last request."""

    async def run(self) -> None:
        """Replicate until cancelled; returns at once in the primary datacenter."""
        if self._context.primary_datacenter == self._context.datacenter:
            return
        long_poll = self.long_poll()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(run_replication("config-entries", long_poll))
            await self._follow_local_changes(long_poll)

    async def _follow_local_changes(self, long_poll: LongPoll[int]) -> None:
        """Replicate again after a change of the servers, of a gate, or of the namespaces, for which entries wait."""
        fsm = self._context.fsm
        _, known = fsm.store.namespaces.list_all()
        while True:
            watch = Watch()
            _, index = fsm.store.namespaces.list_all(watch)
            has_same_gate = self._shared_exports == is_enabled(fsm.store, SHARED_EXPORTS, watch)
            if index == known and has_same_gate and self._knew_audit == self._knows_audit():
                await watch.wait(fsm.store.watches, POLL_SETTINGS.wait)
            else:
                known = index
                long_poll.refresh_now()
                await asyncio.sleep(POLL_SETTINGS.least)

    def long_poll(self) -> LongPoll[int]:
        """Return the long poll that replicates the entries, now and after every change; its result is their
        index.
        """
        description = "the configuration entries of the primary datacenter"
        return LongPoll(
            self._context,
            "ConfigEntry.ListAll",
            self._request,
            self._replicate,
            description,
            poll_settings=POLL_SETTINGS,
        )

    def _knows_audit(self) -> bool:
        """An older server here would enforce intentions in audit mode."""
        return not find_older_servers(self._context, LogFormat.RELEASE_0_7)

    def _request(self) -> ConfigEntryListAllRequest:
        context = self._context
        self._knew_audit = self._knows_audit()
        self._shared_exports = is_enabled(context.fsm.store, SHARED_EXPORTS)
        self._namespaces_asked = context.fsm.store.namespaces.every
        return ConfigEntryListAllRequest(
            datacenter=context.primary_datacenter,
            kinds=list(CONFIG_ENTRY_KINDS),  # Without them, Consul lists only those of 1.8, and so no intentions.
            token=context.acl.replication_secret(),
            allow_stale=True,
            namespace=self._namespaces_asked,
            knows_audit=self._knew_audit,
        )

    async def _replicate(self, reply: IndexedGenericConfigEntries) -> int:
        context, namespace = self._context, self._namespaces_asked
        is_partial = reply.results_filtered_by_acls and namespace == ANY_NAMESPACE
        if is_partial:  # A token from before namespaces still keeps `default` up to date, with its denials.
            if not self._was_partial:
                log.warning('entries are replicated only in "default": the replication token may not read all others')
            args = msgspec.structs.replace(self._request(), namespace=DEFAULT_NAMESPACE, allow_stale=False)
            reply, namespace = await context.call("ConfigEntry.ListAll", args), ""
        self._was_partial = is_partial
        if reply.results_filtered_by_acls:  # Hidden entries would look like deleted ones.
            raise RpcError("the replication token may not read all configuration entries")
        local, _ = context.fsm.store.config_entries.list_kind(namespace=stored(namespace))
        remote = list(reply.entries or ())
        if owned := own_entries.load_owned(context):
            still_owned = own_entries.still_owned(owned, local, remote)
            if still_owned and still_owned != owned:
                log.warning("kept until somebody writes them again: %s", ", ".join(sorted(still_owned)))
            try:
                await own_entries.save_owned(context, still_owned)
            except RaftError as error:
                raise RpcError(str(error)) from None
            local, remote = (
                [entry for entry in entries if own_entries.key_of(entry) not in still_owned]
                for entries in (local, remote)
            )
        if not await self._shares_exports(local, remote):
            remote = [entry for entry in remote if not isinstance(entry, ExportedServicesConfigEntry)]
        for change in diff_entries(local, remote):
            place = change.entry.namespace
            if change.op == "upsert" and place != ANY_NAMESPACE and not context.fsm.store.namespaces.is_writable(place):
                continue
            request = ConfigEntryRequest(op=change.op, datacenter=context.datacenter, entry=change.entry)
            try:
                await copy_entry(context, request)
            except RaftError as error:
                raise RpcError(str(error)) from None
        return int(reply.index)

    async def _shares_exports(self, local: list[Any], remote: list[Any]) -> bool:
        """Return whether to copy `exported-services`. Raises RpcError.

        Releases before 0.9 always copied it. If this datacenter has such a copy, and peers that may use it, the gate is
        enabled, unless an operator has disabled it.
        """
        store = self._context.fsm.store
        own, primary = (
            [content_hash(entry) for entry in entries if isinstance(entry, ExportedServicesConfigEntry)]
            for entries in (local, remote)
        )
        if own and store.peerings.list_all()[0] and find_reason(store, SHARED_EXPORTS) == "default-disabled":
            # Another entry is an outdated copy if 0.7 or 0.8 has bootstrapped this datacenter; Consul makes no copies.
            is_upgraded = is_default(store, RESTRICT_PROXY_CODE) and not is_default(store, IMPORTS_FOR_WRITERS)
            if own != primary and not is_upgraded:
                log.warning("removing exported-services; to use the primary's, enable the gate %s", SHARED_EXPORTS)
                return False
            try:
                await enable_by_default(self._context, [SHARED_EXPORTS])
            except RaftError as error:
                raise RpcError(str(error)) from None
        return is_enabled(store, SHARED_EXPORTS)
