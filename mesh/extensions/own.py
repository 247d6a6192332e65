"""The extensions lictor/…, which Consul does not have: faults on purpose, limits, mirrored requests and the like."""

import re
from typing import Annotated

from mesh.extensions.base import Arguments
from mesh.extensions.telemetry import OPEN_TELEMETRY, ZIPKIN, Provider, TraceRule
from mesh.load_balancers import check_balancer
from model.codec.wire import Name, ReadableDuration, Wire
from model.errors import RpcError
from model.go.durations import SECOND
from model.go.regexp import RegexpError, compile_regexp
from model.structs.routing import CallerSelector, LoadBalancer

_ADDRESS = re.compile(r"([A-Za-z0-9_.-]+|\[[0-9a-fA-F:.]+\]):[0-9]{1,5}")


def parse_expression(text: str) -> str | None:
    """Return the expression between two slashes; None for a literal string."""
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] == "/" else None


class RequestHeader(Wire, frozen=True):
    """A header that requests must have; without a value, any will do."""

    name: str = ""
    value: str = ""


def _percent_problems(percent: float) -> list[str]:
    return [] if 0 < percent <= 100 else [f"Percent must be above 0 and at most 100, not {percent:g}"]


class Fault(Arguments, frozen=True):
    """Delays or refuses a share of the requests to this service, to test its callers."""

    delay: ReadableDuration = 0
    header: RequestHeader | None = None
    percent: float = 100.0
    status: int = 0

    def problems(self) -> list[str]:
        result = _percent_problems(self.percent)
        if self.delay <= 0 and not self.status:
            result.append("Delay or Status is required")
        if self.status and not 200 <= self.status < 600:
            result.append(f"Status must be between 200 and 599, not {self.status}")
        if self.header is not None and not self.header.name:
            result.append("Header.Name is required")
        return result


class Jwt(Arguments, frozen=True):
    """Responds with 401 to requests to this service with a token that is not valid; those without any pass."""

    providers: list[str] | None = None

    def problems(self) -> list[str]:
        return [] if self.providers and all(self.providers) else ["Providers must name jwt-provider entries"]


class LinkerdIdentity(Arguments, frozen=True):
    """Replaces the header `l5d-client-id` by the caller's verified account; the proxy sets `trust_domain` itself."""

    trust_domain: str = ""


class PlainCallers(Arguments, frozen=True):
    """Lets a permissive sidecar also accept calls without TLS at its own port, and applies intentions to all calls."""


class RateLimit(Arguments, frozen=True):
    """Responds with 429 to requests to an instance of this service beyond a rate."""

    burst: int = 0
    per: ReadableDuration = SECOND
    requests: int = 0

    def problems(self) -> list[str]:
        result = [] if self.requests > 0 else ["Requests must be above 0"]
        if self.per < SECOND // 20:
            result.append("Per must be at least 50ms")
        if self.burst and self.burst < self.requests:
            result.append("Burst must not be below Requests")
        return result


class UpstreamArguments(Arguments, frozen=True):
    """Applies to the instances of this service as callers see them, or to those of one `subset`.

    Settings of a subset override those of the service. They may be for some `callers` only, and for some named ports,
    where "" is the default port.
    """

    upstream = True
    callers: CallerSelector | None = None
    except_ports: list[str] | None = None
    ports: list[str] | None = None
    subset: str = ""

    def covers(self, subset: str, port: str) -> bool:
        """Return whether they are for calls to a subset at a port."""
        is_listed = self.ports is None or port in map(str.lower, self.ports)
        return self.subset in ("", subset) and is_listed and port not in map(str.lower, self.except_ports or ())


def _are_counts(*numbers: int) -> bool:
    return all(0 <= number < 1 << 32 for number in numbers)


