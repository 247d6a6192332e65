"""gRPC calls of one request and one response, and the status codes of endpoint errors."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

from model.codec.protobuf import Message, ProtobufError
from model.errors import (
    FORWARDED,
    ACLDisabled,
    ACLNotFound,
    ConnectDisabled,
    LoginsDisabled,
    NoLeader,
    NoPathToDatacenter,
    PermissionDenied,
    RpcError,
    TooManyReads,
    TooManySignatures,
    TooManyWrites,
)
from rpc.grpc.server import Call, Method, coroutine
from rpc.grpc.status import CallError, Code

_CODES = (
    (ACLDisabled, Code.FAILED_PRECONDITION),
    (LoginsDisabled, Code.FAILED_PRECONDITION),
    (ConnectDisabled, Code.FAILED_PRECONDITION),
    (ACLNotFound, Code.UNAUTHENTICATED),
    (PermissionDenied, Code.PERMISSION_DENIED),
    (TooManyReads, Code.RESOURCE_EXHAUSTED),  # Clients then try another server …
    (TooManyWrites, Code.UNAVAILABLE),  # … and wait for the leader here.
    (TooManySignatures, Code.RESOURCE_EXHAUSTED),
    (NoLeader, Code.UNAVAILABLE),
    (NoPathToDatacenter, Code.UNAVAILABLE),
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
    """Translate an error of an endpoint. `otherwise` is the code for one that has none of its own."""
    text = error.text
    while text.startswith(FORWARDED):
        text = text.removeprefix(FORWARDED)
    return CallError(next((code for kind, code in _CODES if isinstance(error, kind)), otherwise), text)


def unary(args: Message[A], reply: Message[R], answer: Callable[[A, Call], Awaitable[R]]) -> Method:
    """Make a method that responds with one message."""

    async def handle(data: bytes, call: Call) -> None:
        try:
            call.send(reply.encode(await answer(decode_args(args, data), call)))
        except RpcError as error:
            raise call_error(error) from None

    return coroutine(handle)
