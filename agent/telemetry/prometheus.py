"""The agent's metrics in Prometheus' text format, version 0.0.4, written by prometheus-client.

Only agents that are scraped import this module.
"""

from collections.abc import Iterable
from typing import NamedTuple

from prometheus_client import Metric, ProcessCollector, generate_latest

from agent.telemetry.formats import MetricNames, prometheus_name
from model.metrics import Counter, Labels, MetricValue, Sample, Summary, quantiles

QUANTILES = (0.5, 0.9, 0.99)


class Reading(NamedTuple):
    """A copy of the values of one series, which a thread may use. `kind` is the type in Prometheus."""

    name: str
    kind: str
    labels: Labels
    value: float
    observations: int = 0
    recent: Iterable[float] = ()


class _FamilyCollector(NamedTuple):
    """A collector of one metric family."""

    family: Metric

    def collect(self) -> list[Metric]:
        return [self.family]


def take_readings(gauges: Iterable[MetricValue], series: Iterable[Counter]) -> list[Reading]:
    """Copy the current values of gauges, counters and samples."""
    readings = [
        Reading(name, "gauge", labels, value) for name, labels, value in gauges if not isinstance(value, Summary)
    ]
    for item in series:
        total = item.total + item.sum
        if isinstance(item, Sample):
            recent = item.current_values()
            readings.append(Reading(item.name, "summary", item.labels, total, item.total_count + item.count, recent))
        else:
            readings.append(Reading(item.name, "counter", item.labels, total))
    return readings


def format_prometheus(readings: Iterable[Reading], naming: MetricNames) -> bytes:
    """Return the exposition of some readings."""
    families: dict[str, Metric] = {}
    for reading in sorted(readings, key=lambda reading: reading.kind):
        # Names that differ only in characters that Prometheus does not allow are merged.
        for name in dict.fromkeys(map(prometheus_name, naming.full_names(reading.name, reading.kind == "gauge"))):
            if name not in families:
                families[name] = Metric(name, name, reading.kind)
            if families[name].type == reading.kind:  # A name has only one type.
                _add_samples(families[name], reading)
    return b"".join(_format_family(families[name]) for name in sorted(families))


def format_process_metrics() -> bytes:
    """Return the standard series of the process, to which no prefix or filter applies; nothing without /proc."""
    return generate_latest(ProcessCollector(registry=None))


def _add_samples(family: Metric, reading: Reading) -> None:
    labels = {prometheus_name(name): value.encode("utf-8", "replace").decode() for name, value in reading.labels}
    if reading.kind != "summary":
        family.add_sample(family.name, labels, reading.value)
        return
    for quantile, value in zip(QUANTILES, quantiles(reading.recent, QUANTILES), strict=True):
        family.add_sample(family.name, {**labels, "quantile": str(quantile)}, value)
    family.add_sample(f"{family.name}_sum", labels, reading.value)
    family.add_sample(f"{family.name}_count", labels, reading.observations)


def _format_family(family: Metric) -> bytes:
    text = generate_latest(_FamilyCollector(family))
    if family.type != "counter":
        return text
    # The library appends `_total` to the name in the lines HELP and TYPE. Consul's counters have no such suffix.
    return text.replace(f" {family.name}_total ".encode(), f" {family.name} ".encode(), 2)
