"""JSON Web Tokens: verifies the signature, the audience and the validity.

Nothing here uses the network or a clock: keys and the time (seconds since the Unix epoch) are arguments. Only
asymmetric signatures count, whatever the token's header says, so that no public key can serve as a shared secret.
"""

import json
import re
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any, NamedTuple

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from jwt.algorithms import ECAlgorithm, OKPAlgorithm, RSAAlgorithm, get_default_algorithms
from jwt.exceptions import PyJWTError
from jwt.utils import base64url_decode

from model.go.json import JsonError, match_fields, parse_json
from server.acl.login.errors import LoginRefused
from server.acl.login.jwt_settings import JwtSettings, PublicKey, is_usable

MAX_TOKEN = 64 << 10
"""Maximum length of a token."""
MAX_KEYS = 256
"""Maximum keys in one key set."""
_RSA = frozenset(("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"))
_PSS_HASHES = {"PS256": hashes.SHA256(), "PS384": hashes.SHA384(), "PS512": hashes.SHA512()}
_CURVES = {"secp256r1": frozenset(("ES256",)), "secp384r1": frozenset(("ES384",)), "secp521r1": frozenset(("ES512",))}
_EDWARDS = frozenset(("EdDSA",))
_PUBLIC_MEMBERS = frozenset(("kty", "n", "e", "crv", "x", "y"))
_DISCOVERY_ALGORITHMS = frozenset(("RS256",))
"""The algorithms of an issuer found by discovery, unless the settings say otherwise."""
_DISCOVERY_LEEWAY = 60
"""Seconds by which "not before" may be in the future when the issuer was found by discovery."""
_LAST_TIME = 253402300799
"""The end of the year 9999, which no date can exceed."""
_ALGORITHMS = get_default_algorithms()
_NOT_BASE64 = re.compile(r"[^A-Za-z0-9_-]")
_DIGITS = re.compile(r"[0-9]{1,18}(\.[0-9]+)?")
_MALFORMED = "square/go-jose: compact JWS format must have three parts"
_ISSUER_ALIASES = {"https://accounts.google.com": "accounts.google.com"}
"""Google documents both spellings for the `iss` of its ID tokens."""
_FAILED = "square/go-jose/jwt: validation"


class Key(NamedTuple):
    """A key of a key set; `id` is "" if it has none, and `algorithm` is "" if any compatible one may be used."""

    id: str
    algorithm: str
    public: PublicKey


class Token(NamedTuple):
    """A parsed token that has not been verified."""

    text: str
    algorithm: str
    key_id: str


def parse_key_set(raw: bytes) -> tuple[Key, ...]:
    """Return the keys of a JSON Web Key Set that can verify signatures; others are skipped. Raises ValueError."""
    try:
        document = parse_json(raw)
    except JsonError as error:
        raise ValueError(str(error)) from None
    rows = document.get("keys", match_fields(document, "keys").get("keys")) if isinstance(document, dict) else None
    if not isinstance(rows, list):
        raise ValueError("the key set has no list of keys")
    if len(rows) > MAX_KEYS:
        raise ValueError(f"the key set has more than {MAX_KEYS} keys")
    keys = []
    for row in rows:
        key = _parse_key(row) if isinstance(row, dict) and row.get("use") in ("sig", "", None) else None
        if key is not None:
            keys.append(Key(_string(row.get("kid")), _string(row.get("alg")), key))
    return tuple(keys)


def _string(value: object) -> str:
    return value if isinstance(value, str) else ""


def _parse_key(row: dict[str, Any]) -> PublicKey | None:
    if row.get("d"):  # Whoever can read the key set can sign with this key.
        return None
    members = {name: value for name, value in row.items() if name in _PUBLIC_MEMBERS and value is not None}
    kinds = {"RSA": RSAAlgorithm.from_jwk, "EC": ECAlgorithm.from_jwk, "OKP": OKPAlgorithm.from_jwk}
    load = kinds.get(_string(row.get("kty")))
    if load is None or not all(isinstance(value, str) for value in members.values()):
        return None
    try:
        key = load(members)
    except (PyJWTError, ValueError, TypeError, KeyError, UnsupportedAlgorithm):
        return None
    return key if is_usable(key) else None


