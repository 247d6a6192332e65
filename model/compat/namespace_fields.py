"""Finds the namespaces that a row or a call names. Consul and releases before 0.7 would take them for `default`."""

import functools
from collections.abc import Iterator
from typing import Any, NamedTuple

from model.codec.wire import Field, Wire, fields_of
from model.namespaces import DEFAULT_NAMESPACE

_SUFFIXES = ("namespace", "_ns", "namespace_rules")


class NamespaceField(NamedTuple):
    """A field that names another namespace than `default`, by its path such as `Routes[0].Destination.Namespace`."""

    path: str
    is_dropped: bool
    """Whether earlier releases lack the field."""


def find_namespace_fields(value: Any, path: str = "") -> Iterator[NamespaceField]:
    """Yield the fields, at any depth, that name another namespace than `default`."""
    if isinstance(value, list):
        for number, item in enumerate(value):
            yield from find_namespace_fields(item, f"{path}[{number}]")
    elif isinstance(value, dict):
        for key, item in value.items():
            if isinstance(item, Wire | list):  # Not into free-form settings, which can be nested deeply.
                yield from find_namespace_fields(item, f"{path}[{key}]")
    elif isinstance(value, Wire):
        for field, is_namespace in _classify_fields(type(value)):
            item = getattr(value, field.attribute)
            if item and (item != DEFAULT_NAMESPACE if is_namespace else isinstance(item, Wire | list | dict)):
                inner = f"{path}.{field.name}" if path else field.name
                if is_namespace:
                    yield NamespaceField(inner, field.wire_omit)
                else:
                    yield from find_namespace_fields(item, inner)


def needs_namespaces(args: Wire) -> bool:
    """Return whether a server without namespaces would drop a namespace from a call."""
    return any(field.is_dropped for field in find_namespace_fields(args))


@functools.cache
def _classify_fields(cls: type[Wire]) -> tuple[tuple[Field, bool], ...]:
    return tuple((field, field.attribute.endswith(_SUFFIXES)) for field in fields_of(cls))
