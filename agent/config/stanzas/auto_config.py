"""The `auto_config` stanza: client agents that get their configuration from servers, and the servers' side."""

from typing import Any

import msgspec

from agent.config.addresses import is_ip_address, parse_join_addresses
from agent.config.settings import Authorization, AutoConfig, AutoEncrypt, ConfigError
from agent.config.settings_reader import SettingsReader
from model.go.durations import SECOND

_JWT_SETTING_NAMES = {
    "bound_audiences": "BoundAudiences",
    "bound_issuer": "BoundIssuer",
    "claim_mappings": "ClaimMappings",
    "jwks_ca_cert": "JWKSCACert",
    "jwks_url": "JWKSURL",
    "jwt_supported_algs": "JWTSupportedAlgs",
    "jwt_validation_pub_keys": "JWTValidationPubKeys",
    "list_claim_mappings": "ListClaimMappings",
    "oidc_discovery_ca_cert": "OIDCDiscoveryCACert",
    "oidc_discovery_url": "OIDCDiscoveryURL",
}
_LEEWAYS = {
    "clock_skew_leeway": "ClockSkewLeeway",
    "expiration_leeway": "ExpirationLeeway",
    "not_before_leeway": "NotBeforeLeeway",
}


def read_auto_config(read: SettingsReader, server: bool) -> AutoConfig:
    """Read the stanza. Raises ConfigError naming the key."""
    authorization = read.section("authorization")
    settings = AutoConfig(
        enabled=read.flag("enabled"),
        intro_token=read.string("intro_token"),
        intro_token_file=read.string("intro_token_file"),
        server_addresses=parse_join_addresses("auto_config.server_addresses", read.strings("server_addresses")),
        authorization=_read_authorization(authorization.section("static")) if authorization.flag("enabled") else None,
    )
    if settings.enabled and server:
        raise ConfigError("auto_config.enabled: only client agents can use it, not servers")
    if settings.enabled and not settings.server_addresses:
        raise ConfigError("auto_config.server_addresses: required to get the configuration")
    if settings.authorization is not None and not server:
        raise ConfigError("auto_config.authorization.enabled: only servers can enable it")
    return settings


def merge_certificate_settings(
    read: SettingsReader, auto_config_settings: AutoConfig, auto_encrypt: AutoEncrypt
) -> AutoEncrypt:
    """Return the `auto_encrypt` settings; `auto_config` implies them, as both renew certificates in the same way."""
    if not auto_config_settings.enabled:
        return auto_encrypt
    if auto_encrypt.tls:
        raise ConfigError("auto_encrypt.tls and auto_config.enabled are mutually exclusive: both obtain a certificate")
    addresses = [text for text in read.strings("ip_sans") if is_ip_address(text)]
    return msgspec.structs.replace(auto_encrypt, tls=True, dns_san=read.nonempty_strings("dns_sans"), ip_san=addresses)


def _read_authorization(static: SettingsReader) -> Authorization:
    from server.acl.login.assertions import check_assertion  # Slow imports, which few servers need.
    from server.acl.login.errors import InvalidRule, InvalidSettings
    from server.acl.login.jwt_settings import read_settings

    prefix = "auto_config.authorization.static"
    settings: dict[str, Any] = {name: static.values[key] for key, name in _JWT_SETTING_NAMES.items() if static.has(key)}
    for key, name in _LEEWAYS.items():
        settings[name] = round(static.seconds(key) * SECOND)
    try:
        claims_shape = read_settings(settings).shape
    except InvalidSettings as error:
        raise ConfigError(f"{prefix}: {error}") from None
    assertions = static.strings("claim_assertions")
    for text in assertions:
        try:
            check_assertion(text, claims_shape)
        except InvalidRule as error:
            raise ConfigError(f"{prefix}.claim_assertions: {error}") from None
    return Authorization(settings, assertions)
