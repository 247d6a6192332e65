"""The spellings of a boolean that Go's `strconv.ParseBool` accepts."""

TRUE = frozenset(("1", "t", "T", "TRUE", "true", "True"))
FALSE = frozenset(("0", "f", "F", "FALSE", "false", "False"))
BOOLEANS = dict.fromkeys(TRUE, True) | dict.fromkeys(FALSE, False)
