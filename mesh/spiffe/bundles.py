"""SPIFFE bundles: the roots and the JWT keys of one trust domain, as a JSON Web Key Set."""

import base64
from collections.abc import Iterable
from typing import Any, NamedTuple

import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding
from jwt.algorithms import ECAlgorithm, RSAAlgorithm
from jwt.exceptions import PyJWTError

from model.structs.connect import SpiffeBundle

X509_USE, JWT_USE = "x509-svid", "jwt-svid"
REFRESH_HINT = 60
"""In seconds: ours, and that of a bundle without one."""
MAX_DOCUMENT = 512 << 10
MAX_BYTES = 64 << 10
"""For what is kept of one bundle. All reach a program in one message, which gRPC limits to 4 MiB."""
MAX_ROOTS, MAX_SUBJECT = 32, 512
"""Envoy lists the subjects of all roots in each handshake, where they must fit into 64 KiB."""
_KEY_TYPES: dict[str, type[RSAAlgorithm | ECAlgorithm]] = {"RSA": RSAAlgorithm, "EC": ECAlgorithm}
_PUBLIC_MEMBERS = ("kty", "n", "e", "crv", "x", "y")
_CURVES = (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)
_INVALID = (ValueError, TypeError, KeyError, PyJWTError, UnsupportedAlgorithm, x509.InvalidVersion)

PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey
Jwk = dict[str, str]


class BundleError(ValueError):
    """An invalid bundle, root or key."""


class _Document(msgspec.Struct):
    keys: list[dict[str, Any]] | None
    spiffe_refresh_hint: int | None = None


class ParsedBundle(NamedTuple):
    """What an endpoint has served. It replaces the last bundle even if it has a `problem`."""

    bundle: SpiffeBundle
    refresh_hint: int
    problem: str


def parse_bundle(trust_domain: str, data: bytes, now: float = 0.0) -> ParsedBundle:
    """Parse the response of a bundle endpoint. Raises BundleError.

    Keys of unknown uses and types are skipped, as are roots that have expired by `now`: SPIRE serves those for a day.
    """
    if len(data) > MAX_DOCUMENT:
        raise BundleError(f"the bundle has more than {MAX_DOCUMENT} bytes")
    try:
        document = msgspec.json.decode(data, type=_Document)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        raise BundleError(f"not a SPIFFE bundle: {error}") from None
    roots, jwt_keys, has_expired_root = [], {}, False
    for number, key in enumerate(document.keys or ()):
        use = key.get("use") if str(key.get("kty")) in _KEY_TYPES else None
        try:
            if use == X509_USE:
                if not isinstance(chain := key.get("x5c"), list) or not chain:
                    raise BundleError("x5c is missing")
                root = x509.load_der_x509_certificate(base64.b64decode(chain[0], validate=True))
                if root.not_valid_after_utc.timestamp() >= now:
                    roots.append(root)
                else:
                    has_expired_root = True
            elif use == JWT_USE:
                if not isinstance(key_id := key.get("kid"), str) or not key_id or key_id in jwt_keys:
                    raise BundleError("kid is missing, or not unique")
                jwt_keys[key_id] = {**encode_jwk(decode_jwk(key)), "kid": key_id}
        except _INVALID as error:
            raise BundleError(f"keys[{number}]: {str(error)[:200]}") from None
    ordered = [jwt_keys[key_id] for key_id in sorted(jwt_keys)]
    bundle = SpiffeBundle(trust_domain=trust_domain, roots=sorted(_check_roots(roots)), jwt_keys=ordered)
    if len(msgspec.json.encode((bundle.roots, ordered))) > MAX_BYTES:
        raise BundleError(f"its {len(roots)} roots and {len(ordered)} JWT keys have more than {MAX_BYTES} bytes")
    problem = ""
    if not roots and has_expired_root:
        problem = "the URL serves only expired roots, so no certificate of that domain is trusted"
    elif not roots and not jwt_keys:
        problem = "the URL serves no valid key with the use x509-svid or jwt-svid, so nobody of that domain is trusted"
    return ParsedBundle(bundle, document.spiffe_refresh_hint or REFRESH_HINT, problem)


