"""A client agent that has only the servers' CA gets its certificate from them, and keeps it renewed."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import re
import signal
import ssl
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgpack
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from mesh.identity import certificates
from mesh.identity.agent_ca import CertificateSpec
from mesh.naming import AgentIdentity, ServiceIdentity
from model.errors import RpcError
from model.structs.base import Empty
from model.structs.connect import CASignRequest
from rpc.dial import Dialer
from rpc.insecure import call_insecure
from rpc.pool import Pool
from rpc.security import Security, TlsRules
from tests.support.certificates import Authority
from tests.support.process import Agent, free_ports


class Pair:
    """A server that gives certificates, and a client that wants one."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.authority = Authority(folder / "certificates")
        lan, self.rpc = free_ports(2)
        common: dict[str, Any] = {"performance": {"raft_multiplier": 1}}
        ports = {"serf_lan": lan, "server": self.rpc}
        self.server = Agent(
            folder / "s",
            [],
            {
                **common,
                "ports": dict(ports),
                "node_name": "s",
                "server": True,
                "bootstrap_expect": 1,
                "data_dir": str(folder / "s" / "data"),
                "tls": {
                    "internal_rpc": {
                        **self.authority.files("server", CertificateSpec("server")),
                        "verify_incoming": True,
                        "verify_outgoing": True,
                        "verify_server_hostname": True,
                    }
                },
                "auto_encrypt": {"allow_tls": True},
            },
            host="127.0.44.1",
        )
        self.client = Agent(
            folder / "c",
            [],
            {
                **common,
                "ports": {**ports, "https": free_ports(1)[0]},
                "node_name": "c",
                "data_dir": str(folder / "c" / "data"),
                "retry_join": [f"127.0.44.1:{lan}"],
                "retry_interval": "200ms",
                "tls": {"defaults": {"ca_file": self.authority.ca, "verify_outgoing": True}},
                "auto_encrypt": {"tls": True, "dns_san": ["c.example"], "ip_san": ["127.0.44.2"]},
            },
            host="127.0.44.2",
        )

    @property
    def address(self) -> str:
        return f"127.0.44.1:{self.rpc}"

    def first_context(self) -> ssl.SSLContext:
        return self.authority.context({"ca_file": self.authority.ca}, False)


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    found = Pair(tmp_path_factory.mktemp("auto"))
    try:
        found.client.start()  # It retries until a server is up.
        found.server.start()
        found.server.ready()
        found.client.ready()
        yield found
    finally:
        for agent in (found.server, found.client):
            if agent.process is not None:
                agent.stop(signal.SIGKILL)


def shown(pair: Pair) -> dict[str, Any]:
    """The certificate that the client agent shows on HTTPS, verified against the mesh's roots."""
    roots = pair.server.json("GET", "/v1/agent/connect/ca/roots")["Roots"]
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata="".join(root["RootCert"] for root in roots))
    connection = http.client.HTTPSConnection("localhost", pair.client.ports["https"], timeout=60, context=context)
    try:
        connection.connect()
        assert isinstance(connection.sock, ssl.SSLSocket)
        connection.request("GET", "/v1/status/leader")
        assert connection.getresponse().status == 200
        return dict(connection.sock.getpeercert() or {})
    finally:
        connection.close()


def _as_files(pair: Pair, certificate: str, key: str) -> dict[str, str]:
    """A certificate and its key as settings of an interface."""
    paths = {"cert_file": pair.folder / "shown.pem", "key_file": pair.folder / "shown-key.pem"}
    paths["cert_file"].write_text(certificate)
    paths["key_file"].write_text(key)
    return {"ca_file": pair.authority.ca, **{name: str(path) for name, path in paths.items()}}


