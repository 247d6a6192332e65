"""One HTTP request to a server named by an auth method: bounded in time and size, verified with the method's CAs."""

import asyncio
import ssl
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import urljoin, urlsplit

from http_client.client import send
from http_client.request import Request, Tls
from http_client.response import ExchangeError
from server.acl.login.authorities import authority_context
from server.acl.login.errors import LoginRefused

REQUEST_TIMEOUT = 10.0
"""Seconds until the response must be complete."""
MAX_RESPONSE = 1 << 20
"""Maximum size of a response, in bytes."""
MAX_REDIRECTS = 9
_REDIRECTS = (301, 302, 303, 307, 308)


class RequestFailed(LoginRefused):
    """There was no response; the text gives the reason."""


class HttpRequest(NamedTuple):
    """An HTTP request; `authorities` are PEM certificates ("": the system's) that verify the server."""

    method: str
    url: str
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes = b""
    authorities: str = ""
    follow: bool = False
    """True to follow redirects; never from TLS to plain text, and never with a body or a credential."""
    follow_in_origin: bool = False
    """True to follow redirects that keep the method, scheme, host and port, even with a body or a credential."""


class HttpResponse(NamedTuple):
    """An HTTP response, with header names in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


async def fetch(request: HttpRequest, timeout: float = REQUEST_TIMEOUT, tls: Tls | None = None) -> HttpResponse:
    """Send a request. Raises RequestFailed with the reason; the text holds no header and no body."""
    url = request.url
    try:
        async with asyncio.timeout(timeout):
            for _ in range(MAX_REDIRECTS + 1):
                response = await _fetch_once(request, url, tls)
                target = response.headers.get("location", "")
                if not (target and _follows(request, response.status, target)):
                    return response
                next_url = urljoin(url, target)
                if url.lower().startswith("https:") and not next_url.lower().startswith("https:"):
                    raise RequestFailed(f'Get "{redact_url(url)}": the redirect leaves TLS')
                url = next_url
            raise RequestFailed(f'Get "{redact_url(request.url)}": stopped after {MAX_REDIRECTS} redirects')
    except TimeoutError:
        raise RequestFailed(
            f'{request.method.capitalize()} "{redact_url(request.url)}": context deadline exceeded'
        ) from None


def _follows(request: HttpRequest, status: int, target: str) -> bool:
    if status not in _REDIRECTS:
        return False
    if not request.follow_in_origin:
        return request.follow
    try:
        before, after = urlsplit(request.url), urlsplit(urljoin(request.url, target))
    except ValueError:
        return False
    keeps_method = request.method == "GET" or status in (307, 308)
    return keeps_method and (before.scheme, before.netloc) == (after.scheme, after.netloc)


def redact_url(url: str) -> str:
    """Return a URL for a message: without user, password, parameters and fragment."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return "invalid URL"
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}"[:300]


def find_url_problem(url: str) -> str:
    """Return Go's error message for an invalid URL; "" for a valid one."""
    try:
        parts = urlsplit(url)
        _ = parts.port
    except ValueError:
        return "invalid URL"
    if parts.scheme not in ("http", "https"):
        return f'unsupported protocol scheme "{parts.scheme}"'
    return "" if parts.hostname else "no Host in request URL"


async def _fetch_once(request: HttpRequest, url: str, tls: Tls | None) -> HttpResponse:
    try:
        if tls is None and request.authorities and url.lower().startswith("https:"):
            tls = Tls(authority_context(request.authorities))
        async with send(Request(request.method, url, request.headers, request.body), tls) as response:
            body = await response.read(MAX_RESPONSE)
            return HttpResponse(response.status, {name.lower(): value for name, value in response.head.headers}, body)
    except (ExchangeError, ssl.SSLError, ValueError) as error:
        reason = "the CA certificates cannot be read" if isinstance(error, ValueError) else str(error)
        raise RequestFailed(f'{request.method.capitalize()} "{redact_url(url)}": {reason}') from None
