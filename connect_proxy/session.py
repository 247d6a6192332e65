"""Many streams over one TLS connection between two built-in proxies.

A new connection with its handshake costs ten times what a short call costs, and a busy proxy spends most of its time
in system calls that send. So if both proxies offer multiplexing in their handshake (ALPN), they keep the
connection for later calls, and data from concurrent callers is encrypted and sent in one batch. Each call is a yamux
stream. With other proxies, such as Envoy, each call has its own connection.
"""

import asyncio
import ssl
import time
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, NamedTuple

from connect_proxy.channels import Channel, Data
from connect_proxy.identity import peer_uris
from connect_proxy.relay import READ_SIZE
from rpc import yamux
from rpc.tls import MAX_RECORD, Tls
from rpc.yamux import LARGE, Yamux, YamuxError

_ALPN_PREFIX = "lictor-yamux"
_SEND_BUFFER = 4 * READ_SIZE
"""Size of the send buffer, in bytes, at which streams must stop writing."""
_MAX_SEND_BUFFER = 8 * _SEND_BUFFER
"""A buffer size that is reached only if the other side triggers replies (pings, refused streams) but never reads."""
_MAX_STREAMS = 200
"""Maximum inbound streams per connection. Callers open at most half as many."""
_EVENTS_PER_TURN = 100
"""Events handled before yielding to the event loop: a hostile chunk may hold thousands of them."""
_WINDOW_UPDATE_THRESHOLD = 32 << 10
"""Bytes consumed before the window is updated. The other side may have sent eight times that much meanwhile."""
_MAX_WINDOW = (2 << 20) - yamux.WINDOW
"""Bytes that a stream may send before its other end has consumed them. With a frame that waits for a socket, 2 MB."""
_PLAINTEXT = memoryview(bytearray(READ_SIZE + yamux.WINDOW + MAX_RECORD))
"""Where all sessions decrypt large chunks. No part of it may be kept beyond the callback that has filled it."""


def alpn_offers(protocols: Sequence[str]) -> tuple[str, ...]:
    """Return the ALPN protocols to offer for `protocols`: their multiplexed variants first, then the plain ones."""
    return (*(f"{_ALPN_PREFIX}/{protocol}" for protocol in protocols), _ALPN_PREFIX, *protocols)


class NegotiatedAlpn(NamedTuple):
    """The result of the ALPN negotiation between two proxies."""

    shared: bool
    """Whether the connection carries many streams."""
    protocol: str | None
    """The protocol spoken in the streams, by which callers select a port."""


def negotiated_alpn(tls: Tls) -> NegotiatedAlpn:
    """Return the result of the negotiation of a finished handshake."""
    protocol = tls.object.selected_alpn_protocol()
    if protocol is None or not protocol.startswith(_ALPN_PREFIX):
        return NegotiatedAlpn(False, protocol)
    return NegotiatedAlpn(True, protocol.removeprefix(_ALPN_PREFIX).removeprefix("/") or None)


def _own_data(event: yamux.Event) -> yamux.Event:
    """Return an event that can be handled later: its data is no view of `_PLAINTEXT`."""
    return yamux.Received(event.stream, bytes(event.data)) if isinstance(event, yamux.Received) else event


