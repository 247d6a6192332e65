"""The secrets in the provider's settings: redacted when they are read, restored when they are written back."""

from typing import Any

from model.errors import RpcError
from server.certificate_authority.settings import normalize_keys

REDACTED = "hidden"
"""The placeholder for a secret."""
_PUBLIC_PARAMETERS = frozenset(
    ("role", "roleid", "username", "name", "path", "tokenpath", "roleidfilepath", "secretidfilepath")
)
"""Parameters of auth methods that are not secret; all others count as secrets."""
_SERVER_SETTINGS = ("address", "tlsskipverify", "cafile", "capath", "tlsservername")
"""Settings that decide which server receives the secrets."""


def redact(settings: dict[str, Any]) -> dict[str, Any]:
    """Return the settings with the token and all other credentials replaced by `hidden`."""
    return {key: _redact_value(key, value) for key, value in settings.items()}


def _redact_value(key: str, value: Any) -> Any:
    name = key.lower().replace("_", "")
    if name == "token":
        return REDACTED if value else value
    if name == "authmethod" and value:
        if not isinstance(value, dict):
            return REDACTED
        return {
            key: _redact_parameters(parameter) if key.lower() == "params" else parameter
            for key, parameter in value.items()
        }
    return value


def _redact_parameters(params: Any) -> Any:
    if not isinstance(params, dict):
        return REDACTED if params else params
    public = {
        key
        for key, parameter in params.items()
        if isinstance(parameter, bool) or key.lower().replace("_", "") in _PUBLIC_PARAMETERS
    }
    return {key: parameter if key in public else REDACTED for key, parameter in params.items()}


def restore(settings: dict[str, Any], old_settings: dict[str, Any]) -> dict[str, Any]:
    """Return the settings with each `hidden` replaced by the secret in the old ones.

    Raises RpcError where there is none, or where it would go to another Vault: a user who may change the configuration
    must not obtain a secret that way.
    """
    result = {
        key: _restore_value(value, normalize_keys(old_settings).get(key.lower().replace("_", "")))
        for key, value in settings.items()
    }
    new, old = normalize_keys(result), normalize_keys(old_settings)
    if result != settings and any((new.get(name) or "") != (old.get(name) or "") for name in _SERVER_SETTINGS):
        raise RpcError("with another Address or other TLS settings, the secrets must be sent again, not as 'hidden'")
    return result


def _restore_value(value: Any, secret: Any) -> Any:
    if value == REDACTED:
        if not secret:
            raise RpcError("'hidden' does not stand for a stored secret")
        return secret
    if isinstance(value, dict):
        old_settings = normalize_keys(secret) if isinstance(secret, dict) else {}
        return {
            key: _restore_value(item, old_settings.get(key.lower().replace("_", ""))) for key, item in value.items()
        }
    return value