def test_a_client_works_with_the_certificate_that_it_was_given(pair: Pair) -> None:
    assert pair.client.request("PUT", "/v1/kv/a", b"1") == (200, b"true")
    assert pair.server.request("GET", "/v1/kv/a?raw") == (200, b"1")
    names = shown(pair)["subjectAltName"]
    assert ("DNS", "localhost") in names and ("DNS", "c.example") in names and ("IP Address", "127.0.44.2") in names
    uris = [value for kind, value in names if kind == "URI"]
    assert len(uris) == 1 and re.fullmatch(r"spiffe://[^/]+/agent/client/dc/dc1/id/c", uris[0])
    archive = pair.folder / "state.snap"
    assert pair.client.cli("snapshot", "save", str(archive)).returncode == 0


def test_the_certificate_is_replaced_when_the_root_changes(pair: Pair) -> None:
    before = shown(pair)["serialNumber"]
    key = certificates.key_pem(certificates.generate_key())
    new = {"Provider": "consul", "Config": {"PrivateKey": key, "LeafCertTTL": "72h", "IntermediateCertTTL": "8760h"}}
    assert pair.server.request("PUT", "/v1/connect/ca/configuration", new)[0] == 200
    pair.client.until(lambda: shown(pair)["serialNumber"] != before, 60)
    assert pair.client.request("PUT", "/v1/kv/b", b"1") == (200, b"true")
    pair.server.stop()  # Force new connections: the server must still trust the new root after a restart.
    pair.server.start()
    pair.server.ready()
    pair.client.until(lambda: pair.client.request("PUT", "/v1/kv/c", b"1") == (200, b"true"), 60)


async def test_callers_without_a_certificate_can_only_request_one(pair: Pair) -> None:
    dialer, context = Dialer(), pair.first_context()
    with pytest.raises(RpcError, match="can't find method Status"):
        await call_insecure(dialer, pair.address, context, "Status.Ping", Empty(), 60)
    key = certificates.generate_key()
    service = certificates.create_request(key, ServiceIdentity("x.consul", "default", "dc1", "web"))
    for request, problem in ((service, "must be an agent ID"), ("nonsense", "no PEM-encoded data"), ("", "no PEM")):
        with pytest.raises(RpcError, match=problem):
            args = CASignRequest(csr=request, datacenter="dc1")
            await call_insecure(dialer, pair.address, context, "AutoEncrypt.Sign", args, 60)
    reader, writer = await dialer.dial_insecure(pair.address, context, 60)
    writer.write(msgpack.packb({"Seq": 1, "ServiceMethod": "AutoEncrypt.Sign"}) + msgpack.packb("x" * 200_000))
    with contextlib.suppress(ConnectionError):
        assert await asyncio.wait_for(reader.read(), 60) == b""
    writer.close()
    with pytest.raises(ConnectionError):
        await Pool(Dialer("", Security(TlsRules(dial=context)))).call(pair.address, "Status.Ping", Empty())


async def test_a_mesh_service_certificate_is_not_accepted_as_an_agents(pair: Pair) -> None:
    pair.server.json("PUT", "/v1/agent/service/register", {"Name": "web", "Port": 1})
    leaf = pair.server.json("GET", "/v1/agent/connect/ca/leaf/web")
    files = _as_files(pair, leaf["CertPEM"], leaf["PrivateKeyPEM"])
    pool = Pool(Dialer("", Security(TlsRules(dial=pair.authority.context(files, False)))))
    with pytest.raises(ConnectionError):
        await pool.call(pair.address, "Status.Ping", Empty())
    await pool.close()
    pair.server.until(lambda: "its certificate belongs to a service" in pair.server.log.read_text())


async def _is_kept_from_raft(pair: Pair, dialer: Dialer) -> None:
    """Check that a connection from `dialer` is denied access to Raft, and that the server logs why."""
    refusal = "its certificate does not belong to a server"
    before = pair.server.log.read_text().count(refusal)
    for dial in (partial(dialer.dial, pair.address, b""), partial(dialer.dial_raft, pair.address)):
        reader, writer = await dial(60)
        writer.write(b"\x01LICTRAFT")
        with contextlib.suppress(ConnectionError):
            assert await asyncio.wait_for(reader.read(), 60) == b""
        writer.close()
    pair.server.until(lambda: pair.server.log.read_text().count(refusal) > before)


