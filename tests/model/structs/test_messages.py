"""The Protocol Buffers messages of auto-config and of peers."""

import pytest

from model.codec.protobuf import ProtobufError
from model.codec.wire import WireError, from_wire, to_wire
from model.go.time import GoTime
from model.structs.auto_config import (
    AutoConfigAcl,
    AutoConfigGossip,
    AutoConfigRequest,
    AutoConfigResponse,
    AutoConfigSettings,
    AutoConfigTokens,
)
from model.structs.catalog import CheckServiceNode, NodeService
from model.structs.connect import CARoot, IndexedCARoots, IssuedCert
from model.structs.peer_stream import Instances, PeerMessage, decode, encode


def test_a_message_has_the_published_numbers() -> None:
    wire = to_wire(AutoConfigRequest(node="a", jwt="b", partition="c"))
    assert wire == b"\x12\x01a\x2a\x01b\x42\x01c"


def test_all_fields_round_trip() -> None:
    response = AutoConfigResponse(
        ca_roots=IndexedCARoots(
            active_root_id="id", roots=[CARoot(active=True, serial_number=7, root_cert="pem")], trust_domain="domain"
        ),
        certificate=IssuedCert(cert_pem="pem", valid_after=GoTime(5, 7), valid_before=GoTime(1 << 33)),
        config=AutoConfigSettings(
            acl=AutoConfigAcl(enabled=True, tokens=AutoConfigTokens(agent="secret")),
            gossip=AutoConfigGossip(retry_join=["a", "b"]),
        ),
        extra_ca_certificates=["x", "y"],
    )
    assert from_wire(AutoConfigResponse, to_wire(response)) == response
    assert from_wire(AutoConfigResponse, None) == AutoConfigResponse()


@pytest.mark.parametrize("raw", [b"\x12\x05a", b"\x10\x01", b"\xff"])
def test_malformed_messages_are_rejected(raw: bytes) -> None:
    with pytest.raises(WireError, match="AutoConfigRequest"):
        from_wire(AutoConfigRequest, raw)


@pytest.mark.parametrize("raw", [b"\x0a\x00" * 2, b"\x78\x01" * 1001, b"\x10" + b"\xff" * 9 + b"\x7f"])
def test_decoding_time_is_bounded(raw: bytes) -> None:
    with pytest.raises(ProtobufError):
        decode(PeerMessage, raw)


def test_numbers_have_the_signs_of_their_fields() -> None:
    instances = Instances(nodes=[CheckServiceNode(service=NodeService(port=-1))])
    assert decode(Instances, encode(instances)) == instances
