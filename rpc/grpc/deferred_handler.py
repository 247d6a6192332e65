"""A call whose handler takes time to create, because of a token, an import or a connection."""

import logging
from collections.abc import Awaitable, Callable

from eventloop.fairness import checkpoint
from eventloop.tasks import Tasks
from rpc.grpc.connection import MAX_MESSAGE
from rpc.grpc.server import Call, Handler
from rpc.grpc.status import CallError, Code

log = logging.getLogger("lictor.grpc")

MAX_QUEUED = 1000
"""Messages."""


class DeferredHandler:
    """Queues a client's messages for the handler that `create` returns. That may raise CallError."""

    def __init__(self, create: Callable[[Call], Awaitable[Handler]], call: Call, max_bytes: int = MAX_MESSAGE) -> None:
        """`max_bytes` limits the queued messages together."""
        self._handler: Handler | None = None
        self._queue: list[bytes] = []
        self._room = max_bytes
        self._call = call
        self._tasks = Tasks(log)
        self._tasks.run("opening a gRPC call", self._open(create))

    async def _open(self, create: Callable[[Call], Awaitable[Handler]]) -> None:
        try:
            self._handler = handler = await create(self._call)
            while self._queue:
                await checkpoint()
                handler.on_message(self._queue.pop(0))
        except CallError as error:
            self._call.finish(error.code, error.text)
        except Exception:
            log.exception("cannot open a gRPC call: address=%s", self._call.client)
            self._call.finish(Code.INTERNAL, "internal error")

    def on_message(self, message: bytes) -> None:
        """See `Handler`."""
        if self._handler is not None and not self._queue:
            self._handler.on_message(message)
            return
        self._room -= len(message)
        if self._room < 0 or len(self._queue) == MAX_QUEUED:
            raise CallError(Code.RESOURCE_EXHAUSTED, "too many requests before the first response")
        self._queue.append(message)

    def on_half_close(self) -> None:
        """End the call, as the client of a two-way stream has."""
        self._call.finish()

    def on_close(self) -> None:
        """See `Handler`."""
        self._tasks.cancel()
        if self._handler is not None:
            self._handler.on_close()
