"""Streams of memberlist: one message in each direction. Bytes go in as they arrive; a complete message comes out.

Outside in: a label (only from the dialling side), encryption, compression, then the message itself.
"""

from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import Any

import msgpack

from gossip import wire
from gossip.envelope import LABEL, STREAM_HEADER, Envelope, split_label
from gossip.wire import GossipError

MAX_COMPRESSED = 2 * wire.MAX_DECOMPRESSED
"""Maximum bytes of a compressed message, which at worst is 50% larger than its contents."""
CHUNK_BYTES = 64 << 10
"""Number of bytes to parse before yielding."""


class EnvelopeError(GossipError):
    """The outer layers of a stream cannot be read; the other side gets the error."""


@dataclass
class StreamMessage:
    """The message of a stream. `fields` is the message or a push/pull's header; the rest is only for push/pull."""

    kind: int
    fields: dict[str, Any] = field(default_factory=dict)
    nodes: list[dict[str, Any]] = field(default_factory=list)
    user: bytes = b""

    @property
    def join(self) -> bool:
        """True for the first exchange of a join."""
        return bool(self.fields.get("Join"))


ParseSteps = Generator[Callable[[], bytes] | None, Any, StreamMessage | None]


def error_message(text: str) -> bytes:
    """Encode the message with the reason why a stream was refused."""
    return wire.message(wire.ERROR, {"Error": text})


class StreamReader:
    """Parses one message. `dialled`: this side opened the stream, and so expects no label."""

    def __init__(self, envelope: Envelope, dialled: bool) -> None:
        self._envelope = envelope
        self.is_dialled = dialled
        self._expects_label = not dialled
        self._head = bytearray()
        """The bytes received before the outer layers could be parsed."""
        self._length: int | None = None
        """Length of the encrypted part, once the stream is known to be encrypted."""
        self._body: _MsgpackBody | None = None
        self._total = 0

    def feed(self, data: bytes) -> StreamMessage | None:
        """Add bytes; return the message once it is complete. Raises GossipError (EnvelopeError: layers)."""
        steps, result = self.parse_steps(data), None
        try:
            while True:
                call = steps.send(result)
                result = call() if call is not None else None
        except StopIteration as done:
            message: StreamMessage | None = done.value
            return message

    def parse_steps(self, data: bytes) -> ParseSteps:
        """Parse as `feed` does, in steps between which other work may run.

        When a step yields a function, call it and send its result back. The function may be slow, and has no side
        effects.
        """
        self._total += len(data)
        if self._total > wire.MAX_STREAM:
            raise GossipError("a stream's message is too large")
        if self._body is not None:
            return (yield from self._body.parse_steps(data))
        self._head += data
        if self._length is not None and len(self._head) < STREAM_HEADER + self._length:
            return None
        if self._expects_label and not self._strip_label():
            return None
        plain = self._unwrap()
        return (yield from self._parse_body(plain)) if plain is not None else None

    def _strip_label(self) -> bool:
        if not self._head:
            return False
        label, remaining = split_label(bytes(self._head))
        if label is None:
            return False
        if label != self._envelope.label:
            raise GossipError("a stream has the label of another pool")
        self._expects_label = False
        self._head = bytearray(remaining)
        return True

    def _unwrap(self) -> bytes | None:
        """Return the contents without label and encryption; None while incomplete. Raises EnvelopeError."""
        head = bytes(self._head)
        if not head:
            return None
        if head[0] == LABEL:
            raise GossipError("unexpected double stream label header")
        try:
            if head[0] != wire.ENCRYPTED:
                self._envelope.require_plain_allowed()
                return head
            return self._decrypt(head)
        except GossipError as error:
            raise EnvelopeError(str(error)) from None

    def _decrypt(self, head: bytes) -> bytes | None:
        if self._length is None:
            if len(head) < STREAM_HEADER:
                return None
            self._length = self._envelope.encrypted_length(head[:STREAM_HEADER])
        end = STREAM_HEADER + self._length
        if len(head) < end:
            return None
        return self._envelope.unwrap_stream(head[:STREAM_HEADER], head[STREAM_HEADER:end])

    def _parse_body(self, plain: bytes) -> ParseSteps:
        if not plain:
            raise GossipError("an empty stream")
        self._head = bytearray()
        self._body = _Compressed(MAX_COMPRESSED) if plain[0] == wire.COMPRESSED else _Message(plain[0])
        result = yield from self._body.parse_steps(plain[1:])
        if result is None and self._length is not None:
            raise GossipError("an encrypted stream ends within its message")
        return result


