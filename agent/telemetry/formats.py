"""The formats of exported metrics: Consul's JSON and statsd lines, and the names in all formats.

Everything here is pure.
"""

import math
import re
import time
from collections.abc import Iterable
from typing import Any

from agent.config.settings import Telemetry
from model.metrics import INTERVAL, Counter, Interval, Labels, MetricValue, Sample, Summary

_FOR_PROMETHEUS = re.compile(r"[^A-Za-z0-9_:]")
_FOR_STATSD = re.compile(r"[:|@\s]")
_FOR_TAGS = re.compile(r"[|,\s#]")


_DOUBLE_PREFIXED = (
    "cache.",
    "fsm.ca",
    "fsm.intention",
    "intention.apply",
    "members.clients",
    "members.servers",
    "peering.",
    "state.",
)
"""Metrics that are also exported under `consul.consul.`, Consul's original prefix (for some, only until 1.18)."""
_RENAMED = {
    "mesh.active-root-ca.expiry": "mesh.active_root_ca.expiry",
    "mesh.active-signing-ca.expiry": "mesh.active_signing_ca.expiry",
    "raft.snapshot.create": "raft.snapshot.persist",
}
"""The metrics that were renamed in Consul 2, or that measure two of Consul's steps."""
_STATSD_LABELS = {
    "agent.tls.cert.expiry": (),
    "peering.exported_services": ("peer_name", "peer_id"),
    "peering.healthy": ("peer_name", "peer_id"),
    "version": ("version", "pre_release"),
}
"""Gauges whose statsd names in Consul end in other labels than all, in alphabetical order. They get both names."""
_STATSD_TOTALS = ("rpc.rate_limit.exceeded",)
"""Counters that statsd also gets without their labels, as from lictor 0.8."""


class MetricNames:
    """The full names of metrics, and the filter."""

    def __init__(self, settings: Telemetry, hostname: str) -> None:
        self._settings = settings
        with_sinks = bool(
            settings.prometheus_retention
            or settings.statsd_address
            or settings.statsite_address
            or settings.dogstatsd_address
        )
        self._host = hostname if with_sinks and not settings.disable_hostname else ""

    def full_names(self, name: str, with_host: bool) -> list[str]:
        """Return all names of a metric that the filter allows: its own, and those used by other Consul versions."""
        other = f"consul.{name}" if name.startswith(_DOUBLE_PREFIXED) else _RENAMED.get(name)
        names = (self.full_name(alias, with_host) for alias in (name, other) if alias is not None)
        return [full_name for full_name in names if full_name is not None]

    def full_name(self, name: str, with_host: bool) -> str | None:
        """Return a name with the prefix, and `with_host` (for gauges) the host's name; None if the filter blocks it."""
        prefix = self._settings.metrics_prefix
        prefixed = f"{prefix}.{name}" if prefix else name
        if not self._is_allowed(prefixed):
            return None
        if with_host and self._host:
            return f"{prefix}.{self._host}.{name}" if prefix else f"{self._host}.{name}"
        return prefixed

    def _is_allowed(self, name: str) -> bool:
        """Return whether the filter allows a name: the longest matching prefix decides, and blocking wins a tie."""
        allowed = max((len(prefix) for prefix in self._settings.allowed if name.startswith(prefix)), default=-1)
        blocked = max((len(prefix) for prefix in self._settings.blocked if name.startswith(prefix)), default=-1)
        if allowed == blocked == -1:
            return self._settings.filter_default
        return allowed > blocked


def _to_json_number(value: float) -> float | int:
    """Convert a number as Go does for JSON: whole numbers without a decimal point."""
    return int(value) if float(value).is_integer() and abs(value) < 1e15 else value


def format_json(interval: Interval, naming: MetricNames) -> dict[str, Any]:
    """Format an interval as in /v1/agent/metrics."""
    start = time.gmtime(interval.began - interval.began % INTERVAL)
    gauges = []
    for gauge in interval.gauges:
        if isinstance(gauge.value, float | int) and math.isfinite(gauge.value):
            gauges += [
                {"Name": name, "Value": _to_json_number(float(gauge.value)), "Labels": dict(gauge.labels)}
                for name in naming.full_names(gauge.name, True)
            ]
    return {
        "Timestamp": time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC", start),
        "Gauges": gauges,
        "Points": [],
        "Counters": _format_summaries(interval.counters, naming),
        "Samples": _format_summaries(interval.samples, naming),
    }


def _format_summaries(metrics: Iterable[MetricValue], naming: MetricNames) -> list[dict[str, Any]]:
    summaries = []
    for metric in metrics:
        summary = metric.value
        if not isinstance(summary, Summary):
            continue
        values = {
            "Count": summary.count,
            "Rate": _to_json_number(summary.sum / INTERVAL),
            "Sum": _to_json_number(summary.sum),
            "Min": _to_json_number(summary.low),
            "Max": _to_json_number(summary.high),
            "Mean": _to_json_number(summary.mean),
            "Stddev": _to_json_number(summary.deviation),
            "Labels": dict(metric.labels),
        }
        summaries += [{"Name": name, **values} for name in naming.full_names(metric.name, False)]
    return summaries


