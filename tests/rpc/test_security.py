"""Access to the server port by client certificate: attacks that must fail."""

from __future__ import annotations

import ssl
import time
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import NameOID

from mesh.identity import certificates
from mesh.identity.agent_ca import CertificateSpec
from mesh.naming import AgentIdentity, Identity, ServiceIdentity
from rpc.security import Security, TlsRules
from rpc.tls import Tls, TlsProtocol
from tests.support.certificates import Authority

DOMAIN = "11111111-2222-3333-4444-555555555555.consul"
SERVER = x509.DNSName("server.dc1.consul")


class Doors:
    """A servers' port that trusts the operator's authority and that of the mesh, as with `auto_encrypt.allow_tls`."""

    def __init__(self, folder: Path, verify_server_hostname: bool = True) -> None:
        self.folder = folder
        self.operator = Authority(folder)
        self.mesh_key = certificates.generate_key()
        self.mesh_root = certificates.create_root(self.mesh_key, DOMAIN, 7, time.time(), 3600, "test")
        self.own = self.operator.files("server", CertificateSpec("server"))
        self.accept = self.operator.context(self.own, True)
        self.accept.load_verify_locations(cadata=certificates.to_pem(self.mesh_root))
        self.security = Security(
            TlsRules(
                accept=self.accept,
                verify_incoming=True,
                verify_server_hostname=verify_server_hostname,
                server_name="server.dc1.consul",
                authorities=frozenset({ssl.PEM_cert_to_DER_cert(Path(self.operator.ca).read_text())}),
                mesh_authorities=frozenset({ssl.PEM_cert_to_DER_cert(certificates.to_pem(self.mesh_root))}),
            )
        )

    def of_the_mesh(self, identity: Identity, *names: x509.GeneralName) -> dict[str, str]:
        """A certificate that the mesh's authority signed, with any names, as files."""
        key = certificates.generate_key()
        request, _ = certificates.load_request(certificates.create_request(key, identity))
        issued = certificates.sign_leaf(request, identity, self.mesh_root, self.mesh_key, 8, time.time(), 3600, names)
        return self.files(issued.pem, key)

    def files(self, pem: str, key: certificates.PrivateKey) -> dict[str, str]:
        certificate, private = self.folder / "shown.pem", self.folder / "shown-key.pem"
        certificate.write_text(pem)
        private.write_text(certificates.key_pem(key))
        return {"ca_file": self.operator.ca, "cert_file": str(certificate), "key_file": str(private)}

    def enter(self, files: dict[str, str]) -> tuple[bool, bool]:
        """Whether a client with this certificate may speak Raft, and may make calls."""
        tls = self.connection(self.operator.context(files, False))[0]
        return self.security.may_speak_raft(tls), self.security.may_call(tls)

    def connection(
        self, context: ssl.SSLContext, session: ssl.SSLSession | None = None
    ) -> tuple[TlsProtocol, ssl.SSLObject]:
        """The server's end of a connection, its handshake done, and the client's."""
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(incoming, outgoing, session=session)
        protocol = TlsProtocol.__new__(TlsProtocol)
        protocol.tls = Tls(self.accept, True)
        for _ in range(3):
            for step in (client.do_handshake, lambda: client.read(1)):
                try:
                    step()
                except ssl.SSLWantReadError:
                    break
            protocol.tls.receive(outgoing.read())
            incoming.write(protocol.tls.take_output())
        assert protocol.tls.is_open
        return protocol, client


def test_each_kind_of_certificate_grants_only_its_own_access(tmp_path: Path) -> None:
    doors = Doors(tmp_path)
    assert doors.enter(doors.own) == (True, True)
    assert doors.enter(doors.operator.files("client", CertificateSpec("client"))) == (False, True)
    assert doors.enter(doors.operator.files("other", CertificateSpec("server", datacenter="dc2"))) == (False, True)
    assert doors.enter(doors.of_the_mesh(AgentIdentity(DOMAIN, "dc1", "c"))) == (False, True)
    assert doors.enter(doors.of_the_mesh(ServiceIdentity(DOMAIN, "default", "dc1", "web"))) == (False, False)


@pytest.mark.parametrize("verify_server_hostname", [True, False])
def test_a_mesh_certificate_with_a_server_name_is_not_a_server(tmp_path: Path, verify_server_hostname: bool) -> None:
    doors = Doors(tmp_path, verify_server_hostname)
    assert doors.enter(doors.of_the_mesh(AgentIdentity(DOMAIN, "dc1", "c"), SERVER)) == (False, True)
    assert not doors.enter(doors.of_the_mesh(ServiceIdentity(DOMAIN, "default", "dc1", "web"), SERVER))[0]
    assert not doors.enter(doors.operator.files("client", CertificateSpec("client")))[0]
    assert doors.enter(doors.own)[0]


def test_the_mesh_ca_key_cannot_create_a_server_certificate(tmp_path: Path) -> None:
    """`operator = "write"` can set the key and so issue any certificate, but none from the operator's CA."""
    doors = Doors(tmp_path)
    key = certificates.generate_key()
    made = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "server.dc1.consul")]))
        .issuer_name(doors.mesh_root.subject)
        .public_key(key.public_key())
        .serial_number(9)
        .not_valid_before(doors.mesh_root.not_valid_before_utc)
        .not_valid_after(doors.mesh_root.not_valid_after_utc)
        .add_extension(x509.SubjectAlternativeName([SERVER]), critical=False)
        .sign(doors.mesh_key, hashes.SHA256())  # type: ignore[arg-type]
    )
    assert not doors.enter(doors.files(certificates.to_pem(made), key))[0]


def test_a_resumed_session_is_not_enough_for_raft(tmp_path: Path) -> None:
    doors = Doors(tmp_path)
    context = doors.operator.context(doors.own, False)
    first, client = doors.connection(context)
    assert doors.security.may_speak_raft(first)
    second, client = doors.connection(context, client.session)
    assert client.session_reused and not doors.security.may_speak_raft(second)
