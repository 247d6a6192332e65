"""Servers with a certificate authority, and helpers that verify the certificates it issues."""

from __future__ import annotations

from typing import Any

from cryptography import x509

from mesh.identity import certificates
from mesh.naming import ServiceIdentity
from model.commands import CommandType, encode_command
from model.errors import classify
from model.structs.connect import IssuedCert
from server.certificate_authority.authority import CertificateAuthority
from server.leader.secondary_ca import SecondaryCa
from server.query.dispatch import dispatch
from tests.server.endpoints.fake import FakeServer


class MeshServer(FakeServer):
    """A server with an authority; those of dc2 ask the one of dc1."""

    def __init__(self, primary: MeshServer | None = None) -> None:
        super().__init__()
        if primary is not None:
            self.datacenter = "dc2"
            self.elsewhere = {"dc1": ["10.0.0.1:8300"]}
            self.forward_to = primary

        self.lead_anew()

    def lead_anew(self, **settings: Any) -> None:
        """Start a new leader on the same state."""

        async def apply(kind: int, request: Any) -> Any:
            return await self.raft.propose(encode_command(CommandType(kind), request))

        self.authority = CertificateAuthority(
            self.datacenter, lambda: self.store, apply, self.uuid, primary="dc1", **settings
        )

    @property
    def ca(self) -> CertificateAuthority:
        return self.authority

    async def call(self, method: str, args: Any = None, **fields: Any) -> Any:
        return await (dispatch(self, method, args) if args is not None else super().call(method, **fields))

    async def follow(self) -> None:
        """Fetch the primary's roots once."""
        follower = SecondaryCa(self).long_poll()
        follower.start()
        heard = await follower.wait(0, 60)
        follower.close()
        if not heard:
            raise classify(str(follower.error))

    async def leaf(self) -> IssuedCert:
        identity = ServiceIdentity(self.ca.trust_domain, "default", self.datacenter, "web")
        issued = await self.call(
            "ConnectCA.Sign", csr=certificates.create_request(certificates.generate_key(), identity)
        )
        assert isinstance(issued, IssuedCert)
        return issued

    def root(self) -> x509.Certificate:
        active = self.store.connect_ca.active_root()
        assert active is not None
        return certificates.load_certificate(active.root_cert)


def chain(issued: IssuedCert) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates(issued.cert_pem.encode())


def is_trusted(issued: IssuedCert, root: x509.Certificate) -> bool:
    """Whether a client that trusts only `root` accepts a leaf with its accompanying chain."""
    leaf, *known = chain(issued)
    reached = [leaf]
    for one in reached:
        if certificates.is_issued_by(one, root):
            return True
        reached += [issuer for issuer in known if issuer not in reached and certificates.is_issued_by(one, issuer)]
    return False
