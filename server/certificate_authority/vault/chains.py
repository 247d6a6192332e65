"""Finds the path from a PKI engine's certificates to their root. Pure.

Vault lists an engine's default issuer first; the others follow in Vault's own order, and include the root from before a
renewal and roots that a successor has signed.
"""

from collections.abc import Sequence

from cryptography import x509

from mesh.identity import certificates

MAX_CERTIFICATES = 64


def path_to_root(
    chain_certificates: Sequence[x509.Certificate], now: float, active: x509.Certificate | None = None
) -> list[x509.Certificate]:
    """Return the certificates from the first one up to a self-signed one; without such a root, the best partial path.

    Of several roots it prefers one that is valid at `now` (seconds since the epoch), then the one with the key of the
    `active` one, then the nearest, then the one that expires last.
    """

    def rank(path: list[x509.Certificate]) -> tuple[bool, bool, bool, int, float]:
        root, end = path[-1], path[-1].not_valid_after_utc.timestamp()
        return _is_root(root), now < end, active is not None and has_same_key(root, active), -len(path), end

    candidates = list(dict.fromkeys(chain_certificates[1:MAX_CERTIFICATES]))
    paths = [chain_certificates[:1]] if chain_certificates else []
    for path in paths:  # The list grows during the loop.
        if _is_root(path[-1]):
            continue
        for issuer in [candidate for candidate in candidates if certificates.is_issued_by(path[-1], candidate)]:
            candidates.remove(issuer)
            paths.append([*path, issuer])
    return max(map(list, paths), key=rank, default=[])


def has_same_key(certificate: x509.Certificate, other: x509.Certificate) -> bool:
    """Return whether two certificates belong to the same CA, which may have been renewed."""
    return certificate.subject == other.subject and certificates.key_identifier(
        certificate
    ) == certificates.key_identifier(other)


def _is_root(certificate: x509.Certificate) -> bool:
    return certificate.subject == certificate.issuer
