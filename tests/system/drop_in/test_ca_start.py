"""A CA that is not ready yet, the spellings of its settings, and its login to Vault."""

import base64
import json
from contextlib import closing

from model.aws.signature import Credentials, CredentialScope, sign_request
from tests.agent.clouds.fake_cloud import Cloud


def test_there_are_no_roots_before_a_secondary_has_reached_the_primary(lab):
    server = lab.start_server(datacenter="dc2", primary_datacenter="dc1")
    for path in ("connect/ca/roots", "connect/ca/roots?pem=true", "agent/connect/ca/roots"):
        response = server.send("GET", path)
        assert response.status == 500 and "CA has not finished initializing" in response.text


def test_the_spelling_of_the_api_wins_over_that_of_files(lab):
    server = lab.start_server()
    server.until(lambda: server.get("connect/ca/roots")["Roots"])
    settings = {"PrivateKeyBits": 384, "private_key_bits": 521}
    server.put("connect/ca/configuration", {"Provider": "consul", "Config": settings})
    assert [root["PrivateKeyBits"] for root in server.get("connect/ca/roots")["Roots"] if root["Active"]] == [384]


def test_the_login_to_vault_has_a_signed_request_to_aws(lab):
    server, logins = lab.start_server(), {}
    server.until(lambda: server.get("connect/ca/roots")["Roots"])
    params = {"role": "mesh", "access_key": "KEY", "secret_key": "secret", "region": "us-east-1", "header_value": "v"}
    with closing(Cloud()) as vault:
        vault.answer = lambda method, path, query, headers, body: logins.update({path: body})
        settings = {"Address": vault.url, "RootPKIPath": "root", "IntermediatePKIPath": "leaves"}
        settings["AuthMethod"] = {"Type": "aws", "Params": params}
        assert server.send("PUT", "connect/ca/configuration", {"Provider": "vault", "Config": settings}).status == 500
    login = json.loads(logins["/v1/auth/aws/login"])
    assert (login.pop("role"), login.pop("iam_http_request_method")) == ("mesh", "POST")
    request = {name.removeprefix("iam_request_"): base64.b64decode(value) for name, value in login.items()}
    headers = {name: value for name, (value,) in json.loads(request.pop("headers")).items()}
    assert request == {"url": b"https://sts.amazonaws.com/", "body": b"Action=GetCallerIdentity&Version=2011-06-15"}
    assert headers["X-Vault-Aws-Iam-Server-Id"] == "v"
    signed = {name: value for name, value in headers.items() if name not in ("Authorization", "User-Agent")}
    signer = Credentials("KEY", "secret"), CredentialScope("sts", "us-east-1")
    expected = sign_request(*signer, "POST", request["url"].decode(), signed, request["body"], headers["X-Amz-Date"])
    assert headers["Authorization"] == expected["Authorization"]
