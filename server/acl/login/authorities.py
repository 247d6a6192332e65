"""The CA certificates in the settings of auth methods."""

import re
import ssl

from cryptography.x509 import InvalidVersion, load_pem_x509_certificate

from model.go.pem import compact_pem
from rpc.contexts import trusting_context
from server.acl.login.errors import InvalidSettings

MAX_CERTIFICATES = 1 << 18
"""Maximum characters of certificates in one setting."""
_CERTIFICATE = re.compile(
    rb"^-----BEGIN (?:X509 )?CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END (?:X509 )?CERTIFICATE-----", re.MULTILINE
)


def check_authorities(setting: str, pem: str) -> None:
    """Raise InvalidSettings, naming the setting, unless a string is empty or holds certificates."""
    if not pem:
        return
    message = f"error checking {setting}: could not parse CA PEM value successfully"
    if len(pem) > MAX_CERTIFICATES:
        raise InvalidSettings(message)
    try:
        authority_context(pem)
    except (ValueError, ssl.SSLError):
        raise InvalidSettings(message) from None


def authority_context(pem: str) -> ssl.SSLContext:
    """Return a TLS context that trusts these CAs, or the system's if there are none.

    Raises ValueError or ssl.SSLError.
    """
    return trusting_context(pem=_readable_certificates(pem) if pem else "")


def _readable_certificates(pem: str) -> str:
    """Return a bundle without its damaged blocks, which Go skips. Raises ValueError if nothing is left."""
    readable = []
    for block in _CERTIFICATE.findall(compact_pem(pem)):
        try:
            load_pem_x509_certificate(block)
        except (ValueError, InvalidVersion):
            continue
        readable.append(block.decode())
    if not readable:
        raise ValueError("there is no certificate")
    return "\n".join(readable)
