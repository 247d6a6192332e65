"""The API for tokens and their links, also in a datacenter that does not replicate them."""

import re
import signal
import uuid

import pytest

from tests.system.drop_in.lab import MANAGEMENT_TOKEN, acl_settings

ACL = acl_settings({"replication": MANAGEMENT_TOKEN})


@pytest.fixture(scope="module")
def primary(shared_lab):
    return shared_lab.start_server(acl=ACL, primary_datacenter="dc1")


@pytest.fixture(scope="module")
def secondary(shared_lab, primary):
    wan = [primary.address("serf_wan")]
    return shared_lab.start_server(acl=ACL, datacenter="dc2", primary_datacenter="dc1", retry_join_wan=wan)


@pytest.mark.parametrize("spell", [str.lower, str.upper])
def test_an_accessor_ignores_case(primary, spell):
    accessor = spell(str(uuid.uuid4()))
    path = f"acl/token/{accessor.swapcase()}"
    primary.put("acl/token", {"AccessorID": accessor})
    assert primary.get(path)["AccessorID"] == accessor
    assert primary.send("PUT", "acl/token", {"AccessorID": accessor.swapcase()}).status == 500
    primary.cli("acl", "token", "update", f"-accessor-id={accessor.swapcase()}", "-description=new")
    assert primary.get(f"acl/token/{accessor}")["Description"] == "new"
    primary.call("DELETE", path)
    assert primary.send("GET", f"acl/token/{accessor}").status == 403


@pytest.mark.parametrize(("kind", "plural"), [("policy", "policies"), ("role", "roles")])
def test_links_and_lists_ignore_case(primary, kind, plural):
    linked_id, _ = (primary.put(f"acl/{kind}", {"Name": name})["ID"].upper() for name in ("Y", "x"))
    assert [row["Name"] for row in primary.get(f"acl/{plural}")][-2:] == ["x", "Y"]
    primary.put("acl/token", {plural.title(): [{"ID": linked_id}], "ServiceIdentities": [{"ServiceName": kind}]})
    for query in (f"{kind}={linked_id}", f"servicename={kind.upper()}"):
        assert len(primary.get(f"acl/tokens?{query}")) == 1
    primary.put(f"acl/{kind}/{linked_id}", {"Name": "z"})
    assert primary.get(f"acl/{kind}/{linked_id.lower()}")["Name"] == "z"
    assert primary.call("DELETE", f"acl/{kind}/{linked_id}")


def test_an_access_level_ignores_case(primary):
    question = {"Resource": "acl", "Access": "Write"}
    assert primary.call("POST", "internal/acl/authorize", [question]) == [question | {"Allow": True}]


@pytest.mark.parametrize(
    ("end", "status"),
    [("2099-01-01T02:00:00+02:00", 200), ("0001-01-01T00:00:00Z", 200), ("2099-01-01T02:00:00Z", 500)],
)
def test_an_update_may_spell_the_expiration_time_differently(primary, end, status):
    path = "acl/token/" + primary.put("acl/token", {"ExpirationTime": "2099-01-01T00:00:00Z"})["AccessorID"]
    assert primary.send("PUT", path, {"ExpirationTime": end}).status == status
    assert primary.get(path)["ExpirationTime"].startswith("2099")


def test_the_anonymous_token_can_be_cloned(primary):
    assert primary.put("acl/token/00000000-0000-0000-0000-000000000002/clone", {})["SecretID"] != "anonymous"


@pytest.mark.parametrize("secret", [MANAGEMENT_TOKEN, "invalid"])
def test_a_second_bootstrap_is_refused_whatever_its_secret(primary, secret):
    response = primary.send("PUT", "acl/bootstrap", {"BootstrapSecret": secret}, token="")
    assert response.status == 403 and "no longer allowed" in response.text


def test_the_reset_index_may_have_been_appended_twice(primary):
    index = re.search(r"reset index: (\d+)", primary.send("PUT", "acl/bootstrap", token="").text)[1]
    (primary.folder / "data/acl-bootstrap-reset").write_text(f"{index}\n" * 2)
    assert primary.put("acl/bootstrap", token="")["SecretID"]


def test_a_refusal_says_that_no_server_could_resolve_the_token(lab):
    server = lab.start_server(acl=acl_settings())
    client = lab.start_client(server, acl=acl_settings(down_policy="deny"))
    server.stop(signal.SIGKILL)
    assert "AccessorID 'primary-dc-down'" in client.send("GET", "agent/self", token=str(uuid.uuid4())).text


@pytest.mark.parametrize(("is_local", "status"), [(False, 404), (True, 403)])
def test_a_local_token_of_the_primary_is_not_valid_elsewhere(primary, secondary, is_local, status):
    secret = primary.put("acl/token", {"Local": is_local, "Policies": [{"Name": "global-management"}]})["SecretID"]
    assert secondary.send("GET", "kv/none", token=secret).status == status
    assert secondary.send("GET", "kv/none?dc=dc1", token=secret).status == 404


def test_tokens_that_are_not_replicated_are_read_in_the_primary(secondary):
    token = secondary.put("acl/token", {})
    assert secondary.get(f"acl/token/{token['AccessorID']}") == token
    assert secondary.get("acl/token/self", token=token["SecretID"]) == token
    assert token in secondary.get("acl/tokens")


def test_local_tokens_need_no_replication(lictor_only, secondary):
    token = secondary.put("acl/token", {"Local": True})
    path = f"acl/token/{token['AccessorID'].upper()}"
    assert secondary.get(path) == secondary.get("acl/token/self", token=token["SecretID"]) == token
    assert secondary.get("acl/tokens") == [token]
    secondary.call("DELETE", path)


def test_a_client_agent_resolves_tokens_that_are_not_replicated(shared_lab, primary, secondary):
    client = shared_lab.start_client(secondary, acl=ACL, primary_datacenter="dc1")
    for is_local, status in ((False, 200), (True, 403)):
        token = primary.put("acl/token", {"Local": is_local, "Policies": [{"Name": "global-management"}]})
        assert client.send("GET", "agent/self", token=token["SecretID"]).status == status


@pytest.mark.parametrize(("own", "inherited", "is_allowed"), [(["dc1"], ["dc2"], True), (["dc2"], None, False)])
def test_a_repeated_identity_applies_in_the_named_datacenters(primary, own, inherited, is_allowed):
    def grant(datacenters):
        return {"ServiceIdentities": [{"ServiceName": "web", "Datacenters": datacenters}]}

    role = primary.put("acl/role", {"Name": str(uuid.uuid4()), **grant(inherited)})
    secret = primary.put("acl/token", {"Roles": [{"ID": role["ID"]}], **grant(own)})["SecretID"]
    question = {"Resource": "service", "Access": "write", "Segment": "web"}
    assert primary.call("POST", "internal/acl/authorize", [question], secret)[0]["Allow"] is is_allowed


def test_a_local_token_is_anonymous_in_other_datacenters(primary, secondary):
    secret = primary.put("acl/token", {"Local": True, "Policies": [{"Name": "global-management"}]})["SecretID"]
    assert primary.get("catalog/nodes?dc=dc2") != []
    assert primary.get("catalog/nodes?dc=dc2", token=secret) == []


def test_an_empty_lifetime_is_refused(primary):
    assert primary.send("PUT", "acl/token", {"ExpirationTTL": ""}).status == 400


def test_an_expiration_time_may_have_a_decimal_comma(primary):
    token = primary.put("acl/token", {"ExpirationTime": "2100-01-01T00:00:00,500000000+02:00"})
    assert token["ExpirationTime"] == "2100-01-01T00:00:00.5+02:00"
