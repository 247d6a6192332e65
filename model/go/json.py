"""Consul's JSON: encodes structs like Go's encoding/json, and decodes bodies like it, with its error texts.

Names are matched ignoring case, `null` leaves a zero value, a wrong type names the field, and unknown fields are
rejected where the endpoint requires that. Bounded in depth; the caller bounds the size.
"""

import binascii
import functools
import re
import struct
import typing
from collections.abc import Callable
from typing import Any, Literal, TypeVar

import msgspec

from model.budget import charge
from model.codec.wire import (
    CONTAINERS,
    DURATION,
    FLOAT32,
    MAX_DEPTH,
    OWN_NAMESPACE,
    READABLE_DURATION,
    UNSIGNED,
    Field,
    Globals,
    Wire,
    define_function,
    fields_of,
    is_nested_deeper,
    is_plain,
    unwrap,
)
from model.go.durations import DurationError, format_duration, parse_duration
from model.go.json_syntax import syntax_error
from model.go.time import GoTime
from model.namespaces import DEFAULT_NAMESPACE, DEFAULT_PARTITION, NAMESPACES_IN_JSON, partition_problem

W = TypeVar("W", bound=Wire)
Style = Literal["go", "agent"]

_encoder = msgspec.json.Encoder()
_html_escapes = ((b"<", b"\\u003c"), (b">", b"\\u003e"), (b"&", b"\\u0026"))


class JsonError(ValueError):
    """An invalid body; the text is Go's."""


# Writing

_to_json: dict[Any, Callable[[Any], Any]] = {}
_to_bare_json: dict[Any, Callable[[Any], Any]] = {}


def to_json(value: Any, is_bare: bool = False) -> Any:
    """Convert a struct, or lists and maps of structs, to JSON builtins.

    With `is_bare`, lists that were never set stay null. Most responses have them as empty lists (`NEVER_NULL`);
    transactions, prepared queries and the UI's nodes do not.
    """
    converters = _to_bare_json if is_bare else _to_json
    if isinstance(value, Wire):
        cls = type(value)
        return (converters.get(cls) or _compile_to_json(cls, is_bare))(value)
    if isinstance(value, (list, tuple)):
        if isinstance(value, GoTime):
            return value.rfc3339()
        if value and (convert := converters.get(value[0].__class__)) and len(set(map(type, value))) == 1:
            return list(map(convert, value))
        return [item if item.__class__ is str else to_json(item, is_bare) for item in value]
    if isinstance(value, dict):
        return {key: to_json(item, is_bare) for key, item in value.items()}
    return value


def encode_json(value: Any, pretty: bool = False, is_bare: bool = False) -> bytes:
    """Encode a response body: compact, or with `pretty` indented by four spaces as Consul does for `?pretty`.

    Text that is not UTF-8 becomes U+FFFD, and `<`, `>`, `&` are escaped, both as Go does. `is_bare` as in `to_json`.
    """
    if isinstance(value, (list, dict)):
        charge(len(value))
    builtins = to_json(value, is_bare)
    try:
        return encode_converted(builtins, pretty)
    except UnicodeEncodeError:
        return encode_converted(_replace_surrogates(builtins), pretty)


def encode_converted(value: Any, pretty: bool) -> bytes:
    """Like `encode_json`, for a value that msgspec encodes as it is. Raises UnicodeEncodeError."""
    body = _encoder.encode(value)
    if b"<" in body or b">" in body or b"&" in body:
        for plain, escaped in _html_escapes:
            body = body.replace(plain, escaped)
    if pretty:
        body = msgspec.json.format(body, indent=4) + b"\n"
    return body


def _replace_surrogates(value: Any) -> Any:
    if isinstance(value, str):
        return value.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    if isinstance(value, list):
        return [_replace_surrogates(item) for item in value]
    if isinstance(value, dict):
        return {_replace_surrogates(key): _replace_surrogates(item) for key, item in value.items()}
    return value


