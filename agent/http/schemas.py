"""JSON Schemas of the API's requests and responses, generated from the tables of the codec in `model.go.json`.

The structs' names in JSON, hidden fields, numbers that may be strings and lists that may be null all come from
`model.codec.wire.fields_of`, so a schema matches the codec. msgspec describes the structs that are not `Wire`.
"""

import inspect
import types
import typing
from typing import Any, Union

import msgspec

from model.codec.wire import DURATION, OWN_NAMESPACE, READABLE_DURATION, UNSIGNED, Field, Wire, fields_of, unwrap
from model.go.time import GoTime
from model.structs.config_rpc import CONFIG_ENTRY_KINDS, ConfigEntry

Schema = dict[str, Any]
COMPONENTS = "#/components/schemas/"
DURATION_TEXT = r"^-?([0-9]+(\.[0-9]+)?(ns|us|µs|ms|s|m|h))+$"
_PLAIN: dict[Any, Schema] = {
    str: {"type": "string"},
    int: {"type": "integer", "format": "int64"},
    bool: {"type": "boolean"},
    float: {"type": "number", "format": "double"},
    bytes: {"type": "string", "contentEncoding": "base64"},
    GoTime: {"type": "string", "format": "date-time"},
    Any: {},
}
_PLAIN_NAMES = {
    "AttributeMatch": "SnapshotCondition",
    "ServiceName": "SnapshotServiceName",
    "HashPolicy": "SnapshotHashPolicy",
    "Upstream": "SnapshotUpstream",
}
"""The published names of some snapshot structs; most would otherwise clash with structs of Consul's API."""
_OWN_NAMESPACE = "Its namespace, once namespaces are enabled. In a request, it takes precedence over `ns`."
_OTHER_NAMESPACE = "The namespace that it refers to; by default, that of the entry or proxy that it is part of."


class Schemas:
    """Creates schemas; `components` holds the schemas of referenced structs, by name."""

    def __init__(self) -> None:
        self.components: dict[str, Schema] = {}
        self._owners: dict[str, Any] = {}

    def of(self, kind: Any) -> Schema:
        """Return the schema of a type, or of an example as in `agent.http.descriptions`. Raises TypeError."""
        if kind == ConfigEntry:
            return self._config_entry()
        if isinstance(kind, dict):
            return {"type": "object", "properties": {name: self.of(item) for name, item in kind.items()}}
        if isinstance(kind, list):
            return {"type": "array", "items": self.of(kind[0])}
        if typing.get_origin(kind) in (Union, types.UnionType):
            return _any_of([self.of(option) for option in typing.get_args(kind)])
        if kind is type(None):
            return {"type": "null"}
        markers: list[Any] = []
        bare, _ = unwrap(kind, markers)
        return self._value(bare, next((marker for marker in markers if marker in (DURATION, READABLE_DURATION)), None))

    def _value(self, kind: Any, marker: Any = None) -> Schema:
        if marker is DURATION:
            return {
                "type": ["integer", "string"],
                "format": "int64",
                "description": "Nanoseconds, or a duration such as `10s`.",
            }
        if marker is READABLE_DURATION:
            return {"type": ["string", "integer"], "description": "A duration such as `10s`, or nanoseconds."}
        origin, arguments = typing.get_origin(kind), typing.get_args(kind)
        if origin is list:
            return {"type": "array", "items": self.of(arguments[0])}
        if origin is dict:
            return {"type": "object", "additionalProperties": self.of(arguments[1])}
        try:
            return dict(_PLAIN[kind])
        except KeyError:
            return self._reference(kind)

    def _reference(self, kind: Any) -> Schema:
        if not (isinstance(kind, type) and issubclass(kind, msgspec.Struct)):
            raise TypeError(f"{kind} has no schema")
        if not issubclass(kind, Wire):
            return self._plain_struct(kind)
        name = kind.__name__
        self._claim(name, kind)
        if name not in self.components:
            self.components[name] = {}  # Structs can refer to each other in cycles.
            self.components[name] = self._struct(kind)
        return {"$ref": COMPONENTS + name}

    def _claim(self, name: str, owner: Any) -> None:
        """Raise TypeError if a component's name is in use for something else."""
        if self._owners.setdefault(name, owner) != owner:
            raise TypeError(f"two structs are called {name}")

    def _plain_struct(self, kind: type[msgspec.Struct]) -> Schema:
        (schema,), components = msgspec.json.schema_components([kind], ref_template=COMPONENTS + "{name}")
        for name, component in components.items():
            name, component = _PLAIN_NAMES.get(name, name), _rename_references(component)
            if "description" in component:  # Before Python 3.13, a docstring keeps its indentation.
                component["description"] = inspect.cleandoc(component["description"])
            self._claim(name, component)
            self.components[name] = component | {"title": name}
        renamed: Schema = _rename_references(schema)
        return renamed

    def _struct(self, cls: type[Wire]) -> Schema:
        properties = {field.name: self._field(field) for field in fields_of(cls) if not field.hidden}
        if any(field.namespace_marker for field in fields_of(cls)):
            properties.setdefault("Partition", {"type": "string", "description": "Only `default` exists."})
        description = {"description": inspect.cleandoc(cls.__doc__)} if cls.__doc__ else {}
        return {"type": "object", **description, "properties": properties, "additionalProperties": False}

    def _field(self, field: Field) -> Schema:
        schema = self._value(field.kind, field.marker)
        if field.namespace_marker is not None:
            schema["description"] = _OWN_NAMESPACE if field.namespace_marker is OWN_NAMESPACE else _OTHER_NAMESPACE
        if field.attribute in UNSIGNED and field.kind is int:
            schema |= {"format": "uint64", "minimum": 0}
        return _or_null(schema) if field.optional and not field.never_null else schema

    def _config_entry(self) -> Schema:
        options = []
        for kind, cls in CONFIG_ENTRY_KINDS.items():
            schema = self._struct(cls)
            schema["properties"] = schema["properties"] | {"Kind": {"const": kind}}
            schema["required"] = ["Kind"]
            name = "".join(word.capitalize() for word in kind.split("-")) + "Entry"
            self._claim(name, kind)
            self.components[name] = schema
            options.append({"$ref": COMPONENTS + name})
        self._claim("ConfigEntry", ConfigEntry)
        self.components["ConfigEntry"] = {"description": "A configuration entry of any kind.", "oneOf": options}
        return {"$ref": COMPONENTS + "ConfigEntry"}


def _rename_references(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _rename_references(item) for key, item in value.items()}
    if isinstance(value, list):
        return list(map(_rename_references, value))
    if isinstance(value, str) and value.startswith(COMPONENTS):
        name = value.removeprefix(COMPONENTS)
        return COMPONENTS + _PLAIN_NAMES.get(name, name)
    return value


def _or_null(schema: Schema) -> Schema:
    kind = schema.get("type")
    if isinstance(kind, str):
        return {**schema, "type": [kind, "null"]}
    if isinstance(kind, list):
        return {**schema, "type": [*kind, "null"]}
    return {"anyOf": [schema, {"type": "null"}]} if schema else schema


def _any_of(schemas: list[Schema]) -> Schema:
    non_null = [schema for schema in schemas if schema != {"type": "null"}]
    joined = non_null[0] if len(non_null) == 1 else {"anyOf": non_null}
    return joined if len(non_null) == len(schemas) else _or_null(joined)
