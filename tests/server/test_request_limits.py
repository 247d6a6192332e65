"""How many calls a server accepts, overall and from clients that operators rate-limit."""

import math
from typing import Any

import pytest

from model.errors import RateLimited, RpcError, TooManyReads, TooManyWrites
from model.go.time import GoTime
from model.structs.catalog_rpc import RegisterRequest, ServiceSpecificRequest
from model.structs.config_entries import GlobalRateLimitConfig, GlobalRateLimitConfigEntry, RateLimitMatch
from model.structs.config_rpc import ConfigEntryQuery, ConfigEntryRequest
from model.structs.kv import DirEntry, KeyRequest, KVSRequest
from model.structs.txn import TxnKVOp, TxnOp, TxnRequest
from server.request_limits import RequestLimits


def limits(mode: str, **rates: float) -> tuple[RequestLimits, list[float]]:
    clock = [0.0]
    return RequestLimits(mode, now=lambda: clock[0], **rates), clock


def refusal(taken: RequestLimits, is_read: bool, leading: bool = True, method: str = "KVS.Get") -> str:
    try:
        taken.count_call(method, is_read, leading)
    except RpcError as error:
        return error.text
    return ""


def test_reads_and_writes_have_separate_rates() -> None:
    taken, clock = limits("enforcing", read_rate=1.0, write_rate=0.0)
    assert [refusal(taken, is_read=True) for _ in range(11)] == [""] * 10 + [TooManyReads.TEXT]
    clock[0] = 1.0
    assert [refusal(taken, is_read=True) for _ in range(2)] == ["", TooManyReads.TEXT]
    assert refusal(taken, is_read=False) == TooManyWrites.TEXT
    assert refusal(taken, is_read=False, leading=False) == TooManyReads.TEXT, "another server may take it"
    assert not refusal(taken, is_read=True, method="Status.Leader")


@pytest.mark.parametrize(("mode", "rate"), [("disabled", 0.0), ("permissive", 0.0), ("enforcing", math.inf)])
def test_disabled_permissive_and_infinite_limits_reject_nothing(mode: str, rate: float) -> None:
    taken, _ = limits(mode, read_rate=rate, write_rate=rate)
    assert not refusal(taken, is_read=True) and not refusal(taken, is_read=False)


def limit(rate: float | None = 1.0, name: str = "slow", index: int = 1, **fields: Any) -> GlobalRateLimitConfigEntry:
    """An entry that allows `rate` reads and writes per second, with these match fields."""
    settings = {key: fields.pop(key) for key in ("exclude_endpoints", "priority") if key in fields}
    end = fields.pop("end", None)
    return GlobalRateLimitConfigEntry(
        config=GlobalRateLimitConfig(read_rate=rate, write_rate=rate, **settings),
        expiration_time=GoTime.from_unix(end) if end is not None else None,
        kind="rate-limit",
        name=name,
        match=RateLimitMatch(**fields) if fields else None,
        modify_index=index,
    )


def is_refused(
    taken: RequestLimits, method: str, args: Any, accessor: str = "id-a", address: str = "10.0.0.1", home: str = ""
) -> bool:
    """Whether the second of two such requests is refused."""
    answers = []
    for _ in range(2):
        try:
            taken.count_request(method, args, "Get" in method or "Nodes" in method, lambda: accessor, address, home)
        except RpcError as error:
            answers.append(error.text)
    assert all(RateLimited.TEXT in text and text.endswith("retry in 1s") for text in answers)
    return bool(answers)


KEY = KeyRequest(key="app/a")
WEB = ServiceSpecificRequest(service_name="web")


@pytest.mark.parametrize(
    ("fields", "method", "args", "expected"),
    [
        ({}, "KVS.Get", KEY, True),
        ({"caller": "id-a"}, "KVS.Get", KEY, True),
        ({"caller": "10.0.0.1"}, "KVS.Get", KEY, True),
        ({"caller": "id-b"}, "KVS.Get", KEY, False),
        ({"key": "app/"}, "KVS.Get", KEY, True),
        ({"key": "app/"}, "KVS.Apply", KVSRequest(dir_ent=DirEntry(key="app/b")), True),
        ({"key": "other/"}, "KVS.Get", KEY, False),
        ({"key": "app/"}, "KVS.List", KeyRequest(key=""), True),
        ({"key": "app/"}, "KVS.List", KeyRequest(key="apps"), False),
        ({"key": "app/"}, "KVS.Get", KeyRequest(key="app"), False),
        ({"key": "app/"}, "KVS.Apply", KVSRequest(op="delete-tree", dir_ent=DirEntry(key="a")), True),
        ({"service": "WEB"}, "Health.ServiceNodes", WEB, True),
        ({"key": "app/"}, "Health.ServiceNodes", WEB, False),
        ({"service": "web"}, "Health.ServiceNodes", WEB, True),
        ({"service": "api"}, "Health.ServiceNodes", WEB, False),
        ({"method": "KVS"}, "KVS.Get", KEY, True),
        ({"method": "KVS.List"}, "KVS.Get", KEY, False),
        ({"caller": "id-a", "key": "other/"}, "KVS.Get", KEY, False),
        ({"exclude_endpoints": ["KVS.Get"]}, "KVS.Get", KEY, False),
        ({}, "Catalog.Register", RegisterRequest(), False),
        ({}, "ConfigEntry.Get", ConfigEntryQuery(kind="rate-limit"), False),
        ({}, "ConfigEntry.Get", ConfigEntryQuery(kind="mesh"), True),
        ({}, "ConfigEntry.Apply", ConfigEntryRequest(entry=limit()), False),
    ],
)
def test_an_entry_limits_what_it_matches(fields: dict[str, Any], method: str, args: Any, expected: bool) -> None:
    taken, _ = limits("disabled")
    taken.apply_entries([limit(**fields)])
    assert is_refused(taken, method, args) is expected


