"""Reports the local mesh gateways to the primary datacenter, and replicates those of all datacenters; a task of
the leader.
"""

import asyncio
import logging
from typing import Any

import msgspec

from model.commands import CommandType
from model.errors import RpcError
from model.go.time import GoTime
from model.kinds import ServiceKind
from model.store.watches import Watch
from model.structs.catalog_rpc import DCSpecificRequest
from model.structs.config_rpc import FederationState, FederationStateRequest, IndexedFederationStates
from rpc.long_poll import LongPoll, PollSettings
from server.leader.replication_gauges import run_replication
from server.query.context import Context
from server.query.writes import propose
from server.raft.errors import RaftError

log = logging.getLogger("lictor.leader")

PERIOD = 600.0
RETRY = 5.0
PRUNE_PERIOD = 3600.0
POLL_SETTINGS = PollSettings(wait=60.0, least=1.0, first_pause=1.0, longest_pause=60.0)


class FederationStateReplication:
    """Reports and replicates federation states during one leadership."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._report_loop())
            if self._context.primary_datacenter != self._context.datacenter:
                tasks.create_task(run_replication("federation-state", self.long_poll()))
            else:
                tasks.create_task(self._prune_loop())

    async def _prune_loop(self) -> None:
        while True:
            await asyncio.sleep(PRUNE_PERIOD)
            try:
                await self.prune()
            except (RpcError, RaftError) as error:
                log.warning("error pruning stale federation states: error=%s", error)

    async def prune(self) -> None:
        """Delete the states of the datacenters that have left the WAN pool. Raises RpcError and RaftError."""
        known = {name.lower() for name in (self._context.datacenter, *self._context.datacenters())}
        for row in self._context.fsm.store.federation_states.list_all()[0]:
            if row.datacenter.lower() not in known:
                log.info("pruning stale federation state: datacenter=%s", row.datacenter)
                await self._write("delete", row)

    async def _report_loop(self) -> None:
        while True:
            store, watch = self._context.fsm.store, Watch()
            try:
                if not await self.report(watch):
                    await watch.wait(store.watches, PERIOD)
                else:
                    await asyncio.sleep(POLL_SETTINGS.least)
            except (RpcError, RaftError) as error:
                log.debug("cannot send the mesh gateways to the primary datacenter yet: error=%s", error)
                await asyncio.sleep(RETRY)

    async def report(self, watch: Watch) -> bool:
        """Report the gateways if they have changed; returns whether they had. Raises RpcError."""
        context = self._context
        catalog = context.fsm.store.catalog
        rows, _ = catalog.instances_of_kind(ServiceKind.MESH_GATEWAY, watch)
        gateways = catalog.with_checks(rows)
        states, _ = context.fsm.store.federation_states.list_all(watch)  # The primary may lose ours in a restore.
        current = next((row for row in states if row.datacenter == context.datacenter), None)
        if current is None and not gateways:
            return False
        if current is not None and (current.mesh_gateways or []) == gateways:
            return False
        state = FederationState(datacenter=context.datacenter, mesh_gateways=gateways)
        request = FederationStateRequest(
            datacenter=context.primary_datacenter, op="upsert", state=state, token=context.acl.replication_secret()
        )
        if context.primary_datacenter == context.datacenter:
            await propose(context, CommandType.FEDERATION_STATE, _with_timestamp(context, request))
        else:
            await context.call("FederationState.Apply", request)
        return True

    def long_poll(self) -> LongPoll[int]:
        """Return the long poll that replicates all states from the primary datacenter; its result is their index."""
        context = self._context

        def request() -> DCSpecificRequest:
            return DCSpecificRequest(datacenter=context.primary_datacenter, token=context.acl.replication_secret())

        description = "the federation states of the primary datacenter"
        return LongPoll(
            context, "FederationState.List", request, self._replicate, description, poll_settings=POLL_SETTINGS
        )

    async def _replicate(self, reply: IndexedFederationStates) -> int:
        local = {_version_key(row): row for row in self._context.fsm.store.federation_states.rows}
        remote = {_version_key(row): row for row in reply.states or ()}
        names = {row.datacenter for row in remote.values()}
        try:
            for key, row in remote.items():
                if key not in local:
                    await self._write("upsert", msgspec.structs.replace(row, primary_modify_index=row.modify_index))
            for row in local.values():
                if row.datacenter not in names:
                    await self._write("delete", row)
        except RaftError as error:
            raise RpcError(str(error)) from None
        return int(reply.index)

    async def _write(self, op: str, row: FederationState) -> None:
        request = FederationStateRequest(op=op, datacenter=self._context.datacenter, state=row)
        await propose(self._context, CommandType.FEDERATION_STATE, request)


def _version_key(row: FederationState) -> tuple[Any, ...]:
    """Return what identifies a version of a row in all datacenters."""
    return row.datacenter, row.updated_at


def _with_timestamp(context: Context, request: FederationStateRequest) -> FederationStateRequest:
    assert request.state is not None
    now = GoTime.from_unix_nanoseconds(context.now_nanoseconds())
    return msgspec.structs.replace(request, token="", state=msgspec.structs.replace(request.state, updated_at=now))