def _compile_to_json(cls: Any, is_bare: bool) -> Callable[[Any], Any]:
    """Compile the function from an instance to its JSON object, with fields in their order of declaration."""
    names = Globals()
    leading: list[str] = []
    statements: list[str] = []  # Faster than unpacking a dict for each field that may be left out.
    is_enabled, partition = f"{names.add(NAMESPACES_IN_JSON.get)}()", f"d['Partition'] = {DEFAULT_PARTITION!r}"
    for field in fields_of(cls):
        if field.hidden or field.unshown:
            continue
        value, item = f"o.{field.attribute}", f"d[{field.name!r}]"
        expression = _json_expression(field.kind, field.marker, value, field.optional, names, is_bare)
        expression += " or []" if field.never_null and not is_bare else ""
        if field.namespace_marker is OWN_NAMESPACE:
            statements.append(f"if {value} or {is_enabled}: {item} = {value} or {DEFAULT_NAMESPACE!r}; {partition}")
        elif field.namespace_marker and cls.__name__ in _SHOWN_WITH_PARTITION:
            is_local = "".join(f" and not o.{name}" for name in _SHOWN_WITH_PARTITION[cls.__name__])
            statements += (f"if {value}: {item} = {expression}", f"if {value}{is_local}: {partition}")
        elif field.is_partition:
            statements.append(f"if {value} or {is_enabled}: {item} = {value} or {DEFAULT_PARTITION!r}")
        elif field.omit:
            statements.append(f"if {_omit_test(field, value, names)}: {item} = {expression}")
        elif statements:
            statements.append(f"{item} = {expression}")
        else:
            leading.append(f"{field.name!r}: {expression}")
    converter = define_function("o", [f"d = {{{', '.join(leading)}}}", *statements, "return d"], names)
    (_to_bare_json if is_bare else _to_json)[cls] = converter
    return converter


_SHOWN_WITH_PARTITION = {"IngressService": (), "SourceIntention": ("peer", "sameness_group")}
"""References that show `Partition` beside their namespace, unless one of these fields is set.

Terraform configurations for Consul Enterprise have both, and would otherwise differ from every read.
"""


def _omit_test(field: Field, value: str, names: Globals) -> str:
    """Return the source of the condition that an omittable field is present."""
    is_struct = isinstance(field.kind, type) and issubclass(field.kind, Wire)
    if field.optional and (is_struct or field.kind in (str, int, bool, float, GoTime)):
        return f"{value} is not None"  # a pointer is left out when nil, whatever it points to
    if field.omit_zero_struct:
        return f"{value} != {names.add(field.kind())}"
    if field.kind is GoTime:
        return f"not {value}.is_zero"
    return "True" if is_struct else value  # Go never leaves out a struct that is not a pointer


def _json_expression(kind: Any, marker: Any, value: str, optional: bool, names: Globals, is_bare: bool) -> str:
    origin = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if kind is GoTime:
        inner = f"{value}.rfc3339()"
    elif marker is READABLE_DURATION:
        inner = f"{names.add(format_duration)}({value})"
    elif marker is FLOAT32:
        inner = f"{names.add(shortest_float32)}({value})"
    elif kind is Any:
        return f"{names.add(free_form_to_json)}({value})"
    elif origin is list:
        element, may_be_none = unwrap(arguments[0], [])
        if is_plain(element) and element is not Any:
            return value
        inner = f"[{_json_expression(element, None, 'x', may_be_none, names, is_bare)} for x in {value}]"
    elif origin is dict:
        element, may_be_none = unwrap(arguments[1], [])
        if is_plain(element) and element is not Any:
            return value
        item = _json_expression(element, None, "x", may_be_none, names, is_bare)
        inner = f"{{k: {item} for k, x in {value}.items()}}"
    elif is_plain(kind):
        return value
    else:
        compiler = functools.partial(_compile_to_json, is_bare=is_bare)
        inner = f"{names.add_lazily(_to_bare_json if is_bare else _to_json, compiler, kind)}({value})"
    return f"(None if {value} is None else {inner})" if optional else inner


def shortest_float32(value: float) -> float:
    """Return a single-precision number with the fewest digits that identify it, as Go writes it."""
    if value.is_integer():
        return int(value)
    bits = struct.pack("f", value)
    short = (float(f"{value:.{digits}g}") for digits in range(1, 10))
    return next((candidate for candidate in short if struct.pack("f", candidate) == bits), value)


