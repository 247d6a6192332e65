"""Converts builtins to structs, weakly typed, as Consul reads configuration entries: from HCL or JSON, in any
spelling of keys.

Numbers and strings are converted to each other, a single value is accepted for a list, and keys are compared ignoring
case and underscores. All problems of an input are reported, not only the first.

Source: error texts as recorded from Consul 1.16.
"""

import typing
from typing import Any, TypeVar

from model.codec.wire import DURATION, READABLE_DURATION, UNSIGNED, Field, Wire, fields_of, unwrap
from model.go.booleans import BOOLEANS, TRUE
from model.go.durations import DurationError, parse_duration
from model.go.json import JsonError, decode_base64, free_form_from_json
from model.go.time import GoTime
from model.namespaces import NAMESPACES_IN_JSON, partition_problem

W = TypeVar("W", bound=Wire)


_LIMIT = 1 << 63
_FLOAT_LIMIT = 3.4028234663852886e38
"""The largest number of single precision."""
_RESTRICTIONS = frozenset(("Audiences", "BoundAudiences", "Hostnames", "Path"))
"""Lists that admit more without entries. Here `""` is one entry, as in Consul; elsewhere it is none."""


class WeakError(ValueError):
    """An invalid input; the text lists every problem."""


class _Mismatch(Exception):
    """A value of a wrong type; the message is its line of the list."""


def format_errors(problems: list[str]) -> str:
    """Format a list of errors: `1 error occurred:` and a line for each."""
    noun = "error" if len(problems) == 1 else "errors"
    lines = "\n\t".join(f"* {problem}" for problem in problems)
    return f"{len(problems)} {noun} occurred:\n\t{lines}\n\n"


def _raise_for(problems: list[str]) -> None:
    if problems:
        lines = "\n".join(f"* {problem}" for problem in sorted(problems))
        raise WeakError(f"{len(problems)} error(s) decoding:\n\n{lines}")


def decode_weakly(cls: type[W], value: dict[str, Any], ignored: frozenset[str] = frozenset()) -> W:
    """Convert parsed JSON or HCL to a struct.

    `ignored` are keys of the outermost object, in lower case, that the struct need not have. Raises WeakError for
    values of a wrong type, or else for unknown keys.
    """
    decoder = _Decoder()
    relevant = {key: item for key, item in value.items() if key.lower() not in ignored}
    result = decoder.decode_struct(cls, relevant, "")
    _raise_for(decoder.problems)
    if decoder.unknown:
        raise WeakError(format_errors([_unknown_key_error(path) for path in decoder.unknown]))
    return typing.cast(W, result)


def decode_ignoring_unknown(cls: type[W], value: dict[str, Any] | None) -> W:
    """Convert parsed JSON or HCL to a struct, ignoring unknown keys. Raises WeakError."""
    decoder = _Decoder()
    result = decoder.decode_struct(cls, value or {}, "")
    _raise_for(decoder.problems)
    return typing.cast(W, result)


def decode_settings(cls: type[W], value: dict[str, Any] | None) -> W:
    """Convert free-form settings, such as an auth method's `Config`, to a struct.

    Unlike in `decode_weakly`, keys are compared ignoring only case, and unknown ones are among the problems. Raises
    WeakError.
    """
    decoder = _Decoder(folds_underscores=False)
    result = decoder.decode_struct(cls, value or {}, "")
    problems = list(decoder.problems)
    if decoder.unknown:
        problems.append(f"'' has invalid keys: {', '.join(sorted(decoder.unknown))}")
    _raise_for(problems)
    return typing.cast(W, result)


def _unknown_key_error(path: str) -> str:
    text = f'invalid config key "{path}"'
    if path.rpartition(".")[2].lower() == "namespace":
        text += ", namespaces are a consul enterprise feature"
    return text


_folded: dict[type, dict[str, Field]] = {}


_ALIASES = {
    "APIGatewayTLSConfiguration": {"tls_min_version": "minversion", "tls_max_version": "maxversion"},
    "ServiceConsumer": {"peer_name": "peer"},
}
"""Further keys that Consul's files may use for a field, by struct."""


