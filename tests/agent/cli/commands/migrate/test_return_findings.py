"""`migrate check -back` lists what Consul 1.16 would lose of a snapshot."""

import io
import json
from pathlib import Path
from typing import Any

import pytest

from agent.cli.run import run
from model.commands import CommandType
from model.compat.consul_support import OUTAGE, RESTRICTION, find_unsupported
from model.go.time import GoTime
from model.parsers.config_entry_input import parse_entry
from model.structs.acl import ACLRole, ACLRoleBatchSetRequest, ACLTemplatedPolicy, ACLToken, ACLTokenBatchSetRequest
from model.structs.catalog import NodeService, ServicePort
from model.structs.config_rpc import ConfigEntryRequest
from model.structs.queries import PreparedQuery, QueryTemplateOptions, ServiceQuery
from server.snapshot_archive import ArchiveMeta, write_archive
from tests.server.state.helpers import Machine

LIMIT = {"Kind": "rate-limit", "Name": "busy", "config": {"ReadRate": 1}}
LISTENER = {"Name": "web", "Port": 8080, "Protocol": "grpc", "Default": {"JWT": {"Providers": [{"Name": "okta"}]}}}


def machine_with(*entries: dict[str, Any]) -> Machine:
    machine = Machine()
    for entry in entries:
        machine.apply(CommandType.CONFIG_ENTRY, ConfigEntryRequest("upsert", "dc1", parse_entry(entry), 100))
    return machine


@pytest.fixture
def check(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Any:
    def check_records(write: Any) -> tuple[int, set[tuple[str, str, str]]]:
        archive = io.BytesIO()
        write_archive(archive, ArchiveMeta(1, 1, 0), write)
        (tmp_path / "back.snap").write_bytes(archive.getvalue())
        code = run(["migrate", "check", "-format=json", f"-snapshot={tmp_path / 'back.snap'}"])
        return code, {
            (row["Level"], row["Subject"], row["Text"]) for row in json.loads(capsys.readouterr().out)["Findings"]
        }

    return check_records


def test_lost_restrictions_must_be_changed_first(check: Any) -> None:
    machine = machine_with(
        {"Kind": "api-gateway", "Name": "edge", "Listeners": [LISTENER]},
        {
            "Kind": "service-defaults",
            "Name": "api",
            "EnvoyExtensions": [{"Name": "lictor/jwt"}, {"Name": "builtin/lua"}],
        },
    )
    assert check(machine.fsm.export_archive()) == (
        2,
        {
            ("must-change", "api-gateway/edge", "Consul drops Listeners[0].Default"),
            ("must-change", "api-gateway/edge", 'Consul does not support Listeners[0].Protocol "grpc"'),
            ("must-change", "service-defaults/api", 'Consul does not support EnvoyExtensions[0].Name "lictor/jwt"'),
        },
    )


def test_other_losses_are_listed_and_do_not_prevent_the_return(check: Any) -> None:
    machine, dns = machine_with(LIMIT), [ACLTemplatedPolicy(template_name="builtin/dns")]
    token = ACLToken(accessor_id="t", secret_id="secret", templated_policies=dns)
    machine.apply(CommandType.ACL_TOKEN, ACLTokenBatchSetRequest(tokens=[token]))
    machine.apply(
        CommandType.ACL_ROLE, ACLRoleBatchSetRequest(roles=[ACLRole(id="r", name="dns", templated_policies=dns)])
    )
    machine.kv("set", "brief", b"1", expiration_time=GoTime(2_000_000_000))
    machine.kv("set", "lasting", b"1")
    machine.register("n1", NodeService(id="web1", service="web", ports=[ServicePort("http", 80, True)]))
    assert check(machine.fsm.export_archive()) == (
        0,
        {
            ("differs", "rate-limit/busy", "Consul does not support this kind of entry, so it has no effect there"),
            ("differs", "token t", "Consul drops TemplatedPolicies"),
            ("differs", "role dns", "Consul drops TemplatedPolicies"),
            ("differs", "key brief", "Consul drops ExpirationTime"),
            ("differs", "service web1 on n1", "Consul drops Ports"),
        },
    )


def test_an_archive_of_an_earlier_release_that_would_crash_consul_is_rejected(check: Any) -> None:
    findings = {("must-change", "rate-limit/busy", "this kind of entry crashes Consul")}
    assert check(machine_with(LIMIT).fsm.export()) == (2, findings)


def test_damaged_records_are_reported_as_not_checked(check: Any) -> None:
    code, [(level, subject, _)] = check(lambda target: target.write(b"\x80\x16\xa1x"))
    assert (code, level, subject) == (1, "unknown", "snapshot")


@pytest.mark.parametrize(
    ("fields", "code", "text"),
    [
        (
            {"Kind": "service-intentions", "Sources": [{"Name": "web", "Action": "deny"}]},
            2,
            "allow what lictor refuses",
        ),
        ({"Kind": "service-defaults"}, 0, "do not restrict access"),
    ],
)
def test_entries_that_differ_in_case_are_listed(check: Any, fields: dict[str, Any], code: int, text: str) -> None:
    machine = machine_with(*({**fields, "Name": name} for name in ("db", "DB", "other")))
    exit_code, [(_, subject, finding)] = check(machine.fsm.export_archive())
    assert exit_code == code and subject == "{Kind}/DB and {Kind}/db".format(**fields) and finding.endswith(text)


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"Authorization": {"Action": "deny", "Rules": [{}]}}, 2),
        ({"Authorization": {"Action": "allow"}}, 2),
        ({"Authorization": {"Action": "deny", "DryRun": True}}, 0),
        ({"Authorization": {"Action": "audit"}}, 0),
        ({"DefaultAction": "deny"}, 2),
        ({"DefaultAction": "allow"}, 2),
        ({"JWTProviders": ["okta"]}, 2),
        ({"MutualTLS": {"Ports": {"80": "strict"}}}, 2),
        ({"Egress": {"OutboundPolicy": "registry-only"}}, 2),
        ({"EnvoyExtensions": [{"Name": "builtin/ext-authz"}]}, 2),
        ({"EnvoyExtensions": [{"Name": "lictor/tracing"}]}, 0),
    ],
)
def test_policies_that_decide_about_calls_prevent_the_return(check: Any, fields: dict[str, Any], code: int) -> None:
    machine = machine_with({"Kind": "workload-policy", "Name": "p", **fields})
    exit_code, [(_, subject, _)] = check(machine.fsm.export_archive())
    assert (exit_code, subject) == (code, "workload-policy/p")


