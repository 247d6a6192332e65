"""Typed messages on a stream: each is its length (u32, big-endian), and then its msgpack."""

from collections.abc import Callable
from typing import Any, Generic, TypeVar

import msgspec

from model.codec.wire import WireError

M = TypeVar("M")

_LENGTH = 4
_encode = msgspec.msgpack.Encoder().encode


def encode_frame(message: msgspec.Struct) -> bytes:
    """Return a message as it is sent."""
    data = _encode(message)
    return len(data).to_bytes(_LENGTH, "big") + data


class FrameReader(Generic[M]):
    """Splits bytes into messages of one type, each of at most `limit` bytes."""

    def __init__(self, kind: type[M], limit: int) -> None:
        self._decode: Callable[[bytes], M] = msgspec.msgpack.Decoder(kind).decode
        self._limit = limit
        self._rest = bytearray()

    def feed(self, data: bytes) -> list[M]:
        """Return the messages that are complete now. Raises WireError."""
        buffer: Any = data
        if self._rest:
            self._rest += data
            buffer = self._rest
        messages, start = [], 0
        while (begin := start + _LENGTH) <= len(buffer):
            length = int.from_bytes(buffer[start:begin], "big")
            if length > self._limit:
                raise WireError(f"a message is larger than {self._limit} bytes")
            if begin + length > len(buffer):
                break
            start = begin + length
            try:
                messages.append(self._decode(buffer[begin:start]))
            except (msgspec.DecodeError, ValueError, RecursionError) as error:
                raise WireError(f"invalid message: {error}") from None
        if buffer is self._rest:
            del buffer[:start]
        elif start < len(data):
            self._rest += data[start:]
        return messages
