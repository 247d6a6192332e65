"""Consecutive results needed to change a check's status. Pure."""

from model.kinds import CRITICAL, PASSING, WARNING


class Thresholds:
    """`passing`, `warning`, `critical`: the number of consecutive results at which a check gets that status.

    The counters start at their thresholds, so that the first result of a new check counts immediately.
    """

    def __init__(self, passing: int, warning: int, critical: int) -> None:
        self._passing = passing
        self._warning = warning
        self._critical = critical
        self._successes = passing
        self._failures = max(warning, critical)

    def count(self, result: str) -> str | None:
        """Return the status after a result; None below the thresholds, where the check stays as it is."""
        if result in (PASSING, WARNING):
            self._successes += 1
            self._failures = 0
            return result if self._successes >= self._passing else None
        self._failures += 1
        self._successes = 0
        if self._failures >= self._critical:
            return CRITICAL
        if self._failures >= self._warning:
            return WARNING
        return None