def format_dump(interval: Interval, naming: MetricNames) -> str:
    """Format an interval as text, as Consul does on SIGUSR1."""
    stamp = time.strftime("[%Y-%m-%d %H:%M:%S +0000 UTC]", time.gmtime(interval.began - interval.began % INTERVAL))
    lines = []
    for kind, metrics in (("G", interval.gauges), ("C", interval.counters), ("S", interval.samples)):
        for metric in metrics:
            if isinstance(metric.value, Summary):
                summary = metric.value
                text = (
                    f"Count: {summary.count} Min: {summary.low:.3f} Mean: {summary.mean:.3f} Max: {summary.high:.3f} "
                    f"Stddev: {summary.deviation:.3f} Sum: {summary.sum:.3f}"
                )
            else:
                text = f"{metric.value:.3f}"
            for name in naming.full_names(metric.name, kind == "G"):
                full_name = ".".join((name, *(value for _, value in metric.labels)))
                lines.append(f"{stamp}[{kind}] '{full_name}': {text}")
    return "\n".join(lines)


def prometheus_name(name: str) -> str:
    """Convert a name to the characters that Prometheus allows."""
    converted = _FOR_PROMETHEUS.sub("_", name)
    return f"_{converted}" if converted[:1].isdigit() else converted


# statsd and similar


def format_statsd(
    gauges: Iterable[MetricValue],
    updates: Iterable[tuple[Counter, float, list[float], int]],
    naming: MetricNames,
    tags: tuple[str, ...] | None = None,
) -> list[str]:
    """Format statsd lines for the gauges, and for the new values of series.

    `updates` holds the amount added to each series and, for samples, the retained values and the total count; if some
    were not retained, the sample rate is included. With `tags`, the lines are in dogstatsd format, and labels become
    tags in addition to these. Without, the labels' values become part of the name.
    """
    lines = []
    for gauge in gauges:
        if not isinstance(gauge.value, Summary) and math.isfinite(gauge.value):
            value_text = f"{_to_json_number(float(gauge.value))}|g"
            variants = [gauge.labels]
            if tags is None and gauge.name in _STATSD_LABELS:
                variants.append(tuple((key, dict(gauge.labels)[key]) for key in _STATSD_LABELS[gauge.name]))
            names = naming.full_names(gauge.name, with_host=True)
            if tags is not None:  # Consul's names for DogStatsD never have the host; those of lictor 0.8.0 do.
                names = list(dict.fromkeys(naming.full_names(gauge.name, with_host=False) + names))
            lines += [_format_statsd_line(name, labels, value_text, tags) for name in names for labels in variants]
    for series, added, values, count in updates:
        texts = []
        if isinstance(series, Sample):
            rate = f"|@{len(values) / count:.4g}" if count > len(values) else ""
            texts = [f"{value:.6f}|ms{rate}" for value in values]
        elif added:
            texts = [f"{_to_json_number(added)}|c"]
        for name in naming.full_names(series.name, False):
            lines += [_format_statsd_line(name, series.labels, text, tags) for text in texts]
            if tags is None and series.labels and series.name in _STATSD_TOTALS:
                lines += [_format_statsd_line(name, (), text, tags) for text in texts]
    return lines


def _format_statsd_line(name: str, labels: Labels, value: str, tags: tuple[str, ...] | None) -> str:
    if tags is None:
        name = ".".join((name, *(part for _, part in labels)))
        return f"{_FOR_STATSD.sub('_', name)}:{value}"
    all_tags = [tag for entry in tags for tag in entry.split(",")]
    all_tags += (f"{label}:{part}" if part else label for label, part in labels)
    joined_tags = ",".join(_FOR_TAGS.sub("_", tag) for tag in all_tags)
    return f"{_FOR_STATSD.sub('_', name)}:{value}" + (f"|#{joined_tags}" if joined_tags else "")


class SeriesCursor:
    """The position of one metrics sink in all series, so that it gets only new values."""

    def __init__(self) -> None:
        self._sent: dict[int, tuple[float, int]] = {}

    def read_updates(self, series: Iterable[Counter]) -> list[tuple[Counter, float, list[float], int]]:
        """Return each series' additions since the last call: the sum, the values (of samples), and their count."""
        updates = []
        for item in series:
            total, count = item.total + item.sum, item.total_count + item.count
            last_total, last_count = self._sent.get(id(item), (0.0, 0))
            added = count - last_count
            if added:
                values = item.latest_values(added) if isinstance(item, Sample) else []
                updates.append((item, total - last_total, values, added))
                self._sent[id(item)] = total, count
        return updates


def pack_datagrams(lines: Iterable[str], size: int) -> list[bytes]:
    """Pack lines into datagrams of at most `size` bytes; longer lines are dropped."""
    packets: list[bytes] = []
    current = b""
    for line in lines:
        raw = line.encode("utf-8", "replace") + b"\n"
        if len(raw) > size:
            continue
        if len(current) + len(raw) > size:
            packets.append(current)
            current = b""
        current += raw
    return [*packets, current] if current else packets
