"""The extension `builtin/property-override`: sets and removes single fields of Envoy's resources."""

import json
import math
from collections.abc import Iterator, Mapping, MutableSequence, Sequence
from typing import Any

from envoy.config.cluster.v3 import cluster_pb2
from envoy.config.endpoint.v3 import endpoint_pb2
from envoy.config.listener.v3 import listener_pb2
from envoy.config.route.v3 import route_pb2
from google.protobuf import json_format, message_factory, text_format
from google.protobuf.message import Message as ProtobufMessage

from mesh.envoy.messages import Message
from mesh.extensions.builtin import ASSIGNMENT, Patch

_MESSAGES: dict[str, type[Message]] = {
    "cluster": cluster_pb2.Cluster,
    ASSIGNMENT: endpoint_pb2.ClusterLoadAssignment,
    "listener": listener_pb2.Listener,
    "route": route_pb2.RouteConfiguration,
}
_SCALAR_MESSAGES = {
    f"google.protobuf.{name}"
    for name in (
        *("Duration", "Timestamp", "BoolValue", "BytesValue", "DoubleValue", "FloatValue", "Int32Value", "Int64Value"),
        *("StringValue", "UInt32Value", "UInt64Value"),
    )
}
"""Messages that are a string or a number in JSON. Patches may still name their fields."""


def patch_problems(patches: Sequence[Patch]) -> Iterator[str]:
    """Yield the problems of patches that fit no resource: unknown fields, and values of another type."""
    for number, patch in enumerate(patches):
        try:
            apply_patch(patch, _MESSAGES[patch.resource_filter.resource_type](), creates_parents=True)
        except (json_format.ParseError, text_format.ParseError, TypeError, ValueError, AttributeError) as error:
            yield f"invalid Patches[{number}]: {error}"


def apply_patch(patch: Patch, message: Message, creates_parents: bool = False) -> None:
    """Set or remove one field. Raises ValueError for an unknown field, and protobuf's errors for a value.

    A removal ends at a parent that is not set, unless `creates_parents` has it check its whole path.
    """
    *parents, last = patch.path.strip("/").split("/")
    for name in parents:
        _find_field(message, name)
        inner = getattr(message, name)
        if not isinstance(inner, ProtobufMessage):
            raise ValueError(f'a path cannot lead through "{name}" of {message.DESCRIPTOR.full_name}')
        if patch.op == "remove" and not creates_parents and not message.HasField(name):
            return
        message = inner
        message.SetInParent()
    _find_field(message, last)
    value = patch.value
    message.ClearField(last)
    if isinstance(value, list) and len(value) == 1 and not isinstance(getattr(message, last), MutableSequence):
        value = value[0]  # This is how HCL represents a block.
    if patch.op == "add":
        _merge_fields({last: value}, message)


def _find_field(message: Message, name: str) -> Any:
    """Return the descriptor of a field. Raises ValueError if there is none."""
    field = message.DESCRIPTOR.fields_by_name.get(name)
    if field is None:
        field_names = ", ".join(sorted(message.DESCRIPTOR.fields_by_name))
        raise ValueError(f'no field "{name}" in {message.DESCRIPTOR.full_name}; valid fields are {field_names}')
    return field


def _merge_fields(fields: Mapping[str, Any], message: Message) -> None:
    """Set fields of a message from JSON values. Raises protobuf's errors for a value."""
    if message.DESCRIPTOR.full_name in _SCALAR_MESSAGES:
        if message.DESCRIPTOR.name == "Duration":
            fields = {name: _drop_fraction(value) for name, value in fields.items()}
        lines = [f"{_find_field(message, name).name}: {_format_scalar(value)}" for name, value in fields.items()]
        text_format.Merge("\n".join(lines), message)
    else:
        json_format.ParseDict(_to_json(fields, message.DESCRIPTOR), message)


def _drop_fraction(value: Any) -> Any:
    """Round a number towards zero, as Consul does for the fields of a duration."""
    return int(value) if isinstance(value, float) and math.isfinite(value) else value


def _format_scalar(value: Any) -> str:
    """Format a number or a string for protobuf's text format, where whole numbers have no point."""
    return json.dumps(int(value) if isinstance(value, float) and value.is_integer() else value)


def _to_json(value: Any, descriptor: Any) -> Any:
    """Convert a value for a message, with the JSON form of nested messages that are not JSON objects."""
    if not isinstance(value, Mapping) or descriptor is None:
        return value
    if descriptor.full_name in _SCALAR_MESSAGES:
        message = message_factory.GetMessageClass(descriptor)()
        _merge_fields(value, message)
        return json_format.MessageToDict(message)
    fields = {**descriptor.fields_by_camelcase_name, **descriptor.fields_by_name}
    return {name: _to_json(item, fields[name].message_type if name in fields else None) for name, item in value.items()}
