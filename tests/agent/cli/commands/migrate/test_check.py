"""`migrate check`: findings in Consul's responses."""

from pathlib import Path
from typing import Any

import pytest

from agent.cli.commands.migrate import findings as migration_findings
from agent.cli.commands.migrate.findings import DIFFERS, MUST, UNKNOWN, Finding
from agent.cli.commands.migrate.manifests import are_manifests, read_manifests


def agent_self(version: str = "1.16.4", **settings: Any) -> dict[str, Any]:
    return {"Config": {"Version": version}, "DebugConfig": {"AutoConfig": {"Enabled": False}, **settings}}


def found(findings: Any) -> list[tuple[str, str]]:
    return [(one.level, one.subject) for one in findings]


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (agent_self(), []),
        (agent_self("1.10.0"), []),
        (agent_self("1.9.17"), [(MUST, "version")]),
        (agent_self("1.17.0"), [(MUST, "version")]),
        (agent_self("2.0.0"), [(MUST, "version")]),
        (agent_self(VersionMetadata="ent"), [(MUST, "version")]),
        (agent_self(SegmentName="alpha"), []),
        (agent_self(ConnectMeshGatewayWANFederationEnabled=True), []),
        ({"Config": {"Version": "1.16.4"}}, [(UNKNOWN, "configuration")]),
    ],
)
def test_an_agents_self_description_is_checked(answer: dict[str, Any], expected: list[tuple[str, str]]) -> None:
    assert found(migration_findings.check_agent(answer)) == expected


def test_the_cluster_state_is_checked() -> None:
    assert found(migration_findings.check_ca({"Provider": "consul"})) == []
    assert found(migration_findings.check_ca({"Provider": "vault", "Config": {"AuthMethod": None}})) == []
    assert found(migration_findings.check_ca({"Provider": "aws-pca"})) == [(MUST, "connect.ca_provider")]
    ignored = {"Provider": "consul", "Config": {"leaf_cert_ttl": "1h", "LeafCertTTL": "2h", "cluster_id": "a"}}
    assert found(migration_findings.check_ca(ignored)) == [(DIFFERS, "connect.ca_config.leaf_cert_ttl")]
    at_socket = {"Provider": "vault", "Config": {"Address": "unix:///run/vault.sock"}}
    assert found(migration_findings.check_ca(at_socket)) == [(MUST, "connect.ca_config.address")]
    in_alicloud = {"Provider": "vault", "Config": {"auth_method": {"type": "alicloud"}}}
    assert found(migration_findings.check_ca(in_alicloud)) == [(MUST, "connect.ca_config.auth_method")]
    assert found(
        migration_findings.check_auth_methods([{"Name": "a", "Type": "jwt"}, {"Name": "b", "Type": "saml"}])
    ) == [(MUST, "auth method b")]
    assert found(migration_findings.check_health_checks([{"CheckID": "u", "Type": "udp"}])) == [(DIFFERS, "check u")]
    assert found(migration_findings.check_policy({"Name": "p", "Rules": '{"key": {"a": {"policy": "read"},}}'})) == []
    assert found(migration_findings.check_policy({"Name": "p", "Rules": '{"key": {"a"'})) == [(MUST, "policy p")]
    servers = [
        {"Name": name, "Status": 1, "Tags": {"role": "consul", "build": f"{build}:", "raft_vsn": raft}}
        for name, build, raft in (("a", "1.16.4", "3"), ("b", "1.15.0", "2"))
    ]
    assert found(migration_findings.check_members(servers)) == [(DIFFERS, "servers"), (MUST, "raft_protocol")]


def test_entries_that_lictor_would_refuse_are_named_with_the_reason() -> None:
    assert not list(
        migration_findings.check_entry(
            {"Kind": "service-defaults", "Name": "web", "Protocol": "http", "CreateIndex": 7}
        )
    )
    [refused] = migration_findings.check_entry({"Kind": "control-plane-request-limit", "Name": "all"})
    assert refused.subject == "control-plane-request-limit/all"
    assert "invalid config entry kind" in refused.text


def test_the_hash_that_a_bound_gateway_has_after_a_snapshot_is_no_obstacle() -> None:
    assert not list(migration_findings.check_entry({"Kind": "bound-api-gateway", "Name": "edge", "Hash": 7}))


def test_an_extension_that_may_be_skipped_is_named() -> None:
    lua = {"Name": "builtin/lua", "EnvoyVersion": "~> 1.26.0", "Arguments": {"Listener": "inbound", "Script": "--"}}
    [finding] = migration_findings.check_entry({"Kind": "service-defaults", "Name": "web", "EnvoyExtensions": [lua]})
    assert (finding.level, "builtin/lua" in finding.text) == (DIFFERS, True)


def test_the_exit_code_shows_whether_migration_is_blocked() -> None:
    assert migration_findings.exit_code([]) == migration_findings.exit_code([Finding(DIFFERS, "", "")]) == 0
    assert migration_findings.exit_code([Finding(UNKNOWN, "", "")]) == 1
    assert migration_findings.exit_code([Finding(UNKNOWN, "", ""), Finding(MUST, "", "")]) == 2


def test_the_suffix_of_manifests_may_be_in_upper_case(tmp_path: Path) -> None:
    (file := tmp_path / "SHOP.YAML").write_text("{apiVersion: v1, kind: Namespace, metadata: {name: shop}}")
    for name in map(str, (file, tmp_path)):
        assert are_manifests([name]) and len(read_manifests([name])[0]) == 1