def free_form_to_json(value: Any) -> Any:
    """Convert a free-form value as Go writes it: whole floats without a fraction, bytes as base64."""
    if value.__class__ is float and value.is_integer() and abs(value) < 1e21:
        return int(value)
    if isinstance(value, list):
        return [free_form_to_json(item) for item in value]
    if isinstance(value, dict):
        return {str(key): free_form_to_json(item) for key, item in value.items()}
    return value


# Reading


def parse_json(raw: bytes, allow_trailing: bool = True) -> Any:
    """Decode JSON to builtins; raises JsonError with Go's text for invalid syntax and for nesting beyond
    MAX_DEPTH.

    Text that is not UTF-8, and lone surrogates, become U+FFFD, as in Go. With `allow_trailing`, whatever follows the
    first value is ignored, as by Go's `Decoder`; `Unmarshal` refuses it.
    """
    charge(len(raw) / 64)
    try:
        value = msgspec.json.decode(raw)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:  # Invalid UTF-8 is the latter before msgspec 0.23.
        if "utf-8" in str(error).lower() and (repaired := raw.decode("utf-8", "replace").encode()) != raw:
            return parse_json(repaired, allow_trailing)
        first = (_extract_first_value(raw, str(error)) if allow_trailing else None) or _replace_lone_surrogates(raw)
        if first is None:
            raise JsonError(_explain_syntax_error(raw, str(error))) from None
        return parse_json(first, allow_trailing)
    except RecursionError:
        raise JsonError("exceeded max depth") from None
    may_be_deep = value.__class__ in CONTAINERS and raw.count(b"{") + raw.count(b"[") > MAX_DEPTH
    if may_be_deep and is_nested_deeper(value, MAX_DEPTH):
        raise JsonError("exceeded max depth")
    return value


def match_fields(members: dict[str, Any], *names: str) -> dict[str, Any]:
    """Return an object with its keys respelled as in `names`. As in Go, case is ignored, and so is a null value."""
    spellings = {name.lower(): name for name in names}
    return {spellings.get(key.lower(), key): value for key, value in members.items() if value is not None}


MAX_EXPLAINED = 16 << 10
"""Maximum size in bytes of invalid input for which Go's error is reproduced, as that takes time."""
MAX_SURROGATES = 4096
"""Maximum lone surrogates replaced in one text."""


def _explain_syntax_error(raw: bytes, reason: str) -> str:
    """Explain why msgspec rejected a text, with Go's error."""
    if len(raw) <= MAX_EXPLAINED:
        return syntax_error(raw) or reason
    return "unexpected EOF" if "truncated" in reason else reason


_LOW = rb"\\u[dD][c-fC-F][0-9a-fA-F]{2}"
_SURROGATE = re.compile(rb"\\\\|\\u[dD][89abAB][0-9a-fA-F]{2}(%b)?|%b" % (_LOW, _LOW))


def _replace_lone_surrogates(raw: bytes) -> bytes | None:
    """Return the text with lone surrogates replaced; None when there are none."""

    def replace_match(match: re.Match[bytes]) -> bytes:
        return match[0] if match[0] == b"\\\\" or match[1] else b"\\ufffd"

    if raw.count(rb"\ud") + raw.count(rb"\uD") > MAX_SURROGATES:
        return None
    text = _SURROGATE.sub(replace_match, raw)
    return text if text != raw else None


def _extract_first_value(raw: bytes, reason: str) -> bytes | None:
    """Return the first value when only trailing characters are invalid: Go's decoder does not read them."""
    position = reason.rpartition("(byte ")[2].rstrip(")")
    if "trailing characters" not in reason or not position.isdigit():
        return None
    first = raw[: int(position)].rstrip()[:-1]  # The reported position is after the first extra character.
    return first if len(first) < len(raw) else None


_UNKNOWN_SNAKE_CASE = frozenset(
    (
        *("check_id", "socket_path", "success_before_passing", "failures_before_warning", "failures_before_critical"),
        *("output_max_size", "alias_service", "os_service", "outbound_listener_port"),
    )
)
"""Snake-case keys that Consul's agent endpoints reject, although they accept the others."""


