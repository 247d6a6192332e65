"""The common part of the gRPC services for clients without an agent: `consul-dataplane`, `consul-k8s`.

A response is built from this server's own state, so it needs no leader. There is either one message
(`rpc.grpc.unary`), or one at once and another after each change (`stream`).
"""

import asyncio
from collections.abc import Callable
from typing import TypeVar

from eventloop.backoff import pause_before_retry
from model.acl.authorizer import ANONYMOUS_SECRET
from model.codec.protobuf import Message
from model.errors import ACLNotFound, NoLeader, RpcError
from model.store.watches import Watch
from model.structs.base import Query
from rpc.grpc.server import Call, Method, coroutine
from rpc.grpc.status import CallError, Code
from rpc.grpc.unary import call_error, decode_args
from server.query.authorizer import Authorizer, authorizer
from server.query.context import Context

NO_TOKEN = "An ACL token must be provided (via the `x-consul-token` metadata field) to call this endpoint"
REPLICATION_LAG = 1.0
"""Seconds within which a follower is assumed to have applied an acknowledged write."""
RECHECK = 60.0
"""Seconds after which a stream rechecks a token that may have expired."""

A = TypeVar("A")
T = TypeVar("T")


def stream(context: Context, name: str, args: Message[A], reply: Message[T], read: Callable[[A, Watch], T]) -> Method:
    """Make a method that sends the result of `read`, at once and after each change, to callers with any valid token.

    A caller that does not read gets nothing more until it does, and then only the newest message.
    """

    async def handle(data: bytes, call: Call) -> None:
        request, token = decode_args(args, data), call.token
        last_response: bytes | None = None
        try:
            await require_current(context, name)
            await read_settled(context, token, require_token(context, token))
            while True:
                await call.drain()
                await context.acl.prepare(token)
                authorizer(context, Query(token=token))
                store, watch = context.fsm.store, Watch()
                watch.track(*store.acl.rights_topics(token))
                response = reply.encode(read(request, watch))
                if response != last_response:
                    call.send(response)
                    last_response = response
                await watch.wait(store.watches, RECHECK)
        except RpcError as error:
            raise call_error(error) from None

    return coroutine(handle)


async def require_current(context: Context, name: str) -> None:
    """Count a read by its name, and wait until this server has the state of its cluster. Raises RpcError."""
    context.request_limits.count_call(name, True, context.raft.is_leader)
    try:
        async with asyncio.timeout(context.limits.hold_timeout):
            while not (context.raft.has_caught_up and context.acl.ready):
                await pause_before_retry(0.05)
    except TimeoutError:
        raise NoLeader() from None


def require_token(context: Context, token: str) -> Callable[[Authorizer], None]:
    """Return a check that any token passes, whatever its permissions."""

    def check(_: Authorizer) -> None:
        if context.acl.settings.enabled and token in ("", ANONYMOUS_SECRET):
            raise CallError(Code.UNAUTHENTICATED, NO_TOKEN)

    return check


async def read_settled(context: Context, token: str, read: Callable[[Authorizer], T]) -> T:
    """Return the result of `read` on this server's state with the permissions of a token.

    A follower receives a new token or service a moment after the leader, and its author may read at once: so the lookup
    of a missing one is retried until it should have arrived. Raises RpcError, CallError.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + REPLICATION_LAG
    while True:
        try:
            await context.acl.prepare(token)
            return read(authorizer(context, Query(token=token)))
        except (ACLNotFound, CallError) as error:
            missing = isinstance(error, ACLNotFound) or error.code is Code.NOT_FOUND
            if not missing or context.raft.is_leader or loop.time() >= deadline:
                raise
        await pause_before_retry(0.05, deadline - loop.time())
