"""yamux as a sans-IO state machine: bytes in, events and bytes out.

    frame    version 0 | type | flags u16 | stream u32 | length u32, big endian; data frames carry `length` bytes

The side that connected opens odd streams, the other even ones. Each direction of a stream has a window of 256 KiB that
the receiver gives back as it reads. A protocol violation ends the session with a go-away.

Source: the published yamux specification, and frames recorded from Consul 1.16.
"""

import struct
from dataclasses import dataclass, field

from msgspec import Struct

DATA, WINDOW_UPDATE, PING, GO_AWAY = range(4)
SYN, ACK, FIN, RST = 1, 2, 4, 8
NORMAL, PROTOCOL_ERROR, INTERNAL_ERROR = range(3)
WINDOW = 256 * 1024
_HEADER = struct.Struct(">BBHII")
_WORDS = struct.Struct(">III")
"""The header as three words; the first is 0 in a plain data frame."""
MAX_STREAMS = 4096
LARGE = 16 * 1024
"""Bytes from which it pays to avoid a copy."""
_LAST_STREAM = 0xFFFF_FFFF


class YamuxError(Exception):
    """The other side broke the protocol; the session is over."""


class Opened(Struct, frozen=True):
    """The other side opened a stream."""

    stream: int


class Accepted(Struct, frozen=True):
    """The other side has accepted a stream that was opened here."""

    stream: int


class Received(Struct, frozen=True):
    """Data arrived on a stream; call `acknowledge` when it has been read."""

    stream: int
    data: bytes | memoryview
    """A view only with `Yamux.in_pieces`. It is part of what `receive` was given, so copy it to keep it."""


class HalfClosed(Struct, frozen=True):
    """The other side sends no more on a stream."""

    stream: int


class Reset(Struct, frozen=True):
    """A stream was reset."""

    stream: int


class Writable(Struct, frozen=True):
    """A stream's window grew."""

    stream: int


class Pong(Struct, frozen=True):
    """The reply to a ping."""

    number: int


class WentAway(Struct, frozen=True):
    """The other side opens and accepts no more streams."""

    code: int


Event = Opened | Accepted | Received | HalfClosed | Reset | Writable | Pong | WentAway


@dataclass(slots=True)
class _Stream:
    send_window: int = WINDOW
    receive_window: int = WINDOW
    window: int = WINDOW
    """The receive window once everything is read."""
    unread: int = 0
    local_closed: bool = False
    remote_closed: bool = False


