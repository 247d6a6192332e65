"""The forms that a path of a policy has after proxies have normalized the path of a request."""

import re
import string
from urllib.parse import quote

from mesh.computed_headers import parse_pattern

_UNESCAPED = frozenset(string.ascii_letters + string.digits + "-._~/\\")
_ESCAPED = re.compile(r'\{\*\*?\}|([ "<>^`{|}]|[^\x00-\x7e])')
"""Matches an operator of a template, or captures a character that Envoy may escape."""


def normalized_forms(value: str) -> list[str]:
    """Return the other patterns that requests for a pattern match once they are normalized; usually none."""
    # A prefix may end within an escape sequence.
    whole = re.sub(r"%[2-7]?\*$", "*", value) if parse_pattern(value).kind == "prefix" else value
    plain = _resolve_segments(re.sub("%[0-9A-Fa-f]{2}", _unescape, whole).replace("\\", "/"))
    escaped = _ESCAPED.sub(lambda match: quote(match[0], errors="replace") if match[1] else match[0], plain)
    return [form for form in dict.fromkeys((plain, escaped)) if form != value]


def _unescape(match: re.Match[str]) -> str:
    character = chr(int(match[0][1:], 16))
    return character if character in _UNESCAPED else match[0]


def _resolve_segments(path: str) -> str:
    """Resolve dot segments, and then merge slashes, in the same order as Envoy."""
    first, *segments = path.split("/")
    kept: list[str] = []
    for segment in segments:
        if segment not in (".", ".."):
            kept.append(segment)
        elif segment == ".." and kept and "{**}" not in kept[-1]:
            kept.pop()
    if segments and segments[-1] in (".", ".."):
        kept.append("")
    return re.sub("/+", "/", "/".join((first, *kept)))
