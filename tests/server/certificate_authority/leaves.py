"""Has an authority sign, and checks the result."""

from mesh.identity import certificates
from mesh.naming import ServiceIdentity
from model.structs.connect import CARoot
from server.certificate_authority.authority import CertificateAuthority

DEFAULTS = "fb:50:9b:45:1a:65:15:c1:68:57:73:5f:da:cd:b8:0d:0f:e2:26:eb:68:66:43:11:85:9d:67:a9:7a:56:9c:b9"
"""The ID that Consul gives to the state of a provider without settings."""


async def leaf(ca: CertificateAuthority) -> str:
    identity = ServiceIdentity(ca.trust_domain, "default", "dc1", "web")
    request = certificates.create_request(certificates.generate_key(), identity)
    return (await ca.sign(request, lambda _: None)).cert_pem


def signed_by(pem: str, root: CARoot) -> bool:
    issuer = certificates.load_certificate(root.root_cert)
    certificates.load_certificate(pem).verify_directly_issued_by(issuer)
    return True
