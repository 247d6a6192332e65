"""Validates numbers for proxies. One that a proxy refuses would cost it its whole configuration."""

from collections.abc import Mapping

from mesh.snapshot.settings import MAX_MILLISECONDS

MAX_COUNT = (1 << 32) - 1


def count_problem(counts: Mapping[str, int | None]) -> str:
    """Return what is wrong with some counts, by their names, or ""; None is no count."""
    wrong = next((name for name, value in counts.items() if not 0 <= (value or 0) <= MAX_COUNT), "")
    return f"{wrong} must be from 0 to {MAX_COUNT}" if wrong else ""


def milliseconds_problem(times: Mapping[str, int]) -> str:
    """Return what is wrong with some times in milliseconds, or "": they are a year at most."""
    wrong = next((name for name, value in times.items() if value > MAX_MILLISECONDS), "")
    return f"{wrong} must be at most {MAX_MILLISECONDS}, which is a year" if wrong else ""
