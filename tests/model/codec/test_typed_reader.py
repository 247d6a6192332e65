"""The typed reader gives the results and the errors of the lenient one: servers must agree on what a command means."""

import typing
from collections.abc import Callable
from random import Random
from typing import Any

import msgpack
import pytest

from model.codec.typed_reader import unpack_typed
from model.codec.wire import Wire, WireError, fields_of, pack, pack_builtins, to_wire, unpack, unwrap
from model.go.time import GoTime
from model.structs.acl import ACLTokenSetRequest
from model.structs.catalog import HealthCheck, NodeService, Weights
from model.structs.catalog_rpc import DeregisterRequest, RegisterRequest
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.intentions import IntentionRequest
from model.structs.kv import DirEntry, KVSRequest
from model.structs.session import SessionRequest
from model.structs.txn import TxnRequest

SAMPLES: dict[Any, list[Any]] = {
    str: ["", "a", "ü" * 40],
    int: [0, -1, 300, (1 << 64) - 1],
    bool: [False, True],
    float: [0.0, 1.5],
    bytes: [b"", b"text", b"\xff\x00" * 40],
    Any: [None, 1, 2.0, "a", {"b": [1, None]}],
    GoTime: [GoTime(1_700_000_000).to_bytes()],
}
ODD = [None, True, 1, 2.5, "x", b"\xff", [], [None], ["x"], {}, {"x": None}, {1: "x"}, msgpack.ExtType(1, b"")]


def make_value(kind: Any, random: Random, oddness: float, depth: int = 0) -> Any:
    """Return builtins for a kind; with the probability `oddness`, a part is of any other."""
    kind, optional = unwrap(kind, [])
    if random.random() < oddness:
        return random.choice(ODD)
    if optional and (depth > 4 or random.random() < 0.4):
        return None
    if kind in SAMPLES:
        return random.choice(SAMPLES[kind])
    if origin := typing.get_origin(kind):
        items = [make_value(typing.get_args(kind)[-1], random, oddness, depth + 1) for _ in range(random.randrange(3))]
        return items if origin is list else {f"k{number}": item for number, item in enumerate(items)}
    if kind.WIRE_FORM is not None or random.random() < 0.2:
        return to_wire(kind()) if kind is not ConfigEntryRequest else ""
    members = {
        field.name: make_value(field.kind | None if field.optional else field.kind, random, oddness, depth + 1)
        for field in fields_of(kind)
        if random.random() < 0.8
    }
    return members | ({"Unknown": 1} if random.random() < oddness else {})


def outcome(read: Callable[[Any, bytes], Wire], cls: type[Wire], data: bytes) -> str:
    try:
        return repr(read(cls, data))  # Unlike `==`, this tells True from 1.
    except WireError as error:
        return str(error)


@pytest.mark.parametrize(
    "cls",
    [
        *(ACLTokenSetRequest, ConfigEntryRequest, DeregisterRequest, IntentionRequest, KVSRequest, RegisterRequest),
        *(SessionRequest, TxnRequest),
    ],
)
def test_results_and_errors_are_those_of_the_lenient_reader(cls: type[Wire]) -> None:
    random = Random(1)
    for oddness in (0.0, 0.02, 0.1) * 30:
        value = make_value(cls, random, oddness)
        data = pack_builtins(value)
        for variant in (data, data[:-1], data + b"\x00", msgpack.packb(value)):
            assert outcome(unpack_typed, cls, variant) == outcome(unpack, cls, variant), variant


def test_common_writes_are_decoded_without_dicts(monkeypatch: pytest.MonkeyPatch) -> None:
    service = NodeService(id="web", service="web", tags=["a"], meta={"a": "b"}, weights=Weights(1, 1))
    writes = [
        RegisterRequest(node="n", service=service, checks=[HealthCheck(check_id="c")]),
        KVSRequest(op="set", dir_ent=DirEntry(key="k", value=b"\xff")),
    ]
    for write in writes:
        unpack_typed(type(write), pack(write))
    monkeypatch.setattr("model.codec.wire.unpack_builtins", None)
    assert [unpack_typed(type(write), pack(write)) for write in writes] == writes
