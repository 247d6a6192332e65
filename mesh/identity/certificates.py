"""Certificates of the mesh: roots, leaves and signing requests, with the same contents as Consul's.

Keys are ECDSA (P-256 by default) or RSA. Key identifiers are the SHA-256 of the public key.
"""

import datetime
import hashlib
import ipaddress
from collections.abc import Sequence
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from mesh.naming import CaIdentity, Identity, SpiffeError, parse_identity, primary_uri
from model.go.pem import compact_pem

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
Address = ipaddress.IPv4Address | ipaddress.IPv6Address
MAX_PEM = 1 << 20
MAX_REQUEST = 64 << 10
RSA_BITS = range(2048, 8193)
"""Accepted RSA key sizes in a request: smaller keys are weak, and larger ones slow down every peer."""
CA_BACKDATING = 2 * 24 * 3600
"""Seconds by which a CA's certificate is backdated: unlike a leaf, it is not replaced once a wrong clock is set."""
_CURVES: dict[int, ec.EllipticCurve] = {
    224: ec.SECP224R1(),
    256: ec.SECP256R1(),
    384: ec.SECP384R1(),
    521: ec.SECP521R1(),
}


class CertificateError(ValueError):
    """An invalid key, request or certificate; the message is the reason."""


class IssuedCertificate(NamedTuple):
    """A leaf certificate: PEM, serial number as hex pairs, validity in seconds since the epoch, and identity."""

    pem: str
    serial: str
    valid_after: float
    valid_before: float
    identity: Identity


def generate_key(kind: str = "ec", bits: int = 256) -> PrivateKey:
    """Generate a private key; `kind` is "ec" or "rsa"."""
    if kind == "rsa":
        return rsa.generate_private_key(65537, bits)
    return ec.generate_private_key(_CURVES[bits])


def key_kind(holder: PrivateKey | x509.Certificate) -> tuple[str, int]:
    """Return the kind and size of a key, as `generate_key` takes them. Raises CertificateError."""
    key = holder.public_key()
    if not isinstance(key, ec.EllipticCurvePublicKey | rsa.RSAPublicKey):
        raise CertificateError("the key must be ECDSA or RSA")
    return "rsa" if isinstance(key, rsa.RSAPublicKey) else "ec", key.key_size


def key_pem(key: PrivateKey) -> str:
    """Return a private key as unencrypted PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.TraditionalOpenSSL, serialization.NoEncryption()
    ).decode()


def to_pkcs8(pem: str) -> str:
    """Return a private key in the only form that all TLS libraries read. Raises CertificateError."""
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    return load_key(pem).private_bytes(*form).decode()


def load_key(pem: str) -> PrivateKey:
    """Read a private key. Raises CertificateError."""
    try:
        key = serialization.load_pem_private_key(compact_pem(pem), None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise CertificateError("no PEM-encoded data found") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise CertificateError("private key must be ECDSA or RSA")
    return key


def load_certificate(pem: str) -> x509.Certificate:
    """Read the first certificate of a PEM text. Raises CertificateError."""
    if len(pem) > MAX_PEM:
        raise CertificateError("certificate is too large")
    try:
        return x509.load_pem_x509_certificate(compact_pem(pem))
    except ValueError:
        raise CertificateError("no PEM-encoded data found") from None


def load_certificates(pem: str) -> list[x509.Certificate]:
    """Read all certificates of a PEM text, at least one. Raises CertificateError."""
    if len(pem) > MAX_PEM:
        raise CertificateError("certificate is too large")
    try:
        return x509.load_pem_x509_certificates(compact_pem(pem))
    except ValueError:
        raise CertificateError("no PEM-encoded data found") from None


def to_pem(certificate: x509.Certificate) -> str:
    """Return a certificate as PEM."""
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def fingerprint(certificate: x509.Certificate) -> str:
    """Return the SHA-1 of a certificate as hex pairs with colons; Consul's ID of a root."""
    return hashlib.sha1(certificate.public_bytes(serialization.Encoding.DER)).digest().hex(":")


def key_identifier(key: PrivateKey | x509.CertificateSigningRequest | x509.Certificate) -> bytes:
    """Return the SHA-256 of the public key (DER)."""
    public = key.public_key()
    der = public.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(der).digest()


