"""Keeps a server's traffic statistics: settles slots as time passes, and copies the history after a restart."""

import asyncio
import contextlib
import heapq
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import Any, Protocol

import msgspec

from eventloop.fairness import Slices
from mesh.traffic.reports import MAX_DELAY, SEND_WINDOW, SLOT, Detail, Pair, encode
from mesh.traffic.store import TrafficStore
from mesh.traffic.summaries import Period
from mesh.traffic.timeline import BLOCK, Timeline
from model.codec.wire import Wire
from model.errors import RpcError
from model.namespaces import stored
from model.structs.traffic import TrafficCopy, TrafficCopyRequest
from server.fsm import Fsm

log = logging.getLogger("lictor.server.traffic")

SETTLE_DELAY = SEND_WINDOW + 1
"""Seconds after the end of a slot at which it is settled."""
COPY_DELAY = 2 * SLOT
"""Seconds until the history is copied: by then, agents have noticed this server, and send it all later slots."""
PAGE_BYTES = 512_000
PROBE_TIMEOUT, PROBE_ATTEMPTS = 2.0, 3
CACHED_PERIODS = 2
WARNING_INTERVAL = 300.0
_decode_pairs = msgspec.msgpack.Decoder(list[tuple[Pair, list[tuple[Detail, bytes]]]]).decode


class Host(Protocol):
    """The parts of `server.server.Server` that are needed."""

    @property
    def fsm(self) -> Fsm: ...
    @property
    def management_secret(self) -> str: ...
    def other_servers(self) -> Collection[str]: ...
    async def forward(self, method: str, args: Wire, address: str) -> Any: ...
    def spawn(self, name: str, run: Callable[[], Awaitable[None]]) -> None: ...


async def _refuse_export(key: str, message: bytes) -> bool:
    return False


async def run_in_slices(steps: Iterable[object]) -> None:
    """Exhaust a generator without holding the event loop."""
    slices = Slices()
    for _ in steps:
        if slices.is_over:
            await slices.pause()


