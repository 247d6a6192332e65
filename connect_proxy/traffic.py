"""Counts connections and bytes for the traffic statistics, and reports them to the agent.

The relay is not involved: each side has its total of bytes anyway, which is read for a report and at its end.
"""

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Literal, NamedTuple

from connect_proxy.relay import Side
from eventloop.tasks import Tasks
from mesh.traffic.observations import MAX_OBSERVATIONS, REPORT_INTERVAL, Observation

log = logging.getLogger("lictor.connect.proxy")

LAST_REPORT_TIMEOUT = 2.0
"""Seconds for which a proxy that exits waits for its agent."""
Outcome = Literal["errors", "denied", "audited"]


class Series(NamedTuple):
    """The fields that identify an `Observation`."""

    is_inbound: bool
    cluster: str
    caller: tuple[str, ...] = ()


class _Connection(NamedTuple):
    """An open connection, and its bytes that are counted already."""

    series: Series
    upstream: Side
    sent: int = 0
    received: int = 0


class TrafficMeter:
    """The counts since the last report."""

    def __init__(self) -> None:
        self.is_enabled = False
        self._counts: dict[Series, Counter[str]] = {}
        self._open: dict[Side, _Connection] = {}
        self._has_overflowed = False

    def count(self, series: Series, *outcomes: Outcome) -> None:
        """Count a new connection."""
        if self.is_enabled:
            counts = self._counts_of(series)
            for field in ("connections", *outcomes):
                counts[field] += 1

    def track(self, series: Series, downstream: Side, upstream: Side) -> None:
        """Count the bytes of a connection until it ends."""
        if self.is_enabled:
            self._open[downstream] = _Connection(series, upstream)
            downstream.when_closed(lambda: self._count_bytes(downstream, self._open.pop(downstream)))

    def _count_bytes(self, downstream: Side, connection: _Connection) -> None:
        counts = self._counts_of(connection.series)
        counts["bytes_sent"] += downstream.received - connection.sent
        counts["bytes_received"] += connection.upstream.received - connection.received

    def _counts_of(self, series: Series) -> Counter[str]:
        counts = self._counts.get(series)
        if counts is None:
            counts = Counter()
            if len(self._counts) < MAX_OBSERVATIONS:
                self._counts[series] = counts
            elif not self._has_overflowed:
                self._has_overflowed = True
                log.warning("some calls are not counted, too many callers and upstreams: limit=%d", MAX_OBSERVATIONS)
        return counts

    def collect(self) -> list[Observation]:
        """Return the counts and reset them. A series with an open connection is included, even if that is idle."""
        for downstream, connection in self._open.items():
            self._count_bytes(downstream, connection)
            series, upstream, *_ = connection
            self._open[downstream] = _Connection(series, upstream, downstream.received, upstream.received)
        collected, self._counts = self._counts, {}
        return [Observation(**series._asdict(), **counts) for series, counts in collected.items()]  # type: ignore[arg-type]


class TrafficReporter:
    """Sends a meter's counts at intervals. None is sent twice: what an agent misses is a gap, not a later spike."""

    def __init__(self, meter: TrafficMeter, send: Callable[[list[Observation]], Awaitable[None]]) -> None:
        self._meter = meter
        self._send = send
        self._stopping = asyncio.Event()
        self._tasks = Tasks(log)
        self._tasks.keep("reporting traffic", self._run)

    async def _run(self) -> None:
        is_last = False
        while not is_last:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(REPORT_INTERVAL):
                    await self._stopping.wait()
            is_last, observations = self._stopping.is_set(), self._meter.collect()
            if self._meter.is_enabled:
                await self._send(observations)

    async def close(self) -> None:
        """Send the last report."""
        self._stopping.set()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LAST_REPORT_TIMEOUT):
                await self._tasks.wait()
        await self._tasks.close()
