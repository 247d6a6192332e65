"""Warnings in the log about certificates that expire soon, according to their gauges."""

import logging
import math
from collections.abc import Iterable

from model.metrics import MetricValue, Summary

log = logging.getLogger("lictor.agent")

NOTICE = 28 * 86400.0
"""Seconds before its expiry from which a certificate is reported."""
REPEAT_INTERVAL = 3600.0
_CERTIFICATES = {
    "agent.tls.cert": "agent TLS",
    "mesh.active-root-ca": "root",
    "mesh.active-signing-ca": "signing (intermediate)",
}


class ExpiryWarnings:
    """Reports each certificate at most once in `REPEAT_INTERVAL` seconds."""

    def __init__(self) -> None:
        self._warned_at: dict[str, float] = {}

    def check(self, gauges: Iterable[MetricValue], now: float) -> None:
        """Log the warnings that are due; `now` is in seconds of a monotonic clock."""
        values = {name: value for name, _, value in gauges if not isinstance(value, Summary)}
        for name, description in _CERTIFICATES.items():
            left, lifetime = (values.get(f"{name}.{suffix}", math.inf) for suffix in ("expiry", "lifetime"))
            # Automatic certificates are renewed with at least a tenth of their lifetime left.
            if left < min(NOTICE, lifetime / 12) and now >= self._warned_at.get(name, -math.inf) + REPEAT_INTERVAL:
                self._warned_at[name] = now
                log.warning("%s certificate will expire soon: time_to_expiry=%ds", description, left)
