"""Recorded bytes of real members are understood."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip import wire
from gossip.core import decode_tags
from gossip.envelope import Envelope
from gossip.members import AliveClaim
from gossip.streams import StreamReader
from gossip.wire import GossipError
from tests.gossip.vectors import vectors


def test_live_packets_parse() -> None:
    packets = vectors("memberlist")["live_packets"]
    assert len(packets) > 10
    for packet in packets:
        messages = wire.split_packet(bytes.fromhex(packet["wire"]))
        wanted = [bytes.fromhex(one["wire"]) for one in packet["messages"]]
        assert [bytes((kind,)) + body for kind, body in messages] == wanted


def test_lzw_reads_what_go_wrote() -> None:
    cases = vectors("memberlist")["compression"]
    assert len(cases) > 5
    for case in cases:
        if "plain" in case:
            assert wire.lzw_decode(bytes.fromhex(case["lzw"])) == bytes.fromhex(case["plain"]), case["name"]


def test_an_alive_message_round_trips() -> None:
    claim = AliveClaim("web-1", bytes((127, 0, 0, 1)), 8301, b"\xff\x81\xa2dc\xa3dc1", wire.VERSIONS, 7)
    (kind, body), *_ = wire.split_packet(wire.with_crc(claim.encode()))
    assert kind == wire.ALIVE
    assert AliveClaim.decode(wire.unpack(body)) == claim
    assert decode_tags(claim.meta) == {"dc": "dc1"}


def test_many_messages_become_several_packets() -> None:
    messages = [wire.message(wire.ACK, {"Payload": None, "SeqNo": number}) for number in range(300)]
    packets = wire.join_messages(messages)
    assert [len(wire.split_packet(packet)) for packet in packets] == [255, 45]


@given(st.binary(max_size=300))
def test_garbage_raises_only_gossip_errors(data: bytes) -> None:
    try:
        for kind, body in wire.split_packet(data):
            if kind != wire.USER:
                wire.unpack(body)
    except GossipError:
        pass


@pytest.mark.parametrize("body", [b"\x81\x80\xc0", b"\x81\x90\xc0", b"\x93\xc1", b""])
def test_malformed_bodies_are_rejected(body: bytes) -> None:
    """Including a map whose key is a map or a list, which the reader cannot represent."""
    with pytest.raises(GossipError):
        wire.unpack(body)
    with pytest.raises(GossipError):
        wire.unpack_list(body)
    reader = StreamReader(Envelope(), dialled=False)
    try:
        assert reader.feed(bytes((wire.PING,)) + body) is None  # Still incomplete.
    except GossipError:
        pass


def test_a_compression_bomb_is_refused() -> None:
    with pytest.raises(GossipError):
        wire.lzw_decode(b"\x00" * 100)
