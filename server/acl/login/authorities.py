"""The CA certificates in the settings of auth methods."""

import ssl

from cryptography.x509 import load_pem_x509_certificates

from rpc.contexts import trusting_context
from server.acl.login.errors import InvalidSettings

MAX_CERTIFICATES = 1 << 18
"""Maximum characters of certificates in one setting."""


def check_authorities(setting: str, pem: str) -> None:
    """Raise InvalidSettings, naming the setting, unless a string is empty or holds certificates."""
    if not pem:
        return
    message = f"error checking {setting}: could not parse CA PEM value successfully"
    if len(pem) > MAX_CERTIFICATES:
        raise InvalidSettings(message)
    try:
        load_pem_x509_certificates(_without_truncated_end(pem).encode("utf-8", "replace"))
        authority_context(pem)
    except (ValueError, ssl.SSLError):
        raise InvalidSettings(message) from None


def authority_context(pem: str) -> ssl.SSLContext:
    """Return a TLS context that trusts these CAs, or the system's if there are none.

    Raises ValueError or ssl.SSLError.
    """
    return trusting_context(pem=_without_truncated_end(pem))


def _without_truncated_end(pem: str) -> str:
    """Drop an incomplete block that follows complete ones, as Go does."""
    earlier, _, last = pem.rpartition("-----BEGIN ")
    return earlier if "-----END " in earlier and "-----END " not in last else pem