@dataclass
class Yamux:
    """One end of a session. `out` collects the bytes to send."""

    is_client: bool
    out: bytearray = field(default_factory=bytearray)
    max_window: int = WINDOW
    """Maximum window of a busy stream in bytes: with a long round trip, a small window limits throughput."""
    max_streams: int = MAX_STREAMS
    """Maximum open streams; beyond it, the other side's new streams are reset."""
    accepts_at_once: bool = True
    """False if the other side's new streams wait for `accept`."""
    in_pieces: bool = False
    """True to report the data of a large frame as it arrives and without a copy, rather than when it is complete."""

    def __post_init__(self) -> None:
        self._next = 1 if self.is_client else 2
        self._streams: dict[int, _Stream] = {}
        self._buffer = bytearray()
        self.awaited = 0
        """Bytes that are still to come of a frame that is reported in pieces."""
        self._awaited_stream = 0
        self.closed = False
        self.has_gone_away = False
        self.refuses_streams = False
        """True to reset the other side's new streams rather than accept them."""

    def _frame(self, kind: int, flags: int, stream: int, length: int) -> None:
        self.out += _HEADER.pack(0, kind, flags, stream, length)

    def open(self) -> int:
        """Open a stream and return its number. Raises YamuxError when the session accepts no more."""
        if self.closed or self.has_gone_away:
            raise YamuxError("session shutdown")
        number = self._next
        self._next += 2
        self.has_gone_away = (
            self._next > _LAST_STREAM
        )  # Numbers are not used twice: the next stream needs another session.
        self._streams[number] = _Stream()
        self._frame(WINDOW_UPDATE, SYN, number, 0)
        return number

    def accept(self, stream: int) -> None:
        """Accept a stream opened by the other side, if it is still there."""
        if stream in self._streams:
            self._frame(WINDOW_UPDATE, ACK, stream, 0)

    def send(self, stream: int, data: bytes | bytearray | memoryview) -> int:
        """Send as much of `data` as the window allows and return how much that was."""
        state = self._streams.get(stream)
        if state is None or state.local_closed or self.closed:
            raise YamuxError("stream closed")
        count = len(data)
        if count > state.send_window:
            count = state.send_window
            data = data[:count]
        if count:
            state.send_window -= count
            self.out += _WORDS.pack(0, stream, count)
            self.out += data
        return count

    def send_header(self, stream: int, size: int) -> int:
        """Begin a frame of up to `size` bytes and return how many the window allows. Raises YamuxError.

        The caller must send `out` and then that many bytes, before any other call. That saves the copy of `send`.
        """
        state = self._streams.get(stream)
        if state is None or state.local_closed or self.closed:
            raise YamuxError("stream closed")
        if count := min(size, state.send_window, WINDOW):
            state.send_window -= count
            self.out += _WORDS.pack(0, stream, count)
        return count

    def send_window(self, stream: int) -> int:
        """Return how many bytes a stream may send now."""
        state = self._streams.get(stream)
        return state.send_window if state is not None else 0

    def acknowledge(self, stream: int, count: int) -> None:
        """Record that the reader consumed `count` bytes; sends a window update once half of the window is due."""
        state = self._streams.get(stream)
        if state is None:
            return
        state.unread += count
        if state.unread >= state.window // 2 and not state.remote_closed:
            growth = min(state.window, self.max_window - state.window)
            state.window += growth
            state.receive_window += state.unread + growth
            self._frame(WINDOW_UPDATE, 0, stream, state.unread + growth)
            state.unread = 0

    def close(self, stream: int) -> None:
        """Send no more on a stream."""
        state = self._streams.get(stream)
        if state is None or state.local_closed:
            return
        state.local_closed = True
        self._frame(WINDOW_UPDATE, FIN, stream, 0)
        self._remove_if_closed(stream, state)

    def reset(self, stream: int) -> None:
        """Reset a stream."""
        if self._streams.pop(stream, None) is not None:
            self._frame(WINDOW_UPDATE, RST, stream, 0)

    def ping(self, number: int) -> None:
        """Send a ping with a number, which the reply repeats."""
        self._frame(PING, SYN, 0, number)

    def go_away(self, code: int = NORMAL) -> None:
        """Announce that no more streams are accepted."""
        self._frame(GO_AWAY, 0, 0, code)

    def _remove_if_closed(self, number: int, state: _Stream) -> None:
        if state.local_closed and state.remote_closed:
            self._streams.pop(number, None)

    def receive(self, data: bytes | memoryview) -> list[Event]:
        """Process bytes. Raises YamuxError when they break the protocol; `out` then holds a last go-away."""
        buffer: bytes | bytearray | memoryview = data
        if self._buffer:
            self._buffer += data
            buffer = self._buffer
        events: list[Event] = []
        position, end, streams = 0, len(buffer), self._streams
        if self.awaited:
            position = self._take_piece(buffer, 0, events)
        while end - position >= _HEADER.size:
            # Nearly all frames are data on a known stream, so these have a fast path.
            first, stream, length = _WORDS.unpack_from(buffer, position)
            if (
                not first
                and 0 < length <= WINDOW
                and (state := streams.get(stream)) is not None
                and length <= state.receive_window
            ):
                begin = position + _HEADER.size
                if length >= LARGE and self.in_pieces:
                    state.receive_window -= length
                    self._awaited_stream, self.awaited = stream, length
                    position = self._take_piece(buffer, begin, events)
                    continue
                if end - begin < length:
                    break
                position = begin + length
                state.receive_window -= length
                events.append(Received(stream, bytes(buffer[begin:position])))
                continue
            version, kind, flags, stream, length = _HEADER.unpack_from(buffer, position)
            if version != 0 or kind > GO_AWAY:
                self._fail(f"unknown version {version} or type {kind}")
            body = b""
            size = _HEADER.size
            if kind == DATA:
                if length > WINDOW:
                    self._fail("a data frame is larger than any window")
                if len(buffer) - position < size + length:
                    break
                body = bytes(buffer[position + size : position + size + length])
                size += length
            position += size
            self._on_frame(kind, flags, stream, length, body, events)
        if buffer is self._buffer:
            del self._buffer[:position]
        elif position < end:
            self._buffer += data[position:]
        return events

    def _take_piece(self, buffer: bytes | bytearray | memoryview, begin: int, events: list[Event]) -> int:
        """Report what `buffer` has of the awaited data, from `begin` on; returns where that ends."""
        end = min(len(buffer), begin + self.awaited)
        self.awaited -= end - begin
        if end > begin and self._awaited_stream in self._streams:
            piece = memoryview(buffer)[begin:end]
            events.append(Received(self._awaited_stream, bytes(piece) if buffer is self._buffer else piece))
        return end

    def _fail(self, reason: str) -> None:
        self.go_away(PROTOCOL_ERROR)
        self.closed = True
        raise YamuxError(reason)

    def _on_frame(self, kind: int, flags: int, stream: int, length: int, body: bytes, events: list[Event]) -> None:
        if kind == PING:
            if flags & SYN:
                self._frame(PING, ACK, 0, length)
            elif flags & ACK:
                events.append(Pong(length))
            return
        if kind == GO_AWAY:
            self.has_gone_away = True
            events.append(WentAway(length))
            return
        if stream == 0:
            self._fail("a frame for stream 0")
        if flags & SYN:
            self._on_open(stream, events)
        state = self._streams.get(stream)
        if state is None:
            return  # A stream that was closed here: late data is dropped.
        if flags & ACK:
            events.append(Accepted(stream))
        if flags & RST:
            del self._streams[stream]
            events.append(Reset(stream))
            return
        if kind == DATA and body:
            if len(body) > state.receive_window:
                self._fail("more data than the window allows")
            state.receive_window -= len(body)
            events.append(Received(stream, body))
        elif kind == WINDOW_UPDATE and length:
            state.send_window += length
            if state.send_window > 1 << 31:
                self._fail("a window grew beyond bounds")
            events.append(Writable(stream))
        if flags & FIN and not state.remote_closed:
            state.remote_closed = True
            events.append(HalfClosed(stream))
            self._remove_if_closed(stream, state)

    def _on_open(self, stream: int, events: list[Event]) -> None:
        if stream % 2 == (1 if self.is_client else 0) or stream in self._streams:
            self._fail(f"stream {stream} is not the other side's to open")
        if self.refuses_streams or len(self._streams) >= self.max_streams:
            self._frame(WINDOW_UPDATE, RST, stream, 0)
            return
        self._streams[stream] = _Stream()
        if self.accepts_at_once:
            self.accept(stream)
        events.append(Opened(stream))
