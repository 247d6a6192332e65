"""Brings the Envoys' own metrics to Prometheus.

An agent reads those of its host's Envoys, which so need no port of their own. An Envoy without an agent, as in a Pod,
is scraped directly: a server only says where it is.
"""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Iterable
from typing import Any, NamedTuple

from eventloop.fairness import checkpoint
from http_client.client import send
from http_client.request import Request
from http_client.response import ExchangeError
from mesh.envoy.bootstrap.config import MAX_METRICS_BYTES
from mesh.envoy.bootstrap.traffic_sink import PREFIX
from model.go.errors import format_address

TIMEOUT = 8.0
"""Seconds for all Envoys of a host; Prometheus waits for ten."""
MAX_CONCURRENT = 4
_MAX_INFO_BYTES = 1 << 20
_SERIES = re.compile(rb"^((?:envoy|istio)_\w+)\{(.*\} \S+)$", re.MULTILINE)
_ANNOUNCED = re.compile(r"([0-9]{1,5})(/[!-~]{0,200})")


class EnvoyAddresses(NamedTuple):
    """Where a connected Envoy may offer its metrics. All but the `host` is what it says itself."""

    proxy_id: str
    label: str
    """The ID with its namespace."""
    host: str
    admin_port: int
    metrics: str
    """The port and the path of its listener for Prometheus, such as `9102/metrics`, or ""."""

    def find_listener(self) -> tuple[str, str] | None:
        """Return the address and the path of that listener, if it has one."""
        match = _ANNOUNCED.fullmatch(self.metrics)
        return (format_address(self.host, int(match[1])), match[2]) if match and self.host else None


async def collect_metrics(envoys: Iterable[EnvoyAddresses]) -> bytes:
    """Return the series of a host's Envoys, each with the label `proxy`, and `lictor_envoy_up` for each Envoy."""
    limit, deadline = asyncio.Semaphore(MAX_CONCURRENT), asyncio.get_running_loop().time() + TIMEOUT

    async def collect(envoy: EnvoyAddresses) -> bytes:
        label = b"proxy=%b" % _quote(envoy.label)
        try:
            async with asyncio.timeout_at(deadline), limit:
                url = await _find_url(envoy)
                parts = [part async for part in _read_series(url, label)] if url else []
        except (ExchangeError, OSError):  # Includes the timeout.
            parts = []
        return b"".join((*parts, b"lictor_envoy_up{%b} %d\n" % (label, any(parts))))

    # During a hot restart, two Envoys have the same name.
    return b"".join(await asyncio.gather(*map(collect, {envoy.label: envoy for envoy in envoys}.values())))


def _quote(text: str) -> bytes:
    return b'"%b"' % text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").encode()


async def _find_url(envoy: EnvoyAddresses) -> str:
    """Return where an Envoy's metrics are, or "". In a container, its admin port may be another one's on this host."""
    admin = f"http://127.0.0.1:{envoy.admin_port}"
    try:
        async with send(Request("GET", f"{admin}/server_info")) as response:
            info: Any = json.loads(await response.read(_MAX_INFO_BYTES))
        if info["node"]["id"] == envoy.proxy_id:
            return f"{admin}/stats/prometheus?invert_filter&filter={PREFIX}"
    except (ExchangeError, OSError, ValueError, LookupError, TypeError, RecursionError):
        pass
    listener = envoy.find_listener()
    return "http://{}{}".format(*listener) if listener is not None else ""


async def _read_series(url: str, label: bytes) -> AsyncIterator[bytes]:
    """Yield the series at a URL with another label, and without any that are not Envoy's. Raises ExchangeError."""
    size, rest = 0, b""
    async with send(Request("GET", url)) as response:
        async for chunk in response.iter_chunks():
            size += len(chunk)
            if size > MAX_METRICS_BYTES or response.status != 200:
                raise ExchangeError("no metrics, or too many")
            lines, _, rest = (rest + chunk).rpartition(b"\n")
            yield b"".join(b"%b{%b,%b\n" % (name, label, tail) for name, tail in _SERIES.findall(lines))
            await checkpoint()
