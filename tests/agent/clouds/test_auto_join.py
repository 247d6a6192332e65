"""Cloud auto-join, against local fakes of the clouds' HTTP APIs."""

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from agent.clouds.auto_join import find_addresses, is_provider_query, parse_query
from agent.cluster.join import Plan, join_pool
from gossip.driver import JoinError
from http_client.clouds.errors import CloudError
from tests.agent.clouds.fake_cloud import Cloud


@pytest.fixture
def cloud() -> Iterator[Cloud]:
    made = Cloud()
    yield made
    made.close()


def instance(private: str, public: str = "") -> str:
    return f"<item><privateIpAddress>{private}</privateIpAddress><ipAddress>{public}</ipAddress></item>"


def test_ec2_is_paginated_using_instance_credentials(cloud: Cloud) -> None:
    pages = {"": (instance("10.0.0.1", "1.1.1.1"), "more"), "more": (instance("10.0.0.2"), "")}

    def answer(method: str, path: str, query: dict[str, str], headers: dict[str, str], body: str) -> Any:
        if path == "/latest/api/token":
            return "t"
        if path.startswith("/latest/meta-data/"):
            assert headers["x-aws-ec2-metadata-token"] == "t"
            secret = {"AccessKeyId": "KEY", "SecretAccessKey": "secret", "Token": "session"}
            return {"placement/region": "eu-west-1", "iam/security-credentials/": "role"}.get(path[18:], secret)
        form = {key: values[0] for key, values in parse_qs(body).items()}
        assert "Credential=KEY/" in headers["authorization"] and "/eu-west-1/ec2/" in headers["authorization"]
        assert (form["Filter.1.Name"], form["Filter.1.Value.1"]) == ("tag:consul", "server one")
        machines, following = pages[form.get("NextToken", "")]
        return (
            '<DescribeInstancesResponse xmlns="http://ec2.amazonaws.com/doc/2016-11-15/"><reservationSet><item>'
            f"<instancesSet>{machines}</instancesSet></item></reservationSet><nextToken>{following}</nextToken>"
            "</DescribeInstancesResponse>"
        )

    cloud.answer = answer
    question = f'provider=aws tag_key=consul tag_value="server one" endpoint={cloud.url}'
    env = {"AWS_EC2_METADATA_SERVICE_ENDPOINT": cloud.url}
    assert find_addresses(question, env) == ["10.0.0.1", "10.0.0.2"]
    assert find_addresses(f"{question} addr_type=public_v4", env) == ["1.1.1.1"]


def test_ecs_task_addresses_are_found(cloud: Cloud) -> None:
    def answer(method: str, path: str, query: dict[str, str], headers: dict[str, str], body: str) -> Any:
        action, wanted = headers["x-amz-target"].partition(".")[2], json.loads(body)
        if action == "ListClusters":
            return {"clusterArns": ["c1", "c2"]}
        if action == "ListTasks":
            assert wanted["family"] == "consul"
            return {"taskArns": [f"{wanted['cluster']}-task"]}
        detail = {"name": "privateIPv4Address", "value": f"10.0.0.{wanted['cluster'][1]}"}
        return {"tasks": [{"attachments": [{"details": [{"name": "subnetId", "value": "x"}, detail]}]}]}

    cloud.answer = answer
    account = "region=us-east-1 access_key_id=a secret_access_key=b"
    question = f"provider=aws service=ecs ecs_family=consul {account} endpoint={cloud.url}"
    assert find_addresses(question, {}) == ["10.0.0.1", "10.0.0.2"]