@pytest.mark.parametrize(
    ("kind", "fields", "loss"),
    [
        ("service-resolver", {"Failover": {"*": {"SamenessGroup": "eu"}}}, OUTAGE),
        ("service-resolver", {"Redirect": {"SamenessGroup": "eu"}}, OUTAGE),
        ("exported-services", {"Services": [{"Name": "web", "Consumers": [{"SamenessGroup": "eu"}]}]}, OUTAGE),
        ("api-gateway", {"Listeners": [{"TLS": {"Certificates": [{"Kind": "file-system-certificate"}]}}]}, OUTAGE),
        ("service-intentions", {"Sources": [{"Name": "*", "Action": "deny", "Audit": True}]}, OUTAGE),
        ("service-intentions", {"Sources": [{"Name": "*", "Action": "allow", "Audit": True}]}, RESTRICTION),
    ],
)
def test_outages_are_distinguished_from_lost_restrictions(kind: str, fields: dict[str, Any], loss: Any) -> None:
    assert [item.loss for item in find_unsupported(parse_entry({"Kind": kind, "Name": "web", **fields}))] == [loss]


def test_a_query_for_a_sameness_group_prevents_the_return(check: Any) -> None:
    machine = Machine()
    machine.store.queries.rows.put(PreparedQuery(id="1", name="near", service=ServiceQuery(sameness_group="eu")))
    finding = "must-change", "prepared query 1 near", 'Consul does not support Service.SamenessGroup "eu"'
    assert check(machine.fsm.export_archive()) == (2, {finding})


def test_metadata_with_too_many_bytes_prevents_the_return(check: Any) -> None:
    machine = Machine()
    for length in (256, 257):
        machine.register("n1", NodeService(id=f"web{length}", service="web", meta={"note": "é" * length}))
    text = "its Meta crashes Consul: the value of 'note' has more than 512 bytes"
    assert check(machine.fsm.export_archive()) == (2, {("must-change", "service web257 on n1", text)})


@pytest.mark.parametrize(
    ("pattern", "code"),
    [("(?<name>.*)", 2), ("(?P<né>.*)", 2), (r"a\C", 2), ("(?P<name>é)", 0), (r"a\\C", 0), (r"\(?<a>", 0)],
)
def test_a_template_that_consul_cannot_compile_prevents_the_return(check: Any, pattern: str, code: int) -> None:
    machine, template = Machine(), QueryTemplateOptions(type="name_prefix_match", regexp=pattern)
    machine.store.queries.rows.put(PreparedQuery(id="1", name="geo", template=template))
    assert check(machine.fsm.export_archive())[0] == code


def test_a_template_that_cannot_be_rendered_prevents_the_return(check: Any) -> None:
    machine, template = Machine(), QueryTemplateOptions(type="name_prefix_match")
    machine.store.queries.rows.put(PreparedQuery(id="1", template=template, service=ServiceQuery(service="$$${other}")))
    code, [(_, subject, text)] = check(machine.fsm.export_archive())
    assert (code, subject) == (2, "prepared query 1") and text.startswith("crashes Consul")
