"""The steps that writes have in common: proposing a command, confirming leadership, and running one at a time."""

import functools
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar, cast

from model.codec.wire import Wire, WireError, pack_builtins
from model.commands import CommandType, encode_command
from model.errors import NoLeader, WriteFailed
from model.structs.operator import SystemMetadataEntry, SystemMetadataRequest
from server.query.byte_quota import reserve_bytes
from server.query.context import Context
from server.raft.errors import LeadershipLost, ProposalTimeout

_NAMESPACE_FIELD = pack_builtins("Namespace")
"""A command that names a namespace contains these bytes; the field is left out for `default`."""


async def propose(context: Context, kind: CommandType, request: Wire, rows: Sequence[Any] = ()) -> Any:
    """Replicate a command and return the result of applying it. Raises RpcError.

    `rows` are those that it stores for a client, and that must fit into the quota `OtherBytes`.
    """
    try:
        encoded = encode_command(kind, request)
    except WireError as error:  # Such as a number of more than 64 bits.
        raise WriteFailed(f"failed to encode request: {error}") from None
    if context.fsm.store.namespaces.enabled and _NAMESPACE_FIELD in encoded:
        encoded = bytes((CommandType.IN_NAMESPACE,)) + encoded
    if rows and context.fsm.store.namespaces.has_quotas:
        with reserve_bytes(context.fsm.store, rows):
            return await context.raft.propose(encoded)
    return await context.raft.propose(encoded)


async def confirm_leadership(context: Context) -> None:
    """Wait until the state includes everything that was committed. Raises NotLeader, RpcError.

    A write needs this if it answers from the state without proposing anything: there may be a new leader already.
    """
    try:
        await context.raft.read_barrier(context.limits.hold_timeout)
    except (LeadershipLost, ProposalTimeout):
        raise NoLeader() from None


async def confirm_namespaces(context: Context) -> bool:
    """Return whether a refusal for lack of a namespace was based on the latest ones. Raises NotLeader, RpcError."""
    index = context.fsm.store.namespaces.index
    await confirm_leadership(context)
    return context.fsm.store.namespaces.index == index


C = TypeVar("C", bound=Callable[..., Awaitable[Any]])


def serialize_writes(function: C) -> C:
    """Serialize a write whose validation depends on rows that must not change before it is applied.

    For commands that cannot check this themselves. It keeps a row that was just deleted from coming back.
    """

    @functools.wraps(function)
    async def run_serially(context: Context, args: Any) -> Any:
        async with context.edits:
            await confirm_leadership(context)
            return await function(context, args)

    return cast(C, run_serially)


async def write_metadata(context: Context, key: str, text: str) -> None:
    """Replicate a row of the system metadata if it has changed, or with "" its deletion. Raises RpcError, RaftError."""
    if text != context.fsm.store.metadata.value(key):
        entry = SystemMetadataEntry(key=key, value=text)
        request = SystemMetadataRequest(op="upsert" if text else "delete", entry=entry)
        await propose(context, CommandType.SYSTEM_METADATA, request)
