"""`connect.ca_provider`, `ca_config` and `initial_trust_file`: the settings of the CA, with the API's names."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from agent.config.schema import to_scalar, to_stanza
from agent.config.settings import ConfigError
from agent.config.settings_reader import SettingsReader
from model.errors import RpcError
from model.go.errors import go_text
from model.structs.trust import TrustExport, decode_trust

PROVIDERS = ("consul", "vault")

_API_NAMES = {
    name.lower(): name
    for name in (
        *("LeafCertTTL", "IntermediateCertTTL", "RootCertTTL", "RotationPeriod", "CSRMaxPerSecond"),
        *("CSRMaxConcurrent", "PrivateKey", "PrivateKeyType", "PrivateKeyBits", "RootCert", "ExistingARN"),
        *("DeleteOnExit", "Address", "Token", "RootPKIPath", "IntermediatePKIPath", "CAFile", "CAPath", "CertFile"),
        *("KeyFile", "TLSServerName", "TLSSkipVerify", "Namespace", "AuthMethod"),
        *("RootPKINamespace", "IntermediatePKINamespace", "Type", "MountPath", "Params", "JWTIssuer"),
    )
}


def rename_ca_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Rename settings from a file to the API's names, such as `leaf_cert_ttl` to `LeafCertTTL`; others are kept."""
    renamed = {_API_NAMES.get(key.replace("_", "").lower(), key): to_scalar(value) for key, value in settings.items()}
    if renamed.get("AuthMethod"):
        method = rename_ca_settings(to_stanza(renamed["AuthMethod"]))
        renamed["AuthMethod"] = method | ({"Params": to_stanza(method["Params"])} if method.get("Params") else {})
    return renamed


def read_ca_provider(connect: SettingsReader) -> str:
    """Return the CA provider. Raises ConfigError."""
    provider = connect.string("ca_provider", "") or "consul"
    if provider == "aws-pca":
        raise ConfigError(
            "connect.ca_provider: lictor does not support AWS Private CA: leave it out, or set it to consul or vault"
        )
    return connect.one_of("ca_provider", ("", *PROVIDERS), "consul") or "consul"


def read_ca_config(connect: SettingsReader) -> dict[str, Any]:
    """Return the initial settings of the CA. Raises ConfigError."""
    settings = rename_ca_settings(connect.mapping("ca_config"))
    is_vault = read_ca_provider(connect) == "vault"
    if is_vault or "JWTIssuer" in settings:
        # Imported here, as few agents need them.
        from server.certificate_authority.settings import parse_config
        from server.certificate_authority.vault.settings import read_settings

        try:
            parse_config(settings)
            if is_vault:
                read_settings(settings)
        except RpcError as error:
            raise ConfigError(f"connect.ca_config: {error}") from None
    return settings


def hide_secrets(settings: dict[str, Any]) -> dict[str, Any]:
    """Return the CA's settings with secrets redacted."""
    from server.certificate_authority.vault.secrets import redact  # Only needed when the settings are requested.

    return redact(settings)


def read_initial_trust(connect: SettingsReader) -> TrustExport | None:
    """Return the mesh that a new cluster continues, if any. Raises ConfigError."""
    path = connect.string("initial_trust_file", "")
    if not path:
        return None
    try:
        return decode_trust(Path(path).read_text())
    except OSError as error:
        raise ConfigError(f"connect.initial_trust_file: {go_text(error)}") from None
    except ValueError as error:
        raise ConfigError(f"connect.initial_trust_file: {path} is not an export of the CA: {error}") from None
