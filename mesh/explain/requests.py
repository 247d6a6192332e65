"""Matches an HTTP request with the conditions of a route or a permission, as the proxies do."""

import posixpath
from collections.abc import Iterable, Mapping
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote

import msgspec

from mesh.computed_headers import Port, parse_header
from mesh.requests import HeaderMatch, QueryMatch, RequestMatch
from mesh.snapshot.traffic import header_changes
from model.go.regexp import compile_regexp
from model.structs.jwt import JWTLocation
from model.structs.routing import ServiceRouteDestination

ALL_REQUESTS = "all requests"
"""The description of a match without conditions."""


class Request(NamedTuple):
    """A request; `path` with its query, names of headers in lower case."""

    path: str = "/"
    method: str = "GET"
    headers: Mapping[str, str] = {}

    def header(self, name: str) -> str | None:
        """Return the value of a header, including HTTP/2 pseudo-headers; None if it is absent."""
        first_line = {":path": self.path, ":method": self.method, ":authority": self.headers.get("host")}
        return first_line[name] if name in first_line else self.headers.get(name.lower())


def apply_route(request: Request, match: RequestMatch, destination: ServiceRouteDestination) -> Request:
    """Return a request as modified by the route that it matches."""
    path, mark, query = request.path.partition("?")
    if destination.prefix_rewrite and match.path_below:
        path = destination.prefix_rewrite.rstrip("/") + path[len(match.path_below.rstrip("/")) :] or "/"
    elif destination.prefix_rewrite:
        path = destination.prefix_rewrite + path[len(match.path_exact or match.path_prefix) :]
    headers = {name.lower(): value for name, value in request.headers.items()}
    changes = header_changes(destination.request_headers)
    if host := destination.host_rewrite or changes.host:
        headers["host"] = host
    headers |= {name.lower(): f"{headers.get(name.lower(), '')},{value}".lstrip(",") for name, value in changes.add}
    headers |= {name.lower(): value for name, value in changes.set}
    for name in changes.remove:
        headers.pop(name.lower(), None)
    return Request((destination.path_rewrite or path) + mark + query, request.method, headers)


def has_token(request: Request, locations: Iterable[JWTLocation]) -> bool:
    """Return whether a request has a value at one of a provider's token locations."""
    query = dict(parse_qsl(request.path.partition("?")[2], keep_blank_values=True))
    places = list(locations)
    if not places:
        return "authorization" in request.headers or "access_token" in query
    cookies = {item.partition("=")[0].strip() for item in request.headers.get("cookie", "").split(";")}
    return any(
        (item.header is not None and item.header.name.lower() in request.headers)
        or (item.query_param is not None and item.query_param.name in query)
        or (item.cookie is not None and item.cookie.name in cookies)
        for item in places
    )


def matches(match: RequestMatch, request: Request, ignore_case: bool = False) -> bool:
    """Return whether a request meets all conditions. Raises RegexpError for an expression unknown to RE2."""
    path, _, query = request.path.partition("?")
    return (
        _path_matches(match, path, ignore_case)
        and (not match.methods or request.method in match.methods)
        and all(_header_matches(condition, request.header(condition.name)) for condition in match.headers)
        and all(_query_matches(condition, dict(parse_qsl(query, keep_blank_values=True))) for condition in match.query)
    )


def permission_matches(match: RequestMatch, request: Request, ignore_case: bool, normalizes: bool) -> bool:
    """Return whether a request meets the conditions of a permission, by its path as proxies see it.

    Computed headers are left to the caller.
    """
    path, mark, query = request.path.partition("?")
    plain = request._replace(path=normalize_path(path) + mark + query) if normalizes else request
    headers = tuple(header for header in match.headers if parse_header(header) is None)
    return matches(msgspec.structs.replace(match, headers=headers), plain, ignore_case)


def normalize_path(path: str) -> str:
    """Return a path without encoded letters, doubled slashes and dot segments."""
    decoded = "/" + unquote(path).lstrip("/")
    plain = posixpath.normpath(decoded)
    return plain + "/" if decoded.endswith("/") and plain != "/" else plain