def test_gce_is_queried_with_a_service_account(cloud: Cloud, tmp_path: Path) -> None:
    def answer(method: str, path: str, query: dict[str, str], headers: dict[str, str], body: str) -> Any:
        if path == "/token":
            assert parse_qs(body)["assertion"][0].count(".") == 2
            return {"access_token": "t"}
        assert (path, headers["authorization"]) == ("/compute/v1/projects/p/aggregated/instances", "Bearer t")
        machines = {
            f"zones/{zone}": {"instances": [{"tags": {"items": [tag]}, "networkInterfaces": [{"networkIP": address}]}]}
            for zone, tag, address in (
                ("us-west1-a", "consul", "10.0.0.1"),
                ("us-east1-b", "consul", "10.0.0.2"),
                ("us-west1-c", "other", "10.0.0.3"),
            )
        }
        return {"items": {**machines, "zones/empty": {"warning": {}}}}

    cloud.answer = answer
    key = rsa.generate_private_key(65537, 2048).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    account = {"type": "service_account", "client_email": "a@b", "private_key": key.decode()}
    (tmp_path / "account.json").write_text(json.dumps({**account, "token_uri": f"{cloud.url}/token"}))
    env = {"CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE": f"{cloud.url}/compute/v1/"}
    question = f"provider=gce project_name=p tag_value=consul credentials_file={tmp_path}/account.json"
    assert find_addresses(question, env) == ["10.0.0.1", "10.0.0.2"]
    assert find_addresses(f"{question} zone_pattern=us-west1-.*", env) == ["10.0.0.1"]


def test_gce_is_queried_with_instance_credentials(cloud: Cloud) -> None:
    said = {"project/project-id": "p", "instance/service-accounts/default/token": {"access_token": "t"}}
    cloud.answer = lambda method, path, *_: said.get(path.removeprefix("/computeMetadata/v1/"), {"items": {}})
    env = {"GCE_METADATA_HOST": cloud.host, "CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE": cloud.url}
    assert find_addresses("provider=gce tag_value=consul", env) == []


def test_azure_machines_are_found_by_tag_and_by_scale_set(cloud: Cloud, tmp_path: Path) -> None:
    def interface(address: str, **tags: str) -> dict[str, Any]:
        return {"tags": tags, "properties": {"ipConfigurations": [{"properties": {"privateIPAddress": address}}]}}

    def answer(method: str, path: str, query: dict[str, str], headers: dict[str, str], body: str) -> Any:
        if path == "/tenant/oauth2/token":
            assert parse_qs(body)["client_secret"] == ["s=="]
            return {"access_token": "t"}
        assert headers["authorization"] == "Bearer t"
        if "virtualMachineScaleSets/set/" in path:
            return {"value": [interface("10.0.1.1")]}
        if "page" in query:
            return {"value": [interface("10.0.0.2", role="consul"), interface("10.0.0.3", role="web")]}
        return {"value": [interface("10.0.0.1", role="consul")], "nextLink": f"{cloud.url}{path}?page=2"}

    cloud.answer = answer
    (tmp_path / "cloud.json").write_text(
        json.dumps({"activeDirectoryEndpoint": cloud.url, "resourceManagerEndpoint": f"{cloud.url}/"})
    )
    env = {"AZURE_ENVIRONMENT_FILEPATH": str(tmp_path / "cloud.json"), "ARM_SUBSCRIPTION_ID": "sub"}
    account = "tenant_id=tenant client_id=c secret_access_key='s==' environment=AzureStackCloud"
    assert find_addresses(f"provider=azure tag_name=role tag_value=consul {account}", env) == ["10.0.0.1", "10.0.0.2"]
    assert find_addresses(f"provider=azure resource_group=g vm_scale_set=set {account}", env) == ["10.0.1.1"]


