"""What a server offers to agents that use `auto_encrypt`, `auto_config` or an invitation."""

import base64
from collections.abc import Callable
from functools import partial

from agent.config.settings import Config, ConfigError
from agent.config.shared_settings import read_shared_settings
from agent.config.stanzas.tls import VERSIONS
from agent.security.server_certificate import read_authority
from agent.security.tls_contexts import configured_roots
from model.errors import RpcError
from model.go.durations import SECOND, format_duration
from model.structs.acl import ACLAuthMethod
from model.structs.auto_config import (
    AutoConfigAcl,
    AutoConfigEncryption,
    AutoConfigGossip,
    AutoConfigSettings,
    AutoConfigTls,
)
from server.acl.agent_offers import AutoConfigOffer, AutoEncryptOffer, JoinOffer
from server.acl.login.jwt_settings import JWT

AUTH_METHOD_NAME = "auto_config authorization"
"""The name of the JWT settings in logs; no auth method can have this name."""


def signing_offer(config: Config) -> AutoEncryptOffer | None:
    """Return the settings for client agents that request a certificate; None if that is disabled."""
    if not config.auto_encrypt.allow_tls:
        return None
    return AutoEncryptOffer(configured_roots(config), config.tls.verify_server_hostname)


def auto_config_offer(config: Config, gossip_key: Callable[[], bytes]) -> AutoConfigOffer | None:
    """Return the settings with which a server handles `auto_config` requests; None if that is disabled.

    `gossip_key` returns the key of the datacenter's pool (b"": none).
    """
    authorization = config.auto_config.authorization
    if authorization is None:
        return None
    tls = config.tls.internal_rpc
    acl = config.acl

    def settings() -> AutoConfigSettings:
        return AutoConfigSettings(
            datacenter=config.datacenter,
            primary_datacenter=config.primary_datacenter,
            acl=AutoConfigAcl(
                default_policy=acl.default_policy,
                down_policy=acl.down_policy,
                enable_key_list_policy=acl.enable_key_list_policy,
                enable_token_persistence=acl.enable_token_persistence,
                enabled=acl.enabled,
                policy_ttl=_format_seconds(acl.policy_ttl),
                role_ttl=_format_seconds(acl.role_ttl),
                token_ttl=_format_seconds(acl.token_ttl),
            ),
            gossip=AutoConfigGossip(
                encryption=AutoConfigEncryption(
                    base64.b64encode(gossip_key()).decode(),
                    config.gossip.lan.verify_incoming,
                    config.gossip.lan.verify_outgoing,
                ),
            ),
            tls=AutoConfigTls(
                cipher_suites=",".join(tls.cipher_suites),
                min_version=VERSIONS[tls.min_version],
                verify_outgoing=tls.verify_outgoing,
                verify_server_hostname=config.tls.verify_server_hostname,
            ),
        )

    method = ACLAuthMethod(name=AUTH_METHOD_NAME, type=JWT, config=authorization.settings)
    return AutoConfigOffer(method, tuple(authorization.assertions), configured_roots(config), settings)


def join_offer(config: Config, argv: list[str], gossip_key: Callable[[], bytes]) -> JoinOffer | None:
    """Return what invited hosts get; None unless the server has all settings for that. Raises ConfigError."""
    has_tls = config.tls.internal_rpc.ca_key_file and config.auto_encrypt.allow_tls
    if not has_tls or not config.acl.enabled or not gossip_key():
        return None

    def read_key() -> str:
        try:
            return read_authority(config).key
        except ConfigError as error:
            raise RpcError(f"server {config.node_name}: {error}") from None

    authority = read_authority(config).certificate
    authorities = "".join(dict.fromkeys((authority, *configured_roots(config))))
    return JoinOffer(
        authority,
        authorities,
        config.domain.rstrip("."),
        read_key,
        gossip_key,
        partial(read_shared_settings, config, argv),
    )


def _format_seconds(seconds: float) -> str:
    return format_duration(round(seconds * SECOND))
