"""Fields that a newer version sends and this version does not have.

Go's encoder writes every field of a struct, so an empty unknown field carries no information and is ignored.
"""

import functools
import typing
from collections.abc import Iterator
from typing import Any

from model.codec.wire import Field, Wire, fields_of, raw_bytes, unpack_sequence, unwrap
from model.go.time import ZERO_TIME
from model.structs.config_rpc import ConfigEntryRequest, entry_class

_EMPTY = (ZERO_TIME.to_bytes(), ZERO_TIME.to_bytes().decode("utf-8", "surrogateescape"))


def unknown_fields(cls: type[Wire], value: Any) -> Iterator[str]:
    """Yield the paths of fields in decoded msgpack that are not empty and that `cls`, or a struct in it, lacks."""
    if cls is ConfigEntryRequest:
        kind, body = unpack_sequence(raw_bytes(value, cls.__name__), 2, 2)
        yield from unknown_fields(entry_class(kind), body.get("Entry"))
        return
    if cls.WIRE_FORM is not None or value.__class__ is not dict:
        return
    known = _fields_by_name(cls)
    for name, item in value.items():
        field = known.get(name)
        if field is None:
            if not is_empty(item):
                yield str(name)
            continue
        for path in _within(field.kind, item):
            yield f"{name}.{path}"


def unknown_names(cls: type[Wire], value: Any) -> list[str]:
    """Return the names of unknown fields of a struct itself: cheap enough for every call."""
    if cls.WIRE_FORM is not None or value.__class__ is not dict or value.keys() <= _fields_by_name(cls).keys():
        return []
    return [str(name) for name in value.keys() - _fields_by_name(cls).keys() if not is_empty(value[name])]


def is_empty(value: Any) -> bool:
    """Return whether decoded msgpack holds nothing but zero values."""
    if value.__class__ is dict:
        return all(map(is_empty, value.values()))
    return not value or value in _EMPTY


def _within(kind: Any, value: Any) -> Iterator[str]:
    """Yield the unknown fields inside a field's value."""
    origin = typing.get_origin(kind)
    if origin is list and value.__class__ is list:
        element, _ = unwrap(typing.get_args(kind)[0], [])
        for item in value:
            yield from _within(element, item)
    elif origin is dict and value.__class__ is dict:
        element, _ = unwrap(typing.get_args(kind)[1], [])
        for item in value.values():
            yield from _within(element, item)
    elif isinstance(kind, type) and issubclass(kind, Wire):
        yield from unknown_fields(kind, value)


@functools.cache
def _fields_by_name(cls: type[Wire]) -> dict[Any, Field]:
    return {field.name: field for field in fields_of(cls)}