def parse_token(text: str) -> Token:
    """Parse a token. Raises LoginRefused."""
    if not text:
        raise LoginRefused("missing jwt")
    if len(text) > MAX_TOKEN:
        raise LoginRefused(f"the token is longer than {MAX_TOKEN} characters")
    if text.count(".") != 2 or not text.isascii():
        raise LoginRefused(_MALFORMED)
    for part in text.split("."):
        invalid = _NOT_BASE64.search(part)
        if invalid or len(part) % 4 == 1:
            raise LoginRefused(f"illegal base64 data at input byte {invalid.start() if invalid else len(part) - 1}")
    try:
        header = parse_json(base64url_decode(text.partition(".")[0]), allow_trailing=False)
    except JsonError as error:
        reason = str(error)[:200]
        raise LoginRefused("unexpected end of JSON input" if reason in ("EOF", "unexpected EOF") else reason) from None
    if not isinstance(header, dict):
        raise LoginRefused("the header must be a json object")
    if not isinstance(header.get("kid"), str | None):
        raise LoginRefused("the Key ID in the header must be a string")
    if "b64" in header:
        raise LoginRefused("unsupported b64 header")
    if header.get("crit") is not None:
        raise LoginRefused("square/go-jose: unsupported crit header")
    return Token(text, _string(header.get("alg")), _string(header.get("kid")))


def _algorithms_of(key: PublicKey) -> frozenset[str]:
    """Return the algorithms that a key can sign with."""
    if isinstance(key, rsa.RSAPublicKey):
        return _RSA
    if isinstance(key, ed25519.Ed25519PublicKey):
        return _EDWARDS
    return _CURVES.get(key.curve.name, frozenset()) if isinstance(key, ec.EllipticCurvePublicKey) else frozenset()


def _verify_signature(token: Token, keys: Iterable[PublicKey], algorithms: frozenset[str] | None) -> bytes | None:
    """Return the signed content of a token if one of the keys has signed it."""
    if algorithms is not None and token.algorithm not in algorithms:
        return None
    header, payload, signature = token.text.split(".")
    for key in keys:
        if token.algorithm not in _algorithms_of(key):
            continue
        try:
            if _has_signed(key, token.algorithm, f"{header}.{payload}".encode(), base64url_decode(signature)):
                return base64url_decode(payload)
        except (PyJWTError, ValueError, TypeError, UnsupportedAlgorithm):
            continue
    return None


def _has_signed(key: PublicKey, algorithm: str, content: bytes, signature: bytes) -> bool:
    if not (algorithm in _PSS_HASHES and isinstance(key, rsa.RSAPublicKey)):
        return _ALGORITHMS[algorithm].verify(content, key, signature)
    # PyJWT requires a salt as long as the hash, but Go and OpenSSL sign with the longest one by default.
    digest = _PSS_HASHES[algorithm]
    try:
        key.verify(signature, content, padding.PSS(padding.MGF1(digest), padding.PSS.AUTO), digest)
    except InvalidSignature:
        return False
    return True


def verify_by_keys(settings: JwtSettings, text: str, now: float) -> dict[str, Any]:
    """Return the claims of a token that one of the configured keys has signed. Raises LoginRefused."""
    try:
        token = parse_token(text)
    except LoginRefused as error:
        raise error if not text else LoginRefused(f"error parsing token: {error}") from None
    payload = _verify_signature(token, settings.keys, settings.algorithms)
    if payload is None:
        raise LoginRefused("no known key successfully validated the token signature")
    claims = _parse_claims(payload)
    json.loads(payload.decode("utf-8", "replace"), object_pairs_hook=_refuse_repeated, parse_int=str)
    return _check_claims(settings, claims, now)


