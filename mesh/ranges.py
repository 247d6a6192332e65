"""Validates numbers for proxies: one that a proxy rejects would invalidate its whole configuration."""

from collections.abc import Mapping

from model.errors import RpcError
from model.structs.config_entries import MAX_TRUSTED_HOPS, ClientAddressConfig

MAX_MILLISECONDS = 365 * 24 * 3600_000
MAX_COUNT = (1 << 32) - 1


def count_problem(counts: Mapping[str, int | None]) -> str:
    """Return what is wrong with the named counts, or ""; None means unset."""
    wrong = next((name for name, value in counts.items() if not 0 <= (value or 0) <= MAX_COUNT), "")
    return f"{wrong} must be from 0 to {MAX_COUNT}" if wrong else ""


def milliseconds_problem(times: Mapping[str, int]) -> str:
    """Return what is wrong with the durations in milliseconds, or ""; the maximum is one year."""
    wrong = next((name for name, value in times.items() if value > MAX_MILLISECONDS), "")
    return f"{wrong} must be at most {MAX_MILLISECONDS}, which is a year" if wrong else ""


def check_client_address(config: ClientAddressConfig | None) -> None:
    """Raise RpcError if a gateway would trust an invalid number of proxies."""
    if config is not None and not 0 <= config.trusted_hops <= MAX_TRUSTED_HOPS:
        raise RpcError(f"ClientAddress.TrustedHops must be between 0 and {MAX_TRUSTED_HOPS}")
