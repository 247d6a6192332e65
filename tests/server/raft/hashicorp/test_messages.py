"""Requests as real Consul 1.16 servers sent them, and answers as they read them."""

import json
from pathlib import Path

import msgpack
import pytest

from server.raft.hashicorp import messages as h
from server.raft.hashicorp.log_entries import decode_configuration

RECORDED = json.loads((Path(__file__).parent / "recorded_requests.json").read_text())
ONE, TWO = "15febf10-40ba-cd8d-12d6-737dfea5c5d9", "100a9dbb-2848-bb2e-dea2-942a7bcc308d"


def recorded(name: str) -> h.Request:
    data = bytes.fromhex(RECORDED[name])
    return h.decode_request(data[0], msgpack.unpackb(data[1:], raw=True, strict_map_key=False))


def test_a_heartbeat_is_decoded() -> None:
    assert recorded("heartbeat") == h.Append(ONE, "10.77.0.1:8300", 2, 0, 0, [], 0)


def test_our_heartbeat_has_the_same_bytes_apart_from_their_order() -> None:
    ours = h.encode_heartbeat(ONE, "10.77.0.1:8300", 2)
    theirs = bytes.fromhex(RECORDED["heartbeat"])
    assert ours[0] == theirs[0]
    assert msgpack.unpackb(ours[1:], raw=True) == msgpack.unpackb(theirs[1:], raw=True)


def test_a_vote_request_is_decoded() -> None:
    assert recorded("vote") == h.Vote(ONE, "10.77.0.1:8300", 4, 60, 3, transfer=False, pre=False)


def test_a_new_leaders_first_entries_are_decoded() -> None:
    request = recorded("new_leader")
    assert isinstance(request, h.Append)
    assert (request.sender, request.term, request.previous_index, request.previous_term) == (TWO, 3, 58, 2)
    assert [(entry.index, entry.term, entry.kind) for entry in request.entries] == [(59, 3, 1), (60, 3, 4)]


def test_a_write_is_decoded() -> None:
    request = recorded("write")
    assert isinstance(request, h.Append)
    (entry,) = request.entries
    assert entry.kind == 0
    assert entry.data[0] == 2
    assert msgpack.unpackb(entry.data[1:])["DirEnt"]["Key"] == "small"


def test_a_membership_change_is_decoded() -> None:
    request = recorded("members")
    assert isinstance(request, h.Append)
    found = decode_configuration(request.entries[0].data)
    assert found.addresses[TWO] == "10.77.0.2:8300"
    assert len(found.members()) == 3


def test_a_snapshot_request_is_decoded() -> None:
    request = recorded("snapshot")
    assert isinstance(request, h.Snapshot)
    assert (request.last_index, request.last_term, request.configuration_index, request.size) == (46, 2, 1, 10250)
    assert decode_configuration(request.configuration).voters == {ONE, TWO}


def test_servers_before_1_13_name_themselves_by_their_address() -> None:
    fields = {b"Term": 2, b"Leader": b"10.0.0.1:8300", b"ProtocolVersion": 3}
    assert h.decode_request(h.APPEND, fields) == h.Append("", "10.0.0.1:8300", 2, 0, 0, [], 0)


def test_a_request_of_an_unknown_type_is_rejected() -> None:
    with pytest.raises(h.Malformed, match="unknown type 9"):
        h.decode_request(9, {b"Term": 1})


def test_an_answer_is_an_error_and_a_map() -> None:
    unpacker = msgpack.Unpacker()
    unpacker.feed(h.encode_reply("a", "10.0.0.1:8300", "", h.vote_reply(3, True)))
    assert unpacker.unpack() == ""
    assert unpacker.unpack() == {
        "ProtocolVersion": 3,
        "ID": "a",
        "Addr": "10.0.0.1:8300",
        "Term": 3,
        "Peers": None,
        "Granted": True,
    }
