"""The private CA for TLS between agents, and the certificates that it issues to servers, clients and the CLI.

This is not the mesh's CA: its key is a file kept by the operator, it signs the certificates from `lictor tls cert
create`, and agents trust it through `ca_file`.
"""

import datetime
from typing import Literal, NamedTuple
from urllib.parse import quote

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from mesh import naming
from mesh.identity import certificates
from mesh.naming import CaIdentity

Role = Literal["server", "client", "cli"]
MAX_DAYS = 365_000
MAX_COMMON_NAME = 64
CLOCK_SKEW = 60
"""Seconds by which the clocks of two hosts may differ."""
_TLS_USAGES = frozenset(
    (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE)
)


class CertificateAndKey(NamedTuple):
    """A certificate and its private key, as PEM."""

    certificate: str
    key: str


class CertificateSpec(NamedTuple):
    """The contents of a certificate. `dns_names` and `addresses` are added to the standard ones."""

    role: Role
    datacenter: str = "dc1"
    domain: str = "consul"
    node: str = ""
    dns_names: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    days: int = 365
    unit: str = ""
    """The organizational unit in the subject."""


def create_authority(
    now: float,
    days: int = 1825,
    domain: str = "consul",
    common_name: str = "",
    cluster_id: str = "",
    constraints: tuple[str, ...] = (),
) -> CertificateAndKey:
    """Create a self-signed CA.

    `now` is in seconds since the epoch; `constraints` are the only DNS domains it may sign for. Raises
    CertificateError.
    """
    key = certificates.generate_key()
    serial = x509.random_serial_number()
    name = _name(common_name or f"Consul Agent CA {serial}")
    identity = CaIdentity(naming.trust_domain_of(cluster_id, domain))
    uris = [x509.UniformResourceIdentifier(quote(identity.uri.lower(), ":/"))] if cluster_id else []
    begin, end = _validity(now, days)
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(serial)
        .not_valid_before(begin)
        .not_valid_after(end)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(_key_usage(authority=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(certificates.key_identifier(key)), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier(certificates.key_identifier(key), None, None), critical=False)
    )
    if uris:
        builder = builder.add_extension(x509.SubjectAlternativeName(uris), critical=False)
    if any("*" in constraint for constraint in constraints):
        raise certificates.CertificateError("a name constraint cannot contain *; a domain covers all names below it")
    if constraints:
        permitted = [_dns_name(constraint) for constraint in constraints]
        builder = builder.add_extension(x509.NameConstraints(permitted, None), critical=True)
    return CertificateAndKey(certificates.to_pem(builder.sign(key, hashes.SHA256())), certificates.key_pem(key))


