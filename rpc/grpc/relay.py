"""Relays a two-way stream to another server."""

import asyncio
import logging
from collections.abc import Callable
from typing import Protocol

from eventloop.tasks import Tasks
from rpc.grpc.server import Call
from rpc.grpc.status import CallError, Code

log = logging.getLogger("lictor.grpc")


class ServerCall(Protocol):
    """The call to the server, such as a `rpc.grpc.client.ClientCall`."""

    def send(self, message: bytes) -> None:
        """Send a message. A CallError ends the client's call."""

    async def receive(self) -> bytes:
        """Return the next message. Raises CallError when the call is over."""

    def close(self) -> None:
        """Abort the call."""


class RelayedCall:
    """The `rpc.grpc.server.Handler` that joins a client's call and a call to a server."""

    def __init__(
        self,
        call: Call,
        server: ServerCall,
        on_close: Callable[[CallError | None], None],
        wrap: Callable[[bytes], bytes] = bytes,
        intercept: Callable[[bytes], bool] = lambda _: False,
    ) -> None:
        """`on_close` gets the error if the server's side has ended it. `wrap` converts the client's messages.

        `intercept` gets each message of the server, and returns True to keep it from the client.
        """
        self._call, self._server, self._on_close = call, server, on_close
        self._wrap, self._intercept = wrap, intercept
        self._error: CallError | None = None
        self._tasks = Tasks(log)
        self._tasks.run("relaying a stream", self._relay_responses())

    async def _relay_responses(self) -> None:
        try:
            while True:
                if self._intercept(response := await self._server.receive()):
                    continue
                self._call.send(response)
                del response  # It may be large, and the next one may take hours.
                await self._call.drain()
                await self._wait_until_read()
        except CallError as error:
            self._error = CallError(error.code, error.text)  # Its traceback would refer to this object.
            self._call.finish(error.code, error.text)
        except ConnectionError:
            pass  # The client is gone.
        except Exception:
            log.exception("cannot relay a gRPC call")
            self._call.finish(Code.INTERNAL, "internal error")

    async def _wait_until_read(self) -> None:
        """Propagate backpressure: a server's timeouts begin once the client has read everything."""
        has_read = asyncio.Event()
        self._call.call_when_read(has_read.set)
        await has_read.wait()

    def on_message(self, message: bytes) -> None:
        """Forward a message of the client."""
        self._server.send(self._wrap(message))

    def on_half_close(self) -> None:
        """End the stream, as the client has."""
        self._call.finish()

    def on_close(self) -> None:
        """Close the call to the server."""
        self._tasks.cancel()
        self._server.close()
        self._on_close(self._error)
