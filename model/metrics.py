"""Counters, timings and gauges of this process, kept for a while and exported by the agent.

As with logging, a process has one `METRICS`. Code that counts something binds a series once, `APPLIED =
METRICS.counter("raft.apply")`, and then calls `APPLIED.add()`, which appends to a list: no look-up, no clock, no
lock. Every `INTERVAL` the driver of the process calls `roll`, which closes the current interval; finished ones are
kept for a minute. Gauges are polled then (`on_roll`), not pushed.

Names have dots and no prefix; the exporters add prefix and host name, and apply filters. Everything here is called
from one thread.
"""

import math
import operator
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

INTERVAL = 10.0
"""Length of an interval, in seconds."""
MAX_INTERVALS = 6
"""Finished intervals kept in memory."""
MAX_SERIES = 4096
"""Maximum series per process, as names may contain user data."""
MAX_RECENT = 128
"""Maximum values of a series that are stored individually."""

Labels = tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class Summary:
    """The summary of an interval's values."""

    count: int
    sum: float
    low: float
    high: float
    squares: float

    @property
    def mean(self) -> float:
        return self.sum / self.count if self.count else 0.0

    @property
    def deviation(self) -> float:
        """The sample standard deviation."""
        if self.count < 2:
            return 0.0
        variance = (self.count * self.squares - self.sum * self.sum) / (self.count * (self.count - 1))
        return math.sqrt(variance) if variance > 0 else 0.0


_NO_VALUES = Summary(0, 0.0, math.inf, -math.inf, 0.0)


class Counter:
    """Adds up values. `count` and `sum` are the current interval's, `total_count` and `total` those of finished ones.

    Values are collected in a list, and summed in batches, which takes a quarter of the time.
    """

    __slots__ = ("_new", "_summary", "labels", "name", "total", "total_count", "used")
    kind = "counter"

    def __init__(self, name: str, labels: Labels) -> None:
        self.name = name
        self.labels = labels
        self._new: list[float] = []
        self._summary = _NO_VALUES
        self.total_count = 0
        self.total = 0.0
        self.used = False
        """Whether it has values in finished intervals."""

    @property
    def count(self) -> int:
        """The number of values."""
        return self._summary.count + len(self._new)

    @property
    def sum(self) -> float:
        """The sum of the values."""
        return sum(self._new, self._summary.sum)

    def add(self, value: float = 1.0) -> None:
        """Add a value."""
        self._new.append(value)
        if len(self._new) >= MAX_RECENT:
            self._sum_up()

    def _sum_up(self) -> None:
        new, old = self._new, self._summary
        squares = sum(map(operator.mul, new, new), old.squares)
        self._summary = Summary(self.count, self.sum, min(old.low, *new), max(old.high, *new), squares)
        self._new = []

    def close(self) -> Summary | None:
        """Close the interval, and return its summary; None without values."""
        if not self.count:
            return None
        summary, self._summary = self.current_summary(), _NO_VALUES
        self.used = True
        self.total_count += summary.count
        self.total += summary.sum
        return summary

    def current_summary(self) -> Summary:
        """Return the summary of the current interval."""
        if self._new:
            self._sum_up()
        return self._summary


class Sample(Counter):
    """Collects values, mostly milliseconds; the latest are stored individually."""

    __slots__ = ("_previous_count", "_recent")
    kind = "sample"

    def __init__(self, name: str, labels: Labels) -> None:
        super().__init__(name, labels)
        self._recent: list[float] = []
        self._previous_count = 0

    def close(self) -> Summary | None:
        self._previous_count = self.count
        return super().close()

    def current_values(self) -> list[float]:
        """Return the latest values of this interval and the one before; this one may have only just begun."""
        return self.latest_values(self._previous_count + self.count)

    def _sum_up(self) -> None:
        self._recent = self.latest_values(MAX_RECENT)
        super()._sum_up()

    def latest_values(self, count: int) -> list[float]:
        """Return the latest values, at most `MAX_RECENT`."""
        return (self._recent + self._new)[-min(count, MAX_RECENT) :] if count > 0 else []


class MetricValue(NamedTuple):
    """A series or gauge in an interval: `value` is a number for a gauge."""

    name: str
    labels: Labels
    value: Summary | float


