"""Runs a proxy as one process: follows the snapshot, serves, drains on SIGTERM."""

import asyncio
import logging
import signal
import sys
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Protocol

from connect_proxy.handover import Handover, inherit_sockets, socket_name
from connect_proxy.listeners import Listeners
from connect_proxy.source import SourceError
from connect_proxy.traffic import TrafficReporter
from eventloop.open_files import raise_file_limit
from eventloop.signals import handle_signal
from eventloop.tasks import race
from mesh.snapshot.parts import Snapshot
from mesh.traffic.observations import Observation

if TYPE_CHECKING:
    from sys import UnraisableHookArgs

    from connect_proxy.metrics import MetricsServer

log = logging.getLogger("lictor.connect.proxy")

DRAIN_TIMEOUT = 10.0


class SnapshotSource(Protocol):
    """A source of snapshots."""

    def snapshots(self) -> AsyncIterator[Snapshot | None]:
        """Yield every new snapshot; None withdraws the last one."""

    async def report(self, observations: list[Observation]) -> None:
        """Take what the proxy has counted since the last call."""


async def run_proxy(
    source: SnapshotSource,
    drain: float = DRAIN_TIMEOUT,
    metrics: tuple[str, int] | None = None,
    stop: asyncio.Event | None = None,
) -> int:
    """Run until SIGTERM or SIGINT, or until another process of the same proxy takes over; returns the exit code.

    `drain` is in seconds, `metrics` the address and port for Prometheus. `stop` is set before the proxy drains.
    """
    sys.unraisablehook = log_unraisable
    _keep_freed_buffers()
    raise_file_limit()
    stop = stop or asyncio.Event()
    for signal_number in (signal.SIGTERM, signal.SIGINT):
        handle_signal(signal_number, stop.set)
    runner = _Runner(stop, metrics)
    try:
        await race(runner.follow(source), stop.wait())
        return 0
    except (SourceError, OSError) as error:
        log.error("%s", error)
        return 1
    finally:
        stop.set()
        await runner.close(drain)


def _keep_freed_buffers() -> None:
    """Make glibc keep up to 2 MB of free memory; otherwise each large chunk is relayed in pages fresh from the kernel.

    It raises its thresholds to fit the largest block that was freed: see M_MMAP_THRESHOLD in mallopt(3).
    """
    bytes(1 << 20)


def log_unraisable(error: "UnraisableHookArgs") -> None:
    """Log an unraisable error in one line, not twenty: any caller can cause one, by an invalid server name."""
    log.warning("ignored an error: type=%s error=%s", type(error.exc_value).__name__, error.exc_value)


class _Runner:
    """The running proxy, from its first snapshot on."""

    def __init__(self, stop: asyncio.Event, metrics: tuple[str, int] | None) -> None:
        self._stop = stop
        self._metrics_address = metrics
        self._listeners: Listeners | None = None
        self._reporter: TrafficReporter | None = None
        self._handover: Handover | None = None
        self._metrics: MetricsServer | None = None

    async def follow(self, source: SnapshotSource) -> None:
        """Apply every new snapshot."""
        async for snapshot in source.snapshots():
            if snapshot is None:
                if self._listeners is not None:
                    await self._listeners.withdraw()
            elif self._listeners is not None:
                await self._listeners.apply(snapshot)
            else:
                await self._start(snapshot, source)

    async def _start(self, snapshot: Snapshot, source: SnapshotSource) -> None:
        inherited = await asyncio.to_thread(inherit_sockets, socket_name(snapshot))
        self._listeners = listeners = Listeners(snapshot, inherited)
        self._reporter = TrafficReporter(listeners.state.traffic, source.report)
        if self._metrics_address is not None:  # Before there is traffic that the import would delay.
            from connect_proxy.metrics import MetricsServer

            self._metrics = MetricsServer(listeners, *self._metrics_address)
        await listeners.apply(snapshot)
        self._handover = Handover(socket_name(snapshot), lambda: listeners.sockets, self._stop.set)
        if self._metrics is not None:
            await self._metrics.start()

    async def close(self, drain: float) -> None:
        """Stop accepting, and let connections finish."""
        if self._handover is not None:
            self._handover.close()
        if self._metrics is not None:
            self._metrics.close()
        if self._listeners is not None:
            log.info("draining connections: timeout=%gs", drain)
            await self._listeners.close(drain)
        if self._reporter is not None:
            await self._reporter.close()
