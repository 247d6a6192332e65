"""`TelemetryDriver`: closes the intervals of this process's metrics and sends them to the configured sinks."""

import asyncio
import ipaddress
import logging
import socket
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from agent.config.settings import Telemetry
from agent.telemetry.expiries import ExpiryWarnings
from agent.telemetry.formats import (
    MetricNames,
    SeriesCursor,
    format_dump,
    format_json,
    format_statsd,
    pack_datagrams,
)
from agent.telemetry.log_queue import StreamOutput
from agent.telemetry.process_gauges import update_process_gauges
from eventloop.change_counter import ChangeCounter
from eventloop.imports import import_in_thread
from eventloop.resolver import connection_target, resolve_host
from eventloop.tasks import Tasks
from eventloop.threads import run_detached
from model.go.json import encode_json
from model.metrics import INTERVAL, METRICS, Interval, Metrics
from rpc.streams import send

log = logging.getLogger("lictor.agent.telemetry")

FLUSH_INTERVAL = 1.0
"""Seconds between two flushes to statsd and similar sinks."""
MAX_DATAGRAM = 1400
FAILURES_BEFORE_WARNING = 3
"""The first datagrams may fail only because the receiver has another address of `localhost`."""
CONNECT_TIMEOUT = 5.0
RECONNECT_INTERVAL = 10.0
MAX_STREAMS = 16
"""The number of clients that may stream metrics at the same time."""


class TelemetryError(OSError):
    """A metrics sink is unreachable, and the configuration does not allow retries."""


