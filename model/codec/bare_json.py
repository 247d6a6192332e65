"""JSON of structs as they are stored: lists that were never set stay null.

Most responses have them as empty lists (`NEVER_NULL`); transactions, prepared queries and the UI's nodes do not.
"""

from typing import Any

from model.codec.wire import Wire, fields_of
from model.go.json import to_json


def to_bare_json(value: Any) -> Any:
    """Return the same as `to_json`, but with null for lists that were never set."""
    encoded = to_json(value)
    _restore_nulls(value, encoded)
    return encoded


def _restore_nulls(value: Any, encoded: Any) -> None:
    if isinstance(value, Wire):
        if not isinstance(encoded, dict):
            return
        for field in fields_of(type(value)):
            if field.hidden or field.name not in encoded:
                continue
            inner = getattr(value, field.attribute)
            if inner is None and field.never_null:
                encoded[field.name] = None
            elif isinstance(inner, Wire | list | dict):
                _restore_nulls(inner, encoded[field.name])
    elif isinstance(value, list) and isinstance(encoded, list):
        for inner, encoded_item in zip(value, encoded, strict=True):
            _restore_nulls(inner, encoded_item)
    elif isinstance(value, dict) and isinstance(encoded, dict):
        for key, inner in value.items():
            if isinstance(inner, Wire | list | dict):
                _restore_nulls(inner, encoded.get(key))
