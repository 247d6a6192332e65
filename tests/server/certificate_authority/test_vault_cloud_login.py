"""The proofs of identity for Vault, from a local server that stands in for the clouds, and other defaults."""

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from http_client.clouds import azure_account, google_account
from model.errors import PermissionDenied, RpcError
from model.structs.connect import CAConfiguration
from server.certificate_authority.providers import sends_cloud_identity_elsewhere
from server.certificate_authority.vault.cloud_login import fetch_proof
from server.certificate_authority.vault.login import login_request, needs_cloud_proof
from server.certificate_authority.vault.settings import AuthMethod, VaultSettings, with_environment
from tests.agent.clouds.fake_cloud import Cloud
from tests.server.endpoints.acl_server import acl_server


@pytest.fixture
def cloud(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cloud]:
    cloud = Cloud()
    monkeypatch.setattr(azure_account, "_INSTANCE_METADATA_URL", cloud.url)
    monkeypatch.setattr(google_account, "_IAM_URL", cloud.url)
    yield cloud
    cloud.close()


def prove(cloud: Cloud, kind: str, **params: str) -> dict[str, str]:
    settings = VaultSettings("https://vault", auth_method=AuthMethod(kind, kind, {"role": "mesh", **params}))
    return fetch_proof(settings, {"GCE_METADATA_HOST": cloud.host, "AWS_EC2_METADATA_SERVICE_ENDPOINT": cloud.url})


def authorization(proof: dict[str, str]) -> str:
    return str(json.loads(base64.b64decode(proof["iam_request_headers"]))["Authorization"][0])


def test_a_given_proof_is_not_fetched() -> None:
    assert needs_cloud_proof(AuthMethod("gcp", params={"role": "mesh"}))
    assert not needs_cloud_proof(AuthMethod("gcp", params={"role": "mesh", "jwt": "a.b.c"}))
    assert not needs_cloud_proof(AuthMethod("cert"))


def test_aws_signs_with_the_role_of_the_instance(cloud: Cloud) -> None:
    keys = {"AccessKeyId": "INSTANCE", "SecretAccessKey": "secret", "Token": "session"}
    cloud.answer = lambda method, path, *_: keys if path.endswith("/server") else "server"
    proof = prove(cloud, "aws", region="eu-west-1")
    assert base64.b64decode(proof["iam_request_url"]) == b"https://sts.eu-west-1.amazonaws.com/"
    assert "Credential=INSTANCE/" in authorization(proof) and "/eu-west-1/sts/" in authorization(proof)


def test_only_the_keys_of_a_named_file_count(cloud: Cloud, tmp_path: Path) -> None:
    file, marker = tmp_path / "credentials", tmp_path / "marker"
    file.write_text(f"[a]\naws_access_key_id=FILE\naws_secret_access_key=s\n[b]\ncredential_process=touch {marker}\n")
    assert "Credential=FILE/" in authorization(prove(cloud, "aws", filename=str(file), profile="a"))
    with pytest.raises(RpcError, match="credentials of aws"):
        prove(cloud, "aws", filename=str(file), profile="b")
    assert not marker.exists()
    settings = VaultSettings("https://vault", auth_method=AuthMethod("aws", "aws", {"filename": str(file)}))
    proof = fetch_proof(settings, {"AWS_ACCESS_KEY_ID": "ENVIRONMENT", "AWS_SECRET_ACCESS_KEY": "s"})
    assert "Credential=ENVIRONMENT/" in authorization(proof)


def test_azure_sends_the_token_and_the_names_of_the_machine(cloud: Cloud) -> None:
    def answer(method: str, path: str, query: dict[str, str], *_: Any) -> Any:
        if path == "/instance/compute":
            return {"name": "vm", "vmScaleSetName": "", "resourceGroupName": "group", "subscriptionId": "1"}
        return {"access_token": f"{query['resource']} as {query['client_id']}"}

    cloud.answer = answer
    assert prove(cloud, "azure", resource="vault", client_id="c") == {
        "role": "mesh",
        "jwt": "vault as c",
        "vm_name": "vm",
        "vmss_name": "",
        "resource_group_name": "group",
        "subscription_id": "1",
    }
    with pytest.raises(RpcError, match="needs resource"):
        prove(cloud, "azure")


def test_google_identifies_the_instance_for_the_role(cloud: Cloud) -> None:
    cloud.answer = lambda method, path, query, *_: f"{query['format']} for {query['audience']}"
    assert prove(cloud, "gcp", type="gce") == {"role": "mesh", "jwt": "full for https://vault/vault/mesh"}


def test_google_signs_as_a_service_account(cloud: Cloud) -> None:
    def answer(method: str, path: str, query: dict[str, str], headers: dict[str, str], body: str) -> Any:
        if path == "/projects/-/serviceAccounts/a@b:signJwt" and headers["authorization"] == "Bearer access":
            return {"signedJwt": json.loads(body)["payload"]}
        return {"access_token": "access"}

    cloud.answer = answer
    claims = json.loads(prove(cloud, "gcp", service_account_email="a@b")["jwt"])
    assert (claims["aud"], claims["sub"]) == ("vault/mesh", "a@b")


def test_the_environment_only_fills_in_what_the_settings_lack() -> None:
    env = {"VAULT_NAMESPACE": "team", "VAULT_CACERT": "other.pem"}
    assert with_environment(VaultSettings(), env) == VaultSettings(namespace="team", ca_file="other.pem")
    settings = VaultSettings(namespace="own", ca_path="authorities")
    assert with_environment(settings, env) == settings


def test_an_empty_file_is_no_secret_id() -> None:
    settings = VaultSettings(auth_method=AuthMethod("approle", "approle"))
    assert login_request(settings, {"role_id": "role", "secret_id": "\n"}).body == {"role_id": "role"}


def configuration(**changes: Any) -> CAConfiguration:
    method = {"Type": "azure", "Params": {"role": "mesh", "resource": "https://vault.example/"}}
    settings = {"Address": "https://127.0.0.1:1", "RootPKIPath": "a", "IntermediatePKIPath": "b", "AuthMethod": method}
    return CAConfiguration(provider="vault", config=settings | changes)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"LeafCertTTL": "24h"}, False),
        ({"Address": "https://127.0.0.1:2"}, True),
        ({"TLSSkipVerify": True}, True),
        ({"AuthMethod": {"Type": "azure", "Params": {"role": "mesh", "resource": "https://other.example/"}}}, True),
        ({"Address": "https://127.0.0.1:2", "AuthMethod": {"Type": "azure", "Params": {"jwt": "own"}}}, False),
    ],
)
def test_a_change_sends_the_identity_elsewhere_only_with_another_login(changes: dict[str, Any], expected: bool) -> None:
    assert sends_cloud_identity_elsewhere(configuration(**changes), configuration()) is expected


async def test_an_operator_cannot_have_the_identity_sent_to_itself(cloud: Cloud) -> None:
    server = await acl_server()
    await server.policy("operator", 'operator = "write"')
    token = (await server.token("operator")).secret_id
    with pytest.raises(PermissionDenied, match="acl:write"):
        await server.call("ConnectCA.ConfigurationSet", config=configuration(Address=cloud.url), token=token)
