"""Parses the heads of plain requests, and composes those of responses."""

import re
import time
from collections.abc import Mapping
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus

import msgspec
from multidict import CIMultiDict, CIMultiDictProxy

MAX_HEAD = 16 << 10
MAX_BODY = 256 << 10
"""Maximum sizes in bytes of the head and the body of a plain request."""

HEAD_ENDS = re.compile(rb"\r?\n\r?\n")
"""Matches the end of any head, even one with invalid line endings."""
_PLAIN_HEAD = re.compile(
    rb"(GET|PUT|POST|DELETE) (/[!-~\x80-\xff]*) HTTP/1\.1\r\n((?:[A-Za-z0-9_-]+:[ -~\t]*\r\n)*)\r\n"
)
_NON_ASCII = re.compile(rb"[\x80-\xff]")
_ABSOLUTE = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://([^/?]*)(.*)", re.DOTALL)
_NOT_PLAIN = ("Transfer-Encoding", "Expect", "Upgrade", "Content-Encoding")
"""Headers that a plain request does not have."""


class Plain(msgspec.Struct, frozen=True, gc=False):
    """The head of a plain request: where it ends in the buffer, and the length of the body.

    `is_last`: it has `Connection: close`.
    """

    method: str
    target: str
    end: int
    headers: CIMultiDictProxy[str]
    length: int
    is_last: bool


def plain_head(buffer: bytes | bytearray, max_head: int = MAX_HEAD) -> Plain | None:
    """Parse the plain request at the start of `buffer`; return None otherwise, including for an incomplete head."""
    match = _PLAIN_HEAD.match(buffer, 0, max_head)
    if match is None:
        return None
    method, target, lines = match.groups()
    parsed = _parse_lines(lines)
    if parsed is None:
        return None
    return Plain(method.decode(), escape_target(target).decode(), match.end(), *parsed)


@lru_cache(256)
def _parse_lines(lines: bytes) -> tuple[CIMultiDictProxy[str], int, bool] | None:
    """Return the last three fields of `Plain`, or None if the request is not plain.

    Clients repeat these lines in every request of a kind.
    """
    headers: CIMultiDict[str] = CIMultiDict()
    for line in lines.decode("ascii").split("\r\n")[:-1]:
        name, _, value = line.partition(":")
        headers.add(name, value.strip(" \t"))
    for name in _NOT_PLAIN:
        if name in headers:
            return None
    options = {value.lower() for value in headers.getall("Connection", ())}
    if len(options) > 1 or not options <= {"keep-alive", "close"}:
        return None
    if any(value.lower() != "keep-alive" for value in headers.getall("Proxy-Connection", ())):
        return None
    length = 0
    if "Content-Length" in headers:
        text = headers["Content-Length"]
        if not text.isdigit() or len(text) > 9 or len(headers.getall("Content-Length")) > 1:
            return None
        length = int(text)
    if length > MAX_BODY or len(headers.getall("Host", ())) != 1:
        return None
    return CIMultiDictProxy(headers), length, "close" in options


def escape_target(target: bytes) -> bytes:
    """Escape a target's non-ASCII bytes as `%XX`. Clients should do that; many do not, and Go accepts both."""
    return target if target.isascii() else _NON_ASCII.sub(lambda byte: b"%%%02X" % byte[0][0], target)


def origin_form(target: str) -> tuple[str, str | None]:
    """Return the path and query of a target, and the host if it names one, as requests to a proxy do."""
    absolute = _ABSOLUTE.fullmatch(target)
    if absolute is None:
        return target, None
    host, path = absolute.groups()
    return path if path.startswith("/") else f"/{path}", host


_REASONS = {status.value: status.phrase for status in HTTPStatus}
_openings: tuple[int, dict[int, bytes]] = (0, {})


def opening(status: int) -> bytes:
    """Return a response's status line and `Date` header."""
    global _openings
    now = int(time.time())
    if _openings[0] != now:
        _openings = (now, {})
    status_line = _openings[1].get(status)
    if status_line is None:
        date = formatdate(now, usegmt=True)
        status_line = _openings[1][status] = (
            f"HTTP/1.1 {status} {_REASONS.get(status, '')}\r\nDate: {date}\r\n".encode()
        )
    return status_line


def header_lines(headers: Mapping[str, str]) -> bytes:
    """Return a response's headers and the empty line. Raises ValueError if a value contains a line break."""
    text = "\r\n".join([*map(": ".join, headers.items()), "\r\n"])
    if not text.count("\n") == text.count("\r") == len(headers) + 1:
        raise ValueError("a header's value contains a line break")
    return text.encode("utf-8", "replace")


def head(status: int, headers: Mapping[str, str]) -> bytes:
    """Return a response's head. Raises ValueError if a header's value contains a line break."""
    return opening(status) + header_lines(headers)
