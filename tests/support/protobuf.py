"""Builds and reads Protocol Buffers messages without a definition, and without lictor's codec."""

from typing import Any

from google.protobuf import empty_pb2, unknown_fields, wrappers_pb2


def field(number: int, value: int | str | bytes) -> bytes:
    """Encode one field, even if it is empty."""
    if isinstance(value, int):
        return _varint(number << 3) + _varint(value)
    data = value.encode() if isinstance(value, str) else value
    return _varint(number << 3 | 2) + _varint(len(data)) + data


def fields(message: bytes) -> list[tuple[int, Any]]:
    """Return the number and the value of each field: an integer or bytes."""
    unknown = unknown_fields.UnknownFieldSet(empty_pb2.Empty.FromString(message))
    return [(entry.field_number, entry.data) for entry in unknown]


def _varint(number: int) -> bytes:
    return bytes(wrappers_pb2.UInt64Value(value=number).SerializeToString()[1:]) or b"\0"
