"""Protocol Buffers (proto3), as far as Consul's messages need them.

A `Message` is declared once: a struct, and the numbers of the attributes that are sent.

    WEIGHTS = Message(Weights, passing=1, warning=2)
    SERVICE = Message(NodeService, id=2, tags=4, meta=6, weights=(8, WEIGHTS))

The type of a field follows from the attribute's annotation. Where it cannot, as for a nested message, it is given
beside the number; for a list or a map, that is the type of the items. Empty values are omitted, as in proto3, and a
missing field decodes to the attribute's default.

The decoder is stricter than Google's: it rejects groups, a known field with another wire type, and a nested message
that occurs twice.
"""

import enum
import struct
import typing
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from typing import Any, Generic, NamedTuple, TypeVar

from model.codec.wire import DURATION, READABLE_DURATION, UNSIGNED, WireError, raw_bytes, unwrap
from model.go.durations import SECOND
from model.go.time import GoTime

MAX_IGNORED = 1000
"""Maximum fields of a message that are unknown or overwritten: millions of them would take seconds to decode."""
_MAX_NUMBER = (1 << 29) - 1
_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5
_SMALL_VARINTS = [bytes((number,)) for number in range(128)]

T = TypeVar("T")


class ProtobufError(ValueError):
    """The bytes are not a valid message."""


class UnknownFieldError(ProtobufError):
    """A message with `REJECT_UNKNOWN` has a field that is not declared."""

    def __init__(self, number: int) -> None:
        super().__init__(f"field {number} is unknown")
        self.number = number


class Option(enum.Enum):
    """An option of a message."""

    OMIT_EMPTY = enum.auto()
    """As a field of another message, it is omitted while all of its own fields are."""
    REJECT_UNKNOWN = enum.auto()
    """Decoding fails on a field that is not declared."""


OMIT_EMPTY, REJECT_UNKNOWN = Option


class FieldType(NamedTuple):
    """How a value becomes the payload of a field, which is an integer or bytes, and back."""

    wire_type: int
    encode: Callable[[Any], Any]
    """Returns None to omit the field."""
    decode: Callable[[Any], Any]
    is_message: bool = False


