"""All series of a server, within a bound of memory.

Reports are collected per slot. Once a slot's reports are due, it is *settled*: moved to the timelines, where queries
read it. Methods that visit every series are generators, so that a driver can pause between their steps.
"""

import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterator

from mesh.traffic.counts import AUDITED, CONNECTIONS, DENIED, FORBIDDEN, LATENCIES, Counts, total
from mesh.traffic.observations import MAX_OBSERVATIONS
from mesh.traffic.reports import MAX_DELAY, SLOT, Detail, Pair, Party, ProxyName, Row
from mesh.traffic.timeline import BLOCK, Timeline

HOUR, DAY = 3600 // SLOT, 86400 // SLOT
MAX_SERIES_PER_SERVICE = 2500
"""Maximum number of series that the proxies of one service report."""
MAX_PROXIES_PER_SERVICE = 10_000
SERIES_BYTES = 4096
"""The memory that is set aside for a new series."""
MISSING_AFTER = 3
"""Slots without a report after which a proxy is missing."""
INCOMPLETE_FOR = 60 // SLOT
"""Slots for which a proxy is missing after some of its counts were left out: any query of the last minute sees that."""
PRESENCE = Detail(False, route="\0")
"""The series of a service with itself that counts the slots for which any of its proxies has reported."""


def _abridge(counts: Counts) -> Counts:
    """Return what queries need of a destination's counts when the source's requests are known too."""
    is_ordinary = not (counts[DENIED] or counts[AUDITED] or counts[FORBIDDEN] or counts[CONNECTIONS])
    return [1] + [0] * (LATENCIES - 1) if is_ordinary else counts[:LATENCIES]


