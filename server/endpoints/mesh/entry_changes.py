"""Writes configuration entries: the leader checks that they are consistent before a change goes into the log.

Validation happens before the log, not when it is applied, because servers of several versions apply the log, later
versions replay it, and all must reach the same state. A command records the applied index at which it was validated,
and has no effect if another command changed configuration entries since (`server.fsm`); it is then validated again. Two
writes thus cannot contradict each other, even across a change of leader.
"""

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import msgspec

from mesh.entries.graph import check_change
from mesh.entries.intentions import apply_change
from mesh.entries.intentions import check_change as check_intention
from mesh.intentions import has_audited
from mesh.policies.audit_mode import check_audited
from model.commands import CommandType
from model.errors import RpcError, StaleCommand
from model.kinds import SHARED_KINDS
from model.names import EntryKey
from model.structs.catalog import ServiceRef
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.intentions import IntentionRequest
from server.compat import earlier_rules
from server.compat.releases import Release
from server.query.context import Context
from server.query.writes import propose
from server.state.config_entries import ConfigEntries, entry_key
from server.state.store import Store

MAX_ATTEMPTS = 10
"""Maximum attempts to validate a change; others only intervene while there are briefly two leaders."""

Derivation = Callable[[], ConfigEntryRequest | None]
"""Returns, in a thread, the change of an entry that a request amounts to; None for none. Raises RpcError."""


class _Entries:
    """The entries that the change of one, or of an intention, concerns; for a thread.

    Most changes look up only a few, so they are sorted only for a full scan. A lookup may see a concurrent change, but
    then the command is stale anyway.
    """

    def __init__(self, store: Store, key: EntryKey | None) -> None:
        entries = store.config_entries
        self.lookup = entries.lookup()
        if store.catalog.has_first_release or (key is not None and key.kind in SHARED_KINDS):
            self._by_key = entries.rows.by_key()
        else:
            related = entries.leading_to(ServiceRef(key.name, key.namespace)) if key is not None else ()
            self._by_key = {entry_key(entry): entry for entry in related}

    def __iter__(self) -> Iterator[Any]:
        return map(self._by_key.__getitem__, sorted(self._by_key))


async def write_entry(context: Context, request: ConfigEntryRequest, checks_audit: bool = False) -> bool:
    """Write or delete an entry; returns whether it took effect, which a check-and-set may not.

    Raises RpcError when the entries would contradict each other afterwards, and with `checks_audit`
    as `check_audit` does.
    """
    return bool(
        await _validate_and_propose(context, CommandType.CONFIG_ENTRY, request, lambda _: lambda: request, checks_audit)
    )


async def copy_entry(context: Context, request: ConfigEntryRequest) -> bool:
    """Write or delete an entry that is derived from others, or that was validated in another datacenter."""
    return bool(await _validate_and_propose(context, CommandType.CONFIG_ENTRY, request, None))


async def change_intention(context: Context, request: IntentionRequest) -> None:
    """Create, update, upsert or delete one intention. Raises RpcError when it conflicts with the entries."""

    mutation = request.mutation
    assert mutation is not None

    def derive(affected: list[ServiceIntentionsConfigEntry]) -> ConfigEntryRequest | None:
        entry = apply_change(affected, request.op, mutation, check_intention)
        if entry is None:
            return None
        return ConfigEntryRequest("upsert" if entry.sources else "delete", request.datacenter, entry)

    await _validate_and_propose(
        context,
        CommandType.INTENTION,
        request,
        lambda entries: partial(derive, entries.changed_by(mutation)),
        checks_audit=True,
    )


async def check_audit(context: Context, entry: Any) -> None:
    """Raise RpcError if an entry has intentions in audit mode whose writing may change a decision."""
    if isinstance(entry, ServiceIntentionsConfigEntry) and has_audited(entry):
        entries, default_allow = context.fsm.store.config_entries, context.acl.settings.allows_connections
        policies = entries.policies_in(entry.namespace, None)
        await asyncio.to_thread(check_audited, entry, entries.lookup(), policies, default_allow)


async def _validate_and_propose(
    context: Context,
    command: CommandType,
    request: ConfigEntryRequest | IntentionRequest,
    prepare: Callable[[ConfigEntries], Derivation] | None,
    checks_audit: bool = False,
) -> Any:
    """Propose a request, after the validation of the change that it amounts to; without `prepare`, at once."""
    async with context.entry_edits:
        for _ in range(MAX_ATTEMPTS):
            store, entry = context.fsm.store, None
            judged_at = context.raft.applied_index + 1
            if prepare is not None:  # In a thread, as a change of all proxies touches the chain of every service.
                entries = _Entries(store, entry_key(request.entry) if isinstance(request, ConfigEntryRequest) else None)
                entry = await asyncio.to_thread(
                    _validate, entries, prepare(store.config_entries), store.catalog.has_first_release
                )
                if checks_audit:
                    await check_audit(context, entry)
            try:
                validated = msgspec.structs.replace(request, judged_at=judged_at)
                return await propose(context, command, validated, [entry] if entry else ())
            except StaleCommand:
                continue
    raise RpcError("the configuration entries keep being modified concurrently; try again")


def _validate(entries: _Entries, derive: Derivation, has_first_release: bool) -> Any:
    """Return the entry that a valid change stores, if any. Raises RpcError."""
    if (change := derive()) is None:
        return None
    key = entry_key(change.entry)
    old = entries.lookup(*key)
    if change.op.endswith("-cas") and change.entry.modify_index != (old.modify_index if old is not None else 0):
        return None  # It will have no effect.
    is_removal = change.op.startswith("delete")
    if is_removal and old is None:
        return None
    entry = None if is_removal else change.entry
    check_change(entries.lookup, entries, key, entry, change.datacenter)
    if has_first_release and not key.namespace:
        try:
            earlier_rules.check_change(
                Release.LIKE_CONSUL_1_14, entries.lookup, entries, key.kind, key.name, entry, change.datacenter
            )
        except RpcError as error:
            raise error.prefixed("not possible until all servers are upgraded: ") from None
    return entry