class _MsgpackBody:
    """A sequence of msgpack values, parsed as they arrive."""

    def __init__(self, limit: int = wire.MAX_STREAM) -> None:
        self._unpacker = msgpack.Unpacker(
            raw=False, unicode_errors="surrogateescape", strict_map_key=False, max_buffer_size=limit
        )

    def _feed(self, data: bytes) -> None:
        try:
            self._unpacker.feed(data)
        except msgpack.BufferFull:
            raise GossipError("a stream's message is too large") from None

    def parse_steps(self, data: bytes) -> ParseSteps:
        """Add bytes; see `StreamReader.parse_steps`. Raises GossipError."""
        raise NotImplementedError

    def _next(self) -> dict[str, Any] | None:
        """Return the next value, or None while it is incomplete."""
        try:
            value = self._unpacker.unpack()
        except msgpack.OutOfData:
            return None
        except (msgpack.exceptions.UnpackException, ValueError, TypeError, RecursionError) as error:
            raise GossipError(f"not a msgpack value: {str(error) or type(error).__name__}") from None
        if not isinstance(value, dict):
            raise GossipError("a stream's value is not a map")
        return value


class _Compressed(_MsgpackBody):
    """A map that holds the compressed message."""

    def parse_steps(self, data: bytes) -> ParseSteps:
        self._feed(data)
        fields = self._next()
        if fields is None:
            return None
        try:
            if (algorithm := wire.int_field(fields, "Algo")) != 0:
                raise GossipError(f"Cannot decompress unknown algorithm {algorithm}")
            packed = wire.bytes_field(fields, "Buf")
            plain = yield lambda: wire.lzw_decode(packed)
        except GossipError as error:
            raise EnvelopeError(str(error)) from None
        if not plain:
            raise GossipError("an empty compressed stream")
        result = yield from _Message(plain[0]).parse_steps(plain[1:])
        if result is None:
            raise GossipError("a compressed stream ends within its message")
        return result


class _Message(_MsgpackBody):
    """The message itself: a map, and for a push/pull the maps of its nodes and then serf's state."""

    def __init__(self, kind: int) -> None:
        super().__init__()
        if kind not in (wire.PING, wire.ACK, wire.PUSH_PULL, wire.ERROR):
            raise GossipError(f"unknown stream type {kind}")
        self._message = StreamMessage(kind)
        self._has_header = False
        self._nodes = 0
        self._length = 0

    def parse_steps(self, data: bytes) -> ParseSteps:
        result: StreamMessage | None = None
        for start in range(0, len(data), CHUNK_BYTES):
            if start:
                yield None
            result = self._parse_chunk(data[start : start + CHUNK_BYTES])
        return result

    def _parse_chunk(self, data: bytes) -> StreamMessage | None:
        message = self._message
        self._feed(data)
        if not self._has_header:
            header = self._next()
            if header is None:
                return None
            self._has_header, message.fields = True, header
            if message.kind == wire.PUSH_PULL:
                self._nodes = wire.int_field(header, "Nodes", wire.MAX_NODES)
                self._length = wire.int_field(header, "UserStateLen", wire.MAX_STREAM)
        while len(message.nodes) < self._nodes:
            node = self._next()
            if node is None:
                return None
            if any(value.__class__ in (dict, list) and name != "Vsn" for name, value in node.items()):
                raise GossipError("a node of a push/pull is malformed")
            message.nodes.append(node)
        if len(message.user) < self._length:
            message.user += self._unpacker.read_bytes(self._length - len(message.user))
        return message if len(message.user) == self._length else None