def _fields_by_fold(cls: type[Wire]) -> dict[str, Field]:
    fields = _folded.get(cls)
    if fields is None:
        fields = _folded[cls] = {field.name.lower(): field for field in fields_of(cls) if not field.hidden}
        fields |= {alias: fields[name] for alias, name in _ALIASES.get(cls.__name__, {}).items()}
    return fields


def _accepts_partition(fields: dict[str, Field]) -> bool:
    return NAMESPACES_IN_JSON.get() is not False and any(field.namespace_marker for field in fields.values())


class _Decoder:
    """Decodes one input, collecting its problems."""

    def __init__(self, folds_underscores: bool = True) -> None:
        self._folds_underscores = folds_underscores
        self.problems: list[str] = []
        self.unknown: list[str] = []

    def decode_struct(self, cls: type[Wire], value: Any, path: str) -> Wire:
        value = _merge_blocks(value)
        if not isinstance(value, dict):
            raise _Mismatch(f"'{path}' expected a map, got '{_go_kind(value)}'")
        fields = _fields_by_fold(cls)
        values = {}
        for key, item in value.items():
            field = fields.get(key.lower())
            if field is None and self._folds_underscores:
                field = fields.get(key.lower().replace("_", ""))
            if field is not None and field.namespace_marker and NAMESPACES_IN_JSON.get() is False:
                field = None
            if field is None and key.lower() in ("namespace", "partition") and item in ("", None):
                continue  # As templates leave them.
            if field is None and key.lower() == "partition" and _accepts_partition(fields):
                if problem := partition_problem(item):
                    self.problems.append(f"'{f'{path}.{key}' if path else key}': {problem}")
                continue
            if field is None:
                self.unknown.append(f"{path}.{key}" if path else key)
                continue
            if item is None:
                continue
            if item == "" and field.name in _RESTRICTIONS and field.kind == list[str]:
                item = [""]
            where = f"{path}.{field.name}" if path else field.name
            try:
                if field.kind is int and field.attribute in UNSIGNED:
                    values[field.attribute] = _decode_int(item, where, unsigned=True)
                else:
                    values[field.attribute] = self.decode_value(field.kind, field.marker, item, where)
            except _Mismatch as problem:
                self.problems.append(str(problem))
        return cls(**values)

    def decode_value(self, kind: Any, marker: Any, item: Any, path: str) -> Any:
        origin = typing.get_origin(kind)
        if origin is list:
            return self.decode_list(unwrap(typing.get_args(kind)[0], [])[0], item, path)
        if origin is dict:
            return self.decode_map(unwrap(typing.get_args(kind)[1], [])[0], item, path)
        if isinstance(kind, type) and issubclass(kind, Wire):
            return self.decode_struct(kind, item, path)
        if kind is Any:
            try:
                return free_form_from_json(item)
            except JsonError as error:
                raise _Mismatch(f"error decoding '{path}': {error}") from None
        if kind is int and marker in (DURATION, READABLE_DURATION) and isinstance(item, str):
            return _decode_duration(item, path)
        return _decode_scalar(kind, item, path)

    def decode_list(self, kind: Any, item: Any, path: str) -> Any:
        items = item if isinstance(item, list) else [] if item == "" else [item]
        if kind is str:
            items = [] if item == {} else ["" if element is None else element for element in items]
        return [self.decode_value(kind, None, element, f"{path}[{number}]") for number, element in enumerate(items)]

    def decode_map(self, kind: Any, item: Any, path: str) -> Any:
        item = _merge_blocks(item)
        if not isinstance(item, dict):
            raise _Mismatch(f"'{path}' expected a map, got '{_go_kind(item)}'")
        return {
            key: self.decode_value(kind, None, element, f"{path}[{key}]")
            for key, element in item.items()
            if element is not None
        }


def _merge_blocks(value: Any) -> Any:
    """Merge a list of objects, which is how HCL represents a block, into one object."""
    if isinstance(value, list) and all(isinstance(item, dict) for item in value):
        return {key: item_value for item in value for key, item_value in item.items()}
    return value


