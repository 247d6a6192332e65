"""Traffic statistics in Prometheus' text format. The names and labels are part of the API.

prometheus-client writes the headers, and the labels of each series once. Its thirty lines share those, because writing
each line with the library takes seven times as long.
"""

import bisect
import itertools
from collections.abc import Iterator
from typing import NamedTuple

from prometheus_client import Metric, generate_latest

from mesh.traffic import counts as at
from mesh.traffic.latency import BOUNDS, MIDDLES
from mesh.traffic.reports import Detail, Pair
from model.namespaces import spelled

COUNTERS = {
    "lictor_traffic_requests_total": (at.REQUESTS, "HTTP and gRPC requests."),
    "lictor_traffic_connections_total": (at.CONNECTIONS, "TCP connections."),
    "lictor_traffic_errors_total": (at.ERRORS, "Requests and connections that have failed."),
    "lictor_traffic_denied_total": (at.DENIED, "Requests and connections that the destination's proxy has denied."),
    "lictor_traffic_audited_total": (at.AUDITED, "Requests and connections that a rule in audit mode would deny."),
    "lictor_traffic_sent_bytes_total": (at.SENT, "Bytes that the source has sent over TCP."),
    "lictor_traffic_received_bytes_total": (at.RECEIVED, "Bytes that the source has received over TCP."),
}
LATENCY = "lictor_traffic_latency_seconds"
MISSING = "lictor_traffic_missing_proxies"
_BUCKETS = [
    (bisect.bisect_left(BOUNDS, bound), bound / 1e6) for bound in BOUNDS if str(bound)[:2] in ("10", "24", "50")
]
"""The positions and bounds of the buckets that are shown: three for each power of ten."""


class _Family(NamedTuple):
    """A collector of one metric."""

    metric: Metric

    def collect(self) -> Iterator[Metric]:
        yield self.metric


def _format_header(name: str, kind: str, text: str) -> str:
    return generate_latest(_Family(Metric(name.removesuffix("_total"), text, kind))).decode()


def _format_labels(**labels: str) -> str:
    """Return the labels that are not empty, without their braces."""
    metric = Metric("series", "", "gauge")
    metric.add_sample(
        "series", {name: item.encode(errors="replace").decode() for name, item in labels.items() if item}, 0
    )
    text = generate_latest(_Family(metric)).decode()
    return text[text.index("{") + 1 : text.rindex("}")]


class Exposition:
    """The series of one server. Its name is a label, as the counters of servers differ."""

    def __init__(self, server: str) -> None:
        self._server = server
        self._lines: dict[str, list[str]] = {
            name: [_format_header(name, kind, text)]
            for name, kind, text in (
                *((name, "counter", text) for name, (_, text) in COUNTERS.items()),
                (LATENCY, "histogram", "Time until the first byte of the response."),
                (MISSING, "gauge", "Registered proxies of a service that do not report."),
            )
        }

    def add(self, pair: Pair, detail: Detail, counts: at.Counts) -> None:
        """Add the totals of a series."""
        ends = {
            f"{side}{suffix}": value
            for side, party in zip(("source", "destination"), pair, strict=True)
            for suffix, value in zip(
                ("", "_namespace", "_peer", "_datacenter"),
                (party.name, spelled(party.namespace), party.peer, party.datacenter),
                strict=True,
            )
        }
        reporter = "destination" if detail.is_inbound else "source"
        labels = _format_labels(
            server=self._server,
            reporter=reporter,
            **ends,
            subset=detail.subset,
            route=detail.route,
            account=detail.account,
        )
        for name, (position, _) in COUNTERS.items():
            is_expected = position == at.ERRORS or (detail.is_inbound and position == at.DENIED)
            if counts[position] or is_expected:
                self._lines[name].append(f"{name}{{{labels}}} {counts[position]}\n")
        if buckets := counts[at.LATENCIES :]:
            self._lines[LATENCY].append("".join(_histogram(labels, buckets)))

    def add_missing(self, service: str, namespace: str, missing: int) -> None:
        """Add the number of a service's missing proxies."""
        labels = _format_labels(server=self._server, service=service, namespace=spelled(namespace))
        self._lines[MISSING].append(f"{MISSING}{{{labels}}} {missing}\n")

    def encode(self) -> bytes:
        """Return the text."""
        return "".join(itertools.chain.from_iterable(self._lines.values())).encode()


def _histogram(labels: str, buckets: list[int]) -> Iterator[str]:
    running = list(itertools.accumulate(buckets))
    for position, bound in _BUCKETS:
        yield f'{LATENCY}_bucket{{{labels},le="{bound:g}"}} {running[min(position, len(running) - 1)]}\n'
    yield f'{LATENCY}_bucket{{{labels},le="+Inf"}} {running[-1]}\n'
    seconds = sum(count * middle for count, middle in zip(buckets, MIDDLES, strict=False)) / 1000
    yield f"{LATENCY}_sum{{{labels}}} {seconds:.6f}\n{LATENCY}_count{{{labels}}} {running[-1]}\n"
