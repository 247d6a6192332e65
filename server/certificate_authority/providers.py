"""The available providers, by the value of `Provider` in the CA's configuration."""

from collections.abc import Callable
from typing import Any

import msgspec

from model.errors import RpcError
from model.structs.connect import CAConfiguration
from server.certificate_authority.builtin import ApplyCommand, BuiltinProvider
from server.certificate_authority.provider import Provider
from server.certificate_authority.vault import secrets
from server.certificate_authority.vault.provider import VaultProvider
from server.state.connect_ca import ConnectCa

BUILTIN, VAULT = BuiltinProvider.name, VaultProvider.name
PROVIDERS = (BUILTIN, VAULT)


def make_provider(config: CAConfiguration, state: Callable[[], ConnectCa], apply: ApplyCommand) -> Provider:
    """Return the provider of a configuration. Raises RpcError describing what is wrong with it."""
    if config.provider == VAULT:
        return VaultProvider(config)
    if config.provider == BUILTIN:
        return BuiltinProvider(config, state, apply)
    raise RpcError(f'unknown CA provider "{config.provider}"')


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


def restore_secrets(new_config: CAConfiguration, old: CAConfiguration) -> dict[str, Any] | None:
    """Return the settings of a configuration with redacted secrets restored from the old one. Raises RpcError."""
    if new_config.provider != VAULT:
        return new_config.config
    return secrets.restore(new_config.config or {}, (old.config or {}) if old.provider == VAULT else {})