def format_serial(serial: int) -> str:
    """Return a serial number as hex pairs with colons, at least one pair."""
    return serial.to_bytes(max(1, (serial.bit_length() + 7) // 8), "big").hex(":")


def signature_hash(key: PrivateKey) -> hashes.SHA256 | hashes.SHA384 | hashes.SHA512:
    """Return the hash that matches a key's strength."""
    if isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.key_size > 256:
        return hashes.SHA384() if key.curve.key_size <= 384 else hashes.SHA512()
    return hashes.SHA256()


def _to_datetime(seconds: float) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(int(seconds), datetime.UTC)


_CA_USAGE = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)
_LEAF_USAGE = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=True,
    data_encipherment=True,
    key_agreement=True,
    key_cert_sign=False,
    crl_sign=False,
    encipher_only=False,
    decipher_only=False,
)


def create_root(
    key: PrivateKey, trust_domain: str, serial: int, now: float, ttl: float, name_tag: str
) -> x509.Certificate:
    """Create a self-signed root; times in seconds. `name_tag` makes its common name unique."""
    cluster = trust_domain.partition(".")[0][:8]
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"pri-{name_tag}.consul.ca.{cluster}.consul")])
    identifier = key_identifier(key)
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(serial)
        .not_valid_before(_to_datetime(now - CA_BACKDATING))
        .not_valid_after(_to_datetime(now + ttl))
        .add_extension(_CA_USAGE, critical=True)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(identifier), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier(identifier, None, None), critical=False)
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(CaIdentity(trust_domain).uri)]), critical=False
        )
        .sign(key, signature_hash(key))
    )


def cross_sign(
    new_root: x509.Certificate, old_root: x509.Certificate, old_key: PrivateKey, serial: int, now: float, ttl: float
) -> x509.Certificate:
    """Sign the new root's key with the old root, so that clients that trust only the old root accept the new leaves."""
    builder = (
        x509.CertificateBuilder()
        .subject_name(new_root.subject)
        .issuer_name(old_root.subject)
        .public_key(new_root.public_key())
        .serial_number(serial)
        .not_valid_before(_to_datetime(now - CA_BACKDATING))
        .not_valid_after(_to_datetime(now + ttl))
    )
    for extension in new_root.extensions:
        if not isinstance(extension.value, x509.AuthorityKeyIdentifier):
            builder = builder.add_extension(extension.value, extension.critical)
    authority = x509.AuthorityKeyIdentifier(subject_identifier(old_root), None, None)
    return builder.add_extension(authority, critical=False).sign(old_key, signature_hash(old_key))


def create_intermediate(
    request: x509.CertificateSigningRequest,
    root: x509.Certificate,
    root_key: PrivateKey,
    authority: CaIdentity,
    serial: int,
    now: float,
    ttl: float,
) -> x509.Certificate:
    """Create a certificate for another datacenter, which may issue leaves but no further CAs.

    Times are in seconds. Only the key of the validated request is used.
    """
    trust_domain = authority.trust_domain
    lifetime = min(ttl, root.not_valid_after_utc.timestamp() - now)
    backdating = max(60, min(CA_BACKDATING, lifetime / 10))  # It is renewed halfway through its validity.
    identifier = key_identifier(request)
    name = f"sec-{identifier.hex()[:7]}.consul.ca.{trust_domain.partition('.')[0][:8]}.consul"
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]))
        .issuer_name(root.subject)
        .public_key(request.public_key())
        .serial_number(serial)
        .not_valid_before(_to_datetime(now - backdating))
        .not_valid_after(min(_to_datetime(now + ttl), root.not_valid_after_utc))
        .add_extension(_CA_USAGE, critical=True)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(identifier), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier(subject_identifier(root), None, None), critical=False)
        .add_extension(x509.SubjectAlternativeName([x509.UniformResourceIdentifier(authority.uri)]), critical=False)
        .sign(root_key, signature_hash(root_key))
    )