def _refuse_repeated(members: list[tuple[str, Any]]) -> None:
    """Raise LoginRefused if an object has a name twice. Consul does so only with configured keys."""
    if len(dict(members)) < len(members):
        raise LoginRefused("failed to unmarshal claims: a claim is repeated")


def parse_remote(text: str) -> Token:
    """Parse a token that is to be verified with fetched keys. Raises LoginRefused."""
    try:
        return parse_token(text)
    except LoginRefused as error:
        raise error if not text else LoginRefused(f"error verifying token: oidc: malformed jwt: {error}") from None


def candidates(token: Token, keys: Iterable[Key]) -> list[PublicKey]:
    """Return the keys of a key set that may have signed a token."""
    return [
        key.public
        for key in keys
        if (not token.key_id or key.id == token.key_id) and key.algorithm in ("", token.algorithm)
    ]


def verify_by_key_set(settings: JwtSettings, token: Token, keys: Iterable[Key], now: float) -> dict[str, Any] | None:
    """Return the claims of a token that a key of `JWKSURL` has signed; None if no key did. Raises LoginRefused."""
    payload = _verify_signature(token, candidates(token, keys), settings.algorithms)
    if payload is None:
        return None
    claims = _check_claims(settings, _parse_claims(payload), now)
    _check_claims(settings, match_fields(claims, "iss", "aud", "iat", "nbf", "exp"), now)  # Consul ignores their case.
    return claims


def verify_discovered(
    settings: JwtSettings, issuer: str, token: Token, keys: Iterable[Key], now: float
) -> dict[str, Any] | None:
    """Return the claims of a discovered issuer's ID token; None if no key signed it. Raises LoginRefused."""
    algorithms = settings.algorithms or _DISCOVERY_ALGORITHMS
    if token.algorithm not in algorithms:
        raise LoginRefused(
            f"error validating signature: oidc: id token signed with unsupported algorithm, "
            f'expected {_format_names(algorithms)} got "{token.algorithm[:20]}"'
        )
    payload = _verify_signature(token, candidates(token, keys), algorithms)
    if payload is None:
        return None
    claims = _parse_claims(payload, strings=("iss", "sub", "at_hash"))
    if claims.get("iat", 0) is None:
        raise LoginRefused("failed to unmarshal claims: iat is not a number")
    _check_id_claims(settings, issuer, claims, now)
    respelled = match_fields(claims, "iss", "aud", "iat", "nbf", "exp")  # Consul ignores their case.
    _check_id_claims(settings, issuer, respelled, now)
    return claims


def _check_id_claims(settings: JwtSettings, issuer: str, claims: dict[str, Any], now: float) -> None:
    """Check the issuer, audience and validity of a signed ID token. Raises LoginRefused."""
    prefix = "error validating signature: oidc: "
    issued_by = claims.get("iss")
    spellings = (issuer, _ISSUER_ALIASES.get(issuer, issuer))
    if issued_by not in spellings or (settings.issuer and issued_by != settings.issuer):
        raise LoginRefused(f'{prefix}id token issued by a different provider, expected "{settings.issuer or issuer}"')
    _check_claim_sources(claims)
    times = {name: _unquote_number(claims.get(name)) for name in ("exp", "nbf", "iat")}
    expiry, not_before, _ = (_time_claim(times, name) for name in times)
    if expiry <= now:
        raise LoginRefused(f"{prefix}token is expired")
    if not_before and now + _DISCOVERY_LEEWAY < not_before:
        raise LoginRefused(f"{prefix}current time is before the nbf (not before) time")
    audiences = claims.get("aud")
    if isinstance(audiences, list):
        audiences = [name for name in audiences if name is not None]
    _check_audience(settings, [] if audiences is None else _audiences({"aud": audiences}), strict=False)


def _check_claim_sources(claims: dict[str, Any]) -> None:
    """Raise LoginRefused if an ID token refers to claims elsewhere, and does not say where."""
    names, sources = claims.get("_claim_names"), claims.get("_claim_sources")
    if not isinstance(names, dict | None) or not isinstance(sources, dict | None):
        raise LoginRefused("failed to unmarshal claims: _claim_names or _claim_sources is not an object")
    for source in (names or {}).values():
        if sources is None or _string(source) not in sources:
            raise LoginRefused("error validating signature: oidc: source does not exist")


