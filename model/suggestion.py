"""Suggestions for misspelled words."""

import difflib
from collections.abc import Iterable

_SYNONYMS = (
    ("put", "write", "create", "register", "set", "add", "apply"),
    ("list", "get", "read", "ls", "show", "cat"),
    ("delete", "deregister", "remove", "rm", "del"),
    ("idle_after", "idle_timeout", "idle_time", "sleep_after", "sleep_timeout"),
)
"""Groups of synonyms, the most common first."""


def suggest(word: str, candidates: Iterable[str], prefix: str = "") -> str:
    """Return " (did you mean …?)" for an unknown word, or "" if no candidate is similar or a synonym."""
    candidates = list(candidates)
    similar = difflib.get_close_matches(word, candidates, 1, 0.7)
    synonyms = [item for group in _SYNONYMS if word in group for item in group if item in candidates]
    matches = [item for item in similar if item in synonyms] or synonyms or similar
    return f" (did you mean {prefix}{matches[0]}?)" if matches else ""
