"""The agent's TLS settings: the `tls` stanza.

`tls.defaults` applies to all interfaces that do not override it. Files are not opened here, but at the agent's start
and at each reload (`agent.security.tls_contexts`).
"""

import os
from collections.abc import Mapping
from typing import Any

import msgspec

from agent.config.addresses import is_ip_address
from agent.config.schema import to_snake_case
from agent.config.settings import AutoEncrypt, ConfigError, TlsInterface, TlsSettings
from agent.config.settings_reader import SettingsReader
from mesh.entries.tls import GROUPS
from model.ciphers import OPENSSL_NAMES
from model.suggestion import suggest

VERSIONS = {"TLSv1_0": "tls10", "TLSv1_1": "tls11", "TLSv1_2": "tls12", "TLSv1_3": "tls13"}
"""The versions of `tls_min_version`, and their old names at the top level."""

_SHARED = (
    *("ca_file", "ca_path", "cert_file", "key_file"),
    *("tls_min_version", "tls_cipher_suites", "tls_ecdh_curves", "verify_incoming"),
)
_KNOWN = {
    "defaults": (*_SHARED, "verify_outgoing", "verify_server_hostname"),
    "grpc": (*_SHARED, "use_auto_cert"),
    "https": (*_SHARED, "verify_outgoing"),
    "internal_rpc": (*_SHARED, "ca_key_file", "verify_outgoing", "verify_server_hostname"),
}


def read_tls_settings(values: Mapping[str, Any]) -> TlsSettings:
    """Read the TLS settings in the merged configuration. Raises ConfigError naming the key."""
    settings_reader = SettingsReader(values)
    stanza = {to_snake_case(key): value for key, value in settings_reader.mapping("tls").items()}
    for name in stanza:
        if name not in _KNOWN:
            raise ConfigError(f"invalid config key tls.{name}{suggest(name, _KNOWN)}")
    sections = {name: _read_section(SettingsReader(stanza, "tls."), name) for name in _KNOWN}
    defaults, rpc = sections["defaults"], sections["internal_rpc"]
    section = "internal_rpc" if "verify_server_hostname" in rpc else "defaults"
    hostname = SettingsReader(sections[section], f"tls.{section}.").flag("verify_server_hostname")
    if hostname:
        rpc["verify_outgoing"] = True
    gets_certificate = _gets_certificate(settings_reader)
    has_grpc_port = settings_reader.section("ports").number("grpc_tls") > 0
    if gets_certificate and has_grpc_port and not _has_certificate({**defaults, **sections["grpc"]}):
        sections["grpc"].setdefault("use_auto_cert", True)
    interfaces = {
        name: _read_interface(f"tls.{name}.", {**defaults, **sections[name]}, sections[name], gets_certificate)
        for name in ("grpc", "https", "internal_rpc")
    }
    return TlsSettings(**interfaces, verify_server_hostname=hostname, server_name=settings_reader.string("server_name"))


def _gets_certificate(read: SettingsReader) -> bool:
    """Return whether the agent gets a certificate from the servers."""
    return read.section("auto_encrypt").flag("tls") or read.section("auto_config").flag("enabled")


def _has_certificate(settings: Mapping[str, Any]) -> bool:
    return bool(settings.get("cert_file") and settings.get("key_file"))


def locate_server_certificate(tls: TlsSettings, server: bool, data_dir: str) -> TlsSettings:
    """Point a server that issues its own certificate at the file for that. Raises ConfigError naming the key."""
    if not tls.internal_rpc.ca_key_file:
        return tls
    if not server:
        raise ConfigError("tls.internal_rpc.ca_key_file: only for servers; with this key, a client could become one")
    if not tls.internal_rpc.ca_file or not data_dir:
        raise ConfigError("tls.internal_rpc.ca_key_file: needs tls.internal_rpc.ca_file and data_dir, and not -dev")
    path = os.path.join(data_dir, "server-tls.pem")
    return msgspec.structs.replace(
        tls, internal_rpc=msgspec.structs.replace(tls.internal_rpc, cert_file=path, key_file=path)
    )


