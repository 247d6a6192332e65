"""Checks resources against `fields.txt`, which has every field that lictor sends to Envoy.

A line names a message and its fields. `@1.33` marks the first release that implements a message or field, by the
history of https://github.com/envoyproxy/data-plane-api; those without a mark are in the oldest supported release.
A newer one also needs an entry in `mesh/envoy/downgrade.py`.
"""

from collections.abc import Iterator
from pathlib import Path

from envoy.service.discovery.v3 import discovery_pb2
from google.protobuf import any_pb2
from google.protobuf.message import Message as ProtobufMessage

from mesh.envoy.messages import Message, unpack
from mesh.envoy.resource import Resources
from mesh.envoy.versions import MIN_RELEASE, Release, parse_release


def _read_releases() -> Iterator[tuple[str, Release]]:
    for line in Path(__file__).with_name("fields.txt").read_text().splitlines():
        words = [word.partition("@") for word in line.split()]
        for number, (name, _, version) in enumerate(words):
            yield f"{words[0][0]}.{name}" if number else name, parse_release(version) if version else MIN_RELEASE


RELEASES = dict(_read_releases())


def list_fields(message: Message) -> Iterator[str]:
    """Yield the full names of Envoy's messages and fields that are set in a message, at any depth."""
    if isinstance(message, any_pb2.Any):
        message = unpack(message)
    is_listed = message.DESCRIPTOR.full_name.startswith("envoy.")
    if is_listed:
        yield message.DESCRIPTOR.full_name
    for field, value in message.ListFields():
        if is_listed:
            yield field.full_name
        if field.message_type is not None:
            items = value.values() if field.message_type.GetOptions().map_entry else value
            for item in items if field.is_repeated else (value,):
                if isinstance(item, ProtobufMessage):
                    yield from list_fields(item)


def sent_fields(resources: Resources) -> set[str]:
    """Return all messages and fields in some resources."""
    bodies = (discovery_pb2.Resource.FromString(item.encoded) for kind in resources.values() for item in kind.values())
    return {name for body in bodies for name in list_fields(body.resource)}


def unknown_fields(resources: Resources, release: Release) -> set[str]:
    """Return the messages and fields that a release does not know, or that the table lacks."""
    return {name for name in sent_fields(resources) if name not in RELEASES or RELEASES[name] > release}
