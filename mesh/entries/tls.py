"""Validates the TLS settings of entries. One unknown name makes Envoy reject a whole listener."""

from collections.abc import Sequence

from model.ciphers import OPENSSL_NAMES
from model.errors import RpcError

VERSIONS = ("TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3")
SUITES = {name: own for name, own in OPENSSL_NAMES.items() if not name.endswith(("CBC_SHA256", "POLY1305"))}
"""The cipher suites that proxies support, with OpenSSL's names."""

HYBRID = "X25519MLKEM768"
"""The post-quantum key exchange group. It needs TLS 1.3."""
GROUPS = (HYBRID, "X25519", "P-256", "P-384", "P-521")
"""The groups for the key exchange, by Envoy's names, which are also Consul's."""


def check_groups(minimum: str, maximum: str, groups: Sequence[str]) -> None:
    """Raise RpcError unless these groups can be used between two versions of TLS."""
    for group in groups:
        if group not in GROUPS:
            raise RpcError(f'ECDHCurves has the unknown group "{group}", please specify some of [{", ".join(GROUPS)}]')
    if len(set(groups)) < len(groups):
        raise RpcError("ECDHCurves has a group more than once")
    if groups and minimum in ("TLSv1_0", "TLSv1_1"):
        raise RpcError(f"ECDHCurves needs a TLSMinVersion of at least TLSv1_2, not {minimum}")
    if tuple(groups) == (HYBRID,) and maximum in ("TLSv1_0", "TLSv1_1", "TLSv1_2"):
        raise RpcError(f"ECDHCurves has {HYBRID} only, which needs TLSv1_3, and TLSMaxVersion is {maximum}")


def check_tls(minimum: str, maximum: str, suites: Sequence[str]) -> None:
    """Raise RpcError unless proxies support these bounds, each of which may be missing."""
    for version in (minimum, maximum):
        if version and version not in VERSIONS:
            raise RpcError(
                f"no matching TLS version found for {version}, please specify one of [{', '.join(VERSIONS)}]"
            )
    bounded = minimum and maximum and "TLS_AUTO" not in (minimum, maximum)
    if bounded and VERSIONS.index(minimum) > VERSIONS.index(maximum):
        raise RpcError(f"configuring max version {maximum} less than the configured min version {minimum} is invalid")
    if suites and minimum == "TLSv1_3":
        raise RpcError(
            "configuring CipherSuites is only applicable to connections negotiated with TLS 1.2 or earlier, "
            f"TLSMinVersion is set to {minimum}"
        )
    for suite in suites:
        if suite not in SUITES:
            raise RpcError(f"no matching Envoy TLS cipher suite found for {suite}")
