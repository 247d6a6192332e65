"""Credentials are found where the clouds' own tools find them; local stand-ins answer as the clouds do."""

import json
import resource
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import pytest

from agent.clouds import aws
from agent.clouds.auto_join import find_addresses
from http_client.clouds import api_requests, aws_account, google_account
from http_client.clouds.aws_account import find_credentials
from http_client.clouds.errors import CloudError
from model.aws.regions import is_region, region_domain
from tests.agent.clouds.fake_cloud import Cloud

KEYS = {"AccessKeyId": "ASIAHERE", "SecretAccessKey": "s", "Token": "t"}


@pytest.fixture
def cloud() -> Iterator[Cloud]:
    made = Cloud()
    yield made
    made.close()


@pytest.fixture
def home(tmp_path: Path) -> Path:
    (tmp_path / ".aws").mkdir()
    return tmp_path


def machine(method: str, path: str, *_: Any) -> Any:
    """The metadata service of an instance that has a role."""
    if path.endswith("security-credentials/"):
        return "role"
    return {**KEYS, "AccessKeyId": "ASIAMACHINE"} if path.endswith("/role") else None


def test_an_eks_pod_presents_its_token_file(cloud: Cloud, home: Path) -> None:
    cloud.answer = lambda method, path, query, headers, body: (
        KEYS if headers.get("authorization") == "the-pods-token" else None
    )
    (home / "token").write_text("the-pods-token\n")
    env = {
        "HOME": str(home),
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{cloud.url}/v1/credentials",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": str(home / "token"),
    }
    assert find_credentials(env, "").key == "ASIAHERE"
    assert api_requests.is_local_url("http://[fd00:ec2::23]/v1/credentials")


def test_a_profile_can_assume_a_role(cloud: Cloud, home: Path) -> None:
    def sts(method: str, path: str, query: Any, headers: dict[str, str], body: str) -> str | None:
        asked = {name: values[0] for name, values in parse_qs(body).items()}
        if "Credential=AKIABASE/" not in headers["authorization"] or asked["RoleArn"] != "arn:aws:iam::1:role/join":
            return None
        assert asked["Action"] == "AssumeRole" and asked["ExternalId"] == "x"
        parts = {"AccessKeyId": "ASIAROLE", "SecretAccessKey": "s", "SessionToken": "t"}
        return "".join(f"<{name}>{value}</{name}>" for name, value in parts.items())

    cloud.answer = sts
    (home / ".aws/config").write_text(
        "[profile join]\nregion = eu-west-1\n"
        "role_arn = arn:aws:iam::1:role/join\nsource_profile = base\nexternal_id = x\n"
    )
    (home / ".aws/credentials").write_text("[base]\naws_access_key_id = AKIABASE\naws_secret_access_key = s\n")
    env = {"HOME": str(home), "AWS_PROFILE": "join"}
    assert find_credentials(env, cloud.url + "/").key == "ASIAROLE"
    assert aws_account.find_region(env) == "eu-west-1"


def test_a_profile_can_hold_static_keys_or_a_credential_process(home: Path) -> None:
    config, env = home / ".aws/config", {"HOME": str(home), "AWS_EC2_METADATA_DISABLED": "true"}
    config.write_text("[default]\naws_access_key_id = AKIACONFIG\naws_secret_access_key = s\n")
    assert find_credentials(env, "").key == "AKIACONFIG"
    output = {"Version": 1, "AccessKeyId": "ASIAHERE", "SecretAccessKey": "s", "SessionToken": "session"}
    (home / "said.json").write_text(json.dumps(output))
    program = f"{sys.executable} -c 'print(open(\"{home}/said.json\").read())'"
    config.write_text(f"[default]\ncredential_process = {program}\n")
    assert find_credentials(env, "") == ("ASIAHERE", "s", "session")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("role_arn = a", "source_profile or credential_source"),
        ("role_arn = a\nsource_profile = me", "source_profile or credential_source"),
        ("role_arn = a\nsource_profile = b\nmfa_serial = c", "MFA code"),
        ("sso_session = a", "needs an interactive login"),
        ("credential_process = /nowhere", "credential_process failed"),
        ("credential_process = false", "exit status 1"),
    ],
)
def test_a_named_identity_never_falls_back_to_another(cloud: Cloud, home: Path, text: str, reason: str) -> None:
    cloud.answer = machine
    (home / ".aws/config").write_text(f"[profile me]\n{text}\n")
    env = {"HOME": str(home), "AWS_PROFILE": "me", "AWS_EC2_METADATA_SERVICE_ENDPOINT": cloud.url}
    with pytest.raises(CloudError, match=reason):
        find_credentials(env, "")
    with pytest.raises(CloudError, match="have no profile 'you'"):
        find_credentials({**env, "AWS_PROFILE": "you"}, "")


def test_metadata_is_read_without_a_token_if_tokens_are_unsupported(cloud: Cloud, home: Path) -> None:
    cloud.answer = machine  # It answers PUT with 404.
    env = {"HOME": str(home), "AWS_EC2_METADATA_SERVICE_ENDPOINT": cloud.url}
    assert find_credentials(env, "").key == "ASIAMACHINE"
    with pytest.raises(CloudError):
        find_credentials({**env, "AWS_EC2_METADATA_V1_DISABLED": "true"}, "")


def test_regions_of_all_partitions_map_to_their_domains() -> None:
    for region, domain in (
        ("eu-west-1", "amazonaws.com"),
        ("us-gov-west-1", "amazonaws.com"),
        ("cn-north-1", "amazonaws.com.cn"),
        ("eusc-de-east-1", "amazonaws.eu"),
        ("us-iso-east-1", "c2s.ic.gov"),
        ("us-isob-east-1", "sc2s.sgov.gov"),
    ):
        assert is_region(region) and region_domain(region) == domain
        settings = {"region": region, "access_key_id": "a", "secret_access_key": "b", "session_token": "c"}
        assert aws._AwsClient(settings, {}, "ec2")._url == f"https://ec2.{region}.{domain}/"
    assert not is_region("s3") and not is_region("eu-west-1.evil.test")


