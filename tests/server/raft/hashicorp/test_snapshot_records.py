"""References in Consul's snapshots that spell an ID in another case."""

import io

import msgpack
import pytest

from model.commands import CommandType
from server.fsm import Fsm
from server.raft.hashicorp.snapshot_records import translate_records

FIRST = "aaaaaaaa-0000-4000-8000-000000000000"


def pack_snapshot(*records):
    values = (bytes((kind,)) + msgpack.packb(value, use_bin_type=False) for kind, value in records)
    return msgpack.packb({"LastIndex": 9}) + b"".join(values)


def translate(data):
    target = io.BytesIO()
    translate_records(io.BytesIO(data), target)
    return target.getvalue()


def load(*records):
    return Fsm().decode(io.BytesIO(translate(pack_snapshot(*records))))[0]


@pytest.mark.parametrize(("linked", "stored"), [(FIRST.upper(), FIRST), (FIRST, FIRST.upper())])
def test_a_token_keeps_its_policy(linked, stored):
    store = load(
        (CommandType.ACL_TOKEN, {"AccessorID": "a", "SecretID": "s", "Policies": [{"ID": linked}]}),
        (CommandType.ACL_POLICY, {"ID": stored, "Name": "denials"}),
    )
    assert [link.name for link in store.acl.token_by_secret("s").policies] == ["denials"]


def test_a_lock_ends_with_the_service_of_its_session():
    value = bytes(range(256))
    store = load(
        (CommandType.REGISTER, {"Node": "n1", "Service": {"ID": "Web", "Service": "web"}}),
        (CommandType.REGISTER, {"Node": "n1", "Check": {"Node": "n1", "CheckID": "Up", "ServiceID": "web"}}),
        (CommandType.SESSION, {"ID": FIRST, "Node": "N1", "ServiceChecks": [{"ID": "UP"}]}),
        (CommandType.KVS, {"Key": "leader", "Session": FIRST.upper(), "Value": value}),
    )
    store.catalog.delete_service(10, "n1", "Web")
    entry, _ = store.kv.get("leader")
    assert (entry.session, entry.value) == ("", value)


def test_exact_references_keep_their_bytes():
    services = [(CommandType.REGISTER, {"Node": "n1", "Service": {"ID": name}}) for name in ("WEB", "web")]
    data = pack_snapshot(*services, (CommandType.REGISTER, {"Node": "n1", "Check": {"ServiceID": "web"}}))
    assert translate(data) == data


@pytest.mark.parametrize(
    "record", [b"\x02", b"\xc1", b"\x02\x90", b"\x13\x80", b"\x90\x80", b"\x02\x81\xa7Session\x01"]
)
def test_unreadable_records_are_left_to_the_state_machine(record):
    assert translate(pack_snapshot() + record) == pack_snapshot() + record


@pytest.mark.parametrize("is_led_by_consul", [True, False])
def test_a_server_remembers_through_its_snapshots_that_consul_led(is_led_by_consul):
    imported, saved = io.BytesIO(), io.BytesIO()
    translate_records(io.BytesIO(pack_snapshot((CommandType.KVS, {"Key": "k"}))), imported, is_led_by_consul)
    first, restarted = Fsm(), Fsm()
    first.restore(io.BytesIO(imported.getvalue()))
    first.snapshot()(saved)
    restarted.restore(io.BytesIO(saved.getvalue()))
    assert restarted.is_led_by_consul == is_led_by_consul
    assert restarted.store.kv.get("k")[0] is not None
