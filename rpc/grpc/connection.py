"""One HTTP/2 connection with gRPC calls on it, on the server's side. Sans-IO: bytes in, events and bytes out.

A message that the client's window has no room for is queued here; `unsent` returns the queued bytes, so that handlers
can wait too. A client that violates the protocol loses its call, or the connection where HTTP/2 says so.

The `h2` package needs too much memory and CPU time for thousands of Envoys: `docs/decisions/libraries.md`.
"""

from collections import deque
from typing import NamedTuple

from hpack import Decoder, HPACKError
from hyperframe.frame import (
    ContinuationFrame,
    Frame,
    GoAwayFrame,
    HeadersFrame,
    PingFrame,
    PushPromiseFrame,
    RstStreamFrame,
    SettingsFrame,
    WindowUpdateFrame,
)
from msgspec import Struct

from rpc.grpc import frames
from rpc.grpc.frames import ConnectionBroken, Data, ErrorCode
from rpc.grpc.status import Code, encode_text

MAX_CALLS = 100
"""Maximum concurrent calls on a connection, unless its server sets another limit."""
MAX_HEADERS = 16 << 10
MAX_MESSAGE = 4 << 20
"""Maximum size in bytes of a message from a caller."""
MAX_RESETS = 1000
"""How many calls a client may reset before their response, in excess of those that succeeded.

Opening calls only to reset them is a known attack.
"""
FEED_SIZE = 256 << 10
"""Bytes of a call's queue that are copied to the output at a time."""
_PREFIX = 5
_PSEUDO = frozenset((":method", ":scheme", ":path", ":authority"))
_RESPONSE_HEADERS = [(":status", "200"), ("content-type", "application/grpc")]


class Opened(NamedTuple):
    """A call was opened."""

    call: int
    method: str
    """As `/package.Service/Method`."""
    metadata: dict[str, str]


class Message(Struct, frozen=True, gc=False):
    """A message from the client."""

    call: int
    data: bytes


class HalfClosed(NamedTuple):
    """The client sends no more messages."""

    call: int


class Aborted(NamedTuple):
    """The client reset the call, or lost it by violating the protocol."""

    call: int


class ReadConfirmed(NamedTuple):
    """The client has read everything that was sent before `request_read_confirmation`."""

    call: int


CallEvent = Opened | Message | HalfClosed | Aborted | ReadConfirmed


class _Call:
    """The state of one call."""

    __slots__ = (
        *("buffer", "credit", "has_response", "is_half_closed", "needs_ping", "queue", "status", "unacknowledged"),
        "unsent",
    )

    def __init__(self) -> None:
        self.buffer = bytearray()
        """The beginning of an incomplete message."""
        self.unacknowledged = 0
        """Bytes for which the client has no window update yet."""
        self.is_half_closed = False
        """True once the client sends no more messages."""
        self.queue: deque[bytes | memoryview] | None = None
        """What is to be sent, if anything. It is not copied yet, as thousands of calls may send the same."""
        self.unsent = 0
        """The bytes in it."""
        self.needs_ping = False
        """Whether a confirmation is to be requested once they are sent."""
        self.credit = 0
        """The client's window minus that of a new call; usually negative."""
        self.has_response = False
        self.status: tuple[Code, str] | None = None