def _decode_duration(text: str, path: str) -> int:
    if not text:
        return 0
    try:
        return parse_duration(text)
    except DurationError as error:
        raise _Mismatch(f"error decoding '{path}': {error}") from None


def _decode_scalar(kind: Any, item: Any, path: str) -> Any:
    if kind is str:
        return _decode_string(item, path)
    if kind is int:
        return _decode_int(item, path)
    if kind is bool:
        return _decode_bool(item, path)
    if kind is float:
        return _decode_float(item, path)
    if kind is bytes and isinstance(item, str) and "-----BEGIN" in item:  # Consul takes a string as its bytes.
        return item.encode(errors="replace")
    if kind is bytes and isinstance(item, str):  # In base64 as in JSON, so that entries survive a round trip.
        try:
            return decode_base64(item)
        except JsonError as error:
            raise _Mismatch(f"error decoding '{path}': {error}") from None
    if kind is GoTime and isinstance(item, str):
        try:
            return GoTime.parse(item)
        except ValueError as error:
            raise _Mismatch(f"error decoding '{path}': {error}") from None
    raise _type_error(path, getattr(kind, "__name__", "value"), item)


def _decode_string(item: Any, path: str) -> str:
    if isinstance(item, str):
        return item
    if isinstance(item, bool):
        return "1" if item else "0"
    if isinstance(item, int):
        return str(item)
    if isinstance(item, float):
        return str(int(item)) if item.is_integer() else repr(item)
    raise _type_error(path, "string", item)


def _decode_int(item: Any, path: str, unsigned: bool = False) -> int:
    minimum, limit, kind = (0, 2 * _LIMIT, "uint") if unsigned else (-_LIMIT, _LIMIT, "int")
    if isinstance(item, bool | int | float):
        if not minimum <= item < limit:
            raise _Mismatch(f"cannot parse '{path}', {item} overflows {kind}")
        return int(item)
    if isinstance(item, str):
        try:
            is_octal = item.startswith("0") and item.isdigit()
            number = int(item or "0", 8 if is_octal else 0)
        except ValueError:
            raise _Mismatch(f"cannot parse '{path}' as {kind}: {_syntax_error(f'Parse{kind.title()}', item)}") from None
        if not minimum <= number < limit:
            raise _Mismatch(
                f"cannot parse '{path}' as {kind}: strconv.Parse{kind.title()}: parsing \"{item}\": value out of range"
            )
        return number
    raise _type_error(path, "int", item)


def _decode_bool(item: Any, path: str) -> bool:
    if isinstance(item, bool | int | float):
        return bool(item)
    if isinstance(item, str):
        if not item or item in BOOLEANS:
            return item in TRUE
        raise _Mismatch(f"cannot parse '{path}' as bool: {_syntax_error('ParseBool', item)}")
    raise _type_error(path, "bool", item)


def _decode_float(item: Any, path: str) -> float:
    if isinstance(item, bool | int | float):
        if not -_FLOAT_LIMIT <= item <= _FLOAT_LIMIT:
            raise _Mismatch(f"cannot parse '{path}', {item} overflows float32")
        return float(item)
    if isinstance(item, str):
        try:
            number = float(item or "0")
            if not -_FLOAT_LIMIT <= number <= _FLOAT_LIMIT:  # Also rejects NaN.
                raise ValueError
            return number
        except ValueError:
            raise _Mismatch(f"cannot parse '{path}' as float: {_syntax_error('ParseFloat', item)}") from None
    raise _type_error(path, "float32", item)


def _syntax_error(function: str, text: str) -> str:
    return f'strconv.{function}: parsing "{text}": invalid syntax'


def _type_error(path: str, expected: str, item: Any) -> _Mismatch:
    kind = {"map": "map[string]interface {}", "slice": "[]interface {}"}.get(_go_kind(item), _go_kind(item))
    return _Mismatch(f"'{path}' expected type '{expected}', got unconvertible type '{kind}', value: '{item}'")


def _go_kind(value: Any) -> str:
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, int | float):
        return "float64"
    return {str: "string", list: "slice", dict: "map"}.get(value.__class__, "invalid")
