"""`tls.internal_rpc.ca_key_file`: a server issues its own certificate, at its start and before that expires."""

import asyncio
import contextlib
import logging
import math
import time
from collections.abc import Callable
from pathlib import Path

from cryptography import x509

from agent.config.settings import Config, ConfigError
from mesh.identity.agent_ca import CertificateAndKey, CertificateSpec, issue_certificate
from mesh.identity.certificates import CertificateError, load_certificate, to_pem
from model.durable_files import write_atomically
from model.generations import CERTIFICATE_PREFIX, Generation, KnownGenerations
from model.go.errors import go_text
from model.go.time import GoTime

log = logging.getLogger("lictor.agent")

DAY = 24 * 3600.0
VALID_DAYS = 365
CLOCK_SKEW = DAY
"""Seconds by which a certificate is backdated, for hosts whose clocks are behind."""
CHECK_INTERVAL, RETRY_INTERVAL = 600.0, 30.0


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


def issue_server_certificate(config: Config, now: float, generation: Generation | None = None) -> CertificateAndKey:
    """Return a new certificate for this server, which names its generation. Raises ConfigError."""
    authority, domain = read_authority(config), config.domain.rstrip(".")
    spec = CertificateSpec(
        "server", config.datacenter, domain, config.node_name, days=VALID_DAYS, unit=_format_unit(generation)
    )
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


def _format_unit(generation: Generation | None) -> str:
    return CERTIFICATE_PREFIX + generation.format() if generation is not None else ""


def store_server_certificate(config: Config, generation: Generation | None = None) -> None:
    """Replace this server's certificate, if it has the CA's key. It waits for the disk. Raises ConfigError."""
    settings = config.tls.internal_rpc
    if not settings.ca_key_file:
        return
    pair = issue_server_certificate(config, time.time(), generation)
    try:
        write_atomically(Path(settings.cert_file), (pair.certificate + pair.key).encode())
    except OSError as error:
        if _read_age(settings.cert_file, time.time()) >= 1:  # A full disk need not stop a start.
            raise ConfigError(f"tls.internal_rpc.ca_key_file: cannot store the certificate: {go_text(error)}") from None


def is_current(cert_file: str, now: float, generation: Generation | None = None) -> bool:
    """Return whether the certificate in a file is in the first half of its validity, and names this generation."""
    if (certificate := _read_certificate(cert_file)) is None:
        return False
    units = certificate.subject.get_attributes_for_oid(x509.NameOID.ORGANIZATIONAL_UNIT_NAME)
    return "".join(str(unit.value) for unit in units) == _format_unit(generation) and _read_age(cert_file, now) < 0.5


def _read_certificate(cert_file: str) -> x509.Certificate | None:
    try:
        return x509.load_pem_x509_certificate(Path(cert_file).read_bytes())
    except (OSError, ValueError):
        return None


def _read_age(cert_file: str, now: float) -> float:
    """Return the part of a certificate's validity that has passed; infinity if it is missing, or not yet valid."""
    if (certificate := _read_certificate(cert_file)) is None:
        return math.inf
    begin, end = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    return (now - begin) / (end - begin) if begin <= now else math.inf


async def renew_server_certificate(
    config: Callable[[], Config], generations: KnownGenerations, on_renewal: Callable[[], None]
) -> None:
    """Replace the certificate whenever half of its validity has passed, and when the generation changes."""
    changed = asyncio.Event()
    generations.on_change.append(changed.set)
    while True:
        changed.clear()
        settings, generation, pause = config().tls.internal_rpc, generations.own, CHECK_INTERVAL
        if settings.ca_key_file and not is_current(settings.cert_file, time.time(), generation):
            try:
                await asyncio.to_thread(store_server_certificate, config(), generation)
                if not is_current(settings.cert_file, time.time(), generation):
                    raise ConfigError(f"cannot write {settings.cert_file}")
            except ConfigError as error:
                log.error("cannot renew this server's certificate: error=%s", error)
                pause = min(pause, RETRY_INTERVAL)
            else:
                on_renewal()
                log.info("renewed this server's certificate")
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(pause):
                await changed.wait()
