"""Validates strings that become lines of requests. One bad string makes Envoy reject all routes of a listener.

Functions return what is wrong, or "".
"""

import re
from collections.abc import Iterable, Mapping

from model.structs.api_gateway import HTTPHeaderFilter
from model.structs.routing import HTTPHeaderModifiers

_BREAK = re.compile(r"[\0\r\n]")
MAX_LINE_BYTES = 16_384
"""Maximum bytes of a header's name, and of its value."""
DEFAULT_HEADERS_KB = 60
"""Envoy's own limit."""
MAX_HEADERS_KB = 8192
"""Envoy accepts no higher limit."""
MAX_PARAMETER_BYTES = 1024
"""Maximum bytes of a query parameter's name."""


def line_problem(field: str, text: str, limit: int = MAX_LINE_BYTES) -> str:
    """Return what is wrong with a string that must fit into one line."""
    if _BREAK.search(text):
        return f"{field} must not have line breaks"
    return f"{field} must have at most {limit} bytes" if len(text.encode(errors="replace")) > limit else ""


def headers_problem(field: str, changes: HTTPHeaderModifiers | HTTPHeaderFilter | None) -> str:
    """Return what is wrong with changes to headers."""
    if changes is None:
        return ""
    header_maps: Iterable[Mapping[str, str] | None] = (
        changes.add,
        changes.set,
        dict.fromkeys(changes.remove or (), ""),
    )
    for name, value in (pair for headers in header_maps for pair in (headers or {}).items()):
        if problem := line_problem("names", name) or line_problem(f'the value of "{name}"', value):
            return f"{field}, {problem}"
    return ""


def headers_size_problem(limit: int | None) -> str:
    """Return why a request's headers cannot be limited to `limit` KB, or ""."""
    if limit is None or 1 <= limit <= MAX_HEADERS_KB:
        return ""
    return f"MaxRequestHeadersKB {limit} not in the range 1-{MAX_HEADERS_KB}"
