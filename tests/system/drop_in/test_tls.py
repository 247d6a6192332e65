"""Whom an agent trusts when TLS settings overlap."""

import datetime
import http.client
import json
import shutil
import socket
import ssl
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from mesh.identity.agent_ca import CertificateSpec
from mesh.identity.certificates import generate_key, key_pem, to_pem
from tests.server.acl.login.tokens import pem, rsa_key, sign, usual
from tests.support.certificates import Authority
from tests.support.process import free_ports

YAMUX_PING = bytes([0, 2, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1])


@pytest.fixture(scope="module")
def authorities(shared_lab):
    return {name: Authority(shared_lab.folder / name) for name in ("own", "other")}


@pytest.fixture(scope="module")
def server(shared_lab, authorities):
    """It has one CA in `ca_file`, the other in `ca_path`, and verifies only the clients of HTTPS."""
    directory = shared_lab.folder / "trusted"
    directory.mkdir()
    shutil.copy(authorities["other"].ca, directory)
    files = authorities["own"].files("server", CertificateSpec("server", node="node1"))
    tls = {"defaults": {**files, "ca_path": str(directory)}, "https": {"verify_incoming": True}}
    authorization = {"enabled": True, "static": {"jwt_validation_pub_keys": [pem(rsa_key())]}}
    return shared_lab.start_server(
        tls=tls, auto_config={"authorization": authorization}, ports={"https": free_ports(1)[0]}
    )


def context_of_client(authorities, issuer):
    files = authorities[issuer].files("caller", CertificateSpec("server", "dc2")) if issuer else {}
    return authorities["own"].context({**files, "ca_file": authorities["own"].ca}, server_side=False)


@pytest.mark.parametrize(("issuer", "is_served"), [("own", True), ("other", False)])
def test_ca_path_is_not_trusted_beside_ca_file(server, authorities, issuer, is_served):
    context = context_of_client(authorities, issuer)
    with closing(http.client.HTTPSConnection(server.address("https"), timeout=60, context=context)) as connection:
        try:
            connection.request("GET", "/v1/status/leader")
            status = connection.getresponse().status
        except OSError:
            status = None
    assert status == (200 if is_served else None)


def test_an_ignored_ca_path_is_reported(lictor_only, server):
    assert "ca_path has no effect on tls.https" in server.log.read_text()


@pytest.mark.parametrize(("issuer", "is_served"), [("own", True), ("other", False), (None, False)])
def test_rpc_from_gateways_needs_a_certificate_without_verify_incoming(server, authorities, issuer, is_served):
    context = context_of_client(authorities, issuer)
    context.set_alpn_protocols(["consul/rpc-multi"])
    try:
        with context.wrap_socket(socket.create_connection(("127.0.0.1", server.ports["server"]), 60)) as connection:
            connection.sendall(YAMUX_PING)
            reply = connection.recv(len(YAMUX_PING))
    except OSError:
        reply = b""
    assert bool(reply) == is_served


def test_verify_server_hostname_overrides_verify_outgoing(shared_lab, server, authorities):
    rpc = {"ca_file": authorities["other"].ca, "verify_outgoing": False, "verify_server_hostname": True}
    client = shared_lab.launch_client(server, tls={"internal_rpc": rpc}, performance={"rpc_hold_timeout": "100ms"})
    client.until(lambda: len(client.get("agent/members")) == 2)
    client.until(lambda: (response := client.send("PUT", "kv/a", 1)).status == 200 or "certificate" in response.text)
    assert server.send("GET", "kv/a").status == 404


def test_a_keyring_request_may_have_fields_without_effect(server):
    response = server.send("POST", "operator/keyring", {"Key": "!", "Token": "", "LocalOnly": False})
    assert "illegal base64" in response.text


def test_the_intro_token_goes_only_to_a_server_with_the_right_name(lab, server, authorities):
    client = lab.launch(
        node_name="newcomer",
        domain="other",
        tls={"internal_rpc": {"ca_file": authorities["own"].ca, "verify_server_hostname": True}},
        auto_config={
            "enabled": True,
            "intro_token": sign(usual(aud=None)),
            "server_addresses": [server.address("server")],
        },
    )
    client.until(lambda: "server.dc1.other" in client.log.read_text())
    assert "newcomer" not in server.log.read_text()