def _txn(*places: tuple[str, str]) -> TxnRequest:
    return TxnRequest(ops=[TxnOp(kv=TxnKVOp(DirEntry(key=key, namespace=name), "set")) for name, key in places])


@pytest.mark.parametrize(
    ("fields", "args", "home", "expected"),
    [
        ({"namespace": "shop"}, KeyRequest(namespace="shop"), "", True),
        ({"namespace": "shop"}, KEY, "shop", True),
        ({"namespace": "shop"}, KEY, "", False),
        ({"namespace": "shop"}, KeyRequest(namespace="default"), "shop", False),
        ({"namespace": "shop"}, KVSRequest(dir_ent=DirEntry(namespace="shop")), "", True),
        ({"namespace": "shop"}, KeyRequest(namespace="*"), "", False),
        ({"namespace": "shop"}, KeyRequest(namespace="*"), "shop", True),
        ({"namespace": "default"}, KEY, "", True),
        ({"namespace": "default"}, KEY, "shop", False),
        ({"key": "app/"}, KEY, "shop", False),
        ({"key": "app/"}, KeyRequest(key="app/a", namespace="default"), "shop", True),
        ({"key": "app/", "namespace": "shop"}, KeyRequest(key="app/", namespace="*"), "", True),
        ({"key": "app/", "namespace": "*"}, KEY, "shop", True),
        ({"key": "app/", "namespace": "shop"}, _txn(("", "x"), ("shop", "app/a")), "", True),
        ({"key": "app/", "namespace": "shop"}, _txn(("", "app/a"), ("shop", "x")), "", False),
        ({"service": "web"}, WEB, "shop", False),
        ({"service": "web", "namespace": "shop"}, WEB, "shop", True),
        ({"caller": "id-a"}, KEY, "shop", True),
    ],
)
def test_a_call_counts_for_the_namespace_that_it_means(
    fields: dict[str, Any], args: Any, home: str, expected: bool
) -> None:
    taken, _ = limits("disabled")
    taken.apply_entries([limit(**fields)])
    assert is_refused(taken, "KVS.Get", args, home=home) is expected
    assert taken.must_count_read("KVS.Get", args, home) is expected


def test_an_entry_expires_and_keeps_its_count_when_others_change() -> None:
    now = [100.0]
    taken = RequestLimits(now=lambda: now[0], time_of_day=lambda: round(now[0] * 1e9))
    taken.apply_entries([limit(end=103.0)])
    assert is_refused(taken, "KVS.Get", KEY)
    now[0] = 101.0
    assert is_refused(taken, "KVS.Get", KEY)
    taken.apply_entries([limit(end=103.0), limit(name="other", key="x/")])
    with pytest.raises(RpcError, match='the limit "slow"'):
        taken.count_request("KVS.Get", KEY, True, str, "")
    now[0] = 103.0
    assert not is_refused(taken, "KVS.Get", KEY)


def test_reads_that_match_no_entry_need_not_be_counted() -> None:
    taken, _ = limits("disabled")
    assert not taken.must_count_read("KVS.Get", KEY)
    taken.apply_entries([limit(key="app/"), limit(name="host", caller="10.0.0.7")])
    assert taken.must_count_read("KVS.Get", KEY) and not taken.must_count_read("Health.ServiceNodes", WEB)
    assert taken.slow_addresses == {"10.0.0.7"}, "the requests of this host are told apart by the HTTP server"
    taken.apply_entries([limit(rate=None)])
    assert not taken.must_count_read("KVS.Get", KEY) and not taken.slow_addresses


def test_a_global_entry_with_priority_replaces_the_limits_of_files() -> None:
    taken, _ = limits("enforcing", read_rate=0.0)
    assert refusal(taken, is_read=True)
    taken.apply_entries([limit(name="global", priority=True)])
    assert not refusal(taken, is_read=True)


def test_auto_config_counts_as_a_read() -> None:
    taken, _ = limits("enforcing", read_rate=1.0, write_rate=0.0)
    refusals = [refusal(taken, method="AutoConfig.InitialConfiguration", is_read=False) for _ in range(11)]
    assert refusals == [""] * 10 + [TooManyReads.TEXT]


def test_an_agent_without_gossip_leaves_while_writes_are_refused() -> None:
    taken, _ = limits("enforcing", read_rate=0.0, write_rate=0.0)
    assert not refusal(taken, method="Membership.Leave", is_read=False)
