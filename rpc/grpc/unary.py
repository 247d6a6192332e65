"""gRPC calls of one request and one response, and the status codes of endpoint errors."""

from collections.abc import Awaitable, Callable

from model.codec.protobuf import ProtobufError, decode_fields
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

TOKEN = "x-consul-token"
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


class Request:
    """The fields of a request, read by their numbers. A missing field has the empty value of its type."""

    def __init__(self, message: bytes, call: Call) -> None:
        """Raises CallError when the message cannot be read."""
        self.token = call.metadata.get(TOKEN, "")
        self.client = call.client.rpartition(":")[0]
        """The caller's address."""
        try:
            self._fields = list(decode_fields(message))
        except ProtobufError as error:
            raise CallError(Code.INVALID_ARGUMENT, f"the request cannot be read: {error}") from None

    def number(self, field: int) -> int:
        """Return a number, a bool or an enumeration's value."""
        return next(
            (value for number, value in reversed(self._fields) if number == field and isinstance(value, int)), 0
        )

    def data(self, field: int) -> bytes:
        """Return bytes."""
        return next(
            (value for number, value in reversed(self._fields) if number == field and isinstance(value, bytes)), b""
        )

    def text(self, field: int) -> str:
        """Return a string. Raises CallError."""
        return _decode(self.data(field))

    def strings(self, field: int) -> dict[str, str]:
        """Return a map of strings. Raises CallError."""
        entries = [value for number, value in self._fields if number == field and isinstance(value, bytes)]
        try:
            pairs = [dict(decode_fields(entry)) for entry in entries]
        except ProtobufError as error:
            raise CallError(Code.INVALID_ARGUMENT, f"the request cannot be read: {error}") from None
        return {_decode(pair.get(1, b"")): _decode(pair.get(2, b"")) for pair in pairs}


def _decode(value: int | bytes) -> str:
    try:
        return value.decode() if isinstance(value, bytes) else ""
    except UnicodeDecodeError:
        raise CallError(Code.INVALID_ARGUMENT, "the request cannot be read: a string is not UTF-8") from None


def call_error(error: RpcError, otherwise: Code = Code.UNKNOWN) -> CallError:
    """Translate an error of an endpoint. `otherwise` is the code for one that has no well-known text."""
    text = error.text
    while text.startswith(_FORWARDED):
        text = text.removeprefix(_FORWARDED)
    return CallError(next((code for message, code in _CODES if message in text), otherwise), text)


def unary(answer: Callable[[Request], Awaitable[bytes]]) -> Method:
    """Make a method that responds with one message."""

    async def handle(message: bytes, call: Call) -> None:
        try:
            call.send(await answer(Request(message, call)))
        except RpcError as error:
            raise call_error(error) from None

    return coroutine(handle)
