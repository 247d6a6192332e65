"""Validates numbers for proxies: one that a proxy rejects would invalidate its whole configuration."""

from collections.abc import Mapping

from mesh.snapshot.settings import MAX_MILLISECONDS

MAX_COUNT = (1 << 32) - 1


def count_problem(counts: Mapping[str, int | None]) -> str:
    """Return what is wrong with the named counts, or ""; None means unset."""
    wrong = next((name for name, value in counts.items() if not 0 <= (value or 0) <= MAX_COUNT), "")
    return f"{wrong} must be from 0 to {MAX_COUNT}" if wrong else ""


def milliseconds_problem(times: Mapping[str, int]) -> str:
    """Return what is wrong with the durations in milliseconds, or ""; the maximum is one year."""
    wrong = next((name for name, value in times.items() if value > MAX_MILLISECONDS), "")
    return f"{wrong} must be at most {MAX_MILLISECONDS}, which is a year" if wrong else ""
