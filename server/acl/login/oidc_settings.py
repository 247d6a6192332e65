"""The `Config` of an auth method of type `oidc`: the provider for logins in a browser, and our OIDC client.

Source: the public documentation of the OIDC auth method.
"""

from typing import Annotated, Any, NamedTuple
from urllib.parse import urlsplit

from model.codec.wire import Name, Wire
from model.go.weak_decode import WeakError, decode_settings
from server.acl.login.client_assertion import AssertionConfig, ClientAssertion, read_assertion
from server.acl.login.errors import InvalidSettings
from server.acl.login.http_request import find_url_problem
from server.acl.login.jwt_settings import JwtSettings
from server.acl.login.jwt_settings import read_settings as read_jwt_settings

OIDC = "oidc"
MAX_REDIRECTS = 100
"""Maximum entries of `AllowedRedirectURIs`."""
_LOCAL = ("localhost", "127.0.0.1", "::1")
_JWT_KEYS = (
    *("JWKSURL", "JWKSCACert", "JWTValidationPubKeys", "BoundIssuer"),
    *("ExpirationLeeway", "NotBeforeLeeway", "ClockSkewLeeway"),
)
"""Keys of the type `jwt`, which Go's client always sends, with empty values."""


class OidcConfig(Wire, frozen=True):
    """The settings as they are written."""

    oidc_discovery_url: Annotated[str, Name("OIDCDiscoveryURL")] = ""
    oidc_discovery_ca_cert: Annotated[str, Name("OIDCDiscoveryCACert")] = ""
    oidc_client_id: Annotated[str, Name("OIDCClientID")] = ""
    oidc_client_secret: Annotated[str, Name("OIDCClientSecret")] = ""
    oidc_client_assertion: Annotated[AssertionConfig | None, Name("OIDCClientAssertion")] = None
    oidc_client_use_pkce: Annotated[bool, Name("OIDCClientUsePKCE")] = True
    oidc_logout_url: Annotated[str, Name("OIDCLogoutURL")] = ""
    oidc_post_logout_redirect_uris: Annotated[list[str] | None, Name("OIDCPostLogoutRedirectURIs")] = None
    oidc_scopes: Annotated[list[str] | None, Name("OIDCScopes")] = None
    oidc_acr_values: Annotated[list[str] | None, Name("OIDCACRValues")] = None
    allowed_redirect_uris: Annotated[list[str] | None, Name("AllowedRedirectURIs")] = None
    jwt_supported_algs: list[str] | None = None
    bound_audiences: list[str] | None = None
    claim_mappings: dict[str, str] | None = None
    list_claim_mappings: dict[str, str] | None = None
    verbose_oidc_logging: Annotated[bool, Name("VerboseOIDCLogging")] = False


class OidcSettings(NamedTuple):
    """The validated settings; `token` has those for verifying the provider's ID tokens."""

    client_id: str
    client_secret: str
    scopes: tuple[str, ...]
    acr_values: tuple[str, ...]
    redirect_uris: tuple[str, ...]
    token: JwtSettings
    assertion: ClientAssertion | None
    uses_pkce: bool
    logout_url: str
    post_logout_redirect_uri: str

    def allows(self, redirect_uri: str) -> bool:
        """Return whether the provider may redirect to a URI. On loopback any port will do (RFC 8252, 7.3)."""
        return any(
            redirect_uri == allowed or _matches_except_port(redirect_uri, allowed) for allowed in self.redirect_uris
        )


def _matches_except_port(requested: str, allowed: str) -> bool:
    try:
        a, b = urlsplit(requested), urlsplit(allowed)
        _ = a.port
    except ValueError:
        return False
    if b.hostname not in _LOCAL or b.scheme != "http" or "@" in a.netloc:
        return False
    return (a.scheme, a.hostname, a.path, a.query, a.fragment) == (b.scheme, b.hostname, b.path, b.query, b.fragment)