class TrafficKeeper:
    """A server's statistics. Nothing runs until the first report or query."""

    def __init__(self, host: Host, max_bytes: int) -> None:
        self._host = host
        self.store = TrafficStore(max_bytes, int(time.time() // SLOT))
        self.lock = asyncio.Lock()
        """Held while the timelines are changed or read, which takes many iterations of the event loop."""
        self.donor = ""
        """The address of the server that has the history, until it is copied."""
        self.on_export: Callable[[str, bytes], Awaitable[bool]] = _refuse_export
        """Takes the report of an Envoy by its key; returns whether this server configures it."""
        self._is_started = False
        self._has_probed = asyncio.Event()
        self._periods: dict[int, Period] = {}
        self._warned_at = 0.0
        self._namespace_ids: dict[str, str] = {}
        self._namespaces_version: tuple[float, int] | None = None
        self._deleted_at: dict[str, int] = {}
        """The slots in which namespaces were deleted, while reports from before may still arrive."""

    def start(self) -> None:
        """Begin to settle slots, unless that has begun."""
        if not self._is_started:
            self._is_started = True
            self._host.spawn("keeping traffic statistics", self._run)

    async def find_donor(self) -> str:
        """Return the address of the server that has to answer queries in place of this one; "" if there is none."""
        self.start()
        await self._has_probed.wait()
        return self.donor

    async def sync_namespaces(self) -> None:
        """Drop the series under the names of namespaces that were deleted or created since the last call."""
        fsm = self._host.fsm
        if (version := (fsm.replaced_at, fsm.store.namespaces.index)) == self._namespaces_version:
            return
        async with self.lock:
            ids = {row.name: row.id for row in fsm.store.namespaces.rows if stored(row.name)}
            if changed := {name for name, _ in ids.items() ^ self._namespace_ids.items()}:
                now = int(time.time() // SLOT)
                recent = {name: slot for name, slot in self._deleted_at.items() if slot >= self.store.end - MAX_DELAY}
                self._deleted_at = recent | dict.fromkeys(changed & self._namespace_ids.keys(), now)
                await run_in_slices(self.store.forget(lambda party: party.namespace in changed and not party.peer))
                self._periods.clear()
            self._namespace_ids, self._namespaces_version = ids, version

    def is_obsolete(self, pair: Pair, slot: int) -> bool:
        """Return whether the calls of a slot may be from or to a namespace that has been deleted since."""
        deleted = self._deleted_at
        return bool(deleted) and any(slot <= deleted.get(party.namespace, 0) and not party.peer for party in pair)

    def period(self, start: int) -> Period:
        """Return the sums from a slot on, which queries share."""
        period = self._periods.pop(start) if start in self._periods else Period(self.store, start)
        self._periods[start] = period
        if len(self._periods) > CACHED_PERIODS:
            del self._periods[next(iter(self._periods))]
        return period

    def warn(self, problem: str, service: str) -> None:
        """Log why some traffic is not counted, but not for every report."""
        if time.time() > self._warned_at + WARNING_INTERVAL:
            self._warned_at = time.time()
            log.warning("some traffic is not counted, as %s: service=%r", problem, service)

    async def _run(self) -> None:
        if not self._has_probed.is_set():
            try:
                self.donor = await self._probe()
                if not self.donor:
                    await self._settle()
            finally:
                self._has_probed.set()
        if self.donor:
            await asyncio.sleep(COPY_DELAY)
            try:
                await self._copy()
                log.info("copied the history of traffic: server=%s pairs=%d", self.donor, len(self.store.series))
            except (OSError, RpcError, msgspec.DecodeError) as error:
                log.warning("cannot copy the history of traffic: server=%s error=%s", self.donor, error)
            await self._settle()
            self.donor = ""
        while True:
            await asyncio.sleep(SLOT - (time.time() - SETTLE_DELAY) % SLOT + 0.01)
            await self._settle()

    async def _settle(self) -> None:
        await self.sync_namespaces()
        async with self.lock:
            store, block = self.store, self.store.end // BLOCK
            await run_in_slices(store.settle(int((time.time() - SETTLE_DELAY) // SLOT)))
            if store.end // BLOCK != block:
                await run_in_slices(store.trim())
            self._periods.clear()

    async def _probe(self) -> str:
        """Return the address of the server with the longest history, if that is longer than this one's."""
        starts: dict[str, int] = {}

        async def ask(address: str) -> None:
            with contextlib.suppress(OSError, RpcError):
                async with asyncio.timeout(PROBE_TIMEOUT):
                    args = TrafficCopyRequest(self._host.management_secret, is_probe=True)
                    reply: TrafficCopy = await self._host.forward("Traffic.Copy", args, address)
                starts[address] = reply.start if reply.end else self.store.start

        for _ in range(PROBE_ATTEMPTS):  # After a restart, the secret is known only once the log is applied.
            await asyncio.gather(*map(ask, others := self._host.other_servers()))
            if starts or not others:
                break
            await asyncio.sleep(1)
        oldest = min(starts, key=starts.__getitem__, default="")
        return oldest if oldest and starts[oldest] < self.store.start else ""

    async def _copy(self) -> None:
        await self.sync_namespaces()
        after, slices = None, Slices()
        while True:
            args = TrafficCopyRequest(self._host.management_secret, after)
            page: TrafficCopy = await self._host.forward("Traffic.Copy", args, self.donor)
            if not page.end:
                raise RpcError("it has lost its history")
            if not (pairs := _decode_pairs(page.pairs or b"")):
                self.store.start, self.store.slots_start = page.start, page.slots_start
                await run_in_slices(self.store.trim())
                return
            for pair, timelines in pairs:
                self.store.adopt(pair, {detail: Timeline.load(data) for detail, data in timelines}, page.end)
                if slices.is_over:
                    await slices.pause()
            after = encode(pairs[-1][0])

    async def dump(self, args: TrafficCopyRequest) -> TrafficCopy:
        """Return a page of the history for another server."""
        await self.sync_namespaces()
        store = self.store
        if self.donor or not any(timeline.last for item in store.series.values() for timeline in item.values()):
            return TrafficCopy()
        if args.is_probe:
            return TrafficCopy(store.start, store.slots_start, store.end)
        try:
            after = msgspec.msgpack.decode(args.after, type=Pair) if args.after else ()
        except msgspec.DecodeError as error:
            raise RpcError(f"After: {error}") from None
        async with self.lock:
            pairs, size = [], 0
            for pair in heapq.nsmallest(500, (pair for pair in store.series if pair > after)):
                timelines = [(detail, timeline.dump()) for detail, timeline in store.series[pair].items()]
                pairs.append((pair, timelines))
                if (size := size + sum(len(data) for _, data in timelines)) > PAGE_BYTES:
                    break
            return TrafficCopy(store.start, store.slots_start, store.end, encode(pairs))