class Interval(NamedTuple):
    """An interval: its start (seconds since 1970), and its values, sorted by name."""

    began: float
    gauges: list[MetricValue]
    counters: list[MetricValue]
    samples: list[MetricValue]


class Metrics:
    """The series of a process."""

    def __init__(self) -> None:
        self._series: dict[tuple[str, str, Labels], Counter] = {}
        self._gauges: dict[tuple[str, Labels], float] = {}
        self._intervals: deque[Interval] = deque(maxlen=MAX_INTERVALS)
        self._pollers: list[Callable[[Metrics], None]] = []
        self._began = 0.0
        self._dropped = Sample("dropped", ())

    def counter(self, name: str, **labels: str) -> Counter:
        """Return the counter with this name and these labels."""
        return self._find_or_create(Counter, name, labels)

    def sample(self, name: str, **labels: str) -> Sample:
        """Return the series of values with this name and these labels."""
        series = self._find_or_create(Sample, name, labels)
        assert isinstance(series, Sample)
        return series

    def _find_or_create(self, cls: type[Counter], name: str, labels: dict[str, str]) -> Counter:
        pairs = tuple(sorted(labels.items()))
        series = self._series.get((cls.kind, name, pairs))
        if series is None:
            if len(self._series) >= MAX_SERIES:
                return self._dropped
            series = self._series[cls.kind, name, pairs] = cls(name, pairs)
        return series

    def set_gauge(self, name: str, value: float, **labels: str) -> None:
        """Set a gauge for the current interval."""
        key = (name, tuple(sorted(labels.items())))
        if key in self._gauges or len(self._gauges) < MAX_SERIES:
            self._gauges[key] = value

    def on_roll(self, poll: Callable[["Metrics"], None]) -> Callable[[], None]:
        """Call `poll` at the end of every interval, to set gauges; returns a function that removes it."""
        self._pollers.append(poll)
        return lambda: self._pollers.remove(poll) if poll in self._pollers else None

    def begin(self, now: float) -> None:
        """Start the first interval."""
        self._began = now

    def roll(self, now: float) -> Interval:
        """Close the current interval and start the next at `now` (seconds since 1970)."""
        interval = self._collect(close=True)
        self._intervals.append(interval)
        self._gauges = {}
        self._began = now
        return interval

    def latest_interval(self) -> Interval:
        """Return the newest finished interval, or the current one if none is finished yet."""
        return self.recent_intervals()[-1]

    def recent_intervals(self) -> list[Interval]:
        """Return the finished intervals of the last minute, oldest first, or else the current one."""
        return list(self._intervals) or [self._collect(close=False)]

    def _collect(self, close: bool) -> Interval:
        for poll in list(self._pollers):
            poll(self)
        values: dict[str, list[MetricValue]] = {"counter": [], "sample": []}
        for key in sorted(self._series):
            series = self._series[key]
            summary = series.close() if close else series.current_summary() if series.count else None
            if summary is not None:
                values[series.kind].append(MetricValue(series.name, series.labels, summary))
        gauges = [MetricValue(name, labels, self._gauges[name, labels]) for name, labels in sorted(self._gauges)]
        return Interval(self._began, gauges, values["counter"], values["sample"])

    def poll_gauges(self) -> list[MetricValue]:
        """Poll and return all gauges."""
        for poll in list(self._pollers):
            poll(self)
        return [MetricValue(name, labels, self._gauges[name, labels]) for name, labels in sorted(self._gauges)]

    def series(self, with_unused: bool = False) -> Iterator[Counter]:
        """Yield the series with values, or all, sorted by name."""
        for key in sorted(self._series):
            counter = self._series[key]
            if with_unused or counter.used or counter.count:
                yield counter


METRICS = Metrics()
"""The metrics of this process."""


def quantiles(values: Iterable[float], fractions: Iterable[float]) -> list[float]:
    """Return quantiles of the values; NaN without values."""
    ordered = sorted(values)
    if not ordered:
        return [math.nan for _ in fractions]
    return [ordered[min(len(ordered) - 1, max(0, math.ceil(fraction * len(ordered)) - 1))] for fraction in fractions]