class TelemetryDriver:
    """Runs the background tasks for a process's metrics. `sources` sets the agent's gauges."""

    def __init__(
        self, settings: Telemetry, sources: Callable[[Metrics], None], registry: Metrics = METRICS, hostname: str = ""
    ) -> None:
        self.settings = settings
        self._registry = registry
        self._hostname = hostname or socket.gethostname()
        self.naming = MetricNames(settings, self._hostname)
        self._tasks = Tasks(log)
        self._intervals = ChangeCounter()
        self._last_interval: Interval | None = None
        self._unsubscribers = [registry.on_roll(sources), registry.on_roll(update_process_gauges)]
        self._stream_count = 0
        self._scrape_lock = asyncio.Lock()
        """Scrapes take turns, so that many at once cannot occupy all threads."""
        self._dump: asyncio.Future[None] | None = None

    async def start(self) -> None:
        """Start the tasks. Raises TelemetryError when statsite is unreachable and retries are disabled."""
        settings = self.settings
        self._registry.begin(time.time())
        self._tasks.keep("rotating metric intervals", self._close_intervals)
        if settings.statsd_address:
            self._tasks.run("sending metrics to statsd", self._send_datagrams(settings.statsd_address, None))
        if settings.dogstatsd_address:
            sender = self._send_datagrams(settings.dogstatsd_address, settings.dogstatsd_tags)
            self._tasks.run("sending metrics to dogstatsd", sender)
        if settings.statsite_address:
            writer = None
            try:
                writer = await _connect(settings.statsite_address)
            except OSError as error:
                if not settings.retry_failed_connection:
                    raise TelemetryError(f"telemetry: cannot reach {settings.statsite_address}: {error}") from None
                log.warning(
                    "cannot connect to statsite, will retry: address=%s error=%s", settings.statsite_address, error
                )
            self._tasks.run("sending metrics to statsite", self._stream_lines(settings.statsite_address, writer))

    def reload(self, settings: Telemetry) -> None:
        """Apply new settings: only the filter changes."""
        self.settings = settings
        self.naming = MetricNames(settings, self._hostname)

    async def stop(self) -> None:
        """Stop the tasks."""
        for unsubscribe in self._unsubscribers:
            unsubscribe()
        await self._tasks.close()

    # Output

    def json(self) -> dict[str, object]:
        """Return the last finished interval, as in /v1/agent/metrics."""
        return format_json(self._registry.latest_interval(), self.naming)

    async def prometheus(self, naming: MetricNames) -> bytes:
        """Return all metrics in Prometheus' format."""
        async with self._scrape_lock:
            await import_in_thread("agent.telemetry.prometheus")
            from agent.telemetry.prometheus import format_process_metrics, format_prometheus, take_readings

            # A counter that first appears above zero would hide its first event from `increase()`.
            readings = take_readings(self._registry.poll_gauges(), self._registry.series(with_unused=True))
            return await asyncio.to_thread(lambda: format_prometheus(readings, naming) + format_process_metrics())

    def dump(self) -> None:
        """Write the intervals of the last minute to standard error, without waiting for its reader."""
        if self._dump is None or self._dump.done():
            text = "".join(f"{format_dump(interval, self.naming)}\n" for interval in self._registry.recent_intervals())
            self._dump = run_detached(partial(StreamOutput(sys.stderr.fileno()).write, text.encode("utf-8", "replace")))

    def can_stream(self) -> bool:
        """Return whether another client may stream metrics."""
        return self._stream_count < MAX_STREAMS

    async def stream(self, write: Callable[[bytes], Awaitable[None]]) -> None:
        """Write the last interval, then each new one, as lines of JSON, until the client disconnects."""
        self._stream_count += 1
        try:
            await write(encode_json(self.json()) + b"\n")
            while True:
                await self._intervals.wait()
                if self._last_interval is not None:
                    await write(encode_json(format_json(self._last_interval, self.naming)) + b"\n")
        finally:
            self._stream_count -= 1

    # Tasks

    async def _close_intervals(self) -> None:
        warnings = ExpiryWarnings()
        while True:
            now = time.time()
            await asyncio.sleep(INTERVAL - now % INTERVAL)
            self._last_interval = self._registry.roll(time.time())
            self._intervals.advance()
            warnings.check(self._last_interval.gauges, time.monotonic())

    def _compose_lines(self, cursor: SeriesCursor, tags: tuple[str, ...] | None, with_gauges: bool) -> list[str]:
        gauges = self._registry.poll_gauges() if with_gauges else []
        return format_statsd(gauges, cursor.read_updates(self._registry.series()), self.naming, tags)

    async def _send_datagrams(self, address: str, tags: tuple[str, ...] | None) -> None:
        cursor, flush_count, failures = SeriesCursor(), 0, 0
        client: socket.socket | None = None
        try:
            while True:
                await asyncio.sleep(FLUSH_INTERVAL)
                lines = self._compose_lines(cursor, tags, flush_count % round(INTERVAL / FLUSH_INTERVAL) == 0)
                flush_count += 1
                try:
                    client = client or await _open_datagram_socket(address, failures)
                    for packet in pack_datagrams(lines, MAX_DATAGRAM):
                        client.send(packet)
                except OSError as error:
                    failures += 1
                    level = logging.WARNING if failures == FAILURES_BEFORE_WARNING else logging.DEBUG
                    log.log(level, "cannot send metrics, will retry: address=%s error=%s", address, error)
                    if client is not None:  # The receiver may have been restarted with a new socket.
                        client.close()
                        client = None
        finally:
            if client is not None:
                client.close()

    async def _stream_lines(self, address: str, writer: asyncio.StreamWriter | None) -> None:
        cursor, flush_count = SeriesCursor(), 0
        try:
            while True:
                try:
                    writer = writer or await _connect(address)
                    await asyncio.sleep(FLUSH_INTERVAL)
                    lines = self._compose_lines(cursor, None, flush_count % round(INTERVAL / FLUSH_INTERVAL) == 0)
                    flush_count += 1
                    send(writer, "".join(f"{line}\n" for line in lines).encode("utf-8", "replace"))
                    async with asyncio.timeout(CONNECT_TIMEOUT):
                        await writer.drain()
                except OSError as error:
                    log.warning("cannot send metrics, will retry: address=%s error=%s", address, error)
                    if writer is not None:
                        writer.close()
                        writer = None
                    await asyncio.sleep(RECONNECT_INTERVAL)
        finally:
            if writer is not None:
                writer.close()


async def _open_datagram_socket(address: str, failures: int) -> socket.socket:
    """Open a non-blocking socket to `host:port` or `unix:///path`. Raises OSError."""
    family: int = socket.AF_UNIX
    path = address.removeprefix("unix://")
    target: Any = path
    if path == address:
        host, _, port = address.rpartition(":")
        infos = await resolve_host(host.strip("[]") or "127.0.0.1", int(port), socket.SOCK_DGRAM)
        # Only at loopback addresses is a missing receiver certain to cause an error, so only they take turns.
        is_local = all(ipaddress.ip_address(info[4][0]).is_loopback for info in infos)
        family, _, _, _, target = infos[failures % len(infos) if is_local else 0]
    client = socket.socket(family, socket.SOCK_DGRAM)
    try:
        client.setblocking(False)
        client.connect(target)
    except OSError:
        client.close()
        raise
    return client


async def _connect(address: str) -> asyncio.StreamWriter:
    """Connect to `host:port`. Raises OSError."""
    host, _, port = address.rpartition(":")
    async with asyncio.timeout(CONNECT_TIMEOUT):
        _, writer = await asyncio.open_connection(**await connection_target(host.strip("[]") or "127.0.0.1", int(port)))
    return writer
