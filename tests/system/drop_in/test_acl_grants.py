"""What rules, logins and `auto_config` grant, for unusual forms that Consul accepts."""

import threading
import uuid
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from mesh.identity.agent_ca import CertificateSpec
from tests.server.acl.login import aws_requests
from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.support.certificates import Authority
from tests.system.drop_in.lab import acl_settings

ACCOUNT = "arn:aws:iam::123456789012:"


@pytest.fixture(scope="module")
def authority(shared_lab):
    return Authority(shared_lab.folder / "authority")


@pytest.fixture(scope="module")
def server(shared_lab, authority):
    static = {
        "jwt_validation_pub_keys": [pem(rsa_key())],
        "claim_mappings": {"sub": "node"},
        "claim_assertions": ['value.node == "${node}"'],
    }
    return shared_lab.start_server(
        acl=acl_settings(),
        tls={"defaults": authority.files("server", CertificateSpec("server", node="node1"))},
        auto_config={"authorization": {"enabled": True, "static": static}},
    )


@pytest.mark.parametrize(
    ("rules", "resource", "is_allowed"),
    [
        ('key_prefix { policy = "write" }', "key", False),
        ('{"service_prefix": {"policy": "write"}}', "service", False),
        ('acl = "WRITE"', "acl", False),
        ('key "a" { policy = "WRITE" }', "key", True),
        ('{"acl": null, "service": {"a": {"policy": "write", "intentions": null}}}', "service", True),
    ],
)
def test_rules_grant_what_they_do_in_consul(server, rules, resource, is_allowed):
    question = {"Resource": resource, "Segment": "a", "Access": "write"}
    (answer,) = server.call("POST", "internal/acl/authorize", [question], server.create_token(rules))
    assert answer["Allow"] is is_allowed


def create_method(server, kind, config, selector=""):
    name = str(uuid.uuid4())
    server.put("acl/auth-method", {"Name": name, "Type": kind, "Config": config})
    server.put("acl/binding-rule", {"AuthMethod": name, "BindType": "service", "BindName": "web", "Selector": selector})
    return name


def log_in(server, method, credential):
    return server.send("POST", "acl/login", {"AuthMethod": method, "BearerToken": credential}, "").status


@pytest.mark.parametrize(("groups", "status"), [(["a"], 200), ([""], 403), ("", 403)])
def test_empty_strings_are_no_entries_of_a_list_claim(server, groups, status):
    config = {"JWTValidationPubKeys": [pem(rsa_key())], "ListClaimMappings": {"groups": "groups"}}
    method = create_method(server, "jwt", config, "list.groups is not empty")
    assert log_in(server, method, sign(usual(aud=None, groups=groups))) == status


def test_a_jwt_may_end_with_a_newline(server):
    method = create_method(server, "jwt", {"JWTValidationPubKeys": [pem(rsa_key())]})
    assert log_in(server, method, sign(usual(aud=None)) + "\n") == 200


class Sts(BaseHTTPRequestHandler):
    """Confirms every request as that of the role `web`."""

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.send_header("Content-Type", "text/xml")
        self.end_headers()
        self.wfile.write(aws_requests.caller_answer("arn:aws:sts::123456789012:assumed-role/web/session").body)


@pytest.fixture(scope="module")
def aws_settings():
    with HTTPServer(("127.0.0.1", 0), Sts) as sts:
        threading.Thread(target=sts.serve_forever, daemon=True).start()
        yield {"BoundIAMPrincipalARNs": [f"{ACCOUNT}role/web"], "STSEndpoint": f"http://127.0.0.1:{sts.server_port}"}
        sts.shutdown()


def test_arns_that_match_no_caller_do_not_stop_logins(server, aws_settings):
    others = [f"{ACCOUNT}root", f"{ACCOUNT}role/team/db", "arn:aws:sts::123456789012:assumed-role/db/session"]
    config = aws_settings | {"BoundIAMPrincipalARNs": [*others, f"{ACCOUNT}role/web"]}
    assert log_in(server, create_method(server, "aws-iam", config), aws_requests.bearer()) == 200


@pytest.mark.parametrize(
    ("header", "allowed", "status"),
    [("Amz-Sdk-Request", [], 200), ("X-Amz-Extra", [], 500), ("X-Amz-Extra", ["X-Amz-Extra"], 200)],
)
def test_further_headers_for_aws_must_be_allowed(server, aws_settings, header, allowed, status):
    method = create_method(server, "aws-iam", aws_settings | {"AllowedSTSHeaderValues": allowed})
    assert log_in(server, method, aws_requests.bearer(headers=aws_requests.HEADERS | {header: ["1"]})) == status


def test_auto_config_admits_a_node_with_dots_and_capitals(lab, server, authority):
    client = lab.launch(
        node_name="Web1.example.com",
        tls={"defaults": {"ca_file": authority.ca, "verify_outgoing": True}},
        auto_config={
            "enabled": True,
            "intro_token": sign(usual(aud=None, sub="web1.example.com")),
            "server_addresses": [server.address("server")],
        },
    )
    client.until(lambda: client.get("catalog/node/Web1.example.com")["Node"]["TaggedAddresses"])
