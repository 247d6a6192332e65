"""Peers in the replicated state: their catalogs beside the local one, and their snapshot records."""

from __future__ import annotations

import io
from typing import Any

import msgspec
import pytest

from model.codec.wire import WireError
from model.commands import CommandType, encode_command
from model.errors import RpcError
from model.names import ServiceName
from model.store import topics
from model.store.watches import Watch
from model.structs.catalog import NodeService
from model.structs.catalog_rpc import RegisterRequest
from model.structs.messages.peering_messages import BUNDLE, PEERING
from model.structs.peering import (
    DELETING,
    PENDING,
    TERMINATED,
    ConsulPeering,
    Peering,
    PeeringDelete,
    PeeringSecrets,
    PeeringTrustBundle,
    PeeringWrite,
)
from server.fsm import Fsm
from tests.server.state.peering_rows import EAST
from tests.support.protobuf import field

SECRETS = PeeringSecrets(peering_id=EAST.id, establishment="e", pending="p", active="a")


class Cluster:
    """A state machine and the index of its log."""

    def __init__(self) -> None:
        self.fsm = Fsm()
        self.index = 10

    def apply(self, kind: CommandType, request: Any) -> Any:
        self.index += 1
        return self.fsm.apply(self.index, 1, encode_command(kind, request))

    def register(self, service: str, peer: str = "") -> None:
        request = RegisterRequest(
            node="n", address="10.0.0.1", peer_name=peer, service=NodeService(id=service, service=service)
        )
        self.apply(CommandType.REGISTER, request)

    def services(self, peer: str = "") -> list[str]:
        return list(self.fsm.store.catalog.for_peer(peer).service_names()[0])


def cluster() -> Cluster:
    made = Cluster()
    made.apply(CommandType.PEERING, PeeringWrite(peering=EAST, secrets=SECRETS))
    made.apply(CommandType.PEERING_TRUST_BUNDLE, PeeringTrustBundle(peer_name="east", root_pems=["r"]))
    made.register("web")
    made.register("db", "east")
    return made


def test_imported_services_are_not_among_the_local_ones() -> None:
    made = cluster()
    assert (made.services(), made.services("east"), made.services("west")) == (["web"], ["db"], [])
    own = made.fsm.store.catalog.service_names()[1]
    watch = Watch()
    made.fsm.store.catalog.for_peer("east").service_instances("new", watch)
    made.register("new", "east")
    assert made.fsm.store.catalog.service_names()[1] == own, "blocking reads of the own services wait on"
    assert topics.service(ServiceName("new")) in watch.topics


def test_a_snapshot_keeps_peers_and_what_came_from_them() -> None:
    made, after = cluster(), Fsm()
    archive = io.BytesIO()
    made.fsm.export()(archive)
    archive.seek(0)
    after.restore(archive)
    store = after.store
    assert store.peerings.rows.rows() == made.fsm.store.peerings.rows.rows()
    assert store.peerings.secrets.rows() == [SECRETS]
    assert store.peerings.bundles.rows() == made.fsm.store.peerings.bundles.rows()
    assert list(store.catalog.for_peer("east").service_names()[0]) == ["db"]
    assert list(store.catalog.service_names()[0]) == ["web"]
    assert store.indexes.snapshot() == made.fsm.store.indexes.snapshot()


def test_deleting_a_peer_deletes_all_of_its_imports() -> None:
    made = cluster()
    made.apply(CommandType.PEERING_DELETE, PeeringDelete(id=EAST.id))
    peerings = made.fsm.store.peerings
    assert not len(peerings.rows) and not len(peerings.secrets) and not len(peerings.bundles)
    assert (made.services(), made.services("east")) == (["web"], [])


def test_peer_names_are_unique_and_deletion_cannot_be_undone() -> None:
    made = cluster()
    other = Peering(id="33333333-2222-3333-4444-555555555555", name="east", state=PENDING)
    with pytest.raises(RpcError, match="already exists"):
        made.apply(CommandType.PEERING, PeeringWrite(peering=other))
    made.apply(CommandType.PEERING, PeeringWrite(peering=Peering(id=EAST.id, name="east", state=DELETING)))
    with pytest.raises(RpcError, match="marked for deletion"):
        made.apply(CommandType.PEERING, PeeringWrite(peering=EAST))


@pytest.mark.parametrize("data", [b"\x0a", b"\x0a\x05ab", b"\xff" * 11, b"\x0b", 5])
def test_a_record_that_is_not_protobuf_is_rejected(data: Any) -> None:
    record = next(one for one in Fsm().store.peerings.records() if one.kind == CommandType.PEERING)
    with pytest.raises(WireError):
        record.load_value(data)


def test_commands_of_consuls_log_change_secrets_step_by_step() -> None:
    made = Cluster()
    state = made.fsm.store.peerings

    def change(kind: int, message: bytes) -> Any:
        return made.apply(CommandType.CONSUL_PEERING, ConsulPeering(kind=kind, message=message))

    def step(number: int, *texts: bytes) -> bytes:
        said = b"".join(field(at, one) for at, one in enumerate(texts, 1))
        return field(1, EAST.id.encode()) + field(number, said)

    change(35, field(1, PEERING.encode(EAST)) + field(2, step(2, b"token")))
    assert state.find_by_name("east") is not None
    assert state.secrets.get(EAST.id) == PeeringSecrets(peering_id=EAST.id, establishment="token")
    with pytest.raises(RpcError, match="invalid establishment secret"):
        change(40, step(3, b"wrong", b"stream"))
    change(40, step(3, b"token", b"stream"))
    assert state.secrets.get(EAST.id) == PeeringSecrets(peering_id=EAST.id, pending="stream")
    for wrong in (step(4, b"another"), step(3, b"token", b"another")):
        with pytest.raises(RpcError, match="invalid"):
            change(
                35,
                field(1, PEERING.encode(msgspec.structs.replace(EAST, state=TERMINATED))) + field(2, wrong),
            )
    assert [one.state for one in state.list_all()[0]] == [EAST.state]
    change(40, step(4, b"stream"))
    assert state.secrets.get(EAST.id) == PeeringSecrets(peering_id=EAST.id, active="stream")

    change(38, field(1, BUNDLE.encode(PeeringTrustBundle(peer_name="east", root_pems=["r"]))))
    assert [one.root_pems for one in state.all_bundles()[0]] == [["r"]]
    change(39, field(1, b"east"))
    assert not state.all_bundles()[0]
    change(37, field(1, EAST.id.encode()))
    assert [one.state for one in state.list_all()[0]] == [TERMINATED]
    change(36, field(1, b"east"))
    assert not state.list_all()[0] and state.secrets.get(EAST.id) is None
