"""Helpers of all translations: packed messages, durations, the source of further resources."""

import hashlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from envoy.config.core.v3 import config_source_pb2, extension_pb2
from google.protobuf import any_pb2, descriptor_pool, duration_pb2, message_factory, wrappers_pb2

from mesh.envoy.resource import Resource
from model.codec.protobuf import begin_field

Message = Any
"""A protobuf message; the generated modules have no types."""

ADS = config_source_pb2.ConfigSource(ads={}, resource_api_version="V3")
"""The source of resources that come over the same stream."""


def ads_source(timeout: float | None) -> Message:
    """Return the ADS source with a timeout in seconds for the first response."""
    source = config_source_pb2.ConfigSource()
    source.CopyFrom(ADS)
    if timeout is not None:
        source.initial_fetch_timeout.CopyFrom(duration(timeout))
    return source


def pack(message: Message) -> Message:
    """Pack a message with its type, as `typed_config` holds it."""
    result = any_pb2.Any()
    result.Pack(message, deterministic=True)
    return result


def unpack(wrapped: Message) -> Message:
    """Return a packed message; its module must be loaded."""
    descriptor = descriptor_pool.Default().FindMessageTypeByName(wrapped.TypeName())
    return message_factory.GetMessageClass(descriptor).FromString(wrapped.value)


def change_messages(message: Message, change: Callable[[Message], bool], is_outermost_first: bool) -> bool:
    """Call `change` for a message and all that are nested or packed in it; both return whether anything has changed."""
    if isinstance(message, any_pb2.Any):
        try:
            inner = unpack(message)
        except KeyError:  # A type that a user's patch names.
            return False
        if is_changed := change_messages(inner, change, is_outermost_first):
            message.CopyFrom(pack(inner))
        return is_changed
    is_changed = is_outermost_first and change(message)
    for child in _list_children(message):
        is_changed |= change_messages(child, change, is_outermost_first)
    if not is_outermost_first:
        is_changed |= change(message)
    return is_changed


def _list_children(message: Message) -> Iterator[Message]:
    for field, value in message.ListFields():
        kind = field.message_type
        if kind is None:
            continue
        if not field.is_repeated:
            yield value
        elif not kind.GetOptions().map_entry:
            yield from value
        elif kind.fields_by_name["value"].message_type is not None:
            yield from value.values()


def named_config(name: str, config: Message) -> dict[str, Any]:
    """Return the name and configuration of a filter, or of anything else that Envoy finds by type."""
    return {"name": name, "typed_config": pack(config)}


def extension_config(name: str, config: Message) -> Message:
    """Like `named_config`, but return a standalone message."""
    return extension_pb2.TypedExtensionConfig(**named_config(name, config))


def duration(seconds: float) -> Message:
    """Convert seconds to protobuf's duration."""
    whole_seconds = int(seconds)
    return duration_pb2.Duration(seconds=whole_seconds, nanos=round((seconds - whole_seconds) * 1e9))


def encode_field(number: int, value: bytes) -> bytes:
    """Encode a string or message as a field, for `MergeFromString`: xds-protos 1.85 lacks the newest fields."""
    return bytes([number << 3 | 2]) + wrappers_pb2.BytesValue(value=value).SerializeToString()[1:] if value else b""


def stats_scope(prefix: str, name: str, max_series: int, evicts: bool = False) -> bytes:
    """Encode the field `stats_scope` of a log that counts. Logs share it by name, so its counters outlive listeners."""
    limit = wrappers_pb2.UInt32Value(value=max_series).SerializeToString()
    max_counters, max_histograms, stat_prefix, sharing_name = 1, 3, 5, 6
    fields = {max_counters: limit, max_histograms: limit, stat_prefix: prefix.encode(), sharing_name: name.encode()}
    eviction = b"\x20\x01" if evicts else b""  # enable_eviction
    return encode_field(6, eviction + b"".join(encode_field(number, value) for number, value in fields.items()))


def escape_format(text: str) -> str:
    """Return a string as a format of Envoy's without variables."""
    return text.replace("%", "%%")


def encode_resource(name: str, message: Message) -> Resource:
    """Encode a resource for the wire. Equal messages have equal versions."""
    content = message.SerializeToString(deterministic=True)
    version = hashlib.blake2b(content, digest_size=8).hexdigest()
    return join_resource(name, version, f"type.googleapis.com/{message.DESCRIPTOR.full_name}", (content,))


def join_resource(name: str, version: str, kind: str, parts: Sequence[bytes | memoryview]) -> Resource:
    """Return the resource whose message consists of some parts. They are copied only once: they may have megabytes."""
    size = sum(map(len, parts))
    packed = begin_field(1, kind.encode(), 0) + begin_field(2, b"", size)
    head = begin_field(1, version.encode(), 0) + begin_field(2, packed, size)
    return Resource(name, version, b"".join((head, *parts, begin_field(3, name.encode(), 0))))
