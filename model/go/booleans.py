"""The spellings of a boolean that Go's `strconv.ParseBool` accepts."""

TRUE = frozenset(("1", "t", "T", "TRUE", "true", "True"))
FALSE = frozenset(("0", "f", "F", "FALSE", "false", "False"))
BOOLEANS = dict.fromkeys(TRUE, True) | dict.fromkeys(FALSE, False)


def parse_boolean(text: str) -> bool | None:
    """Return the value of one of these spellings in any case; None for other strings."""
    return BOOLEANS.get(text.lower())
