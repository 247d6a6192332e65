"""The open taps: clients that are currently watching live requests."""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator

from mesh.snapshot.parts import Snapshot
from mesh.taps import TapFilter, TappedRequest
from model.structs.catalog import ServiceRef

MAX_TAPS = 16
"""The number of taps that may be open at the same time."""
MAX_QUEUED = 1000
"""Requests queued for a slow reader; above that, the oldest are dropped."""


class TooManyTaps(Exception):
    """The maximum number of taps is open."""


class Tap:
    """A queue of the requests that one client watches."""

    def __init__(self, service: ServiceRef, request_filter: TapFilter) -> None:
        self.service = service
        self.request_filter = request_filter
        self.dropped = 0
        """Requests dropped since the last read."""
        self._queue: deque[TappedRequest] = deque()
        self._not_empty = asyncio.Event()

    def push(self, requests: Iterable[TappedRequest]) -> None:
        """Queue those of these requests that match the filter."""
        for request in requests:
            if self.request_filter.matches(request):
                if len(self._queue) == MAX_QUEUED:
                    self._queue.popleft()
                    self.dropped += 1
                self._queue.append(request)
        if self._queue:
            self._not_empty.set()

    async def next(self, seconds: float) -> tuple[list[TappedRequest], int]:
        """Return the requests queued since the last call, and how many were dropped; empty after `seconds`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._not_empty.wait()
        self._not_empty.clear()
        requests, dropped = list(self._queue), self.dropped
        self._queue.clear()
        self.dropped = 0
        return requests, dropped


class Taps:
    """All taps of an agent. `changed` is called with a service whose Envoys must log more or fewer requests."""

    def __init__(self, changed: Callable[[ServiceRef], None]) -> None:
        self._on_change = changed
        self._open: list[Tap] = []

    @contextlib.contextmanager
    def open(self, service: ServiceRef, request_filter: TapFilter) -> Iterator[Tap]:
        """Watch a service's requests for the duration of a `with` block. Raises TooManyTaps."""
        if len(self._open) >= MAX_TAPS:
            raise TooManyTaps
        tap = Tap(service, request_filter)
        self._open.append(tap)
        self._on_change(service)
        try:
            yield tap
        finally:
            self._open.remove(tap)
            self._on_change(service)

    def filters_of(self, *services: ServiceRef) -> tuple[TapFilter, ...]:
        """Return the distinct filters of the taps of some services."""
        return tuple(dict.fromkeys(tap.request_filter for tap in self._open if tap.service in services))

    def filters_of_proxy(self, snapshot: Snapshot) -> tuple[TapFilter, ...]:
        """Return those of all services of a proxy."""
        return self.filters_of(*snapshot.service_refs) if self._open else ()

    def publish(self, service: ServiceRef, requests: list[TappedRequest]) -> None:
        """Pass requests to a service's taps."""
        for tap in self._open:
            if tap.service == service:
                tap.push(requests)
