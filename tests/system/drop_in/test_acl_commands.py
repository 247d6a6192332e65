"""`acl`, `login` and `logout`: the forms of their values, and what an update keeps."""

import json

import pytest

from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.system.drop_in.lab import acl_settings


@pytest.fixture(scope="module")
def server(shared_lab):
    server = shared_lab.start_server(acl=acl_settings())
    config = {"JWTValidationPubKeys": [pem(rsa_key())], "BoundAudiences": ["consul"], "ClaimMappings": {"sub": "name"}}
    server.put("acl/auth-method", {"Name": "jobs", "Type": "jwt", "Config": config})
    server.put("acl/binding-rule", {"AuthMethod": "jobs", "BindType": "service", "BindName": "job"})
    return server


def run_acl(server, *words):
    result = server.cli("acl", *words, "-format=json")
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def test_the_name_of_the_read_only_policy_is_an_id(server):
    token = run_acl(server, "token", "create", "-policy-id=builtin/global-read-only")
    assert [policy["Name"] for policy in token["Policies"]] == ["builtin/global-read-only"]


def test_an_empty_list_prints_nothing(server):
    result = server.cli("acl", "role", "list")
    assert (result.returncode, result.stdout) == (0, "")


def test_an_agents_token_is_read_from_a_file(server, tmp_path):
    secret = server.create_token('key "a" { policy = "read" }')
    (tmp_path / "token").write_text(secret)
    assert server.cli("acl", "set-agent-token", "default", f"@{tmp_path}/token").returncode == 0
    assert server.get("acl/token/self", token="")["SecretID"] == secret
    server.put("agent/token/default", {"Token": ""})


@pytest.mark.parametrize(("flag", "selector"), [("-description=new", "value.name == a"), ("-no-merge", "")])
def test_a_selector_is_only_removed_on_request(server, flag, selector):
    fields = {"AuthMethod": "jobs", "BindType": "service", "BindName": "a", "Selector": "value.name == a"}
    rule = server.put("acl/binding-rule", fields)
    rule = run_acl(server, "binding-rule", "update", f"-id={rule['ID']}", "-bind-name=b", flag)
    assert (rule["Selector"], rule["BindType"]) == (selector, "service")


def test_an_empty_selector_does_not_widen_a_rule(lictor_only, server):
    fields = {"AuthMethod": "jobs", "BindType": "service", "BindName": "a", "Selector": "value.name == a"}
    rule = server.put("acl/binding-rule", fields)
    result = server.cli("acl", "binding-rule", "update", f"-id={rule['ID']}", "-selector=")
    assert result.returncode == 0 and "-no-merge" in result.stderr
    assert server.get(f"acl/binding-rule/{rule['ID']}")["Selector"] == "value.name == a"


def test_a_login_creates_the_token_file_that_it_is_given(server, tmp_path):
    bearer, sink = tmp_path / "bearer", tmp_path / "new" / "token"
    bearer.write_text(sign(usual()))
    flags = (f"-bearer-token-file={bearer}", f"-token-sink-file={sink}", f"-token-file={sink}", "-token=expired")
    result = server.cli("login", "-method=jobs", "-type=k8s", *flags, CONSUL_HTTP_TOKEN="")
    assert result.returncode == 0, result.stderr
    assert server.get("acl/token/self", token=sink.read_text())["AuthMethod"] == "jobs"
    assert server.cli("logout", "-datacenter=dc1", "-stale", f"-token-file={sink}").returncode == 0
    assert server.send("GET", "acl/token/self", token=sink.read_text()).status == 403


def test_an_expanded_token_names_its_empty_defaults(server):
    token = run_acl(server, "token", "read", "-accessor-id=anonymous", "-expanded")
    assert (token["NamespaceDefaultPolicyIDs"], token["NamespaceDefaultRoleIDs"]) == (None, None)


def test_nested_fields_and_rules_are_printed_like_consuls(server):
    server.put("acl/policy", {"Name": "spaced", "Rules": '\nacl = "read"\n'})
    token = run_acl(server, "token", "create", "-policy-name=spaced", "-service-identity=web:dc2,dc1")
    assert list(token["ServiceIdentities"][0].items()) == [("ServiceName", "web"), ("Datacenters", ["dc1", "dc2"])]
    read = ("token", "read", f"-accessor-id={token['AccessorID']}", "-expanded")
    assert run_acl(server, *read)["ExpandedPolicies"][0]["Datacenters"] is None
    assert 'Rules:\n\t\t\t\n\t\t\tacl = "read"\n\t\t\t\n' in server.cli("acl", *read).stdout
    config = run_acl(server, "auth-method", "read", "-name=jobs")["Config"]
    assert list(config) == sorted(config)


def test_the_version_in_a_snapshot_name_needs_no_right_for_the_agent(server, tmp_path):
    token = server.create_token('acl = "write" operator = "read"')
    server.until(lambda: server.get("operator/autopilot/health"))
    server.cli("snapshot", "save", f"-token={token}", "-append-filename=version", str(tmp_path / "a.snap"))
    assert (tmp_path / "a-1.16.4.snap").exists()
