"""Reads the reports of an Envoy that counts calls with the logs of `mesh.envoy.traffic`."""

from collections import Counter
from collections.abc import Iterator, Mapping

import msgspec
from google.protobuf.message import DecodeError
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2

from mesh.envoy.bootstrap.traffic_sink import LIVE, OVERFLOW, PREFIX, RECEIVED, SENT
from mesh.envoy.messages import Message
from mesh.traffic.observations import REPORT_INTERVAL, Observation

GRPC_FAILURES = frozenset((2, 4, 12, 13, 14, 15))
"""The statuses that correspond to HTTP's 5xx."""
GRPC_REFUSALS = frozenset((7, 16))
BROKEN_RESPONSE = ("UC", "UPE", "UR", "UT")
"""Envoy's flags for a response that the service has not completed."""
_GRPC_UNKNOWN = 2
_CALLER_LEFT = frozenset(("DC", "DR"))
DETECTED = "detected"
"""The side of the calls in an internal listener; their `caller` is "-" if they came without TLS."""
MAX_POINTS = 30_000
_REFUSALS = ("rbac_", "jwt_authn_", "ext_authz_denied")
"""The beginnings of the details by which the proxy says that it has refused a call itself."""
_CALLER_REFUSED = "verify_cert_failed:_SAN_matcher"
"""The handshake has failed after the certificate was verified, because intentions do not admit its service."""
_FIELDS = {
    "requests": ("requests",),
    "connections": ("connections",),
    "failed": ("connections", "errors"),
    "sent": ("bytes_sent",),
    "received": ("bytes_received",),
}

_Series = tuple[bool, str, str, tuple[str, ...]]


class EnvoyReport:
    """One report. After `read`, it has the `observations`, and the bytes of `clusters` by their names in statistics."""

    def __init__(self, message: bytes) -> None:
        """Raises ValueError."""
        try:
            self._request = metrics_service_pb2.ExportMetricsServiceRequest.FromString(message)
        except DecodeError as error:
            raise ValueError(str(error)) from None
        self._counts: dict[_Series, Counter[str]] = {}
        self._latencies: dict[_Series, tuple[int, ...]] = {}
        self.clusters: dict[str, Counter[str]] = {}
        self.interval = REPORT_INTERVAL
        """Seconds since the previous report."""
        self.has_overflown = False
        """Whether some calls were not counted, because there are too many series."""
        self.open_chains: set[str] = set()
        """The filter chains with open connections or streams."""
        self.ends_interval = False
        """Whether it has the gauge that Envoy sends once in each interval, of which a report may be only a part."""

    def read(self) -> Iterator[None]:
        """Read the report; yields between its parts."""
        scopes = (scope for item in self._request.resource_metrics for scope in item.instrumentation_library_metrics)
        points = 0
        for metric in (metric for scope in scopes for metric in scope.metrics):
            self.ends_interval |= metric.name == LIVE
            for point in metric.sum.data_points or metric.histogram.data_points:
                if (points := points + 1) > MAX_POINTS:
                    self.has_overflown = True
                    return
                self._read_point(metric.name, point)
                yield
            yield

    def _read_point(self, name: str, point: Message) -> None:
        value = max(0, getattr(point, "as_int", 0))
        if point.start_time_unix_nano:
            self.interval = (point.time_unix_nano - point.start_time_unix_nano) / 1e9
        if name.startswith(f"{PREFIX}.") and name.count(".") > 2:
            _, side, kind, _ = name.split(".", 3)
            labels = {item.key: item.value.string_value for item in point.attributes}
            has_tls = side == "in" or (side == DETECTED and labels.get("caller", "") not in ("", "-"))
            caller = tuple(labels.get("caller", "").split(",", 3)) if has_tls else ()
            owner, mark, _ = labels.get("listener", "").rpartition("~")
            series = side != "out", owner + mark + labels.get("cluster", ""), labels.get("route", ""), caller
            if kind == "open" and value:
                self.open_chains.add(labels.get("chain", ""))
            fields = _classify(kind, labels)
            if fields is not None:
                self._counts.setdefault(series, Counter()).update(dict.fromkeys(fields, value))
                if kind == "latency":
                    self._latencies[series] = tuple(getattr(point, "bucket_counts", ())[:128])
        elif name.endswith((SENT, RECEIVED)):
            cluster = name.removeprefix("cluster.").rpartition(".")[0]
            field = "bytes_sent" if name.endswith(SENT) else "bytes_received"
            self.clusters.setdefault(cluster, Counter())[field] += value
        elif name.startswith(OVERFLOW):
            self.has_overflown = True

    @property
    def observations(self) -> Iterator[Observation]:
        """What the logs have counted."""
        for series, counts in self._counts.items():
            yield msgspec.structs.replace(Observation(*series, latencies=self._latencies.get(series, ())), **counts)


def _classify(kind: str, labels: Mapping[str, str]) -> tuple[str, ...] | None:
    """Return the fields of an observation that a counter adds to; None if it is not about a call."""
    if kind == "open" and "cluster" not in labels:
        return None
    is_denied = labels.get("details", "").startswith(_REFUSALS) or _CALLER_REFUSED in labels.get("tls", "")
    is_denied |= "listener" in labels and labels.get("cluster") == "-"  # Its chain refuses all callers.
    if kind == "unusual":
        status, grpc = labels.get("status", ""), labels.get("grpc", "")
        grpc_status = int(grpc) if grpc.isascii() and grpc.isdigit() and len(grpc) < 3 else 0
        if status == "0":  # Without a response there is no latency, so the first log has left it out.
            return "requests", "errors"
        if status in ("401", "403") or grpc_status in GRPC_REFUSALS:
            return ("forbidden", "denied") if is_denied else ("forbidden",)
        flags = set(labels.get("flags", "").split(","))
        if grpc_status == _GRPC_UNKNOWN and flags & _CALLER_LEFT:  # Envoy's default for a stream without trailers.
            grpc_status = 0
        is_broken = not flags.isdisjoint(BROKEN_RESPONSE)
        return ("errors",) if is_broken or status.startswith("5") or grpc_status in GRPC_FAILURES else ()
    if "CERTIFICATE_VERIFY_FAILED" in labels.get("tls", "") and not is_denied:
        return None  # Its name was not verified.
    if kind == "relayed":
        return ("connections", "denied") if is_denied else None
    if kind == "ended":
        has_failed = any(flag in ("UF", "UH", "URX", "UO") for flag in labels.get("flags", "").split(","))
        return ("connections", "denied") if is_denied else ("connections", "errors") if has_failed else ("connections",)
    if kind == "audited":
        return () if labels.get("enforced") == "denied" else ("audited",)
    return () if is_denied else _FIELDS.get(kind, ())
