"""Keeps the bindings of API gateways, and the status of their entries, up to date."""

import logging
import time

from eventloop.offload import Unanswered, run_or_offload
from mesh.gateways.binding import BOUND_KINDS, Changes, bind
from model.budget import charge
from model.errors import RpcError
from model.go.time import GoTime
from model.namespaces import ANY_NAMESPACE
from model.store.topics import Topic
from model.store.watches import ChangesDuringRead, Watch
from model.structs.api_gateway import BoundAPIGatewayConfigEntry
from model.structs.config_rpc import ConfigEntryRequest
from server.endpoints.mesh.entry_changes import copy_entry
from server.query.context import Context
from server.raft.errors import RaftError

log = logging.getLogger("lictor.leader")

PERIOD = 600.0
RETRY = 1.0

_ENTRY_COST = 20
"""The cost, in the event loop's budget, of each gateway, route and certificate."""


class GatewayController:
    """Waits for changed entries and writes the resulting bindings."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Reconcile until cancelled; returns at once in a secondary datacenter, which replicates those of the
        primary one.
        """
        if self._context.primary_datacenter != self._context.datacenter:
            return
        store = self._context.fsm.store
        while True:
            watch = Watch()
            try:
                if await self.reconcile(watch):
                    continue  # Read again: entries may have changed meanwhile.
                await watch.wait(store.watches, PERIOD)
            except (RaftError, RpcError, Unanswered) as error:
                log.warning("failed to bind API gateways: error=%s", error)
                await watch.wait(store.watches, RETRY)

    async def reconcile(self, watch: Watch) -> bool:
        """Update all bindings; returns whether something has changed."""
        store = self._context.fsm.store
        entries, now = store.config_entries, GoTime.from_unix(time.time())

        def compute_changes() -> tuple[Changes, frozenset[Topic]]:
            lookup_watch = Watch()
            listed = (row for kind in BOUND_KINDS for row in entries.list_kind(kind, lookup_watch, ANY_NAMESPACE)[0])
            rows = [row for row in listed if store.namespaces.is_writable(row.namespace)]
            charge(_ENTRY_COST * len(rows))
            return bind(rows, entries.lookup(lookup_watch), now), frozenset(lookup_watch.topics)

        concurrent_changes = ChangesDuringRead(store.watches)
        concurrent_changes.begin()
        try:
            # There may be thousands of routes, and every write of one passes through here.
            changes, topics = await run_or_offload(compute_changes)
        finally:
            concurrent_changes.end()
        watch.track(*topics)
        for entry in changes.written:
            await self._propose("upsert-cas" if entry.modify_index else "upsert", entry)
        for bound in changes.removed:
            await self._propose("delete", BoundAPIGatewayConfigEntry(bound.kind, bound.name, namespace=bound.namespace))
        return bool(changes.written or changes.removed) or concurrent_changes.affects(watch)

    async def _propose(self, op: str, entry: object) -> None:
        """Write by check-and-set, so that no concurrent write is lost."""
        request = ConfigEntryRequest(op=op, datacenter=self._context.datacenter, entry=entry)
        await copy_entry(self._context, request)
