"""The clients of all object stores, against stores that check credentials."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.snapshot_agent import buckets
from agent.snapshot_agent.azure_blob import AzureBlobSettings, AzureContainer
from agent.snapshot_agent.buckets import Bucket
from agent.snapshot_agent.google_storage import GoogleBucket
from agent.snapshot_agent.s3 import S3Bucket, S3Settings
from http_client.clouds.errors import CloudError
from tests.support.services.object_stores import (
    ACCOUNT,
    ACCOUNT_KEY,
    PRINCIPAL,
    AzureStore,
    GoogleStore,
    Response,
    Store,
)
from tests.support.services.s3 import KEY, REGION, SECRET, S3Store

AZURE = AzureBlobSettings(ACCOUNT, "backups")


@pytest.fixture(params=["s3", "azure key", "azure principal", "google"])
def pair(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Store, Bucket]]:
    if request.param == "s3":
        with S3Store() as s3:
            yield s3, S3Bucket(S3Settings("backups", REGION, s3.url, access_key_id=KEY, secret_access_key=SECRET), {})
    elif request.param == "google":
        with GoogleStore() as google:
            yield google, GoogleBucket("backups", google.environment(tmp_path))
    else:
        with AzureStore() as azure:
            credentials = {"account_key": ACCOUNT_KEY} if request.param == "azure key" else PRINCIPAL
            yield azure, AzureContainer(AZURE._replace(endpoint=azure.url, **credentials), azure.environment(tmp_path))


def _put(bucket: Bucket, key: str, content: bytes) -> None:
    with tempfile.TemporaryFile() as file:
        file.write(content)
        bucket.put(key, file)


def test_objects_are_stored_listed_and_deleted(pair: tuple[Store, Bucket], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(buckets, "PART_SIZE", 8)
    store, bucket = pair
    assert list(bucket.list("some")) == []
    keys = [f"some prefix/ä+b&c={number}" for number in range(5)]
    for key in keys:
        _put(bucket, key, key.encode())
    _put(bucket, "other", b"")
    assert store.objects[f"/backups/{keys[0]}"] == keys[0].encode()
    assert list(bucket.list("some prefix/ä+")) == keys
    bucket.delete(keys[0])
    assert list(bucket.list("some prefix/")) == keys[1:]


def test_a_redirect_does_not_count_as_an_upload(pair: tuple[Store, Bucket]) -> None:
    store, bucket = pair
    store.failures, store.failure = 1, Response(302, headers={"Location": f"{store.url}/login"})
    with pytest.raises(CloudError, match="status 302"):
        _put(bucket, "a", b"1")


@pytest.mark.parametrize("text", ["", "<html><body>Log in</body></html>", '{"items": 1}'])
def test_an_unrelated_page_is_not_accepted_as_a_listing(pair: tuple[Store, Bucket], text: str) -> None:
    store, bucket = pair
    store.failures, store.failure = 1, Response(200, text)
    with pytest.raises(CloudError, match="response"):
        list(bucket.list("a"))


def test_wrong_credentials_are_reported_but_not_shown(tmp_path: Path) -> None:
    with AzureStore() as azure, GoogleStore() as google:
        settings, env = AZURE._replace(endpoint=azure.url), azure.environment(tmp_path)
        principal = settings._replace(**PRINCIPAL)._replace(service_principal_secret="hush")
        for bucket, problem in (
            (AzureContainer(settings._replace(account_key="hush"), env), "status 403: AuthenticationFailed"),
            (AzureContainer(principal, env), "status 401: invalid_client"),
            (GoogleBucket("backups", {"STORAGE_EMULATOR_HOST": google.url[7:]}), "status 401: Anonymous caller"),
        ):
            with pytest.raises(CloudError, match=problem) as caught:
                _put(bucket, "a", b"1")
            assert "hush" not in str(caught.value)


@pytest.mark.parametrize(
    ("environment", "domain"),
    [
        ("", "core.windows.net"),
        ("AZUREPUBLICCLOUD", "core.windows.net"),
        ("AZURECHINACLOUD", "core.chinacloudapi.cn"),
        ("AZUREGERMANCLOUD", "core.cloudapi.de"),
        ("AZUREUSGOVERNMENTCLOUD", "core.usgovcloudapi.net"),
    ],
)
def test_each_of_azures_clouds_has_its_domain(environment: str, domain: str) -> None:
    container = AzureContainer(AZURE._replace(environment=environment), {})
    assert container._url == f"https://shop.blob.{domain}/backups"


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"account_name": "a.example/"}, "account_name must have 3 to 24"),
        ({"account_key": "not base64"}, "account_key is not in base64"),
        ({"service_principal_secret": "a"}, "needs service_principal_id and tenant_id"),
        ({"account_key": ACCOUNT_KEY, **PRINCIPAL}, "cannot be combined"),
        ({"environment": "MARS"}, "unknown value 'mars'"),
        ({"endpoint": "http://[x"}, "is not an http or https URL"),
    ],
)
def test_errors_name_invalid_azure_settings(changes: dict[str, str], problem: str) -> None:
    with pytest.raises(CloudError, match=problem):
        AzureContainer(AZURE._replace(**changes), {})