def _unquote_number(value: Any) -> Any:
    """Return a decimal string as whole seconds, as some issuers of ID tokens write times; other values unchanged."""
    return int(value.partition(".")[0]) if isinstance(value, str) and _DIGITS.fullmatch(value) else value


def _format_names(names: Iterable[str]) -> str:
    return "[" + " ".join(f'"{name}"' for name in sorted(names)) + "]"


def _parse_claims(payload: bytes, strings: Iterable[str] = ("iss", "sub", "jti")) -> dict[str, Any]:
    try:
        claims = parse_json(payload, allow_trailing=False)
    except JsonError as error:
        raise LoginRefused(f"failed to unmarshal claims: {error}") from None
    if not isinstance(claims, dict):
        raise LoginRefused("failed to unmarshal claims: the payload is not an object")
    for name in strings:
        if not isinstance(claims.get(name), str | None):
            raise LoginRefused(f"failed to unmarshal claims: {name} is not a string")
    return claims


def _time_claim(claims: dict[str, Any], name: str) -> int:
    """Return a time in the claims, in seconds since the Unix epoch; 0 when there is none."""
    value = claims.get(name)
    if value is None:
        return 0
    if isinstance(value, bool) or not isinstance(value, int | float) or not abs(value) < 1 << 62:
        raise LoginRefused(
            "failed to unmarshal claims: square/go-jose/jwt: expected number value to unmarshal NumericDate"
        )
    return int(value)


def _audiences(claims: dict[str, Any]) -> list[str]:
    value = claims.get("aud", [])
    names = value if isinstance(value, list) else [value]
    if not all(isinstance(name, str) for name in names):
        raise LoginRefused(
            "failed to unmarshal claims: square/go-jose/jwt: expected string or array value to unmarshal to Audience"
        )
    return names


def _format_time(seconds: float) -> str:
    return datetime.fromtimestamp(min(seconds, _LAST_TIME), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _check_claims(settings: JwtSettings, claims: dict[str, Any], now: float) -> dict[str, Any]:
    """Return the claims of a signed token after checking issuer, audience and validity. Raises LoginRefused."""
    issued, valid_until, valid_from = (_time_claim(claims, name) for name in ("iat", "exp", "nbf"))
    if not (issued or valid_until or valid_from):
        raise LoginRefused("no issue time, notbefore, or expiration time encoded in token")
    # A missing expiry (or start) time is derived from the times that the token does have.
    valid_until = valid_until or max(issued, valid_from) + settings.expiration_leeway
    valid_from = valid_from or issued or valid_until - settings.not_before_leeway
    audiences = _audiences(claims)
    problem = "error validating claims: "
    if settings.issuer and claims.get("iss") != settings.issuer:
        raise LoginRefused(f"{problem}{_FAILED} failed, invalid issuer claim (iss)")
    if now + settings.clock_skew < valid_from:
        times = f"from {_format_time(valid_from)}, and this server's clock says {_format_time(now)}"
        raise LoginRefused(f"{problem}{_FAILED} failed, token not valid yet (nbf): it is valid {times}")
    if now - settings.clock_skew > valid_until:
        raise LoginRefused(f"{problem}{_FAILED} failed, token is expired (exp)")
    if issued and now + settings.clock_skew < issued:
        raise LoginRefused(f"{problem}{_FAILED} field, token issued in the future (iat)")
    _check_audience(settings, audiences, strict=True)
    return claims


def _check_audience(settings: JwtSettings, audiences: list[str], strict: bool) -> None:
    problem = "error validating claims: "
    if settings.audiences:
        if not set(settings.audiences).intersection(audiences):
            raise LoginRefused(f"{problem}aud claim does not match any bound audience")
    elif strict and audiences:
        raise LoginRefused(f"{problem}audience claim found in JWT but no audiences are bound")
