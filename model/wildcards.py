"""Matches patterns with `*` from users. Unlike `re` and `fnmatch`, it compiles nothing and never backtracks."""

from collections.abc import Sequence


def matches_wildcards(literals: Sequence[str], text: str) -> bool:
    """Return whether a text consists of the `literals`, as from `pattern.split("*")`, with anything between them."""
    if len(literals) == 1:
        return text == literals[0]
    position, end = len(literals[0]), len(text) - len(literals[-1])
    if position > end or not text.startswith(literals[0]) or not text.endswith(literals[-1]):
        return False
    for literal in filter(None, literals[1:-1]):
        if (position := text.find(literal, position, end)) < 0:
            return False
        position += len(literal)
    return True