class Limits(UpstreamArguments, frozen=True):
    """Limits the concurrent connections and requests of one caller to this service; 0 means the proxy's default."""

    max_connections: int = 0
    max_pending_requests: int = 0
    max_requests: int = 0
    max_retries: int = 0

    def problems(self) -> list[str]:
        limits = (self.max_connections, self.max_pending_requests, self.max_requests, self.max_retries)
        if not _are_counts(*limits):
            return ["MaxConnections, MaxPendingRequests, MaxRequests and MaxRetries must not be negative"]
        return [] if any(limits) else ["one of MaxConnections, MaxPendingRequests and MaxRequests is required"]


class Ejection(UpstreamArguments, frozen=True):
    """Lets callers eject an instance of this service for a while after several consecutive 5xx or failures.

    `gateway_failures` counts only 502, 503 and 504. With `local_failures`, failed connections and timeouts are counted
    apart from responses. Below `min_healthy_percent` of the instances, ejected ones get calls again.
    """

    failures: int = 0
    gateway_failures: int = 0
    interval: ReadableDuration = 0
    local_failures: int = 0
    max_percent: int = 0
    max_time: ReadableDuration = 0
    min_healthy_percent: int = 0
    time: ReadableDuration = 0

    def problems(self) -> list[str]:
        counts = (self.failures, self.gateway_failures, self.local_failures)
        result = [] if _are_counts(*counts) and any(counts) else ["Failures must be above 0"]
        for name, percent in (("MaxPercent", self.max_percent), ("MinHealthyPercent", self.min_healthy_percent)):
            if not 0 <= percent <= 100:
                result.append(f"{name} must be between 0 and 100, not {percent}")
        if min(self.interval, self.time, self.max_time) < 0:
            result.append("Interval and Time must not be negative")
        return result


class Keepalive(Wire, frozen=True):
    """TCP keep-alive: the idle `time` before the first probe, and the `interval` between probes; 0 for the system's."""

    interval: ReadableDuration = 0
    probes: int = 0
    time: ReadableDuration = 0


