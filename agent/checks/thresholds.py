"""Consecutive results needed to change a check's status. Pure.

The counters start at their thresholds, so that the first result of a new check counts immediately.
"""

from model.kinds import CRITICAL, PASSING, WARNING


class Thresholds:
    """`passing`, `warning`, `critical`: the additional results needed before the status changes."""

    def __init__(self, passing: int, warning: int, critical: int) -> None:
        self._passing = passing
        self._warning = warning
        self._critical = critical
        self._successes = passing
        self._failures = max(warning, critical)

    def next_status(self, result: str, current: str) -> str:
        """Return the status after a result."""
        if result in (PASSING, WARNING):
            self._successes += 1
            self._failures = 0
            return result if self._successes > self._passing else current
        self._failures += 1
        self._successes = 0
        if self._failures > self._critical:
            return CRITICAL
        if self._failures > self._warning:
            return WARNING
        return current
