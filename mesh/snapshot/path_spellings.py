"""Makes a gateway's routes apply to every spelling of their paths. Pure.

Most programs take `//admin` and `/%2Fadmin` for `/admin`. If only `/admin` took the route for that path, the others
would reach the program by the route for `/`, past a login or a refusal.

Envoy resolves dot segments and decodes letters. It could merge and decode slashes, too, but would then pass on the
changed path, and some programs need the original: S3's keys have `//`, and GitLab's names have `%2F`. So each route is
followed by a copy that matches the other spellings, and requests keep their slashes, as they do behind nginx.
"""

import re
from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from mesh.requests import DirectResponse, RequestMatch, Route

_SLASHES = "(?:(?:/|%2[fF])+)"
_REFUSAL = DirectResponse(400)
_HIDDEN_DOT_SEGMENT = Route(
    (), RequestMatch(path_regex=r"(?i).*(?:/|%2f)(?:\.|%2e){1,2}(?:(?:/|%2f).*)?"), direct_response=_REFUSAL
)
"""Envoy does not see the dot segment in `/public%2F..%2Fadmin`, but a program may."""
_PATH_TOKEN = re.compile(r"%[0-9A-Fa-f]{2}|/+|.", re.DOTALL)
_UNRESERVED = re.compile(r"[-A-Za-z0-9._~]")
_PATTERN_TOKEN = re.compile(r"\\Q.*?(?:\\E|$)|\\.|\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]])*\]|/", re.DOTALL)
"""A slash in an expression of RE2, or a part whose slashes must stay: a quotation, an escape or a class."""


def cover_spellings(routes: Iterable[Route]) -> tuple[Route, ...]:
    """Return the routes of a host, each followed by one for the other spellings of its path."""
    result, depends_on_path = [], False
    for route in routes:
        result.append(route)
        if pattern := _spell_match(route.match):
            result.append(_copy_route(route, pattern))
            depends_on_path = True
    return (_HIDDEN_DOT_SEGMENT, *result) if depends_on_path else tuple(result)


def _copy_route(route: Route, pattern: str) -> Route:
    match = replace(route.match, path_exact="", path_prefix="", path_below="", path_regex=pattern, ignores_case=False)
    rewrites_part = route.prefix_rewrite or route.regex_rewrite or (route.redirect and route.redirect.prefix)
    if rewrites_part:  # The rewrite would not find that part.
        return Route((), match, direct_response=_REFUSAL, name=route.name)
    return replace(route, match=match)


def _spell_match(match: RequestMatch) -> str:
    """Return an expression for all spellings of the paths that match; "" if every path matches."""
    if match.path_regex:
        pattern = _PATTERN_TOKEN.sub(lambda token: _SLASHES if token[0] in ("/", r"\/") else token[0], match.path_regex)
        return pattern if pattern != match.path_regex else ""
    flags = "(?i)" if match.ignores_case else ""
    if match.path_exact:
        return flags + "".join(_spell_path(match.path_exact))
    if match.path_below.strip("/"):
        return flags + "".join(_spell_path(match.path_below)) + f"(?:{_SLASHES}.*)?"
    if match.path_prefix.strip("/"):
        return flags + "".join(_spell_path(match.path_prefix)) + ".*"
    return ""


def _spell_path(path: str) -> Iterator[str]:
    for token in _PATH_TOKEN.findall(path):
        if token.startswith("/"):
            yield _SLASHES
        elif len(token) == 3:
            character = chr(int(token[1:], 16))
            yield f"(?:(?i:{token})|{re.escape(character)})" if " " < character < "\x7f" else f"(?i:{token})"
        elif _UNRESERVED.match(token):
            yield re.escape(token)
        else:
            escapes = "".join(f"%{byte:02x}" for byte in token.encode(errors="replace"))
            yield f"(?:(?i:{escapes})|{re.escape(token)})" if " " < token < "\x7f" else f"(?i:{escapes})"
