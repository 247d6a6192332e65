"""Schemas of our documents, as `kubectl explain` shows them.

Those of configuration entries are derived from the entries' structs. Unknown fields are accepted there: the servers
validate documents, and read other spellings of the fields, too.
"""

import inspect
import re
import typing
from typing import Any

from kubernetes_controller.documents.definitions import ACCEPTOR, PEERING_KINDS
from mesh.documents.consul import RESOURCES
from model.codec.wire import DURATION, READABLE_DURATION, Field, Wire, fields_of
from model.go.time import GoTime
from model.kinds import EntryKind
from model.structs.api_gateway import APIGatewayPolicy
from model.structs.config_rpc import CONFIG_ENTRY_KINDS

Schema = dict[str, Any]
_OPEN: Schema = {"x-kubernetes-preserve-unknown-fields": True}
_ENTRY_FIELDS = frozenset(("Kind", "Name", "Hash", "CreateIndex", "ModifyIndex"))
"""Fields that are outside a document's spec, or that the servers set."""
_SCALARS: dict[Any, Schema] = {
    str: {"type": "string"},
    int: {"type": "integer"},
    bool: {"type": "boolean"},
    float: {"type": "number"},
    bytes: {"type": "string"},
    GoTime: {"type": "string"},
    Any: _OPEN,
}
_DURATION: Schema = {
    "description": "A duration such as 10s, or a number of nanoseconds.",
    "x-kubernetes-int-or-string": True,
}
_DESTINATION: Schema = {
    "type": "object",
    "description": "The service that is called.",
    "properties": {"name": {"type": "string"}},
    **_OPEN,
}


def spec_schema(kind: str) -> Schema:
    """Return the schema of the `spec` of a kind of document, such as `ServiceIntentions`."""
    if kind in PEERING_KINDS:
        return _peering_schema(kind)
    entry = RESOURCES.get(kind)
    if entry is None:
        return _token_schema(kind)
    schema = _struct_schema(CONFIG_ENTRY_KINDS[entry], _ENTRY_FIELDS)
    if entry == EntryKind.SERVICE_INTENTIONS:
        schema["properties"] = {"destination": _DESTINATION, **schema["properties"]}
    return schema


def _peering_schema(kind: str) -> Schema:
    def parent(description: str, **properties: Schema) -> Schema:
        return {"type": "object", "description": description, "properties": properties}

    secret = parent(
        f"The Secret in this namespace that {'gets' if kind == ACCEPTOR else 'has'} the peering token.",
        name={"type": "string"},
        key={"type": "string", "description": "The token's key in the Secret."},
        backend={"type": "string", "description": 'Must be "kubernetes".'},
    )
    side = "generates the token" if kind == ACCEPTOR else "connects with the peer's token"
    return parent(
        f"A peering, in which this cluster {side}.", peer=parent("It has the document's name.", secret=secret)
    )


def field_name(name: str) -> str:
    """Return a field's name in documents: `tlsMinVersion` for `TLSMinVersion`."""
    return re.sub(r"^([A-Z]+(?=[A-Z][a-z]|\d|$)|[A-Z])", lambda match: match[0].lower(), name)


def _token_schema(kind: str) -> Schema:
    """Return the schema of a GatewayPolicy or of a RouteAuthFilter."""
    tokens = _struct_schema(APIGatewayPolicy)
    if kind == "RouteAuthFilter":
        return {**tokens, "description": "Requests to rules with this filter must carry one of these tokens."}
    names = dict.fromkeys(("group", "kind", "name", "namespace", "sectionName"), _SCALARS[str])
    properties = {
        "targetRef": {"type": "object", "description": "A Gateway, or one of its listeners.", "properties": names},
        "default": {**tokens, "description": "The tokens that are required unless a rule has a RouteAuthFilter."},
        "override": {**tokens, "description": "The tokens that are always required."},
    }
    return {"type": "object", "description": "Requires tokens at a Gateway.", "properties": properties, **_OPEN}


def _struct_schema(cls: type[Wire], excluded: frozenset[str] = frozenset()) -> Schema:
    fields = [
        field for field in fields_of(cls) if not (field.hidden or field.name in excluded or "Legacy" in field.name)
    ]
    described = {"description": inspect.cleandoc(cls.__doc__)} if cls.__doc__ else {}
    return {
        "type": "object",
        **described,
        "properties": {field_name(field.name): _field_schema(field) for field in fields},
        **_OPEN,
    }


def _field_schema(field: Field) -> Schema:
    return _DURATION if field.marker in (DURATION, READABLE_DURATION) else _type_schema(field.kind)


def _type_schema(kind: Any) -> Schema:
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if origin not in (list, dict):
        return _SCALARS[kind] if kind in _SCALARS else _struct_schema(kind)
    # `kubectl explain` shows the description of a list, and not that of its items.
    inner = dict(_type_schema(arguments[-1]))
    described = {"description": inner.pop("description")} if "description" in inner else {}
    if origin is list:
        return {"type": "array", **described, "items": inner}
    return {"type": "object", **described, **(_OPEN if inner == _OPEN else {"additionalProperties": inner})}
