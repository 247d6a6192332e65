"""Encodes structs with the names and bytes of Consul's RPC, Raft log and snapshots.

A struct is a frozen `Wire` class with snake_case attributes; its Go names, and the JSON form of each field, are
derived from the annotations once and compiled into plain functions, so that encoding costs little more than a
dictionary display.

Source: the msgpack dialect as recorded from Consul 1.16: text and bytes both in the old raw family, a struct as a map
of all its fields in byte order of their names, times and a few types as one raw string (see `Wire.WIRE_FORM`).
"""

import threading
import types
import typing
from collections.abc import Callable
from typing import Annotated, Any, ClassVar, TypeVar, Union

import msgpack
import msgspec

from model.go.time import ZERO_TIME, GoTime
from model.namespaces import Stored

MAX_DEPTH = 64
"""Maximum nesting of arrays and maps in input, for msgpack and JSON alike."""


class WireError(ValueError):
    """The bytes do not decode to the expected value; the message names the field."""


class Name:
    """Marks the Go name of a field where the default rule (`wire_name`) does not derive it."""

    def __init__(self, name: str) -> None:
        self.name = name


class Marker:
    """A property of a field's JSON form; used inside `Annotated`."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text


OMIT = Marker("OMIT")
"""Omitted from JSON while it is empty (Go's `omitempty`)."""
OMIT_ZERO = Marker("OMIT_ZERO")
"""Omitted from JSON while it is a struct of zero values (which Go's `omitempty` alone would not do)."""
WIRE_OMIT = Marker("WIRE_OMIT")
"""Omitted on the wire while it is empty: a field of newer Consul versions, which snapshots of older ones lack."""
HIDDEN = Marker("HIDDEN")
"""Never in JSON, neither written nor read."""
INPUT_ONLY = Marker("INPUT_ONLY")
"""Read from JSON, but never written."""
DURATION = Marker("DURATION")
"""Nanoseconds, in JSON a number; strings such as "10s" are read too."""
READABLE_DURATION = Marker("READABLE_DURATION")
"""Nanoseconds, in JSON a string such as "10s"; numbers are read too."""
NEVER_NULL = Marker("NEVER_NULL")
"""A list that is [] in JSON where it is nil."""
OWN_NAMESPACE = Marker("OWN_NAMESPACE")
"""The namespace that a row is in; see `model.namespaces` for its JSON. Omitted on the wire while it is empty."""
NAMESPACE_REFERENCE = Marker("NAMESPACE_REFERENCE")
"""The same for a namespace that a row refers to. If empty it means the row's own, and so is never shown."""
OWN_PARTITION = Marker("OWN_PARTITION")
"""The partition of a row that is in no namespace: `default` in JSON while namespaces are enabled, and stored empty."""
FLOAT32 = Marker("FLOAT32")
"""A single-precision number on the wire."""

UNSIGNED = frozenset(("create_index", "modify_index", "lock_index", "flags", "hash", "serial_number"))
"""The integer fields that are unsigned 64-bit; all others are signed."""

Duration = Annotated[int, DURATION]
ReadableDuration = Annotated[int, READABLE_DURATION]
Float32 = Annotated[float, FLOAT32]
OwnNamespace = Annotated[Stored, OWN_NAMESPACE, OMIT, WIRE_OMIT]
NamespaceReference = Annotated[str, NAMESPACE_REFERENCE, OMIT, WIRE_OMIT]
OwnPartition = Annotated[str, OWN_PARTITION, OMIT]
RequestNamespace = Annotated[str, HIDDEN, WIRE_OMIT]
"""The namespace that a call names, from `?ns=` or the header; if empty, the servers take that of its token."""

_INITIALISMS = {
    word: word.upper()
    for word in (
        *("id", "ttl", "http", "tcp", "udp", "tls", "acl", "dns", "grpc", "ip", "ca", "dc", "sni", "json", "url"),
        *("pem", "csr", "kv", "lan", "wan", "rtt", "sds", "ns", "jwt", "kb"),
    )
} | {"ids": "IDs", "acls": "ACLs", "pems": "PEMs", "ms": "Ms", "grpctls": "GRPCTLS", "h2ping": "H2PING", "os": "OS"}


def wire_name(attribute: str) -> str:
    """Return the Go name of a snake_case attribute: `service_id` is `ServiceID`, `cert_pem` is `CertPEM`."""
    return "".join(_INITIALISMS.get(word, word[:1].upper() + word[1:]) for word in attribute.rstrip("_").split("_"))


class Wire(msgspec.Struct, frozen=True):
    """Base of all structs on the wire: immutable, with the zero value as the default of every field.

    A subclass with its own wire form (one raw string, say) sets `WIRE_FORM`, two functions to and from the builtin
    form.
    """

    WIRE_FORM: ClassVar[tuple[Callable[[Any], Any], Callable[[Any], Any]] | None] = None


class Field:
    """The properties of a field for the codecs.

    `attribute` is its Python name, `name` its Go name (also in JSON), `kind` the annotation without markers and
    without `None`, `optional` whether `None` is allowed.
    """

    __slots__ = (
        *("attribute", "hidden", "kind", "marker", "name", "never_null", "omit", "omit_zero_struct", "optional"),
        *("is_partition", "namespace_marker", "unshown", "wire_omit"),
    )

    def __init__(self, attribute: str, annotation: Any) -> None:
        markers: list[Any] = []
        annotation, optional = unwrap(annotation, markers)
        self.attribute = attribute
        self.name = next((m.name for m in markers if isinstance(m, Name)), None) or wire_name(attribute)
        self.kind = annotation
        self.optional = optional
        self.omit = OMIT in markers or OMIT_ZERO in markers
        self.omit_zero_struct = OMIT_ZERO in markers
        self.hidden = HIDDEN in markers
        self.unshown = INPUT_ONLY in markers
        self.never_null = NEVER_NULL in markers
        self.wire_omit = WIRE_OMIT in markers
        self.is_partition = OWN_PARTITION in markers
        self.namespace_marker = next((m for m in (OWN_NAMESPACE, NAMESPACE_REFERENCE) if m in markers), None)
        self.marker = next((m for m in (DURATION, READABLE_DURATION, FLOAT32) if m in markers), None)


def unwrap(annotation: Any, markers: list[Any]) -> tuple[Any, bool]:
    """Remove `Annotated` and `| None` from an annotation, collecting the markers."""
    optional = False
    while True:
        origin = typing.get_origin(annotation)
        if origin is Annotated:
            markers.extend(annotation.__metadata__)
            annotation = annotation.__origin__
        elif origin in (Union, types.UnionType):
            options = [option for option in typing.get_args(annotation) if option is not type(None)]
            if len(options) != 1:
                raise TypeError(f"{annotation}: only `X | None` unions have a form on the wire")
            optional = True
            annotation = options[0]
        else:
            return annotation, optional


_fields: dict[type, tuple[Field, ...]] = {}


def fields_of(cls: type[Wire]) -> tuple[Field, ...]:
    """Return the fields of a struct in their order of declaration (which is their order in JSON)."""
    fields = _fields.get(cls)
    if fields is None:
        hints = typing.get_type_hints(cls, include_extras=True)
        fields = tuple(Field(name, hints[name]) for name in cls.__struct_fields__)
        _fields[cls] = fields
    return fields


# Compilation: each class gets one function each way, generated from source text as `dataclasses` does it.

_to_wire: dict[Any, Callable[[Any], Any]] = {}
_from_wire: dict[Any, Callable[[Any], Any]] = {}


def to_wire(value: Wire) -> Any:
    """Return the builtin form (dicts, lists, str, bytes, numbers) that msgpack encodes; its parts may be shared."""
    cls = type(value)
    convert = _to_wire.get(cls) or _compile_to_wire(cls)
    return convert(value)


W = TypeVar("W", bound=Wire)


def from_wire(cls: type[W], value: Any) -> W:
    """Build a struct from decoded msgpack, as leniently as Consul does; raises WireError naming the field."""
    convert = _from_wire.get(cls) or _compile_from_wire(cls)
    result: W = convert(value)
    return result


def is_plain(kind: Any) -> bool:
    """Return whether a value of this kind goes into msgpack as it is."""
    return kind in (str, int, bool, float, bytes, Any)


class Globals:
    """Names of the converters that generated source refers to."""

    def __init__(self) -> None:
        self.values: dict[str, Any] = {"__name__": __name__}
        """With the module's name, so that `eventloop.watchdog` recognizes the functions as ours."""

    def add(self, value: Any) -> str:
        """Add a value, and return its generated name."""
        name = f"_c{len(self.values)}"
        self.values[name] = value
        return name

    def add_lazily(
        self, table: dict[Any, Callable[[Any], Any]], compiler: Callable[[Any], Callable[[Any], Any]], cls: Any
    ) -> str:
        """Add the converter for `cls`, which is compiled at its first use: structs refer to each other in cycles."""

        def convert(value: Any) -> Any:
            converter = self.values[name] = table.get(cls) or compiler(cls)
            return converter(value)

        name = self.add(convert)
        return name


def _compile_to_wire(cls: Any) -> Callable[[Any], Any]:
    if cls.WIRE_FORM is not None:
        converter: Callable[[Any], Any] = cls.WIRE_FORM[0]
        _to_wire[cls] = converter
        return converter
    converter = _to_wire[cls] = compile_fields_to_wire(cls)
    return converter


def compile_fields_to_wire(cls: type[Wire]) -> Callable[[Any], Any]:
    """Compile the function from an instance to the map of all its fields in byte order of their names."""
    names = Globals()
    items, omissions = [], []
    for field in sorted(fields_of(cls), key=lambda f: f.name.encode()):
        value = f"o.{field.attribute}"
        expression = _wire_expression(field.kind, value, field.optional, names)
        is_struct = isinstance(field.kind, type) and issubclass(field.kind, Wire) and not field.optional
        is_set = f"{value} != {names.add(field.kind())}" if is_struct else value
        if field.optional and field.kind in (int, float):  # Zero is a value, as behind a pointer in Go.
            is_set = f"{value} is not None"
        if field.wire_omit:
            expression = f"{expression} if {is_set} else None"
            omissions.append(f"if not ({is_set}): del d[{field.name!r}]")
        elif is_struct and field.kind.WIRE_FORM is None:
            # Most rows have no proxy, definition and so on, which are most of their fields.
            expression = f"{expression} if {is_set} else {names.add(to_wire(field.kind()))}"
        items.append(f"{field.name!r}: {expression}")
    return define_function("o", [f"d = {{{', '.join(items)}}}", *omissions, "return d"], names)


def _wire_expression(kind: Any, value: str, optional: bool, names: Globals) -> str:
    origin = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if kind is GoTime:
        inner = f"{value}.to_bytes()"
    elif origin is list:
        element, may_be_none = unwrap(arguments[0], [])
        if is_plain(element):
            return value
        inner = f"[{_wire_expression(element, 'x', may_be_none, names)} for x in {value}]"
    elif origin is dict:
        element, may_be_none = unwrap(arguments[1], [])
        if is_plain(element):
            return value
        inner = f"{{k: {_wire_expression(element, 'x', may_be_none, names)} for k, x in {value}.items()}}"
    elif is_plain(kind):
        return value
    elif isinstance(kind, type) and issubclass(kind, Wire):
        inner = f"{names.add_lazily(_to_wire, _compile_to_wire, kind)}({value})"
    else:
        raise TypeError(f"{kind} has no form on the wire")
    return f"(None if {value} is None else {inner})" if optional else inner


def define_function(parameter: str, statements: list[str], names: Globals) -> Callable[[Any], Any]:
    """Compile a function from the source text of its statements."""
    exec("\n    ".join((f"def convert({parameter}):", *statements)), names.values)  # made from field names only
    function: Callable[[Any], Any] = names.values["convert"]
    return function


def _compile_from_wire(cls: Any) -> Callable[[Any], Any]:
    if cls.WIRE_FORM is not None:
        converter: Callable[[Any], Any] = cls.WIRE_FORM[1]
        _from_wire[cls] = converter
        return converter
    converter = _from_wire[cls] = compile_fields_from_wire(cls)
    return converter


def compile_fields_from_wire(cls: type[Wire]) -> Callable[[Any], Any]:
    """Compile the function from a decoded map to an instance; missing and nil fields get zero values, unknown
    ones are ignored.
    """
    names = Globals()
    arguments = ", ".join(_read_expression(field, f"{cls.__name__}.{field.name}", names) for field in fields_of(cls))
    require_map = f"if d.__class__ is not dict: d = {names.add(_expect_map)}(d, {cls.__name__!r})"
    return define_function("d", [require_map, f"return {names.add(cls)}({arguments})"], names)


def _read_expression(field: Field, where: str, names: Globals) -> str:
    """Return the source text that reads a field of the map `d`; the usual values need no call."""
    value, kind = f"d.get({field.name!r})", field.kind
    if isinstance(kind, type) and issubclass(kind, Wire):
        convert = names.add_lazily(_from_wire, _compile_from_wire, kind)
    else:
        convert = names.add(compile_reader(kind, field.optional, where))
    if kind in (str, int, bool, float):
        zero = None if field.optional else kind()
        return f"v if (v := {value}).__class__ is {kind.__name__} else {zero!r} if v is None else {convert}(v)"
    return f"None if (v := {value}) is None else {convert}(v)" if field.optional else f"{convert}({value})"


def _expect_map(value: Any, where: str) -> dict[str, Any]:
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise WireError(f"{where}: expected a map, got {type(value).__name__}")
    return value


def compile_reader(kind: Any, optional: bool, where: str) -> Callable[[Any], Any]:
    """Return the function that validates and converts one decoded value; `where` names the field in errors."""
    origin = typing.get_origin(kind)
    if kind is Any:
        return _check_free_form
    if kind is GoTime:
        return _time_reader(optional, where)
    if kind in (str, int, bool, float, bytes):
        return _scalar_reader(kind, optional, where)
    if origin is list:
        element, may_be_none = unwrap(typing.get_args(kind)[0], [])
        return _list_reader(compile_reader(element, may_be_none, where), element is str, optional, where)
    if origin is dict:
        key, element = typing.get_args(kind)
        element, may_be_none = unwrap(element, [])
        return _dict_reader(key, compile_reader(element, may_be_none, where), optional, where)
    if isinstance(kind, type) and issubclass(kind, Wire):
        return lambda value: None if optional and value is None else from_wire(kind, value)
    raise TypeError(f"{kind} has no form on the wire ({where})")


def _scalar_reader(kind: Any, optional: bool, where: str) -> Callable[[Any], Any]:
    zero = None if optional else kind()

    def text(value: Any) -> Any:
        if isinstance(value, str):
            return value
        if value is None:
            return zero
        raise WireError(f"{where}: expected text, got {type(value).__name__}")

    def number(value: Any) -> Any:
        if value.__class__ is int:
            return value
        if value is None:
            return zero
        if value.__class__ is bool:
            return int(value)
        raise WireError(f"{where}: expected an integer, got {type(value).__name__}")

    def boolean(value: Any) -> Any:
        if value.__class__ is bool:
            return value
        if value is None:
            return zero
        if value in (0, 1) and value.__class__ is int:
            return bool(value)
        raise WireError(f"{where}: expected a boolean, got {type(value).__name__}")

    def real(value: Any) -> Any:
        if value.__class__ is float:
            return value
        if value is None:
            return zero
        if value.__class__ is int:
            return float(value)
        raise WireError(f"{where}: expected a number, got {type(value).__name__}")

    def raw(value: Any) -> Any:
        if value.__class__ is str:
            data = value.encode("utf-8", "surrogateescape")
        elif value.__class__ is bytes:
            data = value
        elif value is None:
            return zero
        else:
            raise WireError(f"{where}: expected bytes, got {type(value).__name__}")
        # Go decodes an empty byte string as nil; optional fields get the same.
        return data or zero

    return {str: text, int: number, bool: boolean, float: real, bytes: raw}[kind]


def _time_reader(optional: bool, where: str) -> Callable[[Any], Any]:
    zero = None if optional else ZERO_TIME

    def read(value: Any) -> Any:
        if value is None:
            return zero
        if value.__class__ is str:
            value = value.encode("utf-8", "surrogateescape")
        if value.__class__ is not bytes:
            raise WireError(f"{where}: expected a time, got {type(value).__name__}")
        try:
            return GoTime.from_bytes(value)
        except ValueError as error:
            raise WireError(f"{where}: {error}") from None

    return read


def _list_reader(element: Callable[[Any], Any], of_text: bool, optional: bool, where: str) -> Callable[[Any], Any]:
    def read(value: Any) -> Any:
        if value.__class__ is list:
            return [item if of_text and item.__class__ is str else element(item) for item in value]
        if value is None:
            return None if optional else []
        raise WireError(f"{where}: expected a list, got {type(value).__name__}")

    return read


def _dict_reader(key: Any, element: Callable[[Any], Any], optional: bool, where: str) -> Callable[[Any], Any]:
    def read(value: Any) -> Any:
        if value.__class__ is dict:
            for name in value:
                if name.__class__ is not key:
                    raise WireError(f"{where}: a key is {type(name).__name__}, not {key.__name__}")
            return {name: element(item) for name, item in value.items()}
        if value is None:
            return None if optional else {}
        raise WireError(f"{where}: expected a map, got {type(value).__name__}")

    return read


def _check_free_form(value: Any) -> Any:
    """Return any value, unless it is nested so deeply that other readers would reject it."""
    if value.__class__ in CONTAINERS and is_nested_deeper(value, MAX_DEPTH):
        raise WireError(f"a free-form value is nested more than {MAX_DEPTH} levels deep")
    return value


CONTAINERS = frozenset((dict, list))


def is_nested_deeper(value: Any, limit: int) -> bool:
    """Return whether a dict or list has more than `limit` levels."""
    layer = [value]
    for _ in range(limit):
        inner: list[Any] = []
        for item in layer:
            inner += item.values() if item.__class__ is dict else item
        layer = [item for item in inner if item and item.__class__ in CONTAINERS]
        if not layer:
            return False
    return True


class _Packers(threading.local):
    """The packers of a thread, by their settings: creating one costs more than most calls."""

    def __init__(self) -> None:
        self.idle: dict[tuple[bool, str | None], Any] = {}


_packers = _Packers()
_MAX_REUSED_BUFFER = 64 << 10


def pack_builtins(value: Any, single_floats: bool = False, errors: str | None = None) -> bytes:
    """Encode builtins in Consul's dialect of msgpack (no str8, no bin); floats of double precision, or of single.

    `errors` is only for the second attempt, for text that is not UTF-8: with a handler, all text is copied once more.
    """
    idle = _packers.idle
    packer = idle.pop((single_floats, errors), None)
    if packer is None:
        packer = msgpack.Packer(use_bin_type=False, unicode_errors=errors, use_single_float=single_floats)
    try:
        packed: bytes = packer.pack(value)
    except (ValueError, OverflowError, TypeError) as error:
        if isinstance(error, UnicodeEncodeError) and errors is None:
            return pack_builtins(value, single_floats, "surrogateescape")
        raise WireError(f"cannot encode: {error}") from None
    if len(packed) <= _MAX_REUSED_BUFFER:
        idle[single_floats, errors] = packer
    return packed


_CONTAINER_BYTES = bytes((*range(0x80, 0xA0), *range(0xDC, 0xE0)))
"""The first bytes of arrays and maps."""
_CONTAINER_SIZE = 64


def decoded_size(data: bytes) -> int:
    """Estimate the memory of decoded msgpack, as an upper bound: an empty map is 1 byte encoded, 64 decoded.

    Costs a nanosecond for each byte of `data`. Bytes of strings count too, if they look like the start of a map.
    """
    return len(data) + _CONTAINER_SIZE * (len(data) - len(data.translate(None, _CONTAINER_BYTES)))


def unpack_builtins(data: bytes | memoryview) -> Any:
    """Decode one msgpack value; raw strings become `str` (bytes that are not UTF-8 survive as surrogates).

    Sizes are bounded by the size of `data` itself; raises WireError for anything that is not exactly one value.
    """
    try:
        return msgpack.unpackb(data, raw=False, unicode_errors="surrogateescape", strict_map_key=False)
    except (ValueError, msgpack.exceptions.UnpackException, RecursionError, TypeError) as error:
        raise WireError(f"not a msgpack value: {str(error) or type(error).__name__}") from None


def pack(value: Wire) -> bytes:
    """Encode a struct as Consul does."""
    return pack_builtins(to_wire(value))


def unpack(cls: type[W], data: bytes | memoryview) -> W:
    """Decode a struct from exactly one msgpack value; raises WireError."""
    result: W = (_from_wire.get(cls) or _compile_from_wire(cls))(unpack_builtins(data))
    return result


def compile_raw_string_form(cls: Any) -> tuple[Callable[[Any], Any], Callable[[Any], Any]]:
    """Return the wire form of a type with a binary marshaler: one raw string that holds the map of its fields."""
    compiled: list[Callable[[Any], Any]] = []

    def functions() -> list[Callable[[Any], Any]]:
        if not compiled:
            compiled.extend((compile_fields_to_wire(cls), compile_fields_from_wire(cls)))
        return compiled

    def encode(value: Any) -> bytes:
        return pack_builtins(functions()[0](value))

    def decode(value: Any) -> Any:
        if value is None or value == "":
            return cls()
        if isinstance(value, dict):
            return functions()[1](value)
        return functions()[1](unpack_builtins(raw_bytes(value, cls.__name__)))

    return encode, decode


def raw_bytes(value: Any, where: str) -> bytes:
    """Return the bytes of a decoded raw string."""
    if isinstance(value, str):
        return value.encode("utf-8", "surrogateescape")
    if isinstance(value, bytes):
        return value
    raise WireError(f"{where}: expected a raw string, got {type(value).__name__}")


def unpack_sequence(data: bytes, maximum: int | None, minimum: int = 1) -> list[Any]:
    """Decode a sequence of msgpack values; raises WireError for more than `maximum` or fewer than `minimum`."""
    try:
        return _unpack_sequence(data, maximum, minimum, None)
    except WireError as error:
        if "unhashable" not in str(error):
            raise
        return _unpack_sequence(data, maximum, minimum, _map_by_names)


def _map_by_names(pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
    """Build a map whose keys may be structs with a name, as Consul's services of a `bound-api-gateway` are."""
    return {key.get("Name", key) if isinstance(key, dict) else key: value for key, value in pairs}


def _unpack_sequence(
    data: bytes, maximum: int | None, minimum: int, build_map: Callable[[list[tuple[Any, Any]]], Any] | None
) -> list[Any]:
    unpacker = msgpack.Unpacker(
        raw=False,
        unicode_errors="surrogateescape",
        strict_map_key=False,
        max_buffer_size=max(1, len(data)),
        object_pairs_hook=build_map,
    )
    unpacker.feed(data)
    values: list[Any] = []
    try:
        for value in unpacker:
            if maximum is not None and len(values) == maximum:
                raise WireError(f"more than {maximum} msgpack values")
            values.append(value)
    except (ValueError, TypeError, msgpack.exceptions.UnpackException, RecursionError) as error:
        if isinstance(error, WireError):
            raise
        raise WireError(f"not a msgpack value: {error}") from None
    if unpacker.tell() != len(data):
        raise WireError("a msgpack value is truncated")
    if len(values) < minimum:
        raise WireError(f"fewer than {minimum} msgpack values")
    return values
