"""The rules of the servers' port as plain data, for another process of the same agent that uses them.

OpenSSL's contexts cannot leave the process that they were made in. CA certificates are copied; the certificate and
its key are read again from their files.
"""

from __future__ import annotations

import ssl

import msgspec

from rpc.contexts import choose_groups, client_context, server_context, use_certificate
from rpc.security import TlsRules


class _SerializedContext(msgspec.Struct, array_like=True, frozen=True):
    """A context without its certificate."""

    authorities: list[bytes]
    minimum_version: int
    ciphers: str
    verify_mode: int
    check_hostname: bool


class SerializedRules(msgspec.Struct, array_like=True, frozen=True):
    """The data from which `load_rules` rebuilds the rules."""

    accept: _SerializedContext | None
    dial: _SerializedContext | None
    certificate_file: str
    key_file: str
    verify_incoming: bool
    verify_server_hostname: bool
    server_name: str
    authorities: list[bytes]
    mesh_authorities: list[bytes]
    groups: tuple[str, ...]


def serialize_rules(rules: TlsRules) -> SerializedRules:
    """Serialize the rules."""
    return SerializedRules(
        _serialize_context(rules.accept),
        _serialize_context(rules.dial),
        *rules.certificate_files,
        rules.verify_incoming,
        rules.verify_server_hostname,
        rules.server_name,
        sorted(rules.authorities),
        sorted(rules.mesh_authorities),
        rules.groups,
    )


def _serialize_context(context: ssl.SSLContext | None) -> _SerializedContext | None:
    if context is None:
        return None
    ciphers = [str(cipher["name"]) for cipher in context.get_ciphers() if cipher["protocol"] != "TLSv1.3"]
    return _SerializedContext(
        context.get_ca_certs(binary_form=True),
        int(context.minimum_version),
        ":".join([*ciphers, f"@SECLEVEL={context.security_level}"]),
        int(context.verify_mode),
        context.check_hostname,
    )


def load_rules(serialized: SerializedRules) -> TlsRules:
    """Load the rules. Raises OSError (ssl.SSLError) when the certificate's files have changed."""
    return TlsRules(
        accept=_load_context(serialized.accept, serialized, ssl.PROTOCOL_TLS_SERVER),
        dial=_load_context(serialized.dial, serialized, ssl.PROTOCOL_TLS_CLIENT),
        verify_incoming=serialized.verify_incoming,
        verify_server_hostname=serialized.verify_server_hostname,
        server_name=serialized.server_name,
        authorities=frozenset(serialized.authorities),
        mesh_authorities=frozenset(serialized.mesh_authorities),
        certificate_files=(serialized.certificate_file, serialized.key_file),
        groups=serialized.groups,
    )


def _load_context(
    serialized: _SerializedContext | None, rules: SerializedRules, protocol: int
) -> ssl.SSLContext | None:
    if serialized is None:
        return None
    context = server_context() if protocol == ssl.PROTOCOL_TLS_SERVER else client_context()
    context.minimum_version = ssl.TLSVersion(serialized.minimum_version)
    context.set_ciphers(serialized.ciphers)
    choose_groups(context, rules.groups)
    context.check_hostname = serialized.check_hostname
    context.verify_mode = ssl.VerifyMode(serialized.verify_mode)
    context.hostname_checks_common_name = False
    if trusted := serialized.authorities + rules.authorities:  # A context lists only those that are marked as CAs.
        context.load_verify_locations(cadata=b"".join(trusted))
    if rules.certificate_file:
        use_certificate(context, rules.certificate_file, rules.key_file)
    return context