def _path_matches(match: RequestMatch, path: str, ignore_case: bool) -> bool:
    if match.path_regex:
        expression = f"(?i:{match.path_regex})" if ignore_case else match.path_regex
        return _fullmatch(expression, path)
    if match.path_below:
        return path == match.path_below or path.startswith(f"{match.path_below.rstrip('/')}/")
    exact, prefix = match.path_exact, match.path_prefix
    if ignore_case or match.ignores_case:
        path, exact, prefix = path.lower(), exact.lower(), prefix.lower()
    return path == exact if exact else path.startswith(prefix)


def _fullmatch(expression: str, text: str) -> bool:
    return compile_regexp(rf"\A(?:{expression})\z").matches(text)


def _header_matches(match: HeaderMatch, value: str | None) -> bool:
    if match.present or value is None:
        is_match = value is not None
    elif match.regex:
        is_match = _fullmatch(match.regex, value)
    else:
        exact, prefix, suffix, part = match.exact, match.prefix, match.suffix, match.contains
        if match.ignores_case:
            value, exact, prefix, suffix, part = (text.lower() for text in (value, exact, prefix, suffix, part))
        is_match = value.startswith(prefix) and value.endswith(suffix) and part in value and exact in ("", value)
    return is_match != match.invert


def _query_matches(match: QueryMatch, query: Mapping[str, str]) -> bool:
    value = query.get(match.name)
    if value is None:
        return False
    if match.regex:
        return _fullmatch(match.regex, value)
    return match.present or value == match.exact


def describe_match(match: RequestMatch) -> str:
    """Describe the conditions, such as `GET, path prefix /api`; "all requests" without any."""
    words = [" or ".join(match.methods)] if match.methods else []
    prefix = match.path_prefix or match.path_below
    for label, value in (("path", match.path_exact), ("path prefix", prefix), ("path ~", match.path_regex)):
        if value and (label, value) != ("path prefix", "/"):
            words.append(f"{label} {value}{' in any case' if match.ignores_case and label != 'path ~' else ''}")
    words += [_describe_computed(condition) or f"header {_describe_header(condition)}" for condition in match.headers]
    words += [
        f"query {condition.name}" + (f"={condition.exact or condition.regex}" if not condition.present else "")
        for condition in match.query
    ]
    return ", ".join(words) or ALL_REQUESTS


def _describe_computed(header: HeaderMatch) -> str:
    """Describe the condition of a computed header; "" for an ordinary one."""
    computed = parse_header(header)
    if computed is None:
        return ""
    condition, negation = computed.condition, "" if computed.holds else "not "
    if isinstance(condition, Port):
        return f"{negation}port {' or '.join(map(str, condition.numbers))}"
    return f"{negation}claim {'.'.join(condition.path)} of {condition.provider}: {' or '.join(condition.values)}"


def _describe_header(header: HeaderMatch) -> str:
    value = (
        header.exact
        or header.regex
        or (f"{header.prefix}…" if header.prefix else f"…{header.suffix}" if header.suffix else "")
        or (f"…{header.contains}…" if header.contains else "")
    )
    return f"{'not ' if header.invert else ''}{header.name}" + (
        f": {value}{' in any case' if header.ignores_case else ''}" if value else ""
    )


def covers(earlier: RequestMatch, later: RequestMatch) -> bool:
    """Return whether every request that meets the later conditions certainly meets the earlier ones, too."""
    if earlier.methods and not (later.methods and set(later.methods) <= set(earlier.methods)):
        return False
    if not (set(earlier.headers) <= set(later.headers) and set(earlier.query) <= set(later.query)):
        return False
    if later.ignores_case and not earlier.ignores_case and earlier.path_prefix != "/":
        return False
    if earlier.path_exact or earlier.path_regex:
        return (earlier.path_exact, earlier.path_regex) == (later.path_exact, later.path_regex)
    if later.path_regex:
        return earlier.path_prefix in ("", "/")
    path, prefix = later.path_exact or later.path_prefix, earlier.path_prefix
    return path.lower().startswith(prefix.lower()) if earlier.ignores_case else path.startswith(prefix)
