"""What an agent accepts at /v1/agent, and what it says there about itself and its services."""

import json

import pytest

from tests.system.drop_in.lab import MANAGEMENT_TOKEN, acl_settings


@pytest.fixture(scope="module")
def agent(shared_lab):
    services = [
        {"name": "misspelled", "check": {"ttl": "1h", "status": "Critical"}},
        {"name": "impatient", "check": {"ttl": "1h", "failures_before_critical": -1}},
    ]
    return shared_lab.start_server(acl=acl_settings(), enable_script_checks=True, services=services)


def test_a_check_with_an_unknown_status_is_not_healthy(agent):
    for path in ("id", "name"):
        assert agent.send("GET", f"agent/health/service/{path}/misspelled").status == 503


def test_an_unknown_status_is_listed(lictor_only, agent):
    assert "Critical" in agent.cli("services", "list").stdout


def test_a_threshold_in_a_file_may_be_negative(agent):
    assert "service:impatient" in agent.get("agent/checks")


@pytest.mark.parametrize("path", ["agent/service/missing", "agent/health/service/id/missing"])
def test_an_unknown_token_does_not_learn_which_services_exist(agent, path):
    assert [agent.send("GET", path, token=token).status for token in ("unknown", "")] == [403, 404]


@pytest.mark.parametrize(
    ("logs", "expected"), [({}, "2ecbfb884bbdfbd7"), ({"Enabled": True, "Type": "stderr"}, "26900051b4cff654")]
)
def test_the_hash_of_a_proxy_covers_its_access_logs(agent, logs, expected):
    proxy = {"DestinationServiceName": "d", "AccessLogs": logs}
    agent.put("agent/service/register", {"Name": "s", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy})
    assert agent.get("agent/service/s")["ContentHash"] == expected


def test_a_sidecar_needs_no_passing_weight(agent):
    sidecar = {"Weights": {"Warning": 3}, "Check": {"TTL": "1h"}}
    agent.put("agent/service/register", {"Name": "light", "Connect": {"SidecarService": sidecar}})
    assert agent.get("agent/service/light-sidecar-proxy")["Weights"] == {"Passing": 1, "Warning": 3}


def test_an_empty_list_does_not_erase_another_spelling(agent):
    check = {"Args": ["true"], "ScriptArgs": [], "Interval": "1h"}
    agent.put("agent/service/register", {"Name": "scripted", "Check": check})
    assert agent.get("agent/checks")["service:scripted"]["Type"] == "script"


def test_the_catalog_shows_a_ttl_in_nanoseconds(agent):
    check = {"Name": "beat", "Definition": {"TTL": "2s", "Timeout": "1s"}}
    agent.put("catalog/register", {"Node": "external", "Address": "127.0.0.1", "Check": check})
    assert agent.get("health/node/external")[0]["Definition"] == {"TTL": 2_000_000_000, "Timeout": "1s"}


def test_deregistering_skips_a_nameless_service(agent, tmp_path):
    agent.put("agent/service/register", {"Name": "named"})
    file = tmp_path / "services.json"
    file.write_text(json.dumps({"services": [{"port": 1}, {"name": "named"}]}))
    result = agent.cli("services", "deregister", str(file))
    assert (result.returncode, result.stdout) == (0, "Deregistered service: named\n")


def test_maint_quotes_an_id(agent):
    agent.put("agent/service/register", {"Name": "quoted", "ID": 'a"b'})
    assert agent.cli("maint", "-enable", '-service=a"b').stdout.endswith(' "a\\"b"\n')


def test_a_server_reports_its_raft_protocol(agent):
    assert agent.get("agent/self")["Stats"]["raft"]["protocol_version"] == "3"


def test_a_client_reports_acls_only_to_its_newer_recovery_token(lab, agent, tmp_path):
    stored = {"agent": MANAGEMENT_TOKEN, "agent_recovery": "new", "agent_master": "old"}
    (tmp_path / "acl-tokens.json").write_text(json.dumps(stored))
    acl = acl_settings(enable_token_persistence=True)
    client = lab.start_client(agent, node_name="client", data_dir=str(tmp_path), acl=acl)
    assert client.get("agent/self", token="new")["Stats"]["consul"]["acl"] == "enabled"
    assert client.send("GET", "agent/self", token="old").status == 403
