"""A small client of the HTTP API.

Imports are deferred until the first request, so that commands start fast.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

from agent.cli.errors import ApiError, CommandError
from agent.cli.flags import Flags
from model.go.booleans import TRUE
from model.go.errors import go_text

if TYPE_CHECKING:
    from http_client.blocking import Response
    from http_client.request import Tls
    from http_client.response import Head

REASON_HEADER = "X-Lictor-Reason"
"""The header that explains why an agent's cluster is unavailable; see `agent.diagnostics.unavailability`."""
TIMEOUT = 660.0
"""Seconds without data after which a request fails; longer than the longest blocking query."""
_SCHEMES = ("http", "https", "unix")
_TENANCY = {"ns": ("namespace", "CONSUL_NAMESPACE"), "partition": ("partition", "CONSUL_PARTITION")}


class ApiClient:
    """Sends requests with the settings of flags and environment. Raises CommandError for invalid ones."""

    def __init__(self, flags: Flags, environment: Mapping[str, str] | None = None, timeout: float = TIMEOUT) -> None:
        from urllib.parse import urlsplit

        self._env = os.environ if environment is None else environment
        self._flags = flags
        self._timeout = timeout
        address = flags.values.get("http-addr") or self._env.get("CONSUL_HTTP_ADDR") or "127.0.0.1:8500"
        secure = self._env.get("CONSUL_HTTP_SSL", "") in TRUE
        if "://" not in address:
            address = f"{'https' if secure else 'http'}://{address}"
        # As in Go, an address without a host is the local one.
        self.address = address = add_brackets(address).replace("://:", "://127.0.0.1:", 1)
        try:
            self._parts = urlsplit(address)
            port, host = self._parts.port, self._parts.hostname
        except ValueError as error:
            raise CommandError(f"Error connecting to Consul agent: {address!r} is not an address: {error}") from None
        if self._parts.scheme not in _SCHEMES:
            raise CommandError(f"Error connecting to Consul agent: Unknown protocol scheme: {self._parts.scheme}")
        if self._parts.scheme != "unix" and (not host or port == 0):
            raise CommandError(f"Error connecting to Consul agent: {address!r} is not an address: it must be host:port")
        self._token = self._find_token()

    @property
    def base(self) -> str:
        """The agent's address as a URL."""
        return f"{self._parts.scheme}://{self._parts.netloc}{self._prefix}"

    @property
    def is_local(self) -> bool:
        """Whether the agent's address is on this host."""
        host = self._parts.hostname or ""
        return self._parts.scheme == "unix" or host in ("localhost", "::1") or host.startswith("127.")

    @property
    def _prefix(self) -> str:
        return "" if self._parts.scheme == "unix" else self._parts.path.rstrip("/")

    @property
    def token(self) -> str:
        """The token sent with every request."""
        return self._token

    @property
    def token_file(self) -> str:
        """The file the token was read from; "" if it came from elsewhere."""
        values = self._flags.values
        return values.get("token-file") or ("" if values.get("token") else self._env.get("CONSUL_HTTP_TOKEN_FILE", ""))

    def _find_token(self) -> str:
        if file := self.token_file:
            try:
                text = Path(file).read_text().strip()
            except (OSError, ValueError) as error:
                raise CommandError(
                    f"Error connecting to Consul agent: Error loading token file: {go_text(error)}"
                ) from None
            if text:
                return text
        return str(self._flags.values.get("token") or self._env.get("CONSUL_HTTP_TOKEN", ""))

    def tls_options(self) -> Tls:
        """Return the TLS settings. Raises ApiError when files cannot be used."""
        from agent.cli.tls_options import tls_options

        try:
            return tls_options(self._flags.values, self._env)
        except ValueError as error:
            raise ApiError(str(error)) from None

    def _compose_headers(self) -> list[tuple[str, str]]:
        headers = [("X-Consul-Token", token)] if (token := self.token) else []
        login = self._env.get("CONSUL_HTTP_AUTH", "")
        if login:
            import base64

            credentials = base64.b64encode(login.encode("utf-8", "surrogateescape")).decode()
            headers.append(("Authorization", f"Basic {credentials}"))
        return headers

    def _compose_url(self, path: str, params: Mapping[str, Any] | None) -> str:
        from urllib.parse import quote, urlencode

        query: list[tuple[str, str]] = []
        for key, value in (params or {}).items():
            if isinstance(value, list):
                query.extend((key, item) for item in value)
            elif value is True:
                query.append((key, ""))
            elif value not in (None, False, ""):
                query.append((key, str(value)))
        if self._flags.values.get("datacenter"):
            query.append(("dc", self._flags["datacenter"]))
        if self._flags.values.get("stale"):
            query.append(("stale", ""))
        for name, (flag, variable) in _TENANCY.items():
            text = self._flags.values.get(flag) or self._env.get(variable, "")
            if text:
                query.append((name, text))
        encoded_query = urlencode(query, errors="surrogateescape")
        return self._prefix + quote(path, errors="surrogateescape") + (f"?{encoded_query}" if encoded_query else "")

    def request(
        self, method: str, path: str, params: Mapping[str, Any] | None = None, body: bytes | BinaryIO | None = None
    ) -> tuple[int, bytes, Head]:
        """Send a request; returns status, body, headers. Raises ApiError when the agent is unreachable."""
        with self.open(method, path, params, body) as response:
            content = response.read()
            if response.status == 400 and not content and any(letter < " " or letter == "\x7f" for letter in path):
                content = b"a name in a URL must not contain control characters"  # Consul gives no reason either.
            return response.status, content, response.head

    @contextlib.contextmanager
    def open(
        self, method: str, path: str, params: Mapping[str, Any] | None = None, body: bytes | BinaryIO | None = None
    ) -> Iterator[Response]:
        """Send a request; yields the response before its body is read. Raises ApiError for connection errors.

        A body that is a file is sent from its position to its end, and must have a size.
        """
        from http_client.blocking import send
        from http_client.request import Request
        from http_client.response import ExchangeError

        url, parts = self._compose_url(path, params), self._parts
        data, source = (body or b"", None) if isinstance(body, bytes | None) else (b"", body)
        try:
            is_socket = parts.scheme == "unix"
            origin = "http://localhost" if is_socket else f"{parts.scheme}://{parts.netloc}"
            with send(
                Request(method, origin + url, self._compose_headers(), data),
                self._timeout,
                self.tls_options() if parts.scheme == "https" else None,
                parts.netloc + parts.path if is_socket else "",
                source,
            ) as response:
                if reason := response.head.get(REASON_HEADER):
                    refusal = error_from_response(response.status, response.read())
                    raise ApiError(f"{refusal}\n{reason}", response.status)
                yield response
        except ExchangeError as error:
            text = str(error)
            if text.startswith("x509: "):
                text = f"tls: failed to verify certificate: {text}"
            advice = self._advise(text)
            hint = f"\n{advice}" if advice else ""
            raise ApiError(f'{method.capitalize()} "{self.base}{url}": {text}{hint}') from None

    def _advise(self, problem: str) -> str:
        """Return advice for a network or TLS error; "" if the error is self-explanatory."""
        if problem == "EOF" and self._parts.scheme == "http":
            return f"If this port speaks HTTPS, use https://{self._parts.netloc}"
        if problem.startswith("tls: first record"):
            return f"If this port speaks plain HTTP, use http://{self._parts.netloc}"
        if problem.endswith("certificate required"):
            return "This agent asks for a certificate: use -client-cert and -client-key"
        if not problem.startswith("dial "):
            return ""
        place = self._parts.netloc + (self._parts.path if self._parts.scheme == "unix" else "")
        start = "Start one with `lictor agent -dev`, or name" if self.is_local else "Name"
        return f"No agent answers at {place}. {start} another one with -http-addr or CONSUL_HTTP_ADDR."

    def call(self, method: str, path: str, params: Mapping[str, Any] | None = None, body: Any = None) -> Any:
        """Send a request; returns the JSON in the response. Raises ApiError for invalid JSON and error statuses."""
        import json

        raw = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        status, response_body, _ = self.request(method, path, params, raw)
        if status != 200:
            raise error_from_response(status, response_body)
        try:
            return json.loads(response_body) if response_body.strip() else None
        except (ValueError, RecursionError) as error:
            raise ApiError(f"{self.base} answers as no Consul agent does: {error}") from None

    def get(self, path: str, **params: Any) -> Any:
        return self.call("GET", path, params)

    def put(self, path: str, body: Any = None, **params: Any) -> Any:
        return self.call("PUT", path, params, body)


def add_brackets(url: str) -> str:
    """Put the IPv6 address of a URL in brackets if it has none: as in Go, the last colon begins the port."""
    scheme, _, rest = url.partition("://")
    authority, slash, path = rest.partition("/")
    credentials, at, place = authority.rpartition("@")
    host, _, port = place.rpartition(":")
    if scheme == "unix" or host.count(":") < 2 or "[" in host:
        return url
    return f"{scheme}://{credentials}{at}[{host}]:{port}{slash}{path}"


def error_from_response(status: int, body: bytes) -> ApiError:
    """Create the error for a response with an error status."""
    text = body.decode("utf-8", "replace").strip()
    return ApiError(f"Unexpected response code: {status} ({text})", status)


__all__ = ["TIMEOUT", "ApiClient", "ApiError", "CommandError", "add_brackets", "error_from_response"]
