"""Login and logout for clients without an agent."""

import asyncio
from collections import Counter
from typing import NamedTuple

import msgspec

from model.codec.protobuf import Inline, Message
from model.errors import ACLNotFound, AuthMethodNotFound, InvalidLogin, InvalidNamespace, RpcError, WriteFailed
from model.namespaces import partition_problem
from model.structs.acl import ACLLoginParams, ACLLoginRequest, ACLLogoutRequest, ACLToken
from rpc.grpc.server import Call, Method
from rpc.grpc.status import CallError, Code
from rpc.grpc.unary import EMPTY, Empty, call_error, unary
from server.endpoints.grpc.public import REPLICATION_LAG
from server.query.context import Context

SERVICE = "/hashicorp.consul.acl.ACLService/"
MAX_LOGINS = 200
"""Maximum concurrent logins per address, the same as for HTTP connections: any client can request one."""
MAX_CREDENTIAL = 64 << 10
"""Maximum size of a bearer token, in bytes."""


class _Login(NamedTuple):
    auth_method: str = ""
    bearer_token: str = ""
    meta: dict[str, str] | None = None
    namespace: str = ""
    partition: str = ""
    datacenter: str = ""


_LOGIN_REQUEST = Message(_Login, auth_method=1, bearer_token=2, meta=3, namespace=4, partition=5, datacenter=6)
_LOGIN_RESPONSE = Message(ACLToken, token=(1, Inline(accessor_id=1, secret_id=2)))
_LOGOUT_REQUEST = Message(ACLLogoutRequest, token=1, datacenter=2)


def login_calls(context: Context) -> dict[str, Method]:
    """Return the methods by name."""
    active_logins: Counter[str] = Counter()

    async def login(args: _Login, call: Call) -> ACLToken:
        if active_logins[call.host] >= MAX_LOGINS:
            raise CallError(Code.RESOURCE_EXHAUSTED, f"{call.host} has {MAX_LOGINS} logins in progress")
        active_logins[call.host] += 1
        try:
            return await _login(context, args)
        finally:
            active_logins[call.host] -= 1
            if not active_logins[call.host]:
                del active_logins[call.host]

    async def logout(args: ACLLogoutRequest, _: Call) -> Empty:
        await _logout(context, args)
        return Empty()

    return {
        f"{SERVICE}Login": unary(_LOGIN_REQUEST, _LOGIN_RESPONSE, login),
        f"{SERVICE}Logout": unary(_LOGOUT_REQUEST, EMPTY, logout),
    }


async def _login(context: Context, args: _Login) -> ACLToken:
    if len(args.bearer_token) > MAX_CREDENTIAL:
        raise CallError(Code.INVALID_ARGUMENT, f"bearer_token is longer than {MAX_CREDENTIAL} bytes")
    auth = ACLLoginParams(auth_method=args.auth_method, bearer_token=args.bearer_token, meta=args.meta)
    if context.fsm.store.namespaces.enabled:  # Until then both fields are ignored, as Consul does.
        if problem := partition_problem(args.partition):
            raise CallError(Code.INVALID_ARGUMENT, problem)
        auth = msgspec.structs.replace(auth, namespace=args.namespace)
    try:
        token: ACLToken = await context.call("ACL.Login", ACLLoginRequest(auth=auth, datacenter=args.datacenter))
    except RpcError as error:
        raise _login_error(error) from None
    await _wait_for_token(context, token.secret_id)
    return token


def _login_error(error: RpcError) -> CallError:
    if isinstance(error, AuthMethodNotFound):
        return CallError(Code.INVALID_ARGUMENT, error.own_text.removeprefix(f"{ACLNotFound.TEXT}: "))
    if isinstance(error, InvalidLogin | InvalidNamespace):
        return call_error(error, Code.INVALID_ARGUMENT)
    # All other errors are reasons for refusing the credential.
    return call_error(error, Code.UNAVAILABLE if isinstance(error, WriteFailed) else Code.UNAUTHENTICATED)


async def _wait_for_token(context: Context, secret: str) -> None:
    """Wait until this server has a new token that the leader has written, as its next use may be here."""
    deadline = asyncio.get_running_loop().time() + REPLICATION_LAG
    while context.fsm.store.acl.token_by_secret(secret) is None and asyncio.get_running_loop().time() < deadline:
        await asyncio.sleep(0.01)


async def _logout(context: Context, args: ACLLogoutRequest) -> None:
    """Delete a token. One that no longer exists is not an error: the caller may have missed the first response."""
    if context.acl.settings.enabled and not args.token:
        raise CallError(Code.INVALID_ARGUMENT, "token is required")
    try:
        await context.call("ACL.Logout", args)
    except ACLNotFound:
        pass
