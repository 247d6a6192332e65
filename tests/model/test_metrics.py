"""Counts and timings over intervals."""

import math

from model.metrics import INTERVAL, MAX_INTERVALS, MAX_RECENT, MAX_SERIES, Metrics, Sample, Summary, quantiles


def test_values_are_summed_per_interval() -> None:
    metrics = Metrics()
    metrics.begin(100.0)
    sample = metrics.sample("raft.commitTime", op="x")
    for value in (2.0, 4.0, 4.0, 4.0, 5.0, 5.0, 7.0, 9.0):
        sample.add(value)
    counter = metrics.counter("raft.apply")
    counter.add()
    counter.add(2)
    interval = metrics.roll(110.0)
    assert interval.began == 100.0
    (shown,) = interval.samples
    summary = shown.value
    assert isinstance(summary, Summary)
    assert (shown.name, shown.labels) == ("raft.commitTime", (("op", "x"),))
    assert (summary.count, summary.sum, summary.low, summary.high, summary.mean) == (8, 40.0, 2.0, 9.0, 5.0)
    assert math.isclose(summary.deviation, math.sqrt(32 / 7))
    (counted,) = interval.counters
    assert isinstance(counted.value, Summary) and (counted.value.count, counted.value.sum) == (2, 3.0)


def test_intervals_start_empty_and_totals_accumulate() -> None:
    metrics = Metrics()
    counter = metrics.counter("a")
    counter.add(5)
    metrics.roll(10.0)
    assert metrics.roll(20.0).counters == []
    counter.add(1)
    assert (counter.total + counter.sum, counter.total_count + counter.count) == (6.0, 2)
    assert [one.name for one in metrics.series()] == ["a"]


def test_the_newest_finished_interval_is_shown_and_old_ones_are_dropped() -> None:
    metrics = Metrics()
    metrics.begin(0.0)
    counter = metrics.counter("a")
    counter.add(1)
    (current,) = metrics.latest_interval().counters
    assert isinstance(current.value, Summary) and current.value.sum == 1
    for turn in range(MAX_INTERVALS + 3):
        metrics.roll((turn + 1) * INTERVAL)
        counter.add(turn)
    assert metrics.latest_interval().began == (MAX_INTERVALS + 2) * INTERVAL
    assert len(metrics._intervals) == MAX_INTERVALS


def test_gauges_are_read_at_the_end_of_an_interval() -> None:
    metrics = Metrics()
    values = iter((1.0, 2.0, 3.0))
    end = metrics.on_roll(lambda registry: registry.set_gauge("members", next(values), datacenter="dc1"))
    assert [(one.name, one.labels, one.value) for one in metrics.roll(10.0).gauges] == [
        ("members", (("datacenter", "dc1"),), 1.0)
    ]
    assert metrics.poll_gauges()[0].value == 2.0
    end()
    end()
    assert metrics.roll(20.0).gauges[0].value == 2.0
    assert metrics.roll(30.0).gauges == []


def test_series_are_reused_and_their_number_is_bounded() -> None:
    metrics = Metrics()
    assert metrics.counter("a", x="1", y="2") is metrics.counter("a", y="2", x="1")
    assert metrics.counter("a") is not metrics.sample("a")
    for number in range(MAX_SERIES + 100):
        metrics.sample(f"name.{number}").add(1.0)
    assert sum(1 for _ in metrics.series()) <= MAX_SERIES


def test_the_latest_values_are_retained() -> None:
    sample = Sample("a", ())
    for value in range(MAX_RECENT + 10):
        sample.add(float(value))
    assert sample.latest_values(3) == [MAX_RECENT + 7.0, MAX_RECENT + 8.0, MAX_RECENT + 9.0]
    assert sorted(sample.latest_values(10_000)) == [float(value) for value in range(10, MAX_RECENT + 10)]


def test_quantiles_use_the_nearest_rank() -> None:
    assert quantiles(range(1, 101), (0.5, 0.9, 0.99)) == [50, 90, 99]
    assert quantiles([7.0], (0.5, 0.99)) == [7.0, 7.0]
    assert all(math.isnan(one) for one in quantiles([], (0.5,)))
