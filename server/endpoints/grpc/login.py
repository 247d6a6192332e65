"""Login and logout for clients without an agent."""

import asyncio
from collections import Counter

from model.codec.protobuf import bytes_field, string_field
from model.errors import ACL_NOT_FOUND, RpcError
from model.structs.acl import ACLLoginParams, ACLLoginRequest, ACLLogoutRequest
from rpc.grpc.server import Method
from rpc.grpc.status import CallError, Code
from rpc.grpc.unary import Request, call_error, unary
from server.endpoints.grpc.public import REPLICATION_LAG
from server.query.context import Context

SERVICE = "/hashicorp.consul.acl.ACLService/"
MAX_LOGINS = 200
"""Maximum concurrent logins per address, the same as for HTTP connections: any client can request one."""
MAX_CREDENTIAL = 64 << 10
"""Maximum size of a bearer token, in bytes."""
_UNKNOWN_METHOD = f"{ACL_NOT_FOUND}: auth method"
_INVALID = "Invalid Login request"
_FAILED_WRITE = ("raft apply failed", "failed to encode request")


def login_calls(context: Context) -> dict[str, Method]:
    """Return the methods by name."""
    active_logins: Counter[str] = Counter()

    async def login(request: Request) -> bytes:
        if active_logins[request.client] >= MAX_LOGINS:
            raise CallError(Code.RESOURCE_EXHAUSTED, f"{request.client} has {MAX_LOGINS} logins under way")
        active_logins[request.client] += 1
        try:
            return await _login(context, request)
        finally:
            active_logins[request.client] -= 1
            if not active_logins[request.client]:
                del active_logins[request.client]

    async def logout(request: Request) -> bytes:
        return await _logout(context, request)

    return {f"{SERVICE}Login": unary(login), f"{SERVICE}Logout": unary(logout)}


async def _login(context: Context, request: Request) -> bytes:
    credential = request.text(2)
    if len(credential) > MAX_CREDENTIAL:
        raise CallError(Code.INVALID_ARGUMENT, f"bearer_token is longer than {MAX_CREDENTIAL} bytes")
    auth = ACLLoginParams(auth_method=request.text(1), bearer_token=credential, meta=request.strings(3) or None)
    try:
        token = await context.call("ACL.Login", ACLLoginRequest(auth=auth, datacenter=request.text(6)))
    except RpcError as error:
        raise _login_error(error) from None
    await _wait_for_token(context, token.secret_id)
    return bytes_field(1, string_field(1, token.accessor_id) + string_field(2, token.secret_id))


def _login_error(error: RpcError) -> CallError:
    if error.contains(_UNKNOWN_METHOD):
        return CallError(
            Code.INVALID_ARGUMENT, error.text[error.text.index(_UNKNOWN_METHOD) + len(ACL_NOT_FOUND) + 2 :]
        )
    if error.contains(_INVALID):
        return call_error(error, Code.INVALID_ARGUMENT)
    # All other errors are reasons for refusing the credential.
    return call_error(error, Code.UNAVAILABLE if any(map(error.contains, _FAILED_WRITE)) else Code.UNAUTHENTICATED)


async def _wait_for_token(context: Context, secret: str) -> None:
    """Wait until this server has a new token that the leader has written, as its next use may be here."""
    deadline = asyncio.get_running_loop().time() + REPLICATION_LAG
    while context.fsm.store.acl.token_by_secret(secret) is None and asyncio.get_running_loop().time() < deadline:
        await asyncio.sleep(0.01)


async def _logout(context: Context, request: Request) -> bytes:
    """Delete a token. One that no longer exists is not an error: the caller may have missed the first response."""
    secret = request.text(1)
    if context.acl.settings.enabled and not secret:
        raise CallError(Code.INVALID_ARGUMENT, "token is required")
    try:
        await context.call("ACL.Logout", ACLLogoutRequest(token=secret, datacenter=request.text(2)))
    except RpcError as error:
        if not error.contains(ACL_NOT_FOUND):
            raise
    return b""