_ALWAYS_SNAKE_CASE = frozenset(("ConnectProxyConfig", "Upstream", "ExposePath", "ServiceConnect", "ServiceDefinition"))
"""Structs whose snake-case keys every endpoint accepts."""
_AGENT_ALIASES = {"CheckType": {"args": "scriptargs"}, "CheckDefinition": {"args": "scriptargs"}}
"""Aliases of fields that the agent's endpoints accept, by struct."""
_AGENT_IGNORES = {"ServiceConnect": frozenset(("proxy",)), "CheckType": frozenset(("serviceid", "service_id"))}
"""Fields that the agent's endpoints accept and ignore, by struct."""
_IGNORES = {"DeregisterRequest": frozenset(("address",))}
"""Fields that every endpoint accepts and ignores, by struct."""
_LENIENT = frozenset(("HealthCheckDefinition",))
"""Structs in which every endpoint ignores unknown fields."""
_WITH_PARTITION = frozenset(("CoordinateUpdateRequest",))
"""Structs without a namespace that accept `Partition` while namespaces are enabled."""


class _StructFields:
    """The fields of a struct, indexed for lookups that ignore case."""

    __slots__ = ("agent_aliases", "agent_ignores", "by_fold", "by_name", "cls", "has_partition", "ignores", "simple")

    def __init__(self, cls: type[Wire]) -> None:
        self.cls = cls
        visible = [field for field in fields_of(cls) if not field.hidden]
        self.by_name = {field.name: field for field in visible}
        self.simple = {
            field.name: field
            for field in visible
            if field.kind in (str, bool, int) and not field.namespace_marker and not field.is_partition
        }
        """The fields that take a value of their type as it is, unless it is a negative or huge number."""
        self.by_fold = {field.name.lower(): field for field in visible}
        self.has_partition = cls.__name__ in _WITH_PARTITION or any(
            field.namespace_marker or field.is_partition for field in visible
        )
        self.agent_aliases = _AGENT_ALIASES.get(cls.__name__, {})
        self.ignores = _IGNORES.get(cls.__name__, frozenset())
        self.agent_ignores = self.ignores | _AGENT_IGNORES.get(cls.__name__, frozenset())

    def is_ignored(self, key: str, style: Style) -> bool:
        ignored = self.agent_ignores if style == "agent" else self.ignores
        return self.cls.__name__ in _LENIENT or key.lower() in ignored

    def find(self, key: str, style: Style) -> Field | None:
        field = self.by_name.get(key)
        if field is None:
            folded = key.lower()
            field = self.by_fold.get(folded)
            has_snake_case = style == "agent" or self.cls.__name__ in _ALWAYS_SNAKE_CASE
            if field is None and has_snake_case and "_" in key and folded not in _UNKNOWN_SNAKE_CASE:
                field = self.by_fold.get(folded.replace("_", ""))
            if field is None and style == "agent" and folded in self.agent_aliases:
                field = self.by_fold[self.agent_aliases[folded]]
        return field


_readers: dict[type, _StructFields] = {}


def decode_json(cls: type[W], raw: bytes, *, unknown: Literal["error", "ignore"] = "error", style: Style = "go") -> W:
    """Decode a body into a struct.

    `unknown` controls the handling of fields that the struct does not have; `style` "agent" also accepts the snake-case
    keys of the agent's endpoints. Raises JsonError with Go's text.
    """
    return from_json(cls, parse_json(raw), unknown=unknown, style=style)