def extend_authority(authority: CertificateAndKey, now: float, days: int) -> str:
    """Return a self-signed CA's certificate (PEM) with a later end. Raises CertificateError.

    It has the same name and key, so either certificate verifies what the CA has issued or will issue.
    """
    root, key = certificates.load_certificate(authority.certificate), certificates.load_key(authority.key)
    if root.public_key() != key.public_key() or root.subject != root.issuer:
        raise certificates.CertificateError("the CA is not self-signed with this key")
    builder = (
        x509.CertificateBuilder()
        .subject_name(root.subject)
        .issuer_name(root.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(root.not_valid_before_utc)
        .not_valid_after(_validity(now, days)[1])
    )
    for extension in root.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
    return certificates.to_pem(builder.sign(key, certificates.signature_hash(key)))


def role_name(spec: CertificateSpec) -> str:
    """Return the DNS name of a certificate's role: `server.dc1.consul`."""
    return f"{spec.role}.{spec.datacenter}.{spec.domain}"


def issue_certificate(authority: CertificateAndKey, spec: CertificateSpec, now: float) -> CertificateAndKey:
    """Issue a certificate for an agent or the CLI; `now` is in seconds since the epoch.

    Raises CertificateError when `authority` is not a CA, or may not sign this certificate.
    """
    root, root_key = certificates.load_certificate(authority.certificate), certificates.load_key(authority.key)
    _check_authority(root, root_key, now)
    node_names = [f"{spec.node}.{role_name(spec)}"] if spec.node else []
    dns = [*spec.dns_names, *node_names, role_name(spec), "localhost"]
    addresses = list(spec.addresses) if spec.role == "cli" else [*spec.addresses, "127.0.0.1"]
    names: list[x509.GeneralName] = [_dns_name(name) for name in dict.fromkeys(dns)]
    names += [certificates.address_name(address) for address in dict.fromkeys(addresses)]
    uses = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if spec.role != "cli":
        uses.insert(0, ExtendedKeyUsageOID.SERVER_AUTH)
    _check_extensions(root, names)
    key = certificates.generate_key()
    begin, end = _validity(now, spec.days)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(_name(role_name(spec)[:MAX_COMMON_NAME], spec.unit))
        .issuer_name(root.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(begin)
        .not_valid_after(end)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(authority=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        .add_extension(x509.SubjectKeyIdentifier(certificates.key_identifier(key)), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier(certificates.subject_identifier(root), None, None), critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .sign(root_key, certificates.signature_hash(root_key))
    )
    return CertificateAndKey(certificates.to_pem(certificate), certificates.key_pem(key))


def _check_authority(root: x509.Certificate, key: certificates.PrivateKey, now: float) -> None:
    try:
        is_authority = root.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except (x509.ExtensionNotFound, ValueError):
        is_authority = root.version is x509.Version.v1 and root.subject == root.issuer  # Version 1 has no extensions.
    if not is_authority:
        raise certificates.CertificateError("the CA's certificate is not that of an authority")
    if root.public_key() != key.public_key():
        raise certificates.CertificateError("the CA's certificate and key do not belong together")
    if not root.not_valid_before_utc.timestamp() - CLOCK_SKEW <= now <= root.not_valid_after_utc.timestamp():
        raise certificates.CertificateError("the CA's certificate has expired or is not yet valid")


def _check_extensions(root: x509.Certificate, names: list[x509.GeneralName]) -> None:
    """Check that the CA may sign for these names.

    The verifier of `cryptography` has the rules for public certificates, which many private CAs do not meet.
    """
    for extension in root.extensions:
        value, problem = extension.value, ""
        if isinstance(value, x509.KeyUsage) and not value.key_cert_sign:
            problem = "its key usage lacks keyCertSign"
        elif isinstance(value, x509.ExtendedKeyUsage) and _TLS_USAGES.isdisjoint(value):
            problem = "its extended key usage excludes TLS"
        elif isinstance(value, x509.NameConstraints):
            refused = ", ".join(str(name.value) for name in names if not _is_permitted(name, value))
            problem = refused and f"its name constraints exclude {refused}"
        if problem:
            raise certificates.CertificateError(f"the CA may not sign this certificate: {problem}")


def _is_permitted(name: x509.GeneralName, constraints: x509.NameConstraints) -> bool:
    permitted, excluded = (
        [_is_within(name, subtree) for subtree in subtrees or () if type(subtree) is type(name)]
        for subtrees in (constraints.permitted_subtrees, constraints.excluded_subtrees)
    )
    return (any(permitted) or not permitted) and not any(excluded)


def _is_within(name: x509.GeneralName, subtree: x509.GeneralName) -> bool:
    """Return whether an address is in a network, or a name in a domain; `.example` has only subdomains."""
    if isinstance(name, x509.IPAddress):
        return name.value in subtree.value
    host, domain = str(name.value).lower(), str(subtree.value).lower()
    return domain in ("", host) or host.endswith(f".{domain.removeprefix('.')}")


def _name(common_name: str, unit: str = "") -> x509.Name:
    units = [x509.NameAttribute(NameOID.ORGANIZATIONAL_UNIT_NAME, unit)] if unit else []
    try:
        return x509.Name([*units, x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    except ValueError as error:
        raise certificates.CertificateError(f"{common_name!r} is not a common name: {error}") from None


def _dns_name(name: str) -> x509.DNSName:
    try:
        return x509.DNSName(name)
    except ValueError:
        raise certificates.CertificateError(f"{name!r} is not a DNS name") from None


def _validity(now: float, days: int) -> tuple[datetime.datetime, datetime.datetime]:
    """Return a validity period that starts a minute ago, to allow for clock skew."""
    if not 1 <= days <= MAX_DAYS:
        raise certificates.CertificateError(f"days must be between 1 and {MAX_DAYS}, not {days}")
    begin = datetime.datetime.fromtimestamp(int(now) - CLOCK_SKEW, datetime.UTC)
    return begin, begin + datetime.timedelta(days=days, seconds=CLOCK_SKEW)


def _key_usage(authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=not authority,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=authority,
        crl_sign=authority,
        encipher_only=False,
        decipher_only=False,
    )
