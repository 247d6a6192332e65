"""Works around the versions of gRPC's C core, before grpcio 1.68.1, whose access control inverts `ignore_case`."""

import re
from typing import Any

from mesh.extensions.rules import version_matches

_CORE_VERSION = re.compile(r"C-core (\d{1,9}\.\d{1,9}\.\d{1,9})")
_TEXT_FIELDS = ("path", "principal_name", "string_match")
_EXPRESSIONS = {"exact": "{}", "prefix": "{}.*", "suffix": ".*{}", "contains": ".*{}.*"}


def inverts_case(library: str) -> bool:
    """Return whether a library has that fault, given its name and version as in xDS."""
    match = _CORE_VERSION.search(library)
    return match is not None and version_matches("< 44.1.1", match[1])


def with_expressions(rules: Any, field: str = "") -> Any:
    """Return access rules that compare all text by regular expressions, to which `ignore_case` does not apply."""
    if isinstance(rules, list):
        return [with_expressions(item) for item in rules]
    if not isinstance(rules, dict):
        return rules
    for kind in _EXPRESSIONS.keys() & rules.keys() if field in _TEXT_FIELDS else ():
        flags = "(?is)" if rules.get("ignore_case") else "(?s)"
        return {"safe_regex": {"regex": flags + _EXPRESSIONS[kind].format(re.escape(rules[kind]))}}
    return {name: with_expressions(value, name) for name, value in rules.items()}
