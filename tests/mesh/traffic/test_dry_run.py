"""Dry runs, suggestions and unused intentions, from given calls and entries."""

from typing import Any

import pytest

from mesh.intentions import intentions_of
from mesh.traffic.access import AccessRules, group_instances
from mesh.traffic.dry_run import apply_dry_run, find_denied
from mesh.traffic.suggestions import find_unused, suggest
from mesh.traffic.verdicts import EntryReference, TrafficDryRun
from model.budget import BudgetExceeded, run_within_budget
from model.errors import RpcError
from model.structs.catalog import ConnectProxyConfig, NodeService, ServiceRef
from model.structs.intentions import Intention
from model.structs.traffic import TrafficPair

PROXY = ConnectProxyConfig(destination_service_name="api", local_service_port=80)
INSTANCES = group_instances([NodeService(kind="connect-proxy", service="api-proxy", proxy=PROXY, meta={"tier": "x"})])
NO_ADMIN = [{"Action": "deny", "HTTP": {"PathPrefix": "/admin"}}]
PERMISSIVE = {"Kind": "service-defaults", "Name": "api", "MutualTLSMode": "permissive"}
GROUP = {"Kind": "sameness-group", "Name": "all", "Members": [{"Peer": "east"}]}


def call(source: str, destination: str = "api", **fields: Any) -> TrafficPair:
    return TrafficPair(source=source, destination=destination, **{"requests": 5, "reporter": "both", **fields})


def entry(name: str, *sources: dict[str, Any], **fields: Any) -> dict[str, Any]:
    return {"Kind": "service-intentions", "Name": name, "Sources": list(sources), **fields}


def allow(name: str, **fields: Any) -> dict[str, Any]:
    return {"Name": name, "Action": "allow", **fields}


def deny(name: str, **fields: Any) -> dict[str, Any]:
    return {"Name": name, "Action": "deny", **fields}


def policy(action: str, key: str, *values: str, name: str = "p", **fields: Any) -> dict[str, Any]:
    authorization = {"Action": action, "Rules": [{"Conditions": [{"Key": key, "Values": list(values)}]}], **fields}
    return {
        "Kind": "workload-policy",
        "Name": name,
        "Selector": {"Labels": {"tier": "x"}},
        "Authorization": authorization,
    }


def rules(*entries: dict[str, Any]) -> AccessRules:
    return apply_dry_run(AccessRules({}, True, True), TrafficDryRun(write=list(entries)), "")


def verdicts(pairs: list[TrafficPair], before: AccessRules, **change: Any) -> dict[str, str]:
    after = apply_dry_run(before, TrafficDryRun(**change), "")
    return {row.source: row.verdict for row in find_denied(pairs, before, after, INSTANCES)}


@pytest.mark.parametrize(
    ("current", "written", "expected"),
    [
        ([], entry("api", deny("web")), "denied"),
        ([], entry("API", deny("*")), "denied"),
        ([], entry("*", deny("*", Namespace="*"), Namespace="*"), "denied"),
        ([], entry("api", deny("web", Audit=True)), None),
        ([], entry("api", deny("web", Peer="east")), None),
        ([], entry("api", deny("web", Namespace="shop")), None),
        ([entry("api", allow("web"))], entry("*", deny("*")), None),
        ([entry("*", deny("*"))], entry("api", deny("web")), None),
        ([], entry("api", {"Name": "web", "Permissions": NO_ADMIN}), "depends"),
        ([], entry("api", allow("web"), JWT={"Providers": [{"Name": "okta"}]}), "depends"),
        (
            [entry("api", {"Name": "web", "Permissions": NO_ADMIN})],
            entry("api", {"Name": "*", "Permissions": NO_ADMIN}),
            None,
        ),
        ([], policy("deny", "source.principal", "cluster.local/ns/shop/sa/front"), "denied"),
        ([], policy("allow", "source.serviceAccount", "shop/front"), None),
        ([], policy("allow", "source.serviceAccount", "shop/other"), "denied"),
        ([], policy("allow", "source.serviceAccount", "shop/other", DryRun=True), None),
        ([], policy("allow", "request.method", "GET"), "depends"),
        ([], policy("deny", "destination.port", "81"), None),
        ([policy("allow", "request.method", "GET")], policy("allow", "request.method", "GET", "PUT"), None),
        ([policy("allow", "request.method", "GET", "PUT")], policy("allow", "request.method", "GET"), "depends"),
    ],
)
def test_only_new_denials_are_reported(current: list[Any], written: dict[str, Any], expected: str | None) -> None:
    assert (
        verdicts([call("web", source_accounts=["shop/front"])], rules(*current), write=[written]).get("web") == expected
    )