class Connection:
    """The server's side of a connection, with at most `max_calls` concurrent calls."""

    __slots__ = (
        *("_block", "_calls", "_decoder", "_initial_window", "_given_up", "_largest", "_last", "_max_calls", "_out"),
        *("_reader", "_room", "_has_settings", "_unacknowledged", "_widened", "_fed", "_max_message", "closed"),
    )

    def __init__(self, max_calls: int = MAX_CALLS, max_message: int = MAX_MESSAGE) -> None:
        self._max_message = max_message
        self._max_calls = max_calls
        self._reader = frames.FrameReader()
        self._decoder = Decoder(MAX_HEADERS)
        self._block: tuple[int, bool, bytearray] | None = None
        """An incomplete header block: the call, whether it ends the stream, and its bytes."""
        self._has_settings = False
        """True once the client has sent its settings, which must come first."""
        self._calls: dict[int, _Call] = {}
        self._fed: tuple[int, ...] = ()
        """The calls that may have room for more than was copied."""
        self._last = 0
        """The newest call."""
        self._room = frames.WINDOW
        self._initial_window = frames.WINDOW
        """The initial window of a call."""
        self._largest = frames.MAX_FRAME_PAYLOAD
        self._widened = False
        """True if any call may have a larger window than before."""
        self._unacknowledged = 0
        self._given_up = 0
        limits = {frames.MAX_STREAMS: max_calls, frames.MAX_HEADER_LIST: MAX_HEADERS}
        self._out: list[bytes | memoryview] = [frames.encode_settings(limits)]
        self.closed = False
        """True once nothing more can be sent, except for the rest of `output`."""

    def output(self) -> bytes:
        """Return the bytes to send now."""
        data = b"".join(self._out)
        self._out.clear()
        return data

    def receive(self, data: bytes) -> list[CallEvent]:
        """Process data from the client."""
        events: list[CallEvent] = []
        if self.closed:
            return events
        try:
            for frame in self._reader.parse(data):
                self._on_frame(frame, events)
                if self.closed:
                    break
            if self._widened:  # Once per batch: a client may have thousands of calls.
                self._widened = False
                self._flush_all()
        except ConnectionBroken as error:
            self._send_go_away(error.reason)
            events += [Aborted(call) for call in self._calls]
            self._calls.clear()
        return events

    def send_metadata(self, call: int, metadata: list[tuple[str, str]]) -> None:
        """Begin the response with some metadata. Nothing happens once it has begun."""
        state = self._calls.get(call)
        if state is not None and state.status is None and not state.has_response:
            state.has_response = True
            self._out.append(frames.encode_headers(call, _RESPONSE_HEADERS + metadata, last=False))

    def send(self, call: int, *parts: bytes) -> None:
        """Send the message that consists of some parts. Nothing happens once the call is over."""
        state = self._calls.get(call)
        if state is None or state.status is not None:
            return
        if not state.has_response:
            self.send_metadata(call, [])
        size, is_first = sum(map(len, parts)), state.queue is None
        prefix, size = b"\0" + size.to_bytes(4, "big"), _PREFIX + size
        if is_first and size <= min(self._initial_window + state.credit, self._room, self._largest):
            self._out += frames.begin_frame(frames.DATA, 0, call, size), prefix, *parts
            state.credit -= size
            self._room -= size
            return
        state.queue = state.queue or deque()
        state.queue += prefix, *parts
        state.unsent += size
        if is_first:
            self._flush(call, state)

    @property
    def can_feed(self) -> bool:
        """Whether `feed` may have something to do."""
        return bool(self._fed)

    def feed(self) -> None:
        """Send the next part of each queue for which the client has room. Call it when `output` has been written."""
        numbers, self._fed = self._fed, ()
        for number in numbers:
            if (state := self._calls.get(number)) is not None:
                self._flush(number, state)

    def finish(self, call: int, code: Code = Code.OK, text: str = "") -> None:
        """End a call once all queued messages have been sent."""
        state = self._calls.get(call)
        if state is not None and state.status is None:
            state.status = (code, text)
            self._flush(call, state)

    def request_read_confirmation(self, call: int) -> None:
        """Have the client confirm when it has read everything up to here. A busy client reads nothing."""
        if (state := self._calls.get(call)) is not None:
            state.needs_ping = True
            self._flush(call, state)

    def ping(self) -> None:
        """Ask the client for a sign of life."""
        self._out.append(frames.encode_frame(frames.PING, 0, 0, bytes(8)))

    def unsent(self, call: int) -> int:
        """Return the bytes of a call for which the client has no room yet."""
        state = self._calls.get(call)
        return state.unsent if state is not None else 0

    def has_partial_message(self, call: int) -> bool:
        """Return whether only the beginning of a message has arrived."""
        return call in self._calls and bool(self._calls[call].buffer)

    def shut_down(self) -> None:
        """Announce that no more calls are accepted on this connection."""
        if not self.closed:
            self._send_go_away(ErrorCode.NO_ERROR)

    def _send_go_away(self, reason: ErrorCode) -> None:
        self.closed = True
        self._out.append(
            frames.encode_frame(frames.GOAWAY, 0, 0, frames.encode_number(self._last) + frames.encode_number(reason))
        )

    def _on_frame(self, frame: Frame | Data, events: list[CallEvent]) -> None:
        kind, call = frame.type, frame.stream_id
        if not self._has_settings and kind != frames.SETTINGS:
            raise ConnectionBroken(ErrorCode.PROTOCOL_ERROR)
        if self._block is not None and (kind != frames.CONTINUATION or call != self._block[0]):
            raise ConnectionBroken(ErrorCode.PROTOCOL_ERROR)
        if call > self._last and kind in (frames.DATA, frames.RESET):
            raise ConnectionBroken(ErrorCode.PROTOCOL_ERROR)
        match frame:
            case Data():
                self._on_data(frame, events)
            case HeadersFrame():
                self._block = call, "END_STREAM" in frame.flags, bytearray(frame.data)
                self._read_headers(frame, events)
            case ContinuationFrame():
                if self._block is None or not frame.data:  # An endless series of empty frames would be an attack.
                    raise ConnectionBroken(ErrorCode.PROTOCOL_ERROR)
                self._block[2].extend(frame.data)
                self._read_headers(frame, events)
            case WindowUpdateFrame():
                self._on_window_update(call, frame.window_increment, events)
            case SettingsFrame():
                self._on_settings(frame)
            case PingFrame():
                if "ACK" not in frame.flags:
                    self._out.append(frames.encode_frame(frames.PING, frames.ACK, 0, frame.opaque_data))
                elif (confirmed_call := int.from_bytes(frame.opaque_data, "big")) in self._calls:
                    events.append(ReadConfirmed(confirmed_call))
            case RstStreamFrame():
                state = self._calls.pop(call, None)
                if state is None or not state.has_response:
                    self._count_reset()
                if state is not None:
                    events.append(Aborted(call))
            case GoAwayFrame():
                # Without an error, calls in progress may finish (RFC 9113, 6.8); then the caller ends the connection.
                self.closed = frame.error_code != ErrorCode.NO_ERROR
            case PushPromiseFrame():
                raise ConnectionBroken(ErrorCode.PROTOCOL_ERROR)

    def _count_reset(self) -> None:
        self._given_up += 1
        if self._given_up > MAX_RESETS:
            raise ConnectionBroken(ErrorCode.ENHANCE_YOUR_CALM)

    def _on_settings(self, frame: SettingsFrame) -> None:
        self._has_settings = True
        if "ACK" in frame.flags:
            return
        for name, value in frame.settings.items():
            if name == frames.INITIAL_WINDOW:
                if value > frames.MAX_WINDOW:
                    raise ConnectionBroken(ErrorCode.FLOW_CONTROL_ERROR)
                self._initial_window = value
            elif name == frames.MAX_FRAME:
                if not frames.MAX_FRAME_PAYLOAD <= value < 1 << 24:
                    raise ConnectionBroken(ErrorCode.PROTOCOL_ERROR)
                self._largest = value
        self._out.append(frames.encode_frame(frames.SETTINGS, frames.ACK, 0))
        self._widened = True

    def _on_window_update(self, call: int, increment: int, events: list[CallEvent]) -> None:
        """Enlarge the window of a call, or of the connection."""
        if not call:
            self._room += increment
            if self._room > frames.MAX_WINDOW:
                raise ConnectionBroken(ErrorCode.FLOW_CONTROL_ERROR)
            self._widened = True
        elif (state := self._calls.get(call)) is not None:
            state.credit += increment
            if self._initial_window + state.credit > frames.MAX_WINDOW:
                self._abort_call(call, ErrorCode.FLOW_CONTROL_ERROR, events)
            else:
                self._flush(call, state)

    def _reset(self, call: int, reason: ErrorCode) -> None:
        self._out.append(frames.encode_frame(frames.RESET, 0, call, frames.encode_number(reason)))

    def _abort_call(self, call: int, reason: ErrorCode, events: list[CallEvent]) -> None:
        """Abort a call whose client violates the protocol."""
        self._reset(call, reason)
        del self._calls[call]
        events.append(Aborted(call))

    def _read_headers(self, frame: Frame, events: list[CallEvent]) -> None:
        assert self._block is not None
        call, last, block = self._block
        if len(block) > MAX_HEADERS:
            raise ConnectionBroken(ErrorCode.ENHANCE_YOUR_CALM)
        if "END_HEADERS" not in frame.flags:
            return
        self._block = None
        try:  # Even for refused calls: each block changes the decoder's table.
            fields = [(bytes(name), bytes(value)) for name, value in self._decoder.decode(bytes(block), raw=True)]
        except (HPACKError, IndexError):
            raise ConnectionBroken(ErrorCode.COMPRESSION_ERROR) from None
        if call > self._last:
            self._open_call(call, _parse_metadata(fields), last, events)
        elif call in self._calls:  # Trailers, which gRPC's clients do not use.
            if not last or self._calls[call].is_half_closed:
                raise ConnectionBroken(ErrorCode.PROTOCOL_ERROR)
            self._half_close(call, events)

    def _open_call(self, call: int, fields: dict[str, str] | None, last: bool, events: list[CallEvent]) -> None:
        if call % 2 == 0:
            raise ConnectionBroken(ErrorCode.PROTOCOL_ERROR)
        self._last = call
        if fields is None or len(self._calls) >= self._max_calls:
            self._reset(call, ErrorCode.PROTOCOL_ERROR if fields is None else ErrorCode.REFUSED_STREAM)
            self._count_reset()
            return
        if fields[":method"] != "POST" or not fields.get("content-type", "").startswith("application/grpc"):
            self._out.append(frames.encode_headers(call, [(":status", "415")], last=True))
            if not last:
                self._reset(call, ErrorCode.NO_ERROR)
            return
        self._calls[call] = _Call()
        metadata = {name: value for name, value in fields.items() if not name.startswith(":")}
        events.append(Opened(call, fields[":path"], metadata))
        if last:
            self._half_close(call, events)

    def _half_close(self, call: int, events: list[CallEvent]) -> None:
        self._calls[call].is_half_closed = True
        events.append(HalfClosed(call))

    def _on_data(self, frame: Data, events: list[CallEvent]) -> None:
        call, size = frame.stream_id, frame.size
        self._unacknowledged += size
        if self._unacknowledged > frames.WINDOW // 2:
            self._out.append(frames.encode_frame(frames.UPDATE, 0, 0, frames.encode_number(self._unacknowledged)))
            self._unacknowledged = 0
        state = self._calls.get(call)
        if state is None:  # The call has ended on this side, and the client has not noticed yet.
            return
        if state.is_half_closed:
            self._abort_call(call, ErrorCode.STREAM_CLOSED, events)
            return
        last = frame.is_last
        state.unacknowledged += size
        if state.unacknowledged > frames.WINDOW // 2 and not last:
            self._out.append(frames.encode_frame(frames.UPDATE, 0, call, frames.encode_number(state.unacknowledged)))
            state.unacknowledged = 0
        if self._parse_messages(call, state, frame.data, events) and last:
            self._half_close(call, events)

    def _parse_messages(self, call: int, state: _Call, data: bytes, events: list[CallEvent]) -> bool:
        """Emit the complete messages. Return whether the call continues."""
        buffer = state.buffer
        buffer += data
        while len(buffer) >= _PREFIX:
            length = int.from_bytes(buffer[1:_PREFIX], "big")
            if buffer[0] or length > self._max_message:
                reason = (
                    "compressed messages are not supported"
                    if buffer[0]
                    else f"a message has over {self._max_message} bytes"
                )
                self.finish(call, Code.UNIMPLEMENTED if buffer[0] else Code.RESOURCE_EXHAUSTED, reason)
                if self._calls.pop(call, None) is not None:  # The status is still queued.
                    self._reset(call, ErrorCode.ENHANCE_YOUR_CALM)
                events.append(Aborted(call))
                return False
            if len(buffer) < _PREFIX + length:
                break
            events.append(Message(call, bytes(buffer[_PREFIX : _PREFIX + length])))
            del buffer[: _PREFIX + length]
        return True

    def _flush_all(self) -> None:
        for call, state in list(self._calls.items()):
            if state.queue:
                self._flush(call, state)

    def _flush(self, call: int, state: _Call) -> None:
        """Send what there is room for, a part at a time, and the status once nothing is queued."""
        room = min(state.unsent, self._initial_window + state.credit, self._room)
        if state.queue and room > 0 and call not in self._fed:
            data = _take(state.queue, min(room, FEED_SIZE))
            size, out = self._largest, self._out
            header, rest = frames.begin_frame(frames.DATA, 0, call, size), len(data) % size
            for start in range(0, len(data) - rest, size):
                out += header, data[start : start + size]
            if rest:
                out += frames.begin_frame(frames.DATA, 0, call, rest), data[-rest:]
            state.unsent -= len(data)
            state.credit -= len(data)
            self._room -= len(data)
            self._fed += (call,) if room > FEED_SIZE else ()
        if state.unsent:
            return
        state.queue = None
        if state.needs_ping:
            state.needs_ping = False
            self._out.append(frames.encode_frame(frames.PING, 0, 0, call.to_bytes(8, "big")))
        if state.status is not None:
            code, text = state.status
            trailers = [("grpc-status", str(int(code)))] + ([("grpc-message", encode_text(text))] if text else [])
            self._out.append(
                frames.encode_headers(call, trailers if state.has_response else _RESPONSE_HEADERS + trailers, last=True)
            )
            del self._calls[call]
            self._given_up = max(0, self._given_up - 1)
            if not state.is_half_closed:  # After a complete response, the client must stop sending (RFC 9113, 8.1).
                self._reset(call, ErrorCode.NO_ERROR)


def _take(queue: deque[bytes | memoryview], size: int) -> memoryview:
    """Remove some bytes from the beginning of a queue that has at least as many."""
    taken = []
    while size > 0:
        taken.append(queue.popleft())
        size -= len(taken[-1])
    if size:
        last = memoryview(taken.pop())
        taken.append(last[:size])
        queue.appendleft(last[size:])
    return memoryview(taken[0] if len(taken) == 1 else b"".join(taken))


def _parse_metadata(fields: list[tuple[bytes, bytes]]) -> dict[str, str] | None:
    """Return the headers of a request by name; None for invalid ones."""
    metadata: dict[str, str] = {}
    try:
        for raw, value in fields:
            name = raw.decode("ascii")
            if name.startswith(":"):
                if name not in _PSEUDO or name in metadata or any(not header.startswith(":") for header in metadata):
                    return None
            elif not name or name != name.lower():
                return None
            metadata[name] = value.decode()
    except UnicodeDecodeError:
        return None
    return metadata if {":method", ":path"} <= metadata.keys() else None
