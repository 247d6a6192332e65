"""/v1/internal/ui/metrics-proxy: forwards the UI's metrics queries to the backend in `ui_config`."""

import asyncio
import posixpath
from collections.abc import Awaitable, Callable, Collection
from contextlib import AsyncExitStack
from urllib.parse import quote, urlencode, urlsplit

from agent.config.settings import MetricsProxy
from agent.http.descriptions import Operation, Raw
from agent.http.routing import ApiRequest, ApiResponse, HttpError, route
from http_client.client import Response, send
from http_client.request import Request
from http_client.response import ExchangeError

TIMEOUT = 60.0
"""Timeout in seconds for the backend to start its response, and again to finish it."""
MAX_BODY = 32 << 20
"""Maximum bytes of a response that are forwarded."""
_DROPPED_HEADERS = frozenset(
    (
        *("connection", "content-encoding", "content-length", "date", "keep-alive", "proxy-authenticate"),
        *("proxy-authorization", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade"),
    )
)
_AGENT_HEADERS = frozenset(("authorization", "cookie", "host", "x-consul-token", "accept-encoding"))
"""Client headers that are not forwarded to the backend."""


def proxied_url(proxy: MetricsProxy, rest: str) -> str | None:
    """Return the backend's URL for a path below the endpoint; None if the configuration does not allow it.

    The path is appended to the base URL, which it cannot leave; an allow-list names whole resulting paths.
    """
    base = urlsplit(proxy.base_url)
    root = base.path.rstrip("/")
    path = posixpath.normpath(f"{root}/{rest}") if rest else f"{root}/"
    path = "/" + path.lstrip("/")
    if not (path == root or path.startswith(f"{root}/")):
        return None
    if proxy.path_allowlist and path not in proxy.path_allowlist:
        return None
    return f"{base.scheme}://{base.netloc}{quote(path, '/$&+,:=@', errors='surrogateescape')}"


@route(
    "GET",
    "/v1/internal/ui/metrics-proxy/",
    Operation(
        "{path}",
        answer=Raw("application/json", "The backend's response."),
        statuses={
            403: "The path is not allowed.",
            404: "No backend is configured.",
            502: "The backend cannot be reached.",
        },
    ),
    prefix=True,
)
async def metrics_proxy(request: ApiRequest) -> ApiResponse:
    """Query the backend of `ui_config.metrics_proxy`."""
    config = request.agent.config
    proxy = config.metrics_proxy
    if not config.ui or not proxy.base_url:
        raise HttpError(404, "Metrics proxy is not enabled")
    # The backend may have data about everything. The agent's default token is often meant only for DNS.
    authz = await request.agent.access.authorizer(request.own_token)
    authz.require_every("node", "read")
    authz.within(request.agent.namespaces.every).require_every("service", "read")
    url = proxied_url(proxy, request.rest)
    if url is None:
        return ApiResponse(b"", 403)
    pairs = [(name, value) for name, values in request.params.items() for value in values if name != "token"]
    headers = _drop_headers(request.headers.items(), *_AGENT_HEADERS, *(name for name, _ in proxy.add_headers))
    url += f"?{urlencode(pairs, errors='surrogateescape')}" if pairs else ""
    backend_request = Request("GET", url, _with_client([*headers, *proxy.add_headers], request.remote))
    backend = AsyncExitStack()
    try:
        async with asyncio.timeout(TIMEOUT):
            response = await backend.enter_async_context(send(backend_request))
    except (ExchangeError, TimeoutError):
        return ApiResponse(b"", 502)
    return _forward_response(backend, response)


def _drop_headers(headers: Collection[tuple[str, str]], *names: str) -> list[tuple[str, str]]:
    """Return the headers except the named ones, and those that concern only one connection."""
    hop_by_hop = [item for name, value in headers if name.lower() == "connection" for item in value.split(",")]
    dropped = _DROPPED_HEADERS | {name.strip().lower() for name in (*names, *hop_by_hop)}
    return [(name, value) for name, value in headers if name.lower() not in dropped]


def _with_client(headers: list[tuple[str, str]], address: str) -> list[tuple[str, str]]:
    """Return headers whose `X-Forwarded-For` ends with the client's address, if it has one."""
    if not address:
        return headers
    earlier = [value for name, value in headers if name.lower() == "x-forwarded-for"]
    others = [(name, value) for name, value in headers if name.lower() != "x-forwarded-for"]
    return [*others, ("X-Forwarded-For", ", ".join([*earlier, address]))]


def _forward_response(backend: AsyncExitStack, response: Response) -> ApiResponse:
    """Return the backend's response as a stream."""
    headers: dict[str, str] = {}
    for name, value in _drop_headers(response.head.headers, "content-type"):
        headers[name] = f"{headers[name]}, {value}" if name in headers else value

    async def send(write: Callable[[bytes], Awaitable[None]]) -> None:
        try:
            remaining = MAX_BODY
            async with asyncio.timeout(TIMEOUT):
                async for piece in response.iter_chunks():
                    remaining -= len(piece)
                    if remaining < 0:
                        raise ConnectionResetError("the response of the metrics backend is too large")
                    await write(piece)
        except (ExchangeError, TimeoutError) as error:
            raise ConnectionResetError(f"the metrics backend closed the connection: {error}") from None
        finally:
            await backend.aclose()

    api_response = ApiResponse(b"", response.status, response.head.get("content-type"), headers)
    api_response.stream = send
    return api_response