async def test_a_client_agents_certificate_is_never_a_servers(pair: Pair) -> None:
    """Access to Raft gives full control, so no certificate that a client agent can obtain may grant it."""
    key = certificates.generate_key()
    identity = AgentIdentity("any.consul", "dc1", "evil")
    wanted = ("server.dc1.consul", "*.dc1.consul", "localhost")
    request = certificates.create_request(key, identity, wanted, ("127.0.44.1",))
    args = CASignRequest(csr=request, datacenter="dc1")
    reply = await call_insecure(Dialer(), pair.address, pair.first_context(), "AutoEncrypt.Sign", args, 60)
    pem = reply.issued_cert.cert_pem
    names = certificates.load_certificate(pem).extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["localhost"]
    assert not names.get_values_for_type(x509.IPAddress)
    assert reply.connect_ca_roots.trust_domain in reply.issued_cert.agent_uri
    files = _as_files(pair, pem, certificates.key_pem(key))
    dialer = Dialer("", Security(TlsRules(dial=pair.authority.context(files, False))))
    pool = Pool(dialer)
    await pool.call(pair.address, "Status.Ping", Empty())
    await pool.close()
    await _is_kept_from_raft(pair, dialer)


async def test_a_certificate_forged_with_the_mesh_ca_key_is_not_a_servers(pair: Pair) -> None:
    """`operator = "write"` may give the mesh another key, and with that any certificate can be signed."""
    mesh_key = certificates.generate_key()
    settings = {"PrivateKey": certificates.key_pem(mesh_key), "LeafCertTTL": "72h", "IntermediateCertTTL": "8760h"}
    wanted = {"Provider": "consul", "Config": settings}
    assert pair.server.request("PUT", "/v1/connect/ca/configuration", wanted)[0] == 200
    roots = pair.server.json("GET", "/v1/agent/connect/ca/roots")["Roots"]
    root = certificates.load_certificate(next(one["RootCert"] for one in roots if one["Active"]))
    key = certificates.generate_key()
    name = x509.DNSName("server.dc1.consul")
    made = x509.CertificateBuilder().subject_name(x509.Name([])).issuer_name(root.subject).serial_number(7)
    made = made.public_key(key.public_key()).add_extension(x509.SubjectAlternativeName([name]), critical=True)
    made = made.not_valid_before(root.not_valid_before_utc).not_valid_after(root.not_valid_after_utc)
    pem = certificates.to_pem(made.sign(mesh_key, hashes.SHA256()))  # type: ignore[arg-type]
    files = _as_files(pair, pem, certificates.key_pem(key))
    dialer = Dialer("", Security(TlsRules(dial=pair.authority.context(files, False))))
    async with asyncio.timeout(60):
        while True:  # The server must learn of the new root first.
            with contextlib.suppress(ConnectionError):
                pool = Pool(dialer)
                await pool.call(pair.address, "Status.Ping", Empty())
                break
            await asyncio.sleep(0.2)
    await pool.close()
    await _is_kept_from_raft(pair, dialer)


def test_contradictory_settings_are_named_in_the_error(tmp_path: Path) -> None:
    for number, (settings, problem) in enumerate(
        (
            ({"auto_encrypt": {"tls": True}, "server": True}, "auto_encrypt.tls: only client agents can request"),
            ({"auto_encrypt": {"allow_tls": True}}, "auto_encrypt.allow_tls: only servers"),
            ({"auto_encrypt": {"allow_tls": True}, "server": True}, "auto_encrypt.allow_tls: clients need"),
        )
    ):
        folder = tmp_path / str(number)
        agent = Agent(folder, [], {"data_dir": str(folder / "data"), **settings})
        agent.start()
        assert agent.process is not None and agent.process.wait(60) == 1
        assert problem in agent.log.read_text()
