"""The proxy's metrics for Prometheus, at an address of their own."""

import asyncio
import contextlib
from collections.abc import Iterator

from connect_proxy.listeners import Listeners

_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_TIMEOUT = 10.0
"""Seconds for a whole request and its response."""


def render_metrics(listeners: Listeners) -> str:
    """Render the current metrics in Prometheus' text format."""
    return "\n".join(_lines(listeners)) + "\n"


def _lines(listeners: Listeners) -> Iterator[str]:
    state = listeners.state
    service = state.service.replace("\\", "\\\\").replace('"', '\\"')
    label = f'service="{service}"'
    yield "# HELP lictor_proxy_open_connections Connections that the proxy carries now."
    yield "# TYPE lictor_proxy_open_connections gauge"
    yield f"lictor_proxy_open_connections{{{label}}} {listeners.connection_count}"
    yield "# HELP lictor_proxy_connections_total Connections, by what became of them."
    yield "# TYPE lictor_proxy_connections_total counter"
    for result, count in sorted(state.counters.items()):
        yield f'lictor_proxy_connections_total{{{label},result="{result}"}} {count}'
    yield "# HELP lictor_proxy_bytes_total Bytes of connections that have ended, from and to their callers."
    yield "# TYPE lictor_proxy_bytes_total counter"
    for direction in ("received", "sent"):
        yield f'lictor_proxy_bytes_total{{{label},direction="{direction}"}} {state.bytes[direction]}'


class MetricsServer:
    """Serves GET /metrics."""

    def __init__(self, listeners: Listeners) -> None:
        self._listeners = listeners
        self._server: asyncio.Server | None = None

    async def start(self, address: str, port: int) -> None:
        """Listen. Raises OSError when the port is in use."""
        self._server = await asyncio.start_server(self._handle, address, port)

    async def _handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one request per connection: Prometheus scrapes every few seconds, and reads nothing but this page."""
        with contextlib.suppress(OSError, TimeoutError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            async with asyncio.timeout(_TIMEOUT):
                head = await reader.readuntil(b"\r\n\r\n")
                writer.write(compose_response(head, self._listeners))
                await writer.drain()
        writer.close()

    def close(self) -> None:
        """Stop listening."""
        if self._server is not None:
            self._server.close()


def compose_response(head: bytes, listeners: Listeners) -> bytes:
    """Compose the whole response to a request with this head."""
    method, _, target = head.partition(b" ")
    path = target.partition(b" ")[0].partition(b"?")[0]
    status, content_type, text = "200 OK", _CONTENT_TYPE, ""
    if path != b"/metrics":
        status, content_type, text = "404 Not Found", "text/plain", "metrics are at /metrics\n"
    elif method not in (b"GET", b"HEAD"):
        status, content_type, text = "405 Method Not Allowed", "text/plain", "metrics are read with GET\n"
    else:
        text = render_metrics(listeners)
    body = text.encode()
    lines = (f"HTTP/1.1 {status}", f"Content-Type: {content_type}", f"Content-Length: {len(body)}", "Connection: close")
    return "\r\n".join((*lines, "", "")).encode() + (b"" if method == b"HEAD" else body)
