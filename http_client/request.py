"""Encodes a request, and determines its server and its redirects. Pure."""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import quote, unquote, urljoin, urlsplit

from http_client.proxies import Proxy, ascii_host, find_proxy
from http_client.response import ExchangeError, Head
from http_client.tunnels import basic_auth, proxy_auth_headers

if TYPE_CHECKING:
    import ssl

SAFE_METHODS = ("GET", "HEAD")
"""The methods that may be repeated. A PUT of Consul's API may create a token or a session each time."""
USER_AGENT = "lictor"
MAX_FALLBACK_SERVERS = 4096
_PORTS = {"http": 80, "https": 443}
_TOKEN = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z\-]+")
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_PUNCTUATION = r"""!"#$%&'()*+,-./:;<=>?@[\]^_`{|}~"""  # Importing `string` would slow down every command.
_METHODS_WITH_BODY = ("POST", "PUT", "PATCH")
_BECOME_GET = (301, 302, 303)
_KEEP_METHOD = (307, 308)
_CREDENTIALS = ("authorization", "cookie", "cookie2", "x-consul-token", "x-vault-token")


class TlsFallback:
    """The usual context, for servers that refuse one with only `rpc.contexts.CHEAP_GROUP`."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self.context = context
        self.servers: set[tuple[str, int]] = set()
        """The hosts and ports that need it."""

    def add_server(self, host: str, port: int) -> None:
        """Remember that a server needs it."""
        if len(self.servers) >= MAX_FALLBACK_SERVERS:
            self.servers.clear()
        self.servers.add((host, port))


class Tls(NamedTuple):
    """The TLS settings for HTTPS; if `server_name` is "", the certificate must match the URL's host."""

    context: ssl.SSLContext
    server_name: str = ""
    uri: str = ""
    """If it is set, `http_client.connection` requires it as the certificate's only URI."""
    fallback: TlsFallback | None = None

    @property
    def usual_context(self) -> ssl.SSLContext:
        """The context for a handshake that is not repeated."""
        return self.context if self.fallback is None else self.fallback.context


class Request(NamedTuple):
    """An HTTP request. A header `Host` replaces the URL's host."""

    method: str
    url: str
    headers: Sequence[tuple[str, str]] = ()
    body: bytes = b""
    extra_bytes: int = 0
    """The number of additional body bytes that the sender appends."""


class Target(NamedTuple):
    """The parts of a URL that a request needs; `login` has its user and password, for Authorization."""

    secure: bool
    host: str
    port: int
    authority: str
    path: str
    login: str


class Route(NamedTuple):
    """The route of a request: `host` and `port` to dial, and the `head` to send.

    With a `proxy` these are the proxy's. With `is_tunnel`, the request goes through it to the target.
    """

    target: Target
    host: str
    port: int
    head: bytes
    proxy: Proxy | None = None
    is_tunnel: bool = False


@functools.lru_cache(maxsize=1024)
def parse_url(url: str) -> Target:
    """Parse a URL. Raises ExchangeError."""
    try:
        parts = urlsplit(url)
        port = parts.port
        host = ascii_host(parts.hostname or "")
    except ValueError:
        raise ExchangeError("invalid URL") from None
    if parts.scheme not in _PORTS:
        raise ExchangeError(f'unsupported protocol scheme "{parts.scheme}"')
    if not host:
        raise ExchangeError("http: no Host in request URL")
    if _CONTROL.search(host) or " " in host:
        raise ExchangeError("invalid URL: invalid character in host name")
    authority = f"[{host.partition('%')[0]}]" if ":" in host else host
    path = quote(parts.path or "/", safe="%/:=&~+!$,;'@()*[]")
    if parts.query:
        path += f"?{quote(parts.query, safe=_PUNCTUATION)}"
    login = f"{unquote(parts.username or '')}:{unquote(parts.password or '')}" if parts.username is not None else ""
    return Target(
        parts.scheme == "https",
        host,
        port if port is not None else _PORTS[parts.scheme],
        authority if port is None else f"{authority}:{port}",
        path,
        login,
    )