def from_json(
    cls: type[W], value: Any, *, unknown: Literal["error", "ignore"] = "error", style: Style = "go", path: str = ""
) -> W:
    """Convert parsed JSON to a struct; see `decode_json`. `path` is the path of the value, for errors."""
    if value is None:
        return cls()
    if value.__class__ is not dict:
        raise _mismatch_error(value, cls.__name__, path, cls.__name__)
    reader = _readers.get(cls)
    if reader is None:
        reader = _readers[cls] = _StructFields(cls)
    values: dict[str, Any] = {}
    for key, item in value.items():
        simple, kind = reader.simple.get(key), item.__class__
        if simple is not None and kind is simple.kind and (kind is not int or 0 <= item < _SIGNED_LIMIT):
            values[simple.attribute] = item
            continue
        field = reader.find(key, style)
        if field is not None and field.namespace_marker and NAMESPACES_IN_JSON.get() is False:
            field = None
            if item and item != DEFAULT_NAMESPACE:
                unknown = "error"  # If it were ignored, the request would be about `default`.
        elif field is not None and field.is_partition and NAMESPACES_IN_JSON.get():
            field = None
        if field is None:
            if reader.has_partition and key.lower() == "partition" and NAMESPACES_IN_JSON.get() is not False:
                if problem := partition_problem(item):
                    raise JsonError(problem)
                continue
            if unknown == "error" and not reader.is_ignored(key, style):
                text = f'json: unknown field "{key}"'
                if key.lower() == "namespace" and style == "go":
                    text += " - Namespaces are a Consul Enterprise feature"
                raise JsonError(text)
            continue
        if item is None:
            continue
        if style == "agent" and item in ([], {}) and field.attribute in values:
            continue  # Another spelling of the field has the value.
        where = f"{path}.{field.name}" if path else field.name
        if field.kind is int and not field.marker and item.__class__ in (int, float):
            _check_range(field, item, where, _owner_name(cls.__name__, style))
        values[field.attribute] = _value_from_json(field.kind, field.marker, item, unknown, style, where, cls.__name__)
    return cls(**values)


_SIGNED_LIMIT = 1 << 63


def _check_range(field: Field, value: float, path: str, owner: str) -> None:
    """Raise JsonError for a number that a field of 64 bits, signed or not, cannot hold."""
    unsigned = field.attribute in UNSIGNED
    if not (0 <= value < 2 * _SIGNED_LIMIT if unsigned else -_SIGNED_LIMIT <= value < _SIGNED_LIMIT):
        kind = "uint64" if unsigned else "int"
        raise JsonError(f"json: cannot unmarshal number {value} into Go struct field {owner}.{path} of type {kind}")


_GO_TYPES = {str: "string", int: "int", bool: "bool", float: "float64", bytes: "[]uint8"}
_ONLY_TEXT = frozenset((str,))


def _value_from_json(
    kind: Any, marker: Any, value: Any, unknown: Literal["error", "ignore"], style: Style, path: str, owner: str
) -> Any:
    actual = value.__class__
    if kind is str:
        if actual is str or isinstance(value, str):
            return value
    elif kind is int:
        if marker in (DURATION, READABLE_DURATION):
            if style == "agent" and actual in (list, dict, bool):
                return 0  # The agent's endpoints parse durations by hand, and skip all but strings and numbers.
            return _parse_duration_value(value, f"{_owner_name(owner, style)}.{path}")
        if actual is int and -_SIGNED_LIMIT <= value < 2 * _SIGNED_LIMIT:
            return value
    elif kind is bool:
        if actual is bool:
            return value
    elif kind is float:
        if actual in (int, float):
            return _to_float(value)
    elif kind is bytes:
        if actual is str:
            return decode_base64(value)
    elif kind is GoTime:
        if actual is str:
            try:
                return GoTime.parse(value)
            except ValueError as error:
                raise JsonError(str(error)) from None
    elif kind is Any:
        return free_form_from_json(value)
    else:
        return _container_from_json(kind, value, unknown, style, path, owner)
    raise _mismatch_error(value, _owner_name(owner, style), path, _GO_TYPES.get(kind, "time.Time"))


def _owner_name(owner: str, style: Style) -> str:
    """Return the struct's name in Consul's errors: the agent's endpoints embed it in an anonymous struct."""
    return ".Alias" if style == "agent" else owner


@functools.cache
def _describe_container(kind: Any) -> tuple[Any, Any, bool]:
    """Return `list` or `dict`, the kind of its elements, and whether they may be None; for a struct, None."""
    origin = typing.get_origin(kind)
    return (origin, *unwrap(typing.get_args(kind)[-1], [])) if origin in (list, dict) else (None, None, False)


