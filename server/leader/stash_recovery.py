"""Writes back what a snapshot carried through Consul (`server.state.stash`), unless its restore has done so.

That is the case after a takeover from Consul's servers, and after a restore by an earlier release.
"""

import asyncio
import logging
from typing import Any

import msgspec

from model.codec.wire import WireError
from model.commands import CommandType
from model.errors import RpcError
from model.structs.acl import (
    ACLBindingRule,
    ACLBindingRuleBatchSetRequest,
    ACLRole,
    ACLRoleBatchSetRequest,
    ACLToken,
    ACLTokenBatchSetRequest,
)
from model.structs.config_rpc import ConfigEntryRequest, kind_of
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.compat.newer_fields import require_known_fields
from server.endpoints.mesh.entry_changes import copy_entry
from server.query.context import Context
from server.query.writes import propose
from server.raft.errors import RaftError
from server.state import stash
from server.state.config_entries import entry_name

log = logging.getLogger("lictor.leader")

RETRY = 10.0


class StashRecovery:
    """Empties the stash, as soon as all servers can store its rows."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._postponed: set[str] = set()

    async def run(self) -> None:
        """Work until nothing is left to write back."""
        while not await self.recover_all():
            await asyncio.sleep(RETRY)

    async def recover_all(self) -> bool:
        """Write back each row; return False if some have to be tried again."""
        is_done = True
        for stashed in stash.list_stashed(self._context.fsm.store):
            await asyncio.sleep(0)
            try:
                async with self._context.edits:
                    await self._recover(stashed)
            except WireError as error:
                log.warning("cannot read a stashed row, which is kept: key=%r error=%s", stashed.key, error)
            except (RaftError, RpcError) as error:
                is_done = False
                if stashed.key not in self._postponed:
                    self._postponed.add(stashed.key)
                    log.warning("cannot restore a stashed row yet, will retry: key=%r error=%s", stashed.key, error)
        return is_done

    async def _recover(self, stashed: SystemMetadataEntry) -> None:
        context = self._context
        if context.fsm.store.metadata.rows.get(stashed.key) is not stashed:
            return  # A snapshot has been restored since.
        recovery = stash.plan_recovery(context.fsm.store, stashed)
        if recovery.row is not None:
            require_known_fields(context, recovery.row)
            if not await self._write(recovery.row):
                raise RpcError("it was changed at the same time")
            log.info("restored a stashed row: key=%r", stashed.key)
        elif recovery.lost_fields:
            log.warning("%s", stash.describe_loss(stashed.key, recovery))
        removal = SystemMetadataRequest(op="delete", entry=SystemMetadataEntry(key=stashed.key))
        await propose(context, CommandType.SYSTEM_METADATA, removal)

    async def _write(self, row: Any) -> bool:
        """Write a row unless it has changed; `Context.edits` guards those without a check-and-set."""
        context = self._context
        if isinstance(row, ACLToken):
            tokens = ACLTokenBatchSetRequest(tokens=[row], cas=True, allow_missing_links=True, from_replication=True)
            return bool(await propose(context, CommandType.ACL_TOKEN, tokens))
        if isinstance(row, ACLRole):
            await propose(context, CommandType.ACL_ROLE, ACLRoleBatchSetRequest(roles=[row], allow_missing_links=True))
            return True
        if isinstance(row, ACLBindingRule):
            await propose(context, CommandType.ACL_BINDING_RULE, ACLBindingRuleBatchSetRequest(binding_rules=[row]))
            return True
        if context.fsm.store.config_entries.get(kind_of(row), entry_name(row))[0] is None:
            row = msgspec.structs.replace(row, modify_index=0)
        return await copy_entry(context, ConfigEntryRequest("upsert-cas", context.datacenter, row))
