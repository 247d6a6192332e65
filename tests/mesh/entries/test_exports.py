"""Services exported to a peer may not route to another datacenter, whichever entry is written second."""

from typing import Any

import pytest

from mesh.entries.graph import check_change
from mesh.entries.validation import normalize_entry
from model.errors import RpcError
from model.go.weak_decode import decode_weakly
from model.names import EntryKey
from model.structs.config_rpc import CONFIG_ENTRY_KINDS, kind_of

AWAY = {"Kind": "service-resolver", "Name": "api", "Redirect": {"Datacenter": "dc2"}}
FAILOVER = {"Kind": "service-resolver", "Name": "api", "Failover": {"*": {"Datacenters": ["dc2"]}}}
TARGETS = {"Kind": "service-resolver", "Name": "api", "Failover": {"*": {"Targets": [{"Datacenter": "dc2"}]}}}
HTTP = {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}}
ROUTER = {"Kind": "service-router", "Name": "web", "Routes": [{"Destination": {"Service": "api"}}]}


def exports(name: str, **consumer: str) -> dict[str, Any]:
    return {"Kind": "exported-services", "Name": "default", "Services": [{"Name": name, "Consumers": [consumer]}]}


def write(*raws: dict[str, Any]) -> str:
    """Write entries one after the other; returns why the last one is refused."""
    known: dict[tuple[str, str], Any] = {}
    for number, raw in enumerate(raws, 1):
        cls = CONFIG_ENTRY_KINDS[raw["Kind"]]
        ignored = frozenset() if "kind" in cls.__struct_fields__ else frozenset(("kind",))
        entry = normalize_entry(decode_weakly(cls, raw, ignored=ignored))
        key = kind_of(entry), raw["Name"]
        try:
            check_change(
                lambda kind, name, namespace="": known.get((kind, name)), known.values(), EntryKey(*key), entry, "dc1"
            )
        except RpcError as error:
            return error.text if number == len(raws) else f"already refused: {raw}"
        known[key] = entry
    return ""


@pytest.mark.parametrize(
    ("away", "reason"), [(AWAY, "resolver redirect"), (FAILOVER, "failover"), (TARGETS, "failover")]
)
@pytest.mark.parametrize("exported", ["api", "*"])
def test_the_conflict_is_rejected_in_either_order(away: dict[str, Any], reason: str, exported: str) -> None:
    text = f'peer exported service "api" contains cross-datacenter {reason}'
    assert write(exports(exported, Peer="p"), away) == write(away, exports(exported, Peer="p")) == text


def test_a_router_to_another_datacenter_is_rejected_too() -> None:
    text = 'peer exported service "web" contains cross-datacenter resolver redirect'
    assert (
        write(HTTP, AWAY, ROUTER, exports("web", Peer="p"))
        == write(HTTP, ROUTER, exports("web", Peer="p"), AWAY)
        == text
    )


def test_other_redirects_and_failovers_are_allowed() -> None:
    assert not write(AWAY, exports("web", Peer="p"))
    assert not write(AWAY, exports("api", Partition="x"))
    assert not write(exports("api", Peer="p"), {**AWAY, "Redirect": {"Service": "web", "Datacenter": "dc1"}})
    assert not write(exports("api", Peer="p"), {**FAILOVER, "Failover": {"*": {"Targets": [{"Peer": "p"}]}}})