def test_auto_config_keeps_the_verification_in_a_clients_defaults(lab, server, authorities):
    client = lab.launch(
        node_name="careful",
        tls={"defaults": {"ca_file": authorities["own"].ca, "verify_outgoing": True}},
        auto_config={
            "enabled": True,
            "intro_token": sign(usual(aud=None)),
            "server_addresses": [server.address("server")],
        },
    )
    client.ready()
    assert client.get("agent/self")["DebugConfig"]["TLS"]["InternalRPC"]["VerifyOutgoing"]


@pytest.fixture
def reload_tls(server):
    """Replaces sections of the server's `tls` for one test."""
    before = server.settings["tls"]
    yield lambda **sections: server.reload(tls=before | sections)
    server.reload(tls=before)


def can_connect(context, port):
    try:
        with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 60)):
            return True
    except OSError:
        return False


def test_a_ca_file_may_have_damaged_certificates_and_blank_lines(server, authorities, reload_tls, tmp_path):
    own, other = (Path(authority.ca).read_text() for authority in authorities.values())
    bundle = tmp_path / "bundle.pem"
    bundle.write_text(own[:100] + own[200:] + other.replace("\n", "\n\n") + "#" + own + own.partition("-----END")[0])
    reload_tls(https={"verify_incoming": True, "ca_file": str(bundle)})
    for issuer in authorities:
        context = context_of_client(authorities, issuer)
        context.maximum_version = ssl.TLSVersion.TLSv1_2  # It refuses a client during the handshake.
        assert can_connect(context, server.ports["https"]) == (issuer == "other")


def test_the_minimum_version_applies_to_grpc_without_a_certificate(server, authorities, reload_tls):
    reload_tls(grpc={"cert_file": "", "key_file": "", "tls_min_version": "TLSv1_3"})
    context = context_of_client(authorities, None)
    context.verify_mode = ssl.CERT_NONE
    server.until(lambda: can_connect(context, server.ports["grpc_tls"]))
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    assert not can_connect(context, server.ports["grpc_tls"])


@pytest.mark.filterwarnings("ignore:ssl.TLSVersion")
def test_checks_may_use_the_old_version_that_the_agent_allows(server, authorities, reload_tls):
    server.configure(enable_agent_tls_for_checks=True)
    reload_tls(internal_rpc={"tls_min_version": "TLSv1_1"})
    context = authorities["own"].context(server.settings["tls"]["defaults"], server_side=True, verify=False)
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_1
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        server.put("agent/check/register", {"Name": "old", "HTTP": url, "Interval": "1s", "TLSServerName": "localhost"})
        with context.wrap_socket(listener.accept()[0], server_side=True) as connection:
            assert connection.recv(3) == b"GET"
        server.put("agent/check/deregister/old")


def test_servers_may_share_a_self_signed_certificate_that_is_no_ca(lab, tmp_path):
    key, name, now = generate_key(), x509.Name.from_rfc4514_string("CN=shared"), datetime.datetime.now()
    days = datetime.timedelta(2)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - days, now + days)
    certificate = builder.add_extension(x509.BasicConstraints(False, None), critical=True).sign(key, hashes.SHA256())
    (tmp_path / "shared.pem").write_text(to_pem(certificate) + key_pem(key))
    files = dict.fromkeys(("ca_file", "cert_file", "key_file"), str(tmp_path / "shared.pem"))
    tls = {"internal_rpc": {**files, "verify_incoming": True, "verify_outgoing": True}}
    first = lab.start_server(tls=tls)
    second = lab.launch(server=True, tls=tls, retry_join=[first.address("serf_lan")])
    second.until(lambda: int(second.get("agent/self")["Stats"]["raft"]["applied_index"]) > 1)


@pytest.mark.parametrize("case", ["https at 8503", "lone key for grpc", "lone key with auto_encrypt"])
def test_harmless_combinations_are_valid(program, authorities, tmp_path, case):
    files = authorities["own"].files("client", CertificateSpec("client"))
    lone_key = {**files, "cert_file": ""}
    settings = {
        "https at 8503": {"tls": {"defaults": files}, "ports": {"https": 8503}},
        "lone key for grpc": {"tls": {"grpc": lone_key}, "ports": {"grpc": 8502}},
        "lone key with auto_encrypt": {
            "tls": {"defaults": {**lone_key, "verify_incoming": True}},
            "auto_encrypt": {"tls": True},
            "retry_join": ["127.0.0.1"],
        },
    }[case]
    (tmp_path / "agent.json").write_text(json.dumps(settings | {"data_dir": str(tmp_path), "bind_addr": "127.0.0.1"}))
    subprocess.run([program, "validate", tmp_path / "agent.json"], timeout=120, check=True)
