"""A packet is rejected with GossipError, or its messages survive being packed again; a member goes on either way.

The bodies are read by msgpack itself; the reference implementation of the layers around them is in Go.
"""

import contextlib

from gossip import wire
from gossip.core import SendPacket
from tests.gossip.network import Network
from tests.gossip.vectors import vectors

_SENDER = {"Addr": bytes((10, 0, 0, 2)), "Port": 8301}
_SERF = [
    wire.message(wire.LEAVE_INTENT, {"LTime": 9, "Node": "other", "Prune": True}),
    wire.message(wire.USER_EVENT, {"LTime": 9, "Name": "deploy", "Payload": b"x", "CC": True}),
    wire.message(
        wire.QUERY,
        {
            **_SENDER,
            "LTime": 9,
            "ID": 1,
            "Name": "_serf_conflict",
            "Payload": b"other",
            "Flags": 1,
            "RelayFactor": 1,
            "Timeout": 10**9,
            "Filters": [b"\0\x91\xa2me", b"\1" + wire.pack({"Tag": "role", "Expr": "^n.*"})],
        },
    ),
    wire.message(wire.RELAY, {"DestAddr": {"IP": bytes((10, 0, 0, 2)), "Port": 8301}, "DestName": "other"})
    + wire.message(wire.QUERY_RESPONSE, {"LTime": 9, "ID": 1, "From": "other", "Payload": b"x"}),
]
_MESSAGES = [
    wire.message(wire.PING, {"SeqNo": 1, "Node": "me", "SourceAddr": _SENDER["Addr"], "SourcePort": 8301}),
    wire.message(wire.INDIRECT_PING, {"SeqNo": 1, "Node": "other", "Target": _SENDER["Addr"], "Port": 1, "Nack": True}),
    wire.message(wire.SUSPECT, {"Incarnation": 5, "Node": "me", "From": "other"}),
    wire.message(wire.DEAD, {"Incarnation": 5, "Node": "other", "From": "other"}),
    wire.message(
        wire.ALIVE, {**_SENDER, "Incarnation": 5, "Node": "new", "Meta": b"\xff\x81\xa2dc\xa3dc1", "Vsn": wire.VERSIONS}
    ),
    *(bytes((wire.USER,)) + message for message in _SERF),
]
_RECORDED = [bytes.fromhex(packet["wire"]) for packet in vectors("memberlist")["live_packets"][:12]]
SEEDS = [
    *_MESSAGES,
    *wire.join_messages(_MESSAGES[:4]),
    wire.with_crc(_MESSAGES[0]),
    *(packet[5:] if packet[0] == wire.CRC else packet for packet in _RECORDED),  # No mutation would get past a CRC.
]


def check(data: bytes) -> bool:
    network = Network()
    member = network.member("me")
    network.exchange(network.member("other"), member)
    member.receive_packet(data, ("10.0.0.2", 8301), 0.5)
    member.tick(1.0)
    for output in member.outbox:
        if isinstance(output, SendPacket):
            assert wire.split_packet(output.data)
    network.exchange(member, network.member("third"))
    assert member.member("me") is not None

    try:
        messages = wire.split_packet(data)
    except wire.GossipError:
        return False
    packets = wire.join_messages([bytes((kind,)) + body for kind, body in messages])
    assert [message for packet in packets for message in wire.split_packet(wire.with_crc(packet))] == messages
    for _, body in messages:
        with contextlib.suppress(wire.GossipError):
            assert repr(wire.unpack(body)) == repr(wire.unpack_from(body)[0])  # NaN is not equal to itself.
    return True
