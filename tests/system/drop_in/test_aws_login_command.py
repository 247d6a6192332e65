"""What `login -aws-auto-bearer-token` sends to the agent."""

import base64
import json
import subprocess

import pytest

from tests.system.drop_in.web_server import serve

KEYS = 'aws_access_key_id = "AKIAFILE"\naws_secret_access_key = secret # rotated in May\n'
ASSUMED = b"""<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>ASIAROLE</AccessKeyId>
<SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>2099-01-01T00:00:00Z</Expiration>
</Credentials></AssumeRoleResult></AssumeRoleResponse>"""


@pytest.fixture(scope="module")
def token(program, tmp_path_factory):
    return log_in(program, tmp_path_factory.mktemp("aws"), "-aws-server-id-header-value=our cluster")


def log_in(program, home, *flags, config="", credentials=KEYS):
    """Return the bearer token that the command makes of the default profile."""
    (home / ".aws").mkdir()
    for name, text in (("config", config), ("credentials", credentials)):
        (home / ".aws" / name).write_text(f"[default]\n{text}\n")
    environment = {"HOME": str(home), "PATH": "/usr/bin:/bin", "AWS_EC2_METADATA_DISABLED": "true"}
    words = [program, "login", "-method=aws", f"-token-sink-file={home}/token", "-aws-auto-bearer-token"]
    words += ["-aws-region=aws-global", *flags]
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


def test_a_session_token_belongs_to_the_key_in_its_file(program, tmp_path):
    token = log_in(program, tmp_path, config=KEYS.replace("FILE", "OLD") + "aws_session_token = old")
    assert "security-token" not in read_header(token, "Authorization")


def test_a_command_may_be_quoted_as_a_whole(program, tmp_path):
    (tmp_path / "keys").write_text(json.dumps({"Version": 1, "AccessKeyId": "AKIARUN", "SecretAccessKey": "s"}))
    token = log_in(program, tmp_path, config=f'credential_process = "cat {tmp_path}/keys"', credentials="")
    assert "Credential=AKIARUN/" in read_header(token, "Authorization")


def test_a_profile_assumes_a_role_with_its_own_keys_although_aws_fails_once(program, tmp_path):
    def respond(request):
        request.reply = ASSUMED
        return 503 if len(sts.requests) == 1 else 200

    with serve(respond) as sts:
        role = "role_arn = arn:aws:iam::123456789012:role/web"
        token = log_in(program, tmp_path, f"-aws-sts-endpoint=http://{sts.address}/", config=role)
    assert "Credential=ASIAROLE/" in read_header(token, "Authorization")
