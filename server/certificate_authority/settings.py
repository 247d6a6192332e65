"""Settings of a CA's configuration that all providers share, and those of the built-in one."""

import math
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from model.errors import RpcError
from model.go.booleans import parse_boolean
from model.go.durations import HOUR, MINUTE, DurationError, format_duration, parse_duration

MAX_DURATION = (1 << 63) - 1
"""In nanoseconds: about 292 years."""
DEFAULT_CONFIG: dict[str, Any] = {"LeafCertTTL": "72h", "IntermediateCertTTL": "8760h", "RootCertTTL": "87600h"}
_ISSUER = re.compile(r"https?://[\w.:\[\]-]{1,255}(/[\w.~%/-]{0,255})?", re.ASCII)


class Settings(NamedTuple):
    """The settings of a configuration; times in nanoseconds."""

    leaf_ttl: int = 72 * HOUR
    intermediate_ttl: int = 8760 * HOUR
    root_ttl: int = 87600 * HOUR
    key_type: str = "ec"
    key_bits: int = 256
    csr_per_second: float = 50.0
    csr_at_once: int = 0
    """Maximum concurrent signatures; 0 means no limit."""
    disable_cross_signing: bool = False
    """Whether the built-in provider's root refuses to sign its successor."""
    private_key: str = ""
    root_cert: str = ""
    """An externally supplied key and root certificate (PEM), for the built-in provider."""
    jwt_issuer: str = ""

    def __repr__(self) -> str:
        return f"Settings({self.key_type}, {self.key_bits})"  # The key is a secret.


def normalize_keys(config: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return settings with their keys in lower case, without underscores. Of two spellings, the API's wins."""
    settings = sorted((config or {}).items(), key=lambda setting: "_" not in setting[0])
    return {key.lower().replace("_", ""): value for key, value in settings}


def parse_config(config: Mapping[str, Any] | None) -> Settings:
    """Read and check a configuration. Raises RpcError."""
    settings = normalize_keys(config)
    names = {"leafcertttl": "LeafCertTTL", "intermediatecertttl": "IntermediateCertTTL", "rootcertttl": "RootCertTTL"}
    times = {"leafcertttl": 72 * HOUR, "intermediatecertttl": 8760 * HOUR, "rootcertttl": 87600 * HOUR}
    for key, name in names.items():
        if key in settings and settings[key] not in (None, ""):
            times[key] = _parse_duration(name, settings[key])
    try:
        rate = 50.0 if settings.get("csrmaxpersecond") is None else float(settings["csrmaxpersecond"] or 0)
        if not math.isfinite(rate):
            raise ValueError
    except (TypeError, ValueError, OverflowError):
        value = settings["csrmaxpersecond"]
        raise RpcError(
            "error decoding config: 1 error(s) decoding:\n\n* cannot parse 'CSRMaxPerSecond' as float: "
            f'strconv.ParseFloat: parsing "{value}": invalid syntax'
        ) from None
    kind = str(settings.get("privatekeytype") or "ec")
    bits = _parse_int("PrivateKeyBits", settings.get("privatekeybits") or (256 if kind == "ec" else 0))
    parsed = Settings(
        leaf_ttl=times["leafcertttl"],
        intermediate_ttl=times["intermediatecertttl"],
        root_ttl=times["rootcertttl"],
        key_type=kind,
        key_bits=bits,
        csr_per_second=rate,
        csr_at_once=max(0, _parse_int("CSRMaxConcurrent", settings.get("csrmaxconcurrent") or 0)),
        disable_cross_signing=_is_true(settings.get("disablecrosssigning")),
        private_key=str(settings.get("privatekey") or ""),
        root_cert=str(settings.get("rootcert") or ""),
        jwt_issuer=str(settings.get("jwtissuer") or ""),
    )
    if not _is_true(settings.get("skipvalidate")):
        _check_lifetimes(parsed)
    elif min(times.values()) < MINUTE:  # Certificates are backdated by as much, and would be due for renewal at once.
        raise RpcError("LeafCertTTL, IntermediateCertTTL and RootCertTTL must be at least 1m, even with SkipValidate")
    _check(parsed)
    return parsed


def _is_true(value: Any) -> bool:
    return bool(parse_boolean(value) if isinstance(value, str) else value)


def _parse_int(name: str, value: Any) -> int:
    try:
        if isinstance(value, str) and value.lower().startswith(("0x", "0o", "0b")):
            return int(value, 0)
        return int(value)
    except (TypeError, ValueError, OverflowError):
        raise RpcError(
            f"error decoding config: 1 error(s) decoding:\n\n* cannot parse '{name}' as int: "
            f'strconv.ParseInt: parsing "{value}": invalid syntax'
        ) from None


def _parse_duration(name: str, value: Any) -> int:
    try:
        duration = parse_duration(value) if isinstance(value, str) else int(value)
        if not -MAX_DURATION <= duration <= MAX_DURATION:
            raise ValueError(f"{value} overflows int64")
        return duration
    except (DurationError, TypeError, ValueError, OverflowError) as error:
        raise RpcError(f"error decoding config: 1 error(s) decoding:\n\n* error decoding '{name}': {error}") from None


def _check_lifetimes(config: Settings) -> None:
    if config.leaf_ttl < HOUR:
        raise RpcError("leaf cert TTL must be greater or equal than 1h0m0s")
    if config.leaf_ttl > 8760 * HOUR:
        raise RpcError("leaf cert TTL must be less than 8760h0m0s")
    if config.intermediate_ttl < 3 * HOUR:
        raise RpcError("Intermediate Cert TTL must be greater or equal than 3h")
    if config.intermediate_ttl < 3 * config.leaf_ttl:
        minimum = format_duration(3 * config.leaf_ttl)
        raise RpcError(f"Intermediate Cert TTL must be greater or equal than 3 * LeafCertTTL (>={minimum}).")
    if config.root_ttl < config.intermediate_ttl:
        raise RpcError(
            "root cert TTL is set and is not greater than intermediate cert ttl. "
            f"root cert ttl: {format_duration(config.root_ttl)}, "
            f"intermediate cert ttl: {format_duration(config.intermediate_ttl)}"
        )


def _check(config: Settings) -> None:
    if config.key_type not in ("ec", "rsa"):
        raise RpcError("private key type must be either 'ec' or 'rsa'")
    if config.key_type == "ec" and config.key_bits not in (224, 256, 384, 521):
        raise RpcError("EC key length must be one of (224, 256, 384, 521) bits")
    if config.key_type == "rsa" and config.key_bits not in (2048, 4096):
        raise RpcError("RSA key length must be 2048 or 4096 bits")
    if config.root_cert and not config.private_key:
        raise RpcError("must provide a private key when providing a root cert")
    if config.jwt_issuer and not _ISSUER.fullmatch(config.jwt_issuer):
        raise RpcError("JWTIssuer must be an https:// or http:// address, without a user, a query or a fragment")
