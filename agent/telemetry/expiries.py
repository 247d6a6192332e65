"""The gauges of all that expires, and the warnings in the log that follow from them."""

import logging
import math
import time
from collections.abc import Iterable

from model.metrics import Metrics, MetricValue, Summary
from model.structs.trust import Expiry

log = logging.getLogger("lictor.agent")

REMAINING, NOTICE = "expiry.remaining", "expiry.notice"
REPEAT_INTERVAL = 3600.0


def update_expiry_gauges(expiries: Iterable[Expiry], metrics: Metrics) -> None:
    """Set the seconds that each has left, and those below which that is a reason for an alert."""
    for expiry in expiries:
        if not expiry.problem:
            remaining = float(round(expiry.not_after - time.time()))
            metrics.set_gauge(REMAINING, remaining, kind=expiry.kind, subject=expiry.name)
            metrics.set_gauge(NOTICE, float(round(expiry.notice)), kind=expiry.kind, subject=expiry.name)


class ExpiryWarnings:
    """Reports each subject at most once in `REPEAT_INTERVAL` seconds."""

    def __init__(self) -> None:
        self._warned_at: dict[str, float] = {}

    def check(self, gauges: Iterable[MetricValue], now: float) -> None:
        """Log the warnings that are due; `now` is in seconds of a monotonic clock."""
        self._warned_at = {subject: at for subject, at in self._warned_at.items() if now < at + REPEAT_INTERVAL}
        values: dict[str, dict[str, float]] = {REMAINING: {}, NOTICE: {}}
        for name, labels, value in gauges:
            if name in values and not isinstance(value, Summary):
                values[name][dict(labels)["subject"]] = value
        for subject, remaining in values[REMAINING].items():
            if remaining < values[NOTICE].get(subject, -math.inf) and subject not in self._warned_at:
                self._warned_at[subject] = now
                log.warning("%s will expire soon: time_to_expiry=%ds", subject, remaining)