def read_settings(config: dict[str, Any] | None) -> OidcSettings:
    """Read and check the settings of an auth method. Raises InvalidSettings."""
    relevant = {key: value for key, value in (config or {}).items() if value or key not in _JWT_KEYS}
    try:
        config_fields = decode_settings(OidcConfig, relevant)
    except WeakError as error:
        raise InvalidSettings(f"error decoding config: {error}") from None
    for name, value in (
        ("OIDCDiscoveryURL", config_fields.oidc_discovery_url),
        ("OIDCClientID", config_fields.oidc_client_id),
        ("AllowedRedirectURIs", config_fields.allowed_redirect_uris),
    ):
        if not value:
            raise InvalidSettings(f"'{name}' must be set for type \"oidc\"")
    redirects = tuple(config_fields.allowed_redirect_uris or ())
    if len(redirects) > MAX_REDIRECTS:
        raise InvalidSettings(f"'AllowedRedirectURIs' has more than {MAX_REDIRECTS} entries")
    for uri in redirects:
        _check_redirect(uri)
    post_logout_uris = config_fields.oidc_post_logout_redirect_uris or []
    if config_fields.oidc_logout_url and not is_https_url(config_fields.oidc_logout_url):
        raise InvalidSettings("'OIDCLogoutURL' must be an https URL with a host")
    if not all(map(is_https_url, post_logout_uris)):
        raise InvalidSettings("'OIDCPostLogoutRedirectURIs' must be https URLs with a host")
    assertion = _read_client_credentials(config_fields)
    token_config = {
        "OIDCDiscoveryURL": config_fields.oidc_discovery_url,
        "OIDCDiscoveryCACert": config_fields.oidc_discovery_ca_cert,
        "JWTSupportedAlgs": config_fields.jwt_supported_algs,
        "BoundAudiences": config_fields.bound_audiences or [config_fields.oidc_client_id],
        "ClaimMappings": config_fields.claim_mappings,
        "ListClaimMappings": config_fields.list_claim_mappings,
    }
    return OidcSettings(
        client_id=config_fields.oidc_client_id,
        client_secret=config_fields.oidc_client_secret,
        scopes=("openid", *(scope for scope in config_fields.oidc_scopes or () if scope != "openid")),
        acr_values=tuple(config_fields.oidc_acr_values or ()),
        redirect_uris=redirects,
        token=read_jwt_settings({name: value for name, value in token_config.items() if value}),
        assertion=assertion,
        uses_pkce=config_fields.oidc_client_use_pkce,
        logout_url=config_fields.oidc_logout_url,
        post_logout_redirect_uri=post_logout_uris[0] if post_logout_uris else "",
    )


def _read_client_credentials(config: OidcConfig) -> ClientAssertion | None:
    """Return the client's assertion, if it has one. Raises InvalidSettings if a stolen code would be usable."""
    assertion = config.oidc_client_assertion
    if assertion is not None and config.oidc_client_secret:
        raise InvalidSettings("only one of 'OIDCClientSecret' and 'OIDCClientAssertion' can be set")
    if assertion is None and not config.oidc_client_secret and not config.oidc_client_use_pkce:
        raise InvalidSettings("without 'OIDCClientUsePKCE', 'OIDCClientSecret' or 'OIDCClientAssertion' must be set")
    return read_assertion(assertion, config.oidc_discovery_url) if assertion is not None else None


def hide_private_key(value: Any, placeholder: str) -> Any:
    """Return settings, or a part of them, with the client's private key replaced, however it is spelled."""
    if isinstance(value, list):
        return [hide_private_key(item, placeholder) for item in value]
    if not isinstance(value, dict):
        return value
    return {
        key: placeholder if key.lower() == "pemkey" else hide_private_key(item, placeholder)
        for key, item in value.items()
    }


def is_https_url(url: str) -> bool:
    """Return whether a URL is an HTTPS URL with a host, and is safe to print on a terminal."""
    return url.startswith("https://") and url.isprintable() and not find_url_problem(url)


def _check_redirect(uri: str) -> None:
    try:
        parts = urlsplit(uri)
        fits = parts.scheme in ("http", "https") and bool(parts.hostname) and not parts.fragment
    except ValueError:
        fits = False
    if not fits:
        raise InvalidSettings(f"Invalid AllowedRedirectURIs provided: {uri!r} is not the URL of a page")
