"""gRPC on asyncio: connections, and the handlers of methods.

A `Handler` serves a call: it is called with each message as it arrives, so that a stream that is idle
for days costs no task. `unary` makes one from a coroutine function, for methods with a single request message.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol, cast

from eventloop.fairness import checkpoint, defer, is_time_left
from eventloop.tasks import Tasks
from rpc.grpc.connection import MAX_CALLS, MAX_MESSAGE, Aborted, Connection, HalfClosed, Message, Opened, ReadConfirmed
from rpc.grpc.keepalive import SWEEP_INTERVAL, Keepalive, SilenceAction, SilenceMonitor
from rpc.grpc.status import CallError, Code

log = logging.getLogger("lictor.grpc")

READ_SLICE = 8192
"""Bytes read from one connection per loop iteration: they may hold hundreds of small frames."""
HIGH_WATER = 256 << 10
"""Bytes that may be queued for a client before `Call.drain` waits."""


class Handler(Protocol):
    """Serves one call. `on_message` may raise CallError, which ends the call."""

    def on_message(self, message: bytes) -> None:
        """Handle a message from the client."""

    def on_half_close(self) -> None:
        """Handle the end of the client's messages; the client still waits for the rest of the response."""

    def on_close(self) -> None:
        """Clean up: the call is over, ended by either side. Called once."""


class Call:
    """One call, as its handler sees it."""

    __slots__ = ("_connection", "_number", "client", "metadata")

    def __init__(self, connection: "_GrpcProtocol", number: int, metadata: Mapping[str, str], client: str) -> None:
        self._connection = connection
        self._number = number
        self.metadata = metadata
        self.client = client
        """The client's address, for logs."""

    @property
    def token(self) -> str:
        """The client's ACL token, or ""."""
        return self.metadata.get("x-consul-token", "")

    @property
    def host(self) -> str:
        """The client's address without its port."""
        return self.client.rpartition(":")[0]

    def send_metadata(self, metadata: Mapping[str, str]) -> None:
        """Send metadata with short names and values, together with the first message."""
        self._connection.http.send_metadata(self._number, list(metadata.items()))

    def send(self, *parts: bytes) -> None:
        """Send the message that consists of some parts. They are queued until the client has room, and copied then."""
        self._connection.http.send(self._number, *parts)
        self._connection.flush()

    def finish(self, code: Code = Code.OK, text: str = "") -> None:
        """End the call."""
        self._connection.end_call(self._number, code, text)

    def call_when_read(self, callback: Callable[[], None]) -> None:
        """Call `callback` once the client has read everything that was sent until now."""
        self._connection.call_when_read(self._number, callback)

    @property
    def unsent(self) -> int:
        """The bytes for which the client has no room yet."""
        return self._connection.http.unsent(self._number)

    @property
    def is_receiving(self) -> bool:
        """Whether the client has begun a message that the handler has not got yet."""
        return self._connection.has_unread or self._connection.http.has_partial_message(self._number)

    async def drain(self) -> None:
        """Wait while too much is queued, then for a loop iteration with time left: one change wakes thousands."""
        while self.unsent > HIGH_WATER:
            await self._connection.wait_for_progress()
        await checkpoint()

    def pause_reading(self) -> None:
        """Pause reading the client's connection; up to `READ_SLICE` received bytes may still be delivered."""
        self._connection.pause_call(self._number)

    def resume_reading(self) -> None:
        """Resume reading."""
        self._connection.resume_call(self._number)


Method = Callable[[Call], Handler]


