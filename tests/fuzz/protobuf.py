"""A message is rejected with ProtobufError or has the values that Google's library reads, and both read each other.

Our decoder is stricter, so of the messages that only Google's accepts, it must accept the canonical form. The
messages that peers send, which use the conversions of fields, must survive being encoded again.
"""

from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format
from google.protobuf.message import DecodeError

from model.codec.protobuf import UINT64, Message, ProtobufError
from model.codec.wire import Wire
from model.structs import peer_stream
from model.structs.catalog import CheckServiceNode, HealthCheck, HealthCheckDefinition, Node, NodeService


class Sample(Wire, frozen=True):
    """A field of each kind."""

    text: str = ""
    data: bytes = b""
    signed: int = 0
    unsigned: int = 0
    flag: bool = False
    names: list[str] | None = None
    meta: dict[str, str] | None = None
    child: "Sample | None" = None
    children: "list[Sample] | None" = None


CHILD = Message(Sample, text=1, signed=3)
SAMPLE = CHILD.extend(data=2, unsigned=(4, UINT64), flag=5, names=6, meta=7, child=(8, CHILD), children=(300, CHILD))
_DESCRIPTOR = """
name: "sample.proto" syntax: "proto3"
message_type {
  name: "Child"
  field { name: "text" number: 1 type: TYPE_STRING }
  field { name: "signed" number: 3 type: TYPE_INT64 }
}
message_type {
  name: "Entry"
  field { name: "key" number: 1 type: TYPE_STRING }
  field { name: "value" number: 2 type: TYPE_STRING }
}
message_type {
  name: "Sample"
  field { name: "text" number: 1 type: TYPE_STRING }
  field { name: "data" number: 2 type: TYPE_BYTES }
  field { name: "signed" number: 3 type: TYPE_INT64 }
  field { name: "unsigned" number: 4 type: TYPE_UINT64 }
  field { name: "flag" number: 5 type: TYPE_BOOL }
  field { name: "names" number: 6 type: TYPE_STRING label: LABEL_REPEATED }
  field { name: "meta" number: 7 type_name: "Entry" label: LABEL_REPEATED }
  field { name: "child" number: 8 type_name: "Child" }
  field { name: "children" number: 300 type_name: "Child" label: LABEL_REPEATED }
}
"""
"""A map is declared as the entries that it is on the wire: Google's Python drops one with an unknown field, Go not."""
_pool = descriptor_pool.DescriptorPool()
_pool.Add(text_format.Parse(_DESCRIPTOR, descriptor_pb2.FileDescriptorProto()))
REFERENCE: Any = message_factory.GetMessageClass(_pool.FindMessageTypeByName("Sample"))

_INSTANCE = CheckServiceNode(
    node=Node(node="a", meta={"b": "c"}),
    service=NodeService(service="web", port=80, tags=["v1"]),
    checks=[HealthCheck(status="passing", definition=HealthCheckDefinition(interval=1_500_000_000))],
)
SEEDS = [
    peer_stream.encode(peer_stream.Instances(nodes=[_INSTANCE])),
    SAMPLE.encode(Sample(text="é", data=b"\xff" * 130, signed=-1, unsigned=2**64 - 1, flag=True)),
    SAMPLE.encode(Sample(names=["a", ""], meta={"a": "b", "": ""}, child=Sample(text="c", signed=300))),
    SAMPLE.encode(Sample(children=[Sample(), Sample(text="d")])) + b"\x48\x01\x551234\x5912345678\x62\x01x",
]


def to_sample(message: Any) -> Sample:
    return Sample(
        **{name: getattr(message, name) for name in ("text", "data", "signed", "unsigned", "flag")},
        names=list(message.names) or None,
        meta={entry.key: entry.value for entry in message.meta} or None,
        child=Sample(text=message.child.text, signed=message.child.signed) if message.HasField("child") else None,
        children=[Sample(text=child.text, signed=child.signed) for child in message.children] or None,
    )


def check_peer_messages(data: bytes) -> None:
    for cls in (peer_stream.PeerMessage, peer_stream.Instances):
        try:
            value = peer_stream.decode(cls, data)
        except ProtobufError:
            continue
        encoded = peer_stream.encode(value)
        assert peer_stream.encode(peer_stream.decode(cls, encoded)) == encoded


def check(data: bytes) -> bool:
    check_peer_messages(data)
    try:
        value = SAMPLE.decode(data)
    except ProtobufError:
        value = None
    try:
        reference = REFERENCE.FromString(data)
    except DecodeError:
        assert value is None
        return False
    expected = to_sample(reference)
    assert value in (None, expected)
    reference.DiscardUnknownFields()
    assert SAMPLE.decode(reference.SerializeToString()) == expected
    assert to_sample(REFERENCE.FromString(SAMPLE.encode(expected))) == expected
    return value is not None
