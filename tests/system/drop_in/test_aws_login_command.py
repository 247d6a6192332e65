"""What `login -aws-auto-bearer-token` sends to the agent."""

import base64
import json
import subprocess

import pytest

from tests.system.drop_in.web_server import serve


@pytest.fixture(scope="module")
def token(program, tmp_path_factory):
    file = tmp_path_factory.mktemp("aws") / "credentials"
    file.write_text('[default]\naws_access_key_id = "AKIAFILE"\naws_secret_access_key = secret # rotated in May\n')
    environment = {"AWS_SHARED_CREDENTIALS_FILE": str(file), "AWS_EC2_METADATA_DISABLED": "true"}
    environment["HOME"] = str(file.parent)
    words = [program, "login", "-method=aws", f"-token-sink-file={file.parent}/token", "-aws-auto-bearer-token"]
    words += ["-aws-region=aws-global", "-aws-server-id-header-value=our cluster"]
    with serve(lambda request: 403) as agent:
        subprocess.run([*words, f"-http-addr={agent.address}"], env=environment, timeout=120)
    return json.loads(json.loads(agent.requests[0].body)["BearerToken"])


def read_header(token, name):
    return json.loads(base64.b64decode(token["iam_request_headers"]))[name][0]


def test_a_profile_may_have_quotes_and_comments(token):
    assert "Credential=AKIAFILE/" in read_header(token, "Authorization")


def test_the_global_endpoint_is_a_region(token):
    assert base64.b64decode(token["iam_request_url"]) == b"https://sts.amazonaws.com/"
    assert "/us-east-1/sts/" in read_header(token, "Authorization")


def test_a_server_id_may_have_spaces(token):
    assert read_header(token, "X-Consul-Iam-Serverid") == "our cluster"
