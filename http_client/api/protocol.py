"""Requests to lictor's HTTP API, and what their responses mean. No I/O.

Imports are deferred until the first request, so that commands start fast.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from http_client.request import Request, Tls
    from http_client.response import Head
    from model.errors import RpcError

REASON_HEADER = "X-Lictor-Reason"
"""The header that explains why an agent's cluster is unavailable."""
_RAW_BODY_PATHS = ("/v1/kv/", "/v1/event/fire/", "/v1/snapshot")
"""Requests whose bodies are not JSON. A reverse proxy may insist on a `Content-Type`."""

Params = Mapping[str, Any]
"""Query parameters. A list repeats its name, True has no value, and None, False, 0 and "" are left out."""


class ApiError(Exception):
    """A request was rejected with `status`, or no agent answered it (`status` is 0)."""

    def __init__(self, text: str, status: int = 0) -> None:
        super().__init__(text)
        self.status = status

    @property
    def cause(self) -> RpcError:
        """The error of the call behind the request, by whose class callers tell failures apart."""
        from model.errors import classify

        return classify(str(self))


def status_error(status: int, body: bytes) -> ApiError:
    """Return the error for a response with an unexpected status, worded as by Consul's client."""
    return ApiError(f"Unexpected response code: {status} ({body.decode('utf-8', 'replace').strip()})", status)


class Address(NamedTuple):
    """Where an agent listens. `place` is host:port or a socket's path; a reverse proxy may need a `prefix`."""

    scheme: str
    place: str
    host: str = ""
    prefix: str = ""

    def __str__(self) -> str:
        return f"{self.scheme}://{self.place}{self.prefix}"

    @property
    def socket_path(self) -> str:
        """The path of a Unix socket; "" for TCP."""
        return self.place if self.scheme == "unix" else ""

    @property
    def is_local(self) -> bool:
        return self.scheme == "unix" or self.host in ("localhost", "::1") or self.host.startswith("127.")


def parse_address(text: str, is_secure: bool = False) -> Address:
    """Parse host:port, or a URL with the scheme http, https or unix. Raises ValueError."""
    import re
    from urllib.parse import urlsplit

    url = text if "://" in text else f"{'https' if is_secure else 'http'}://{text}"
    url = re.sub(r"://\[([\w.-]+)\]", r"://\1", url, count=1)  # Scripts put brackets around any host.
    url = add_brackets(url).replace("://:", "://127.0.0.1:", 1)  # As in Go, an address without a host is the local one.
    try:
        parts = urlsplit(url)
        port, host = parts.port, parts.hostname
    except ValueError as error:
        raise ValueError(f"{url!r} is not an address: {error}") from None
    if parts.scheme == "unix":
        return Address("unix", text.partition("://")[2].rstrip("\r\n"))  # A path may contain ? and #.
    if parts.scheme not in ("http", "https"):
        raise ValueError(f"Unknown protocol scheme: {parts.scheme}")
    if not host or port == 0:
        raise ValueError(f"{url!r} is not an address: it must be host:port")
    return Address(parts.scheme, parts.netloc, host, parts.path.rstrip("/"))


def add_brackets(url: str) -> str:
    """Put the IPv6 address of a URL in brackets if it has none: as in Go, the last colon begins the port."""
    scheme, _, rest = url.partition("://")
    authority, slash, path = rest.partition("/")
    credentials, at, place = authority.rpartition("@")
    host, _, port = place.rpartition(":")
    if scheme == "unix" or host.count(":") < 2 or "[" in host:
        return url
    return f"{scheme}://{credentials}{at}[{host}]:{port}{slash}{path}"


class Agents:
    """The agents that can answer a request, in the order in which they are tried. Threads may share it."""

    def __init__(self, addresses: Iterable[Address]) -> None:
        self._addresses = tuple(addresses)

    def __iter__(self) -> Iterator[Address]:
        return iter(self._addresses)

    @property
    def first(self) -> Address:
        return self._addresses[0]

    def mark_failed(self, address: Address) -> None:
        """Try an agent last from now on."""
        self._addresses = (*(other for other in self._addresses if other != address), address)


class EncodedPath(str):
    """A path that is percent-encoded already; any other path is encoded when it is sent."""


def join_path(path: str, name: str) -> EncodedPath:
    """Append a name to a path as a single segment, even if it contains slashes."""
    from urllib.parse import quote

    return EncodedPath(f"{path}/{quote(name, safe='')}")


class ApiConfig(NamedTuple):
    """What all requests of a client have in common."""

    agents: Agents
    token: str = ""
    login: str = ""
    """user:password for basic authentication."""
    params: Params = MappingProxyType({})
    load_tls: Callable[[], Tls | None] = lambda: None
    """Returns the settings for HTTPS, None for the system's. Raises ApiError."""
    advise: Callable[[Address, str], str] = lambda address, problem: ""
    """Returns what a user can do about a network or TLS error; "" if there is nothing to add."""

    def compose_request(self, address: Address, method: str, path: str, params: Params | None, body: bytes) -> Request:
        from http_client.request import Request
        from http_client.tunnels import basic_auth

        headers = [("X-Consul-Token", self.token)] if self.token else []
        if self.login:
            headers.append(("Authorization", basic_auth(self.login if ":" in self.login else f"{self.login}:")))
        if method == "PUT" and path.startswith(_RAW_BODY_PATHS):
            headers.append(("Content-Type", "application/octet-stream"))
        elif body:
            headers.append(("Content-Type", "application/json"))
        origin = "http://localhost" if address.scheme == "unix" else str(address)
        return Request(method, origin + self.compose_target(path, params), headers, body)

    def compose_target(self, path: str, params: Params | None) -> str:
        """Return the encoded path and query."""
        from urllib.parse import quote, urlencode

        pairs: list[tuple[str, str]] = []
        for name, value in (*(params or {}).items(), *self.params.items()):
            if isinstance(value, list):
                pairs.extend((name, item) for item in value)
            elif value is True:
                pairs.append((name, ""))
            elif value not in (None, False, ""):
                pairs.append((name, str(value)))
        encoded_path = path if isinstance(path, EncodedPath) else quote(path, errors="surrogateescape")
        return f"{encoded_path}?{urlencode(pairs, errors='surrogateescape')}" if pairs else encoded_path


def blocking_params(index: int, wait: str) -> Params:
    """Return the parameters that hold a query until its index passes `index`; none for the first query."""
    return {"index": index, "wait": wait} if index else {}


class ApiResponse(NamedTuple):
    """A complete response, with any status."""

    status: int
    body: bytes
    head: Head

    @property
    def text(self) -> str:
        return self.body.decode("utf-8", "replace").strip()

    @property
    def last_index(self) -> int:
        """The index at which the data last changed; 0 if the response has none."""
        text = self.head.get("X-Consul-Index")
        return int(text) if text.isdecimal() else 0

    def next_index(self, previous: int) -> int:
        """Return the index for the next blocking query: 0 if it went backwards, as after a restore."""
        return self.last_index if self.last_index >= previous else 0

    def require(self, *statuses: int) -> ApiResponse:
        """Return this response if it has one of the statuses. Raises ApiError."""
        if self.status not in statuses:
            raise status_error(self.status, self.body)
        return self
