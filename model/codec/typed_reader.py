"""Decodes msgpack into a struct without building a dict of its fields first; for writes, which every server decodes.

msgspec decodes the map into a twin of the struct that has the Go names. It accepts only what an encoder of this version
writes. Everything else (unknown fields, nil for a number, text that is not UTF-8) takes the lenient path of
`model.codec.wire`, so results and errors are always those of `unpack`.
"""

import functools
import typing
from collections.abc import Callable
from typing import Any

import msgspec
from msgspec import Raw

from model.codec.wire import (
    Field,
    Globals,
    W,
    Wire,
    compile_reader,
    define_function,
    fields_of,
    pack,
    unpack,
    unpack_builtins,
    unwrap,
)

_NIL = Raw(b"\xc0")
_SCALARS = (str, int, bool, float)
_STRING_HEADERS = {**dict.fromkeys(range(0xA0, 0xC0), 1), 0xD9: 2, 0xDA: 3, 0xDB: 5}
"""The lengths of the headers of raw strings, by their first byte."""
_Reader = Callable[[Any], Any]


def unpack_typed(cls: type[W], data: bytes | Raw) -> W:
    """Decode a struct from exactly one msgpack value; raises WireError."""
    result: W = _reader_of(cls)(data)
    return result


@functools.cache
def _reader_of(cls: type[Wire]) -> _Reader:
    return compile_typed_reader(cls, functools.partial(unpack, cls))


def compile_typed_reader(cls: type[Wire], lenient: _Reader) -> _Reader:
    """Compile `unpack_typed` for one struct; `lenient(data)` decodes it where its own fields are not as expected."""
    if cls.WIRE_FORM is not None:
        return lenient
    names, fields = Globals(), fields_of(cls)
    plans = [_plan_field(field, f"{cls.__name__}.{field.name}", names) for field in fields]
    twin = msgspec.defstruct(
        cls.__name__,
        [(field.attribute, kind, default) for field, (kind, default, _) in zip(fields, plans, strict=True)],
        rename={field.attribute: field.name for field in fields},
        forbid_unknown_fields=True,
        gc=False,
    )
    statements = [
        f"try: o = {names.add(msgspec.msgpack.Decoder(twin).decode)}(data)",
        f"except {names.add((msgspec.DecodeError, ValueError, RecursionError))}: return {names.add(lenient)}(data)",
        f"return {names.add(cls)}({', '.join(source for _, _, source in plans)})",
    ]
    return define_function("data", statements, names)


def _plan_field(field: Field, where: str, names: Globals) -> tuple[Any, Any, str]:
    """Return a field's type and default in the twin `o`, and the source text of its value in the struct."""
    kind, value, origin = field.kind, f"o.{field.attribute}", typing.get_origin(field.kind)
    if kind in _SCALARS:
        return (kind | None, None, value) if field.optional else (kind, kind(), value)
    if origin is list or (origin is dict and typing.get_args(kind)[0] is str):
        element, may_be_none = unwrap(typing.get_args(kind)[-1], [])
        if element in _SCALARS and not may_be_none:
            items = value
        else:
            item = _convert_raw(element, may_be_none, "x", where, names)
            items = f"[{item} for x in {value}]" if origin is list else f"{{k: {item} for k, x in {value}.items()}}"
            element = Raw
        container: Any = origin[element] if origin is list else origin[str, element]
        return container | None, None, f"{None if field.optional else origin()!r} if {value} is None else {items}"
    return Raw, _NIL, _convert_raw(kind, field.optional, value, where, names)


def _convert_raw(kind: Any, optional: bool, value: str, where: str, names: Globals) -> str:
    """Return the source text that decodes a value which the twin has left as it is."""
    if isinstance(kind, type) and issubclass(kind, Wire):
        source = f"{names.add_lazily({}, _reader_of, kind)}({value})"
        if not optional and kind.WIRE_FORM is None:
            # Most rows have no proxy, definition and so on, which are most of their fields. They share one value.
            empty = pack(kind())
            return f"({names.add(unpack(kind, empty))} if {value} == {names.add(Raw(empty))} else {source})"
    else:
        split = _unpack_bytes if kind is bytes else unpack_builtins
        source = f"{names.add(compile_reader(kind, optional, where))}({names.add(split)}({value}))"
    return f"(None if {value} == {names.add(_NIL)} else {source})" if optional else source


def _unpack_bytes(data: Any) -> Any:
    """Like `unpack_builtins`, for one complete value, but leaves a raw string as bytes."""
    raw = bytes(data)
    header = _STRING_HEADERS.get(raw[0])
    return raw[header:] if header else unpack_builtins(raw)
