"""When a table is kept, replaced, emptied and removed."""

from typing import Any

import msgspec
import pytest

from agent.balancer.instances import InstanceList
from agent.balancer.plan import Plan, Service
from agent.balancer.selection import Entry, Intentions
from model.go.json import decode_json
from model.structs.workload_policy import WorkloadPolicyConfigEntry

WEB, OLD = "240.0.0.1", "240.0.0.2"


def instances(**service: Any) -> InstanceList:
    result = InstanceList()
    result.read(msgspec.json.encode([{"Node": {"Address": "10.0.0.1"}, "Service": {"Port": 80, **service}}]))
    return result


def take_rows(plan: Plan) -> dict[str, dict[bytes, bytes] | None]:
    """Take the changes as the kernel does."""
    tables = plan.take_changes()
    for table in filter(None, tables.values()):
        table.changed.clear()
    return {address: table and table.rows for address, table in tables.items()}


def plan_with(*pinned: str, **facts: Any) -> Plan:
    plan, service = Plan(pinned), Service(Entry("Web", meta={"balance-ports": "80"}), WEB, instances(), False)
    plan.services, plan.with_intentions, plan.transparent_proxies = {"web": service}, {"*"}, []
    plan.policies = []
    for name, value in facts.items():
        setattr(service if hasattr(service, name) else plan, name, value)
    return plan


def test_tables_are_written_once_and_leftovers_removed() -> None:
    plan = plan_with(WEB, OLD)
    changes = take_rows(plan)
    assert changes[WEB] and changes[OLD] is None
    assert take_rows(plan) == {}
    plan.services = {}
    assert take_rows(plan) == {WEB: None}


@pytest.mark.parametrize(
    "fact", ["services", "address", "instances", "has_proxies", "with_intentions", "policies", "transparent_proxies"]
)
def test_a_pinned_table_stays_until_every_fact_is_known(fact: str) -> None:
    assert take_rows(plan_with(WEB, **{fact: None})) == {}


@pytest.mark.parametrize(
    "facts",
    [
        {"has_proxies": True, "instances": None},
        {"instances": instances(Connect={"Native": True})},
        {"instances": instances(Kind="connect-proxy")},
        {"with_intentions": {"web"}},
        {"denials": {"/v1/health/connect/web": "hidden"}},
        {"entry": Entry("web", meta={"balance-ports": "http"})},
    ],
)
def test_refusals_empty_the_table_and_are_logged(facts: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    lines: list[str] = []
    monkeypatch.setattr("agent.balancer.plan.log.log", lambda level, form, text: lines.append(text))
    assert take_rows(plan_with(**facts)) == {WEB: {}}
    assert len(lines) == 1 and lines[0].startswith("refusing connections: service=web")


def test_a_denied_list_refuses_everything_until_it_can_be_read() -> None:
    plan = plan_with(OLD)
    plan.denials["/v1/agent/services"] = "hidden"
    assert take_rows(plan) == {WEB: {}, OLD: {}}
    plan.denials.clear()
    assert take_rows(plan)[WEB]


def test_a_changed_service_gets_no_table_while_a_list_is_denied() -> None:
    plan = plan_with()
    plan.denials["/v1/agent/services"] = "hidden"
    assert plan.services and plan.take_changes(plan.services.values()) == {}


def test_a_policy_for_another_service_changes_no_table() -> None:
    plan = plan_with()
    assert take_rows(plan)[WEB]
    body = msgspec.json.encode({"Name": "closed", "Selector": {"Services": ["db"]}, "DefaultAction": "deny"})
    plan.policies = [decode_json(WorkloadPolicyConfigEntry, body)]
    assert take_rows(plan) == {}


def test_a_transparent_proxy_gets_all_addresses() -> None:
    assert take_rows(plan_with(WEB, OLD, transparent_proxies=["proxy"])) == {WEB: None, OLD: None}


@pytest.mark.parametrize(
    ("fields", "is_refused"),
    [
        ({"Authorization": {"Action": "allow"}}, True),
        ({"Authorization": {"Action": "deny", "DryRun": True}}, False),
        ({"Authorization": {"Action": "audit"}}, False),
        ({"Authorization": {"Action": "allow", "Rules": [{}]}}, False),
        ({"Authorization": {"Action": "deny", "Rules": [{}], "Ports": ["admin"]}}, True),
        ({"MutualTLS": {"Mode": "permissive", "Ports": {"80": "strict"}}}, True),
        ({"JWTProviders": ["corp"]}, True),
        ({"EnvoyExtensions": [{"Name": "builtin/lua"}]}, True),
        ({"EnvoyExtensions": [{"Name": "lictor/plugin"}]}, True),
        ({"EnvoyExtensions": [{"Name": "builtin/otel-access-logging"}]}, False),
        ({"Egress": {"OutboundPolicy": "registry-only"}}, False),
        ({"DefaultAction": "deny", "Selector": {"Labels": {"app": "Web", "tier": "front"}}}, True),
        ({"DefaultAction": "deny", "Selector": {"Labels": {"tier": "back"}}}, False),
        ({"DefaultAction": "deny", "Selector": {"Services": ["db"]}}, False),
        ({"DefaultAction": "deny", "Selector": {}}, False),
    ],
)
def test_a_policy_that_restricts_the_service_refuses_connections(fields: dict[str, Any], is_refused: bool) -> None:
    plan = plan_with(instances=instances(Meta={"tier": "front"}))
    assert take_rows(plan)[WEB]
    body = msgspec.json.encode({"Name": "closed", "Selector": {"Services": ["web"]}, **fields})
    plan.policies = [decode_json(WorkloadPolicyConfigEntry, body)]
    assert (take_rows(plan).get(WEB) == {}) is is_refused


def test_intentions_in_audit_mode_are_not_enforced() -> None:
    audited = {"Name": "web", "Sources": [{"Audit": True}]}
    assert not msgspec.convert(audited, Intentions).is_enforced
    assert msgspec.convert(audited | {"Sources": [{"Audit": True}, {}]}, Intentions).is_enforced
    assert msgspec.convert(audited | {"JWT": {"Providers": [{"Name": "corp"}]}}, Intentions).is_enforced