def test_an_aks_pod_presents_its_token(cloud: Cloud, tmp_path: Path) -> None:
    def answer(method: str, path: str, query: Any, headers: dict[str, str], body: str) -> Any:
        if path == "/t/oauth2/token":
            return {"access_token": "x"} if parse_qs(body)["client_assertion"] == ["a.b.c"] else None
        return {"value": []} if headers["authorization"] == "Bearer x" else None

    cloud.answer = answer
    (tmp_path / "token").write_text("a.b.c")
    (tmp_path / "cloud.json").write_text(
        json.dumps({"activeDirectoryEndpoint": "http://127.0.0.1:1", "resourceManagerEndpoint": cloud.url})
    )
    env = {
        "AZURE_CLIENT_ID": "c",
        "AZURE_TENANT_ID": "t",
        "AZURE_FEDERATED_TOKEN_FILE": str(tmp_path / "token"),
        "AZURE_AUTHORITY_HOST": cloud.url + "/",
        "AZURE_ENVIRONMENT_FILEPATH": str(tmp_path / "cloud.json"),
        "AZURE_ENVIRONMENT": "AzureStackCloud",
    }
    assert find_addresses("provider=azure subscription_id=s tag_name=a tag_value=b", env) == []


def test_external_tokens_are_exchanged_for_google_credentials(cloud: Cloud, tmp_path: Path) -> None:
    def answer(method: str, path: str, query: dict[str, str], headers: dict[str, str], body: str) -> Any:
        if path == "/v1/token":
            return {"access_token": "federated"} if parse_qs(body)["subject_token"] == ["a.b.c"] else None
        if path == "/impersonate":
            return {"accessToken": "x"} if headers["authorization"] == "Bearer federated" else None
        # Metadata must not be requested; without `returnPartialSuccess`, one failed zone fails the whole request.
        is_asked_well = "metadata" not in query["fields"] and query["returnPartialSuccess"] == "true"
        machine = {"tags": {"items": ["consul"]}, "networkInterfaces": [{"networkIP": "10.0.0.1"}]}
        found = {"items": {"zones/a": {"instances": [machine]}, "zones/b": {"warning": {"code": "UNREACHABLE"}}}}
        return found if is_asked_well and headers["authorization"] == "Bearer x" else None

    cloud.answer = answer
    (tmp_path / "token.json").write_text('{"jwt": "a.b.c"}')
    account = {
        "type": "external_account",
        "audience": "//iam.googleapis.com/projects/1/locations/global/workloadIdentityPools/p/providers/x",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": f"{cloud.url}/v1/token",
        "service_account_impersonation_url": f"{cloud.url}/impersonate",
        "credential_source": {
            "file": str(tmp_path / "token.json"),
            "format": {"type": "json", "subject_token_field_name": "jwt"},
        },
    }
    (tmp_path / "account.json").write_text(json.dumps(account))
    env = {"CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE": cloud.url}
    question = f"provider=gce project_name=p tag_value=consul credentials_file={tmp_path}/account.json"
    assert find_addresses(question, env) == ["10.0.0.1"]


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"<R><Error><Code>Denied</Code><Message>not allowed:\n ec2</Message></Error></R>", "Denied: not allowed: ec2"),
        (b'{"error": {"code": 403, "message": "API is disabled"}}', "API is disabled"),
        (b'{"error": "invalid_client", "error_description": "AADSTS7000215"}', "invalid_client: AADSTS7000215"),
        (b'{"kind": "Status", "message": "pods is forbidden"}', "pods is forbidden"),
        (b'{"__type": "AccessDenied", "Message": "no"}', "no"),
        (b"<html>", ""),
        (b"[" * 100_000, ""),
    ],
)
def test_error_messages_are_extracted_from_cloud_responses(answer: bytes, reason: str) -> None:
    assert api_requests.extract_error_message(answer) == reason


@pytest.mark.parametrize(
    ("kind", "reason"),
    [("external_account", "federated from AWS.*'aws1'"), ("impersonated_service_account", "type 'impersonated_")],
)
def test_unsupported_google_credentials_are_refused_by_name(kind: str, reason: str, cloud: Cloud, home: Path) -> None:
    requests: list[object] = []
    cloud.answer = lambda *request: requests.append(request)
    source = {"environment_id": "aws1", "url": f"{cloud.url}/latest/meta-data/iam/security-credentials"}
    (home / "account.json").write_text(json.dumps({"type": kind, "token_url": cloud.url, "credential_source": source}))
    with pytest.raises(CloudError, match=reason):
        google_account.request_token("scope", {}, str(home / "account.json"))
    assert not requests


def test_the_endpoint_of_auto_join_needs_no_scheme() -> None:
    settings = {"region": "eu-west-1", "endpoint": "ec2.corp.example", "access_key_id": "a", "secret_access_key": "b"}
    assert aws._AwsClient(settings, {}, "ec2")._url == "https://ec2.corp.example/"


def test_a_credential_process_gets_the_initial_limit_on_files(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("eventloop.open_files.initial_limits", (321, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    (home / "script").write_text("""printf '{"Version":1,"AccessKeyId":"A%s","SecretAccessKey":"s"}' $(ulimit -n)""")
    (home / ".aws/config").write_text(f"[default]\ncredential_process = sh {home}/script\n")
    assert find_credentials({"HOME": str(home), "AWS_EC2_METADATA_DISABLED": "true"}, "").key == "A321"
