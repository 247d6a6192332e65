"""Parses configuration entries that users write, in JSON or HCL."""

from typing import Any

from model.go.weak_decode import WeakError, decode_weakly
from model.kinds import EntryKind
from model.structs.config_rpc import CONFIG_ENTRY_KINDS

_JSON_KINDS = {str: "string", list: "array", int: "number", float: "number", bool: "bool", type(None): "null"}


_FILTERS = frozenset(("jwt", "extproc", "extauthz"))
_UNUSED = {
    (EntryKind.API_GATEWAY,): frozenset(("tls",)),
    (EntryKind.HTTP_ROUTE, "rules", "filters"): _FILTERS,
    (EntryKind.HTTP_ROUTE, "rules", "services", "filters"): _FILTERS,
}
"""Keys that newer clients send even when unset, by location. With a value they are treated as unknown keys."""


def _without_unused(value: Any, path: tuple[str, ...]) -> Any:
    """Return the value at a path, which begins with the entry's kind, without its unset `_UNUSED` keys."""
    if isinstance(value, list):
        return [_without_unused(item, path) for item in value]
    if not isinstance(value, dict) or not any(known[: len(path)] == path for known in _UNUSED):
        return value
    unused = _UNUSED.get(path, frozenset())
    folded = {key: key.lower().replace("_", "") for key in value}
    return {
        key: _without_unused(item, (*path, folded[key]))
        for key, item in value.items()
        if folded[key] not in unused or not _is_empty(item, folded[key] == "tls")
    }


def _is_empty(value: Any, has_switches: bool) -> bool:
    """Return whether nothing is set. With `has_switches`, options that are off count as unset."""
    if has_switches and isinstance(value, dict):
        return not any(value.values())
    return value is None or value in ({}, [])


def parse_entry(parsed: Any) -> Any:
    """Convert parsed JSON or HCL to an entry, in either spelling of keys. Raises WeakError."""
    if not isinstance(parsed, dict):
        raise WeakError(f"json: cannot unmarshal {_JSON_KINDS.get(type(parsed), 'value')} into a config entry")
    kind = next((value for key, value in parsed.items() if key.lower() == "kind"), None)
    if not kind:
        raise WeakError("Payload does not contain a kind/Kind key at the top level")
    cls = CONFIG_ENTRY_KINDS.get(str(kind))
    if cls is None:
        raise WeakError(f"invalid config entry kind: {kind}")
    parsed = _without_unused(parsed, (str(kind),))
    return decode_weakly(cls, parsed, ignored=frozenset() if "kind" in cls.__struct_fields__ else frozenset(("kind",)))