class TrafficStore:
    """The series of a datacenter. `now` is the current slot."""

    def __init__(self, max_bytes: int, now: int) -> None:
        self.max_bytes = max_bytes
        self.size = 0
        """The bytes in use, as of the last `trim`."""
        self.series: dict[Pair, dict[Detail, Timeline]] = {}
        self.start = self.slots_start = self.end = now
        """Blocks are kept from `start`, single slots from `slots_start`; slots before `end` are settled."""
        self._floor = 0
        """Earlier slots were copied from another server."""
        self._pending: dict[int, dict[Pair, dict[Detail, Counts]]] = {}
        self._proxies: dict[Party, dict[ProxyName, tuple[int, str]]] = {}
        """The latest slot and report of each proxy."""
        self._incomplete: dict[ProxyName, int] = {}
        """The latest slot for which counts of a proxy were left out."""
        self._parties: dict[Party, Party] = {}
        self._series_counts: Counter[Party] = Counter()
        self._series_count = self._thinning = 0

    # Reports

    def add(self, proxy: ProxyName, report: str, slot: int, rows: Collection[Row]) -> int:
        """Add the counts of a proxy, unless this `report` is repeated. Returns the number of rows that do not fit."""
        service = Party(proxy.service, proxy.namespace)
        if not self._admit(Pair(service, service), PRESENCE, service):
            return 1
        proxies = self._proxies.setdefault(service, {})
        latest, latest_report = proxies.get(proxy, (0, ""))
        if report == latest_report:
            return 0
        if latest or len(proxies) < MAX_PROXIES_PER_SERVICE:
            proxies[proxy] = max(latest, slot), report
        if slot < max(self._floor, self.end - MAX_DELAY):
            return 0
        pending = self._pending.setdefault(slot, {})
        pending.setdefault(Pair(service, service), {})[PRESENCE] = [1]
        refused = 0
        for row in rows:
            if row.detail == PRESENCE or not self._admit(row.pair, row.detail, row.reporter):
                refused += 1
                continue
            details = pending.setdefault(row.pair, {})
            earlier = details.get(row.detail)
            details[row.detail] = row.counts if earlier is None else total((earlier, row.counts))
        if (refused or len(rows) >= MAX_OBSERVATIONS) and proxy in proxies:  # Agents cut reports off at that length.
            self._incomplete[proxy] = proxies[proxy][0]
        return refused

    def _admit(self, pair: Pair, detail: Detail, reporter: Party) -> bool:
        """Return whether a series exists, after creating it if the limits allow."""
        if detail in self.series.get(pair, ()):
            return True
        is_full = (self._series_count + 1) * SERIES_BYTES > self.max_bytes
        if is_full or self._series_counts[reporter] >= MAX_SERIES_PER_SERVICE:
            return False
        self._put(pair, detail, Timeline())
        return True

    def _put(self, pair: Pair, detail: Detail, timeline: Timeline) -> None:
        pair = Pair(*(self._parties.setdefault(party, party) for party in pair))
        detail = Detail(detail.is_inbound, *map(sys.intern, detail[1:]))
        details = self.series.setdefault(pair, {})
        if detail not in details:
            self._count(pair, detail, 1)
        details[detail] = timeline

    def _count(self, pair: Pair, detail: Detail, change: int) -> None:
        self._series_counts[pair.destination if detail.is_inbound else pair.source] += change
        self._series_count += change

    def is_reporting(self, proxy: ProxyName) -> bool:
        """Return whether a proxy has reported lately, and nothing of that was left out."""
        latest, _ = self._proxies.get(Party(proxy.service, proxy.namespace), {}).get(proxy, (0, ""))
        return latest >= self.end - MISSING_AFTER and self._incomplete.get(proxy, 0) < self.end - INCOMPLETE_FOR

    # Upkeep

    def settle(self, end: int) -> Iterator[None]:
        """Settle the slots before `end`."""
        for slot in sorted(slot for slot in self._pending if slot < end):
            for pair, details in self._pending.pop(slot).items():
                has_source = any(not key.is_inbound and len(counts) > LATENCIES for key, counts in details.items())
                timelines = self.series.get(pair, {})
                for detail, counts in details.items():
                    if (timeline := timelines.get(detail)) is None:
                        continue
                    if has_source and detail.is_inbound:
                        timeline.add(slot, _abridge(counts), counts[:LATENCIES])
                    elif detail != PRESENCE or slot > timeline.last or not any(timeline.slots(slot, slot + 1)):
                        timeline.add(slot, counts)
                yield
            if slot < self.start and self.start == self.slots_start:
                self.start = self.slots_start = slot
        self.end = max(self.end, end)

    def trim(self) -> Iterator[None]:
        """Forget what is too old. Until the rest fits into memory, thin the histograms, then drop the oldest counts."""
        block_start = self.end // BLOCK * BLOCK
        self.start = max(self.start, block_start - DAY)
        self.slots_start = max(self.slots_start, block_start - HOUR)
        if self.size < self.max_bytes / 4:
            self._thinning = 0
        while True:
            yield from self._trim_series()
            size = self.size + self._series_count * 800  # With room for the chunks that fill until the next time.
            if self._thinning < 2 and size > self.max_bytes / 2:  # Early, as the freed memory is slow to be reused.
                self._thinning += 1
            elif size <= self.max_bytes or self.start >= block_start:
                break
            elif self.start < self.slots_start:
                self.start = min((self.start // BLOCK**2 + 1) * BLOCK**2, -(-self.slots_start // BLOCK) * BLOCK)
            else:
                self.start = (self.start // BLOCK + 1) * BLOCK
            self.slots_start = max(self.slots_start, self.start)
        self._incomplete = {name: slot for name, slot in self._incomplete.items() if slot >= self.end - INCOMPLETE_FOR}
        self._series_counts = +self._series_counts
        self._parties = {party: party for pair in self.series for party in pair}
        for service, proxies in list(self._proxies.items()):
            self._proxies[service] = {name: seen for name, seen in proxies.items() if seen[0] >= self.end - MAX_DELAY}
            if not self._proxies[service]:
                del self._proxies[service]
            yield

    def _trim_series(self) -> Iterator[None]:
        size, shared = 0, dict[bytes, bytes]()
        for pair, details in list(self.series.items()):
            is_pending = any(pair in pairs for pairs in self._pending.values())
            for detail, timeline in list(details.items()):
                if timeline.last < self.start and not is_pending:
                    del details[detail]
                    self._count(pair, detail, -1)
                else:
                    size += timeline.trim(self.slots_start, self.start, self.end, self._thinning, shared)
            if not details:
                del self.series[pair]
            yield
        self.size = size

    def forget(self, is_obsolete: Callable[[Party], bool]) -> Iterator[None]:
        """Drop all that is known about some services, including the calls from and to them."""
        for pair in list(self.series):
            if any(map(is_obsolete, pair)):
                for detail in self.series.pop(pair, ()):
                    self._count(pair, detail, -1)
                for pending in self._pending.values():
                    pending.pop(pair, None)
            yield
        self._proxies = {service: proxies for service, proxies in self._proxies.items() if not is_obsolete(service)}

    # Copies between servers

    def adopt(self, pair: Pair, timelines: dict[Detail, Timeline], end: int) -> None:
        """Take over the series of a pair from a server that has settled them until `end`."""
        for detail, timeline in timelines.items():
            self._put(pair, detail, timeline)
        for slot, pending in self._pending.items():
            if slot < end:
                pending.pop(pair, None)
        self._floor = self.end = max(self.end, end)