def _container_from_json(
    kind: Any, value: Any, unknown: Literal["error", "ignore"], style: Style, path: str, owner: str
) -> Any:
    origin, element, optional = _describe_container(kind)
    if origin is list:
        if value.__class__ is not list:
            type_name = _GO_TYPES.get(element) or getattr(element, "__name__", "any")
            raise _mismatch_error(value, _owner_name(owner, style), path, f"[]{type_name}")
        charge(len(value))
        if element is str and _ONLY_TEXT.issuperset(map(type, value)):
            return value.copy()
        return [
            (None if optional else _zero_value(element))
            if item is None
            else _value_from_json(element, None, item, unknown, style, path, owner)
            for item in value
        ]
    if origin is dict:
        if value.__class__ is not dict:
            type_name = _GO_TYPES.get(element) or getattr(element, "__name__", "interface {}")
            raise _mismatch_error(value, _owner_name(owner, style), path, f"map[string]{type_name}")
        charge(len(value))
        if element is str and _ONLY_TEXT.issuperset(map(type, value.values())):
            return value.copy()
        return {
            key: (None if optional else _zero_value(element))
            if item is None
            else _value_from_json(element, None, item, unknown, style, path, owner)
            for key, item in value.items()
        }
    return from_json(kind, value, unknown=unknown, style=style, path=path)


def _zero_value(kind: Any) -> Any:
    origin = typing.get_origin(kind)
    if origin in (list, dict) or kind is Any:
        return None
    return kind()


def free_form_from_json(value: Any) -> Any:
    """Convert a free-form value as Go stores it: every number is a float64. Raises JsonError for one that is too
    large.
    """
    if value.__class__ is int:
        return _to_float(value)
    if value.__class__ is list:
        return [free_form_from_json(item) for item in value]
    if value.__class__ is dict:
        return {key: free_form_from_json(item) for key, item in value.items()}
    return value


def _parse_duration_value(value: Any, path: str) -> int:
    if value.__class__ is str:
        if value == "" and not path.endswith(".ExpirationTTL"):  # An unset variable must not make a token permanent.
            return 0
        try:
            return parse_duration(value)
        except DurationError as error:
            raise JsonError(str(error)) from None
    if value.__class__ in (int, float):
        if -_SIGNED_LIMIT <= value < _SIGNED_LIMIT:
            return int(value)
        raise JsonError(f"json: cannot unmarshal number {value} into Go struct field {path} of type time.Duration")
    raise JsonError(f"json: cannot unmarshal {json_type_name(value)} into Go struct field {path} of type time.Duration")


def _to_float(value: int | float) -> float:
    try:
        return float(value)
    except OverflowError:
        raise JsonError(f"json: cannot unmarshal number {value} into Go value of type float64") from None


def decode_base64(text: str) -> bytes:
    """Decode base64 as Go does, which skips line ends. Raises JsonError."""
    raw = text.encode("utf-8", "replace")
    try:
        return binascii.a2b_base64(raw.replace(b"\n", b"").replace(b"\r", b""), strict_mode=True)
    except binascii.Error:
        position = next(
            (i for i, c in enumerate(raw) if not (chr(c).isalnum() or c in b"+/=\r\n") or c > 127), len(raw)
        )
        raise JsonError(f"illegal base64 data at input byte {position}") from None


def _mismatch_error(value: Any, owner: str, path: str, go_type: str) -> JsonError:
    type_name = json_type_name(value)
    if not path:
        return JsonError(f"json: cannot unmarshal {type_name} into Go value of type structs.{owner}")
    if type_name == "number" and (value.__class__ is float or go_type == "int"):
        type_name = f"number {value}"
    return JsonError(f"json: cannot unmarshal {type_name} into Go struct field {owner}.{path} of type {go_type}")


def json_type_name(value: Any) -> str:
    """Return Go's name for the type of a JSON value in errors."""
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "bool"
    if isinstance(value, int | float):
        return "number"
    return {str: "string", list: "array", dict: "object"}.get(value.__class__, "value")
