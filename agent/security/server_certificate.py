"""`tls.internal_rpc.ca_key_file`: a server issues its own certificate, at its start and before that expires."""

import asyncio
import logging
import time
from collections.abc import Callable
from pathlib import Path

from cryptography import x509

from agent.config.settings import Config, ConfigError
from mesh.identity.agent_ca import CertificateAndKey, CertificateSpec, issue_certificate
from mesh.identity.certificates import CertificateError, load_certificate, to_pem
from model.durable_files import write_atomically
from model.go.errors import go_text
from model.go.time import GoTime

log = logging.getLogger("lictor.agent")

DAY = 24 * 3600.0
VALID_DAYS = 365
CLOCK_SKEW = DAY
"""Seconds by which a certificate is backdated, for hosts whose clocks are behind."""
CHECK_INTERVAL = 600.0


def read_authority(config: Config) -> CertificateAndKey:
    """Return the first certificate of `ca_file`, and the key. Raises ConfigError."""
    settings, texts = config.tls.internal_rpc, []
    for key, path in (("ca_file", settings.ca_file), ("ca_key_file", settings.ca_key_file)):
        try:
            texts.append(Path(path).read_text("ascii"))
        except (OSError, ValueError) as error:
            raise ConfigError(f"tls.internal_rpc.{key}: {go_text(error)}") from None
    try:
        return CertificateAndKey(to_pem(load_certificate(texts[0])), texts[1])
    except CertificateError as error:
        raise ConfigError(f"tls.internal_rpc.ca_file: {error}") from None


def issue_server_certificate(config: Config, now: float) -> CertificateAndKey:
    """Return a new certificate for this server. Raises ConfigError."""
    authority = read_authority(config)
    spec = CertificateSpec("server", config.datacenter, config.domain.rstrip("."), config.node_name, days=VALID_DAYS)
    begin = load_certificate(authority.certificate).not_valid_before_utc.timestamp()
    if now < begin:
        raise ConfigError(
            f"tls.internal_rpc.ca_file: the CA is not valid before {GoTime.from_unix(begin).rfc3339()}: this host's "
            "clock is behind, or the clock was ahead when the CA was created"
        )
    try:
        return issue_certificate(authority, spec, min(now, max(now - CLOCK_SKEW, begin + 60)))
    except CertificateError as error:
        raise ConfigError(f"tls.internal_rpc.ca_key_file: {error}") from None


def store_server_certificate(config: Config) -> None:
    """Replace this server's certificate, if it has the CA's key. It waits for the disk. Raises ConfigError."""
    settings = config.tls.internal_rpc
    if not settings.ca_key_file:
        return
    pair = issue_server_certificate(config, time.time())
    try:
        write_atomically(Path(settings.cert_file), (pair.certificate + pair.key).encode())
    except OSError as error:
        if not is_current(settings.cert_file, time.time()):  # A full disk need not stop a start.
            raise ConfigError(f"tls.internal_rpc.ca_key_file: cannot store the certificate: {go_text(error)}") from None


def is_current(cert_file: str, now: float) -> bool:
    """Return whether the certificate in a file is in the first half of its validity."""
    try:
        certificate = x509.load_pem_x509_certificate(Path(cert_file).read_bytes())
    except (OSError, ValueError):
        return False
    begin, end = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    return begin <= now < (begin + end) / 2


async def renew_server_certificate(config: Callable[[], Config], on_renewal: Callable[[], None]) -> None:
    """Replace the certificate whenever half of its validity has passed."""
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        settings = config().tls.internal_rpc
        if not settings.ca_key_file or is_current(settings.cert_file, time.time()):
            continue
        try:
            await asyncio.to_thread(store_server_certificate, config())
        except ConfigError as error:
            log.error("cannot renew this server's certificate: error=%s", error)
            continue
        on_renewal()
        log.info("renewed this server's certificate")
