"""jwt-provider: the issuers of JSON Web Tokens that intentions may require, and their verification."""

from typing import Annotated

from model.codec.wire import OMIT, WIRE_OMIT, Duration, Name, OwnNamespace, Wire

DISCOVERY_PATH = "/.well-known/openid-configuration"
"""The end of a `Remote.URI` that is an issuer's configuration, in which agents look up the address of the keys."""


def is_discovery_url(uri: str) -> bool:
    """Return whether a URI is that of an OpenID configuration. Agents fetch it, so it must lead to no other path."""
    return uri.endswith(DISCOVERY_PATH) and "?" not in uri and "#" not in uri


class JWTLocationHeader(Wire, frozen=True):
    """A header with the token, after a prefix; `forward` leaves it in the request."""

    forward: Annotated[bool, OMIT] = False
    name: Annotated[str, OMIT] = ""
    value_prefix: Annotated[str, OMIT] = ""


class JWTLocationQueryParam(Wire, frozen=True):
    """A query parameter with the token."""

    name: Annotated[str, OMIT] = ""


class JWTLocationCookie(Wire, frozen=True):
    """A cookie with the token."""

    name: Annotated[str, OMIT] = ""


class JWTLocation(Wire, frozen=True):
    """The location of the token in a request; exactly one of the three is set."""

    cookie: Annotated[JWTLocationCookie | None, OMIT] = None
    header: Annotated[JWTLocationHeader | None, OMIT] = None
    query_param: Annotated[JWTLocationQueryParam | None, OMIT] = None


class LocalJWKS(Wire, frozen=True):
    """Local keys: as base64 of their JSON, or in a file of the proxy's host."""

    filename: Annotated[str, OMIT] = ""
    jwks: Annotated[str, Name("JWKS"), OMIT] = ""


class RetryPolicyBackOff(Wire, frozen=True):
    """Pauses between attempts."""

    base_interval: Annotated[Duration, OMIT] = 0
    max_interval: Annotated[Duration, OMIT] = 0


class JWKSRetryPolicy(Wire, frozen=True):
    """The retry policy for fetching keys."""

    num_retries: Annotated[int, OMIT] = 0
    retry_policy_back_off: Annotated[RetryPolicyBackOff | None, OMIT] = None


class JWKSTLSCertProviderInstance(Wire, frozen=True):
    """A certificate provider in the proxy's bootstrap."""

    certificate_name: Annotated[str, OMIT] = ""
    instance_name: Annotated[str, OMIT] = ""


class JWKSTLSCertTrustedCA(Wire, frozen=True):
    """The location of the authority's certificate; exactly one is set."""

    environment_variable: Annotated[str, OMIT] = ""
    filename: Annotated[str, OMIT] = ""
    inline_bytes: Annotated[bytes | None, OMIT] = None
    inline_string: Annotated[str, OMIT] = ""


class JWKSTLSCertificate(Wire, frozen=True):
    """The certificates that verify the key server; exactly one is set."""

    ca_certificate_provider_instance: Annotated[
        JWKSTLSCertProviderInstance | None, Name("CaCertificateProviderInstance"), OMIT
    ] = None
    trusted_ca: Annotated[JWKSTLSCertTrustedCA | None, Name("TrustedCA"), OMIT] = None


class JWKSCluster(Wire, frozen=True):
    """The connection to the key server."""

    connect_timeout: Annotated[Duration, OMIT] = 0
    discovery_type: Annotated[str, OMIT] = ""
    tls_certificates: Annotated[JWKSTLSCertificate | None, Name("TLSCertificates"), OMIT] = None


class RemoteJWKS(Wire, frozen=True):
    """Keys that proxies fetch."""

    cache_duration: Annotated[Duration, OMIT] = 0
    fetch_asynchronously: Annotated[bool, OMIT] = False
    jwks_cluster: Annotated[JWKSCluster | None, Name("JWKSCluster"), OMIT] = None
    request_timeout_ms: Annotated[int, OMIT] = 0
    retry_policy: Annotated[JWKSRetryPolicy | None, OMIT] = None
    uri: Annotated[str, Name("URI"), OMIT] = ""
    use_sni: Annotated[bool, Name("UseSNI"), OMIT, WIRE_OMIT] = False
    """Whether to send the host name in SNI, which proxies do regardless."""


class JSONWebKeySet(Wire, frozen=True):
    """The keys that verify tokens; exactly one is set."""

    local: Annotated[LocalJWKS | None, OMIT] = None
    remote: Annotated[RemoteJWKS | None, OMIT] = None


class JWTForwardingConfig(Wire, frozen=True):
    """The header that passes the payload of a verified token to the service."""

    header_name: Annotated[str, OMIT] = ""
    pad_forward_payload_header: bool = False


class JWTCacheConfig(Wire, frozen=True):
    """The size of a proxy's cache of verified tokens."""

    size: Annotated[int, OMIT] = 0


class JWTProviderConfigEntry(Wire, frozen=True):
    """jwt-provider: an issuer of tokens. `claim_headers` has the claim that replaces each of some request headers."""

    audiences: Annotated[list[str] | None, OMIT] = None
    cache_config: Annotated[JWTCacheConfig | None, OMIT] = None
    claim_headers: Annotated[dict[str, str] | None, OMIT] = None
    clock_skew_seconds: Annotated[int, OMIT] = 0
    forward_token: Annotated[bool, OMIT, WIRE_OMIT] = False
    """Whether tokens stay in the request, in all locations; `forward` of any header has the same effect."""
    forwarding: Annotated[JWTForwardingConfig | None, OMIT] = None
    issuer: Annotated[str, OMIT] = ""
    json_web_key_set: Annotated[JSONWebKeySet | None, Name("JSONWebKeySet"), OMIT] = None
    kind: str = ""
    locations: Annotated[list[JWTLocation] | None, OMIT] = None
    meta: Annotated[dict[str, str] | None, OMIT] = None
    name: str = ""
    hash: Annotated[int, OMIT] = 0
    create_index: int = 0
    modify_index: int = 0
    namespace: OwnNamespace = ""