class MuxStream:
    """One stream of a session; implements `Channel`, like a socket."""

    reports_reset = True

    def __init__(self, session: "Session", number: int) -> None:
        self.accepted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Resolved when the other proxy has accepted the stream, or with the OSError that ended it."""
        self._session, self._number = session, number
        self._arrived: Data = b""
        """Data that is being handed to the reader, without a copy."""
        self._inbox = bytearray()
        """Data that was not read at once."""
        self._consumed = 0
        """Bytes read since the last window update."""
        self._eof_received = self._eof_delivered = self._reset = False
        self._on_readable: Callable[[], object] | None = None
        self._on_writable: Callable[[], object] | None = None

    def accept(self) -> None:
        """Acknowledge the stream. The other proxy sends nothing until then, so it can still try another endpoint."""
        self._session.accept_stream(self._number)

    def recv(self, limit: int) -> Data:
        """See `Channel`."""
        data, self._arrived = self._arrived, b""
        if self._inbox:
            data = self._inbox[:limit]
            del self._inbox[:limit]
        if data:
            self._consumed += len(data)
            if self._consumed >= _WINDOW_UPDATE_THRESHOLD:
                self._session.update_window(self._number, self._consumed)
                self._consumed = 0
            return data
        if self._reset:
            raise ConnectionResetError("the other proxy has aborted the call")
        if self._eof_received and not self._eof_delivered:
            self._eof_delivered = True
            return b""
        raise BlockingIOError

    def send(self, data: Data) -> int:
        """See `Channel`."""
        if self._reset:
            raise ConnectionResetError("the other proxy has aborted the call")
        return self._session.send(self._number, data)

    def send_room(self) -> int:
        """See `Channel`."""
        return self._session.send_room(self._number)

    def shutdown_write(self) -> None:
        """See `Channel`."""
        self._session.close_stream(self._number)

    def close(self) -> None:
        """See `Channel`."""
        self._on_readable = self._on_writable = None
        self._session.reset_stream(self._number)

    def when_readable(self, callback: Callable[[], object] | None) -> None:
        """See `Channel`."""
        self._on_readable = callback
        if callback is not None and self._is_readable:
            asyncio.get_running_loop().call_soon(self._notify_reader)

    def when_writable(self, callback: Callable[[], object] | None) -> None:
        """See `Channel`."""
        self._on_writable = callback

    @property
    def _is_readable(self) -> bool:
        return bool(self._inbox or self._reset or (self._eof_received and not self._eof_delivered))

    def _notify_reader(self) -> None:
        while self._on_readable is not None and self._is_readable:
            self._on_readable()

    # Events of the session

    def handle_accepted(self) -> None:
        """Handle the other side's acceptance of the stream."""
        if not self.accepted.done():
            self.accepted.set_result(None)

    def handle_data(self, data: Data) -> None:
        """Handle data from the other side."""
        if self._on_readable is not None and not self._inbox:
            self._arrived = data
            self._on_readable()
            if not self._arrived:
                return
            self._arrived = b""
        self._inbox += data
        self._notify_reader()

    def handle_eof(self) -> None:
        """Handle EOF from the other side."""
        self._eof_received = True
        self._notify_reader()

    def handle_reset(self) -> None:
        """Handle a reset of the stream, regardless of unsent data."""
        self._reset = True
        if not self.accepted.done():
            self.accepted.set_exception(ConnectionResetError("the other proxy does not accept the call"))
            self.accepted.exception()  # Marks it as retrieved.
        self._notify_reader()
        self.handle_writable()  # A blocked writer sees the error when it retries, as with a socket.

    def handle_writable(self) -> None:
        """Handle the stream becoming writable."""
        if self._on_writable is not None:
            self._on_writable()


