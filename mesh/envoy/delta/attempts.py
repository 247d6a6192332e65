"""Makes Envoy try a filter again that it has rejected.

Envoy remembers the hash of a filter's last configuration even if it could not apply that. It would acknowledge the same
one without applying it. So each further attempt gets a setting that has no effect, but changes the hash.
"""

from envoy.extensions.filters.http.jwt_authn.v3 import config_pb2
from envoy.extensions.filters.http.lua.v3 import lua_pb2
from envoy.extensions.filters.http.wasm.v3 import wasm_pb2

from mesh.envoy.messages import Message, wrap_filter
from mesh.envoy.resource import Resource
from model.codec.protobuf import list_fields

_TYPE_URL, _CONTENT = 1, 2
"""The fields of an `Any`. A resource and a filter's wrapper have their content in the second one, too."""


def mark_attempt(resource: Resource, attempt: str) -> Resource:
    """Return a filter with the same version and effect, which differs from that of any other attempt."""
    packed = memoryview(resource.encoded + resource.tail)
    for _ in range(3):
        packed = _find_field(packed, _CONTENT)
    type_url, config = str(_find_field(packed, _TYPE_URL), "utf-8"), _find_field(packed, _CONTENT)
    mark = _compose_mark(type_url.rpartition(".")[2], attempt)
    if mark is None:
        return resource
    head = mark.SerializeToString() + config[: len(config) - len(resource.tail)]  # A parser merges the two.
    return resource._replace(encoded=wrap_filter(resource.name, resource.version, type_url, head, len(resource.tail)))


def _find_field(message: memoryview, number: int) -> memoryview:
    return next(list_fields(message, number), memoryview(b""))


def _compose_mark(kind: str, attempt: str) -> Message | None:
    """Return the setting for a kind of filter; None if that has nothing from a user which Envoy could reject."""
    if kind == "JwtAuthentication":
        return config_pb2.JwtAuthentication(requirement_map={f"attempt {attempt}": {}})
    if kind == "Lua":
        return lua_pb2.Lua(source_codes={f"attempt {attempt}": {"inline_string": "-- unused"}})
    if kind == "Wasm":  # The filter for connections has the same field.
        variables = {"key_values": {"LICTOR_ATTEMPT": attempt}}
        return wasm_pb2.Wasm(config={"vm_config": {"environment_variables": variables}})
    return None
