"""TLS contexts of a leaf and its roots; keys never touch the disk."""

import base64
import ssl
from collections.abc import Sequence
from typing import Any

from mesh.entries.tls import HYBRID, SUITES
from mesh.naming import ServiceIdentity, SpiffeError, parse_identity, primary_uri
from mesh.snapshot.parts import Leaf, TlsVersions
from model.operating_system import descriptor_path, open_anonymous_file
from rpc import contexts

_HAS_HYBRID = ssl.OPENSSL_VERSION_INFO >= (3, 5)
"""Whether OpenSSL has a post-quantum key exchange, which it then prefers."""
_DEFAULT_CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""Those that Envoy and Consul's proxy accept for TLS 1.2; Python would also accept CBC."""
_LARGER_CURVE_OIDS = b"\x06\x05\x2b\x81\x04\x00"
"""The common prefix of the OIDs of P-384 and P-521 in keys and certificates."""


def _configure(
    context: ssl.SSLContext, leaf: Leaf, roots: Sequence[str], alpn: Sequence[str], versions: TlsVersions
) -> ssl.SSLContext:
    context.minimum_version = contexts.VERSIONS.get(versions.minimum, ssl.TLSVersion.TLSv1_2)
    if versions.maximum in contexts.VERSIONS:
        context.maximum_version = contexts.VERSIONS[versions.maximum]
    if ciphers := [SUITES[name] for name in versions.ciphers if name in SUITES]:
        context.set_ciphers(":".join(ciphers))
    contexts.choose_groups(context, [group for group in versions.groups if group != HYBRID or _HAS_HYBRID])
    context.check_hostname = False  # Identities are SPIFFE IDs, which the caller compares.
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata="".join(roots))
    load_from_memory(context, leaf.certificate, leaf.private_key)
    if alpn:
        context.set_alpn_protocols(list(alpn))
    return context


def load_from_memory(context: ssl.SSLContext, certificate: str, private_key: str) -> None:
    """Load a certificate and its key, both PEM, into a context through files without names."""
    with open_anonymous_file(certificate.encode()) as chain, open_anonymous_file(private_key.encode()) as key:
        context.load_cert_chain(descriptor_path(chain.fileno()), descriptor_path(key.fileno()))


def server_context(
    leaf: Leaf, roots: Sequence[str], alpn: Sequence[str] = (), versions: TlsVersions = TlsVersions()
) -> ssl.SSLContext:
    """Make the public listener's context: callers must present a mesh certificate, and may offer one of `alpn`."""
    context = _configure(contexts.server_context(), leaf, roots, alpn, versions)
    if not versions.ciphers and context.minimum_version >= ssl.TLSVersion.TLSv1_2:
        context.set_ciphers(_DEFAULT_CIPHERS)
    context.num_tickets = 1  # Callers keep one session, and a ticket costs a tenth of a handshake.
    return context


def client_context(
    leaf: Leaf, roots: Sequence[str], alpn: Sequence[str] = (), versions: TlsVersions = TlsVersions()
) -> ssl.SSLContext:
    """Make the context for calls to upstreams, which are offered `alpn`."""
    context = _configure(contexts.client_context(), leaf, roots, alpn, versions)
    key = base64.b64decode("".join(leaf.private_key.strip().splitlines()[1:-1]))
    if versions.groups or _HAS_HYBRID:  # Other ends may not accept P-256, or a better group exists.
        return context
    # OpenSSL 3.0 spends 5 ms per handshake on the curves that it offers besides P-256, which everyone supports. With
    # TLS 1.2 they also limit the keys that a certificate may have, so a mesh with larger keys must keep offering them.
    if not any(_LARGER_CURVE_OIDS in data for data in (key, *context.get_ca_certs(binary_form=True))):
        context.set_ecdh_curve("prime256v1")
    return context


def peer_uris(certificate: dict[str, Any] | None) -> list[str]:
    """Return the URIs in a verified peer certificate."""
    names = (certificate or {}).get("subjectAltName", ())
    return [value for kind, value in names if kind == "URI"]


def peer_service(uris: Sequence[str], trust_domain: str) -> ServiceIdentity | None:
    """Return the service whose certificate has these URIs; None unless it is in this trust domain."""
    try:
        identity = parse_identity(primary_uri(uris))
    except SpiffeError:
        return None
    if not isinstance(identity, ServiceIdentity) or identity.trust_domain != trust_domain.lower():
        return None
    return identity