def check_intermediate(
    certificate: x509.Certificate,
    holder: PrivateKey | x509.CertificateSigningRequest,
    root: x509.Certificate,
    intermediates: Sequence[x509.Certificate] = (),
) -> None:
    """Check that a certificate lets the holder of a key issue leaves on behalf of a root.

    `intermediates` are certificates that may lead from it to the root. Raises CertificateError.
    """
    if key_identifier(certificate) != key_identifier(holder):
        raise CertificateError("the intermediate certificate is for another key")
    if not _is_chain_to(certificate, root, intermediates):
        raise CertificateError("the intermediate certificate was not issued by the active root")
    try:
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except (ValueError, x509.ExtensionNotFound):
        constraints = x509.BasicConstraints(ca=False, path_length=None)
    if not constraints.ca:
        raise CertificateError("the intermediate certificate may not issue others")


def _is_chain_to(
    certificate: x509.Certificate, root: x509.Certificate, intermediates: Sequence[x509.Certificate]
) -> bool:
    if is_issued_by(certificate, root):
        return True
    issuers = [issuer for issuer in intermediates if issuer != certificate and is_issued_by(certificate, issuer)]
    return any(_is_chain_to(issuer, root, [other for other in intermediates if other != issuer]) for issuer in issuers)


def is_chain_to(chain: Sequence[str], root: str) -> bool:
    """Return whether the first certificate in `chain` (PEM) was issued by a root, directly or through the others."""
    first, *others = map(load_certificate, chain)
    return _is_chain_to(first, load_certificate(root), others)


def is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return whether an issuer signed a certificate."""
    try:
        certificate.verify_directly_issued_by(issuer)
        return True
    except (InvalidSignature, TypeError, ValueError):
        return False


def issuer_chain(issuer: x509.Name, candidates: Sequence[str]) -> list[str]:
    """Return the chain of certificates (PEM) from an issuer's name upwards.

    They are matched by name only; clients verify them when they receive them with a leaf.
    """
    remaining = dict.fromkeys(load_certificate(pem) for pem in candidates)
    names, chain = [issuer], []
    for name in names:
        for certificate in [certificate for certificate in remaining if certificate.subject == name]:
            del remaining[certificate]
            chain.append(to_pem(certificate))
            names.append(certificate.issuer)
    return chain


def subject_identifier(certificate: x509.Certificate) -> bytes:
    """Return the identifier by which certificates issued by this one refer to its key."""
    try:
        return certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest
    except x509.ExtensionNotFound:
        return key_identifier(certificate)


def unmap_address(address: Address) -> Address:
    """Return an address as Go's clients compare it: `::ffff:10.0.0.1` is `10.0.0.1`."""
    return (address.ipv4_mapped or address) if isinstance(address, ipaddress.IPv6Address) else address


def address_name(text: str) -> x509.IPAddress:
    """Return an IP address as a name in a certificate. Raises CertificateError."""
    try:
        return x509.IPAddress(unmap_address(ipaddress.ip_address(text)))
    except ValueError:
        raise CertificateError(f"{text!r} is not an IP address") from None


def create_request(
    key: PrivateKey, identity: Identity, dns_names: tuple[str, ...] = (), addresses: tuple[str, ...] = ()
) -> str:
    """Create a certificate request (PEM) for an identity, and for DNS names and IP addresses."""
    names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(identity.uri)]
    names.extend(x509.DNSName(name) for name in dns_names)
    names.extend(map(address_name, addresses))
    request = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(x509.Name([]))
        .add_extension(x509.SubjectAlternativeName(names), critical=True)  # RFC 5280 requires it without a subject.
        .sign(key, signature_hash(key))
    )
    return request.public_bytes(serialization.Encoding.PEM).decode()