def parse_roots(texts: Iterable[str]) -> list[str]:
    """Return each certificate in some PEM texts by itself. Raises BundleError."""
    texts = list(texts)
    if sum(map(len, texts)) > MAX_BYTES:
        raise BundleError(f"the certificates have more than {MAX_BYTES} bytes")
    try:
        roots = _load_certificates(texts)
    except _INVALID:
        raise BundleError("expected certificates in PEM") from None
    return _check_roots(roots)


def _load_certificates(texts: Iterable[str]) -> list[x509.Certificate]:
    return [item for text in texts for item in x509.load_pem_x509_certificates(text.encode())]


def _check_roots(roots: list[x509.Certificate]) -> list[str]:
    """Return roots as PEM. One that a proxy or a library cannot parse would cost it the local ones, too."""
    roots = list(dict.fromkeys(roots))
    if len(roots) > MAX_ROOTS:
        raise BundleError(f"there are more than {MAX_ROOTS} roots")
    for number, root in enumerate(roots, 1):
        try:
            _check_key(root.public_key())
            constraints = [item.value for item in root.extensions if isinstance(item.value, x509.BasicConstraints)]
            if root.version != x509.Version.v3 or not any(item.ca for item in constraints):
                raise BundleError("it is not that of a CA")
            if root.serial_number < 0:
                raise BundleError("its serial number is negative")
            if max(len(name.public_bytes()) for name in (root.subject, root.issuer)) > MAX_SUBJECT:
                raise BundleError(f"its subject or issuer has more than {MAX_SUBJECT} bytes")
        except (*_INVALID, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
            raise BundleError(f"certificate {number}: {str(error)[:200]}") from None
    return [root.public_bytes(Encoding.PEM).decode() for root in roots]


def _check_key(key: object) -> PublicKey:
    if isinstance(key, rsa.RSAPublicKey) and 2048 <= key.key_size <= 8192:
        return key
    if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, _CURVES):
        return key
    raise BundleError("a key must be RSA with 2048 to 8192 bits, P-256, P-384 or P-521")


def decode_jwk(jwk: Jwk) -> PublicKey:
    """Return a public key. It raises no error for the keys of a `SpiffeBundle`."""
    return _check_key(_KEY_TYPES[jwk["kty"]].from_jwk({name: jwk[name] for name in _PUBLIC_MEMBERS if name in jwk}))


def encode_jwk(key: object) -> Jwk:
    """Return the members that define a public key. Raises BundleError."""
    key = _check_key(key)
    jwk = RSAAlgorithm.to_jwk(key, True) if isinstance(key, rsa.RSAPublicKey) else ECAlgorithm.to_jwk(key, True)
    return {name: jwk[name] for name in _PUBLIC_MEMBERS if name in jwk}


def join_der(texts: Iterable[str]) -> bytes:
    """Return the certificates in valid PEM texts as the Workload API has them."""
    return b"".join(item.public_bytes(Encoding.DER) for item in _load_certificates(texts))


def compose_key_set(bundle: SpiffeBundle, **members: str) -> dict[str, Any]:
    """Return a key set with only the JWT keys, each with some more members."""
    return {"keys": [{**members, **key} for key in bundle.jwt_keys or ()]}


def compose_bundle_document(bundle: SpiffeBundle, sequence: int) -> dict[str, Any]:
    """Return what a bundle endpoint serves. Raises BundleError for a root whose key has no such form."""
    roots = [
        {"use": X509_USE, **encode_jwk(root.public_key()), "x5c": [base64.b64encode(der).decode()]}
        for root in _load_certificates(bundle.roots or ())
        for der in [root.public_bytes(Encoding.DER)]
    ]
    keys = roots + compose_key_set(bundle, use=JWT_USE)["keys"]
    return {"keys": keys, "spiffe_sequence": sequence, "spiffe_refresh_hint": REFRESH_HINT}
