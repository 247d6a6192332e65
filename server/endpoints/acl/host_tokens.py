"""Writes the tokens of invited hosts. They are global, so a secondary datacenter has the primary one write them."""

import asyncio
from collections.abc import Callable

from model.commands import CommandType
from model.errors import RpcError
from model.structs.acl import ACLToken, ACLTokenBatchDeleteRequest, ACLTokenDeleteRequest, ACLTokenSetRequest
from server.endpoints.acl.tokens import create_token
from server.query.context import Context
from server.query.writes import propose

REPLICATION_TIMEOUT = 10.0
POLL_INTERVAL = 0.05


async def create_host_token(context: Context, token: ACLToken) -> ACLToken:
    """Create a token, and return it once this server has it. Raises RpcError."""
    if context.datacenter == context.primary_datacenter:
        return await create_token(context, token)
    args = ACLTokenSetRequest(
        acl_token=token, create=True, datacenter=context.primary_datacenter, token=context.acl.replication_secret()
    )
    created: ACLToken = await context.call("ACL.TokenSet", args)
    await _wait_for_replication(context, lambda: context.fsm.store.acl.token_by_secret(created.secret_id) is not None)
    return created


async def delete_host_tokens(context: Context, accessors: list[str]) -> None:
    """Delete tokens, and return once this server has lost them. Raises RpcError."""
    if context.datacenter == context.primary_datacenter:
        await propose(context, CommandType.ACL_TOKEN_DELETE, ACLTokenBatchDeleteRequest(token_ids=accessors))
        return
    for accessor in accessors:
        args = ACLTokenDeleteRequest(
            datacenter=context.primary_datacenter, token_id=accessor, token=context.acl.replication_secret()
        )
        await context.call("ACL.TokenDelete", args)
    await _wait_for_replication(context, lambda: not any(item in context.fsm.store.acl.tokens for item in accessors))


async def _wait_for_replication(context: Context, is_done: Callable[[], bool]) -> None:
    try:
        async with asyncio.timeout(REPLICATION_TIMEOUT):
            while not is_done():
                await asyncio.sleep(POLL_INTERVAL)
    except TimeoutError:
        raise RpcError(f"tokens are not arriving from {context.primary_datacenter}: see /v1/acl/replication") from None