def read_auto_encrypt(read: SettingsReader, server: bool) -> AutoEncrypt:
    """Read the `auto_encrypt` stanza. Raises ConfigError naming the key."""
    settings = AutoEncrypt(
        read.flag("tls"),
        read.flag("allow_tls"),
        read.nonempty_strings("dns_san"),
        [text for text in read.strings("ip_san") if is_ip_address(text)],
    )
    if settings.tls and server:
        raise ConfigError("auto_encrypt.tls: only client agents can request a certificate; servers need their own")
    if settings.allow_tls and not server:
        raise ConfigError("auto_encrypt.allow_tls: only servers can issue certificates")
    return settings


def _read_section(stanza: SettingsReader, name: str) -> dict[str, Any]:
    settings = {to_snake_case(key): value for key, value in stanza.mapping(name).items() if value is not None}
    for key in settings:
        if key not in _KNOWN[name]:
            raise ConfigError(f"invalid config key tls.{name}.{key}{suggest(key, _KNOWN[name])}")
    return settings


def to_current_version_name(value: Any) -> Any:
    """Return the current name of a TLS version; an invalid value is kept, so that the error can name it."""
    return next((new for new, old in VERSIONS.items() if value == old), value)


def _read_interface(
    prefix: str, merged: Mapping[str, Any], section_settings: Mapping[str, Any], gets_certificate: bool
) -> TlsInterface:
    def path(key: str) -> str:
        return prefix if key in section_settings else "tls.defaults."

    def text(key: str) -> str:
        return SettingsReader(merged, path(key)).string(key)

    version = text("tls_min_version")
    if version in ("", "TLS_AUTO"):
        version = "TLSv1_2"
    if version not in VERSIONS:
        raise ConfigError(
            f'{path("tls_min_version")}tls_min_version: value "{version}" not supported, '
            f"please specify one of [{','.join(VERSIONS)}]"
        )
    suites = [name.strip() for name in text("tls_cipher_suites").split(",") if name.strip()]
    for name in suites:
        if name not in OPENSSL_NAMES:
            problem = f"unsupported cipher suite {name}{suggest(name, OPENSSL_NAMES)}"
            raise ConfigError(f"{path('tls_cipher_suites')}tls_cipher_suites: {problem}")
    groups = [name.strip() for name in text("tls_ecdh_curves").split(",") if name.strip()]
    for name in groups:
        if name not in GROUPS:
            problem = f"unsupported group {name}{suggest(name, GROUPS)}"
            raise ConfigError(f"{path('tls_ecdh_curves')}tls_ecdh_curves: {problem}")
    if groups and version in ("TLSv1_0", "TLSv1_1"):
        raise ConfigError(f"{path('tls_ecdh_curves')}tls_ecdh_curves needs a tls_min_version of at least TLSv1_2")
    certificate, key = text("cert_file"), text("key_file")
    verify_incoming = SettingsReader(merged, path("verify_incoming")).flag("verify_incoming")
    if verify_incoming and bool(certificate) != bool(key) and not gets_certificate:
        present, missing = ("cert_file", "key_file") if certificate else ("key_file", "cert_file")
        raise ConfigError(f"{path(present)}{present} needs {prefix}{missing} too: set both")
    if not (certificate and key):  # `tls.defaults` may have a key for the certificate of another interface.
        certificate = key = ""
    return TlsInterface(
        ca_file=text("ca_file"),
        ca_path=text("ca_path"),
        cert_file=certificate,
        key_file=key,
        ca_key_file=text("ca_key_file"),
        min_version=version,
        cipher_suites=suites,
        groups=groups,
        verify_incoming=verify_incoming,
        verify_outgoing=SettingsReader(merged, path("verify_outgoing")).flag("verify_outgoing"),
        use_auto_cert=SettingsReader(merged, path("use_auto_cert")).flag("use_auto_cert"),
    )
