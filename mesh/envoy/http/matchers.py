"""Translates conditions on requests, for routes and authorization."""

import re
from typing import Any

from mesh.requests import HeaderMatch, RequestMatch


def header_matcher(match: HeaderMatch) -> dict[str, Any]:
    """Translate a condition on a header. An inverted one also matches where the header is absent."""
    matcher: dict[str, Any] = {"name": match.name, "invert_match": match.invert}
    for kind in ("exact", "prefix", "suffix", "contains"):
        if text := getattr(match, kind):
            matcher["string_match"] = {kind: text, "ignore_case": match.ignores_case}
    if match.regex:
        matcher["string_match"] = {"safe_regex": {"regex": match.regex}}
    if "string_match" not in matcher:
        matcher["present_match"] = True
    elif match.invert:
        matcher["treat_missing_header_as_empty"] = True
    return matcher


def method_matcher(methods: tuple[str, ...]) -> dict[str, Any]:
    """Return the condition on a header that matches any of `methods`."""
    if len(methods) == 1:
        return {"name": ":method", "string_match": {"exact": methods[0]}}
    return {"name": ":method", "string_match": {"safe_regex": {"regex": "|".join(map(re.escape, methods))}}}


def header_matchers(match: RequestMatch) -> list[dict[str, Any]]:
    """Return all conditions on headers, including that on the method."""
    matchers = [header_matcher(header) for header in match.headers if not header.provider]
    return [*matchers, method_matcher(match.methods)] if match.methods else matchers
