"""The rows of the CA's roots: created from certificates, rotated, removed when expired. All pure."""

from collections.abc import Collection, Iterable, Sequence

import msgspec
from cryptography import x509

from mesh.identity import certificates
from model.go.time import ZERO_TIME, GoTime
from model.structs.connect import CARoot, count_revocations
from server.certificate_authority.provider import IssuingRoot

RENEW_AT = 0.5
"""The fraction of the intermediate certificate's lifetime after which it is renewed."""


def make_row(root: IssuingRoot, provider: str, cluster: str, cross_certificates: Sequence[str] = ()) -> CARoot:
    """Return the row for a provider's active root. Raises CertificateError.

    `cross_certificates` (PEM) link it to the previous root, for clients that only trust that one.
    """
    certificate = certificates.load_certificate(root.certificate)
    intermediates = [
        certificates.to_pem(certificates.load_certificate(pem)) for pem in (*root.intermediates, *cross_certificates)
    ]
    issuer = certificates.load_certificate(root.intermediates[0]) if root.intermediates else certificate
    kind, bits = certificates.key_kind(certificate)
    return CARoot(
        id=certificates.fingerprint(certificate),
        name=f"{provider.capitalize()} CA Primary Cert",
        serial_number=certificate.serial_number & (1 << 64) - 1,
        signing_key_id=certificates.subject_identifier(issuer).hex(":"),
        external_trust_domain=cluster,
        not_before=GoTime.from_unix(certificate.not_valid_before_utc.timestamp()),
        not_after=GoTime.from_unix(certificate.not_valid_after_utc.timestamp()),
        root_cert=root.certificate,
        intermediate_certs=intermediates or None,
        active=True,
        private_key_type=kind,
        private_key_bits=bits,
    )


def find_issuer(root: CARoot) -> x509.Certificate | None:
    """Return the intermediate certificate that issues leaves under a root; None when the root does so itself."""
    for pem in root.intermediate_certs or ():
        certificate = certificates.load_certificate(pem)
        if certificates.subject_identifier(certificate).hex(":") == root.signing_key_id:
            # A cross-signed copy of the root has the root's own key; then the root issues leaves itself.
            root_certificate = certificates.load_certificate(root.root_cert)
            return (
                None
                if certificates.key_identifier(root_certificate) == certificates.key_identifier(certificate)
                else certificate
            )
    return None


def list_earlier_links(current: Iterable[CARoot]) -> list[str]:
    """Return the certificates (PEM) by which the earlier roots were signed by their predecessors, the latest first."""
    links = []
    for row in sorted((row for row in current if not row.active), key=lambda row: -row.rotated_out_at.unix):
        issuer = find_issuer(row)
        links += [pem for pem in row.intermediate_certs or () if certificates.load_certificate(pem) != issuer]
    return links


def is_renewal_due(certificate: x509.Certificate, now: float) -> bool:
    """Return whether an intermediate certificate should be renewed; `now` in seconds since the epoch."""
    begin, end = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    return now >= begin + (end - begin) * RENEW_AT


def rotate(current: Sequence[CARoot], new: CARoot, now: float) -> list[CARoot]:
    """Return the roots with `new` as the active one; earlier ones stay trusted, for the leaves under them."""
    rows, new = [], msgspec.structs.replace(new, revocations=count_revocations(current))
    for row in current:
        if row.id != new.id:
            rotated = msgspec.structs.replace(row, active=False, rotated_out_at=GoTime.from_unix(now))
            rows.append(rotated if row.active else row)
        elif row.active:
            new = msgspec.structs.replace(new, intermediate_certs=_merge_intermediates(row, new))
    return [*rows, new]


def revoke(current: Iterable[CARoot], root_ids: Collection[str]) -> list[CARoot]:
    """Return the roots without some, but with the active one, which counts the revocation."""
    return [
        msgspec.structs.replace(row, revocations=row.revocations + 1) if row.active else row
        for row in current
        if row.active or row.id not in root_ids
    ]


def _merge_intermediates(old_root: CARoot, new: CARoot) -> list[str] | None:
    """Return the certificates below an unchanged root: the new ones, and the links from the previous root."""
    issuer = find_issuer(old_root)
    issuer_pem = "" if issuer is None else certificates.to_pem(issuer)
    kept_certificates = [pem for pem in old_root.intermediate_certs or () if pem != issuer_pem]
    return list(dict.fromkeys([*(new.intermediate_certs or ()), *kept_certificates])) or None


def with_issuer(root: CARoot, issuer: str) -> CARoot:
    """Return a root under which another intermediate certificate (PEM) issues leaves. Raises CertificateError."""
    key = certificates.subject_identifier(certificates.load_certificate(issuer)).hex(":")
    new = msgspec.structs.replace(root, intermediate_certs=[issuer], signing_key_id=key)
    return msgspec.structs.replace(new, intermediate_certs=_merge_intermediates(root, new))


def without_expired(current: Iterable[CARoot], leaf_ttl: float, now: float) -> list[CARoot]:
    """Return the roots without those whose last leaves expired at least a leaf's lifetime ago; times in seconds."""
    return [
        row
        for row in current
        if row.active or row.rotated_out_at == ZERO_TIME or now < row.rotated_out_at.unix + 2 * leaf_ttl
    ]


def retire_former(current: Iterable[CARoot], cluster: str, now: float) -> list[CARoot]:
    """Return the roots from before a datacenter joined a cluster's trust domain, as rotated out."""
    rows = []
    for row in current:
        if row.external_trust_domain.lower() not in ("", cluster.lower()):
            rotated_out_at = GoTime.from_unix(now) if row.rotated_out_at == ZERO_TIME else row.rotated_out_at
            rows.append(msgspec.structs.replace(row, active=False, rotated_out_at=rotated_out_at))
    return rows


def comparable(roots: Iterable[CARoot]) -> list[CARoot]:
    """Return roots in a form for comparison: sorted, without their indexes."""
    return sorted(
        (msgspec.structs.replace(root, create_index=0, modify_index=0) for root in roots), key=lambda root: root.id
    )