class Connections(UpstreamArguments, frozen=True):
    """Sets how callers open and reuse their connections to this service; 0 means the proxy's default.

    An HTTP connection ends after `idle_timeout` without a request, at `max_age`, or after `max_requests`. Other
    connections end after `tcp_idle_timeout` without data. A negative idle timeout means none.
    """

    connect_timeout: ReadableDuration = 0
    idle_timeout: ReadableDuration = 0
    keepalive: Keepalive | None = None
    max_age: ReadableDuration = 0
    max_requests: int = 0
    max_streams: int = 0
    tcp_idle_timeout: Annotated[ReadableDuration, Name("TCPIdleTimeout")] = 0

    def problems(self) -> list[str]:
        keepalive = self.keepalive or Keepalive()
        idle = max(0, self.idle_timeout, self.tcp_idle_timeout)
        times = (self.connect_timeout, idle, self.max_age, keepalive.interval, keepalive.time)
        result = [] if _are_counts(*(time // SECOND for time in times)) else ["a duration is out of range"]
        if not _are_counts(self.max_requests, self.max_streams * 2, keepalive.probes):
            result.append("MaxRequests, MaxStreams or Keepalive.Probes is out of range")
        return result


class Balancer(UpstreamArguments, frozen=True):
    """Replaces the load balancer of this service's resolver, for the ports and callers that it names."""

    load_balancer: LoadBalancer = LoadBalancer()

    def problems(self) -> list[str]:
        try:
            check_balancer(self.load_balancer)
        except RpcError as error:
            return [error.text]
        return []


_UNKNOWN_ORIGINS = ("https://anybody.invalid", "http://anybody.invalid")
"""Sites that do not exist, so origins that match them match all sites."""


class Cors(Arguments, frozen=True):
    """Lets browsers send requests from other sites to this service.

    Origins are strings, or expressions between slashes.
    """

    credentials: bool = False
    expose_headers: list[str] | None = None
    headers: list[str] | None = None
    max_age: ReadableDuration = 0
    methods: list[str] | None = None
    origins: list[str] | None = None

    def problems(self) -> list[str]:
        result = [] if self.origins else ["Origins is required"]
        for origin in self.origins or ():
            try:
                compile_regexp(parse_expression(origin) or "")
            except RegexpError as error:
                result.append(f'"{origin}" is not an expression: {error}')
        if not result and self.credentials and self.allows_all_sites():
            result.append(
                "Credentials needs Origins that name sites: with these, every site could read what its visitors may see"
            )
        return result

    def allows_all_sites(self) -> bool:
        """Return whether all sites are allowed. Raises RegexpError."""
        return any(_allows_all_sites(origin) for origin in self.origins or ())


def _allows_all_sites(origin: str) -> bool:
    expression = parse_expression(origin)
    if expression is None:
        return origin == "*"
    pattern = compile_regexp(f"^(?:{expression})$")  # As in Envoy, it must match the whole origin.
    return any(pattern.matches(site) for site in _UNKNOWN_ORIGINS)


class Mirror(Arguments, frozen=True):
    """Sends copies of a share of the requests to this service to another one, whose responses are ignored."""

    upstream = True
    percent: float = 100.0
    service: str = ""

    def problems(self) -> list[str]:
        return [*_percent_problems(self.percent), *([] if self.service else ["Service is required"])]


class RetryBudget(UpstreamArguments, frozen=True):
    """Limits the share of retries among a caller's requests to this service, so that they do not overload it."""

    at_least: int = 3
    interval: ReadableDuration = 0
    """The time whose requests count; without it, those in flight do."""
    percent: float = 20.0

    def problems(self) -> list[str]:
        values = {"AtLeast": self.at_least, "Interval": self.interval}
        negative = [f"{name} must not be negative" for name, value in values.items() if value < 0]
        return [*_percent_problems(self.percent), *negative]


class SlowStart(UpstreamArguments, frozen=True):
    """Raises the share of requests for new instances of this service gradually."""

    aggression: float = 0.0
    """Above 1, the share rises faster at first."""
    min_percent: float = 0.0
    window: ReadableDuration = 0

    def problems(self) -> list[str]:
        if not (0 <= self.aggression < 1e6 and 0 <= self.min_percent <= 100):
            return ["Aggression must not be negative, and MinPercent must be between 0 and 100"]
        return [] if self.window > 0 else ["Window is required"]


class Sticky(Arguments, frozen=True):
    """Routes the requests of a client to the same instance of this service, by a cookie."""

    upstream = True
    cookie: str = ""
    lifetime: ReadableDuration = 0

    def problems(self) -> list[str]:
        return [] if self.cookie else ["Cookie is required"]


class Tracing(Arguments, frozen=True):
    """Sends spans of a share of the requests to a collector, by OTLP over HTTP (OpenTelemetry) or in Zipkin's form."""

    open_telemetry: str = ""
    percent: float = 100.0
    service_name: str = ""
    """The service's name in traces; by default that in the mesh."""
    zipkin: str = ""

    @property
    def collector(self) -> tuple[str, int]:
        """Host and port of the collector."""
        host, _, port = (self.open_telemetry or self.zipkin).rpartition(":")
        return host.strip("[]"), int(port)

    @property
    def rule(self) -> TraceRule:
        """The same as a rule of lictor/telemetry."""
        host, port = self.collector
        if self.open_telemetry:
            provider = Provider(type=OPEN_TELEMETRY, host=host, port=port, path="/v1/traces")
        else:
            provider = Provider(type=ZIPKIN, host=host, port=port, trace_context=True)
        return TraceRule(provider=provider, percent=self.percent)

    def problems(self) -> list[str]:
        result = _percent_problems(self.percent)
        if bool(self.open_telemetry) == bool(self.zipkin):
            return [*result, "exactly one of OpenTelemetry and Zipkin must be set"]
        address = self.open_telemetry or self.zipkin
        if not _ADDRESS.fullmatch(address) or not 0 < self.collector[1] < 65536:
            result.append(f'"{address}" is not a host:port')
        return result
