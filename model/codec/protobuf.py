"""Protocol Buffers' wire format, as far as Consul's messages need it: encodes and decodes fields.

A message is a `MessageSchema`: its fields by number, each with the attribute that holds its value and its encoder. As
in proto3, a field with its type's empty value is omitted.
"""

import struct
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from model.go.durations import SECOND

VARINT, FIXED64, BYTES, FIXED32 = 0, 1, 2, 5
_SMALL_VARINTS = [bytes((number,)) for number in range(128)]
FieldEncoder = Callable[[int, Any], bytes]
"""Encodes a field from its number and its value."""


class ProtobufError(ValueError):
    """Invalid bytes of a message."""


def encode_varint(number: int) -> bytes:
    """Encode an integer; negative ones take ten bytes."""
    if 0 <= number < 128:
        return _SMALL_VARINTS[number]
    number &= (1 << 64) - 1
    encoded = bytearray()
    while number > 127:
        encoded.append(number & 127 | 128)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def bytes_field(number: int, data: bytes) -> bytes:
    """Encode a field with bytes, a string or a message, even if it is empty."""
    return encode_varint(number << 3 | BYTES) + encode_varint(len(data)) + data


def int_field(number: int, value: int) -> bytes:
    """Encode an integer or a bool."""
    return encode_varint(number << 3 | VARINT) + encode_varint(int(value)) if value else b""


def string_field(number: int, value: str) -> bytes:
    """Encode a string."""
    return bytes_field(number, value.encode("utf-8", "replace")) if value else b""


def repeated_string_field(number: int, value: list[str] | None) -> bytes:
    """Encode a repeated string, including empty strings."""
    return b"".join(bytes_field(number, item.encode("utf-8", "replace")) for item in value or ())


def duration_field(number: int, value: int) -> bytes:
    """Encode a `google.protobuf.Duration`, from nanoseconds."""
    seconds, nanoseconds = divmod(abs(value), SECOND)
    sign = -1 if value < 0 else 1
    return bytes_field(number, int_field(1, sign * seconds) + int_field(2, sign * nanoseconds)) if value else b""


def string_map(encode_value: FieldEncoder) -> FieldEncoder:
    """Return the encoder of a map from strings; `encode_value` encodes the field of a value."""

    def entries(number: int, value: Mapping[str, Any] | None) -> bytes:
        return b"".join(
            bytes_field(number, string_field(1, key) + encode_value(2, item)) for key, item in (value or {}).items()
        )

    return entries


def repeated(shape: "MessageSchema") -> FieldEncoder:
    """Return the encoder of a repeated message."""
    return lambda number, value: b"".join(bytes_field(number, shape.encode(item)) for item in value or ())


def struct_field(number: int, value: Mapping[str, Any] | None) -> bytes:
    """Encode a `google.protobuf.Struct`."""
    return bytes_field(number, _encode_object(value)) if value is not None else b""


def _encode_object(value: Mapping[str, Any]) -> bytes:
    return b"".join(
        bytes_field(1, string_field(1, str(key)) + bytes_field(2, _encode_json_value(item)))
        for key, item in value.items()
    )


def _encode_json_value(value: Any) -> bytes:
    if value is None:
        return b"\x08\x00"
    if isinstance(value, bool):
        return bytes((4 << 3, value))
    if isinstance(value, int | float):
        return bytes((2 << 3 | FIXED64,)) + struct.pack("<d", value)
    if isinstance(value, Mapping):
        return bytes_field(5, _encode_object(value))
    if isinstance(value, list | tuple):
        return bytes_field(6, b"".join(bytes_field(1, _encode_json_value(item)) for item in value))
    return bytes_field(3, str(value).encode("utf-8", "replace"))


class MessageSchema:
    """The schema of a message: its fields as (number, attribute, encoder). The attribute "" is the object
    itself.
    """

    def __init__(self, *fields: tuple[int, str, FieldEncoder]) -> None:
        self._fields = fields

    def encode(self, value: Any) -> bytes:
        """Encode an object as a message."""
        return b"".join(
            write(number, getattr(value, attribute) if attribute else value)
            for number, attribute, write in self._fields
        )

    def __call__(self, number: int, value: Any) -> bytes:
        """Encode an object as a message field of another."""
        return bytes_field(number, self.encode(value)) if value is not None else b""


def decode_fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield the fields of a message: number and value. Raises ProtobufError."""
    position, end = 0, len(data)
    while position < end:
        key = data[position]  # Nearly always a single byte, and so is the size below.
        if key < 128:
            position += 1
        else:
            key, position = _decode_varint(data, position)
        number, kind = key >> 3, key & 7
        if kind == VARINT:
            value, position = _decode_varint(data, position)
            yield number, value
            continue
        if kind == BYTES and position < end and data[position] < 128:
            size = data[position]
            position += 1
        elif kind == BYTES:
            size, position = _decode_varint(data, position)
        elif kind in (FIXED64, FIXED32):
            size = 8 if kind == FIXED64 else 4
        else:
            raise ProtobufError(f"field {number} has the unknown wire type {kind}")
        if position + size > end:
            raise ProtobufError(f"field {number} is cut short")
        yield number, data[position : position + size]
        position += size


def _decode_varint(data: bytes, position: int) -> tuple[int, int]:
    result = 0
    for shift in range(0, 70, 7):
        if position >= len(data):
            raise ProtobufError("a number is cut short")
        byte = data[position]
        position += 1
        result |= (byte & 127) << shift
        if byte < 128 and result >> 64 == 0:
            return result, position
    raise ProtobufError("a number is too long")