def test_a_default_of_deny_breaks_the_allowed_calls_without_an_intention() -> None:
    pairs = [call(name) for name in ("web", "cron", "plain.callers", "admin")]
    pairs += [call("intruder", denied=5), call("export", destination_peer="east"), call("shop", source_peer="east")]
    sources = allow("web"), {"Name": "admin", "Permissions": NO_ADMIN}, allow("shop", SamenessGroup="all")
    before = rules(PERMISSIVE, GROUP, entry("api", *sources))
    assert verdicts(pairs, before, default="deny") == {"cron": "denied", "admin": "denied"}


def test_deletions_and_single_intentions_are_applied() -> None:
    before, pairs = rules(entry("*", deny("*")), entry("api", allow("web"), allow("cron"))), [call("web"), call("cron")]
    intention = Intention(source_name="web", destination_name="api", action="deny")
    assert verdicts(pairs, before, delete_intentions=[intention]) == {"web": "denied"}
    assert verdicts(pairs, before, write_intentions=[intention]) == {"web": "denied"}
    assert len(verdicts(pairs, before, delete=[EntryReference(kind="service-intentions", name="api")])) == 2


def test_strict_mutual_tls_denies_plain_callers() -> None:
    strict = {"Kind": "workload-policy", "Name": "strict", "MutualTLS": {"Mode": "strict"}}
    assert verdicts([call("plain.callers"), call("web")], rules(PERMISSIVE), write=[strict]) == {
        "plain.callers": "denied"
    }


def test_an_invalid_change_names_the_field() -> None:
    with pytest.raises(RpcError, match=r"Write\[1\]: Sources\[0\].Action must be"):
        rules(GROUP, entry("api", {"Name": "web"}))


def test_a_large_dry_run_leaves_the_event_loop() -> None:
    before, pairs = rules(), [call(f"s{number}") for number in range(500)]
    with pytest.raises(BudgetExceeded):
        run_within_budget(lambda: verdicts(pairs, before, default="deny"))


def test_suggestions_break_no_observed_call_and_open_none() -> None:
    existing = deny("old"), {"Name": "admin", "Permissions": NO_ADMIN}, deny("trial", Audit=True)
    before = rules(entry("api", *existing))
    allowed = [call("web"), call("admin"), call("web", source_peer="east"), call("cron", source_namespace="jobs")]
    others = [call("old"), call("intruder", denied=5), call("liar", reporter="source"), call("trial"), call("*")]
    (suggestion,) = suggest([*allowed, *others], before, INSTANCES, {ServiceRef("api")})
    assert [row.verdict for row in suggestion.calls] == ["added"] * 4 + ["omitted"] * 5
    assert verdicts(allowed, before, write=[suggestion.entry], default="deny") == {}
    after = apply_dry_run(before, TrafficDryRun(write=[suggestion.entry], default="deny"), "")
    assert list(find_denied([*allowed, *others], after, before, INSTANCES)) == []
    assert all(source in suggestion.entry["Sources"] for source in (existing[0], existing[2]))


@pytest.mark.parametrize(
    ("current", "pair", "verdict"),
    [
        (policy("allow", "request.method", "GET"), call("web"), "kept"),
        (entry("api", allow("cron"), JWT={"Providers": [{"Name": "okta"}]}), call("web"), "omitted"),
        (entry("*", allow("*")), call("web"), "added"),
        (PERMISSIVE, call("plain.callers"), "kept"),
        (PERMISSIVE, call("web", destination_peer="east"), "omitted"),
    ],
)
def test_a_source_is_added_only_where_it_changes_nothing(current: Any, pair: TrafficPair, verdict: str) -> None:
    (suggestion,) = suggest([pair], rules(current), INSTANCES, ())
    assert suggestion.calls[0].verdict == verdict
    assert ("'web'" in str(suggestion.entry)) == (verdict == "added")


def test_an_intention_is_unused_only_if_its_destination_was_observed() -> None:
    sources = allow("web"), allow("idle"), deny("bad"), allow("shop", SamenessGroup="all")
    current = rules(GROUP, entry("api", *sources), entry("db", allow("api")), entry("*", allow("monitor")))
    intentions = intentions_of(item for key, item in current.entries.items() if key.kind == "service-intentions")
    pairs = [call("web"), call("shop", source_peer="east")]
    assert [item.source_name for item in find_unused(intentions, pairs, current, ())] == ["api", "idle", "monitor"]
    assert [item.source_name for item in find_unused(intentions, pairs, current, [ServiceRef("db")])] == ["idle"]


def test_intentions_apply_to_plain_callers_with_the_extension_for_them() -> None:
    pairs, denial = [call("plain.callers")], [entry("api", deny("plain.callers"))]
    checking = {**PERMISSIVE, "EnvoyExtensions": [{"Name": "lictor/plain-callers"}]}
    assert verdicts(pairs, rules(PERMISSIVE), write=denial) == {}
    assert verdicts(pairs, rules(checking), write=denial) == {"plain.callers": "denied"}
