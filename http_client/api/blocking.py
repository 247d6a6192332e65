"""The API client for commands and threads.

Imports are deferred until the first request, so that commands start fast.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, BinaryIO

from http_client.api.protocol import REASON_HEADER, Address, ApiConfig, ApiError, ApiResponse, Params, status_error

if TYPE_CHECKING:
    from http_client.blocking import Response
    from http_client.request import Request
    from http_client.response import Head

TIMEOUT = 660.0
"""Seconds without data after which a request fails; longer than the longest blocking query."""
MAX_REDIRECTS = 10

Observer = Callable[["ApiClient", str, str, Params, int, "Head"], None]
"""Is called with the client, the method, path and parameters of a request, and the status and head of its response."""
_observer: ContextVar[Observer | None] = ContextVar("observer", default=None)


@contextlib.contextmanager
def observe_responses(observer: Observer | None) -> Iterator[None]:
    """Pass the responses that any client gets in this block, and in this thread, to an observer."""
    previous = _observer.set(observer)
    try:
        yield
    finally:
        _observer.reset(previous)


class ApiClient:
    """Sends each request to the first agent that responds. All requests raise ApiError if none does."""

    def __init__(self, config: ApiConfig, timeout: float | None = TIMEOUT) -> None:
        self.config = config
        self._timeout = timeout

    @property
    def token(self) -> str:
        return self.config.token

    def with_token(self, token: str) -> ApiClient:
        return ApiClient(self.config._replace(token=token), self._timeout)

    @property
    def namespace(self) -> str:
        """The namespace that all requests name; "" leaves the choice to the token."""
        return str(self.config.params.get("ns") or "")

    def within(self, namespace: str) -> ApiClient:
        """Return a client whose requests name another namespace, or none."""
        return ApiClient(self.config._replace(params={**self.config.params, "ns": namespace}), self._timeout)

    def without_stale(self) -> ApiClient:
        """Return a client that ignores -stale, for a write and the reads on which it depends."""
        return ApiClient(self.config._replace(params={**self.config.params, "stale": False}), self._timeout)

    def get(self, path: str, **params: Any) -> Any:
        return self.call("GET", path, params)

    def find(self, path: str, **params: Any) -> Any:
        """Like `get`, but return None for status 404."""
        try:
            return self.get(path, **params)
        except ApiError as error:
            if error.status != 404:
                raise
            return None

    def put(self, path: str, body: Any = None, **params: Any) -> Any:
        return self.call("PUT", path, params, body)

    def call(self, method: str, path: str, params: Params | None = None, body: Any = None) -> Any:
        """Return the JSON in the response. Raises ApiError for invalid JSON and error statuses."""
        import json

        raw = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        content = self.request(method, path, params, raw).require(200).body
        try:
            return json.loads(content) if content.strip() else None
        except (ValueError, RecursionError) as error:
            address = self.config.agents.first
            self.config.agents.mark_failed(address)
            raise ApiError(f"{_display(address)} does not respond like a Consul agent: {error}") from None

    def request(
        self, method: str, path: str, params: Params | None = None, body: bytes | BinaryIO | None = None
    ) -> ApiResponse:
        """Return the response, with any status."""
        with self.open(method, path, params, body) as response:
            content = response.read()
        if response.status == 400 and not content and any(letter < " " or letter == "\x7f" for letter in path):
            content = b"a name in a URL must not contain control characters"  # Consul gives no reason either.
        if 300 <= response.status < 400 and not content:
            content = f"the redirect to {response.head.get('location')} was not followed".encode()
        return ApiResponse(response.status, content, response.head)

    @contextlib.contextmanager
    def stream(self, path: str, params: Params | None = None) -> Iterator[Response]:
        """Yield the response to a GET before its body is read. Raises ApiError for error statuses."""
        with self.open("GET", path, params) as response:
            if response.status != 200:
                raise status_error(response.status, response.read())
            yield response

    @contextlib.contextmanager
    def open(
        self, method: str, path: str, params: Params | None = None, body: bytes | BinaryIO | None = None
    ) -> Iterator[Response]:
        """Yield the response, with any status, before its body is read.

        A body that is a file is sent from its position to its end, and only to the first agent. A write that one agent
        may have received is not sent to another.
        """
        from http_client.request import SAFE_METHODS
        from http_client.response import ExchangeError

        may_repeat = True

        def on_send() -> None:
            nonlocal may_repeat
            may_repeat = may_repeat and method in SAFE_METHODS

        config, failure = self.config, ApiError("no servers found")
        data, source = (body or b"", None) if isinstance(body, bytes | None) else (b"", body)
        for address in config.agents:
            request, may_repeat = config.compose_request(address, method, path, params, data), source is None
            try:
                with self._send(request, address.socket_path, source, on_send) as response:
                    may_repeat = False
                    if reason := response.head.get(REASON_HEADER):
                        refusal = status_error(response.status, response.read())
                        raise ApiError(f"{refusal}\n{reason}", response.status)
                    if observer := _observer.get():
                        observer(self, method, path, params or {}, response.status, response.head)
                    yield response
                    return
            except ExchangeError as error:
                config.agents.mark_failed(address)
                failure = self._describe_failure(address, method, config.compose_target(path, params), str(error))
                if not may_repeat:
                    break
        raise failure

    @contextlib.contextmanager
    def _send(
        self, request: Request, socket_path: str, source: BinaryIO | None, on_send: Callable[[], None]
    ) -> Iterator[Response]:
        """Yield the response after safe redirects, such as the agent's for `a//b`. Raises ExchangeError."""
        from http_client.blocking import send
        from http_client.request import follow_redirect, parse_url
        from http_client.response import ExchangeError

        may_redirect = source is None and "/v1/" in request.url  # That of `/` tells where the UI is.
        for _ in range(MAX_REDIRECTS + 1):
            tls = self.config.load_tls() if parse_url(request.url).secure else None
            with send(request, self._timeout, tls, socket_path, source, on_send=on_send) as response:
                redirect = follow_redirect(request, response.head) if may_redirect else None
                if redirect is None or not _is_safe_redirect(request, redirect):
                    yield response
                    return
            request = redirect
        raise ExchangeError(f"stopped after {MAX_REDIRECTS} redirects")

    def _describe_failure(self, address: Address, method: str, target: str, problem: str) -> ApiError:
        if problem.startswith("x509: "):
            problem = f"tls: failed to verify certificate: {problem}"
        text = f'{method.capitalize()} "{_display(address)}{target}": {problem}'
        advice = self.config.advise(address, problem)
        return ApiError(f"{text}\n{advice}" if advice else text)


def _is_safe_redirect(request: Request, redirect: Request) -> bool:
    """Return whether a redirect keeps the host, TLS and the method: a write that became a GET would seem to succeed."""
    from http_client.request import parse_url

    old, new = parse_url(request.url), parse_url(redirect.url)
    return redirect.method == request.method and new.host == old.host and (new.secure or not old.secure)


def _display(address: Address) -> str:
    """Return an address as the start of a URL, which a socket's path cannot be part of."""
    return f"unix://{address.place.partition('/')[0]}" if address.socket_path else str(address)
