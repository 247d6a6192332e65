"""The available providers, by the value of `Provider` in the CA's configuration."""

from collections.abc import Callable
from typing import Any

import msgspec

from model.errors import RpcError
from model.go.durations import SECOND
from model.structs.connect import CAConfiguration
from server.certificate_authority.builtin import ApplyCommand, BuiltinProvider
from server.certificate_authority.provider import Provider
from server.certificate_authority.settings import parse_config
from server.certificate_authority.vault import secrets
from server.certificate_authority.vault.login import needs_cloud_proof
from server.certificate_authority.vault.provider import VaultProvider
from server.certificate_authority.vault.settings import VaultSettings, read_settings
from server.state.connect_ca import ConnectCa

BUILTIN, VAULT = BuiltinProvider.name, VaultProvider.name
PROVIDERS = (BUILTIN, VAULT)
MAX_RENEWAL_PERIOD = 90 * 86400.0


def make_provider(config: CAConfiguration, state: Callable[[], ConnectCa], apply: ApplyCommand) -> Provider:
    """Return the provider of a configuration. Raises RpcError describing what is wrong with it."""
    if config.provider == VAULT:
        return VaultProvider(config)
    if config.provider == BUILTIN:
        return BuiltinProvider(config, state, apply)
    raise RpcError(f'unknown CA provider "{config.provider}"')


def find_renewal_period(config: CAConfiguration) -> float:
    """Return the seconds before its end at which the leader replaces the root; 0 if it cannot. Raises RpcError."""
    if config.provider != BUILTIN or (settings := parse_config(config.config)).root_cert:
        return 0.0
    return min(MAX_RENEWAL_PERIOD, settings.root_ttl / SECOND / 5)


def provider_state(config: dict[str, Any] | None) -> dict[str, str] | None:
    """Return the state that a provider stores beside its settings: the strings in `test_state`."""
    test_state = (config or {}).get("test_state")
    if not isinstance(test_state, dict):
        return None
    return {key: value for key, value in test_state.items() if isinstance(value, str)} or None


def redact_config(config: CAConfiguration) -> CAConfiguration:
    """Return a configuration without the provider's credentials."""
    if config.provider != VAULT:
        return config
    return msgspec.structs.replace(config, config=secrets.redact(config.config or {}))


def sends_cloud_identity_elsewhere(new_config: CAConfiguration, old: CAConfiguration | None) -> bool:
    """Return whether a configuration has the leader prove its identity at a cloud in a new way. Raises RpcError."""
    if new_config.provider != VAULT:
        return False
    settings = read_settings(restore_secrets(new_config, old or CAConfiguration()))
    if not needs_cloud_proof(settings.auth_method):
        return False
    if old is None or old.provider != VAULT:
        return True
    return _describe_login(settings) != _describe_login(read_settings(old.config))


def _describe_login(settings: VaultSettings) -> tuple[object, ...]:
    """Return who gets a proof of identity, how it is verified, and which proof that is."""
    tls = settings.ca_file, settings.ca_path, settings.tls_server_name, settings.tls_skip_verify
    return settings.address, settings.namespace, tls, settings.auth_method


def restore_secrets(new_config: CAConfiguration, old: CAConfiguration) -> dict[str, Any] | None:
    """Return the settings of a configuration with redacted secrets restored from the old one. Raises RpcError."""
    if new_config.provider != VAULT:
        return new_config.config
    return secrets.restore(new_config.config or {}, (old.config or {}) if old.provider == VAULT else {})
