"""An xDS stream to the agent that outlasts its connections, so that the program's own stream never ends.

After a lost stream, gRPC would pause for up to two minutes, and learn of no denial. Node's library never shortens that
pause again, and fails the calls that wait for a resource.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from eventloop.backoff import Backoff
from mesh.proxyless.bootstrap import MAX_REQUEST_BYTES, RESOURCE_TYPES, WRITTEN_ROOTS
from model.codec.protobuf import Message, ProtobufError
from rpc.grpc.relay import ServerCall
from rpc.grpc.status import CallError, Code

_FINAL = (Code.INVALID_ARGUMENT, Code.RESOURCE_EXHAUSTED, Code.UNIMPLEMENTED)
"""The agent's refusals that the program gets, since a repetition would not help."""


class _Subscription(NamedTuple):
    """A `DiscoveryRequest` without the fields that refer to a response."""

    version_info: str = ""
    node: bytes = b""
    resource_names: list[str] | None = None
    type_url: str = ""


_SUBSCRIPTION = Message(_Subscription, version_info=1, node=2, resource_names=3, type_url=4)


class ResumingCall:
    """A `ServerCall` that repeats the last request of each type on each new connection."""

    def __init__(self, connect: Callable[[], Awaitable[ServerCall]], report: Callable[[str], None]) -> None:
        """`connect` may raise CallError. `report` gets the reason of each failed retry, and "" when one succeeds."""
        self._connect, self._report = connect, report
        self._call: ServerCall | None = None
        self._node = b""
        """A library may describe itself only in its first request."""
        self._subscriptions: dict[str, _Subscription] = {}
        self._revocations: int | None = None

    def report_roots(self, revocations: int) -> None:
        """Tell the agent, now and on each new connection, which roots the program has in its files."""
        self._revocations = revocations
        self._send_roots()

    def _send_roots(self) -> None:
        """The library's request comes first, since an agent learns from that which library it serves."""
        if self._call is not None and self._subscriptions and self._revocations is not None:
            self._call.send(_SUBSCRIPTION.encode(_Subscription(str(self._revocations), type_url=WRITTEN_ROOTS)))

    def send(self, message: bytes) -> None:
        """Note a request, and forward it if there is a connection. Raises CallError."""
        if len(message) > MAX_REQUEST_BYTES:
            raise CallError(Code.RESOURCE_EXHAUSTED, f"a request must not exceed {MAX_REQUEST_BYTES} bytes")
        try:
            subscription = _SUBSCRIPTION.decode(message)
        except ProtobufError:
            raise CallError(Code.INVALID_ARGUMENT, "not a DiscoveryRequest") from None
        self._node = self._node or subscription.node
        is_first = not self._subscriptions
        if subscription.type_url in RESOURCE_TYPES:
            self._subscriptions[subscription.type_url] = subscription._replace(node=self._node)
        if self._call is not None:
            self._call.send(message)
        if is_first:
            self._send_roots()

    async def receive(self) -> bytes:
        """Return the next response, however long the agent is away. Raises CallError."""
        backoff, failures = Backoff(0.1, 5.0, (0.5, 1.0)), 0
        while True:
            try:
                if self._call is None:
                    self._call = await self._connect()
                    for subscription in self._subscriptions.values():
                        self._call.send(_SUBSCRIPTION.encode(subscription))
                    self._send_roots()
                response = await self._call.receive()
            except CallError as error:
                if error.code in _FINAL:
                    raise
                failures += 1
                if failures > 1:
                    self._report(error.text or error.code.name)
            else:
                if failures > 1:
                    self._report("")
                return response
            self.close()
            await asyncio.sleep(backoff.next_delay())

    def close(self) -> None:
        """Close the current connection."""
        if self._call is not None:
            self._call.close()
            self._call = None
