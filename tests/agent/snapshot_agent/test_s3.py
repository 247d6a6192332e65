"""The client of S3, against a store that checks signatures."""

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

import pytest

from agent.snapshot_agent import buckets, s3
from agent.snapshot_agent.s3 import S3Bucket, S3Settings
from http_client.clouds import api_requests
from http_client.clouds.errors import CloudError
from tests.support.services.s3 import KEY, REGION, SECRET, S3Store, signature

ENV = {"AWS_EC2_METADATA_DISABLED": "true", "HOME": "/nonexistent"}
EMPTY = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"


@pytest.fixture
def store() -> Iterator[S3Store]:
    with S3Store() as running:
        yield running


def _file(content: bytes) -> BinaryIO:
    file = tempfile.TemporaryFile()  # noqa: SIM115 (closed with the test)
    file.write(content)
    return file


def _settings(store: S3Store) -> S3Settings:
    return S3Settings("backups", REGION, store.url, access_key_id=KEY, secret_access_key=SECRET)


def test_the_store_checks_signatures_as_amazon_does() -> None:
    headers = {
        "host": "examplebucket.s3.amazonaws.com",
        "range": "bytes=0-9",
        "x-amz-content-sha256": EMPTY,
        "x-amz-date": "20130524T000000Z",
    }
    expected = "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"
    assert signature("GET", "/test.txt", headers, "host;range;x-amz-content-sha256;x-amz-date") == expected


def test_a_large_file_is_uploaded_in_parts_and_none_is_left_behind(
    store: S3Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s3, "MAX_SINGLE_UPLOAD", 5)
    monkeypatch.setattr(buckets, "PART_SIZE", 4)
    bucket = S3Bucket(_settings(store), ENV, {"X-Amz-Server-Side-Encryption": "AES256"})
    bucket.put("a", _file(b"0123456789"))
    store.loses_parts = True
    bucket.put("small", _file(b"01234"))
    with pytest.raises(CloudError, match="InternalError: Try again"):
        bucket.put("b", _file(b"0123456789"))
    assert store.objects == {"/backups/a": b"0123456789", "/backups/small": b"01234"}
    assert store.encryption == {"AES256"} and not store.uploads


def test_a_wrong_secret_and_a_busy_store_are_reported(store: S3Store) -> None:
    wrong = S3Bucket(_settings(store)._replace(secret_access_key="wrong"), ENV)
    with pytest.raises(CloudError, match="status 403: SignatureDoesNotMatch"):
        wrong.put("a", _file(b"1"))
    store.failures = 1
    with pytest.raises(CloudError, match="status 503: SlowDown: Please reduce your request rate"):
        S3Bucket(_settings(store), ENV).put("a", _file(b"1"))
    assert not store.objects


@pytest.mark.parametrize(
    ("changes", "url"),
    [
        ({}, "https://backups.s3.eu-west-1.amazonaws.com"),
        ({"region": "cn-north-1"}, "https://backups.s3.cn-north-1.amazonaws.com.cn"),
        ({"force_path_style": True}, "https://s3.eu-west-1.amazonaws.com/backups"),
        ({"bucket": "a.b"}, "https://s3.eu-west-1.amazonaws.com/a.b"),
        ({"endpoint": "http://store.example:9000/"}, "http://backups.store.example:9000"),
        ({"endpoint": "http://127.0.0.1:9000"}, "http://127.0.0.1:9000/backups"),
    ],
)
def test_the_bucket_is_in_the_host_name_where_that_works(changes: dict[str, str], url: str) -> None:
    bucket = S3Bucket(S3Settings("backups", "eu-west-1")._replace(**changes), ENV)  # type: ignore[arg-type]
    assert bucket._url == url


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        (S3Settings("a"), "the S3 region is missing"),
        (S3Settings("a", "us-east-1", "ftp://x"), "'ftp://x' is not an http or https URL"),
        (
            S3Settings("a", "us-east-1", sts_endpoint="ftp://x"),
            "the STS endpoint 'ftp://x' is not an http or https URL",
        ),
    ],
)
def test_unusable_settings_are_rejected(settings: S3Settings, problem: str) -> None:
    with pytest.raises(CloudError, match=problem):
        S3Bucket(settings, ENV)


@pytest.mark.parametrize("role_source", ["settings", "profile"])
@pytest.mark.parametrize(
    ("endpoint", "region"),
    [
        ("https://vpce-0a1b-c2d3.sts.eu-central-1.vpce.amazonaws.com", "eu-central-1"),
        ("https://sts.us-west-2.amazonaws.com/", "us-west-2"),
        ("https://sts.amazonaws.com", "us-east-1"),
        ("sts.corp.example", "eu-west-1"),
    ],
)
def test_a_role_is_assumed_with_a_signature_for_the_region_of_the_endpoint(
    endpoint: str, region: str, role_source: str, store: S3Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests = []

    def refuse(url: str, headers: dict[str, str], _body: bytes) -> bytes:
        requests.append((url, headers["Authorization"]))
        raise CloudError("refused")

    monkeypatch.setattr(api_requests, "send_request", refuse)
    settings = S3Settings("backups", "eu-west-1", store.url, sts_endpoint=endpoint)
    if role_source == "settings":
        settings = settings._replace(access_key_id=KEY, secret_access_key=SECRET, role_arn="role")
    config = tmp_path / "config"
    config.write_text("[default]\nrole_arn=a\nsource_profile=b\n[b]\naws_access_key_id=k\naws_secret_access_key=s\n")
    with pytest.raises(CloudError, match="refused"):
        S3Bucket(settings, {**ENV, "AWS_CONFIG_FILE": str(config)}).delete("a")
    ((url, authorization),) = requests
    assert url == f"https://{endpoint.removeprefix('https://')}" and f"/{region}/sts/" in authorization