def test_kubernetes_pod_addresses_are_found(cloud: Cloud, tmp_path: Path) -> None:
    def pod(address: str, phase: str = "Running", port: str = "") -> dict[str, Any]:
        notes = {"consul.hashicorp.com/auto-join-port": port} if port else {}
        ports = [{"name": "serf", "containerPort": 8301, "hostPort": 9301}]
        status = {"phase": phase, "podIP": address, "hostIP": "192.0.2.1"}
        return {"metadata": {"annotations": notes}, "spec": {"containers": [{"ports": ports}]}, "status": status}

    def answer(method: str, path: str, query: dict[str, str], headers: dict[str, str], body: str) -> Any:
        assert (path, headers["authorization"]) == ("/api/v1/namespaces/mesh/pods", "Bearer t")
        assert query == {"labelSelector": "app=consul,component=server"}
        starting = pod("10.0.0.4")
        starting["status"]["conditions"] = [{"type": "Ready", "status": "False"}]
        named = pod("10.0.0.3", port="serf")
        return {"items": [pod("10.0.0.1"), pod("10.0.0.2", "Pending"), starting, named, pod("::1", port="7")]}

    cloud.answer = answer
    (tmp_path / "config").write_text(
        "current-context: here\n"
        "contexts: [{name: here, context: {cluster: c, user: u}}]\n"
        f"clusters: [{{name: c, cluster: {{server: '{cloud.url}'}}}}]\n"
        "users: [{name: u, user: {token: t}}]\n"
    )
    question = f'provider=k8s namespace=mesh kubeconfig={tmp_path}/config label_selector="app=consul,component=server"'
    assert find_addresses(question, {}) == ["10.0.0.1", "10.0.0.3:8301", "[::1]:7"]
    assert find_addresses(f"{question} host_network=true", {}) == ["192.0.2.1", "192.0.2.1:9301"]


@pytest.mark.parametrize(
    ("question", "reason"),
    [
        ("provider=aws secret_access_key=a=b", "'secret_access_key'"),
        ("provider=aws region=a region=b", "region: duplicate key"),
        ("provider=aws tag_key", "'tag_key'"),
        ("provider=aws region=eu-west-1", "tag_key and tag_value are required"),
        ("provider=aws tag_key=a tag_value=b service=s3", "must be ec2 or ecs"),
        ("provider=azure tag_name=a tag_value=b", "subscription_id or ARM_SUBSCRIPTION_ID is required"),
        ("provider=gce", "tag_value is required"),
        ("provider=gce tag_value=a zone_pattern=(", "zone_pattern"),
        ("provider=k8s", "this is not a Pod"),
        ("provider=k8s kubeconfig=/nowhere", "no such file"),
        ("provider=", "cannot read 'provider'"),
    ],
)
def test_invalid_provider_queries_are_rejected_with_a_reason(question: str, reason: str) -> None:
    assert is_provider_query(question)
    with pytest.raises(CloudError) as refused:
        find_addresses(question, {})
    assert reason in str(refused.value) and "a=b" not in str(refused.value)


def test_unknown_settings_are_ignored(caplog: pytest.LogCaptureFixture) -> None:
    """Consul's cloud auto-join ignores them too."""
    with pytest.raises(CloudError, match="tag_value is required"):
        find_addresses("provider=gce team=payments", {})
    assert "ignoring unknown settings of retry_join: provider=gce settings=team" in caplog.text


def test_quoted_values_are_parsed() -> None:
    found = parse_query(r"""provider=k8s  label_selector="app = \"x\"" field_selector='a=b' """)
    assert found == {"provider": "k8s", "label_selector": 'app = "x"', "field_selector": "a=b"}
    assert not is_provider_query("provider.example")


async def test_the_provider_is_queried_on_every_join_attempt(cloud: Cloud, tmp_path: Path) -> None:
    pods: list[dict[str, Any]] = []
    cloud.answer = lambda *_: {"items": pods}
    context = {"name": "c", "context": {"cluster": "c", "user": "c"}}
    config = {
        "current-context": "c",
        "contexts": [context],
        "clusters": [{"name": "c", "cluster": {"server": cloud.url}}],
        "users": [{"name": "c", "user": {"token": base64.b64encode(b"t").decode()}}],
    }
    (tmp_path / "config").write_text(json.dumps(config))
    tried: list[list[str]] = []

    async def join(places: list[str]) -> int:
        tried.append(places)
        if len(places) < 2:
            pods.append({"status": {"phase": "Running", "podIP": "10.0.0.1"}})
            raise JoinError("nobody there")
        return len(places)

    plan = Plan("LAN", ["10.0.0.9", f"provider=k8s kubeconfig={tmp_path}/config"], 0.01, 0)
    assert await join_pool(plan, join)
    assert tried == [["10.0.0.9"], ["10.0.0.9", "10.0.0.1"]]
