"""The proxy's metrics for Prometheus, at an address of their own. Imported only if there is such an address."""

import asyncio
import contextlib
from typing import NamedTuple

from prometheus_client import Metric, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

from connect_proxy.listeners import Listeners

_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_TIMEOUT = 10.0
"""Seconds for a whole request and its response."""


class ProxyCollector(NamedTuple):
    """Reads the proxy's metrics for prometheus-client."""

    listeners: Listeners

    def collect(self) -> list[Metric]:
        """Return the current values."""
        state = self.listeners.state
        snapshot = state.snapshot
        own = {"service": snapshot.service} | ({"namespace": snapshot.namespace} if snapshot.namespace else {})
        current = GaugeMetricFamily(
            "lictor_proxy_open_connections", "Connections that are currently open.", labels=[*own]
        )
        current.add_metric([*own.values()], self.listeners.connection_count)
        results = CounterMetricFamily("lictor_proxy_connections", "Connections, by outcome.", labels=[*own, "result"])
        for result, count in sorted(state.counters.items()):
            results.add_metric([*own.values(), result], count)
        traffic = CounterMetricFamily(
            "lictor_proxy_bytes",
            "Bytes of connections that have ended, from and to their callers.",
            labels=[*own, "direction"],
        )
        for direction in ("received", "sent"):
            traffic.add_metric([*own.values(), direction], state.bytes[direction])
        return [current, results, traffic]


class MetricsServer:
    """Serves GET /metrics."""

    def __init__(self, listeners: Listeners, address: str, port: int) -> None:
        self._listeners = listeners
        self._address = address, port
        self._server: asyncio.Server | None = None

    async def start(self) -> None:
        """Listen. Raises OSError when the port is in use."""
        self._server = await asyncio.start_server(self._handle, *self._address)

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
    status, content_type = "200 OK", _CONTENT_TYPE
    if path != b"/metrics":
        status, content_type, body = "404 Not Found", "text/plain", b"metrics are at /metrics\n"
    elif method not in (b"GET", b"HEAD"):
        status, content_type, body = "405 Method Not Allowed", "text/plain", b"metrics are read with GET\n"
    else:
        body = generate_latest(ProxyCollector(listeners))
    lines = (f"HTTP/1.1 {status}", f"Content-Type: {content_type}", f"Content-Length: {len(body)}", "Connection: close")
    return "\r\n".join((*lines, "", "")).encode() + (b"" if method == b"HEAD" else body)
