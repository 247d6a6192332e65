"""`login -aws-auto-bearer-token`: the credentials and the endpoint of its signed requests."""

import base64
import json
from pathlib import Path

import pytest

from agent.cli.commands import COMMANDS
from agent.cli.commands.acl.aws_login import create_bearer_token, select_credentials
from agent.cli.errors import CommandError
from agent.cli.flags import Flags, parse
from model.aws.signature import Credentials


def given(*words: str) -> Flags:
    command = COMMANDS["login"]
    return parse(list(words), command.flags + command.shared)


# Where credentials come from

FILE = """
[default]
aws_access_key_id = AKIAFILE
aws_secret_access_key = f

[other]
aws_access_key_id = AKIAOTHER
aws_secret_access_key = o
aws_session_token = s
"""


def test_credentials_come_from_flags_environment_and_files(tmp_path: Path) -> None:
    file = tmp_path / "credentials"
    file.write_text(FILE)
    env = {"AWS_ACCESS_KEY_ID": "AKIAENV", "AWS_SECRET_ACCESS_KEY": "e", "AWS_SHARED_CREDENTIALS_FILE": str(file)}
    flags = given("-aws-access-key-id=AKIAFLAG", "-aws-secret-access-key=x", "-aws-session-token=t")
    assert select_credentials(flags, env) == Credentials("AKIAFLAG", "x", "t")
    assert select_credentials(given(), env) == Credentials("AKIAENV", "e", "")
    env.pop("AWS_ACCESS_KEY_ID")
    assert select_credentials(given(), env) == Credentials("AKIAFILE", "f", "")
    assert select_credentials(given(), {**env, "AWS_PROFILE": "other"}) == Credentials("AKIAOTHER", "o", "s")
    file.write_text("no ini")
    with pytest.raises(CommandError, match="not a valid AWS config"):
        select_credentials(given(), env)
    with pytest.raises(CommandError, match="together"):
        select_credentials(given("-aws-access-key-id=x"), {})
    with pytest.raises(CommandError, match="malformed"):
        select_credentials(given("-aws-access-key-id=a b", "-aws-secret-access-key=\n"), {})


# Logins


def test_requests_target_the_regional_endpoint() -> None:
    env = {"AWS_ACCESS_KEY_ID": "k", "AWS_SECRET_ACCESS_KEY": "s"}
    for region, tld in (("eu-west-1", "com"), ("cn-north-1", "com.cn")):
        token = json.loads(create_bearer_token(given(), {**env, "AWS_REGION": region}))
        assert base64.b64decode(token["iam_request_url"]).decode() == f"https://sts.{region}.amazonaws.{tld}/"
        headers = json.loads(base64.b64decode(token["iam_request_headers"]))
        assert f"/{region}/sts/aws4_request" in headers["Authorization"][0] and "Host" not in headers
    with pytest.raises(CommandError, match="Invalid AWS region"):
        create_bearer_token(given("-aws-region=evil.com/"), env)