class _GrpcProtocol(asyncio.Protocol):
    """A connection to a port for gRPC only."""

    __slots__ = (
        "_client",
        "_handlers",
        "_is_feeding",
        "_is_full",
        "_on_close",
        "_paused_calls",
        "_read_callbacks",
        "_server",
        "_silence",
        "_transport",
        "_unread",
        "_waiters",
        "http",
    )

    def __init__(self, server: "GrpcServer", client: str, on_close: Callable[[], None], http: Connection) -> None:
        """The protocol adds itself to the server once its handshake is done, which may never happen."""
        self._server = server
        self._client = client
        self._on_close = on_close
        self._handlers: dict[int, Handler] = {}
        self._unread: list[bytes] = []
        self._paused_calls: list[int] = []
        """Calls for which reading is paused."""
        self._waiters: list[asyncio.Future[None]] = []
        self._read_callbacks: dict[int, Callable[[], None]] = {}
        """By call, the callbacks for when the client has read everything."""
        self._is_feeding = False
        """Whether `_feed` is scheduled."""
        self._is_full = False
        """Whether the transport takes no more for now."""
        self._silence = SilenceMonitor()
        self._transport: asyncio.Transport
        self.http = http

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the settings."""
        self._transport = cast(asyncio.Transport, transport)
        self._server.add_connection(self)
        if not self._client:
            peer = transport.get_extra_info("peername")
            self._client = f"{peer[0]}:{peer[1]}" if isinstance(peer, tuple) else "a local socket"
        self.flush()

    def data_received(self, data: bytes) -> None:
        """Process data in slices."""
        self._silence.is_alive = True
        idle = not self._unread and not self._paused_calls
        if idle and len(data) <= READ_SLICE and is_time_left():
            self._process(data)
            return
        self._unread.extend(data[at : at + READ_SLICE] for at in range(0, len(data), READ_SLICE))
        if len(self._unread) > 1:  # Not for each acknowledgement of thousands of clients: it takes two system calls.
            self._transport.pause_reading()
        if idle:
            defer(self._process_next)  # Hundreds of clients may connect at once.

    @property
    def has_unread(self) -> bool:
        """Whether received data waits for its turn."""
        return bool(self._unread)

    def _process_next(self) -> None:
        if self._transport.is_closing() or self._paused_calls:
            return
        if self._unread:
            self._process(self._unread.pop(0))
        self._continue_reading()

    def _continue_reading(self) -> None:
        if self._paused_calls or self._transport.is_closing():
            return
        if self._unread:
            defer(self._process_next)
        else:
            self._transport.resume_reading()

    def pause_call(self, number: int) -> None:
        """Pause reading until `resume_call`."""
        if number in self._handlers and number not in self._paused_calls:
            self._paused_calls.append(number)
            self._transport.pause_reading()

    def resume_call(self, number: int) -> None:
        """Resume reading, unless it is paused for another call."""
        if number in self._paused_calls:
            self._paused_calls.remove(number)
            self._continue_reading()

    def _process(self, data: bytes) -> None:
        for event in self.http.receive(data):
            number = event.call
            try:
                if isinstance(event, Opened):
                    self._open_call(event)
                elif isinstance(event, Message):
                    if (handler := self._handlers.get(number)) is not None:
                        handler.on_message(event.data)
                elif isinstance(event, HalfClosed):
                    if (handler := self._handlers.get(number)) is not None:
                        handler.on_half_close()
                elif isinstance(event, ReadConfirmed):
                    if (callback := self._read_callbacks.pop(number, None)) is not None:
                        callback()
                elif isinstance(event, Aborted) and (handler := self._handlers.pop(number, None)) is not None:
                    self.resume_call(number)
                    self._read_callbacks.pop(number, None)
                    handler.on_close()
            except CallError as error:
                self.end_call(number, error.code, error.text)
            except Exception:
                log.exception("a gRPC call failed: address=%s", self._client)
                self.end_call(number, Code.INTERNAL, "internal error")
        self.flush()
        for waiter in self._waiters:
            if not waiter.done():
                waiter.set_result(None)
        self._waiters.clear()

    def _open_call(self, event: Opened) -> None:
        method = self._server.methods.get(event.method)
        if method is None:
            raise CallError(Code.UNIMPLEMENTED, f"unknown method {event.method[:256]}")
        self._handlers[event.call] = method(Call(self, event.call, event.metadata, self._client))

    def end_call(self, number: int, code: Code, text: str) -> None:
        """End a call from this side."""
        self.http.finish(number, code, text)
        self.flush()
        handler = self._handlers.pop(number, None)
        self._read_callbacks.pop(number, None)
        self.resume_call(number)
        if handler is not None:
            handler.on_close()

    def call_when_read(self, number: int, callback: Callable[[], None]) -> None:
        """Call `callback` once the client has read everything."""
        if number in self._handlers:
            self._read_callbacks[number] = callback
            self.http.request_read_confirmation(number)
            self.flush()

    def flush(self) -> None:
        """Write the pending output."""
        data = self.http.output()
        if data and not self._transport.is_closing():
            self._silence.bytes_sent += len(data)
            self._transport.write(data)
        if self.http.closed:
            self._transport.close()
        elif self.http.can_feed and not (self._is_feeding or self._is_full or self._transport.is_closing()):
            self._is_feeding = True
            defer(self._feed)

    def _feed(self) -> None:
        self._is_feeding = False
        self.http.feed()
        self.flush()

    async def wait_for_progress(self) -> None:
        """Wait until the client has read something, or is gone."""
        if self._transport.is_closing():
            raise ConnectionResetError("the caller is gone")
        waiter = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        await waiter

    def pause_writing(self) -> None:
        """Pause reading, too: otherwise the pings of a client that reads nothing could fill the memory."""
        self._is_full = True
        self._transport.pause_reading()

    def resume_writing(self) -> None:
        """Resume reading, and sending what is queued."""
        self._is_full = False
        self._silence.is_alive = True
        if self.http.can_feed:
            defer(self.flush)
        if not self._unread and not self._paused_calls:
            self._transport.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        """End all calls of the client."""
        self._unread.clear()
        self._read_callbacks.clear()
        if is_time_left():
            self._close_calls()
        else:
            defer(self._close_calls)

    def _close_calls(self) -> None:
        handlers, self._handlers = self._handlers, {}
        for handler in handlers.values():
            handler.on_close()
        for waiter in self._waiters:
            waiter.cancel()
        self._server.remove_connection(self)
        self._on_close()

    def check_silence(self, keepalive: Keepalive) -> None:
        """Ping or drop a silent client; called once in each `SWEEP_INTERVAL`."""
        if self._unread or self._paused_calls:  # This side is not reading.
            self._silence.is_alive = True
        action = self._silence.sweep(keepalive)
        if action is SilenceAction.PING:
            self.http.ping()
            self.flush()
        elif action is SilenceAction.DROP:
            if self._handlers:
                log.warning("dropped a gRPC client that does not answer pings: address=%s", self._client)
            self.abort()

    def shut_down(self) -> None:
        """Send a go-away and close."""
        self.http.shut_down()
        self.flush()

    def abort(self) -> None:
        """Close without waiting for the client to read."""
        self._transport.abort()

    @property
    def call_count(self) -> int:
        """The number of open calls."""
        return len(self._handlers)


class GrpcServer:
    """Serves methods on any number of ports and connections, each with at most `max_calls` concurrent calls."""

    def __init__(
        self,
        methods: Mapping[str, Method],
        max_calls: int = MAX_CALLS,
        max_message: int = MAX_MESSAGE,
        keepalive: Keepalive | None = None,
    ) -> None:
        """Without `keepalive`, silent clients stay: on a Unix socket, the kernel reports the end of a client."""
        self.methods = methods
        self._keepalive = keepalive
        self._has_sweep_timer = False
        self._limits = max_calls, max_message
        self._connections: set[_GrpcProtocol] = set()

    def make_protocol(self, client: str = "", on_close: Callable[[], None] = lambda: None) -> asyncio.Protocol:
        """Return a protocol for one new connection; `client` names it in logs where its socket does not.

        `on_close` is called when the connection is lost.
        """
        return _GrpcProtocol(self, client, on_close, Connection(*self._limits))

    def add_connection(self, connection: _GrpcProtocol) -> None:
        """Note a connection whose handshake is done."""
        self._connections.add(connection)
        self._schedule_sweep()

    def remove_connection(self, connection: _GrpcProtocol) -> None:
        """Forget a lost connection."""
        self._connections.discard(connection)

    def _schedule_sweep(self) -> None:
        if self._keepalive is not None and self._connections and not self._has_sweep_timer:
            self._has_sweep_timer = True
            asyncio.get_running_loop().call_later(SWEEP_INTERVAL, self._sweep, self._keepalive)

    def _sweep(self, keepalive: Keepalive) -> None:
        self._has_sweep_timer = False
        self._schedule_sweep()
        for connection in list(self._connections):
            connection.check_silence(keepalive)

    def close(self) -> None:
        """Close every connection."""
        for connection in list(self._connections):
            connection.shut_down()

    def abort(self) -> None:
        """Close every connection at once."""
        for connection in list(self._connections):
            connection.abort()

    @property
    def call_count(self) -> int:
        """The number of open calls on all connections."""
        return sum(connection.call_count for connection in self._connections)


class _UnaryHandler:
    """Serves a call with a coroutine that receives the client's first message."""

    def __init__(self, call: Call, function: Callable[[bytes, Call], Awaitable[None]]) -> None:
        self._call = call
        self._function = function
        self._tasks = Tasks(log)
        self._task: asyncio.Task[None] | None = None
        self._has_message = False

    def on_message(self, message: bytes) -> None:
        """Start the coroutine."""
        if self._has_message:
            raise CallError(Code.INVALID_ARGUMENT, "one message is enough")
        self._has_message = True
        self._task = self._tasks.run("a gRPC call", self._run(message))

    async def _run(self, message: bytes) -> None:
        try:
            await self._function(message, self._call)
            code, text = Code.OK, ""
        except CallError as error:
            code, text = error.code, error.text
        except ConnectionError:
            return
        except Exception:
            log.exception("a gRPC call failed: address=%s", self._call.client)
            code, text = Code.INTERNAL, "internal error"
        self._task = None  # Ending the call must not cancel a finished task.
        self._call.finish(code, text)

    def on_half_close(self) -> None:
        """Fail the call if the request message has not arrived."""
        if not self._has_message:
            raise CallError(Code.INVALID_ARGUMENT, "a message is missing")

    def on_close(self) -> None:
        """Cancel the coroutine."""
        if self._task is not None:
            self._task.cancel()


def coroutine(function: Callable[[bytes, Call], Awaitable[None]]) -> Method:
    """Return a method with a single request message, served by `function(message, call)`, which sends the response."""
    return lambda call: _UnaryHandler(call, function)
