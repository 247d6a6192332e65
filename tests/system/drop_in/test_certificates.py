"""Which certificate an agent presents, and which ones it accepts from servers."""

import shutil
import socket
import ssl
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

import pytest
from cryptography import x509

from mesh.identity.agent_ca import CertificateSpec
from tests.support.certificates import Authority
from tests.support.process import free_ports


@pytest.fixture(scope="module")
def authority(shared_lab):
    return Authority(shared_lab.folder / "ca")


@pytest.fixture(scope="module")
def server(shared_lab, authority):
    """Only a wildcard names it as a server, and its CA is in a subdirectory of `ca_path`."""
    files = authority.files("server", CertificateSpec("server", "other", dns_names=("*.dc1.consul",)))
    directory = shared_lab.folder / "trusted/sub"
    directory.mkdir(parents=True)
    shutil.copy(files.pop("ca_file"), directory)
    rpc = {**files, "ca_path": str(directory.parent), "verify_incoming": True, "verify_server_hostname": True}
    return shared_lab.start_server(
        tls={"internal_rpc": rpc}, auto_encrypt={"allow_tls": True}, connect={"enabled": False}
    )


def fetch_certificate(agent, port_name):
    return ssl.get_server_certificate(("127.0.0.1", agent.ports[port_name]), timeout=60)


def test_the_certificate_from_auto_encrypt_serves_rpc_and_grpc(shared_lab, server, authority):
    untrusted = Authority(shared_lab.folder / "other").files("client", CertificateSpec("client"))
    client = shared_lab.start_client(
        server,
        auto_encrypt={"tls": True},
        tls={"internal_rpc": {**untrusted, "ca_file": authority.ca}},
        ports={"server": server.ports["server"], "grpc_tls": free_ports(1)[0]},
    )
    assert client.put("kv/a", 1)
    assert fetch_certificate(client, "grpc_tls")


def test_names_for_auto_encrypt_lose_their_ports(shared_lab, server, authority):
    client = shared_lab.start_client(
        server,
        auto_encrypt={"tls": True, "dns_san": ["a.example:8501", "a.example", ":8501", "b.example:https"]},
        tls={"internal_rpc": {"ca_file": authority.ca}},
        ports={"server": server.ports["server"], "https": free_ports(1)[0]},
    )
    certificate = x509.load_pem_x509_certificate(fetch_certificate(client, "https").encode())
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["localhost", "a.example", "b.example"]


def test_checks_use_the_certificate_and_the_roots_from_auto_encrypt(shared_lab, server, authority):
    client = shared_lab.start_client(
        server,
        auto_encrypt={"tls": True},
        enable_agent_tls_for_checks=True,
        server_name="localhost",
        tls={"internal_rpc": {"ca_file": authority.ca}},
        ports={"server": server.ports["server"], "https": free_ports(1)[0]},
    )
    client.put("agent/check/register", {"Name": "own", "HTTP": f"https://{client.address('https')}/", "Interval": "1s"})
    client.until(lambda: client.get("agent/checks")["own"]["Status"] == "passing")

    context = authority.context(authority.files("service", CertificateSpec("client")), True)
    context.load_verify_locations(cadata=server.get("connect/ca/roots")["Roots"][0]["RootCert"])
    with context.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True) as service:
        service.settimeout(60)
        client.reload(check={"name": "web", "http": f"https://127.0.0.1:{service.getsockname()[1]}/", "interval": "1s"})
        with service.accept()[0] as connection:
            assert "/agent/client/" in dict(connection.getpeercert()["subjectAltName"])["URI"]


def test_servers_with_a_wildcard_certificate_replicate(shared_lab, server):
    follower = shared_lab.launch(server=True, retry_join=[server.address("serf_lan")], tls=server.settings["tls"])
    follower.until(lambda: int(follower.get("agent/self")["Stats"]["raft"]["applied_index"]) > 1)


def test_a_renewed_certificate_is_loaded_automatically(lab, authority):
    files = authority.files("https", CertificateSpec("client"))
    tls = {"defaults": {"key_file": files["key_file"]}, "https": {"cert_file": files["cert_file"]}}
    agent = lab.launch(auto_reload_config=True, tls=tls, ports={"https": free_ports(1)[0]})
    agent.until(lambda: "agent running" in agent.log.read_text())
    authority.files("https", CertificateSpec("client"))
    agent.until(lambda: fetch_certificate(agent, "https") == Path(files["cert_file"]).read_text())


def test_a_reload_with_a_missing_grpc_certificate_changes_nothing(lictor_only, lab):
    agent = lab.launch(ports={"grpc_tls": free_ports(1)[0]})
    agent.until(lambda: agent.get("agent/self"))
    agent.configure(tls={"grpc": {"cert_file": "missing", "key_file": "missing"}}, services=[{"name": "web"}])
    assert "tls.grpc.cert_file" in agent.send("PUT", "agent/reload").text
    assert not agent.get("agent/services")


def test_a_certificate_that_is_renewed_while_a_file_is_missing_is_not_lost(shared_lab, server, authority, tmp_path):
    ca_file = Path(shutil.copy(authority.ca, tmp_path))
    client = shared_lab.start_client(
        server,
        auto_encrypt={"tls": True},
        tls={"internal_rpc": {"ca_file": str(ca_file)}},
        ports={"server": server.ports["server"], "https": free_ports(1)[0]},
    )
    first = fetch_certificate(client, "https")
    ca_file.unlink()
    key = {"PrivateKeyType": "ec", "PrivateKeyBits": 384}
    server.put("connect/ca/configuration", {"Provider": "consul", "Config": key})
    client.until(lambda: "renewed the agent's" in client.log.read_text() or fetch_certificate(client, "https") != first)
    shutil.copy(authority.ca, ca_file)
    client.until(lambda: fetch_certificate(client, "https") != first)


def test_a_replaced_ca_among_the_configuration_files_is_no_longer_trusted(lab, authority):
    directory = lab.folder / "config.d"
    directory.mkdir()
    ca_file = shutil.copy(authority.ca, directory / "ca.cer")
    https = {**authority.files("api", CertificateSpec("client")), "ca_file": str(ca_file), "verify_incoming": True}
    agent = lab.launch(
        f"-config-dir={directory}", auto_reload_config=True, tls={"https": https}, ports={"https": free_ports(1)[0]}
    )

    def is_admitted(issuer):
        files = issuer.files("caller", CertificateSpec("client"))
        context = ssl.create_default_context(cafile=authority.ca)
        context.load_cert_chain(files["cert_file"], files["key_file"])
        with closing(HTTPSConnection(agent.address("https"), timeout=60, context=context)) as connection:
            try:
                connection.request("GET", "/v1/agent/self")
                return connection.getresponse().status == 200
            except OSError:
                return False

    agent.until(lambda: "agent running" in agent.log.read_text())
    assert is_admitted(authority)
    successor = Authority(lab.folder / "successor")
    shutil.copy(successor.ca, ca_file)
    agent.until(lambda: is_admitted(successor), 30)
    assert not is_admitted(authority)
