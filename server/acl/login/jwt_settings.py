"""The `Config` of an auth method of type `jwt`: the keys, and the required claims.

Source: the public documentation of the JWT auth method; error texts as recorded from Consul 1.16.
"""

import re
from typing import Annotated, Any, NamedTuple, TypeGuard

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from cryptography.x509 import load_pem_x509_certificate

from model.codec.wire import Name, Wire
from model.go.durations import SECOND
from model.go.pem import compact_pem
from model.go.weak_decode import WeakError, decode_settings
from server.acl.login.authorities import check_authorities
from server.acl.login.errors import InvalidSettings
from server.acl.login.identity import JwtFields, Shape

JWT = "jwt"
PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey
NAMED_ALGORITHMS = ("RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "PS256", "PS384", "PS512")
"""The algorithms that `JWTSupportedAlgs` may name."""
MAX_RSA_BITS = 16384
"""Larger keys would make a login expensive; OpenSSL does not accept them either."""
DEFAULT_LEEWAY = 150
DEFAULT_CLOCK_SKEW = 60
_PEM_LABEL = re.compile(rb"(-----(?:BEGIN|END) )[A-Z0-9 ]{1,64}-----")


class JwtConfig(Wire, frozen=True):
    """The settings as they are written; leeways in nanoseconds."""

    jwt_validation_pub_keys: list[str] | None = None
    jwks_url: Annotated[str, Name("JWKSURL")] = ""
    jwks_ca_cert: Annotated[str, Name("JWKSCACert")] = ""
    oidc_discovery_url: Annotated[str, Name("OIDCDiscoveryURL")] = ""
    oidc_discovery_ca_cert: Annotated[str, Name("OIDCDiscoveryCACert")] = ""
    jwt_supported_algs: list[str] | None = None
    bound_audiences: list[str] | None = None
    bound_issuer: str = ""
    claim_mappings: dict[str, str] | None = None
    list_claim_mappings: dict[str, str] | None = None
    expiration_leeway: int = 0
    not_before_leeway: int = 0
    clock_skew_leeway: int = 0


class JwtSettings(NamedTuple):
    """The validated settings of an auth method; leeways in seconds."""

    keys: tuple[PublicKey, ...]
    jwks_url: str
    discovery_url: str
    authorities: str
    """PEM certificates that verify the key server; "" for the system's CAs."""
    algorithms: frozenset[str] | None
    """The allowed algorithms; None: all that fit the keys."""
    audiences: tuple[str, ...]
    issuer: str
    claims: dict[str, str]
    list_claims: dict[str, str]
    expiration_leeway: int
    not_before_leeway: int
    clock_skew: int

    @property
    def shape(self) -> Shape:
        """The shape of its identities."""
        return Shape(JwtFields, frozenset(f"value.{name}" for name in self.claims.values()))


def read_settings(config: dict[str, Any] | None) -> JwtSettings:
    """Read and check the settings of an auth method. Raises InvalidSettings."""
    try:
        config_fields = decode_settings(JwtConfig, config)
    except WeakError as error:
        raise InvalidSettings(f"error decoding config: {error}") from None
    sources = [
        bool(config_fields.jwt_validation_pub_keys),
        bool(config_fields.jwks_url),
        bool(config_fields.oidc_discovery_url),
    ]
    if sources.count(True) != 1:
        raise InvalidSettings(
            "exactly one of 'JWTValidationPubKeys', 'JWKSURL', or 'OIDCDiscoveryURL' must be set for type \"jwt\""
        )
    if config_fields.jwks_ca_cert and not config_fields.jwks_url:
        raise InvalidSettings("'JWKSCACert' should not be set unless 'JWKSURL' is set")
    if config_fields.oidc_discovery_ca_cert and not config_fields.oidc_discovery_url:
        raise InvalidSettings("'OIDCDiscoveryCACert' should not be set unless 'OIDCDiscoveryURL' is set")
    check_authorities("JWKSCACert", config_fields.jwks_ca_cert)
    check_authorities("OIDCDiscoveryCACert", config_fields.oidc_discovery_ca_cert)
    keys = tuple(_parse_key(number, text) for number, text in enumerate(config_fields.jwt_validation_pub_keys or ()))
    for algorithm in config_fields.jwt_supported_algs or ():
        if algorithm not in NAMED_ALGORITHMS:
            raise InvalidSettings(f"Invalid supported algorithm: {algorithm}")
    for name, mappings in (
        ("ClaimMappings", config_fields.claim_mappings),
        ("ListClaimMappings", config_fields.list_claim_mappings),
    ):
        seen: set[str] = set()
        for target in (mappings or {}).values():
            if target in seen:
                raise InvalidSettings(f'{name} contains multiple mappings for key "{target}"')
            seen.add(target)
    return JwtSettings(
        keys=keys,
        jwks_url=config_fields.jwks_url,
        discovery_url=config_fields.oidc_discovery_url,
        authorities=config_fields.jwks_ca_cert or config_fields.oidc_discovery_ca_cert,
        algorithms=frozenset(config_fields.jwt_supported_algs) if config_fields.jwt_supported_algs else None,
        audiences=tuple(config_fields.bound_audiences or ()),
        issuer=config_fields.bound_issuer,
        claims=config_fields.claim_mappings or {},
        list_claims=config_fields.list_claim_mappings or {},
        expiration_leeway=_leeway(config_fields.expiration_leeway, DEFAULT_LEEWAY),
        not_before_leeway=_leeway(config_fields.not_before_leeway, DEFAULT_LEEWAY),
        clock_skew=_leeway(config_fields.clock_skew_leeway, DEFAULT_CLOCK_SKEW),
    )


def _leeway(nanoseconds: int, default: int) -> int:
    """Return the leeway in seconds; a negative number means none."""
    return default if nanoseconds == 0 else max(0, nanoseconds // SECOND)


def _parse_key(number: int, text: str) -> PublicKey:
    key = None
    raw = compact_pem(text)
    as_key, as_certificate = (_PEM_LABEL.sub(rb"\1%s-----" % label, raw) for label in (b"PUBLIC KEY", b"CERTIFICATE"))
    for load, pem in (
        (load_pem_public_key, raw),
        (_load_certified_key, raw),
        (load_pem_public_key, as_key),  # Consul ignores the label.
        (_load_certified_key, as_certificate),
    ):
        try:
            key = load(pem)
            break
        except (ValueError, TypeError, UnsupportedAlgorithm):
            continue
    if not is_usable(key):
        raise InvalidSettings(
            f"error parsing public key JWTValidationPubKeys[{number}]: "
            "data does not contain any valid RSA, ECDSA, or ED25519 public keys"
        )
    return key


def _load_certified_key(pem: bytes) -> object:
    return load_pem_x509_certificate(pem).public_key()


def is_usable(key: object) -> TypeGuard[PublicKey]:
    """Return whether an object is a public key of a supported kind and size."""
    if isinstance(key, rsa.RSAPublicKey):
        return key.key_size <= MAX_RSA_BITS
    return isinstance(key, ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey)
