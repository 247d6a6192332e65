"""Encodes structs as Protocol Buffers messages, given only the numbers of their fields.

As with `model.codec.wire`, the annotations of a struct are evaluated once, so that thousands of instances of a service
do not take seconds.
"""

import typing
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, TypeVar

from model.codec import protobuf
from model.codec.protobuf import ProtobufError
from model.codec.wire import UNSIGNED, Field, Wire, fields_of, unwrap
from model.go.durations import SECOND
from model.go.time import GoTime

W = TypeVar("W", bound=Wire)
Numbers = Mapping[type[Wire], Mapping[str, int]]
MAX_UNKNOWN = 1000
"""Maximum unknown fields of a message, from later versions."""
_Encoder = Callable[[Any], bytes]
_Decoder = Callable[[int | bytes], Any]


class _FieldDecoder(NamedTuple):
    """The decoder of a field's values, and the type that collects them, if there may be several."""

    attribute: str
    read: _Decoder
    gathered: type[list[Any]] | type[dict[str, Any]] | None


class StructCodec:
    """Encodes and decodes structs as messages.

    `numbers` holds each struct's field numbers; fields without one are not sent, and decode to their zero values.
    """

    def __init__(self, numbers: Numbers) -> None:
        self._numbers = numbers
        self._writers: dict[type[Wire], list[tuple[str, _Encoder]]] = {}
        self._readers: dict[type[Wire], dict[int, _FieldDecoder]] = {}

    def encode(self, value: Wire) -> bytes:
        """Encode a struct."""
        cls = type(value)
        writers = self._writers.get(cls)
        if writers is None:
            numbers = self._numbers[cls]
            kinds = {field.attribute: field.kind for field in fields_of(cls)}
            writers = self._writers[cls] = [
                (name, self._field_encoder(number, kinds[name])) for name, number in numbers.items()
            ]
        return b"".join([write(getattr(value, attribute)) for attribute, write in writers])

    def _field_encoder(self, number: int, kind: Any) -> _Encoder:
        """Return the encoder of a field, which returns no bytes for an empty one."""
        encode, bytes_field = self.encode, protobuf.bytes_field
        if typing.get_origin(kind) is list:
            element, _ = unwrap(typing.get_args(kind)[0], [])
            if element is str:
                return lambda value: protobuf.repeated_string_field(number, value)
            return lambda value: b"".join([bytes_field(number, encode(item)) for item in value or ()])
        if typing.get_origin(kind) is dict:
            element, _ = unwrap(typing.get_args(kind)[1], [])
            encode_item = self._field_encoder(2, element)
            return lambda value: b"".join(
                [
                    bytes_field(number, protobuf.string_field(1, key) + encode_item(item))
                    for key, item in (value or {}).items()
                ]
            )
        if kind is str:
            return lambda value: protobuf.string_field(number, value)
        if kind is bytes:
            return lambda value: bytes_field(number, value) if value else b""
        if kind is GoTime:
            # A `Timestamp` has the fields of a `Duration`.
            return lambda value: (
                b""
                if value is None or value.is_zero
                else protobuf.duration_field(number, value.seconds * SECOND + value.nanoseconds)
            )
        if kind in (int, bool):
            return lambda value: protobuf.int_field(number, value)
        return lambda value: b"" if value is None else bytes_field(number, encode(value))

    def decode(self, cls: type[W], data: bytes) -> W:
        """Decode a struct; unknown fields are ignored. Raises ProtobufError."""
        readers = self._readers.get(cls)
        if readers is None:
            numbers = self._numbers[cls]
            readers = self._readers[cls] = {
                numbers[field.attribute]: self._field_decoder(cls, field)
                for field in fields_of(cls)
                if field.attribute in numbers
            }
        values: dict[str, Any] = {}
        unknown = 0
        for number, raw in protobuf.decode_fields(data):
            reader = readers.get(number)
            if reader is None:
                unknown += 1
                if unknown > MAX_UNKNOWN:
                    raise ProtobufError(f"{cls.__name__} has more than {MAX_UNKNOWN} unknown fields")
                continue
            attribute, read, gathered = reader
            if gathered is None:
                if attribute in values:  # No encoder does this, but it could make decoding take seconds.
                    raise ProtobufError(f"{cls.__name__}.{attribute} is there twice")
                values[attribute] = read(raw)
            elif gathered is list:
                values.setdefault(attribute, []).append(read(raw))
            else:
                values.setdefault(attribute, {}).update(read(raw))
        return cls(**values)

    def _field_decoder(self, cls: type[Wire], field: Field) -> _FieldDecoder:
        kind, where = field.kind, f"{cls.__name__}.{field.name}"
        if typing.get_origin(kind) is list:
            element, _ = unwrap(typing.get_args(kind)[0], [])
            return _FieldDecoder(field.attribute, self._value_decoder(element, where), list)
        if typing.get_origin(kind) is dict:
            element, _ = unwrap(typing.get_args(kind)[1], [])
            key, value = self._value_decoder(str, where), self._value_decoder(element, where)

            def pair(raw: int | bytes) -> dict[str, Any]:
                parts = dict(protobuf.decode_fields(raw)) if isinstance(raw, bytes) else {}
                return {key(parts.get(1, b"")): value(parts.get(2, b""))}

            return _FieldDecoder(field.attribute, pair, dict)
        return _FieldDecoder(field.attribute, self._value_decoder(kind, where, field.attribute in UNSIGNED), None)

    def _value_decoder(self, kind: Any, where: str, unsigned: bool = False) -> _Decoder:
        """Return the decoder of one value; `where` names it in errors."""
        decode = self.decode

        def read(raw: int | bytes) -> Any:
            if isinstance(raw, int):
                if kind is int:
                    return raw if unsigned else _to_signed(raw)
                if kind is bool:
                    return raw != 0
            elif kind is str:
                return raw.decode("utf-8", "replace")
            elif kind is bytes:
                return raw
            elif kind is GoTime:
                parts = dict(protobuf.decode_fields(raw))
                seconds, nanoseconds = parts.get(1, 0), parts.get(2, 0)
                if isinstance(seconds, int) and isinstance(nanoseconds, int):
                    return GoTime(_to_signed(seconds), _to_signed(nanoseconds))
            elif kind not in (int, bool):
                return decode(kind, raw)
            raise ProtobufError(f"{where} has the wrong wire type")

        return read


def _to_signed(raw: int) -> int:
    """Convert an unsigned 64-bit integer to a signed one (two's complement)."""
    return raw - (1 << 64) if raw >> 63 else raw
