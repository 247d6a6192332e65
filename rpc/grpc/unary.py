"""gRPC calls of one request and one response, and the status codes of endpoint errors."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

from model.codec.protobuf import Message, ProtobufError
from model.errors import (
    ACL_DISABLED,
    ACL_NOT_FOUND,
    CONNECT_NOT_ENABLED,
    NO_LEADER,
    NO_PATH_TO_DATACENTER,
    PERMISSION_DENIED,
    SIGN_RATE_LIMITED,
    TOO_MANY_READS,
    TOO_MANY_WRITES,
    RpcError,
)
from rpc.grpc.server import Call, Method, coroutine
from rpc.grpc.status import CallError, Code

_FORWARDED = "rpc error making call: "
_CODES = (
    (ACL_DISABLED, Code.FAILED_PRECONDITION),
    (CONNECT_NOT_ENABLED, Code.FAILED_PRECONDITION),
    (ACL_NOT_FOUND, Code.UNAUTHENTICATED),
    (PERMISSION_DENIED, Code.PERMISSION_DENIED),
    (TOO_MANY_READS, Code.RESOURCE_EXHAUSTED),  # Clients then try another server …
    (TOO_MANY_WRITES, Code.UNAVAILABLE),  # … and wait for the leader here.
    (SIGN_RATE_LIMITED, Code.RESOURCE_EXHAUSTED),
    (NO_LEADER, Code.UNAVAILABLE),
    (NO_PATH_TO_DATACENTER, Code.UNAVAILABLE),
)


A = TypeVar("A")
R = TypeVar("R")


class Empty(NamedTuple):
    """The arguments or the reply of a method that has none."""


EMPTY = Message(Empty)


def decode_args(message: Message[A], data: bytes) -> A:
    """Decode the arguments of a call. Raises CallError."""
    try:
        return message.decode(data)
    except ProtobufError as error:
        raise CallError(Code.INVALID_ARGUMENT, f"the request cannot be read: {error}") from None


def call_error(error: RpcError, otherwise: Code = Code.UNKNOWN) -> CallError:
    """Translate an error of an endpoint. `otherwise` is the code for one that has no well-known text."""
    text = error.text
    while text.startswith(_FORWARDED):
        text = text.removeprefix(_FORWARDED)
    return CallError(next((code for message, code in _CODES if message in text), otherwise), text)


def unary(args: Message[A], reply: Message[R], answer: Callable[[A, Call], Awaitable[R]]) -> Method:
    """Make a method that responds with one message."""

    async def handle(data: bytes, call: Call) -> None:
        try:
            call.send(reply.encode(await answer(decode_args(args, data), call)))
        except RpcError as error:
            raise call_error(error) from None

    return coroutine(handle)
