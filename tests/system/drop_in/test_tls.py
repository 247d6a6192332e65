"""Whom an agent trusts when TLS settings overlap."""

import http.client
import shutil
import socket
from contextlib import closing

import pytest

from mesh.identity.agent_ca import CertificateSpec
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
    return shared_lab.start_server(tls=tls, ports={"https": free_ports(1)[0]})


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