def make_route(request: Request, environment: Mapping[str, str] = os.environ, keep_alive: bool = False) -> Route:
    """Return the route of a request; with `keep_alive` its connection stays open. Raises ExchangeError."""
    target = parse_url(request.url)
    try:
        proxy = find_proxy("https" if target.secure else "http", target.host, target.port, environment)
    except ValueError as error:
        raise ExchangeError(str(error)) from None
    if proxy is None:
        return Route(target, target.host, target.port, _encode_head(request, target, target.path, keep_alive))
    if target.secure or proxy.is_socks:
        head = _encode_head(request, target, target.path, keep_alive)
        return Route(target, proxy.host, proxy.port, head, proxy, is_tunnel=True)
    head = _encode_head(
        request, target, f"http://{target.authority}{target.path}", keep_alive, proxy_auth_headers(proxy)
    )
    return Route(target, proxy.host, proxy.port, head, proxy)


def _encode_head(
    request: Request, target: Target, path: str, keep_alive: bool, extra_headers: Sequence[tuple[str, str]] = ()
) -> bytes:
    if not _TOKEN.fullmatch(request.method):
        raise ExchangeError(f'net/http: invalid method "{request.method}"')
    header_names = {name.lower() for name, _ in request.headers}
    host = next((value for name, value in request.headers if name.lower() == "host"), "") or target.authority
    lines = [f"{request.method} {path} HTTP/1.1", f"Host: {host}"]
    for name, value in (*request.headers, *extra_headers):
        if not _TOKEN.fullmatch(name):
            raise ExchangeError(f'net/http: invalid header field name "{name}"')
        if _CONTROL.search(value):
            raise ExchangeError(f'net/http: invalid header field value for "{name}"')
        if name.lower() not in ("host", "content-length", "connection", "transfer-encoding"):
            lines.append(f"{name}: {value}")
    if "user-agent" not in header_names:
        lines.append(f"User-Agent: {USER_AGENT}")
    if accepts_gzip(request):
        lines.append("Accept-Encoding: gzip")
    if target.login and "authorization" not in header_names:
        lines.append(f"Authorization: {basic_auth(target.login)}")
    size = len(request.body) + request.extra_bytes
    if size or request.method in _METHODS_WITH_BODY:
        lines.append(f"Content-Length: {size}")
    if not keep_alive:
        lines.append("Connection: close")
    return "\r\n".join([*lines, "", ""]).encode("utf-8", "surrogateescape")


def accepts_gzip(request: Request) -> bool:
    """Return whether the client itself requests and decodes gzip, which it does unless the caller set an encoding."""
    names = {name.lower() for name, _ in request.headers}
    return request.method != "HEAD" and not names & {"accept-encoding", "range"}


def follow_redirect(request: Request, head: Head) -> Request | None:
    """Return the redirected request, without credentials for another host; None if there is no redirect."""
    location = head.get("location")
    if not location or head.status not in (*_BECOME_GET, *_KEEP_METHOD):
        return None
    method, body, headers = request.method, request.body, list(request.headers)
    if head.status in _BECOME_GET:
        method, body = ("HEAD" if method == "HEAD" else "GET"), b""
        headers = [(name, value) for name, value in headers if not name.lower().startswith("content-")]
    try:
        url = urljoin(request.url, location)
    except ValueError:
        raise ExchangeError(f'failed to parse Location header "{location[:200]}"') from None
    old, new = parse_url(request.url), parse_url(url)
    if not f".{new.host}".endswith(f".{old.host}") or (old.secure and not new.secure):
        headers = [(name, value) for name, value in headers if name.lower() not in _CREDENTIALS]
    if old.authority != new.authority:
        headers = [(name, value) for name, value in headers if name.lower() != "host"]
    return Request(method, url, headers, body)
