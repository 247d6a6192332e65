"""Fields of newer clients: rejected if they affect authorization, reported otherwise, and ignored if empty."""

import json
import logging
from collections.abc import Iterator
from typing import Any

import pytest

from model.codec.wire import WireError, pack_builtins, to_wire, unpack_sequence
from model.go.time import ZERO_TIME
from model.methods import METHODS
from model.structs.acl import ACLToken
from model.structs.config_entries import ServiceIntentionsConfigEntry
from model.structs.intentions import SourceIntention
from rpc import unknown_fields
from rpc.unknown_fields import check_unknown_fields
from tests.support.tools import VECTORS


def check(method: str, body: Any) -> None:
    check_unknown_fields(METHODS[method], body)


@pytest.mark.parametrize("empty", ["", 0, False, None, [], {}, {"Name": ""}, ZERO_TIME.to_bytes()])
def test_an_unknown_permission_field_is_rejected_by_name_unless_empty(empty: Any) -> None:
    body = {"ACLToken": {**to_wire(ACLToken(description="x")), "Powers": empty}, "Token": "t"}
    check("ACL.TokenSet", body)
    body["ACLToken"]["Powers"] = [{"Of": "everything"}]
    with pytest.raises(WireError, match=r'unknown field "ACLToken\.Powers"'):
        check("ACL.TokenSet", body)


def test_an_unknown_intention_condition_is_rejected() -> None:
    source = SourceIntention(name="web", action="allow", type="consul")
    entry = to_wire(ServiceIntentionsConfigEntry(kind="service-intentions", name="db", sources=[source]))

    def body() -> bytes:
        return pack_builtins("service-intentions") + pack_builtins({"Entry": entry, "Op": "upsert"})

    check("ConfigEntry.Apply", body())
    entry["Sources"][0]["OnlyOnSundays"] = True
    with pytest.raises(WireError, match=r'unknown field "Sources\.OnlyOnSundays"'):
        check("ConfigEntry.Apply", body())


def test_unknown_fields_of_a_read_are_reported_once(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unknown_fields, "_reported", set())
    with caplog.at_level(logging.WARNING, "lictor.rpc"):
        for _ in range(3):
            check("Health.ServiceNodes", {"ServiceName": "web", "OnlyThoseIn": "eu", "Other": ""})
        assert [record.getMessage() for record in caplog.records] == [
            "Ignoring a field that this version does not know: method=Health.ServiceNodes field='OnlyThoseIn'"
        ]
        for number in range(1000):
            check("Health.ServiceNodes", {f"Made up {number}": 1})
    assert len(caplog.records) <= 64


def _recorded(value: Any) -> Iterator[tuple[str, Any]]:
    """Every call with its arguments, wherever the recordings have one."""
    if isinstance(value, dict):
        if value.get("method") in METHODS and "request_hex" in value:
            _, args = unpack_sequence(bytes.fromhex(value["request_hex"]), 2, 2)
            yield value["method"], args
        for item in value.values():
            yield from _recorded(item)
    elif isinstance(value, list):
        for item in value:
            yield from _recorded(item)


def test_nothing_that_agents_of_consul_1_16_send_is_unknown(caplog: pytest.LogCaptureFixture) -> None:
    calls = list(_recorded(json.loads((VECTORS / "rpc.json").read_text())))
    assert len(calls) > 50
    for method, args in calls:
        check(method, args)
    assert not caplog.records
