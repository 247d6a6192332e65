"""Makes Envoy try a filter again that it may have rejected. Needs no protobuf.

Envoy remembers the hash of a filter's last configuration even if it could not apply that. It would acknowledge the same
one without applying it. So each further attempt gets a setting that has no effect, but changes the hash.
"""

from mesh.envoy.resource import Resource
from model.codec.protobuf import begin_field, encode_other_fields, find_field

_TYPE_URL, _CONTENT = 1, 2
"""The fields of an `Any`. A resource and a filter's wrapper have their content in the second one, too."""


def mark_attempt(resource: Resource, attempt: str) -> Resource:
    """Return a filter with the same version and effect, which differs from that of any other attempt."""
    wrappers = [memoryview(resource.encoded + resource.tail)]
    for _ in range(3):  # An `Any` with a `TypedExtensionConfig` with another `Any`.
        wrappers.append(find_field(wrappers[-1], _CONTENT))
    type_url, config = str(find_field(wrappers[-1], _TYPE_URL), "utf-8"), find_field(wrappers[-1], _CONTENT)
    head = _encode_mark(type_url.rpartition(".")[2], attempt) + config[: len(config) - len(resource.tail)]
    for wrapper in reversed(wrappers):
        head = encode_other_fields(wrapper, _CONTENT) + begin_field(_CONTENT, head, len(resource.tail))
    return resource._replace(encoded=head)


def _encode_mark(kind: str, attempt: str) -> bytes:
    """Return the setting that a parser merges into a filter; nothing if no user can make Envoy reject its kind."""
    if kind == "JwtAuthentication":  # requirement_map
        return _nest(_encode_entry(f"attempt {attempt}", b""), 5)
    if kind == "Lua":  # source_codes, with an inline_string
        return _nest(_encode_entry(f"attempt {attempt}", _nest(b"-- unused", 3)), 2)
    if kind == "Wasm":  # config.vm_config.environment_variables.key_values
        return _nest(_encode_entry("LICTOR_ATTEMPT", attempt.encode()), 1, 3, 7, 2)
    return b""


def _encode_entry(key: str, value: bytes) -> bytes:
    return _nest(key.encode(), 1) + _nest(value, 2)


def _nest(content: bytes, *numbers: int) -> bytes:
    """Return a message that has some content at a path of field numbers."""
    for number in reversed(numbers):
        content = begin_field(number, content, 0)
    return content