def _decode_string(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise ProtobufError("a string is not UTF-8") from None


def _not_decoded(_: object) -> Any:
    raise TypeError("this field can only be encoded")


UINT64 = FieldType(_VARINT, int, int)
INT64 = FieldType(_VARINT, int, lambda number: number - (1 << 64) if number >> 63 else number)
BYTES = FieldType(_BYTES, bytes, bytes)
_STRING = FieldType(_BYTES, lambda text: text.encode("utf-8", "replace"), _decode_string)
_SCALARS = {str: _STRING, bytes: BYTES, int: INT64, bool: FieldType(_VARINT, int, bool)}


def converted(
    base: "FieldType | Message[Any]", encode: Callable[[Any], Any], decode: Callable[[Any], Any] = _not_decoded
) -> FieldType:
    """Return the type of values that are sent as those of `base`. `encode` may return None to omit the field."""
    inner = base.as_field() if isinstance(base, Message) else base
    return inner._replace(
        encode=lambda value: None if (value := encode(value)) is None else inner.encode(value),
        decode=lambda payload: decode(inner.decode(payload)),
    )


def enumeration(*names: str) -> FieldType:
    """Return the type of strings that are sent as their position in `names`. Other numbers decode to the first name."""
    return converted(UINT64, names.index, lambda number: names[number if number < len(names) else 0])


class Inline:
    """A nested message whose fields are attributes of the enclosing struct. Its name in the declaration is a label."""

    def __init__(self, *options: Option, **fields: "Declaration") -> None:
        self.options = options
        self.fields = fields


Declaration: typing.TypeAlias = "int | tuple[int, FieldType | Message[Any] | Inline]"


class _Field(NamedTuple):
    """A declared field. The `type` of a list is that of its items, and the `type` of a map that of its entries."""

    number: int
    name: str
    type: FieldType
    collection: Any = None
    """`list`, `dict`, `Inline`, or None for a single value."""


class Message(Generic[T]):
    """A message, which is encoded from and decoded to instances of `cls`: a struct or a named tuple."""

    def __init__(self, cls: type[T], /, *options: Option, **fields: Declaration) -> None:
        self.cls = cls
        self._options = options
        self._declared = fields

    def select(self, *names: str, **nested: "Message[Any]") -> "Message[T]":
        """Return this message with only the named fields; those in `nested` get another type of message."""
        fields = {name: self._declared[name] for name in names}
        fields |= {name: (_split(self._declared[name])[0], message) for name, message in nested.items()}
        return Message(self.cls, *self._options, **fields)

    def extend(self, *options: Option, **fields: Declaration) -> "Message[T]":
        """Return this message with more options or fields."""
        return Message(self.cls, *self._options, *options, **self._declared, **fields)

    def as_field(self) -> FieldType:
        """Return the type of a field that holds this message."""
        encode = self.encode
        if OMIT_EMPTY in self._options:
            return FieldType(_BYTES, lambda value: encode(value) or None, self.decode, is_message=True)
        return FieldType(_BYTES, encode, self.decode, is_message=True)

    def encode(self, value: T) -> bytes:
        """Encode a value, with its fields in the order of their numbers."""
        parts = []
        for name, write, is_message in self._writers:
            item = getattr(value, name) if name else value
            if item or (is_message and item is not None):
                parts.append(write(item))
        return b"".join(parts)

    def decode(self, data: bytes) -> T:
        """Decode a value. Raises ProtobufError."""
        return self.cls(**self._decode_attributes(data))

    def decode_raw_string(self, value: Any) -> T:
        """Decode a value from a raw string of msgpack, as in RPC and snapshots. Raises WireError."""
        try:
            return self.decode(raw_bytes(value, self.cls.__name__))
        except ProtobufError as error:
            raise WireError(f"{self.cls.__name__}: {error}") from None

    def _decode_attributes(self, data: bytes) -> dict[str, Any]:
        fields = self._fields_by_key
        values: dict[str, Any] = {}
        inlined: dict[str, Any] = {}
        ignored = 0
        for key, payload in _decode_fields(data):
            field = fields.get(key)
            if field is None:
                self._check_unknown(key >> 3)
                ignored += 1
            else:
                _, name, field_type, collection = field
                if collection is list:
                    values.setdefault(name, []).append(field_type.decode(payload))
                elif collection is dict:
                    map_key, item = field_type.decode(payload)
                    values.setdefault(name, {})[map_key] = item
                else:
                    target = values if collection is None else inlined
                    if name in target:
                        if field_type.is_message:
                            raise ProtobufError(f"{self.cls.__name__}.{name} appears twice")
                        ignored += 1
                    target[name] = field_type.decode(payload)
            if ignored > MAX_IGNORED:
                raise ProtobufError(f"{self.cls.__name__} has more than {MAX_IGNORED} unknown or duplicate fields")
        for attributes in inlined.values():
            values |= attributes
        return values

    def _check_unknown(self, number: int) -> None:
        if number in self._fields:
            raise ProtobufError(f"{self.cls.__name__}.{self._fields[number].name} has the wrong wire type")
        if not 0 < number <= _MAX_NUMBER:
            raise ProtobufError(f"{number} is not a valid field number")
        if REJECT_UNKNOWN in self._options:
            raise UnknownFieldError(number)

    @cached_property
    def _fields(self) -> dict[int, _Field]:
        """The fields by number. Annotations are evaluated at the first use, so a declaration costs no start time."""
        annotations = typing.get_type_hints(self.cls, include_extras=True)
        fields: dict[int, _Field] = {}
        for name, declaration in self._declared.items():
            number, given = _split(declaration)
            if number in fields:
                raise TypeError(f"{self.cls.__name__} declares field {number} twice")
            if isinstance(given, Inline):
                nested = Message(self.cls, *given.options, **given.fields)
                inline_type = nested.as_field()._replace(decode=nested._decode_attributes)
                fields[number] = _Field(number, name, inline_type, Inline)
            else:
                fields[number] = _resolve_field(number, name, annotations[name], given)
        return dict(sorted(fields.items()))

    @cached_property
    def _fields_by_key(self) -> dict[int, _Field]:
        return {number << 3 | field.type.wire_type: field for number, field in self._fields.items()}

    @cached_property
    def _writers(self) -> list[tuple[str, Callable[[Any], bytes], bool]]:
        """For each field: its attribute ("" for the struct itself), its writer, and whether it is a single message."""
        return [
            ("", _make_writer(field), True)
            if field.collection is Inline
            else (field.name, _make_writer(field), field.type.is_message and field.collection is None)
            for field in self._fields.values()
        ]


def _split(declaration: Declaration) -> tuple[int, "FieldType | Message[Any] | Inline | None"]:
    return (declaration, None) if isinstance(declaration, int) else declaration


def _resolve_field(number: int, name: str, annotation: Any, given: FieldType | Message[Any] | None) -> _Field:
    """Return the field of an attribute. Raises TypeError if it has no form in Protocol Buffers."""
    markers: list[Any] = []
    kind, _ = unwrap(annotation, markers)
    if kind == dict[str, Any]:
        return _Field(number, name, FieldType(_BYTES, _encode_json_object, _not_decoded, is_message=True))
    collection = {list: list, tuple: list, dict: dict}.get(typing.get_origin(kind))
    if collection is not None:
        kind, _ = unwrap(typing.get_args(kind)[collection is dict], markers)
    if given is not None:
        field_type = given.as_field() if isinstance(given, Message) else given
    elif kind is GoTime:
        field_type = converted(TIMESTAMP, lambda time: None if time.is_zero else time, lambda time: time)
    elif DURATION in markers or READABLE_DURATION in markers:
        field_type = _DURATION
    elif kind in _SCALARS:
        field_type = UINT64 if kind is int and name in UNSIGNED else _SCALARS[kind]
    else:
        raise TypeError(f"{name}: the type of the field must be given for {kind}")
    if collection is list and field_type.wire_type == _VARINT:
        raise TypeError(f"{name}: packed fields are not supported")
    return _Field(number, name, _map_entry(field_type) if collection is dict else field_type, collection)


class _MapEntry(NamedTuple):
    key: str = ""
    value: Any = None


def _map_entry(value_type: FieldType) -> FieldType:
    """Return the type of the entries of a map from strings, which are pairs."""
    entry = Message(_MapEntry, key=1, value=(2, value_type))
    empty = 0 if value_type.wire_type == _VARINT else b""

    def decode(data: bytes) -> tuple[str, Any]:
        attributes = entry._decode_attributes(data)
        return attributes.get("key", ""), attributes["value"] if "value" in attributes else value_type.decode(empty)

    write_key, write_value = (write for _, write, _ in entry._writers)
    is_message = value_type.is_message

    def encode(pair: tuple[str, Any]) -> bytes:
        key, value = pair
        return (write_key(key) if key else b"") + (write_value(value) if value or is_message else b"")

    return FieldType(_BYTES, encode, decode, is_message=True)


def _make_writer(field: _Field) -> Callable[[Any], bytes]:
    """Return the function that encodes an attribute's value with the key of its field."""
    key, encode = _encode_varint(field.number << 3 | field.type.wire_type), field.type.encode
    if field.type.wire_type == _VARINT:
        return lambda value: key + _encode_varint(number) if (number := encode(value)) else b""

    def write(value: Any) -> bytes:
        data: bytes | None = encode(value)
        if data is None:
            return b""
        size = len(data)
        return key + (_SMALL_VARINTS[size] if size < 128 else _encode_varint(size)) + data

    if field.collection is list:
        return lambda items: b"".join(map(write, items))
    if field.collection is dict:
        return lambda items: b"".join(map(write, items.items()))
    return write


def _encode_varint(number: int) -> bytes:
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


def _decode_fields(data: bytes | memoryview) -> Iterator[tuple[int, Any]]:
    """Yield the key (number and wire type) and the payload (a number or a slice) of each field.

    Raises ProtobufError.
    """
    position, end = 0, len(data)
    while position < end:
        key = data[position]  # Nearly always a single byte, and so is the size below.
        if key < 128:
            position += 1
        else:
            key, position = _decode_varint(data, position, 32)
        wire_type = key & 7
        if wire_type == _VARINT:
            value, position = _decode_varint(data, position)
            yield key, value
            continue
        if wire_type == _BYTES and position < end and data[position] < 128:
            size = data[position]
            position += 1
        elif wire_type == _BYTES:
            size, position = _decode_varint(data, position, 32)
        elif wire_type in (_FIXED64, _FIXED32):
            size = 8 if wire_type == _FIXED64 else 4
        else:
            raise ProtobufError(f"field {key >> 3} has the unknown wire type {wire_type}")
        if position + size > end:
            raise ProtobufError(f"field {key >> 3} is truncated")
        yield key, data[position : position + size]
        position += size


def _decode_varint(data: bytes | memoryview, position: int, bits: int = 64) -> tuple[int, int]:
    result = 0
    for shift in range(0, bits, 7):
        if position >= len(data):
            raise ProtobufError("a number is truncated")
        byte = data[position]
        position += 1
        result |= (byte & 127) << shift
        if byte < 128:
            if result >> bits:
                break
            return result, position
    raise ProtobufError("a number is too long")


# Google's well-known types.


class _Seconds(NamedTuple):
    seconds: int = 0
    nanoseconds: int = 0


def _split_duration(duration: int) -> _Seconds | None:
    seconds, nanoseconds = divmod(abs(duration), SECOND)
    sign = -1 if duration < 0 else 1
    return _Seconds(sign * seconds, sign * nanoseconds) if duration else None


_SECONDS = Message(_Seconds, seconds=1, nanoseconds=2)
_DURATION = converted(_SECONDS, _split_duration, lambda span: span.seconds * SECOND + span.nanoseconds)
TIMESTAMP = converted(_SECONDS, lambda time: _Seconds(time.seconds, time.nanoseconds), lambda span: GoTime(*span))
"""A `google.protobuf.Timestamp` that is sent even for Go's zero time, unlike that of a plain `GoTime` attribute."""


def begin_field(number: int, head: bytes, tail_size: int) -> bytes:
    """Encode a field of bytes or a message without its last `tail_size` bytes, which the caller sends after it."""
    return _encode_varint(number << 3 | _BYTES) + _encode_varint(len(head) + tail_size) + head


def list_fields(data: memoryview, number: int) -> Iterator[memoryview]:
    """Yield the payloads of a field of bytes or messages, without copying them. Raises ProtobufError."""
    return (payload for key, payload in _decode_fields(data) if key == number << 3 | _BYTES)


def find_field(data: bytes | memoryview, number: int) -> memoryview:
    """Return the first payload that `list_fields` yields; an empty one if there is none."""
    return next(list_fields(memoryview(data), number), memoryview(b""))


def encode_other_fields(data: bytes | memoryview, number: int) -> bytes:
    """Return an encoded message without a field. Raises ProtobufError."""
    parts: list[bytes] = []
    for key, payload in _decode_fields(data):
        if key >> 3 != number:
            size = _encode_varint(len(payload)) if key & 7 == _BYTES else b""
            parts += _encode_varint(key), size, _encode_varint(payload) if key & 7 == _VARINT else payload
    return b"".join(parts)


def _length_delimited(number: int, data: bytes) -> bytes:
    return _encode_varint(number << 3 | _BYTES) + _encode_varint(len(data)) + data


def _encode_json_object(value: Mapping[str, Any]) -> bytes:
    """Encode a `google.protobuf.Struct`, the type of `dict[str, Any]`. It is never decoded."""
    return b"".join(
        _length_delimited(
            1,
            (_length_delimited(1, _STRING.encode(str(key))) if key != "" else b"")
            + _length_delimited(2, _encode_json_value(item)),
        )
        for key, item in value.items()
    )


def _encode_json_value(value: Any) -> bytes:
    """Encode a `google.protobuf.Value`: one of six fields, which is sent even if it is empty."""
    if value is None:
        return bytes((1 << 3 | _VARINT, 0))
    if isinstance(value, bool):
        return bytes((4 << 3 | _VARINT, value))
    if isinstance(value, int | float):
        return bytes((2 << 3 | _FIXED64,)) + struct.pack("<d", value)
    if isinstance(value, Mapping):
        return _length_delimited(5, _encode_json_object(value))
    if isinstance(value, list | tuple):
        return _length_delimited(6, b"".join(_length_delimited(1, _encode_json_value(item)) for item in value))
    return _length_delimited(3, _STRING.encode(str(value)))