class Session:
    """One end of a connection whose handshake is done. `on_stream` is called with the streams of the other side,
    and accepts or closes them.

    `early_data` is data that was received right after the handshake.
    """

    def __init__(
        self,
        channel: Channel,
        tls: Tls,
        early_data: bytes = b"",
        on_stream: Callable[[MuxStream], object] | None = None,
    ) -> None:
        self.tls = tls
        self.closed = False
        self._on_close: list[Callable[[], object]] = []
        self._channel, self._on_stream = channel, on_stream
        self._yamux = Yamux(
            is_client=on_stream is None,
            max_window=_MAX_WINDOW,
            max_streams=_MAX_STREAMS,
            accepts_at_once=False,
            in_pieces=True,
        )
        self._streams: dict[int, MuxStream] = {}
        self._unsent = bytearray()
        self._blocked_writers: dict[int, None] = {}
        """Streams that are blocked on writing, in the order in which they may send again."""
        self._next_writer = 0
        """The stream that may send now."""
        self._flushing = self._retired = self._write_closed = self._has_backlog = False
        self._loop = asyncio.get_running_loop()
        self._loop.call_soon(self._start, early_data)
        # Once the certificate expires, a new connection would be rejected.
        remaining = ssl.cert_time_to_seconds(self._certificate["notAfter"]) - time.time()
        self._expiry = self._loop.call_later(max(0.0, remaining), self.retire)

    def _start(self, early_data: bytes) -> None:
        """Start reading. If the reader were registered earlier, uvloop would deliver new data before `early_data`."""
        if self.closed:
            return
        self._channel.when_readable(self._receive)
        if early_data:
            self._process(early_data)

    @cached_property
    def _certificate(self) -> dict[str, Any]:
        return self.tls.object.getpeercert() or {}

    @cached_property
    def uris(self) -> list[str]:
        """The URIs in the certificate of the other end."""
        return peer_uris(self._certificate)

    @property
    def stream_count(self) -> int:
        """The number of open streams."""
        return len(self._streams)

    @property
    def accepts_streams(self) -> bool:
        """Whether a stream may be opened."""
        return not (self.closed or self._retired or self._yamux.has_gone_away)

    def when_closed(self, callback: Callable[[], object]) -> None:
        """Call `callback` when the session is closed."""
        self._on_close.append(callback)

    def open_stream(self) -> MuxStream:
        """Open a stream; `accepts_streams` must be true."""
        number = self._yamux.open()
        stream = self._streams[number] = MuxStream(self, number)
        self._schedule_flush()
        return stream

    def retire(self) -> None:
        """Stop opening and accepting streams, and close after the last one."""
        if self.accepts_streams:
            self._yamux.go_away()
            self._schedule_flush()
        self._retired = self._yamux.refuses_streams = True
        self._close_if_done()

    def close(self) -> None:
        """Close the connection and all streams."""
        if self.closed:
            return
        self.closed = True
        self._expiry.cancel()
        self._channel.when_readable(None)
        if self._unsent:
            self._channel.when_writable(None)
        self._channel.close()
        streams = list(self._streams.values())
        self._streams.clear()
        for stream in streams:
            stream.handle_reset()
        for callback in self._on_close:
            callback()

    # Called by streams

    def send(self, number: int, data: Data) -> int:
        """Queue as much data as fits, and return the number of bytes queued. Raises OSError."""
        if len(self._unsent) + len(self._yamux.out) > _SEND_BUFFER or (
            self._blocked_writers and number != self._next_writer
        ):
            self._blocked_writers[number] = None
            raise BlockingIOError
        try:
            if len(data) >= LARGE:
                return self._send_large(number, data)
            count = self._yamux.send(number, data)
        except YamuxError as error:
            raise BrokenPipeError(str(error)) from None
        if not self._flushing:
            self._schedule_flush()
        return count

    def _send_large(self, number: int, data: Data) -> int:
        """Encrypt and send data at once: it gains nothing from a batch, for which it would have to be copied."""
        count = self._yamux.send_header(number, len(data))
        if count and not self._write(memoryview(data)[:count]):
            self._loop.call_soon(self.close)  # Not now: it would call the stream in the middle of its `send`.
        return count

    def send_room(self, number: int) -> int:
        """Return how much a stream may send in one piece; nothing is promised while streams wait for their turns."""
        if self._unsent or self._blocked_writers:
            return 0
        return min(self._yamux.send_window(number), _SEND_BUFFER - len(self._yamux.out))

    def accept_stream(self, number: int) -> None:
        """Accept a stream that the other side has opened."""
        self._yamux.accept(number)
        self._schedule_flush()

    def update_window(self, number: int, count: int) -> None:
        """Let the other side send more."""
        self._yamux.acknowledge(number, count)
        if self._yamux.out:
            self._schedule_flush()

    def close_stream(self, number: int) -> None:
        """Send EOF on a stream."""
        self._yamux.close(number)
        self._schedule_flush()

    def reset_stream(self, number: int) -> None:
        """Remove a stream. Unless both ends have sent EOF, the other one gets a reset."""
        if self._streams.pop(number, None) is not None:
            self._yamux.reset(number)
            self._schedule_flush()
            self._close_if_done()

    # Events of the connection

    def _receive(self) -> None:
        try:
            chunk = self._channel.recv(READ_SIZE + self._yamux.awaited)  # The rest of a frame is only one event.
            data = self.tls.receive(chunk) if len(chunk) < LARGE else self.tls.receive_into(chunk, _PLAINTEXT)
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            self.close()
            return
        if data:
            self._process(data)
        if not chunk or (self.tls.has_ended and not self._has_backlog):
            self.close()

    def _process(self, data: bytes | memoryview) -> None:
        try:
            events = self._yamux.receive(data)
        except YamuxError:
            self._flush()
            self.close()
            return
        self._handle(events)

    def _handle(self, events: Sequence[yamux.Event]) -> None:
        if self.closed:
            return
        if len(events) > _EVENTS_PER_TURN:
            if not self._has_backlog:
                self._has_backlog = True
                self._channel.when_readable(None)
                events = [_own_data(event) for event in events]
            self._loop.call_soon(self._handle, events[_EVENTS_PER_TURN:])
            events = events[:_EVENTS_PER_TURN]
        elif self._has_backlog:
            self._has_backlog = False
            self._channel.when_readable(self._receive)
        streams = self._streams
        for event in events:
            if isinstance(event, yamux.Received):
                stream = streams.get(event.stream)
                if stream is not None:
                    stream.handle_data(event.data)
            elif isinstance(event, yamux.Opened):
                self._add_stream(event.stream)
            elif not isinstance(event, yamux.WentAway | yamux.Pong) and event.stream in streams:
                self._dispatch(streams[event.stream], event)
        if self._yamux.out:
            self._schedule_flush()
        if not streams:
            self._close_if_done()

    def _add_stream(self, number: int) -> None:
        if self._on_stream is None or self.closed:
            self._yamux.reset(number)
            return
        stream = self._streams[number] = MuxStream(self, number)
        self._on_stream(stream)

    def _dispatch(self, stream: MuxStream, event: yamux.Event) -> None:
        if isinstance(event, yamux.HalfClosed):
            stream.handle_eof()
        elif isinstance(event, yamux.Writable):
            stream.handle_writable()
        elif isinstance(event, yamux.Accepted):
            stream.handle_accepted()
        else:
            stream.handle_reset()

    def _close_if_done(self) -> None:
        """Send EOF after the last stream of a retired session, and read until the other side has closed.

        Closing a connection that is still receiving data would discard the data that was sent.
        """
        if self._streams or self._has_backlog or self.accepts_streams or self.closed or self._write_closed:
            return
        self._flush()
        if not self._unsent and not self.closed:
            self._write_closed = True
            self._channel.shutdown_write()

    def _schedule_flush(self) -> None:
        """Send the data of all streams at the end of this loop iteration."""
        if not self._flushing:
            self._flushing = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flushing = False
        if self.closed:
            return
        if not self._write() or len(self._unsent) > _MAX_SEND_BUFFER:
            self.close()
        elif self._blocked_writers:
            self._wake_writers()

    def _write(self, body: Data = b"") -> bool:
        """Encrypt and send the queued frames and then `body`; False if the connection has failed. Calls no stream."""
        try:
            if self._yamux.out:
                self.tls.send(self._yamux.out)
                self._yamux.out.clear()
            if body:
                self.tls.send(body)
            data = self.tls.take_output()
            sent = self._channel.send(data) if data and not self._unsent else 0
        except (BlockingIOError, InterruptedError):
            sent = 0
        except OSError:
            return False
        if sent != len(data):
            if not self._unsent:
                self._channel.when_writable(self._resume_writing)
            self._unsent += memoryview(data)[sent:]
        return True

    def _resume_writing(self) -> None:
        try:
            del self._unsent[: self._channel.send(self._unsent)]
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            self.close()
            return
        if not self._unsent:
            self._channel.when_writable(None)
            self._wake_writers()
            self._close_if_done()

    def _wake_writers(self) -> None:
        """Wake blocked streams round-robin; otherwise the first ones would always fill the buffer."""
        while self._blocked_writers and len(self._unsent) + len(self._yamux.out) <= _SEND_BUFFER:
            self._next_writer = next(iter(self._blocked_writers))
            del self._blocked_writers[self._next_writer]
            if self._next_writer in self._streams:
                self._streams[self._next_writer].handle_writable()
        self._next_writer = 0