def load_request(pem: str) -> tuple[x509.CertificateSigningRequest, Identity]:
    """Parse and check a request; returns it and the requested identity. Raises CertificateError."""
    if len(pem) > MAX_REQUEST:
        raise CertificateError(f"CSR is larger than {MAX_REQUEST} bytes")
    try:
        request = x509.load_pem_x509_csr(compact_pem(pem))
    except ValueError:
        raise CertificateError("no PEM-encoded data found") from None
    _check_key(request)
    try:
        if not request.is_signature_valid:
            raise CertificateError("CSR is not signed by its own key, or with SHA-1")
        names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except CertificateError:
        raise
    except (InvalidSignature, UnsupportedAlgorithm, ValueError, x509.ExtensionNotFound):
        raise CertificateError("CSR SAN contains an invalid number of URIs: 0") from None
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    if len(uris) != 1:
        raise CertificateError(f"CSR SAN contains an invalid number of URIs: {len(uris)}")
    try:
        identity = parse_identity(uris[0])
        if parse_identity(identity.uri) != identity:  # A name with a slash in it would read as another path.
            raise SpiffeError(f"SPIFFE ID is not in the expected format: {uris[0]}")
    except SpiffeError as error:
        raise CertificateError(str(error)) from None
    return request, identity


def check_curve(curve: ec.EllipticCurve, description: str) -> None:
    """Raise CertificateError for a curve that Go does not know; `description` names the key in the error."""
    if not any(curve.name == known.name for known in _CURVES.values()):
        raise CertificateError(f"{description} is on the curve {curve.name}, not on P-224 to P-521")


def _check_key(request: x509.CertificateSigningRequest) -> None:
    """Check that a request's key is of a supported kind and size, before anything is verified."""
    try:
        key = request.public_key()
    except (UnsupportedAlgorithm, ValueError):
        raise CertificateError("the key of the CSR cannot be read") from None
    if isinstance(key, ec.EllipticCurvePublicKey):
        check_curve(key.curve, "the key of the CSR")
    elif not isinstance(key, rsa.RSAPublicKey):
        raise CertificateError("the key of the CSR must be ECDSA or RSA")
    elif key.key_size not in RSA_BITS:
        raise CertificateError(
            f"the RSA key of the CSR has {key.key_size} bits, not {RSA_BITS.start} to {RSA_BITS.stop - 1}"
        )


def sign_leaf(
    request: x509.CertificateSigningRequest,
    identity: Identity,
    root: x509.Certificate,
    root_key: PrivateKey,
    serial: int,
    now: float,
    ttl: float,
    names: Sequence[x509.GeneralName] = (),
) -> IssuedCertificate:
    """Issue a leaf for the key of a checked request; it is backdated by a minute to allow for clock skew.

    It carries `identity` and `names` and nothing else from the request.
    """
    after, before = int(now) - 60, int(now + ttl)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name([]))
        .issuer_name(root.subject)
        .public_key(request.public_key())
        .serial_number(serial)
        .not_valid_before(_to_datetime(after))
        .not_valid_after(_to_datetime(before))
        .add_extension(_LEAF_USAGE, critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH]), critical=False
        )
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.SubjectKeyIdentifier(key_identifier(request)), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier(subject_identifier(root), None, None), critical=False)
        .add_extension(
            x509.SubjectAlternativeName([x509.UniformResourceIdentifier(identity.uri), *names]), critical=True
        )
        .sign(root_key, signature_hash(root_key))
    )
    return IssuedCertificate(to_pem(certificate), format_serial(serial), float(after), float(before), identity)


def parse_issued(pem: str, identity: Identity, account_uris: Sequence[str] = ()) -> IssuedCertificate:
    """Parse a certificate issued elsewhere for an identity and account. Raises CertificateError if it names others."""
    certificate = load_certificate(pem)
    if read_identity(certificate) != identity or _read_uris(certificate)[1:] != list(account_uris):
        raise CertificateError(f"the certificate is not for {' and '.join((identity.uri, *account_uris))}")
    after, before = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    return IssuedCertificate(to_pem(certificate), format_serial(certificate.serial_number), after, before, identity)


def _read_uris(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, ValueError):
        raise CertificateError("the certificate names no SPIFFE ID") from None
    return names.get_values_for_type(x509.UniformResourceIdentifier)


def read_identity(certificate: x509.Certificate) -> Identity:
    """Read the identity in a certificate. Raises CertificateError."""
    uris = _read_uris(certificate)
    if not primary_uri(uris):
        raise CertificateError(f"the certificate names {len(uris)} URIs instead of one SPIFFE ID")
    try:
        return parse_identity(uris[0])
    except SpiffeError as error:
        raise CertificateError(str(error)) from None
